//! One run of a system, which is the search's [`Subject`].
//!
//! Its seed chooses its [`machines`] and [`starts`]. It gets its cluster by [`reuse`], and goes through its
//! [`stages`]. The tasks of a [`Tester`] [`boot`] the system, drive the [`injector`] of faults, run the
//! test's [`commands`] and its [`suite`] within their [`timeouts`], and confirm its [`recovery`] from the
//! servers' [`answers`]. Only a system with clients also has a [`workload`]. The [`verdict`] is the same for
//! all. It rests on the run's [`evidence`], and may need [`control_runs`]. One command is the run's
//! [`replay`]. Experiments on a suite run only [`excerpts`] of it.

mod answers;
mod boot;
mod commands;
mod control_runs;
pub(crate) mod evidence;
mod excerpts;
mod injector;
pub(crate) mod machines;
mod recovery;
pub(crate) mod replay;
mod reuse;
mod stages;
pub(crate) mod starts;
mod suite;
mod timeouts;
mod verdict;
mod workload;

use std::cell::{RefCell, RefMut};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_cluster::Context;
use ovid_search::{Choices, Machine, Report, Reseed, Source, Subject, Visit};
use ovid_suites::{HangLimits, Suite};

pub(crate) use self::commands::COMMANDS;
use self::evidence::{Evidence, TestLog};
pub(crate) use self::verdict::review;
use crate::file::System;
use crate::schedule::Schedule;
use crate::schedule::watchers::Watchers;

pub(crate) type Session<'a> = ovid_search::Session<'a, &'a System>;
pub(crate) type Recording = ovid_search::Recording<Evidence, Schedule>;
pub(crate) type Explanation = ovid_search::Explanation<Evidence, Schedule>;
type Trial<'a> = ovid_search::Trial<'a, Schedule>;

/// A task's access to the cluster, and to what only the test knows.
#[derive(Clone)]
struct Tester<'a> {
    context: Context<'a>,
    system: &'a System,
    seed: u64,
    /// Every source of variation has a value in it.
    machine: Machine,
    time_limit: Duration,
    reseed: Option<Reseed>,
    visit: Option<Arc<Visit>>,
    control: Option<Control>,
    /// Set in the experiments that follow the seeds.
    hang_limits: Option<&'a HangLimits>,
    watchers: Rc<RefCell<Watchers>>,
    log: Rc<RefCell<TestLog>>,
    /// The system's suite, if this run has another order or choice of its tests.
    arranged: Option<Rc<Suite>>,
}

/// How a control run differs from its original.
#[derive(Clone)]
enum Control {
    WithoutFaults,
    /// The checks with these texts wait so long before their first try.
    Waiting(SortedMap<String, Duration>),
}

impl Subject for &System {
    type Evidence = Evidence;
    type Schedule = Schedule;

    fn choices(&self) -> Choices {
        System::choices(self)
    }

    fn report(&self, recording: &Recording) -> Report {
        review(self, recording).0
    }

    fn record(
        &self,
        trial: Trial<'_>,
        goes_on: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording> {
        control_runs::record(self, &trial, goes_on)
    }

    fn forget(&self) {
        reuse::forget();
    }
}

impl<'a> Tester<'a> {
    fn new(context: Context<'a>, system: &'a System, trial: &Trial<'_>, control: Option<Control>) -> Self {
        let watchers = Rc::<RefCell<Watchers>>::default();
        context.cluster().watch(watchers.clone());
        let (seed, time_limit) = (trial.case.seed, Duration::from_secs(trial.case.time_limit_s));
        let (machine, visit) = (machines::of(system, &trial.case), trial.visit.cloned());
        let shuffle = Some(machine.value(Source::Order)).filter(|&order| order != 0);
        let arranged =
            system.test.suite.as_ref().and_then(|it| it.arranged(shuffle, &trial.case.selection.tests));
        let (log, arranged) = (Rc::default(), arranged.map(Rc::new));
        let reseed = trial.case.reseed;
        let hang_limits = system.hang_limits.get().filter(|_| trial.has_successors);
        Self {
            context,
            system,
            seed,
            machine,
            time_limit,
            reseed,
            visit,
            control,
            hang_limits,
            watchers,
            log,
            arranged,
        }
    }

    fn suite(&self) -> Option<&Suite> {
        self.arranged.as_deref().or(self.system.test.suite.as_ref())
    }

    /// A task must not hold the result while it waits, or while it changes the cluster.
    fn watchers(&self) -> RefMut<'_, Watchers> {
        self.watchers.borrow_mut()
    }

    /// A task must not hold the result while it waits.
    fn log(&self) -> RefMut<'_, TestLog> {
        self.log.borrow_mut()
    }
}

impl<'a> Deref for Tester<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}
