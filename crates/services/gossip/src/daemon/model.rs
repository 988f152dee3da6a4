//! The data that members publish about themselves: services, health checks and events.
//!
//! Each member owns its data, and all other members hold a replica. The daemon's components share these
//! types: the client protocols ([`super::consul`], [`super::dns`]) serve them, and [`super::checks`] keeps
//! this host's checks up to date.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::coordinate::Coordinate;

/// A service that runs on a member's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Unique among the member's services.
    pub id: String,
    /// The name that clients look up. Several services may share a name.
    pub name: String,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    /// The service's address. Empty means the member's address.
    pub address: String,
    pub port: u16,
    /// The service's weight in DNS SRV records: one for the status passing, and one for warning.
    pub weights: Weights,
    /// Consul's flag for externally managed tags. It is reported to clients but has no effect.
    pub enable_tag_override: bool,
    /// Further addresses of the service, under names such as `wan`.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub tagged_addresses: SortedMap<String, TaggedAddress>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedAddress {
    pub address: String,
    pub port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    pub passing: u16,
    pub warning: u16,
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

/// A check's status, ordered from best to worst. A service's status is the worst among its own checks and the
/// member-level checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Passing,
    Warning,
    #[default]
    Critical,
}

/// A check's result, which is replicated to all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// Unique among the member's checks.
    pub id: String,
    pub name: String,
    pub status: Status,
    /// Free-form notes from the check's definition.
    pub notes: String,
    /// The truncated output of the last run.
    pub output: String,
    /// The id of the checked service. Empty for a member-level check.
    pub service: String,
    /// The check type: `ttl`, `script`, `http`, `grpc` or `tcp`.
    pub kind: String,
}

/// The definition of a check. The definition stays on the member that runs the check; only results are
/// replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckDefinition {
    pub id: String,
    pub name: String,
    #[serde(default)]
    pub notes: String,
    /// The id of the checked service. Empty for a member-level check.
    #[serde(default)]
    pub service: String,
    /// The initial status, used until the first result.
    #[serde(default)]
    pub status: Status,
    pub probe: Probe,
    /// How long the check may be critical before its service is deregistered.
    #[serde(default)]
    pub deregister_after: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<Thresholds>,
    /// Set for an alias check. The probe is then the placeholder [`NEVER_EXPIRES`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<Alias>,
}

/// How many consecutive successes or failures it takes to change a check's status. A warning counts as a
/// success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Thresholds {
    pub(crate) success_before_passing: u16,
    pub(crate) failures_before_warning: u16,
    pub(crate) failures_before_critical: u16,
}

/// The member or service whose health an alias check mirrors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alias {
    /// Empty for this member.
    pub(crate) node: String,
    /// A service id. Empty for the member itself.
    pub(crate) service: String,
}

/// The services, checks and tags that the configuration defines for this host. A reload replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostSpec {
    pub(crate) services: Vec<(Service, Vec<CheckDefinition>)>,
    /// The checks that are defined outside a service.
    pub(crate) checks: Vec<CheckDefinition>,
    pub(crate) tags: BTreeMap<String, String>,
}

impl CheckDefinition {
    /// The value of [`Check::kind`].
    pub(crate) fn kind(&self) -> &'static str {
        if self.alias.is_some() {
            "alias"
        } else if self.id == maintenance_id(&self.service) {
            "maintenance"
        } else {
            self.probe.kind()
        }
    }
}

impl HostSpec {
    /// All checks. If two have the same id, the later one wins.
    pub(crate) fn all_checks(&self) -> impl Iterator<Item = &CheckDefinition> {
        self.services.iter().flat_map(|(_, checks)| checks).chain(&self.checks)
    }
}

/// The id of the check that keeps a service in maintenance mode, or the whole member if `service` is empty.
pub(crate) fn maintenance_id(service: &str) -> String {
    if service.is_empty() {
        "_node_maintenance".to_owned()
    } else {
        format!("_service_maintenance:{service}")
    }
}

/// The placeholder probe for maintenance and alias checks, whose status the daemon sets directly.
pub(crate) const NEVER_EXPIRES: Probe = Probe::Ttl { ttl: Duration::from_hours(100 * 365 * 24) };

/// How a check determines its status. An interval below one second is rounded up to one second. A timeout of
/// 0 selects the default: 30 s for scripts and 10 s otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Probe {
    /// An external program reports the status. The check becomes critical if no report arrives within `ttl`.
    Ttl { ttl: Duration },
    /// Runs a command. Exit status 0 is passing, 1 is warning, and anything else is critical.
    Script { command: Vec<String>, interval: Duration, timeout: Duration },
    /// Sends an HTTP request. Status 2xx is passing, 429 is warning, and anything else is critical.
    Http {
        url: String,
        method: String,
        headers: BTreeMap<String, Vec<String>>,
        body: String,
        interval: Duration,
        timeout: Duration,
        #[serde(default)]
        tls: Tls,
        /// If true, a redirect is not followed, and makes the check critical.
        #[serde(default)]
        no_redirects: bool,
    },
    /// Sends a gRPC health check to `host:port/service`, or to `host:port` for the server as a whole.
    Grpc {
        target: String,
        interval: Duration,
        timeout: Duration,
        /// `None` for an unencrypted connection.
        tls: Option<Tls>,
    },
    /// Passes if a TCP connection to `host:port` can be opened.
    Tcp { address: String, interval: Duration, timeout: Duration },
}

/// The TLS verification settings of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tls {
    /// The name expected in the certificate, if it differs from the host name.
    pub server_name: String,
    /// Whether to skip certificate verification.
    pub any_certificate: bool,
}

