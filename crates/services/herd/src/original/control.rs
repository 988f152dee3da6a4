//! A node's control port, through which clients of the original Herd (2012) follow groups and read and write
//! messages.
//!
//! The requests and their responses:
//! - `{"add_group": GROUP}` and `{"remove_group": GROUP}`: `true` or `false` under the same key.
//! - `{"get_local_data": GROUP}`: the newest message, or `null` if there is none or the node does not follow
//!   the group.
//! - `{"update_local_data": "GROUP<===>TEXT"}`: `true`. If the node does not follow the group, it closes the
//!   connection instead.
//! - `{"get_seeds": ANYTHING}`: the addresses of other followers, meaning nodes that follow the same groups.
//! - Any other object: `{"null": null}`.

use std::net::SocketAddr;

use ovid_agent::time::Time;
use ovid_agent::{NetworkEvent, NetworkRequest, PortId};
use serde_json::{Map, Value, json};

use super::clients::{ClientEvent, Clients};
use super::json;

/// The operations that the original Herd's clients and managers need from a node. A manager is a server that
/// tracks which nodes follow each group.
pub(crate) trait Node {
    /// Follows a group, and returns whether that succeeded.
    fn follow(&mut self, group: &str) -> bool;

    /// Unfollows a group, and returns whether the node was following it.
    fn unfollow(&mut self, group: &str) -> bool;

    /// The groups that the node follows.
    fn groups(&self) -> Vec<String>;

    /// The newest message of a group that the node follows.
    fn latest(&self, group: &str) -> Option<String>;

    /// Sends a message to a group that the node follows. Returns whether it was accepted.
    fn say(&mut self, group: &str, text: &str) -> bool;

    /// The addresses of other followers that the node has discovered without managers.
    fn seeds(&self) -> Vec<String>;

    /// Tells the node which followers of a group a manager returned. The list may include the node itself.
    fn found(&mut self, group: &str, addresses: &[String]);
}

/// The control port.
#[derive(Debug)]
pub(crate) struct Control {
    clients: Clients,
}

impl Control {
    /// Creates a control port that listens at `at`. `port` identifies it within the agent, and must not be
    /// used for anything else.
    pub(crate) fn new(port: PortId, at: SocketAddr) -> Self {
        Self { clients: Clients::new(port, at, b"\n\n") }
    }

    /// Handles a network event, and returns whether it concerns this port. `seeds` are the addresses of other
    /// followers that managers returned.
    pub(crate) fn network(
        &mut self,
        now: Time,
        event: &NetworkEvent<'_>,
        node: &mut impl Node,
        seeds: &[String],
    ) -> bool {
        match self.clients.network(now, event) {
            ClientEvent::Foreign => return false,
            ClientEvent::Nothing | ClientEvent::Gone(_) => {}
            ClientEvent::Request(conn, request) => {
                match Command::read(&request).and_then(|command| command.execute(node, seeds)) {
                    Some(answer) => self.clients.answer(now, conn, json::written(&answer, "\n\n")),
                    None => self.clients.end(conn),
                }
            }
        }
        true
    }

    pub(crate) fn timeout(&mut self, now: Time) {
        self.clients.timeout(now);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.clients.deadline()
    }

    pub(crate) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.clients.next_request()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Command {
    Follow(String),
    /// `None` if the client sent a value other than a string, which cannot match any group.
    Unfollow(Option<String>),
    Latest(Option<String>),
    Say {
        group: String,
        text: String,
    },
    Seeds,
    Unknown,
}

const SEPARATOR: &str = "<===>";

impl Command {
    /// Parses a request. Returns `None` in the cases in which the original Herd would fail and close the
    /// connection.
    fn read(request: &[u8]) -> Option<Self> {
        let fields: Map<String, Value> = serde_json::from_slice(request).ok()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        // The original checks the keys in this order.
        Some(if let Some(group) = fields.get("add_group") {
            Self::Follow(text(group)?)
        } else if let Some(group) = fields.get("remove_group") {
            Self::Unfollow(text(group))
        } else if let Some(group) = fields.get("get_local_data") {
            Self::Latest(text(group))
        } else if let Some(message) = fields.get("update_local_data") {
            let (group, text) = message.as_str()?.split_once(SEPARATOR)?;
            if text.contains(SEPARATOR) {
                return None;
            }
            Self::Say { group: group.to_owned(), text: text.to_owned() }
        } else if fields.contains_key("get_seeds") {
            Self::Seeds
        } else {
            Self::Unknown
        })
    }

    /// Runs the command and returns its response, or `None` if the connection must be closed instead.
    fn execute(self, node: &mut impl Node, seeds: &[String]) -> Option<Value> {
        Some(match self {
            Self::Follow(group) => json!({ "add_group": node.follow(&group) }),
            Self::Unfollow(group) => {
                json!({ "remove_group": group.is_some_and(|group| node.unfollow(&group)) })
            }
            Self::Latest(group) => {
                json!({ "get_local_data": group.and_then(|group| node.latest(&group)) })
            }
            Self::Say { group, text } => {
                if !node.groups().contains(&group) {
                    return None;
                }
                json!({ "update_local_data": node.say(&group, &text) })
            }
            Self::Seeds => {
                let mut all = seeds.to_vec();
                all.extend(node.seeds().into_iter().filter(|seed| !seeds.contains(seed)));
                json!({ "get_seeds": all })
            }
            Self::Unknown => json!({ "null": null }),
        })
    }
}
