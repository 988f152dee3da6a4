//! The faults of a run, as data: a list of [entries](Entry), each with the condition on which it begins.
//!
//! | condition | made by | module |
//! |---|---|---|
//! | a planned time, which may move to a rare step | a seed | [`plan`] |
//! | the first occurrence of a gap after a time | the sweep | [`gap_faults`], [`crash_point`] |
//! | an exact position | an experiment | [`exact`] |
//! | a trigger | a saved failure | [`attempt`] |
//!
//! None of these injects a fault. One [injector](crate::run) carries out every schedule, with the help of the
//! [`watchers`], and each run records the faults that it has had as exact ones.

pub(crate) mod attempt;
pub(crate) mod crash_point;
pub(crate) mod exact;
pub(crate) mod gap_faults;
pub(crate) mod plan;
pub(crate) mod watchers;

use std::sync::Arc;
use std::time::Duration;

use ovid_cluster::{Fault, Kind};
use ovid_engine::{Position, Probe};

use self::attempt::{Attempt, Cue};
use self::plan::Window;
use self::watchers::gaps::WantedGap;
use crate::file::System;

pub(crate) type Case = ovid_search::Case<Schedule>;

/// How the faults of a case differ from those that its seed plans.
#[derive(Clone, Default)]
pub(crate) struct Schedule {
    /// In their order. Those in gaps end the seed's plan, and exact ones replace it.
    pub(crate) entries: Vec<Entry>,
    /// If set, the run lists the calls of its hosts. If there are probes, it ends after the last of them.
    pub(crate) probes: Option<Vec<Probe>>,
    /// If set, the entries are those of a saved failure, and the seed plans none.
    pub(crate) attempt: Option<Arc<Attempt>>,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) fault: Fault,
    pub(crate) start: Start,
}

/// The condition on which a fault begins.
#[derive(Clone)]
pub(crate) enum Start {
    /// Before the servers start. Only clocks are skewed then.
    Boot,
    Planned(Window),
    /// The fault has no victims yet. It hits the host that reaches the gap.
    Gap(WantedGap),
    Exact(Position),
    Trigger(Cue),
}

impl Schedule {
    /// The entries that wait for a gap.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = (&Fault, WantedGap)> {
        self.entries.iter().filter_map(|entry| Some((&entry.fault, entry.gap()?)))
    }

    pub(crate) fn has_gaps(&self) -> bool {
        self.gaps().next().is_some()
    }
}

impl Entry {
    pub(crate) fn gap(&self) -> Option<WantedGap> {
        if let Start::Gap(gap) = self.start { Some(gap) } else { None }
    }

    pub(crate) fn is_planned(&self) -> bool {
        matches!(self.start, Start::Planned(_))
    }

    pub(crate) fn is_exact(&self) -> bool {
        matches!(self.start, Start::Exact(_))
    }
}

/// All entries of a case that its selection keeps, with their final numbers.
pub(crate) fn entries_of(system: &System, case: &Case) -> Vec<Entry> {
    let mut own = case.schedule.entries.clone();
    if case.schedule.attempt.is_some() {
        return own;
    }
    let is_exact = own.iter().any(Entry::is_exact);
    let mut all = if is_exact {
        plan::skews(system, case.seed)
    } else {
        plan::of_seed(system, case.seed, Duration::from_secs(case.time_limit_s))
    };
    all.retain(|entry| case.selection.keeps_fault(entry.fault.number));
    if is_exact {
        let first = all.last().map_or(1, |skew| skew.fault.number + 1);
        for (number, entry) in (first..).zip(&mut own) {
            entry.fault.number = number;
        }
    } else {
        own.retain(|entry| case.selection.keeps_fault(entry.fault.number));
    }
    all.append(&mut own);
    all
}

/// The skews of clocks among some entries.
pub(crate) fn skews_in(entries: &[Entry]) -> Vec<Fault> {
    let skews = entries.iter().filter(|entry| matches!(entry.start, Start::Boot));
    let skews: Vec<_> = skews.map(|entry| entry.fault.clone()).collect();
    assert!(skews.iter().all(|fault| fault.kind == Kind::ClockSkew), "no other fault precedes the start");
    skews
}

/// The number of all faults in gaps. The others count from 1.
pub(crate) const GAP_FAULT: u64 = 0;

#[cfg(test)]
mod tests {
    use ovid_search::Numbers;

    use super::crash_point::CrashPoint;
    use super::*;

    fn system() -> System {
        let source = "faults = ['kill', 'clock-skew']\n[servers]\ncount = 3\nrun = 'a'\n[test]\nrun = 'b'";
        System::parse(source, "".as_ref()).unwrap()
    }

    /// A seed that plans both kinds.
    fn case(system: &System) -> Case {
        let case = |seed| Case { seed, time_limit_s: 20, ..Case::default() };
        let has_both =
            |case: &Case| skews_in(&entries_of(system, case)).len() == 1 && numbers(system, case).len() > 2;
        (1..100).map(case).find(has_both).unwrap()
    }

    fn numbers(system: &System, case: &Case) -> Vec<u64> {
        entries_of(system, case).iter().map(|it| it.fault.number).collect()
    }

    #[test]
    fn a_fault_in_a_gap_joins_the_plan_and_can_be_left_out_by_its_number() {
        let system = system();
        let mut case = case(&system);
        let planned = numbers(&system, &case);
        case.schedule.entries.extend("5:kill:0:1f".parse::<CrashPoint>().unwrap().entry(&system));
        assert_eq!(numbers(&system, &case), [&planned[..], &[GAP_FAULT]].concat());
        case.selection.faults = Some(Numbers::of(&[2]));
        assert_eq!(numbers(&system, &case), [2]);
    }

    #[test]
    fn exact_faults_replace_the_plan_except_for_its_skews() {
        let system = system();
        let mut case = case(&system);
        let flags = ["kill,n2,at=2", "kill,n1,at=1"].map(str::to_owned);
        case.schedule.entries = exact::read_all(&system, case.seed, &flags).unwrap();
        let entries = entries_of(&system, &case);
        let faults: Vec<_> = entries.iter().map(|it| (it.fault.number, it.fault.kind)).collect();
        assert_eq!(faults, [(1, Kind::ClockSkew), (2, Kind::Kill), (3, Kind::Kill)]);
        assert_eq!(entries[1].fault.victims, [1]);
    }
}
