//! The client side of a service's protocol. It batches commands, resends each request until a response
//! arrives or time runs out, and repeats long polls. It does no I/O: its owner delivers the messages to a
//! replica.

mod batches;
mod queries;

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::health::Vitals;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use self::batches::Batches;
use self::queries::Queries;
use crate::message::{Command, Message, Needs, Query, Response};

/// The requests in flight. `C` identifies the caller of a request.
pub struct Client<C> {
    batches: Batches<C>,
    queries: Queries<C>,
    /// When to look for requests that have to be resent or have timed out.
    sweep_at: Option<Time>,
    events: Vec<Event<C>>,
}

/// What the owner of a [`Client`] has to do.
pub enum Event<C> {
    Send(Message),
    /// The result of a command. Status 504 means that its outcome is unknown.
    Replied(C, Response),
    /// The result of a query.
    Answered(C, Response),
}

#[derive(Clone, Copy)]
pub struct Timing {
    /// How long to wait for a replica before a request fails with status 504.
    pub timeout: Duration,
    /// How long to wait before a request is first resent.
    pub backoff: Duration,
    /// How long a replica may hold back an unchanged answer. A long poll that waits longer repeats its query.
    pub hold: Duration,
    /// How long replicas remember an idempotency key.
    pub idempotency: Duration,
}

/// The timers of a request that is waiting for a replica.
#[derive(Clone, Copy)]
struct Retry {
    at: Time,
    backoff: Duration,
    give_up_at: Time,
}

impl<C: Copy + Ord> Client<C> {
    /// `rng` must be seeded differently on every start, because the client's session id comes from it.
    pub fn new(rng: &mut Rng, timing: Timing) -> Self {
        let (batches, queries) = (Batches::new(rng.number(), timing), Queries::new(rng.number(), timing));
        Self { batches, queries, sweep_at: None, events: Vec::new() }
    }

    pub fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("requests in flight", self.len(), PENDING_MAX);
    }

    /// Checks that there is room for another request.
    pub fn admit(&self) -> Result<(), Response> {
        if self.len() >= PENDING_MAX || self.bytes() >= PENDING_BYTES_MAX {
            return Err(Response::error(429, "too many requests are in flight: try again later"));
        }
        Ok(())
    }

    pub fn command(&mut self, now: Time, caller: C, key: Arc<str>, command: Command, needs: Needs) {
        self.batches.add(now, key, command, needs, caller);
        self.sweep_at.get_or_insert(now + SWEEP_INTERVAL);
    }

    /// Starts a query. For a long poll, `wait` is how long to wait for an answer whose entity tag (`ETag`)
    /// differs from the one in `query`.
    pub fn query(&mut self, now: Time, caller: C, query: Query, wait: Duration) {
        self.queries.add(now, caller, query, wait, &mut self.events);
        self.sweep_at.get_or_insert(now + SWEEP_INTERVAL);
    }

    /// Cancels a caller's query, for example after the caller has disconnected.
    pub fn cancel(&mut self, caller: C) {
        self.queries.cancel(caller);
    }

    pub fn on_message(&mut self, now: Time, message: Message) {
        match message {
            Message::Replies { call, responses } => self.batches.finish(call, responses, &mut self.events),
            Message::Answer { call, response, .. } => {
                self.queries.on_answer(now, call, response, &mut self.events);
            }
            Message::Batch(_) | Message::Tick { .. } | Message::Query(_) => {}
        }
    }

    pub fn on_timeout(&mut self, now: Time) {
        self.batches.flush(&mut self.events);
        if self.sweep_at.take_if(|at| *at <= now).is_some() {
            self.batches.sweep(now, &mut self.events);
            self.queries.sweep(now, &mut self.events);
            self.sweep_at = (self.len() > 0).then(|| now + SWEEP_INTERVAL);
        }
    }

    /// Resends every request. Call this when the route to the replicas has changed.
    pub fn resend(&mut self, now: Time) {
        self.batches.resend(&mut self.events);
        self.queries.resend(now, &mut self.events);
    }

    /// Fails all pending commands and linearizable queries with status 504. If `even_stale` is set, also
    /// fails the queries that allow stale reads.
    pub fn give_up(&mut self, why: &str, even_stale: bool) {
        self.batches.give_up(why, &mut self.events);
        self.queries.give_up(why, even_stale, &mut self.events);
    }

    pub fn take_events(&mut self) -> Vec<Event<C>> {
        std::mem::take(&mut self.events)
    }

    pub fn deadline(&self) -> Option<Time> {
        self.batches.flush_at().or(self.sweep_at)
    }

    pub(crate) fn timeouts(&self) -> u64 {
        self.batches.timeouts + self.queries.timeouts
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batches.bytes() + self.queries.bytes()
    }

    fn len(&self) -> usize {
        self.batches.len() + self.queries.len()
    }
}

impl Retry {
    /// Starts the timers for a request that a replica may hold for `wait`.
    fn new(now: Time, wait: Duration, timing: Timing) -> Self {
        let Timing { backoff, timeout, .. } = timing;
        Self { at: now + wait + backoff, backoff, give_up_at: now + wait + timeout }
    }

    /// Whether to resend the request now. If so, schedules the next attempt.
    fn take_due(&mut self, now: Time, wait: Duration) -> bool {
        let is_due = self.at <= now;
        if is_due {
            self.backoff = (self.backoff * 3 / 2).min(BACKOFF_MAX).max(self.backoff);
            self.at = now + wait + self.backoff;
        }
        is_due
    }
}

/// The limits for batches and queries in flight. They are lower than the limits of the front (the proxy that
/// routes requests to the shards), because a full front drops requests.
pub(crate) const PENDING_MAX: usize = 8192;
const PENDING_BYTES_MAX: usize = 32 * 1024 * 1024;
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
