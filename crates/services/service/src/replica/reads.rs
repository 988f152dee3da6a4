//! Answers queries. A linearizable query waits for a read barrier. A long poll then waits for its answer to
//! change. The replica holds a long poll only briefly, after which the gateway repeats the query. A
//! partitioned replica therefore cannot hide a change from the client.
//!
//! Queries wait for a later turn while the state is busy, and once this turn has answered enough of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Outbox, Peer};

use super::scans::{Scans, evaluate};
use crate::machine::{StateMachine, catch};
use crate::message::{Message, Query, REPLY_BYTES_MAX, Response};
use crate::slice::Slice;
use crate::state::State;

#[derive(Default)]
pub(super) struct Reads<S> {
    last_token: u64,
    /// The queries that wait for a barrier, by token.
    unconfirmed: BTreeMap<u64, Read>,
    /// Barriers wait while the replica works in slices, so no query expires until some time after that.
    pub(super) was_log_paused: bool,
    grace_until: Time,
    /// The long polls by token, each with the name of the part that it watches.
    polls: BTreeMap<u64, (Read, String)>,
    poll_deadlines: BTreeSet<(Time, u64)>,
    /// The tokens of the long polls, by key and watched part.
    watchers: BTreeMap<Arc<str>, BTreeMap<String, BTreeSet<u64>>>,
    /// The watched parts that have changed, by key. They are checked together at `check_at`, so that a busy
    /// key does not run every poll's query for every command.
    changed: BTreeMap<Arc<str>, BTreeSet<String>>,
    /// A cache of the last large answer, with its query. Many clients often send the same query at the same
    /// time.
    pub(super) cached_answer: Option<(Query, Response)>,
    pub(super) answer_bytes_max: Option<usize>,
    check_at: Option<Time>,
    /// The confirmed queries and the long polls that wait for their turn.
    deferred: VecDeque<(u64, Read)>,
    due: BTreeSet<u64>,
    scans: Scans<S>,
    slice: Slice,
    resume_at: Option<Time>,
    answered: u64,
}

struct Read {
    front: Peer,
    query: Query,
    until: Time,
}

impl<S: StateMachine> Reads<S> {
    pub(super) fn start(
        &mut self,
        now: Time,
        front: Peer,
        query: Query,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        if self.scans.renew(now, front, &query) {
            return;
        }
        if self.unconfirmed.len() + self.polls.len() + self.deferred.len() + self.scans.callers()
            >= PENDING_MAX
        {
            return;
        }
        self.last_token += 1;
        let read = Read { front, query, until: now + BARRIER_TIMEOUT };
        if read.query.is_stale {
            return self.answer_or_hold(now, self.last_token, read, state, out);
        }
        self.unconfirmed.insert(self.last_token, read);
        out.barrier(self.last_token);
    }

    pub(super) fn on_barrier(&mut self, now: Time, token: u64, state: &State<S>, out: &mut Outbox<Message>) {
        if let Some(read) = self.unconfirmed.remove(&token) {
            self.answer_or_hold(now, token, read, state, out);
        }
    }

    pub(super) fn on_change(&mut self, now: Time, key: &Arc<str>, names: impl Iterator<Item = String>) {
        let Some(watchers) = self.watchers.get(key) else { return };
        let mut wake = |part: &str| {
            let changed = self.changed.entry(Arc::clone(key)).or_default();
            if !changed.contains(part) {
                changed.insert(part.to_owned());
            }
            self.check_at.get_or_insert(now + CHECK_DELAY);
        };
        if watchers.contains_key("") {
            wake("");
        }
        for name in names {
            let above = name.char_indices().map(|(end, _)| &name[..end]);
            above.filter(|part| watchers.contains_key(*part)).for_each(&mut wake);
            let below = watchers.range::<String, _>(&name..).map(|(part, _)| part.as_str());
            below.take_while(|part| part.starts_with(&name)).for_each(&mut wake);
        }
    }

