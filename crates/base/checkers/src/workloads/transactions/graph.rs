//! The dependency graph of transactions, and cycle detection.
//!
//! A node is either a transaction or a helper node called a *relay*. When many transactions precede many
//! others, all the edges pass through one relay instead of connecting every pair. The size of the graph and
//! the search time are therefore linear in the length of the history.

use std::collections::VecDeque;

/// The reason why the source of an edge precedes its target.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Dependency {
    /// ww: the target overwrote a value that the source wrote.
    WriteWrite,
    /// wr: the target read a value that the source wrote.
    WriteRead,
    /// rw (anti-dependency): the target overwrote a value that the source read.
    ReadWrite,
    /// The source completed before the target started.
    RealTime,
    /// An edge that leaves a relay and continues the dependency that entered it.
    FromRelay,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) dependency: Dependency,
    pub(super) evidence: Evidence,
}

/// The key and values that prove a dependency.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    pub(super) key: u64,
    /// The value that was read or overwritten.
    pub(super) old: Option<u64>,
    /// The value that overwrote `old`, if exactly one value did.
    pub(super) new: Option<u64>,
}

/// Selects the dependencies that a search follows.
#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    pub(super) write_read: bool,
    pub(super) read_write: ReadWrite,
    pub(super) real_time: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ReadWrite {
    Ignored,
    /// Only cycles without two adjacent anti-dependencies count.
    Nonadjacent,
    Any,
}

impl View {
    /// Returns the search state after following `dependency`, or `None` if the view excludes that edge. The
    /// state is 1 if the last dependency was a [`Dependency::ReadWrite`] and adjacency matters, and 0
    /// otherwise.
    fn after(self, state: usize, dependency: Dependency) -> Option<usize> {
        match dependency {
            Dependency::FromRelay => Some(state),
            Dependency::WriteWrite => Some(0),
            Dependency::WriteRead => self.write_read.then_some(0),
            Dependency::RealTime => self.real_time.then_some(0),
            Dependency::ReadWrite => match self.read_write {
                ReadWrite::Ignored => None,
                ReadWrite::Nonadjacent => (state == 0).then_some(1),
                ReadWrite::Any => Some(0),
            },
        }
    }
}

/// Collects edges.
pub(super) struct Builder {
    transactions: usize,
    nodes: usize,
    edges: Vec<Edge>,
}

impl Builder {
    pub(super) fn new(transactions: usize) -> Self {
        Self { transactions, nodes: transactions, edges: Vec::new() }
    }

    pub(super) fn add(&mut self, dependency: Dependency, (from, to): (usize, usize), evidence: Evidence) {
        if from != to {
            self.edges.push(Edge { from, to, dependency, evidence });
        }
    }

    fn relay(&mut self) -> usize {
        self.nodes += 1;
        self.nodes - 1
    }

    /// Adds anti-dependencies from all `readers` of a value to all `writers` of later values. Both slices
    /// must be sorted in ascending order.
    pub(super) fn add_anti_dependencies(
        &mut self,
        key: u64,
        old: Option<u64>,
        readers: &[usize],
        writers: &[usize],
    ) {
        let evidence = Evidence { key, old, new: None };
        let few = readers.len().min(writers.len()) <= 4;
        let is_both = |writer: &&usize| readers.binary_search(writer).is_ok();
        // A transaction does not precede itself, so the relay must not lead to a writer that is also a
        // reader. The first two such writers get direct edges instead. Two are enough: two or more such
        // writers imply a lost update, which is detected without the graph.
        let direct: Vec<usize> =
            if few { writers.to_vec() } else { writers.iter().filter(is_both).take(2).copied().collect() };
        for reader in readers {
            for writer in &direct {
                self.add(Dependency::ReadWrite, (*reader, *writer), evidence);
            }
        }
        if few {
            return;
        }
        let relay = self.relay();
        for reader in readers {
            self.add(Dependency::ReadWrite, (*reader, relay), evidence);
        }
        for writer in writers.iter().filter(|writer| !is_both(writer)) {
            self.add(Dependency::FromRelay, (relay, *writer), evidence);
        }
    }

    /// Adds real-time edges from each transaction to all transactions that started after it completed.
    /// `times` holds each transaction with its start and completion times.
    pub(super) fn real_time(&mut self, times: &[(usize, u64, u64)]) {
        let mut over: Vec<(u64, usize)> = times
            .iter()
            .filter(|(_, _, completed_ns)| *completed_ns < u64::MAX)
            .map(|(transaction, _, completed_ns)| (*completed_ns, *transaction))
            .collect();
        over.sort_unstable();
        let first = self.nodes;
        self.nodes += over.len();
        for (number, (_, transaction)) in over.iter().enumerate() {
            self.add(Dependency::RealTime, (*transaction, first + number), Evidence::default());
            if number > 0 {
                self.add(Dependency::FromRelay, (first + number - 1, first + number), Evidence::default());
            }
        }
        for (transaction, begun_ns, _) in times {
            let before = over.partition_point(|(completed_ns, _)| completed_ns < begun_ns);
            if before > 0 {
                self.add(Dependency::FromRelay, (first + before - 1, *transaction), Evidence::default());
            }
        }
    }

