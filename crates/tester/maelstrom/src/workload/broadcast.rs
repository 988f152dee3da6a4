//! The `broadcast` and `g-set` workloads: clients add the values 0, 1, 2, ... and read the whole set.

use std::collections::BTreeMap;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_checkers::history::{JepsenCall, Operation, Outcome, SetCall, Validity, Verdict};
use ovid_checkers::workloads as checkers;
use serde_json::{Value, json};

use super::{Answered, Client, Workload, array, field};
use crate::message::{Body, Party, body};

/// The topology that is suggested to the nodes. They are free to ignore it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Topology {
    /// A grid that is as square as possible.
    #[default]
    Grid,
    Line,
    Total,
    /// A tree with this many children per node.
    Tree(usize),
}

impl Topology {
    /// The neighbours of each of `count` nodes, by index.
    fn neighbours(self, count: usize) -> Vec<Vec<usize>> {
        let side = (1..=count).find(|side| side * side >= count).unwrap_or(1);
        let are_neighbours = |one: usize, other: usize| {
            let (low, high) = (one.min(other), one.max(other));
            match self {
                Self::Grid => high - low == side || high - low == 1 && high % side != 0,
                Self::Line => high - low == 1,
                Self::Total => high != low,
                Self::Tree(children) => high > low && (high - 1) / children == low,
            }
        };
        (0..count).map(|one| (0..count).filter(|&other| are_neighbours(one, other)).collect()).collect()
    }
}

/// Selects `broadcast` or `g-set`. The two workloads differ in their message and field names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Broadcast(Topology),
    GSet,
}

pub struct Sets {
    dialect: Dialect,
    next: u64,
    /// The nodes that have answered a final read.
    have_answered: SortedSet<u32>,
}

impl Sets {
    pub fn broadcast(topology: Topology) -> Self {
        Self { dialect: Dialect::Broadcast(topology), next: 0, have_answered: SortedSet::new() }
    }

    pub fn g_set() -> Self {
        Self { dialect: Dialect::GSet, next: 0, have_answered: SortedSet::new() }
    }
}

impl Workload for Sets {
    type Call = SetCall;
    type Answer = Vec<Value>;

    fn introduction(&self, present: &[u32]) -> Option<Body> {
        let Dialect::Broadcast(topology) = self.dialect else { return None };
        let name = |index: &usize| Party::Node(present[*index]).to_string();
        let neighbours = topology.neighbours(present.len());
        let named: BTreeMap<String, Vec<String>> = neighbours
            .iter()
            .enumerate()
            .map(|(node, near)| (name(&node), near.iter().map(name).collect()))
            .collect();
        Some(body(json!({"type": "topology", "topology": named})))
    }

    fn call(&mut self, _client: Client, rng: &mut Rng) -> Option<SetCall> {
        if rng.below(2) == 0 {
            return Some(SetCall::Read { last: false });
        }
        self.next += 1;
        Some(SetCall::Add((self.next - 1).into()))
    }

    fn follow(&mut self, client: Client, call: &SetCall, outcome: &Outcome<Vec<Value>>) -> Option<SetCall> {
        if matches!((call, outcome), (SetCall::Read { last: true }, Outcome::Ok(_))) {
            self.have_answered.insert(client.node);
        }
        None
    }

    fn has_last_calls(&self) -> bool {
        true
    }

    fn last_call(&mut self, client: Client) -> Option<SetCall> {
        (!self.have_answered.contains(&client.node)).then_some(SetCall::Read { last: true })
    }

    fn repeat_last_calls(&mut self, history: &mut [Operation<SetCall, Vec<Value>>], present: &[u32]) -> bool {
        let verdict = self.check(history, present);
        // A value that only some final reads have revealed is missed by the next round, unless it spreads.
        let size = |node: &u32| {
            history.iter().rev().find_map(|read| match &read.outcome {
                Outcome::Ok(values) if read.node == *node => Some(values.len()),
                _ => None,
            })
        };
        let agree = present.iter().map(size).collect::<SortedSet<_>>().len() == 1;
        self.have_answered.clear();
        (verdict.validity != Validity::Valid || !agree) && verdict.allows_waiting(&["lost"])
    }

    fn body(&self, call: &SetCall) -> Body {
        body(match (self.dialect, call) {
            (Dialect::Broadcast(_), SetCall::Add(value)) => json!({"type": "broadcast", "message": value}),
            (Dialect::GSet, SetCall::Add(value)) => json!({"type": "add", "element": value}),
            (_, SetCall::Read { .. }) => json!({"type": "read"}),
        })
    }

    fn answer(&self, call: &SetCall, reply: &Answered<'_>) -> Result<Vec<Value>, String> {
        let name = if self.dialect == Dialect::GSet { "value" } else { "messages" };
        match call {
            SetCall::Add(_) => Ok(Vec::new()),
            SetCall::Read { .. } => field(reply, name, "an array", |values| array(values).map(<[_]>::to_vec)),
        }
    }

    fn is_read(&self, call: &SetCall) -> bool {
        matches!(call, SetCall::Read { .. })
    }

    fn to_jepsen(&self, call: &SetCall, answer: Option<&Vec<Value>>) -> JepsenCall {
        let add = if self.dialect == Dialect::GSet { "add" } else { "broadcast" };
        match call {
            SetCall::Add(value) => JepsenCall::new(add, value.clone()),
            SetCall::Read { last } => JepsenCall::read(json!(answer), *last),
        }
    }

    fn check(&self, history: &[Operation<SetCall, Vec<Value>>], present: &[u32]) -> Verdict {
        checkers::set(history, present)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topologies_are_those_of_maelstrom() {
        let grid = Topology::Grid.neighbours(5);
        assert_eq!(grid, [vec![1, 3], vec![0, 2, 4], vec![1], vec![0, 4], vec![1, 3]]);
        assert_eq!(Topology::Line.neighbours(3), [vec![1], vec![0, 2], vec![1]]);
        assert_eq!(Topology::Total.neighbours(3), [vec![1, 2], vec![0, 2], vec![0, 1]]);
        let tree = Topology::Tree(2).neighbours(6);
        assert_eq!(tree, [vec![1, 2], vec![0, 3, 4], vec![0, 5], vec![1], vec![1], vec![2]]);
        assert_eq!(Topology::Grid.neighbours(1), [Vec::<usize>::new()]);
    }
}
