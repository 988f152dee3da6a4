//! Tracks the clients' sessions, and checks that no session expires early.

use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use serde_json::{Value, json};

use super::model::SessionId;

#[derive(Default)]
pub(super) struct Sessions {
    pub(super) all: SortedMap<SessionId, Session>,
    /// The sessions that are alive as far as the clients know.
    pub(super) live: Vec<SessionId>,
    /// The last time at which each node counted as unhealthy.
    pub(super) unhealthy: SortedMap<String, Time>,
    pub(super) violation: Option<String>,
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings and facts")]
pub(crate) struct Session {
    /// The node whose failure ends the session, if any.
    node: Option<String>,
    pub(super) ttl: Duration,
    pub(super) deletes: bool,
    pub(super) delays: bool,
    /// Whether the client lets the session expire without releasing its locks.
    pub(super) is_abandoned: bool,
    /// Whether a client has tried to destroy the session.
    pub(super) is_destroyed: bool,
    /// When the request that created the session was sent. `renewed_at` is the same for the last acknowledged
    /// renewal.
    created_at: Time,
    pub(super) renewed_at: Time,
}

/// The shortest TTL that Consul allows.
pub(super) const TTL_MIN: Duration = Duration::from_secs(10);

impl Session {
    pub(super) fn request_body(&self) -> Value {
        json!({
            "TTL": format!("{}s", self.ttl.as_secs()),
            "Checks": self.node.iter().map(|_| "serfHealth").collect::<Value>(),
            "Behavior": if self.deletes { "delete" } else { "release" },
            "LockDelay": if self.delays { "2s" } else { "0s" },
        })
    }
}

impl Sessions {
    /// Chooses the settings of a new session on `node`.
    pub(super) fn draw(&self, now: Time, node: &str, rng: &mut Rng) -> Session {
        let mut chance = |percent| rng.chance(Probability::percent(percent));
        Session {
            node: chance(50).then(|| node.to_owned()),
            ttl: if chance(70) { TTL_MIN } else { TTL_MIN * 6 },
            deletes: chance(30),
            delays: chance(30),
            is_abandoned: chance(50) && self.live.iter().all(|id| !self.all[id].is_abandoned),
            is_destroyed: false,
            created_at: now,
            renewed_at: now,
        }
    }

    /// Notes that a session is gone. Returns `true` if this was not known before and no client has tried to
    /// destroy the session.
    pub(super) fn ended(&mut self, now: Time, id: &SessionId) -> bool {
        let Some(position) = self.live.iter().position(|live| live == id) else { return false };
        self.live.remove(position);
        let Session { node, ttl, is_destroyed, created_at, renewed_at, .. } = &self.all[id];
        let has_failed =
            node.as_ref().and_then(|node| self.unhealthy.get(node)).is_some_and(|at| at >= created_at);
        let age = now.since(*renewed_at);
        if !is_destroyed && !has_failed && age < *ttl {
            self.violation.get_or_insert(format!(
                "the session {id} with a TTL of {ttl:?} was gone {age:?} after its last renewal"
            ));
        }
        !is_destroyed
    }
}