    pub(super) fn build(mut self) -> Graph {
        self.edges.sort_by_key(|edge| edge.from);
        let mut first = vec![0; self.nodes + 1];
        for edge in &self.edges {
            first[edge.from + 1] += 1;
        }
        for node in 0..self.nodes {
            first[node + 1] += first[node];
        }
        Graph { transactions: self.transactions, edges: self.edges, first }
    }
}

pub(super) struct Graph {
    transactions: usize,
    /// Sorted by source node.
    edges: Vec<Edge>,
    /// For each node, the index in `edges` of its first edge. A final entry holds the total number of edges.
    first: Vec<usize>,
}

/// A node combined with a search state: `node * 2 + state`.
type Position = usize;

const NONE: usize = usize::MAX;

impl Graph {
    /// Returns the strongly connected components that contain a cycle. Every cycle lies within one of them.
    /// Source: Tarjan, "Depth-First Search and Linear Graph Algorithms" (1972).
    pub(super) fn components(&self, view: View) -> Vec<Vec<Position>> {
        let count = 2 * (self.first.len() - 1);
        let (mut number, mut low) = (vec![NONE; count], vec![NONE; count]);
        let (mut open, mut path, mut found) = (Vec::new(), Vec::new(), Vec::new());
        let mut next_number = 0;
        for start in (0..2 * self.transactions).step_by(2) {
            if number[start] != NONE {
                continue;
            }
            path.push((start, self.first[start / 2]));
            while let Some((position, edge)) = path.pop() {
                if number[position] == NONE {
                    (number[position], low[position]) = (next_number, next_number);
                    next_number += 1;
                    open.push(position);
                }
                if edge < self.first[position / 2 + 1] {
                    path.push((position, edge + 1));
                    match self.follow(view, position, edge) {
                        Some(to) if number[to] == NONE => path.push((to, self.first[to / 2])),
                        // The low-link of a position is reset to `NONE` once its component is complete.
                        Some(to) if low[to] != NONE => low[position] = low[position].min(number[to]),
                        _ => {}
                    }
                    continue;
                }
                let lowest = low[position];
                if lowest == number[position] {
                    let from = open
                        .iter()
                        .rposition(|other| *other == position)
                        .expect("the position is on the stack");
                    let component = open.split_off(from);
                    for done in &component {
                        low[*done] = NONE;
                    }
                    if component.len() > 1 {
                        found.push(component);
                    }
                } else if let Some((before, _)) = path.last() {
                    low[*before] = low[*before].min(lowest);
                }
            }
        }
        found
    }

    fn follow(&self, view: View, position: Position, edge: usize) -> Option<Position> {
        let Edge { to, dependency, .. } = self.edges[edge];
        Some(to * 2 + view.after(position % 2, dependency)?)
    }

    /// Returns a short cycle in a component, as the edges from a transaction back to itself.
    pub(super) fn cycle(&self, view: View, component: &[Position]) -> Vec<Edge> {
        let mut inside = component.to_vec();
        inside.sort_unstable();
        let starts = inside.iter().filter(|position| **position / 2 < self.transactions);
        // Every start position yields a cycle, but some cycles are shorter than others, so try several.
        let tries = (200_000 / inside.len()).clamp(1, 50);
        let cycles = starts.take(tries).filter_map(|start| self.cycle_from(view, &inside, *start));
        cycles
            .min_by_key(|cycle| cycle.iter().filter(|edge| edge.dependency != Dependency::FromRelay).count())
            .unwrap_or_default()
    }

    /// Finds the shortest path from `start` back to itself. Edges that leave a relay have length zero.
    fn cycle_from(&self, view: View, inside: &[Position], start: Position) -> Option<Vec<Edge>> {
        let index = |position: Position| inside.binary_search(&position).ok();
        let mut reached: Vec<Option<(usize, usize, usize)>> = vec![None; inside.len()];
        let mut queue = VecDeque::from([(index(start)?, 0)]);
        let home = queue[0].0;
        while let Some((from, length)) = queue.pop_front() {
            if (from == home && length > 0) || reached[from].is_some_and(|(known, _, _)| known < length) {
                continue;
            }
            let position = inside[from];
            for edge in self.first[position / 2]..self.first[position / 2 + 1] {
                let Some(to) = self.follow(view, position, edge).and_then(index) else { continue };
                let is_free = self.edges[edge].dependency == Dependency::FromRelay;
                let length = length + usize::from(!is_free);
                if reached[to].is_none_or(|(known, _, _)| known > length) {
                    reached[to] = Some((length, from, edge));
                    if is_free { queue.push_front((to, length)) } else { queue.push_back((to, length)) }
                }
            }
        }
        let mut cycle = Vec::new();
        let mut at = home;
        while cycle.is_empty() || at != home {
            let (_, from, edge) = reached[at]?;
            cycle.push(self.edges[edge]);
            at = from;
        }
        cycle.reverse();
        Some(cycle)
    }
}
