//! The client port, which serves Consul's `/v1/kv`. The gateway turns each HTTP request into a *job*, which
//! makes one or more *calls* to the shards. It holds only soft state, and resends a call until a reply
//! arrives or time runs out. Jobs do not wait for each other.
//!
//! **Prefixes.** A job for a prefix visits the shards in ascending order. Keys migrate only to
//! higher-numbered shards, and each reply includes the number of shards that the sender knows of from its own
//! migrations. The job therefore misses no key during a migration, even if this box has an older
//! configuration.
//!
//! **Invariant.** A write that is answered with `false`, or with a status from 400 to 499, 501 or 507, has
//! not been applied and never will be. After any other error, its outcome is unknown.

mod calls;
mod job;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use ovid_agent::budget::Budget;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{
    Exchange, HttpRequest, HttpResponse, HttpSettings, Input, Mistake, NetworkEvent, Outbox, Setup,
};
use ovid_service::consul_kv::{VALUE_BYTES_MAX, WAIT_MAX, error};
use ovid_service::port::ClientPort;

use self::calls::Calls;
use self::job::{Job, Next};
use crate::protocol::{HttpMessage, Message, SLOTS_MAX};

/// The attributes of a store that configure its gateways.
pub(crate) const ATTRS: &[&str] = &["http", "tokens", "admit_all", "origins", "tls", "timeout_ms"];

#[derive(Debug)]
pub(crate) struct Gateway {
    /// The HTTP port. It has no address in simulations that inject requests directly.
    port: ClientPort,
    jobs: SortedMap<Exchange, Job>,
    /// The memory that the jobs hold.
    bytes: usize,
    calls: Calls,
    /// Each write in flight occupies a slot, and the shards deduplicate writes per slot. The lowest free slot
    /// is used first, which keeps their deduplication tables small.
    free_slots: SortedSet<u32>,
    /// The writes that wait for a slot.
    queued: VecDeque<Exchange>,
    /// Paces the encoding of listings.
    budget: Budget<Exchange>,
    timeouts: u64,
}

impl Gateway {
    /// Returns `None` if the store has no client port.
    pub(crate) fn configure(setup: &mut Setup<'_>) -> Result<Option<Self>, Mistake> {
        let (at, http) = ovid_agent::Gateway::read_port(setup)?;
        let timeout = setup.ms_or("timeout_ms", Duration::from_secs(10))?;
        let http = HttpSettings {
            body_bytes_max: VALUE_BYTES_MAX,
            // Allow more connections than jobs, so that excess requests get status 429 instead of waiting to
            // be accepted.
            connections_max: JOBS_MAX + 1024,
            // The gateway's own timeout must fire first, because its error message is more helpful.
            time_max: WAIT_MAX + 3 * timeout,
            ..http
        };
        let id = ovid_agent::Gateway::unique_ids(setup).number();
        Ok(at.map(|at| Self { port: ClientPort::new(Some(at), http), ..Self::new(id, timeout) }))
    }

    /// `id` must differ from that of every other gateway, including earlier incarnations.
    pub(crate) fn new(id: u64, timeout: Duration) -> Self {
        Self {
            port: ClientPort::default(),
            jobs: SortedMap::new(),
            bytes: 0,
            calls: Calls::new(id, timeout),
            free_slots: (0..SLOTS_MAX).collect(),
            queued: VecDeque::new(),
            budget: Budget::default(),
            timeouts: 0,
        }
    }

    /// Handles the inputs that concern a gateway, except for replies.
    pub(crate) fn observe(&mut self, now: Time, input: &Input<'_, Message>, out: &mut Outbox<Message>) {
        self.port.observe(now, input, out);
        match input {
            Input::Start if self.port.is_configured() => self.start(now, PROBE, Job::probe(), out),
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.on_request(now, *exchange, request, out);
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => self.end(now, *exchange, out),
            Input::Timeout => {
                self.budget.renew();
                while let Some(exchange) = self.budget.resume() {
                    self.encode(now, exchange, out);
                }
                for (exchange, why) in self.calls.sweep(now, out) {
                    if exchange == PROBE {
                        self.end(now, PROBE, out);
                        self.start(now, PROBE, Job::probe(), out);
                    } else if let Some(response) = self.jobs.get(&exchange).map(|job| job.timed_out(&why)) {
                        self.timeouts += 1;
                        self.finish(now, exchange, response, out);
                    }
                }
            }
            _ => {}
        }
    }

