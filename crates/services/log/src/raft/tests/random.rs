//! Randomized tests of the safety properties. A seed determines the faults: lost, delayed and reordered
//! messages, crashes, slow disks, cut links, membership changes and damaged disks. The `raft` scenario does
//! the same in the simulator, with longer runs.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{Index, Term};

use crate::raft::testing::{Cluster, id, ms};
use crate::raft::{Options, Reads, RuleSwitches};
use crate::replicated::{Change, LogInput, MemberId, MemberRole};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

struct Run {
    cluster: Cluster,
    rng: Rng,
    leaders: BTreeMap<Term, MemberId>,
    /// The records that any member has applied, in log order.
    known: Vec<Bytes>,
    proposed: BTreeMap<&'static str, u64>,
    tokens: u64,
    /// For each read barrier, the length of `known` when the barrier was requested.
    barriers: BTreeMap<(&'static str, u64), usize>,
    /// Whether this run damages disks. If so, the voters do not change, because a change could leave two
    /// voters, which cannot make progress when one of them is damaged.
    damages: bool,
    damaged: Option<&'static str>,
}

impl Run {
    fn new(seed: u64, rules: RuleSwitches) -> Self {
        let mut rng = Rng::new(seed);
        let options = Options {
            cache_bytes_max: 600,
            batch_bytes_max: 100,
            compact_bytes: 800,
            part_bytes_max: 100,
            sessions_max: 4,
            reads: if rng.chance(Probability::percent(30)) { Reads::Lease } else { Reads::Index },
            ..Options::default()
        };
        let mut cluster = Cluster::unstarted(&NAMES[..3], options);
        cluster.with_rules(rules);
        for spare in &NAMES[3..] {
            cluster.add_node(spare);
        }
        let keeps_rows = rng.chance(Probability::percent(70));
        for name in NAMES {
            cluster.node_mut(name).keeps_rows = keeps_rows;
        }
        cluster.start_all();
        let damages = rng.chance(Probability::percent(50));
        Self {
            cluster,
            rng,
            damages,
            leaders: BTreeMap::new(),
            known: Vec::new(),
            proposed: BTreeMap::new(),
            tokens: 0,
            barriers: BTreeMap::new(),
            damaged: None,
        }
    }

    fn pick(&mut self) -> &'static str {
        NAMES[self.rng.index(NAMES.len())]
    }

    fn step(&mut self) {
        let name = self.pick();
        let is_alive = self.cluster.node(name).is_alive;
        match self.rng.below(100) {
            0..40 => self.deliver(),
            40..55 if is_alive => self.cluster.sync(name),
            55..62 if is_alive => self.cluster.serve(name),
            62..75 if is_alive => self.cluster.input(id(name), LogInput::Timeout),
            75..83 if is_alive => {
                let number = self.proposed.entry(name).or_insert(0);
                *number += 1;
                let record = format!("{name} {number}");
                self.cluster.propose(name, &record);
            }
            83..86 if is_alive => {
                self.tokens += 1;
                self.barriers.insert((name, self.tokens), self.known.len());
                self.cluster.barrier(name, self.tokens);
            }
            86..94 => self.cluster.now = self.cluster.now + ms(self.rng.below(60)),
            94 => self.crash_or_restart(name),
            95 => {
                let other = self.pick();
                self.cluster.cut.insert((id(name), id(other)));
            }
            96..98 => self.cluster.heal(),
            98 if is_alive => self.change(name),
            _ => {}
        }
        self.check_safety();
    }

    /// Delivers a message, usually in order. Occasionally reorders, duplicates or drops one.
    fn deliver(&mut self) {
        let in_flight = &mut self.cluster.in_flight;
        match self.rng.below(20) {
            0 if !in_flight.is_empty() => {
                let position = self.rng.index(in_flight.len());
                in_flight.swap(0, position);
            }
            1 => {
                if let Some(flight) = in_flight.front().cloned() {
                    in_flight.push_back(flight);
                }
            }
            2 => {
                in_flight.pop_front();
            }
            _ => {}
        }
        self.cluster.deliver_one();
    }

    fn crash_or_restart(&mut self, name: &'static str) {
        if !self.cluster.node(name).is_alive {
            return self.cluster.restart(name);
        }
        self.cluster.crash(name);
        // Damage at most one server's disk, so that a majority stays intact.
        let is_another = self
            .damaged
            .is_some_and(|one| one != name || self.cluster.status(one).role == MemberRole::Repairing);
        if !self.damages || is_another {
            return;
        }
        let indexes: Vec<Index> = self.cluster.node(name).durable.entries.keys().copied().collect();
        if let Some(index) = self.rng.pick(&indexes).copied()
            && self.rng.chance(Probability::percent(30))
        {
            self.damaged = Some(name);
            let state_lost = self.rng.chance(Probability::percent(30));
            let image = &mut self.cluster.node_mut(name).durable;
            image.state_lost = state_lost;
            if index > image.applied.index {
                image.damaged.insert(index);
            }
        }
    }

    fn change(&mut self, name: &'static str) {
        self.tokens += 1;
        let some = |rng: &mut Rng| NAMES[rng.index(NAMES.len())].to_owned();
        let change = match self.rng.below(if self.damages { 3 } else { 4 }) {
            0 => Change::AddLearner(some(&mut self.rng)),
            1 if !self.damages => Change::Remove(some(&mut self.rng)),
            1 | 2 => Change::Transfer(some(&mut self.rng)),
            _ => {
                let mut names = NAMES.map(str::to_owned);
                self.rng.shuffle(&mut names);
                let count = 1 + self.rng.index(5);
                Change::SetVoters(names[..count].to_vec())
            }
        };
        self.cluster.change(name, self.tokens, change);
    }

