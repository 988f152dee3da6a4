//! Carries out a [schedule](crate::schedule).
//!
//! Each kind of start condition has a module that only waits: [`planned`], [`gap`], [`exact`] and
//! [`trigger`]. The planned faults wait side by side, and the other entries one after another. Whatever its
//! condition, a fault then follows the same rules:
//!
//! - It does not begin while the test asks for calm, or once the load is over.
//! - Faults of different kinds overlap. One whose kind is in effect waits for the end of that.
//! - A custom fault and a loss of data are too rare to miss, so they wait until their victim serves.
//! - It lasts no longer than the file allows, and ends at the time limit unless it is long.

mod exact;
mod gap;
mod planned;
mod trigger;

use std::cell::Cell;
use std::cmp::Reverse;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_cluster::{Cluster, FOREVER, Fault, Kind, micros};
use ovid_search::{Reseed, Reseeded};

use self::planned::Timetable;
use self::trigger::Round;
use super::Tester;
use crate::schedule::plan::Window;
use crate::schedule::watchers::aim::Aim;
use crate::schedule::watchers::countdowns::{Countdown, Counted};
use crate::schedule::watchers::gaps::Survey;
use crate::schedule::watchers::trail::Trail;
use crate::schedule::{Case, Entry, GAP_FAULT, Start, attempt, skews_in};

#[derive(Clone)]
struct Injector<'a> {
    tester: Tester<'a>,
    /// The start of the load, and the end of the time for faults.
    origin: Time,
    limit: Time,
    state: Rc<State>,
}

#[derive(Default)]
struct State {
    /// The number of faults that are due, and have neither begun nor been dropped.
    waiting: Cell<usize>,
    /// Whether a fault has begun in a gap. No planned fault follows it.
    has_ended_plan: Cell<bool>,
}

impl Tester<'_> {
    /// Call this when the load begins. It injects the `entries` of the case, and then waits until the servers
    /// are ready again. `is_one_of_many` says that the run is neither shown nor saved as it is.
    pub(super) async fn inject_all(
        self,
        case: Case,
        entries: Vec<Entry>,
        is_one_of_many: bool,
    ) -> anyhow::Result<()> {
        let (origin, limit) = (self.now(), self.now() + self.time_limit);
        let injector = Injector { tester: self.clone(), origin, limit, state: Rc::default() };
        injector.begin_watching(&case, &entries, is_one_of_many);
        if let Some(probes) = case.schedule.probes.clone() {
            self.spawn(injector.clone().probe(probes));
        }
        if let Some(Reseed { choices: Reseeded::Since(at), seed }) = case.reseed {
            self.spawn(injector.clone().reseed(at, seed));
        }
        let (planned, mut others): (Vec<_>, Vec<_>) = entries.into_iter().partition(Entry::is_planned);
        others.retain(|entry| !matches!(entry.start, Start::Boot));
        let has_plan = case.schedule.attempt.is_none() && !others.iter().any(Entry::is_exact);
        if !others.is_empty() {
            let ends_load = case.schedule.attempt.as_ref().is_some_and(|it| it.ends_early);
            self.spawn(injector.clone().follow_and_end(others, ends_load));
        }
        let mut rng = Rng::new(self.seed ^ 1 << 61);
        let lead = if has_plan { injector.await_busy_suite(&mut rng).await } else { Duration::ZERO };
        // Also if no fault is selected, so that the attempts at shrinking begin alike.
        if !self.system.faults().is_empty() {
            self.watchers().aim = Some(Aim::new(self.now(), self.system.fault_interval, rng));
        }
        injector.follow(planned, lead).await?;
        self.wait(limit, is_over).await;
        self.watchers().end_time_for_faults();
        self.wait(FOREVER, |_| injector.state.waiting.get() == 0).await;
        self.await_end_of_long_faults().await;
        self.heal().await
    }

    /// A custom fault may need the end of all faults to end itself, so this does not wait beyond the plan.
    pub(super) async fn await_end_of_long_faults(&self) {
        let end = self.cluster().end_of_long_faults().unwrap_or(Time::ZERO);
        self.wait(end, |cluster| cluster.end_of_long_faults().is_none()).await;
    }

    /// A fault in a gap outlasts the load, since leases and tombstones expire without any request.
    pub(super) async fn await_end_of_gap_faults(&self) {
        self.wait(FOREVER, |it| it.active_faults().iter().all(|&(number, _)| number != GAP_FAULT)).await;
    }
}