    pub(super) fn on_timeout(&mut self, now: Time, state: &State<S>, out: &mut Outbox<Message>) {
        if state.is_busy() {
            return;
        }
        if std::mem::take(&mut self.was_log_paused) {
            self.grace_until = now + BARRIER_TIMEOUT;
        }
        self.scans.cancel_abandoned(now);
        while self.grace_until <= now
            && let Some(first) = self.unconfirmed.first_entry().filter(|first| first.get().until <= now)
        {
            first.remove();
        }
        self.slice = Slice::TURN;
        self.check_polls(now, state, out);
        self.slice = Slice::TURN;
        while !self.slice.is_spent()
            && let Some((token, read)) = self.deferred.pop_front()
        {
            self.answer_or_hold(now, token, read, state, out);
        }
        if let Some((job, response)) = self.scans.advance(state, self.bytes_max()) {
            for (front, call) in job.callers {
                self.answered += 1;
                out.send(
                    front,
                    Message::Answer { call, key: Arc::clone(&job.key), response: response.clone() },
                );
            }
        }
        self.resume_at = (self.due.len() + self.deferred.len() + self.scans.callers() > 0).then_some(now);
    }

    fn due_polls(&mut self, now: Time) -> BTreeSet<u64> {
        let expired = self.poll_deadlines.iter().take_while(|(until, _)| *until <= now);
        let mut due: BTreeSet<_> = expired.map(|(_, token)| *token).collect();
        if self.check_at.take_if(|at| *at <= now).is_some() {
            self.cached_answer = None;
            for (key, parts) in std::mem::take(&mut self.changed) {
                due.extend(parts.iter().filter_map(|part| self.watchers.get(&key)?.get(part)).flatten());
            }
        }
        due
    }

