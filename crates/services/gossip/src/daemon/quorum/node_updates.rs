//! Copies the store's external nodes into the directory.
//!
//! An update first compares the store's list with the previous one, in slices and without touching the
//! directory. It then applies the differences in one step, unless they exceed a slice. In that case it adds
//! before it removes, so that DNS always finds a service that moves between nodes.

use bytes::Bytes;
use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpResponse, Outbox};
use ovid_service::Slice;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};

use super::store::Node;
use crate::daemon::directory::Directory;
use crate::daemon::quorum::packet::Local;

#[derive(Default)]
pub(super) struct NodeUpdates {
    /// It runs to its end, so that steady changes cannot keep its clients waiting.
    current: Option<Update>,
    next: Option<Update>,
    /// The JSON of each node, as of the last complete update.
    shown: SortedMap<String, Bytes>,
    slice: Slice,
    resume_at: Option<Time>,
}

#[derive(Default)]
struct Update {
    /// The rest of the list, and the nodes that have been taken from it.
    unread: Bytes,
    listed: SortedMap<String, Bytes>,
    /// The differences that have yet to be applied.
    changed: SortedMap<String, Node>,
    gone: Vec<String>,
    is_compared: bool,
    is_restore: bool,
    /// The clients whose writes it contains.
    clients: Vec<Exchange>,
}

impl NodeUpdates {
    /// `list` is a JSON object without white space.
    pub(super) fn push(&mut self, list: Bytes, is_restore: bool) {
        let next = self.next.get_or_insert_default();
        next.unread = list;
        next.is_restore |= is_restore;
    }

    /// Acknowledges a write once the directory has all updates so far.
    pub(super) fn acknowledge(&mut self, client: Exchange, out: &mut Outbox<Local>) {
        match self.next.as_mut().or(self.current.as_mut()) {
            Some(update) => update.clients.push(client),
            None => out.respond(client, HttpResponse::json(&true)),
        }
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.current.as_ref().is_some_and(|update| update.is_restore || update.is_compared)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.resume_at
    }

    pub(super) fn begin_turn(&mut self) {
        self.slice = Slice::TURN;
    }

    pub(super) fn advance(&mut self, now: Time, directory: &mut Directory, out: &mut Outbox<Local>) {
        while !self.slice.is_spent() {
            let Some(mut update) = self.current.take().or_else(|| self.next.take()) else { break };
            if let Err(error) = update.compare(&self.shown, directory, &mut self.slice) {
                warn!("gossip: cannot read the external nodes why=\"{error}\"");
            } else if update.is_compared && update.apply(directory, &mut self.slice) {
                self.shown = update.listed;
            } else {
                self.current = Some(update);
                break;
            }
            for client in update.clients {
                out.respond(client, HttpResponse::json(&true));
            }
        }
        self.resume_at = self.slice.is_spent().then_some(now);
    }
}

impl Update {
    fn compare(
        &mut self,
        shown: &SortedMap<String, Bytes>,
        directory: &Directory,
        slice: &mut Slice,
    ) -> serde_json::Result<()> {
        while !self.is_compared && !slice.is_spent() {
            if matches!(&self.unread[..], b"}" | b"{}") {
                let gone = directory.external_nodes().filter(|name| !self.listed.contains_key(*name));
                (self.gone, self.is_compared) = (gone.cloned().collect(), true);
                break;
            }
            let (name, _) = take_value::<String>(&mut self.unread)?;
            let (_, json) = take_value::<IgnoredAny>(&mut self.unread)?;
            slice.spend(name.len() + json.len());
            // A member of the same name may have displaced the node, and left since.
            if shown.get(&name) != Some(&json) || directory.node(&name).is_none() {
                self.changed.insert(name.clone(), serde_json::from_slice(&json)?);
            }
            self.listed.insert(name, json);
        }
        Ok(())
    }