    /// Checks election safety, state machine safety, the order and uniqueness of each proposer's records, and
    /// that no read is stale.
    fn check_safety(&mut self) {
        for name in NAMES {
            let node = self.cluster.node_mut(name);
            if !node.is_alive {
                continue;
            }
            let raft = &node.raft;
            if raft.leads() {
                let known = *self.leaders.entry(raft.term).or_insert(id(name));
                assert_eq!(known, id(name), "two leaders in term {}", raft.term);
            }
            for (index, record) in node.records.iter().enumerate().skip(node.records_checked) {
                match self.known.get(index) {
                    Some(known) => assert_eq!(known, record, "{name} applied a different record {index}"),
                    None => self.known.push(record.clone()),
                }
            }
            node.records_checked = node.records.len();
            for token in node.barriers.drain(..) {
                if let Some(count) = self.barriers.remove(&(name, token)) {
                    assert!(node.records.len() >= count, "{name} answered a stale read");
                }
            }
        }
    }

    /// Checks that no member has a pending proposal or read.
    fn check_no_pending_requests(&self, leader: &str) {
        let members = self.cluster.raft_of(leader).members.latest();
        for name in NAMES.into_iter().filter(|name| members.contains(id(name))) {
            let raft = self.cluster.raft_of(name);
            assert!(!raft.proposals.is_waiting(), "{name} still has proposals: {:?}", raft.proposals);
            assert!(!raft.pending_reads.is_waiting(), "{name} still has reads: {:?}", raft.pending_reads);
        }
    }

    fn finish(mut self) {
        let mut next: BTreeMap<&str, u64> = BTreeMap::new();
        // Heal everything, so that the log can make progress.
        self.cluster.heal();
        for name in NAMES {
            if !self.cluster.node(name).is_alive {
                self.cluster.restart(name);
            }
        }
        let before = self.known.len();
        self.cluster.advance(ms(12_000));
        self.check_safety();
        let leaders = self.cluster.leaders();
        let states = || NAMES.map(|name| (name, self.cluster.status(name)));
        assert_eq!(leaders.len(), 1, "{:#?} after healing: {leaders:?}", states());
        let leader = leaders[0].to_owned();
        self.check_no_pending_requests(&leader);
        self.cluster.propose(&leader, "the last");
        self.cluster.advance(ms(2000));
        self.check_safety();
        assert!(self.known.len() > before && self.known.last().is_some_and(|record| record == "the last"));
        for record in &self.known {
            let text = std::str::from_utf8(record).unwrap();
            if let Some((name, number)) = text.split_once(' ').filter(|(name, _)| name.len() == 1) {
                let number: u64 = number.parse().unwrap();
                let last = next.entry(name).or_insert(0);
                assert!(number > *last, "{text} after {last}");
                *last = number;
            }
        }
    }
}

fn run(seed: u64, steps: u32, rules: RuleSwitches) {
    let mut run = Run::new(seed, rules);
    for _ in 0..steps {
        run.step();
    }
    run.finish();
}

#[test]
fn random_runs_violate_no_safety_property() {
    let count = std::env::var("OVID_RAFT_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(40);
    let first = std::env::var("OVID_RAFT_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    for seed in first..first + count {
        let result = std::panic::catch_unwind(|| run(seed, 3000, RuleSwitches::ALL));
        assert!(result.is_ok(), "with OVID_RAFT_SEED={seed} OVID_RAFT_SEEDS=1");
    }
}

/// Tries 1,000 seeds, starting at `first`, and returns the first one whose run violates a property. For rare
/// bugs, `first` is chosen just before a seed that is known to fail.
fn first_violation(first: u64, rules: RuleSwitches) -> Option<u64> {
    (first..first + 1_000).find(|seed| std::panic::catch_unwind(|| run(*seed, 3000, rules)).is_err())
}

#[test]
fn without_any_one_rule_some_run_violates_a_property() {
    let broken = [
        ("vote_checks_log", 0, RuleSwitches { vote_checks_log: false, ..RuleSwitches::ALL }),
        ("one_vote_a_term", 110, RuleSwitches { one_vote_a_term: false, ..RuleSwitches::ALL }),
        ("acknowledge_after_sync", 0, RuleSwitches { acknowledge_after_sync: false, ..RuleSwitches::ALL }),
        ("vote_after_sync", 0, RuleSwitches { vote_after_sync: false, ..RuleSwitches::ALL }),
        ("truncate_conflicts", 0, RuleSwitches { truncate_conflicts: false, ..RuleSwitches::ALL }),
        ("joint_consensus", 527, RuleSwitches { joint_consensus: false, ..RuleSwitches::ALL }),
        ("damage_is_repaired", 0, RuleSwitches { damage_is_repaired: false, ..RuleSwitches::ALL }),
        ("sessions", 0, RuleSwitches { sessions: false, ..RuleSwitches::ALL }),
    ];
    let found = broken.map(|(name, first, rules)| (name, first_violation(first, rules)));
    assert!(found.iter().all(|(_, seed)| seed.is_some()), "{found:?}");
}
