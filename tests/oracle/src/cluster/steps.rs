//! The events of a schedule, and the comparison after each.

use bytes::Bytes;
use ovid_agent::Why;
use ovid_agent::rng::Rng;
use ovid_log::raft::RuleSwitches;
use ovid_log::replicated::LogInput;

use super::network::Network;
use crate::{Line, NOTHING, Ours, Theirs, differences, follow_proposals, id, name, names, numbers};

/// Coverage counters, which let a test verify that the schedules reach interesting states.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Terms with a leader.
    pub leaderships: u64,
    /// Records applied by the member that applied the most.
    pub records: u64,
    /// Restarts of members.
    pub restarts: u64,
    /// Partitions of the network.
    pub cuts: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.leaderships += other.leaderships;
        self.records += other.records;
        self.restarts += other.restarts;
        self.cuts += other.cuts;
    }
}

pub(super) struct Schedule {
    rng: Rng,
    members: u64,
    ours: Vec<Ours>,
    theirs: Vec<Theirs>,
    network: Network,
    /// A description of each step, for the report of a difference.
    steps: Vec<String>,
    proposed: u64,
    counts: Counts,
}

/// After this many heartbeats on a reliable network, every deliverable message has arrived.
const BEATS: u64 = 4;

impl Schedule {
    pub(super) fn new(seed: u64, rules: RuleSwitches) -> Self {
        let mut rng = Rng::new(seed);
        let members = if rng.below(2) == 0 { 3 } else { 5 };
        let ours = |number| Ours::new(&name(number), &names(members), rules, seed);
        let theirs = |number| Theirs::new(number, &numbers(members), false);
        Self {
            rng,
            members,
            ours: (1..=members).map(ours).collect(),
            theirs: (1..=members).map(theirs).collect(),
            network: Network::default(),
            steps: vec![format!("seed {seed}, {members} members")],
            proposed: 0,
            counts: Counts::default(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        let records = self.ours.iter().map(|ours| ours.records.len()).max().unwrap_or(0);
        Counts { records: records as u64, ..self.counts }
    }

    pub(super) fn event(&mut self) -> Result<(), String> {
        let place = self.rng.index(self.ours.len());
        match self.rng.below(20) {
            0..5 => self.elect(place),
            5..11 => self.propose(place),
            11 => self.partition(),
            12 => self.cut_direction(),
            13..15 => {
                self.steps.push("heals".to_owned());
                self.network.cut.clear();
            }
            15 => self.restart(place),
            16 | 17 => self.crash_before_sync(place),
            _ => {
                self.steps.push("is noisy".to_owned());
                self.network.is_noisy = true;
                self.propose(place);
                self.beat();
                self.network.is_noisy = false;
            }
        }
        for _ in 0..BEATS {
            self.beat();
        }
        self.compare().map_err(|what| format!("{what}\n  after: {}", self.steps.join("\n         ")))
    }

    /// Delivers all messages of our members. Then proposes our leaders' new entries to raft-rs and delivers
    /// its messages.
    fn settle(&mut self) {
        self.network.settle(&mut self.rng, &mut self.ours);
        self.network.settle(&mut self.rng, &mut self.theirs);
        for (ours, theirs) in self.ours.iter().zip(&mut self.theirs) {
            follow_proposals(ours, theirs);
        }
        self.network.settle(&mut self.rng, &mut self.theirs);
    }

    fn elect(&mut self, place: usize) {
        if self.ours[place].leads() {
            return;
        }
        self.steps.push(format!("{} times out", place + 1));
        self.ours[place].run_until_election();
        self.theirs[place].campaign();
        self.settle();
        self.counts.leaderships += u64::from(self.ours[place].leads());
    }

    fn propose(&mut self, place: usize) {
        self.proposed += 1;
        self.steps.push(format!("{} proposes record {}", place + 1, self.proposed));
        let record = Bytes::from(format!("record {}", self.proposed));
        self.ours[place].input(LogInput::Propose { record });
        self.settle();
    }

    fn beat(&mut self) {
        for (ours, theirs) in self.ours.iter_mut().zip(&mut self.theirs) {
            if ours.leads() {
                ours.pass(ours.heartbeat());
                if !ours.leads() {
                    // The leader has not reached a majority for some time.
                    theirs.step_down();
                }
            }
            theirs.beat();
        }
        self.settle();
    }

    /// Partitions the members into two groups.
    fn partition(&mut self) {
        self.counts.cuts += 1;
        let apart: Vec<u64> = (1..=self.members).filter(|_| self.rng.below(2) == 0).collect();
        self.steps.push(format!("{apart:?} are partitioned off"));
        for from in 1..=self.members {
            for to in 1..=self.members {
                if apart.contains(&from) != apart.contains(&to) {
                    self.network.cut.insert((from, to));
                }
            }
        }
    }

    /// Cuts one direction of a link during an event.
    fn cut_direction(&mut self) {
        self.counts.cuts += 1;
        let (from, to) = (self.rng.between(1..=self.members), self.rng.between(1..=self.members));
        self.steps.push(format!("messages from {from} to {to} are lost"));
        let before = self.network.cut.clone();
        self.network.cut.insert((from, to));
        let place = self.rng.index(self.ours.len());
        if self.rng.below(3) > 0 {
            self.elect(place);
        } else {
            self.propose(place);
        }
        self.network.cut = before;
    }

    fn restart(&mut self, place: usize) {
        self.counts.restarts += 1;
        self.steps.push(format!("{} restarts", place + 1));
        let gone = id(place as u64 + 1);
        for (other, ours) in self.ours.iter_mut().enumerate() {
            if other != place {
                ours.input(LogInput::MemberDown(gone, Why::Broken));
            }
        }
        self.ours[place].restart();
        self.theirs[place].restart();
        for (other, ours) in self.ours.iter_mut().enumerate() {
            if other != place {
                ours.input(LogInput::MemberUp(gone));
            }
        }
        self.settle();
    }

    /// Delays the writes of a member during an event, then crashes it, so that they are lost.
    fn crash_before_sync(&mut self, place: usize) {
        self.steps.push(format!("the writes of {} are delayed", place + 1));
        self.network.lagging = Some(place as u64 + 1);
        let other = self.rng.index(self.ours.len());
        if self.rng.below(2) == 0 {
            self.elect(other);
        } else {
            self.propose(other);
        }
        self.network.lagging = None;
        self.restart(place);
    }

    fn compare(&self) -> Result<(), String> {
        for (number, (ours, theirs)) in (1..).zip(self.ours.iter().zip(&self.theirs)) {
            let mut found = differences(self.members, ours, theirs);
            if !matches_log(&ours.records, &theirs.log()[..committed(theirs)]) {
                found.push("it has applied records that raft-rs has not committed".to_owned());
            }
            if !found.is_empty() {
                return Err(format!("member {number}: {}", found.join("; ")));
            }
        }
        Ok(())
    }
}

fn committed(theirs: &Theirs) -> usize {
    usize::try_from(theirs.committed()).expect("a short log")
}

/// Whether the records occur in the log in this order. Repeated entries of the log may be skipped.
fn matches_log(records: &[Bytes], log: &[Line]) -> bool {
    let mut lines = log.iter().filter(|line| !line.record.is_empty() && line.record != NOTHING);
    records.iter().all(|record| lines.any(|line| line.record.ends_with(record)))
}
