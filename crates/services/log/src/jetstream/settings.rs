//! The settings of a log on JetStream.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::grid::hosts;

use super::Login;
use crate::raft::Options;

/// The settings of one member. All members of a log should use the same settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// One or more servers of the same NATS cluster. A member connects to one at a time.
    pub servers: Vec<Server>,
    /// The name of the stream: letters, digits, `-` and `_`.
    pub stream: String,
    /// The service type. A stream that was initialized by another service type is rejected.
    pub service: String,
    /// The number of stream replicas. An existing stream with fewer replicas is rejected.
    pub replicas: u64,
    /// The size above which the stream discards its oldest messages. The limit of an existing stream is only
    /// ever raised. `None` sets no limit.
    pub max_bytes: Option<u64>,
    pub login: Login,
    /// Whether to reject servers that are known to acknowledge before they fsync.
    pub needs_sync: bool,
    /// The servers' monitoring URLs, such as `http://10.0.0.1:8222`. Without them, a member cannot check that
    /// the servers fsync.
    pub monitors: Vec<String>,
    /// Like [`Options::compact_bytes`], for the copy of the stream on the member's disk. If it is below
    /// 4 MiB, it is also the size at which the stream is first trimmed.
    pub compact_bytes: u64,
    /// See [`Options::keep_after`].
    pub keep_after: Duration,
}

impl Settings {
    /// Returns the default settings: three replicas, no login, and servers must fsync.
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
    /// Whether to use TLS. On a box, the server may send its `INFO` before or after the TLS handshake.
    pub tls: bool,
}

impl FromStr for Server {
    /// The error does not quote the input, which may contain a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected \"nats://host:port\" or \"tls://host:port\"";
        if text.contains('@') {
            return Err(
                "an address must not contain a login: use \"user\" and \"password_env\", or \"token_env\"",
            );
        }
        let (tls, authority) = match text.split_once("://") {
            Some(("nats", authority)) => (false, authority),
            Some(("tls", authority)) => (true, authority),
            Some(_) => return Err(EXPECTED),
            None => (false, text),
        };
        let authority = authority.trim_end_matches('/');
        let address =
            hosts::socket_of(authority).or_else(|| hosts::socket_of(&format!("{authority}:{PORT_DEFAULT}")));
        Ok(Self { address: address.filter(|address| address.port() != 0).ok_or(EXPECTED)?, tls })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls { "tls" } else { "nats" }, hosts::shown(self.address))
    }
}

const PORT_DEFAULT: u16 = 4222;
