//! The nemesis (Jepsen's term for a fault injector), which starts and ends faults at random times while the
//! workload runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::network::Cut;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Some nodes cannot reach others.
    Partition,
    /// Nodes are killed and later restarted.
    Kill,
    /// Nodes are paused and later resumed.
    Pause,
    /// A new node joins, and later a random node leaves permanently.
    Membership,
}

/// An action that the run must carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Cut(Vec<Cut>),
    Heal,
    Kill(BTreeSet<u32>),
    Restart,
    Pause(BTreeSet<u32>),
    Resume,
    Join,
    Leave(u32),
}

pub struct Nemesis {
    rng: Rng,
    /// The mean duration of a fault, which is also the mean time until the same fault starts again.
    interval: Duration,
    /// For each fault, the time of its next step, and whether the fault is active.
    next: BTreeMap<Fault, (Time, bool)>,
}

impl Nemesis {
    pub fn new(interval: Duration, mut rng: Rng, start: Time, faults: &BTreeSet<Fault>) -> Self {
        let next = faults.iter().map(|&fault| (fault, (start + wait(interval, &mut rng), false))).collect();
        Self { rng, interval, next }
    }

    pub fn next_due(&self) -> Option<Time> {
        self.next.values().map(|(due, _)| *due).min()
    }

    /// Returns a step that is due, if any. `present` lists the members of the cluster.
    pub fn act(&mut self, now: Time, present: &[u32]) -> Option<Step> {
        let (&fault, &(_, has_begun)) = self.next.iter().find(|(_, (due, _))| *due <= now)?;
        self.next.insert(fault, (now + wait(self.interval, &mut self.rng), !has_begun));
        Some(if has_begun { self.end(fault, present) } else { self.begin(fault, present) })
    }

    fn begin(&mut self, fault: Fault, present: &[u32]) -> Step {
        match fault {
            Fault::Partition => Step::Cut(partition(present, &mut self.rng)),
            Fault::Kill => Step::Kill(self.pick_victims(present)),
            Fault::Pause => Step::Pause(self.pick_victims(present)),
            Fault::Membership => Step::Join,
        }
    }

    fn end(&mut self, fault: Fault, present: &[u32]) -> Step {
        match fault {
            Fault::Partition => Step::Heal,
            Fault::Kill => Step::Restart,
            Fault::Pause => Step::Resume,
            Fault::Membership => Step::Leave(*self.rng.pick(present).expect("a node has joined")),
        }
    }

    /// Picks either one node or the largest possible minority, at random.
    fn pick_victims(&mut self, present: &[u32]) -> BTreeSet<u32> {
        let minority = present.len().saturating_sub(1) / 2;
        let count = if self.rng.below(2) == 0 { 1 } else { minority.max(1) };
        let mut nodes = present.to_vec();
        self.rng.shuffle(&mut nodes);
        nodes.into_iter().take(count).collect()
    }
}

/// Draws a delay uniformly between 0 and twice the mean.
fn wait(mean: Duration, rng: &mut Rng) -> Duration {
    rng.duration(Duration::ZERO, mean * 2)
}

/// Picks a random partition. It isolates one node, a third of the nodes or half of them, or it forms a ring
/// in which each node reaches only its nearest neighbours.
pub fn partition(present: &[u32], rng: &mut Rng) -> Vec<Cut> {
    let mut nodes = present.to_vec();
    rng.shuffle(&mut nodes);
    let alone = match rng.below(if nodes.len() > 3 { 4 } else { 3 }) {
        0 => 1,
        1 => nodes.len() / 3,
        2 => nodes.len() / 2,
        _ => return ring(&nodes),
    };
    let (some, others) = nodes.split_at(alone.clamp(1, nodes.len()));
    let set = |nodes: &[u32]| nodes.iter().copied().collect::<BTreeSet<u32>>();
    let (from, to) = (set(some), set(others));
    if to.is_empty() {
        return Vec::new();
    }
    vec![Cut { from: from.clone(), to: to.clone() }, Cut { from: to, to: from }]
}

/// Jepsen's "majorities ring" partition: each node reaches a majority, including itself, and no two nodes
/// reach the same majority.
fn ring(nodes: &[u32]) -> Vec<Cut> {
    let reach = (nodes.len() / 2).div_ceil(2);
    let distance = |one: usize, other: usize| one.abs_diff(other).min(nodes.len() - one.abs_diff(other));
    let cut = |(place, &node): (usize, &u32)| {
        let far = (0..nodes.len()).filter(|&other| distance(place, other) > reach);
        Cut { from: BTreeSet::from([node]), to: far.map(|other| nodes[other]).collect() }
    };
    nodes.iter().enumerate().map(cut).filter(|cut| !cut.to.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_the_same_in_both_directions() {
        let mut rng = Rng::new(1);
        for count in 1..=9 {
            let nodes: Vec<u32> = (1..=count).collect();
            for _ in 0..50 {
                let cuts = partition(&nodes, &mut rng);
                assert_eq!(cuts.is_empty(), count == 1, "{count}");
                let is_cut =
                    |from, to| cuts.iter().any(|cut| cut.from.contains(&from) && cut.to.contains(&to));
                for &one in &nodes {
                    assert!(!is_cut(one, one));
                    assert!(nodes.iter().all(|&other| is_cut(one, other) == is_cut(other, one)));
                }
            }
        }
    }

    #[test]
    fn in_a_ring_each_node_reaches_a_majority() {
        for count in 4..=9_u32 {
            let nodes: Vec<u32> = (1..=count).collect();
            for cut in ring(&nodes) {
                assert!(nodes.len() - cut.to.len() > nodes.len() / 2, "{count}: {cut:?}");
            }
        }
    }

    #[test]
    fn faults_begin_and_end_in_turn() {
        let faults = BTreeSet::from([Fault::Kill, Fault::Partition]);
        let mut nemesis = Nemesis::new(Duration::from_secs(1), Rng::new(5), Time::ZERO, &faults);
        let (mut kills, mut now) = (Vec::new(), Time::ZERO);
        for _ in 0..40 {
            now = nemesis.next_due().expect("a next step");
            match nemesis.act(now, &[1, 2, 3, 4, 5]).expect("something is due") {
                Step::Kill(nodes) => kills.push(nodes.len()),
                Step::Restart => kills.push(0),
                Step::Cut(_) | Step::Heal => {}
                step => panic!("{step:?} is neither a kill nor a partition"),
            }
        }
        assert!(
            kills.chunks(2).all(|pair| (1..=2).contains(&pair[0]) && pair.get(1).is_none_or(|&end| end == 0))
        );
        assert!(now > Time::from_nanos(10_000_000_000));
    }
}
