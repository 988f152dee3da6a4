//! The queries in flight. A long poll is a series of queries, each of which a replica holds for a short time.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Exchange, Outbox};

use super::{Retry, SHARDS, http};
use crate::message::{Message, Query, Response};

pub(super) struct Queries {
    timeout: Duration,
    last_call: u64,
    pending: BTreeMap<u64, Pending>,
    calls: BTreeMap<Exchange, u64>,
    bytes: usize,
    pub(super) timeouts: u64,
}

struct Pending {
    exchange: Exchange,
    query: Query,
    /// From this time on, the client gets the answer even if it has not changed.
    wait_until: Time,
    retry: Retry,
}

impl Queries {
    pub(super) fn new(first_call: u64, timeout: Duration) -> Self {
        let (pending, calls) = Default::default();
        Self { timeout, last_call: first_call, pending, calls, bytes: 0, timeouts: 0 }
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
        exchange: Exchange,
        mut query: Query,
        wait: Duration,
        out: &mut Outbox<Message>,
    ) {
        // Without an entity tag, the first answer is the one that has to change.
        let hold = if query.etag.is_some() { wait.min(HOLD_MAX) } else { Duration::ZERO };
        self.last_call = self.last_call.wrapping_add(1);
        query.call = self.last_call;
        query.wait_ms = u64::try_from(hold.as_micros().div_ceil(1000)).unwrap_or_default();
        out.send(SHARDS, Message::Query(query.clone()));
        self.bytes += query.json.len();
        self.calls.insert(exchange, query.call);
        let retry = Retry::new(now, hold, self.timeout);
        self.pending.insert(query.call, Pending { exchange, query, wait_until: now + wait, retry });
    }

    pub(super) fn on_answer(&mut self, now: Time, call: u64, response: Response, out: &mut Outbox<Message>) {
        let Some(Pending { exchange, mut query, wait_until, .. }) = self.remove(call) else { return };
        if !response.is_ok() {
            return out.respond(exchange, http::response(response));
        }
        let etag = response.etag();
        if now < wait_until && *query.etag.get_or_insert(etag) == etag {
            return self.add(now, exchange, query, wait_until.since(now), out);
        }
        let response = http::response(response).with_header("etag", format!("\"{etag:016x}\""));
        out.respond(exchange, response.with_header("access-control-expose-headers", "etag"));
    }

    /// Forgets the query of a client that has disconnected.
    pub(super) fn cancel(&mut self, exchange: Exchange) {
        if let Some(&call) = self.calls.get(&exchange) {
            self.remove(call);
        }
    }

    /// Resends or gives up the queries that have had no answer.
    pub(super) fn sweep(&mut self, now: Time, out: &mut Outbox<Message>) {
        let mut expired = Vec::new();
        for (call, Pending { query, retry, .. }) in &mut self.pending {
            if retry.give_up_at <= now {
                expired.push(*call);
            } else if retry.take_due(now, Duration::from_millis(query.wait_ms)) {
                out.send(SHARDS, Message::Query(query.clone()));
            }
        }
        for call in expired {
            let Some(Pending { exchange, query, .. }) = self.remove(call) else { continue };
            let cause = if query.is_stale {
                "all its replicas may be down"
            } else {
                "a majority of its replicas may be down, in which case ?stale still works"
            };
            let why = format!("the shard did not respond within {:?}; {cause}", self.timeout);
            self.timeouts += 1;
            out.respond(exchange, http::response(Response::error(504, why)));
        }
    }

    fn remove(&mut self, call: u64) -> Option<Pending> {
        let pending = self.pending.remove(&call)?;
        self.calls.remove(&pending.exchange);
        self.bytes -= pending.query.json.len();
        Some(pending)
    }
}

/// How long a replica holds one query of a long poll.
const HOLD_MAX: Duration = Duration::from_secs(1);
