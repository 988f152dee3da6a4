//! What the members of an overlay tell about themselves: services, their checks, and events.
//!
//! Each member owns what it tells, and all others have a copy. The parts of the daemon share these types: the clients' protocols
//! ([`super::consul`], [`super::dns`]) show them, and [`super::checks`] keeps the checks of this host up to date.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::coordinate::Coordinate;

/// A service that runs on a member's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Unique on its member.
    pub id: String,
    /// What clients ask for. Several services may have the same name.
    pub name: String,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    /// The address of the service, or an empty text if it is the member's.
    pub address: String,
    pub port: u16,
    /// The weights in DNS answers, while the service is passing and while it warns.
    pub weights: Weights,
    /// Whether others may change the tags; only shown to clients.
    pub enable_tag_override: bool,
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

/// The state of a check, from the best to the worst. A service is in the worst state of its checks and of those of its member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Passing,
    Warning,
    #[default]
    Critical,
}

/// The result of a check, as all members know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// Unique on its member.
    pub id: String,
    pub name: String,
    pub status: Status,
    /// What its author says about it.
    pub notes: String,
    /// What the last run has printed or answered, shortened.
    pub output: String,
    /// The id of the service that it checks, or an empty text if it concerns the whole member.
    pub service: String,
    /// How it is made: `ttl`, `script`, `http`, `grpc` or `tcp`.
    pub kind: String,
}

/// A check as its member makes it. Only the results travel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinition {
    pub id: String,
    pub name: String,
    #[serde(default)]
    pub notes: String,
    /// The id of the service that it checks, or an empty text.
    #[serde(default)]
    pub service: String,
    /// The state until the first result.
    #[serde(default)]
    pub status: Status,
    pub probe: Probe,
    /// How long the check may be critical before its service is deregistered.
    #[serde(default)]
    pub deregister_after: Option<Duration>,
}

/// How a check is made. Intervals below a second count as one. A timeout of 0 stands for the usual one: 30 s for a script, 10 s for the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    /// A program reports the state. The check becomes critical if it does not do so for this long.
    Ttl { ttl: Duration },
    /// A command is run. Exit status 0 means passing, 1 warning, any other critical.
    Script { command: Vec<String>, interval: Duration, timeout: Duration },
    /// A request. Status 2xx means passing, 429 warning, any other critical.
    Http {
        url: String,
        method: String,
        headers: BTreeMap<String, Vec<String>>,
        body: String,
        interval: Duration,
        timeout: Duration,
        #[serde(default)]
        tls: Tls,
        /// Whether a redirection is the answer, which is critical, and not followed.
        #[serde(default)]
        no_redirects: bool,
    },
    /// A question to a server of gRPC for the state of a service: `host:port/service`, or `host:port` for the state of the server.
    Grpc {
        target: String,
        interval: Duration,
        timeout: Duration,
        /// `None` for a connection without encryption.
        tls: Option<Tls>,
    },
    /// A connection, to `host:port`. It passes if it can be opened.
    Tcp { address: String, interval: Duration, timeout: Duration },
}

/// What an encrypted connection of a check accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tls {
    /// The name in the certificate, if it is not that of the host.
    pub server_name: String,
    /// Whether any certificate will do.
    pub any_certificate: bool,
}

impl Probe {
    /// The text for [`Check::kind`].
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Ttl { .. } => "ttl",
            Self::Script { .. } => "script",
            Self::Http { .. } => "http",
            Self::Grpc { .. } => "grpc",
            Self::Tcp { .. } => "tcp",
        }
    }
}

/// Something that happened once, which all members get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The same on all members.
    pub id: u128,
    pub name: String,
    pub payload: Bytes,
    /// The member that published it.
    pub from: String,
    /// Its place among all events: greater than that of every event that its publisher had seen (Lamport time).
    pub number: u64,
    /// Regular expressions for the names of the members, services and tags that it concerns; empty ones allow all.
    pub node_filter: String,
    pub service_filter: String,
    pub tag_filter: String,
    /// Whether event handlers get each event of this name. Otherwise they get the last one of those that come within a few seconds.
    pub handle_each: bool,
}

/// A question to members, which some of them answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// The same on all members.
    pub id: u128,
    pub name: String,
    pub payload: Bytes,
    /// The member that asks.
    pub from: String,
    /// Its place among all queries, as that of an event.
    pub number: u64,
}

/// What a client or an operator wants this member to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds or replaces a service. With `replaces_checks`, checks of the service that are not listed are removed.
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
    /// The result of a check that a program makes itself.
    Report {
        check: String,
        status: Status,
        output: String,
    },
    /// Joins through a member at `host` or `host:port`.
    Join {
        contact: String,
    },
    /// Leaves the overlay in order, and ends the daemon.
    Leave,
    /// Removes a member that does not come back. With `prune`, it is forgotten at once.
    ForceLeave {
        member: String,
        prune: bool,
    },
    /// Publishes an event. Its `from` and `number` are set on the way, and its `id` if that is 0.
    Publish {
        event: Event,
    },
}

/// A member of the overlay.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Unique in the overlay.
    pub name: String,
    /// Changes with each start of the daemon.
    pub id: u64,
    /// Where other members reach it. Its services are there, too, unless they name an address of their own.
    pub address: SocketAddr,
    pub state: MemberState,
    /// Members of one rack are close to each other.
    pub rack: String,
    pub tags: BTreeMap<String, String>,
    /// Where it is in the network, once that is known.
    pub coordinate: Coordinate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    Alive,
    /// It has not answered, and may still do so. To clients it is alive.
    Suspected,
    /// It does not answer. It is asked again now and then, for as long as it is known.
    Failed,
    /// It has left in order, or an operator has removed it.
    Left,
}

impl MemberState {
    /// Whether clients and other members count on it.
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Alive | Self::Suspected)
    }
}

/// What has happened on an overlay of this daemon, for programs that use gossiperl's protocol there.
#[derive(Clone, Debug)]
pub(super) enum ForClients {
    Event(Event),
    Member(Member),
    /// The member with this name is no longer known.
    Forgotten(String),
}
