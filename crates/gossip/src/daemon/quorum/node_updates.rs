//! Copies the store's external nodes into the directory, in slices of whole nodes.

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpResponse, NoMessage, Outbox};
use ovid_service::Slice;

use super::store::Node;
use crate::daemon::directory::Directory;

#[derive(Default)]
pub(super) struct NodeUpdates {
    /// It runs to its end, so that steady changes cannot keep its clients waiting.
    current: Option<Update>,
    next: Option<Update>,
    slice: Slice,
    resume_at: Option<Time>,
}

#[derive(Default)]
struct Update {
    nodes: SortedMap<String, Node>,
    gone: Vec<String>,
    is_restore: bool,
    /// The clients whose writes it contains.
    clients: Vec<Exchange>,
}

impl NodeUpdates {
    pub(super) fn push(&mut self, nodes: SortedMap<String, Node>, is_restore: bool) {
        let next = self.next.get_or_insert_default();
        next.nodes = nodes;
        next.is_restore |= is_restore;
    }

    /// Acknowledges a write once the directory has all updates so far.
    pub(super) fn acknowledge(&mut self, client: Exchange, out: &mut Outbox<NoMessage>) {
        match self.next.as_mut().or(self.current.as_mut()) {
            Some(update) => update.clients.push(client),
            None => out.respond(client, HttpResponse::json(&true)),
        }
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.current.as_ref().is_some_and(|update| update.is_restore)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.resume_at
    }

    pub(super) fn begin_turn(&mut self) {
        self.slice = Slice::TURN;
    }

    pub(super) fn advance(&mut self, now: Time, directory: &mut Directory, out: &mut Outbox<NoMessage>) {
        while !self.slice.is_spent() {
            if self.current.is_none()
                && let Some(next) = self.next.take()
            {
                let gone = directory
                    .external_nodes()
                    .filter(|name| !next.nodes.contains_key(*name))
                    .cloned()
                    .collect();
                self.current = Some(Update { gone, ..next });
            }
            let Some(update) = &mut self.current else { break };
            if let Some(name) = update.gone.pop() {
                self.slice.spend(ENTRY_BYTES * (1 + directory.services_of(&name).count()));
                directory.forget_external_node(&name);
            } else if let Some((name, node)) = update.nodes.pop_first() {
                self.slice.spend(ENTRY_BYTES * (1 + node.services.len() + node.checks.len()));
                directory.set_external_node(&name, node);
            } else {
                update.clients.iter().for_each(|client| out.respond(*client, HttpResponse::json(&true)));
                self.current = None;
            }
        }
        self.resume_at = self.slice.is_spent().then_some(now);
    }
}

/// The cost of a node, a service or a check.
const ENTRY_BYTES: usize = 256;
