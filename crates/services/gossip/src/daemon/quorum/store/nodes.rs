//! External nodes: hosts without a daemon, such as a managed database, which clients add to the catalog.

use std::collections::BTreeMap;

use ovid_service::Context;
use serde::{Deserialize, Serialize};

use super::{Body, Command, NODES, Refusal, Store};
use crate::daemon::model::{Check, Service};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Node {
    /// An IP address or a host name.
    pub(crate) address: String,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) services: BTreeMap<String, Service>,
    pub(crate) checks: BTreeMap<String, Check>,
}

/// A request to `/v1/catalog/register`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) name: String,
    /// If the node already exists, these services and checks are added to it.
    pub(crate) node: Node,
    /// Whether an existing node keeps its address and metadata.
    pub(crate) keeps_node: bool,
}

/// The maximum total size of all external nodes. Every daemon fetches all of them after each change.
pub(super) const NODES_BYTES_MAX: usize = 4 << 20;
/// The maximum size of one node. A restore is sent in parts, and a node must fit into one part.
pub(super) const NODE_BYTES_MAX: usize = 256 << 10;

impl Node {
    pub(crate) fn bytes(&self, name: &str) -> usize {
        name.len() + serde_json::to_vec(self).expect("texts and numbers").len()
    }
}

impl Store {
    pub(super) fn register(
        &mut self,
        registration: Registration,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        let Registration { name, node: given, keeps_node } = registration;
        let mut node = self.nodes.get(&name).cloned().unwrap_or_default();
        if !keeps_node || node.address.is_empty() {
            (node.address, node.meta) = (given.address, given.meta);
        }
        if node.address.is_empty() {
            return Err(Refusal::new(400, "Address: a node needs an address"));
        }
        node.services.extend(given.services);
        node.checks.extend(given.checks);
        let is_orphan =
            |check: &&Check| !check.service.is_empty() && !node.services.contains_key(&check.service);
        if let Some(check) = node.checks.values().find(is_orphan) {
            return Err(Refusal::new(400, format!("ServiceID: {name} has no service {:?}", check.service)));
        }
        self.replace_node(&name, Some(node), cx)
    }

    pub(super) fn deregister(
        &mut self,
        name: &str,
        service: &str,
        check: &str,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        let is_partial = !service.is_empty() || !check.is_empty();
        let mut node = self.nodes.get(name).filter(|_| is_partial).cloned();
        if let Some(node) = &mut node {
            node.services.remove(service);
            node.checks
                .retain(|id, known| if service.is_empty() { id != check } else { known.service != service });
        }
        self.replace_node(name, node, cx)
    }

    fn replace_node(
        &mut self,
        name: &str,
        new: Option<Node>,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        let old = self.nodes.get(name);
        if old == new.as_ref() {
            return Ok(Body::Done(true));
        }
        let bytes = new.as_ref().map_or(0, |new| new.bytes(name));
        let total = self.node_bytes + bytes - old.map_or(0, |old| old.bytes(name));
        check_size(bytes, total)?;
        match new {
            Some(new) => self.nodes.insert(name.to_owned(), new),
            None => self.nodes.remove(name),
        };
        (self.node_bytes, self.nodes_index) = (total, self.next_index());
        cx.changed(NODES);
        Ok(Body::Done(true))
    }
}

/// Checks a node's size and the total size of all nodes against their limits. `total` includes the node.
pub(super) fn check_size(bytes: usize, total: usize) -> Result<(), Refusal> {
    if bytes > NODE_BYTES_MAX || total > NODES_BYTES_MAX {
        let (one, all) = (NODE_BYTES_MAX >> 10, NODES_BYTES_MAX >> 20);
        return Err(Refusal::new(
            507,
            format!("external nodes are limited to {one} KiB each and {all} MiB in total"),
        ));
    }
    Ok(())
}
