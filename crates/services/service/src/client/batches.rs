//! The commands in flight. The commands for one key that arrive in the same turn of the event loop form a
//! batch, which is one record in the log. Batches for different keys never wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Event, Retry, Timing};
use crate::message::{Batch, Command, Message, Needs, REQUEST_BYTES_MAX, Response, Stamp};

pub(super) struct Batches<C> {
    session: u64,
    timing: Timing,
    last_number: u64,
    /// The number of the last batch that was sent. Commands can still be added to later batches.
    last_sent: u64,
    flush_at: Option<Time>,
    /// Boxing keeps the nodes of the map small, which makes them much cheaper to allocate and to split.
    pending: BTreeMap<u64, Box<Pending<C>>>,
    by_key: BTreeSet<(Arc<str>, u64)>,
    bytes: usize,
    pub(super) timeouts: u64,
}

struct Pending<C> {
    key: Arc<str>,
    commands: Vec<Command>,
    needs: Needs,
    clients: Vec<C>,
    bytes: usize,
    retry: Retry,
}

impl<C> Batches<C> {
    pub(super) fn new(session: u64, timing: Timing) -> Self {
        Self {
            session,
            timing,
            last_number: 0,
            last_sent: 0,
            flush_at: None,
            pending: BTreeMap::new(),
            by_key: BTreeSet::new(),
            bytes: 0,
            timeouts: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn flush_at(&self) -> Option<Time> {
        self.flush_at
    }

    pub(super) fn add(&mut self, now: Time, key: Arc<str>, command: Command, needs: Needs, client: C) {
        let bytes = command.json.len();
        let has_room = |number: &u64| {
            let batch = &self.pending[number];
            *number > self.last_sent
                && batch.needs == needs
                && batch.commands.len() < COMMANDS_MAX
                && batch.bytes + bytes <= REQUEST_BYTES_MAX
        };
        let number = self.before(&key, u64::MAX).filter(has_room).unwrap_or_else(|| {
            self.last_number += 1;
            self.by_key.insert((Arc::clone(&key), self.last_number));
            self.last_number
        });
        let retry = Retry::new(now, Duration::ZERO, self.timing);
        let new = || {
            let (commands, clients) = (Vec::with_capacity(1), Vec::with_capacity(1));
            Box::new(Pending { key, commands, needs, clients, bytes: 0, retry })
        };
        let batch = self.pending.entry(number).or_insert_with(new);
        batch.commands.push(command);
        batch.clients.push(client);
        batch.bytes += bytes;
        self.bytes += bytes;
        self.flush_at.get_or_insert(now);
    }

    /// Sends some of the new batches. The rest follow in the next turns, so that the log already replicates
    /// the first ones while this server prepares the others.
    pub(super) fn flush(&mut self, out: &mut Vec<Event<C>>) {
        let last = self.last_number.min(self.last_sent + BATCHES_PER_TURN);
        for number in self.last_sent + 1..=last {
            self.send(number, out);
        }
        (self.last_sent, self.flush_at) = (last, self.flush_at.filter(|_| last < self.last_number));
    }

    /// Passes a shard's responses to the clients.
    pub(super) fn finish(&mut self, call: u64, responses: Vec<Response>, out: &mut Vec<Event<C>>) {
        let lost =
            || Response::error(500, "the command was applied, but its reply was lost during resharding");
        let number = call.wrapping_sub(self.session);
        let is_refused = responses.first().is_some_and(|response| matches!(response.status, 503 | 507));
        let refused =
            self.pending.get(&number).filter(|_| is_refused).map(|it| (Arc::clone(&it.key), it.needs));
        let mut responses = responses.into_iter();
        for client in self.remove(number) {
            out.push(Event::Replied(client, responses.next().unwrap_or_else(lost)));
        }
        // The replicas have dropped the batches that had to follow the refused one. Those with other needs
        // can succeed now.
        let Some((key, needs)) = refused else { return };
        let later = self.by_key.range((Arc::clone(&key), number)..=(key, self.last_sent.max(number)));
        for (_, number) in later.take_while(|(_, number)| self.pending[number].needs != needs) {
            self.send(*number, out);
        }
    }

    /// Resends unanswered batches, and fails those that have timed out.
    pub(super) fn sweep(&mut self, now: Time, out: &mut Vec<Event<C>>) {
        let (mut expired, mut due) = (Vec::new(), Vec::new());
        // If a batch is lost, replicas drop the later batches for its key, so resend those too.
        let mut lost = BTreeMap::new();
        // A batch that is still open must not be sent, because replicas would take its final form for a
        // duplicate.
        for (number, pending) in self.pending.range_mut(..=self.last_sent) {
            let Pending { key, retry, .. } = &mut **pending;
            if retry.give_up_at <= now {
                expired.push(*number);
            } else if let Some(&first) = lost.get(key) {
                *retry = Retry { give_up_at: retry.give_up_at, ..first };
                due.push(*number);
            } else if retry.take_due(now, Duration::ZERO) {
                lost.insert(Arc::clone(key), *retry);
                due.push(*number);
            }
        }
        for number in expired {
            let why = format!(
                "the replicas did not respond within {:?}, so the command may or may not be applied; a majority \
                 of them may be down",
                self.timing.timeout
            );
            self.fail(number, &why, out);
        }
        for number in due {
            self.send(number, out);
        }
    }

    pub(super) fn resend(&self, out: &mut Vec<Event<C>>) {
        for (number, _) in self.pending.range(..=self.last_sent) {
            self.send(*number, out);
        }
    }

    pub(super) fn give_up(&mut self, why: &str, out: &mut Vec<Event<C>>) {
        while let Some(&number) = self.pending.keys().next() {
            self.fail(number, &format!("the command may or may not be applied: {why}"), out);
        }
    }

    fn fail(&mut self, number: u64, why: &str, out: &mut Vec<Event<C>>) {
        for client in self.remove(number) {
            self.timeouts += 1;
            out.push(Event::Replied(client, Response::error(504, why)));
        }
    }

    /// The last pending batch for `key` before `number`.
    fn before(&self, key: &Arc<str>, number: u64) -> Option<u64> {
        let (found, number) = self.by_key.range(..(Arc::clone(key), number)).next_back()?;
        (found == key).then_some(*number)
    }

    fn send(&self, number: u64, out: &mut Vec<Event<C>>) {
        let (Some(pending), Some(floor)) = (self.pending.get(&number), self.pending.keys().next()) else {
            return;
        };
        let batch = Batch {
            call: self.session.wrapping_add(number),
            key: Arc::clone(&pending.key),
            number,
            floor: *floor,
            after: self.before(&pending.key, number),
            idempotency_ms: u64::try_from(self.timing.idempotency.as_millis()).unwrap_or(u64::MAX),
            commands: pending.commands.clone(),
            stamp: Stamp::default(),
        };
        out.push(Event::Send(Message::Batch(batch)));
    }

    fn remove(&mut self, number: u64) -> Vec<C> {
        let Some(batch) = self.pending.remove(&number) else { return Vec::new() };
        self.by_key.remove(&(batch.key, number));
        self.bytes -= batch.bytes;
        batch.clients
    }
}

const COMMANDS_MAX: usize = 64;
const BATCHES_PER_TURN: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_not_resent_before_its_turn() {
        let second = Duration::from_secs(1);
        let timing = Timing { timeout: second * 9, backoff: second, hold: second, idempotency: second };
        let (mut batches, mut out) = (Batches::new(0, timing), Vec::new());
        for key in 0..=BATCHES_PER_TURN {
            let command = Command { json: String::new(), idempotency_key: None };
            batches.add(Time::ZERO, key.to_string().into(), command, Needs { version: 1, space: true }, ());
        }
        batches.flush(&mut out);
        batches.sweep(Time::ZERO + second * 2, &mut out);
        assert_eq!((out.len() as u64, batches.flush_at()), (2 * BATCHES_PER_TURN, Some(Time::ZERO)));
        batches.flush(&mut out);
        assert_eq!((out.len() as u64, batches.flush_at()), (2 * BATCHES_PER_TURN + 1, None));
    }
}
