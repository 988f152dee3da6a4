//! A lookup: asks nodes that are closer and closer to a place, until the closest ones have answered.
//!
//! It has several paths, which share no node (S/Kademlia, section 4.4): a hostile node names only others of its kind, and leads only its own path
//! astray. Each path asks one node at a time, and another one if an answer takes long. The paths together ask as many nodes at once as the
//! parallel lookup of Kademlia (section 2.3).
//!
//! A path is done when the closest nodes that it knows have answered, on this path or on another.
//!
//! A node that is named at another address is another node here. Otherwise a hostile node could name the closest nodes at false addresses, and the
//! other paths would not ask them at the right ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::id::{Distance, Half, Id, Node};

type Place = (Half, SocketAddr);

#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) place: Id,
    paths: Vec<Vec<Candidate>>,
    /// How many nodes each path has asked.
    asked_on: Vec<usize>,
    /// All nodes that were asked, on any path.
    asked: BTreeSet<Place>,
    /// Those of them that do not answer.
    silent: BTreeSet<Place>,
    /// The closest nodes that have answered, the closest first.
    closest: Vec<(Distance, Node)>,
    /// How many of the closest nodes have to answer.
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
    Asked,
    /// Asked, but others are not kept waiting for its answer.
    Slow,
    Answered,
    /// It does not answer, or is not who it was said to be.
    Silent,
    /// Another path has asked it.
    Elsewhere,
}

impl Lookup {
    /// Begins with `seeds`, dealt to the paths in turn, the closest first.
    pub(super) fn new(place: Id, paths: usize, width: usize, seeds: &[Node]) -> Self {
        let mut lookup = Self {
            place,
            paths: vec![Vec::new(); paths.max(1)],
            asked_on: vec![0; paths.max(1)],
            asked: BTreeSet::new(),
            silent: BTreeSet::new(),
            closest: Vec::new(),
            width,
        };
        for (number, &node) in seeds.iter().enumerate() {
            lookup.add(number % paths.max(1), node);
        }
        lookup
    }

    /// The nodes to ask now, each with the number of its path.
    pub(super) fn next(&mut self) -> Vec<(usize, Node)> {
        let mut questions = Vec::new();
        let asked_max = ASKED_MAX / self.paths.len();
        for ((number, path), asked_here) in self.paths.iter_mut().enumerate().zip(&mut self.asked_on) {
            if path.iter().any(|candidate| candidate.state == State::Asked) {
                continue;
            }
            let mut seen = 0;
            for candidate in path.iter_mut() {
                let place = candidate.node.place();
                if candidate.state == State::New && self.asked.contains(&place) {
                    candidate.state = State::Elsewhere;
                }
                if candidate.state == State::Elsewhere && self.silent.contains(&place) {
                    candidate.state = State::Silent;
                }
                match candidate.state {
                    State::Asked | State::Silent => {}
                    // Hostile nodes can name closer ones without end.
                    State::New if *asked_here >= asked_max => candidate.state = State::Silent,
                    State::New => {
                        candidate.state = State::Asked;
                        self.asked.insert(place);
                        *asked_here += 1;
                        questions.push((number, candidate.node));
                        break;
                    }
                    State::Slow | State::Answered | State::Elsewhere => seen += 1,
                }
                if seen >= self.width {
                    break;
                }
            }
        }
        questions
    }

    /// Whether nothing is left to ask or to wait for. Call [`next`](Self::next) first.
    pub(super) fn is_done(&self) -> bool {
        self.paths.iter().all(|path| {
            let live = path.iter().filter(|candidate| candidate.state != State::Silent).take(self.width);
            live.into_iter().all(|candidate| matches!(candidate.state, State::Answered | State::Elsewhere))
        })
    }

    /// A node has answered, and named others.
    pub(super) fn answered(&mut self, path: usize, node: Node, named: &[Node]) {
        self.mark(path, node, State::Answered);
        let distance = node.half.place().distance(self.place);
        let place = self.closest.partition_point(|(other, _)| *other < distance);
        // One key at two addresses is one node.
        if self.closest.get(place).is_none_or(|(other, _)| *other != distance) {
            self.closest.insert(place, (distance, node));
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
        self.silent.insert(node.place());
        self.mark(path, node, State::Silent);
    }

    /// The closest nodes that have answered, the closest first.
    pub(super) fn closest(&self, count: usize) -> impl Iterator<Item = Node> {
        self.closest.iter().take(count).map(|(_, node)| *node)
    }

    pub(super) fn has_asked(&self, node: Node) -> bool {
        self.asked.contains(&node.place())
    }

    fn mark(&mut self, path: usize, node: Node, state: State) {
        let candidates = self.paths.get_mut(path).into_iter().flatten();
        if let Some(candidate) = candidates.into_iter().find(|candidate| candidate.node == node) {
            candidate.state = state;
        }
    }

    /// Gives a path another node to ask.
    pub(super) fn add(&mut self, path: usize, node: Node) {
        let distance = node.half.place().distance(self.place);
        let path = &mut self.paths[path];
        let place = path.partition_point(|candidate| candidate.distance < distance);
        let mut same = path[place..].iter().take_while(|candidate| candidate.distance == distance);
        if same.all(|candidate| candidate.node != node) {
            path.insert(place, Candidate { distance, node, state: State::New });
            path.truncate(CANDIDATES_MAX);
        }
    }
}

impl Node {
    fn place(self) -> Place {
        (self.half, self.address)
    }
}

/// The most nodes that a lookup asks, each path an equal part. A usual one asks some dozens.
const ASKED_MAX: usize = 256;
/// The most nodes that a path remembers.
const CANDIDATES_MAX: usize = 64;
