//! Parses the requests to a manager (the original Herd's server that tracks which nodes follow each group)
//! and builds the responses.

use serde_json::{Map, Value, json};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Registers the node at this address as a follower of these groups.
    Ping {
        address: String,
        groups: Vec<String>,
    },
    /// Requests the names of all groups.
    Groups,
    /// Requests the followers of these groups.
    Init {
        groups: Vec<String>,
    },
    Managers,
}

impl Request {
    /// Returns `None` for an invalid request, which closes the connection without a response.
    pub(super) fn read(line: &[u8]) -> Option<Self> {
        let request: Map<String, Value> = serde_json::from_slice(line).ok()?;
        let data = request.get("data");
        let groups = || -> Option<Vec<String>> {
            let groups = data?.get("groups")?.as_array()?;
            groups.iter().map(|group| group.as_str().map(str::to_owned)).collect()
        };
        Some(match request.get("command")?.as_str()? {
            "ping" => Self::Ping { address: data?.get("ip")?.as_str()?.to_owned(), groups: groups()? },
            "groups" => Self::Groups,
            "init" => Self::Init { groups: groups()? },
            "managers" => Self::Managers,
            _ => return None,
        })
    }
}

/// An empty list is sent as `null`.
pub(super) fn groups<'a>(names: impl Iterator<Item = &'a String>) -> Value {
    let names = Some(names.collect::<Vec<_>>()).filter(|names| !names.is_empty());
    json!({ "command": "groups", "data": { "groups": names } })
}

pub(super) fn init(groups: Vec<(String, Vec<String>)>) -> Value {
    let groups: Vec<Value> =
        groups.into_iter().map(|(group, addresses)| json!({ group: addresses })).collect();
    json!({ "command": "init", "data": { "groups": groups } })
}

pub(super) fn managers(addresses: &[String]) -> Value {
    json!({ "command": "managers", "data": { "managers": addresses } })
}
