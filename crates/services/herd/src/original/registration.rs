//! Registers a node with managers (the servers that track who follows each group), as the nodes of the
//! original Herd (2012) do.
//!
//! Every [`PERIOD`], the node sends its address and groups to a manager (`ping`), then asks a manager for the
//! followers of those groups (`init`). Both managers are chosen at random, so choosing a dead manager costs
//! only one round. Each request uses its own connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use log::debug;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Framing, NetworkEvent, NetworkRequest, Opening, Stream};
use serde_json::{Value, json};

use super::control::Node;
use super::json;

/// A node's periodic registration with its configured managers.
#[derive(Debug)]
pub(crate) struct Registration {
    managers: Vec<SocketAddr>,
    /// The address that the node registers.
    own: String,
    rng: Rng,
    round_at: Time,
    request: Option<Request>,
    /// The other followers from the last response.
    seeds: Vec<String>,
    requests: VecDeque<NetworkRequest>,
}

#[derive(Debug)]
struct Request {
    kind: Kind,
    conn: Option<Conn>,
    answer: Vec<u8>,
    /// The time at which the request times out.
    due: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ping,
    Init,
}

/// How often a node registers.
pub(crate) const PERIOD: Duration = Duration::from_secs(5);
/// The token that identifies connection attempts to managers. The agent must not use it for other
/// connections.
pub(crate) const TOKEN: u64 = u64::from_be_bytes(*b"herd2012");
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const SEEDS_MAX: usize = 1_024;

impl Registration {
    /// `own` is the address at which other followers reach the node, such as `127.0.0.2:14922`.
    pub(crate) fn new(now: Time, managers: Vec<SocketAddr>, own: String, rng: Rng) -> Self {
        let (round_at, requests) = (now + PERIOD, VecDeque::new());
        Self { managers, own, rng, round_at, request: None, seeds: Vec::new(), requests }
    }

    /// The addresses that managers returned, excluding the node's own.
    pub(crate) fn seeds(&self) -> &[String] {
        &self.seeds
    }

    /// Handles a network event, and returns whether it concerns a connection to a manager.
    pub(crate) fn network(&mut self, now: Time, event: &NetworkEvent<'_>, node: &mut impl Node) -> bool {
        match *event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(TOKEN), .. } => self.opened(now, conn, node),
            NetworkEvent::Unreachable { token: TOKEN, why } => {
                debug!("herd: a manager cannot be reached: {why}");
                self.ended(node);
            }
            NetworkEvent::Bytes { conn, bytes } if self.is_open(conn) => self.received(conn, bytes),
            NetworkEvent::Drained { conn } if self.is_open(conn) => {}
            NetworkEvent::Closed { conn, .. } if self.is_open(conn) => self.ended(node),
            _ => return false,
        }
        true
    }

    fn is_open(&self, conn: Conn) -> bool {
        self.request.as_ref().is_some_and(|request| request.conn == Some(conn))
    }

    pub(crate) fn timeout(&mut self, now: Time, node: &mut impl Node) {
        if let Some(request) = &mut self.request
            && let Some(conn) = request.conn.filter(|_| request.due.is_some_and(|due| due <= now))
        {
            request.due = None;
            self.requests.push_back(NetworkRequest::HangUp { conn });
        }
        if self.request.is_none() && self.round_at <= now {
            self.round_at = now + PERIOD;
            if !node.groups().is_empty() {
                self.connect(Kind::Ping);
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        if self.managers.is_empty() {
            return None;
        }
        self.request.as_ref().map_or(Some(self.round_at), |request| request.due)
    }

    pub(crate) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }

    fn connect(&mut self, kind: Kind) {
        let Some(&to) = self.rng.pick(&self.managers) else { return };
        let stream = Stream { framing: Framing::Raw, tls: false };
        self.requests.push_back(NetworkRequest::Connect { token: TOKEN, to, stream });
        self.request = Some(Request { kind, conn: None, answer: Vec::new(), due: None });
    }

    fn opened(&mut self, now: Time, conn: Conn, node: &impl Node) {
        let Some(request) = &mut self.request else { return };
        (request.conn, request.due) = (Some(conn), Some(now + REQUEST_TIMEOUT));
        let groups = node.groups();
        let message = match request.kind {
            Kind::Ping => json!({ "command": "ping", "data": { "ip": self.own, "groups": groups } }),
            Kind::Init => json!({ "command": "init", "data": { "groups": groups } }),
        };
        let bytes = json::written(&message, "\n").into();
        self.requests.push_back(NetworkRequest::Frames { conn, bytes });
    }

    fn received(&mut self, conn: Conn, bytes: &[u8]) {
        let Some(request) = &mut self.request else { return };
        request.answer.extend_from_slice(bytes);
        // The original ends a response by closing the connection. Other implementations may end it with a
        // newline.
        if request.answer.len() > RESPONSE_BYTES_MAX || bytes.contains(&b'\n') {
            self.requests.push_back(NetworkRequest::HangUp { conn });
        }
    }

    /// Handles the end of a request, whether or not it got a response.
    fn ended(&mut self, node: &mut impl Node) {
        let Some(request) = self.request.take() else { return };
        match request.kind {
            Kind::Ping => self.connect(Kind::Init),
            Kind::Init => self.learn(&request.answer, node),
        }
    }

    fn learn(&mut self, answer: &[u8], node: &mut impl Node) {
        let mut seeds = Vec::new();
        for (group, addresses) in followers_of(answer) {
            node.found(&group, &addresses);
            for address in addresses {
                if seeds.len() < SEEDS_MAX && address != self.own && !seeds.contains(&address) {
                    seeds.push(address);
                }
            }
        }
        // As in the original Herd, keep the known followers if the response lists none, since that manager
        // may have just started.
        if !seeds.is_empty() {
            self.seeds = seeds;
        }
    }
}

/// Parses the groups and their followers from an `init` response, skipping malformed entries.
fn followers_of(answer: &[u8]) -> Vec<(String, Vec<String>)> {
    let Ok(answer) = serde_json::from_slice::<Value>(answer) else { return Vec::new() };
    let groups = answer["data"]["groups"].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let addresses = |value: &Value| match value {
        Value::Array(addresses) => addresses.iter().filter_map(text).collect(),
        // The original accepts a single address, too.
        other => text(other).into_iter().collect(),
    };
    let entries = groups.filter_map(Value::as_object).flatten();
    entries.map(|(group, value)| (group.clone(), addresses(value))).collect()
}