    pub(crate) fn on_request(
        &mut self,
        now: Time,
        exchange: Exchange,
        request: &HttpRequest,
        out: &mut Outbox<Message>,
    ) {
        match Job::parse(now, request) {
            Ok(job) if self.jobs.len() >= JOBS_MAX || self.bytes + job.bytes() > BYTES_MAX => {
                out.respond(exchange, error(429, BUSY));
            }
            Ok(job) => self.start(now, exchange, job, out),
            Err(refusal) => out.respond(exchange, refusal),
        }
    }

    pub(crate) fn on_reply(&mut self, now: Time, message: HttpMessage, out: &mut Outbox<Message>) {
        let HttpMessage::Reply { call, reply, shards } = message else { return };
        let Some((exchange, shard)) = self.calls.on_reply(now, call, &reply) else { return };
        let Some(job) = self.jobs.get_mut(&exchange) else { return };
        self.bytes -= job.bytes();
        let next = job.on_reply(now, shard, reply, shards);
        self.bytes += job.bytes();
        match next {
            Next::Respond(response) => self.finish(now, exchange, response, out),
            Next::Encode => self.encode(now, exchange, out),
            Next::Call(_) if job.is_listing() && self.bytes > BYTES_MAX => {
                self.finish(now, exchange, error(429, BUSY), out);
            }
            Next::Call(calls) => {
                for (shard, action) in calls {
                    self.calls.send(now, exchange, shard, job.request(action), out);
                }
            }
            Next::Restart => {
                self.calls.cancel(exchange);
                self.calls.send(now, exchange, 0, job.request(job.first_action()), out);
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.calls.deadline().into_iter().chain(self.port.deadline()).chain(self.budget.deadline()).min()
    }

    pub(crate) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("HTTP requests in progress", self.jobs.len(), JOBS_MAX);
    }

    pub(crate) fn counters(&self) -> [(&'static str, u64); 3] {
        let waiting = self.jobs.len() - usize::from(self.jobs.contains_key(&PROBE));
        [("http_waiting", waiting as u64), ("http_timeouts", self.timeouts), self.port.counter()]
    }

    fn start(&mut self, now: Time, exchange: Exchange, mut job: Job, out: &mut Outbox<Message>) {
        self.bytes += job.bytes();
        job.slot = job.is_write().then(|| self.free_slots.pop_first()).flatten();
        if job.is_write() && job.slot.is_none() {
            self.queued.push_back(exchange);
        } else {
            self.calls.send(now, exchange, 0, job.request(job.first_action()), out);
        }
        self.jobs.insert(exchange, job);
    }

    /// Encodes as much of a complete listing as this turn allows, and responds after its last item.
    fn encode(&mut self, now: Time, exchange: Exchange, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.get_mut(&exchange) else { return };
        while !self.budget.defers(exchange) {
            match job.encode_next() {
                ControlFlow::Continue(cost) => self.budget.spend(now, cost),
                ControlFlow::Break(response) => return self.finish(now, exchange, response, out),
            }
        }
    }

    fn finish(&mut self, now: Time, exchange: Exchange, response: HttpResponse, out: &mut Outbox<Message>) {
        if exchange != PROBE {
            out.respond(exchange, response);
        }
        self.end(now, exchange, out);
    }

    /// Forgets a job, and gives its slot to the next write.
    fn end(&mut self, now: Time, exchange: Exchange, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.remove(&exchange) else { return };
        self.bytes -= job.bytes();
        self.calls.cancel(exchange);
        let Some(slot) = job.slot else {
            if job.is_write() {
                self.queued.retain(|queued| *queued != exchange);
            }
            return;
        };
        self.free_slots.insert(slot);
        if let Some((exchange, job)) = self.queued.pop_front().and_then(|next| self.jobs.remove_entry(&next))
        {
            self.bytes -= job.bytes();
            self.start(now, exchange, job, out);
        }
    }
}

/// The id of an internal job that visits all shards when the port opens. It makes the shards enable Consul's
/// indexes early, while all their replicas are still likely to be running.
const PROBE: Exchange = Exchange(u64::MAX);
/// The limits on the number and total size of jobs. They are below the limits of the front (the shard
/// router), which drops excess calls.
const JOBS_MAX: usize = 8192;
const BYTES_MAX: usize = 56 * 1024 * 1024;
const BUSY: &str = "too many requests or too much data are in flight: try again later";
