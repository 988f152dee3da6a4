//! Ends sessions and lock delays. Only the leader's daemon does this, by proposing commands.
//!
//! The reaper measures TTLs and delays on its own monotonic clock, starting when it first sees a session, a
//! renewal or a delay. Clock skew therefore never expires a session early, and a new leader restarts every
//! timer.
//!
//! Routine work ends no session: a node that gossip has declared dead gets some time to come back, and a node
//! that has restarted gets time to publish its checks again. A node that has left gets neither.

use std::time::Duration;

use log::info;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::store::{Command, Lease, Leases};
use crate::daemon::directory::{Directory, LIVENESS};
use crate::daemon::model::{MemberState, Status};

#[derive(Default)]
pub(super) struct Reaper {
    sessions: SortedMap<String, Seen>,
    /// When each lock delay was first seen.
    delays: SortedMap<u64, Time>,
    has_swept: bool,
}

#[derive(Clone, Copy)]
struct Seen {
    /// The end of the grace period. Until then, failing checks end the session only if it has been seen
    /// healthy since its node started.
    grace_until: Time,
    renewals: u64,
    renewed_at: Time,
    /// How often the session's checks had failed when it was last seen healthy, if it has been.
    failures: Option<u64>,
    /// The id of the node, which changes when its daemon restarts.
    member: Option<u64>,
    /// Since when gossip has considered the node dead.
    dead_since: Option<Time>,
}

/// As in Consul, a session outlives its TTL by this factor, so that a late renewal still counts.
const TTL_FACTOR: u32 = 2;
/// The grace period for a new session on another node. It gives gossip time to deliver that node's check
/// results.
pub(crate) const GOSSIP_GRACE: Duration = Duration::from_secs(3);
/// The grace period for the sessions that already exist when a leader is elected. After a restart of the
/// whole cluster, members need time to rejoin and run their checks.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// How long a session outlives the failure of its node. Gossip declares a member dead after about two
/// seconds, which suits service discovery, but is shorter than a restart or a pause can be.
const FAILURE_GRACE: Duration = Duration::from_secs(5);

impl Reaper {
    /// Returns the commands that are due, given the current leases.
    pub(super) fn sweep(&mut self, now: Time, leases: Leases, directory: &Directory) -> Vec<Command> {
        let (Self { sessions, delays, has_swept }, mut commands) = (std::mem::take(self), Vec::new());
        self.has_swept = true;
        for (id, lease) in leases.sessions {
            let Lease { renewals, ttl_ms, .. } = lease;
            let grace = match (has_swept, lease.node == directory.own()) {
                (false, _) => STARTUP_GRACE,
                (true, false) => GOSSIP_GRACE,
                (true, true) => Duration::ZERO,
            };
            let (grace_until, failures, member, dead_since) = (now + grace, None, None, None);
            let new = Seen { grace_until, renewals, renewed_at: now, failures, member, dead_since };
            let mut seen = sessions.get(&id).copied().unwrap_or(new);
            if std::mem::replace(&mut seen.renewals, renewals) != renewals {
                seen.renewed_at = now;
            }
            if let Err(why) = seen.judge(now, &lease, directory) {
                info!("gossip: session ends id={id} why=\"{why}\"");
                commands.push(Command::Destroy(id.clone()));
            } else if ttl_ms > 0 && now.since(seen.renewed_at) >= Duration::from_millis(ttl_ms) * TTL_FACTOR {
                info!("gossip: session ends id={id} why=\"its TTL has expired\"");
                commands.push(Command::Expire { id: id.clone(), renewals });
            }
            self.sessions.insert(id, seen);
        }
        for (since, ms) in leases.delays {
            let first_at = delays.get(&since).copied().unwrap_or(now);
            commands.extend(
                (now.since(first_at) >= Duration::from_millis(ms)).then_some(Command::EndDelay(since)),
            );
            self.delays.insert(since, first_at);
        }
        commands
    }
}

impl Seen {
    /// Fails if the session has to end because of its node or its checks.
    fn judge(&mut self, now: Time, lease: &Lease, directory: &Directory) -> Result<(), String> {
        if let Some(member) = directory.member(&lease.node) {
            if self.member.replace(member.id).is_some_and(|former| former != member.id) {
                (self.failures, self.grace_until) = (None, now + STARTUP_GRACE);
            }
            self.dead_since = (member.state == MemberState::Failed).then(|| self.dead_since.unwrap_or(now));
        }
        if self.dead_since.is_some_and(|since| now.since(since) < FAILURE_GRACE) {
            return Ok(());
        }
        let Err(why) = check_health(lease, directory) else {
            // A check may have been critical between two sweeps.
            let counts = lease.checks.iter().map(|id| directory.failures(&lease.node, id));
            let failures = counts.fold(0, u64::wrapping_add);
            let has_failed = self.failures.is_some_and(|known| known != failures);
            self.failures.get_or_insert(failures);
            return if has_failed { Err(format!("a check on {} was critical", lease.node)) } else { Ok(()) };
        };
        // A restarted leader may never learn of a node that gossip has declared dead. The node's client still
        // relies on the TTL, so a session with only a TTL outlasts the grace period.
        let has_only_ttl = lease.ttl_ms > 0 && lease.checks.is_empty();
        let is_overdue = !has_only_ttl && self.grace_until <= now;
        if self.failures.is_some() || is_overdue { Err(why) } else { Ok(()) }
    }
}

/// Fails if the lease's node or one of its checks is missing, or if a check is critical.
pub(super) fn check_health(Lease { node, checks, .. }: &Lease, directory: &Directory) -> Result<(), String> {
    let member = directory.node(node).ok_or_else(|| format!("the node {node:?} is not in the catalog"))?;
    checks.iter().try_for_each(|id| {
        let check = if id == LIVENESS { directory.liveness_of(member) } else { directory.check(node, id) };
        match check.map(|check| check.status) {
            None => Err(format!("{node} has no check {id:?}")),
            Some(Status::Critical) => Err(format!("the check {id:?} on {node} is critical")),
            Some(_) => Ok(()),
        }
    })
}
