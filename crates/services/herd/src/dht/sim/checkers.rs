//! The checkers of the `dht` scenario.

use bytes::Bytes;
use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_sim::{Checker, Happened, World};

use super::node::{KEYS, LIFETIME, Node, Values, key_of};
use crate::dht::keys::{PublicKey, Scheme};

/// A model of the published values, built from the commands that the nodes received.
#[derive(Debug)]
struct Published {
    scheme: Scheme,
    keys: SortedMap<Peer, PublicKey>,
    /// The current values, by key and publisher.
    present: SortedMap<(u64, Peer), Bytes>,
}

impl Published {
    fn new(scheme: Scheme) -> Self {
        Self { scheme, keys: SortedMap::new(), present: SortedMap::new() }
    }

    fn publisher(&mut self, peer: Peer) -> PublicKey {
        *self.keys.entry(peer).or_insert_with(|| key_of(peer, self.scheme).public())
    }

    /// Applies one simulation step. Returns the values that this step replaced or removed, each with its key
    /// and publisher.
    fn follow(&mut self, happened: &Happened) -> Vec<(u64, PublicKey, Bytes)> {
        let mut ended = Vec::new();
        for command in &happened.told {
            let words: Vec<&str> = command.line.split(' ').collect();
            let former = match words.as_slice() {
                ["publish", key, value] => {
                    let key = key.parse().expect("a number");
                    self.present
                        .insert((key, command.to), Bytes::copy_from_slice(value.as_bytes()))
                        .map(|value| (key, value))
                }
                ["withdraw", key] => {
                    let key = key.parse().expect("a number");
                    self.present.remove(&(key, command.to)).map(|value| (key, value))
                }
                _ => None,
            };
            if let Some((key, value)) = former {
                ended.push((key, self.publisher(command.to), value));
            }
        }
        for peer in &happened.crashed {
            for key in 0..KEYS {
                if let Some(value) = self.present.remove(&(key, *peer)) {
                    ended.push((key, self.publisher(*peer), value));
                }
            }
        }
        ended
    }

    fn values_of(&mut self, key: u64) -> Values {
        let present: Vec<(Peer, Bytes)> = self
            .present
            .range((key, Peer(0))..(key + 1, Peer(0)))
            .map(|((_, peer), value)| (*peer, value.clone()))
            .collect();
        present.into_iter().map(|(peer, value)| (self.publisher(peer), value)).collect()
    }
}

/// Checks that a search finds only values that were really published (*authentic*), and that it stops finding
/// a replaced or withdrawn value within the value's lifetime (*current*).
#[derive(Debug)]
pub(super) struct Authentic {
    published: Published,
    /// The time at which each former value stopped being published.
    ended: SortedMap<(u64, PublicKey, Bytes), Time>,
}

impl Authentic {
    pub(super) fn new(scheme: Scheme) -> Self {
        Self { published: Published::new(scheme), ended: SortedMap::new() }
    }
}

impl Checker<Node> for Authentic {
    fn name(&self) -> &'static str {
        "authentic"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let ended = self.published.follow(world.happened());
        self.ended.extend(ended.into_iter().map(|value| (value, world.now())));
        for &peer in &world.happened().touched {
            let Some(node) = world.agent(peer) else { continue };
            for (key, values) in &node.found {
                let present = self.published.values_of(*key);
                for (publisher, value) in values.difference(&present) {
                    let ended = self.ended.get(&(*key, *publisher, value.clone()));
                    let Some(ended) = ended else {
                        return Err(format!(
                            "node {peer} has found {value:?} under key {key}, where nobody has published it"
                        ));
                    };
                    // The node may still show the result of a search that finished before the value expired.
                    let late = world.now().since(*ended);
                    if late > LIFETIME + SEARCH_TIME_MAX {
                        return Err(format!(
                            "node {peer} still finds {value:?} under key {key}, {late:?} after it stopped \
                             being published"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// An upper bound on how long a node keeps a search result before the next search replaces it. It allows for
/// long pauses of the node.
const SEARCH_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(45);

/// Checks that, after the faults have ended, every node finds exactly the values that live nodes publish.
#[derive(Debug)]
pub(super) struct Found(Published);

impl Found {
    pub(super) fn new(scheme: Scheme) -> Self {
        Self(Published::new(scheme))
    }
}

impl Checker<Node> for Found {
    fn name(&self) -> &'static str {
        "found"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        self.0.follow(world.happened());
        Ok(())
    }

    fn settled(&mut self, world: &World<Node>) -> Result<(), String> {
        for key in 0..KEYS {
            let expected = self.0.values_of(key);
            for peer in world.peers() {
                let found =
                    world.agent(peer).and_then(|node| node.found.get(&key)).cloned().unwrap_or_default();
                if found != expected {
                    let values =
                        |values: &Values| values.iter().map(|(_, value)| value.clone()).collect::<Vec<_>>();
                    return Err(format!(
                        "node {peer} finds {:?} under key {key} instead of {:?}",
                        values(&found),
                        values(&expected)
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Checks that, after the faults have ended, every node sees all groups that live nodes have added to the
/// directory.
#[derive(Debug, Default)]
pub(super) struct Listed(SortedSet<(Peer, String)>);

impl Checker<Node> for Listed {
    fn name(&self) -> &'static str {
        "listed"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        for command in &world.happened().told {
            if let Some(name) = command.line.strip_prefix("list ") {
                self.0.insert((command.to, name.to_owned()));
            }
        }
        self.0.retain(|(peer, _)| !world.happened().crashed.contains(peer));
        Ok(())
    }

    fn settled(&mut self, world: &World<Node>) -> Result<(), String> {
        for peer in world.peers() {
            let Some(node) = world.agent(peer) else { continue };
            if let Some((lister, name)) = self.0.iter().find(|(_, name)| !node.groups.contains(name)) {
                return Err(format!("node {peer} does not see the group {name}, which node {lister} lists"));
            }
        }
        Ok(())
    }
}