    fn check_polls(&mut self, now: Time, state: &State<S>, out: &mut Outbox<Message>) {
        // A round ends before the next one begins, so that every poll gets its turn.
        if self.due.is_empty() {
            self.due = self.due_polls(now);
        }
        while !self.slice.is_spent()
            && let Some(token) = self.due.pop_first()
        {
            let (Read { query, until, .. }, _) = &self.polls[&token];
            let (query, until) = (query.clone(), *until);
            let response = self.evaluate_once(now, &query, state);
            if (until <= now || response.as_ref().is_none_or(|it| query.etag != Some(it.etag())))
                && let Some(read) = self.remove_poll(token)
            {
                match response {
                    Some(response) => self.answer(read, response, out),
                    None => self.scans.add(now, read.front, read.query),
                }
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let unconfirmed =
            self.unconfirmed.first_key_value().map(|(_, read)| read.until.max(self.grace_until));
        let poll = self.poll_deadlines.first().map(|(until, _)| *until);
        [unconfirmed, poll, self.check_at, self.resume_at].into_iter().flatten().min()
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 2] {
        [("queries_answered", self.answered), ("long_polls", self.polls.len() as u64)]
    }

    fn remove_poll(&mut self, token: u64) -> Option<Read> {
        let (read, part) = self.polls.remove(&token)?;
        self.poll_deadlines.remove(&(read.until, token));
        let parts = self.watchers.get_mut(&read.query.key)?;
        let tokens = parts.get_mut(&part)?;
        tokens.remove(&token);
        if tokens.is_empty() {
            parts.remove(&part);
        }
        if parts.is_empty() {
            self.watchers.remove(&read.query.key);
        }
        Some(read)
    }

    fn answer_or_hold(
        &mut self,
        now: Time,
        token: u64,
        mut read: Read,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        if state.is_busy() || self.slice.is_spent() {
            self.resume_at = Some(now);
            return self.deferred.push_back((token, read));
        }
        let Some(response) = self.evaluate_once(now, &read.query, state) else {
            self.resume_at = Some(now);
            return self.scans.add(now, read.front, read.query);
        };
        if read.query.wait_ms == 0 || read.query.etag != Some(response.etag()) {
            return self.answer(read, response, out);
        }
        read.until = now + Duration::from_millis(read.query.wait_ms);
        let parsed = serde_json::from_str(&read.query.json).ok();
        let part = parsed.and_then(|query| catch(|| S::watches(&query)).ok()).unwrap_or_default();
        self.watchers
            .entry(Arc::clone(&read.query.key))
            .or_default()
            .entry(part.clone())
            .or_default()
            .insert(token);
        self.poll_deadlines.insert((read.until, token));
        self.polls.insert(token, (read, part));
    }

    fn answer(&mut self, read: Read, response: Response, out: &mut Outbox<Message>) {
        self.answered += 1;
        out.send(read.front, Message::Answer { call: read.query.call, key: read.query.key, response });
    }

    /// Returns `None` if the query needs a scan.
    fn evaluate_once(&mut self, now: Time, query: &Query, state: &State<S>) -> Option<Response> {
        if let Some((_, response)) = self
            .cached_answer
            .as_ref()
            .filter(|(known, _)| (&known.key, &known.json) == (&query.key, &query.json))
        {
            self.slice.spend(response.body.len());
            return Some(response.clone());
        }
        let response =
            evaluate(state.get(&query.key), &query.json, &mut None, Slice::ATTEMPT, self.bytes_max());
        self.slice.spend(response.as_ref().map_or(SHARED_BYTES_MIN, |it| it.body.len()) + QUERY_BYTES);
        let response = response?;
        if response.body.len() >= SHARED_BYTES_MIN {
            self.cached_answer = Some((query.clone(), response.clone()));
            self.check_at.get_or_insert(now + CHECK_DELAY);
        }
        Some(response)
    }

    fn bytes_max(&self) -> usize {
        self.answer_bytes_max.unwrap_or(REPLY_BYTES_MAX)
    }
}

/// The maximum number of waiting queries. Further queries are dropped, and their gateways retry them.
const PENDING_MAX: usize = 65_536;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);
const SHARED_BYTES_MIN: usize = 64 * 1024;
/// What a query costs apart from its answer.
const QUERY_BYTES: usize = 1024;
const CHECK_DELAY: Duration = Duration::from_millis(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::Counter;

    fn query(call: u64) -> Query {
        let (key, json) = (call.to_string().into(), "null".to_owned());
        Query { call, key, json, is_stale: false, etag: None, wait_ms: 0 }
    }

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn a_query_expires_only_after_a_pause_of_the_log_is_over() {
        let (mut reads, state, mut out) =
            (Reads::<Counter>::default(), State::new(1, true), Outbox::new(false));
        for call in [1, 2] {
            reads.start(at(0), Peer(1), query(call), &state, &mut out);
        }
        reads.was_log_paused = true;
        reads.on_timeout(at(10), &state, &mut out);
        reads.on_barrier(at(11), 1, &state, &mut out);
        assert_eq!((reads.answered, reads.deadline()), (1, Some(at(13))));
        reads.on_timeout(at(13), &state, &mut out);
        assert_eq!(reads.deadline(), None);
    }

    #[test]
    fn a_scan_is_cancelled_unless_its_query_is_resent() {
        let (mut reads, state, mut out) =
            (Reads::<Counter>::default(), State::new(1, true), Outbox::new(false));
        for call in [1, 2, 3] {
            reads.scans.add(at(0), Peer(1), query(call));
        }
        reads.start(at(10), Peer(1), query(2), &state, &mut out);
        reads.on_timeout(at(20), &state, &mut out);
        let sent: Vec<_> = out.drain().collect();
        assert!(matches!(
            sent[..],
            [ovid_agent::Output::Send { message: Message::Answer { call: 2, .. }, .. }]
        ));
        assert_eq!(reads.deadline(), None);
    }

    #[test]
    fn a_change_wakes_the_polls_of_the_parts_that_contain_it_or_lie_inside_it() {
        let key: Arc<str> = "k".into();
        let woken = |names: &[&str]| {
            let mut reads = Reads::<Counter>::default();
            let parts = ["", "a", "a/é", "a/é/1", "a/f", "b"].map(|part| (part.to_owned(), BTreeSet::new()));
            reads.watchers.insert(Arc::clone(&key), parts.into());
            reads.on_change(Time::ZERO, &key, names.iter().map(|name| (*name).to_owned()));
            reads.changed[&key].iter().cloned().collect::<Vec<_>>()
        };
        assert_eq!(woken(&[]), [""]);
        assert_eq!(woken(&["a/é"]), ["", "a", "a/é", "a/é/1"]);
        assert_eq!(woken(&["b1", "c"]), ["", "b"]);
        assert_eq!(woken(&[""]).len(), 6);
    }
}
