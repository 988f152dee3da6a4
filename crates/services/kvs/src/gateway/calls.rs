//! A gateway's requests to the shards, and their retransmission.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Dest, Exchange, Outbox, Port};
use ovid_log::front::route;

use crate::protocol::{Action, Message, Reply, Request};

#[derive(Debug)]
pub(super) struct Calls {
    gateway: u64,
    timeout: Duration,
    last_number: u64,
    /// The calls by sequence number.
    pending: SortedMap<u64, Call>,
    by_job: SortedSet<(Exchange, u64)>,
    /// When to look for calls that have to be resent or have timed out.
    sweep_at: Option<Time>,
}

#[derive(Debug)]
struct Call {
    job: Exchange,
    shard: u32,
    request: Request,
    retry_at: Time,
    give_up_at: Time,
    attempts: u32,
    /// The last reason that the shard gave for not serving the call.
    why: Option<String>,
}

impl Calls {
    pub(super) fn new(gateway: u64, timeout: Duration) -> Self {
        let (pending, by_job) = Default::default();
        Self { gateway, timeout, last_number: 0, pending, by_job, sweep_at: None }
    }

    /// Assigns a sequence number to a request and sends it. `shard` is used only for prefix requests.
    pub(super) fn send(
        &mut self,
        now: Time,
        job: Exchange,
        shard: u32,
        mut request: Request,
        out: &mut Outbox<Message>,
    ) {
        self.last_number += 1;
        request.call = self.gateway.wrapping_add(self.last_number);
        if let Action::Write { number, .. } = &mut request.action {
            *number = self.last_number;
        }
        let give_up_at = now + hold(&request) + self.timeout;
        let mut call = Call { job, shard, request, retry_at: now, give_up_at, attempts: 0, why: None };
        call.send(now, out);
        self.pending.insert(self.last_number, call);
        self.by_job.insert((job, self.last_number));
        self.sweep_at.get_or_insert(now + SWEEP_INTERVAL);
    }

    /// Returns the job and the shard of the call that `reply` completes.
    pub(super) fn on_reply(&mut self, now: Time, call: u64, reply: &Reply) -> Option<(Exchange, u32)> {
        let number = call.wrapping_sub(self.gateway);
        if let Reply::NotReady(why) | Reply::Failed(why) = reply {
            let call = self.pending.get_mut(&number)?;
            call.retry_at = now + (SWEEP_INTERVAL * call.attempts).min(BACKOFF_MAX);
            call.why = Some(why.clone());
            return None;
        }
        let Call { job, shard, .. } = self.pending.remove(&number)?;
        self.by_job.remove(&(job, number));
        Some((job, shard))
    }

    pub(super) fn cancel(&mut self, job: Exchange) {
        while let Some(&(_, number)) = self.by_job.range((job, 0)..=(job, u64::MAX)).next() {
            self.by_job.remove(&(job, number));
            self.pending.remove(&number);
        }
    }

    /// Resends the calls that have had no reply. Returns the jobs that have timed out, each with the reason.
    pub(super) fn sweep(&mut self, now: Time, out: &mut Outbox<Message>) -> SortedMap<Exchange, String> {
        let mut expired = SortedMap::new();
        if self.sweep_at.take_if(|at| *at <= now).is_none() {
            return expired;
        }
        for call in self.pending.values_mut() {
            if call.give_up_at <= now {
                let why = call.why.as_deref().unwrap_or("a majority of its replicas may be down");
                expired
                    .insert(call.job, format!("a shard did not serve it within {:?}: {why}", self.timeout));
            } else if call.retry_at <= now {
                call.send(now, out);
            }
        }
        self.sweep_at = (!self.pending.is_empty()).then(|| now + SWEEP_INTERVAL);
        expired
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.sweep_at
    }
}

impl Call {
    fn send(&mut self, now: Time, out: &mut Outbox<Message>) {
        self.attempts += 1;
        self.retry_at = now + hold(&self.request) + (BACKOFF_STEP * (self.attempts + 1)).min(BACKOFF_MAX);
        // The route selects the shard only for a prefix request. The front (the shard router) routes any
        // other request by its key.
        let to: Dest =
            if self.request.is_prefix { route(Port(1), self.shard as usize, 0).into() } else { "kvs".into() };
        out.send(to, self.request.clone().into());
    }
}

/// How long a replica may block before it replies to `request`.
fn hold(request: &Request) -> Duration {
    Duration::from_millis(if let Action::Watch { hold_ms, .. } = request.action { hold_ms } else { 0 })
}

const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
const BACKOFF_STEP: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
