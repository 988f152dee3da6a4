//! The settings of a log on JetStream.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::grid::hosts;

use super::Login;
use crate::raft::Options;

/// The settings of one member; all members of a log should have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// Servers of one cluster, at least one. A member is connected to one at a time.
    pub servers: Vec<Server>,
    /// The name of the stream: letters, digits, `-` and `_`.
    pub stream: String,
    /// The type of the service. A stream that another type has begun is refused.
    pub service: String,
    /// How many servers keep the stream. An existing stream with fewer is refused.
    pub replicas: u64,
    /// The size at which a new stream drops its oldest messages. Without it, it keeps all.
    pub max_bytes: Option<u64>,
    pub login: Login,
    /// Whether servers are refused that are known to acknowledge before they sync.
    pub needs_sync: bool,
    /// The monitoring ports of the servers, such as `http://10.0.0.1:8222`. Only these show whether a server syncs.
    pub monitors: Vec<String>,
    /// As [`Options::compact_bytes`], for the copy on the member's disk.
    pub compact_bytes: u64,
    /// As [`Options::keep_after`].
    pub keep_after: Duration,
}

impl Settings {
    /// The defaults: three replicas, no login, and servers have to sync.
    pub fn new(servers: Vec<Server>, stream: impl Into<String>) -> Self {
        let Options { compact_bytes, keep_after, .. } = Options::default();
        Self {
            servers,
            stream: stream.into(),
            service: String::new(),
            replicas: 3,
            max_bytes: None,
            login: Login::None,
            needs_sync: true,
            monitors: Vec::new(),
            compact_bytes,
            keep_after,
        }
    }

    /// The only subject of the stream.
    pub(super) fn log_subject(&self) -> String {
        format!("ovid.{}.log", self.stream)
    }

    /// The subject of the leader's heartbeats, which are not stored.
    pub(super) fn heartbeat_subject(&self) -> String {
        format!("ovid.{}.leader", self.stream)
    }
}

/// The client port of a nats-server, written `nats://host:port` or `tls://host:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    pub address: SocketAddr,
    /// Whether the connection is encrypted from its first byte.
    pub tls: bool,
}

impl FromStr for Server {
    /// It does not repeat the text, which may have a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected \"nats://host:port\" or \"tls://host:port\"";
        if text.contains('@') {
            return Err(
                "a login does not belong into an address: use \"user\" and \"password_env\", or \"token_env\"",
            );
        }
        let (tls, place) = match text.split_once("://") {
            Some(("nats", place)) => (false, place),
            Some(("tls", place)) => (true, place),
            Some(_) => return Err(EXPECTED),
            None => (false, text),
        };
        let place = place.trim_end_matches('/');
        let address =
            hosts::socket_of(place).or_else(|| hosts::socket_of(&format!("{place}:{PORT_DEFAULT}")));
        Ok(Self { address: address.filter(|address| address.port() != 0).ok_or(EXPECTED)?, tls })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls { "tls" } else { "nats" }, hosts::shown(self.address))
    }
}

const PORT_DEFAULT: u16 = 4222;
