//! Queries. A linearizable query waits for a read barrier. A long poll then waits until its answer changes,
//! but only briefly: the gateway repeats the query, so a replica that is cut off cannot hide a change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Outbox, Peer};

use crate::machine::{StateMachine, catch};
use crate::message::{Message, Query, REPLY_BYTES_MAX, Response};
use crate::state::State;

#[derive(Default)]
pub(super) struct Reads {
    last_token: u64,
    /// The queries that wait for a barrier, by token.
    unconfirmed: BTreeMap<u64, Read>,
    /// The long polls, by key and token.
    polls: BTreeMap<(Arc<str>, u64), Read>,
    poll_deadlines: BTreeSet<(Time, (Arc<str>, u64))>,
    /// The keys with long polls that have changed. They are checked together at `check_at`, so that a busy
    /// key does not run every poll's query for every command.
    changed: BTreeSet<Arc<str>>,
    check_at: Option<Time>,
    answered: u64,
}

struct Read {
    front: Peer,
    query: Query,
    until: Time,
}

impl Reads {
    pub(super) fn start<S: StateMachine>(
        &mut self,
        now: Time,
        front: Peer,
        query: Query,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        if self.unconfirmed.len() + self.polls.len() >= PENDING_MAX {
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

    pub(super) fn on_barrier<S: StateMachine>(
        &mut self,
        now: Time,
        token: u64,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        if let Some(read) = self.unconfirmed.remove(&token) {
            self.answer_or_hold(now, token, read, state, out);
        }
    }

    pub(super) fn on_change(&mut self, now: Time, key: &Arc<str>) {
        if self.polls_of(key).next().is_some() {
            self.changed.insert(Arc::clone(key));
            self.check_at.get_or_insert(now + CHECK_DELAY);
        }
    }

    pub(super) fn on_timeout<S: StateMachine>(
        &mut self,
        now: Time,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        while let Some(first) = self.unconfirmed.first_entry().filter(|first| first.get().until <= now) {
            first.remove();
        }
        let expired = self.poll_deadlines.iter().take_while(|(until, _)| *until <= now);
        let mut due: BTreeSet<_> = expired.map(|(_, poll)| poll.clone()).collect();
        if self.check_at.take_if(|at| *at <= now).is_some() {
            for key in std::mem::take(&mut self.changed) {
                due.extend(self.polls_of(&key).cloned());
            }
        }
        for poll in due {
            let read = &self.polls[&poll];
            let response = evaluate(&read.query, state);
            if (read.until <= now || read.query.etag != Some(response.etag()))
                && let Some(read) = self.polls.remove(&poll)
            {
                self.poll_deadlines.remove(&(read.until, poll));
                self.answer(read, response, out);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let unconfirmed = self.unconfirmed.first_key_value().map(|(_, read)| read.until);
        let poll = self.poll_deadlines.first().map(|(until, _)| *until);
        [unconfirmed, poll, self.check_at].into_iter().flatten().min()
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 2] {
        [("queries_answered", self.answered), ("long_polls", self.polls.len() as u64)]
    }

    fn polls_of<'a>(&'a self, key: &'a Arc<str>) -> impl Iterator<Item = &'a (Arc<str>, u64)> {
        self.polls.range((Arc::clone(key), 0)..).map(|(poll, _)| poll).take_while(move |poll| poll.0 == *key)
    }

    fn answer_or_hold<S: StateMachine>(
        &mut self,
        now: Time,
        token: u64,
        mut read: Read,
        state: &State<S>,
        out: &mut Outbox<Message>,
    ) {
        let response = evaluate(&read.query, state);
        if read.query.wait_ms == 0 || read.query.etag != Some(response.etag()) {
            return self.answer(read, response, out);
        }
        read.until = now + Duration::from_millis(read.query.wait_ms);
        let poll = (Arc::clone(&read.query.key), token);
        self.poll_deadlines.insert((read.until, poll.clone()));
        self.polls.insert(poll, read);
    }

    fn answer(&mut self, read: Read, response: Response, out: &mut Outbox<Message>) {
        self.answered += 1;
        out.send(read.front, Message::Answer { call: read.query.call, key: read.query.key, response });
    }
}

fn evaluate<S: StateMachine>(query: &Query, state: &State<S>) -> Response {
    match serde_json::from_str(&query.json).map(|parsed| catch(|| state.get(&query.key).query(parsed))) {
        Ok(Ok(reply)) => Response::of(&reply, REPLY_BYTES_MAX),
        Ok(Err(panic)) => Response::error(500, format!("`query` panicked: {panic}")),
        Err(error) => Response::error(503, format!("a replica runs another version of the service: {error}")),
    }
}

/// Further queries are dropped, and their gateways retry them.
const PENDING_MAX: usize = 65_536;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_DELAY: Duration = Duration::from_millis(2);
