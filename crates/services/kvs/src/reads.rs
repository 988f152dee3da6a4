//! Reads, which bypass the log. A read waits for a read barrier (Ongaro's thesis, section 6.4), unless its
//! client accepts stale data. A watch (a blocking read) then waits for a change. It times out quickly and the
//! gateway sends it again, so that a partitioned replica cannot hide a change for long.

use std::time::Duration;

use ovid_agent::budget::Budget;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Outbox, Peer};
use ovid_log::replicated::LeaderContact;

use crate::Kvs;
use crate::message::KvsMessage;
use crate::protocol::{Action, HttpMessage, Item, Message, Reply, Request};

/// The longest time for which a replica holds a watch.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Reads {
    last_token: u64,
    /// The reads that wait for a barrier, by token, each with its time of arrival.
    unconfirmed: SortedMap<u64, (Time, Peer, Message)>,
    /// The stale reads that wait for the log's last contact with a leader, which it reports in the same turn.
    stale: Vec<(Peer, Request)>,
    contact: Option<LeaderContact>,
    /// The sender, call ID and expiry time of each watch.
    watches: SortedMap<WatchId, (Peer, u64, Time)>,
    expiries: SortedSet<(Time, WatchId)>,
    /// The end of the current rate limit window, and the total size of the large replies sent in it.
    large_replies: (Time, usize),
    /// Paces the reads of prefixes. `deferred` holds those that wait, by sender and call.
    budget: Budget<(Peer, u64)>,
    deferred: SortedMap<(Peer, u64), Request>,
    pub(crate) answered: u64,
}

/// A watch's prefix and a unique number. For a single key, the prefix is the key followed by [`KEY_END`].
type WatchId = (Vec<u8>, u64);

impl Reads {
    pub(crate) fn await_barrier(&mut self, now: Time, from: Peer, read: Message, out: &mut Outbox<Message>) {
        // A barrier may never complete. Clients resend their reads, so the oldest can be dropped.
        while let Some((_, (since, ..))) = self.unconfirmed.first_key_value()
            && (now.since(*since) > BARRIER_TIMEOUT || self.unconfirmed.len() >= PENDING_MAX)
        {
            self.unconfirmed.pop_first();
        }
        self.last_token += 1;
        self.unconfirmed.insert(self.last_token, (now, from, read));
        out.barrier(self.last_token);
    }

    pub(crate) fn await_contact(&mut self, from: Peer, read: Request, out: &mut Outbox<Message>) {
        self.stale.push((from, read));
        out.barrier(LeaderContact::BARRIER);
    }

    /// Adds the age of the state to the result of a stale read, unless this replica is the leader.
    fn with_age(&self, reply: Reply) -> Reply {
        match (reply, self.contact.filter(|contact| *contact != LeaderContact::CURRENT)) {
            (Reply::Found { index, items, next }, Some(LeaderContact { age_ms, has_leader })) => {
                Reply::FoundStale { index, items, next, age_ms, has_leader }
            }
            (reply, _) => reply,
        }
    }

    pub(crate) fn unconfirmed(&self, token: u64) -> Option<(Peer, &Message)> {
        self.unconfirmed.get(&token).map(|(_, from, read)| (*from, read))
    }

    pub(crate) fn watches(&self) -> usize {
        self.watches.len()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.expiries.first().map(|(until, _)| *until).into_iter().chain(self.budget.deadline()).min()
    }

    fn hold(&mut self, until: Time, from: Peer, request: Request) {
        if self.watches.len() >= PENDING_MAX {
            return;
        }
        let mut prefix = request.key.into_bytes();
        prefix.extend((!request.is_prefix).then_some(KEY_END));
        self.last_token += 1;
        self.expiries.insert((until, (prefix.clone(), self.last_token)));
        self.watches.insert((prefix, self.last_token), (from, request.call, until));
    }

    /// The watches of `key` and of its prefixes.
    fn watches_of(&self, key: &str) -> Vec<WatchId> {
        let (mut found, mut bound) = (Vec::new(), ([key.as_bytes(), &[KEY_END]].concat(), u64::MAX));
        // Scan backwards, because every prefix of the key sorts before the key. If a watch does not match,
        // skip to the prefix that it shares with the key. All longer prefixes have already been visited.
        while let Some((id, _)) = self.watches.range(..&bound).next_back() {
            if bound.0.starts_with(&id.0) {
                found.push(id.clone());
                bound = id.clone();
            } else {
                let common = id.0.iter().zip(&bound.0).take_while(|(one, other)| one == other).count();
                bound.0.truncate(common);
                bound.1 = u64::MAX;
            }
        }
        found
    }

    /// Whether a reply may be sent now. Large replies are rate-limited, because a link is closed if its send
    /// queue overflows.
    fn admits(&mut self, now: Time, reply: &Reply) -> bool {
        let Reply::Found { items, .. } = reply else { return true };
        let bytes: usize = items.iter().map(|item| item.key.len() + item.value.len()).sum();
        if bytes < LARGE_BYTES {
            return true;
        }
        if now >= self.large_replies.0 {
            self.large_replies = (now + PERIOD, 0);
        }
        self.large_replies.1 += bytes;
        self.large_replies.1 <= PERIOD_BYTES_MAX
    }
}