    /// Applies a whole slice of differences, however little is left of `turn`. Returns whether that was all.
    fn apply(&mut self, directory: &mut Directory, turn: &mut Slice) -> bool {
        let mut step = Slice::TURN;
        while !step.is_spent() {
            let entries;
            if let Some((name, node)) = self.changed.pop_first() {
                entries = 1 + node.services.len() + node.checks.len();
                directory.set_external_node(&name, node);
            } else if let Some(name) = self.gone.pop() {
                entries = 1 + directory.services_of(&name).count();
                directory.forget_external_node(&name);
            } else {
                break;
            }
            step.spend(ENTRY_BYTES * entries);
            turn.spend(ENTRY_BYTES * entries);
        }
        self.changed.is_empty() && self.gone.is_empty()
    }
}

/// Removes a punctuation mark and a value from the start of `json`. Returns the value and its text.
///
/// `RawValue` is not used, because its Cargo feature changes how every service parses a `Value`.
pub(super) fn take_value<T: DeserializeOwned>(json: &mut Bytes) -> serde_json::Result<(T, Bytes)> {
    let mut values = serde_json::Deserializer::from_slice(json.get(1..).unwrap_or_default()).into_iter();
    let value = values.next().ok_or_else(|| serde_json::Error::custom("the list ends early"))??;
    let end = 1 + values.byte_offset();
    Ok((value, json.split_to(end).slice(1..)))
}

/// The cost of a node, a service or a check.
const ENTRY_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Range;

    use super::*;

    fn list(numbers: Range<usize>, address: &str) -> Bytes {
        let node = Node { address: address.to_owned(), ..Node::default() };
        let nodes: BTreeMap<_, _> = numbers.map(|number| (format!("n{number:05}"), &node)).collect();
        serde_json::to_vec(&nodes).unwrap().into()
    }

    /// Returns the number of nodes after each turn, and whether reads had to wait then.
    fn run(updates: &mut NodeUpdates, directory: &mut Directory, list: Bytes) -> Vec<(usize, bool)> {
        let (mut out, mut turns) = (Outbox::new(false), Vec::new());
        updates.push(list, false);
        updates.acknowledge(Exchange(1), &mut out);
        while out.is_empty() {
            updates.begin_turn();
            updates.advance(Time::ZERO, directory, &mut out);
            assert!(!out.is_empty() || updates.deadline().is_some());
            turns.push((directory.external_nodes().count(), updates.is_incomplete()));
        }
        turns
    }

    fn filled(count: usize) -> (NodeUpdates, Directory) {
        let (mut updates, mut directory) = (NodeUpdates::default(), Directory::new("own", "dc"));
        run(&mut updates, &mut directory, list(0..count, "db"));
        (updates, directory)
    }

    #[test]
    fn a_long_list_is_read_in_slices_and_a_small_difference_appears_at_once() {
        let (mut updates, mut directory) = filled(6000);
        let turns = run(&mut updates, &mut directory, list(500..6500, "db"));
        assert!(turns.len() > 2 && turns.iter().all(|turn| *turn == (6000, false)), "{turns:?}");
        assert!(directory.node("n00499").is_none() && directory.node("n06499").is_some());
    }

    #[test]
    fn a_large_difference_holds_reads_and_adds_before_it_removes() {
        let (mut updates, mut directory) = filled(3000);
        let turns = run(&mut updates, &mut directory, list(3000..6000, "db"));
        assert!(turns.iter().all(|(count, waits)| *count >= 3000 && *waits == (*count > 3000)), "{turns:?}");
        assert!(turns.iter().filter(|(_, waits)| *waits).count() > 2);
        assert_eq!(turns.last(), Some(&(3000, false)));
    }

    #[test]
    fn a_displaced_or_changed_node_is_not_skipped() {
        let (mut updates, mut directory) = filled(2);
        directory.forget_external_node("n00001");
        assert_eq!(run(&mut updates, &mut directory, list(0..2, "db")), [(2, false)]);
        run(&mut updates, &mut directory, list(0..2, "127.0.0.1"));
        assert!(directory.node("n00001").unwrap().address.ip().is_loopback());
    }

    #[test]
    fn a_truncated_list_changes_nothing() {
        let ((mut updates, mut directory), json) = (filled(1), list(1..4, "db"));
        for end in 0..json.len() {
            assert_eq!(run(&mut updates, &mut directory, json.slice(..end)), [(1, false)]);
        }
        assert_eq!(run(&mut updates, &mut directory, list(0..0, "db")), [(0, false)]);
    }
}
