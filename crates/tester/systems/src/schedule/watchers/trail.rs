//! What the hosts of a run have done lately, and how rare each kind of step is.

use std::collections::VecDeque;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_cluster::{Action, Fault, Step, hosts};
use ovid_trace::redaction::Redaction;

use super::calls::{Call, What};
use super::label::Label;
use super::trigger::{Match, Watch};

#[derive(Default)]
pub(crate) struct Trail {
    /// A label is saved, and must not change with a password either.
    redaction: Redaction,
    recent: SortedMap<u32, VecDeque<Sighting>>,
    counts: SortedMap<Label, u64>,
    /// The number of different steps in each [family](Label::family).
    kinds: SortedMap<String, u64>,
    total: u64,
    /// The latest faults that have begun.
    pub(crate) faults: VecDeque<Onset>,
    /// The triggers of an attempt, by the numbers of their saved faults.
    watches: SortedMap<u64, Watch>,
    /// The numbers of the saved faults that have followed their triggers.
    pub(crate) fired: SortedSet<u64>,
}

#[derive(Clone)]
pub(crate) struct Sighting {
    pub(crate) at: Time,
    pub(crate) step: Label,
    /// How many such steps all hosts have taken, with this one.
    pub(crate) ordinal: u64,
}

/// The beginning of a fault.
pub(crate) struct Onset {
    pub(crate) at: Time,
    pub(crate) fault: Fault,
    /// The latest steps of each host that it concerns.
    pub(crate) steps: Vec<(u32, VecDeque<Sighting>)>,
}

impl Trail {
    pub(crate) fn new(redaction: Redaction, watches: SortedMap<u64, Watch>) -> Self {
        Self { redaction, watches, ..Self::default() }
    }

    /// Returns whether a trigger has fired.
    pub(super) fn observe(&mut self, &Step { at, host, action, .. }: &Step<'_>, calls: &[Call]) -> bool {
        match action {
            Action::Activity(_) => self.note_calls(at, host, calls),
            Action::Assertion(name) => self.note(at, host, self.label("assert", name.as_bytes(), 0)),
            Action::Fault(fault) => {
                self.note_fault(at, fault);
                return false;
            }
            Action::Replacement | Action::Acknowledgement => return false,
        }
        self.has_match()
    }

    /// A message counts for its receiver while it is still on the wire.
    fn note_calls(&mut self, at: Time, host: u32, calls: &[Call]) {
        let (mut sent, mut on_disk) = (SortedSet::new(), None);
        for call in calls {
            match &call.what {
                What::Message { to, data, .. } => {
                    let data = &self.redaction.masked(data);
                    sent.insert(Label::new("send", data, data.len() as u64));
                    self.note(at, *to, Label::new("receive", data, data.len() as u64));
                }
                What::Disk(it) => on_disk = Some(self.label(it.verb, &it.name, it.bytes)),
            }
        }
        for step in sent.into_iter().chain(on_disk) {
            self.note(at, host, step);
        }
    }

    fn label(&self, verb: &str, name: &[u8], bytes: u64) -> Label {
        Label::new(verb, &self.redaction.masked(name), bytes)
    }

    fn note_fault(&mut self, at: Time, fault: &Fault) {
        let concerned: SortedSet<_> = if fault.kind.cuts_links() {
            fault.cuts.iter().flat_map(|&(from, to)| [from, to]).filter(|&it| hosts::is_server(it)).collect()
        } else {
            fault.victims.iter().copied().collect()
        };
        let steps = concerned.into_iter().filter_map(|host| Some((host, self.recent.get(&host)?.clone())));
        self.faults.push_back(Onset { at, fault: fault.clone(), steps: steps.collect() });
        self.faults.drain(..self.faults.len().saturating_sub(FAULTS_MAX));
    }

    /// Lets the trigger of a saved fault fire on these hosts, from a step with this ordinal on.
    pub(crate) fn arm(&mut self, number: u64, hosts: Vec<u32>, ordinal: u64) {
        self.watches.get_mut(&number).expect("each trigger is watched").arm(hosts, ordinal);
    }

    pub(crate) fn has_match(&self) -> bool {
        self.watches.values().any(Watch::has_match)
    }

    pub(crate) fn disarm(&mut self, number: u64) -> Option<Match> {
        self.watches.get_mut(&number)?.disarm()
    }

    /// One in so many steps of the run was such a step. Random words make every message unique, but not rare.
    pub(crate) fn rarity(&self, step: &Label) -> u64 {
        let relatives = self.kinds.get(step.family()).map_or(0, |kinds| kinds / 2);
        (self.total / relatives.max(*self.counts.get(step).unwrap_or(&1))).max(1)
    }

    fn note(&mut self, at: Time, host: u32, step: Label) {
        self.total += 1;
        let ordinal = self.counts.get(&step).unwrap_or(&0) + 1;
        if ordinal > 1 || self.counts.len() < KINDS_MAX {
            self.counts.insert(step.clone(), ordinal);
            *self.kinds.entry(step.family().to_owned()).or_default() += u64::from(ordinal == 1);
        }
        let rarity = self.rarity(&step);
        for watch in self.watches.values_mut() {
            watch.observe(host, &step, ordinal, rarity);
        }
        let recent = self.recent.entry(host).or_default();
        recent.push_back(Sighting { at, step, ordinal });
        recent.drain(..recent.len().saturating_sub(STEPS_MAX));
    }
}

/// The most steps of a trigger, and the most faults of a saved failure beside skewed clocks.
pub(crate) const STEPS_MAX: usize = 10;
pub(crate) const FAULTS_MAX: usize = 24;
const KINDS_MAX: usize = 10_000;
