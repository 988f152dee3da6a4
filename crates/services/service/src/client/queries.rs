//! The queries in flight. A long poll is a series of queries, each of which a replica holds for a short time.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Event, Retry, Timing};
use crate::message::{Message, Query, Response};

pub(super) struct Queries<C> {
    timing: Timing,
    last_call: u64,
    pending: BTreeMap<u64, Pending<C>>,
    calls: BTreeMap<C, u64>,
    bytes: usize,
    pub(super) timeouts: u64,
}

struct Pending<C> {
    caller: C,
    query: Query,
    /// From this time on, the caller gets the answer even if it has not changed.
    wait_until: Time,
    retry: Retry,
}

impl<C: Copy + Ord> Queries<C> {
    pub(super) fn new(first_call: u64, timing: Timing) -> Self {
        let (pending, calls) = Default::default();
        Self { timing, last_call: first_call, pending, calls, bytes: 0, timeouts: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(
        &mut self,
        now: Time,
        caller: C,
        mut query: Query,
        wait: Duration,
        out: &mut Vec<Event<C>>,
    ) {
        // A query without an entity tag is answered at once. A long poll then waits for that first answer to
        // change.
        let hold = if query.etag.is_some() { wait.min(self.timing.hold) } else { Duration::ZERO };
        self.last_call = self.last_call.wrapping_add(1);
        query.call = self.last_call;
        query.wait_ms = u64::try_from(hold.as_micros().div_ceil(1000)).unwrap_or_default();
        out.push(Event::Send(Message::Query(query.clone())));
        self.bytes += query.json.len();
        self.calls.insert(caller, query.call);
        let retry = Retry::new(now, hold, self.timing);
        self.pending.insert(query.call, Pending { caller, query, wait_until: now + wait, retry });
    }

    pub(super) fn on_answer(&mut self, now: Time, call: u64, response: Response, out: &mut Vec<Event<C>>) {
        let Some(Pending { caller, mut query, wait_until, .. }) = self.remove(call) else { return };
        if response.is_ok() && now < wait_until {
            let etag = response.etag();
            if *query.etag.get_or_insert(etag) == etag {
                return self.add(now, caller, query, wait_until.since(now), out);
            }
        }
        out.push(Event::Answered(caller, response));
    }

    pub(super) fn cancel(&mut self, caller: C) {
        if let Some(&call) = self.calls.get(&caller) {
            self.remove(call);
        }
    }

    /// Resends unanswered queries, and fails those that have timed out.
    pub(super) fn sweep(&mut self, now: Time, out: &mut Vec<Event<C>>) {
        let mut expired = Vec::new();
        for (call, Pending { query, retry, .. }) in &mut self.pending {
            if retry.give_up_at <= now {
                expired.push((*call, query.is_stale));
            } else if retry.take_due(now, Duration::from_millis(query.wait_ms)) {
                out.push(Event::Send(Message::Query(query.clone())));
            }
        }
        for (call, is_stale) in expired {
            let cause = if is_stale {
                "all of them may be down"
            } else {
                "a majority of them may be down, in which case ?stale still works"
            };
            self.fail(
                call,
                &format!("the replicas did not respond within {:?}; {cause}", self.timing.timeout),
                out,
            );
        }
    }

    /// Sends the queries again. A long poll is held only for the time that it has left.
    pub(super) fn resend(&mut self, now: Time, out: &mut Vec<Event<C>>) {
        for Pending { query, wait_until, .. } in self.pending.values_mut() {
            let left_ms = u64::try_from(wait_until.since(now).as_millis()).unwrap_or(u64::MAX);
            query.wait_ms = query.wait_ms.min(left_ms);
            out.push(Event::Send(Message::Query(query.clone())));
        }
    }

    pub(super) fn give_up(&mut self, why: &str, even_stale: bool, out: &mut Vec<Event<C>>) {
        let ending = self.pending.iter().filter(|(_, pending)| even_stale || !pending.query.is_stale);
        for call in ending.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.fail(call, why, out);
        }
    }

    fn fail(&mut self, call: u64, why: &str, out: &mut Vec<Event<C>>) {
        let Some(Pending { caller, .. }) = self.remove(call) else { return };
        self.timeouts += 1;
        out.push(Event::Answered(caller, Response::error(504, why)));
    }

    fn remove(&mut self, call: u64) -> Option<Pending<C>> {
        let pending = self.pending.remove(&call)?;
        self.calls.remove(&pending.caller);
        self.bytes -= pending.query.json.len();
        Some(pending)
    }
}