impl Probe {
    /// The value of [`Check::kind`] for this probe.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Ttl { .. } => "ttl",
            Self::Script { .. } => "script",
            Self::Http { .. } => "http",
            Self::Grpc { .. } => "grpc",
            Self::Tcp { .. } => "tcp",
        }
    }
}

/// A user event, which is broadcast to all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The event's id, which is the same on all members.
    pub id: u128,
    pub name: String,
    pub payload: Bytes,
    /// The member that published it.
    pub from: String,
    /// The event's Lamport time, which is higher than the Lamport time of every event that the publisher had
    /// seen.
    pub number: u64,
    /// Regular expressions that select the target members by name, service and service tag. An empty filter
    /// matches all.
    pub node_filter: String,
    pub service_filter: String,
    pub tag_filter: String,
    /// Disables coalescing. By default, if several events with the same name arrive within a few seconds,
    /// handlers receive only the last.
    pub handle_each: bool,
}

/// A request that is broadcast to members, which may respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query {
    /// The query's id, which is the same on all members.
    pub id: u128,
    pub name: String,
    pub payload: Bytes,
    /// The member that sent the query.
    pub from: String,
    /// The Lamport time, as for an event.
    pub number: u64,
}

/// A command from a client or operator to this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Adds or replaces a service. If `replaces_checks` is set, the service's existing checks are removed
    /// unless they are in `checks`.
    Register {
        service: Service,
        checks: Vec<CheckDefinition>,
        replaces_checks: bool,
    },
    /// Removes a service with its checks.
    Deregister {
        service: String,
    },
    RegisterCheck {
        check: CheckDefinition,
    },
    DeregisterCheck {
        check: String,
    },
    /// Sets tags of this member, and deletes those whose value is `None`.
    ChangeTags {
        changes: SortedMap<String, Option<String>>,
    },
    /// Sets the status of a TTL check.
    Report {
        check: String,
        status: Status,
        output: String,
    },
    /// Joins through a member at `host` or `host:port`.
    Join {
        contact: String,
    },
    /// Leaves the cluster gracefully and stops the daemon.
    Leave,
    /// Sets a member's state to left, because it will not come back. With `prune`, the member is also removed
    /// from the member list shortly afterwards.
    ForceLeave {
        member: String,
        prune: bool,
    },
    /// Publishes an event. The daemon fills in `from` and `number`, and also `id` if it is 0.
    Publish {
        event: Event,
    },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Unique in the cluster.
    pub name: String,
    /// An id that changes with each start of the member's daemon.
    pub id: u64,
    /// The member's gossip address. Its IP address is also the default for its services.
    pub address: SocketAddr,
    pub state: MemberState,
    /// The member's rack. Members of the same rack are assumed to be close on the network.
    pub rack: String,
    pub tags: BTreeMap<String, String>,
    /// The member's network coordinate, once it has been measured.
    pub coordinate: Coordinate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    Alive,
    /// The member missed a probe but may still refute the suspicion. Clients see it as alive.
    Suspected,
    /// The member has been declared dead. Reconnects are attempted until it is removed from the member list.
    Failed,
    /// The member left gracefully, or an operator removed it.
    Left,
}

impl MemberState {
    /// Whether clients and other members treat the member as alive.
    pub(crate) fn is_alive(self) -> bool {
        matches!(self, Self::Alive | Self::Suspected)
    }
}

/// A change in a cluster that uses ovid's own protocol, to be forwarded to the local gossiperl clients.
/// gossiperl is the older daemon that this one replaces.
#[derive(Clone, Debug)]
pub(super) enum ClientNotification {
    Event(Event),
    Member(Member),
    /// The member with this name has been removed from the member list.
    Forgotten(String),
}

/// A reason why this member may not see the whole cluster, or the cluster may not see this member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Problem {
    pub(super) kind: ProblemKind,
    /// Describes the failure, its likely cause and the remedy. The text does not change while the problem
    /// lasts.
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ProblemKind {
    /// This member cannot join through one of its contacts.
    Join,
    /// Other members have data that does not reach this member.
    IncompleteTable,
    /// This member cannot open TCP connections to a live member.
    Connect,
    /// The health report of the voters has a problem.
    Quorum,
    /// This daemon refuses its clients, or has reached a limit.
    Service,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn assert_round_trips<T: Serialize + DeserializeOwned>(json: &str) {
        let value: T = serde_json::from_str(json).expect("valid");
        assert_eq!(serde_json::to_string(&value).expect("JSON"), json);
    }

    /// Members store and exchange this JSON. A field that version 0.1 lacks appears only if it is set.
    #[test]
    fn the_json_of_services_and_checks_stays_the_same() {
        let service = r#"{"id":"a","name":"b","tags":[],"meta":{},"address":"","port":1,"#;
        let weights = r#""weights":{"passing":1,"warning":1},"enable_tag_override":false"#;
        for rest in ["}", r#","tagged_addresses":{"wan":{"address":"c","port":2}}}"#] {
            assert_round_trips::<Service>(&[service, weights, rest].concat());
        }
        let check = r#"{"id":"a","name":"b","notes":"","service":"","status":"critical","#;
        let probe = r#""probe":{"ttl":{"ttl":{"secs":1,"nanos":0}}},"deregister_after":null"#;
        let thresholds = r#","thresholds":{"success_before_passing":1,"failures_before_warning":2,"#;
        let alias = r#""failures_before_critical":3},"alias":{"node":"c","service":"d"}}"#;
        for rest in ["}", &[thresholds, alias].concat()] {
            assert_round_trips::<CheckDefinition>(&[check, probe, rest].concat());
        }
    }
}
