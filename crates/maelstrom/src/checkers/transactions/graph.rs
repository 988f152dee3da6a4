//! Which transactions come before which, and the circles in that.
//!
//! Nodes are transactions, and relays: where many transactions come before many others, all edges lead through one
//! relay. So the graph grows with the history, and so does the time to search it.

use std::collections::VecDeque;

/// Why one transaction comes before another.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Dependency {
    /// It wrote a value that the other one replaced.
    WriteWrite,
    /// It wrote what the other one read.
    WriteRead,
    /// It read a value that the other one replaced.
    ReadWrite,
    /// It was over when the other one began.
    RealTime,
    /// From a relay on.
    Onward,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) dependency: Dependency,
    pub(super) why: Why,
}

/// What shows a dependency.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Why {
    pub(super) key: u64,
    /// The value that was read or replaced.
    pub(super) old: Option<u64>,
    /// The value that replaced it, if there is only one.
    pub(super) new: Option<u64>,
}

/// The dependencies that count, and how.
#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    pub(super) write_read: bool,
    pub(super) read_write: ReadWrite,
    pub(super) real_time: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ReadWrite {
    Ignored,
    /// Only circles in which no two of them follow each other.
    Apart,
    Any,
}

impl View {
    /// A search is in one of two states: whether the last dependency was a [`Dependency::ReadWrite`], if that matters.
    fn after(self, state: usize, dependency: Dependency) -> Option<usize> {
        match dependency {
            Dependency::Onward => Some(state),
            Dependency::WriteWrite => Some(0),
            Dependency::WriteRead => self.write_read.then_some(0),
            Dependency::RealTime => self.real_time.then_some(0),
            Dependency::ReadWrite => match self.read_write {
                ReadWrite::Ignored => None,
                ReadWrite::Apart => (state == 0).then_some(1),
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

    pub(super) fn add(&mut self, dependency: Dependency, (from, to): (usize, usize), why: Why) {
        if from != to {
            self.edges.push(Edge { from, to, dependency, why });
        }
    }

    fn relay(&mut self) -> usize {
        self.nodes += 1;
        self.nodes - 1
    }

    /// All `readers` of a value come before all `writers` of later ones. Both are in ascending order.
    pub(super) fn replaced(&mut self, key: u64, old: Option<u64>, readers: &[usize], writers: &[usize]) {
        let why = Why { key, old, new: None };
        let few = readers.len().min(writers.len()) <= 4;
        let is_both = |writer: &&usize| readers.binary_search(writer).is_ok();
        // No transaction comes before itself, so a relay cannot lead to a reader that writes, too. There is at most one,
        // or an update is lost. That is found without the graph, so two of them are enough to show here.
        let direct: Vec<usize> =
            if few { writers.to_vec() } else { writers.iter().filter(is_both).take(2).copied().collect() };
        for reader in readers {
            for writer in &direct {
                self.add(Dependency::ReadWrite, (*reader, *writer), why);
            }
        }
        if few {
            return;
        }
        let relay = self.relay();
        for reader in readers {
            self.add(Dependency::ReadWrite, (*reader, relay), why);
        }
        for writer in writers.iter().filter(|writer| !is_both(writer)) {
            self.add(Dependency::Onward, (relay, *writer), why);
        }
    }

    /// Transactions come before those that began when they were over. `times`: when each began and was over.
    pub(super) fn real_time(&mut self, times: &[(usize, u64, u64)]) {
        let mut over: Vec<(u64, usize)> = times
            .iter()
            .filter(|(_, _, over_ns)| *over_ns < u64::MAX)
            .map(|(transaction, _, over_ns)| (*over_ns, *transaction))
            .collect();
        over.sort_unstable();
        let first = self.nodes;
        self.nodes += over.len();
        for (number, (_, transaction)) in over.iter().enumerate() {
            self.add(Dependency::RealTime, (*transaction, first + number), Why::default());
            if number > 0 {
                self.add(Dependency::Onward, (first + number - 1, first + number), Why::default());
            }
        }
        for (transaction, begun_ns, _) in times {
            let before = over.partition_point(|(over_ns, _)| over_ns < begun_ns);
            if before > 0 {
                self.add(Dependency::Onward, (first + before - 1, *transaction), Why::default());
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
    /// By the node where they begin.
    edges: Vec<Edge>,
    /// For each node, its first edge. One more at the end.
    first: Vec<usize>,
}

/// A node with a state of the search: `node * 2 + state`.
type Position = usize;

const NONE: usize = usize::MAX;

impl Graph {
    /// The sets of positions that can all be reached from each other: each has a circle, and each circle is in one.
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
                        // The low of a position whose component is complete is `NONE`.
                        Some(to) if low[to] != NONE => low[position] = low[position].min(number[to]),
                        _ => {}
                    }
                    continue;
                }
                let lowest = low[position];
                if lowest == number[position] {
                    let from = open.iter().rposition(|other| *other == position).expect("it was opened");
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

    /// A short circle in a component: the edges from a transaction back to itself.
    pub(super) fn circle(&self, view: View, component: &[Position]) -> Vec<Edge> {
        let mut inside = component.to_vec();
        inside.sort_unstable();
        let starts = inside.iter().filter(|position| **position / 2 < self.transactions);
        // Any start gives a circle; some more may give a shorter one.
        let tries = (200_000 / inside.len()).clamp(1, 50);
        let circles = starts.take(tries).filter_map(|start| self.circle_from(view, &inside, *start));
        circles
            .min_by_key(|circle| circle.iter().filter(|edge| edge.dependency != Dependency::Onward).count())
            .unwrap_or_default()
    }

    /// The shortest way back to `start`. Steps from relays cost nothing.
    fn circle_from(&self, view: View, inside: &[Position], start: Position) -> Option<Vec<Edge>> {
        let place = |position: Position| inside.binary_search(&position).ok();
        let mut reached: Vec<Option<(usize, usize, usize)>> = vec![None; inside.len()];
        let mut queue = VecDeque::from([(place(start)?, 0)]);
        let home = queue[0].0;
        while let Some((from, length)) = queue.pop_front() {
            if (from == home && length > 0) || reached[from].is_some_and(|(known, _, _)| known < length) {
                continue;
            }
            let position = inside[from];
            for edge in self.first[position / 2]..self.first[position / 2 + 1] {
                let Some(to) = self.follow(view, position, edge).and_then(place) else { continue };
                let is_free = self.edges[edge].dependency == Dependency::Onward;
                let length = length + usize::from(!is_free);
                if reached[to].is_none_or(|(known, _, _)| known > length) {
                    reached[to] = Some((length, from, edge));
                    if is_free { queue.push_front((to, length)) } else { queue.push_back((to, length)) }
                }
            }
        }
        let mut circle = Vec::new();
        let mut at = home;
        while circle.is_empty() || at != home {
            let (_, from, edge) = reached[at]?;
            circle.push(self.edges[edge]);
            at = from;
        }
        circle.reverse();
        Some(circle)
    }
}
