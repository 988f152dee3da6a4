//! Sessions, which hold locks on keys.

use std::collections::BTreeMap;

use ovid_service::Context;
use serde::{Deserialize, Serialize};

use super::{Body, Command, Job, Refusal, SESSIONS, Store};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) name: String,
    /// The TTL as the client wrote it.
    pub(crate) ttl: String,
    pub(crate) lock_delay_ns: u64,
    /// Whether the session's keys are deleted when it ends, instead of released.
    pub(crate) deletes: bool,
    /// The checks in the lease that the client named as `ServiceChecks`.
    pub(crate) service_checks: Vec<String>,
    pub(crate) lease: Lease,
    pub(crate) created: u64,
}

/// The conditions under which a session stays alive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) node: String,
    pub(crate) checks: Vec<String>,
    /// 0 if the session has no TTL.
    pub(crate) ttl_ms: u64,
    pub(crate) renewals: u64,
}

/// The sessions and lock delays that the leader's reaper keeps timers for.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Leases {
    pub(crate) sessions: BTreeMap<String, Lease>,
    /// The length of each lock delay in milliseconds, by the index at which it began.
    pub(crate) delays: BTreeMap<u64, u64>,
}

/// The period after a session ends during which its keys cannot be locked. It gives the former holder time to
/// notice that it has lost the locks.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct LockDelay {
    pub(super) since: u64,
    pub(super) ms: u64,
    /// When the delay ends, in the replicated wall-clock time of [`Context::now_ms`].
    until_ms: u64,
}

impl LockDelay {
    /// Whether the delay is still in effect. Normally only the leader's timer ends a delay, because the
    /// voters' wall clocks may be wrong. That timer is too coarse for a delay of less than a second, so such
    /// a delay also ends at `until_ms`.
    pub(super) fn holds_at(self, now_ms: u64) -> bool {
        self.ms >= 1000 || now_ms < self.until_ms
    }
}

/// A session in a response.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SessionInfo {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    node: String,
    lock_delay: u64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: Vec<String>,
    service_checks: Option<Vec<BTreeMap<&'static str, String>>>,
    create_index: u64,
    modify_index: u64,
}

pub(super) const SESSIONS_MAX: usize = 10_000;
/// Consul's limit.
const LOCK_DELAY_MS_MAX: u64 = 60_000;

impl Store {
    pub(super) fn create_session(
        &mut self,
        id: String,
        session: Session,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(Refusal::new(429, format!("the cluster is limited to {SESSIONS_MAX} sessions")));
        }
        self.sessions_index = self.next_index();
        self.sessions.insert(id.clone(), Session { created: self.index, ..session });
        cx.changed(SESSIONS);
        Ok(Body::Created { id })
    }

    pub(super) fn renew(&mut self, id: &str) -> Result<Body, Refusal> {
        let unknown =
            || Refusal::new(404, format!("Session id '{id}' not found: it has ended or never existed"));
        self.sessions.get_mut(id).ok_or_else(unknown)?.lease.renewals += 1;
        Ok(Body::Sessions(vec![self.sessions[id].info(id)]))
    }

    /// Ends a session. If `renewals` is given, the session ends only if its renewal count still has that
    /// value.
    pub(super) fn destroy(&mut self, id: &str, renewals: Option<u64>, cx: &mut Context<Command>) -> Body {
        let is_due = |session: &&Session| renewals.is_none_or(|renewals| renewals == session.lease.renewals);
        let Some(&Session { lock_delay_ns, deletes, .. }) = self.sessions.get(id).filter(is_due) else {
            return Body::Done(true);
        };
        self.sessions.remove(id);
        self.sessions_index = self.next_index();
        cx.changed(SESSIONS);
        let ms = lock_delay_ns.div_ceil(1_000_000).min(LOCK_DELAY_MS_MAX);
        let delay = LockDelay { since: self.index, ms, until_ms: cx.now_ms() + ms };
        self.jobs.push_back(Job::Release { prefix: format!("{id}/"), deletes, delay });
        Body::Done(true)
    }

    pub(super) fn leases(&self) -> Leases {
        assert!(self.summary.is_complete() || self.delays.is_empty(), "a busy store gets no query");
        let delayed = &self.summary.delayed;
        let firsts = std::iter::successors(delayed.first(), |(since, _)| {
            delayed.range((since + 1, String::new())..).next()
        });
        Leases {
            sessions: self.sessions.iter().map(|(id, session)| (id.clone(), session.lease.clone())).collect(),
            delays: firsts.map(|(since, key)| (*since, self.delays[key].ms)).collect(),
        }
    }
}

impl Session {
    pub(super) fn info(&self, id: &str) -> SessionInfo {
        let Session { name, ttl, lock_delay_ns, deletes, service_checks, lease, created } = self.clone();
        let named = service_checks.iter().map(|check| BTreeMap::from([("ID", check.clone())]));
        SessionInfo {
            id: id.to_owned(),
            name,
            node: lease.node,
            lock_delay: lock_delay_ns,
            behavior: if deletes { "delete" } else { "release" },
            ttl,
            service_checks: (!service_checks.is_empty()).then(|| named.collect()),
            node_checks: lease.checks.into_iter().filter(|check| !service_checks.contains(check)).collect(),
            create_index: created,
            modify_index: created,
        }
    }
}