impl Kvs {
    pub(crate) fn on_barrier(&mut self, now: Time, token: u64, out: &mut Outbox<Message>) {
        if let Some(contact) = LeaderContact::of_token(token) {
            self.reads.contact = Some(contact);
            for (from, read) in std::mem::take(&mut self.reads.stale) {
                self.read(now, from, read, out);
            }
            return;
        }
        match self.reads.unconfirmed.remove(&token) {
            Some((_, from, Message::Text(KvsMessage::Ask(ask)))) => {
                self.reads.answered += 1;
                let answer = self.state.get(ask.operation.key());
                let answer = KvsMessage::Answer { session: ask.session, number: ask.number, answer };
                out.send(from, Message::Text(answer));
            }
            Some((_, from, Message::Http(HttpMessage::Request(read)))) => self.read(now, from, read, out),
            _ => {}
        }
    }

    /// Answers a read from the current state, or holds a watch.
    pub(crate) fn read(&mut self, now: Time, from: Peer, request: Request, out: &mut Outbox<Message>) {
        // A single key is never deferred, because it could move to another shard meanwhile.
        if request.is_prefix {
            if self.reads.deferred.len() >= PENDING_MAX {
                return;
            } else if self.reads.budget.defers((from, request.call)) {
                self.reads.deferred.insert((from, request.call), request);
                return;
            }
            self.reads.budget.spend(now, 10 + self.state.keys() / 5000);
        }
        let reply = match &request.action {
            Action::Read { is_stale, with_values, from } => {
                let found = self.state.read(&request, *with_values, from.as_deref());
                if let (Reply::Found { items, .. }, true) = (&found, request.is_prefix) {
                    self.reads.budget.spend(now, items.iter().map(Item::cost).sum());
                }
                if self.reads.admits(now, &found) {
                    self.reads.answered += 1;
                    if *is_stale { self.reads.with_age(found) } else { found }
                } else {
                    Reply::NotReady("too many large values are being read".to_owned())
                }
            }
            Action::Watch { index, hold_ms, .. } if *index == self.state.index_of(&request) => {
                return self.reads.hold(now + Duration::from_millis(*hold_ms).min(HOLD_MAX), from, request);
            }
            Action::Watch { .. } => Reply::Watched { has_changed: true },
            Action::Write { .. } => return,
        };
        self.reply(from, request.call, reply, out);
    }

    pub(crate) fn resume_reads(&mut self, now: Time, out: &mut Outbox<Message>) {
        self.reads.budget.renew();
        while let Some((from, call)) = self.reads.budget.resume() {
            let request = self.reads.deferred.remove(&(from, call)).expect("it was deferred");
            self.read(now, from, request, out);
        }
    }

    /// Answers the watches that a write may affect. The write is to `key`, or to all keys with that prefix if
    /// `is_prefix` is set.
    pub(crate) fn wake_watches(&mut self, key: &str, is_prefix: bool, out: &mut Outbox<Message>) {
        if self.reads.watches.is_empty() {
            return;
        }
        let mut woken = self.reads.watches_of(key);
        if is_prefix {
            let later = self.reads.watches.range((key.into(), 0)..).map(|(id, _)| id);
            woken.extend(later.take_while(|id| id.0.starts_with(key.as_bytes())).cloned());
        }
        for id in woken {
            self.end_watch(id, true, out);
        }
    }

    pub(crate) fn expire_watches(&mut self, now: Time, out: &mut Outbox<Message>) {
        while let Some((_, id)) = self.reads.expiries.first().filter(|(until, _)| *until <= now) {
            self.end_watch(id.clone(), false, out);
        }
    }

    fn end_watch(&mut self, id: WatchId, has_changed: bool, out: &mut Outbox<Message>) {
        let Some((from, call, until)) = self.reads.watches.remove(&id) else { return };
        self.reads.expiries.remove(&(until, id));
        self.reply(from, call, Reply::Watched { has_changed }, out);
    }
}

/// A byte that no key contains, because it is invalid in UTF-8.
const KEY_END: u8 = 0xff;
/// The limit on unconfirmed reads, and on watches.
const PENDING_MAX: usize = 32_768;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
const LARGE_BYTES: usize = 4096;
const PERIOD: Duration = Duration::from_millis(100);
const PERIOD_BYTES_MAX: usize = 8 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_change_wakes_exactly_the_watches_of_its_key_and_prefixes(
            watches in vec(("[ab]{0,4}", any::<bool>()), 0..20),
            changed in "[ab]{0,4}",
        ) {
            let (mut reads, mut expected) = (Reads::default(), SortedSet::new());
            for (call, (key, is_prefix)) in (0..).zip(watches) {
                expected.extend((key == changed || is_prefix && changed.starts_with(&key)).then_some(call));
                let action = Action::Watch { is_stale: false, index: 1, hold_ms: 1 };
                reads.hold(Time::ZERO, Peer(1), Request { call, is_prefix, key, action });
            }
            let woken = reads.watches_of(&changed).into_iter().map(|id| reads.watches[&id].1);
            prop_assert_eq!(woken.collect::<SortedSet<u64>>(), expected);
        }
    }
}
