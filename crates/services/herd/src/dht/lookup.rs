//! An iterative lookup: queries nodes closer and closer to a target until the closest ones have responded.
//!
//! The lookup runs over disjoint paths (S/Kademlia, section 4.4), so a malicious node that returns only its
//! accomplices misleads only one path. Each path queries one node at a time, and queries an additional node
//! if a response is slow. Together, the paths provide the concurrency of Kademlia's parallel lookup (section
//! 2.3).
//!
//! A path is done when each of the closest nodes that it knows has responded, either on this path or on
//! another.
//!
//! The same id at a different address counts as a different node. Otherwise a malicious node could return the
//! closest ids with false addresses, and the other paths would never query the real addresses.

use std::net::SocketAddr;

use ovid_agent::sorted::SortedSet;

use super::id::{Distance, Id, Node, ShortId};

type Endpoint = (ShortId, SocketAddr);

#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) target: Id,
    paths: Vec<Vec<Candidate>>,
    /// The number of nodes queried on each path.
    queried_on: Vec<usize>,
    /// The nodes queried on any path.
    queried: SortedSet<Endpoint>,
    /// The queried nodes that failed to respond.
    silent: SortedSet<Endpoint>,
    /// The closest nodes that responded, ordered by distance.
    closest: Vec<(Distance, Node)>,
    /// How many of the closest nodes must respond.
    width: usize,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    distance: Distance,
    node: Node,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    Queried,
    /// Queried, but the path no longer waits for the response before querying the next node.
    Slow,
    Responded,
    /// The node did not respond, or has a different id than expected.
    Failed,
    /// Another path has queried the node.
    Elsewhere,
}

impl Lookup {
    /// Distributes the starting nodes `seeds`, which are ordered by distance, round-robin over the paths.
    pub(super) fn new(target: Id, paths: usize, width: usize, seeds: &[Node]) -> Self {
        let mut lookup = Self {
            target,
            paths: vec![Vec::new(); paths.max(1)],
            queried_on: vec![0; paths.max(1)],
            queried: SortedSet::new(),
            silent: SortedSet::new(),
            closest: Vec::new(),
            width,
        };
        for (number, &node) in seeds.iter().enumerate() {
            lookup.add(number % paths.max(1), node);
        }
        lookup
    }

    /// The nodes to query now, each with the index of its path.
    pub(super) fn next(&mut self) -> Vec<(usize, Node)> {
        let mut queries = Vec::new();
        let queried_max = QUERIED_MAX / self.paths.len();
        for ((number, path), queried_here) in self.paths.iter_mut().enumerate().zip(&mut self.queried_on) {
            if path.iter().any(|candidate| candidate.state == State::Queried) {
                continue;
            }
            let mut seen = 0;
            for candidate in path.iter_mut() {
                let endpoint = candidate.node.endpoint();
                if candidate.state == State::New && self.queried.contains(&endpoint) {
                    candidate.state = State::Elsewhere;
                }
                if candidate.state == State::Elsewhere && self.silent.contains(&endpoint) {
                    candidate.state = State::Failed;
                }
                match candidate.state {
                    State::Queried | State::Failed => {}
                    // Limit the queries per path, since malicious nodes could keep returning closer nodes
                    // forever.
                    State::New if *queried_here >= queried_max => candidate.state = State::Failed,
                    State::New => {
                        candidate.state = State::Queried;
                        self.queried.insert(endpoint);
                        *queried_here += 1;
                        queries.push((number, candidate.node));
                        break;
                    }
                    State::Slow | State::Responded | State::Elsewhere => seen += 1,
                }
                if seen >= self.width {
                    break;
                }
            }
        }
        queries
    }

    /// Whether no node remains to be queried or waited for. Call [`next`](Self::next) first.
    pub(super) fn is_done(&self) -> bool {
        self.paths.iter().all(|path| {
            let live = path.iter().filter(|candidate| candidate.state != State::Failed).take(self.width);
            live.into_iter().all(|candidate| matches!(candidate.state, State::Responded | State::Elsewhere))
        })
    }

    /// Records a node's response, and adds the nodes listed in the response to the same path.
    pub(super) fn answered(&mut self, path: usize, node: Node, named: &[Node]) {
        self.mark(path, node, State::Responded);
        let distance = node.short_id.to_id().distance(self.target);
        let index = self.closest.partition_point(|(other, _)| *other < distance);
        // The same id at two addresses counts once in the result.
        if self.closest.get(index).is_none_or(|(other, _)| *other != distance) {
            self.closest.insert(index, (distance, node));
            self.closest.truncate(CANDIDATES_MAX);
        }
        for &node in named {
            self.add(path, node);
        }
    }

    pub(super) fn slow(&mut self, path: usize, node: Node) {
        self.mark(path, node, State::Slow);
    }

    pub(super) fn silent(&mut self, path: usize, node: Node) {
        self.silent.insert(node.endpoint());
        self.mark(path, node, State::Failed);
    }

    /// The closest nodes that responded, ordered by distance.
    pub(super) fn closest(&self, count: usize) -> impl Iterator<Item = Node> {
        self.closest.iter().take(count).map(|(_, node)| *node)
    }

    pub(super) fn has_queried(&self, node: Node) -> bool {
        self.queried.contains(&node.endpoint())
    }

    fn mark(&mut self, path: usize, node: Node, state: State) {
        let candidates = self.paths.get_mut(path).into_iter().flatten();
        if let Some(candidate) = candidates.into_iter().find(|candidate| candidate.node == node) {
            candidate.state = state;
        }
    }

    /// Adds a candidate to a path.
    pub(super) fn add(&mut self, path: usize, node: Node) {
        let distance = node.short_id.to_id().distance(self.target);
        let path = &mut self.paths[path];
        let index = path.partition_point(|candidate| candidate.distance < distance);
        let mut same = path[index..].iter().take_while(|candidate| candidate.distance == distance);
        if same.all(|candidate| candidate.node != node) {
            path.insert(index, Candidate { distance, node, state: State::New });
            path.truncate(CANDIDATES_MAX);
        }
    }
}

impl Node {
    fn endpoint(self) -> Endpoint {
        (self.short_id, self.address)
    }
}

/// The maximum number of nodes that a lookup queries, split equally among its paths. A typical lookup queries
/// a few dozen.
const QUERIED_MAX: usize = 256;
/// The maximum number of candidates per path.
const CANDIDATES_MAX: usize = 64;