impl Injector<'_> {
    fn begin_watching(&self, case: &Case, entries: &[Entry], is_one_of_many: bool) {
        let (system, mut watchers) = (self.system, self.watchers());
        let is_attempt = case.schedule.attempt.is_some();
        // A failure always gets a run of its own before it is explained or saved.
        if is_attempt || !is_one_of_many {
            let trail =
                watchers.trail.insert(Trail::new(system.redaction.clone(), attempt::watches(entries)));
            trail.fired.extend(skews_in(entries).iter().map(|skew| skew.number));
        }
        if case.schedule.probes.is_some() || watchers.trail.is_some() && !system.faults().is_empty() {
            watchers.calls.get_or_insert_default().is_whole = case.schedule.probes.is_some();
        }
        let wanted: Vec<_> = entries.iter().filter_map(Entry::gap).collect();
        if system.is_swept || !wanted.is_empty() {
            watchers.survey = Some(Survey::new(system, self.seed, self.origin, &wanted));
        }
    }

    /// Waits until each entry is due, and lets a task of its own carry it out. The planned times come earlier
    /// by `lead`.
    async fn follow(&self, entries: Vec<Entry>, lead: Duration) -> anyhow::Result<()> {
        let (mut timetable, mut round) = (Timetable::new(self.origin, lead), Round::default());
        for entry in entries {
            let due = match &entry.start {
                Start::Boot => unreachable!("the servers have started"),
                Start::Planned(window) => {
                    self.await_window(entry.fault.clone(), *window, &mut timetable).await
                }
                Start::Gap(wanted) => self.await_gap(&entry.fault, *wanted).await,
                Start::Exact(position) => self.await_position(entry.fault.clone(), *position).await,
                Start::Trigger(_) => self.await_cue(entry.clone(), &mut round).await,
            };
            let Some(due) = due else { continue };
            let number = due.fault.number;
            self.cluster().activate(&due.fault);
            self.state.waiting.update(|count| count + 1);
            self.spawn(self.clone().carry_out(due));
            // Without a load, only this shows which fault the system has not survived.
            if self.system.only_probes() && (entry.is_exact() || entry.is_planned() && !timetable.has_long) {
                self.wait(self.limit, |cluster| cluster.active_faults().is_empty()).await;
                if self.now() < self.limit {
                    self.confirm_recovery(number).await?;
                }
                timetable.continue_at(self.now());
            }
        }
        Ok(())
    }

    /// Follows the entries that are not planned, and then ends the load if it has shown all that it can.
    async fn follow_and_end(self, entries: Vec<Entry>, ends_load: bool) -> anyhow::Result<()> {
        self.follow(entries, Duration::ZERO).await?;
        if ends_load {
            self.wait(self.limit, |cluster| cluster.active_faults().is_empty()).await;
        // The user's commands may notice a loss only at their end, but a workload does so at once.
        } else if self.state.has_ended_plan.get() && !self.system.has_test() {
            self.await_end_of_gap_faults().await;
            self.wait(self.limit, |cluster| cluster.recovery().is_over()).await;
            self.sleep_until(self.limit.min(self.now() + OBSERVATION)).await;
        } else {
            return Ok(());
        }
        if self.now() < self.limit {
            self.cluster().set_calm_until(FOREVER);
        }
        Ok(())
    }

    async fn carry_out(self, Due { mut fault, planned_at }: Due) -> anyhow::Result<()> {
        let has_moment = match planned_at {
            Some((at, window)) => self.await_moment(&mut fault, at, window).await,
            None => true,
        };
        let is_admitted = has_moment && self.admit(&fault).await;
        self.state.waiting.update(|count| count - 1);
        if !is_admitted {
            self.cluster().deactivate(&fault);
            return Ok(());
        }
        fault.duration_us = fault.duration_us.min(micros(self.system.longest_fault));
        let end = self.now() + fault.duration();
        self.inject(&fault, if fault.is_long { end } else { end.min(self.limit) }, self.limit).await
    }

    /// Waits until a fault may begin. Returns whether it still should.
    async fn admit(&self, fault: &Fault) -> bool {
        let must_hit = matches!(fault.kind, Kind::Custom(_)) || fault.kind.destroys_data();
        let is_ready = |cluster: &mut Cluster<'_>| {
            !cluster.is_in_effect(fault.kind) && (!must_hit || cluster.is_serving(fault.victims[0]))
        };
        self.wait(self.limit, is_ready).await;
        let mut cluster = self.cluster();
        is_ready(&mut cluster) && !cluster.is_calm() && !cluster.is_healed()
    }

    /// Lets the fault with this number wait until a host has taken some steps.
    async fn count_down(&self, number: u64, (host, steps, counted): (u32, u64, Counted), deadline: Time) {
        self.watchers().countdowns.begin(number, Countdown { host, steps, counted });
        self.wait(deadline, |cluster| self.watchers().countdowns.is_over(number) || cluster.is_calm()).await;
        self.watchers().countdowns.end(number);
    }

    /// Makes the server that has acknowledged the last write restart late. It would repair the others.
    fn order_restarts(&self, fault: &mut Fault) {
        if fault.is_staggered {
            let witness = self.watchers().last_to_acknowledge;
            let key = |&id: &u32| (Some(id) == witness, Reverse(self.cluster().last_replacement(id)));
            fault.victims.sort_by_key(key);
        }
    }
}

/// A fault whose turn has come.
struct Due {
    fault: Fault,
    /// A planned one still looks for its moment, up to about this time.
    planned_at: Option<(Time, Window)>,
}

impl Due {
    fn now(fault: Fault) -> Self {
        Self { fault, planned_at: None }
    }
}

impl<'a> Deref for Injector<'a> {
    type Target = Tester<'a>;

    fn deref(&self) -> &Tester<'a> {
        &self.tester
    }
}

/// Whether the run takes no more faults.
fn is_over(cluster: &mut Cluster<'_>) -> bool {
    cluster.calm_until() == FOREVER
}

/// How long a fault waits for further steps after a rare moment or a trigger.
const STEPS_WAIT: Duration = Duration::from_millis(50);
/// After a fault in a gap, a workload ends this long after its first reply.
const OBSERVATION: Duration = Duration::from_secs(1);
