//! The tasks that decide when the planned faults begin and end. Faults of different kinds overlap, and all
//! but a long one end by the time limit.

mod chosen;
mod exact;
mod triggered;

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_cluster::hosts::{self, CHECKER};
use ovid_cluster::{Cluster, FOREVER, Fault, Kind};
use ovid_search::{CrashPoint, Exact};

use super::Tester;
use crate::attempt::Attempt;
use crate::exact::ExactFault;
use crate::watchers::aim::Aim;
use crate::watchers::countdowns::{Countdown, Counted};
use crate::watchers::gaps::Survey;
use crate::watchers::trail::Trail;

/// The faults of a run that its selection keeps.
pub(super) struct Schedule {
    pub(super) faults: Vec<Fault>,
    /// The time of the first fault, whether or not that is kept.
    pub(super) first_us: u64,
    pub(super) time_limit: Duration,
    pub(super) crash_points: Vec<CrashPoint>,
    /// Replaces the planned faults, other than skewed clocks.
    pub(super) attempt: Option<Arc<Attempt>>,
    /// Its faults also replace the planned ones.
    pub(super) exact: (Exact, Vec<ExactFault>),
    /// Whether the run only looks for a failure, and is not shown if it has none.
    pub(super) is_one_of_many: bool,
}

/// The number and the kind of a fault that may outlast the time limit, and its end.
type LongFault = ((u64, Kind), Time);

impl Tester<'_> {
    /// Injects the other faults, and then waits until the servers are ready again.
    pub(super) async fn inject_all(self, schedule: Schedule) -> anyhow::Result<()> {
        let limit = self.now() + schedule.time_limit;
        self.begin_experiment(&schedule.exact.0);
        let long = match schedule.attempt.clone() {
            Some(attempt) => self.follow_triggers(&attempt, limit).await,
            None => self.follow_plan(schedule, limit).await?,
        };
        self.wait(limit, is_over).await;
        self.watchers().end_time_for_faults();
        self.await_end_of_chosen().await;
        if let Some((fault, end)) = long {
            self.wait(end, |cluster| is_over(cluster) || !cluster.active_faults().contains(&fault)).await;
        }
        self.heal().await
    }

    async fn follow_plan(&self, schedule: Schedule, limit: Time) -> anyhow::Result<Option<LongFault>> {
        // A failure always gets a run of its own before it is saved.
        self.watchers().trail = (!schedule.is_one_of_many)
            .then(|| Trail::new(self.system.redaction.clone(), [].into_iter().collect()));
        if !schedule.is_one_of_many && !self.system.faults().is_empty() {
            self.watchers().calls.get_or_insert_default();
        }
        let (origin, first) = (self.now(), Duration::from_micros(schedule.first_us));
        let (mut long, mut lead, mut lag) = (None, Duration::ZERO, Duration::ZERO);
        let points = &schedule.crash_points;
        if self.system.is_swept || !points.is_empty() {
            self.watchers().survey = Some(Survey::new(self.system, self.seed, origin, points));
        }
        if !points.is_empty() {
            self.spawn(self.clone().inject_chosen(limit));
        }
        // Computing takes no virtual time, so a suite may be over within milliseconds. All faults therefore
        // come earlier once it has sent some number of messages.
        let (drivers, mut rng) = (self.system.test.drivers(self.seed), Rng::new(self.seed ^ 1 << 61));
        let suites: Vec<_> = (CHECKER + 1..).zip(drivers).filter(|(_, driver)| driver.is_suite()).collect();
        if let Some(&(host, _)) = rng.pick(&suites).filter(|_| schedule.exact.1.is_empty()) {
            let most = 1 << rng.between(3..=10);
            self.count_down(0, (host, rng.between(1..=most), Counted::Activity), origin + first).await;
            lead = (origin + first).since(self.now().min(origin + first));
        }
        // Also if no fault is selected, so that the attempts at shrinking begin alike.
        let has_faults = !self.system.faults().is_empty();
        let aim = Aim::new(self.now(), self.system.fault_interval, rng);
        self.watchers().aim = has_faults.then_some(aim);
        if !schedule.exact.1.is_empty() {
            return self.inject_exact(schedule.exact.1, limit).await.map(|()| None);
        }
        for fault in schedule.faults.into_iter().filter(|fault| fault.kind != Kind::ClockSkew) {
            let [start, due] = [fault.at_us - fault.gap_us, fault.at_us]
                .map(|at_us| origin + lag + Duration::from_micros(at_us).saturating_sub(lead));
            if !lag.is_zero() && due >= limit {
                break;
            }
            self.wait(start, is_over).await;
            if self.has_chosen_fault() {
                break;
            }
            if due.max(self.now()) < self.cluster().calm_until() {
                continue;
            }
            // The planned end comes before the next fault of this kind, even if this one starts late.
            let end = due + Duration::from_micros(fault.duration_us);
            long = long.or(fault.is_long.then_some(((fault.number, fault.kind), end)));
            let end = if fault.is_long { end } else { end.min(limit) };
            self.cluster().activate(&fault);
            let (number, is_checked) = (fault.number, self.system.only_probes() && long.is_none());
            self.spawn(self.clone().carry_out(fault, [due, end, limit]));
            if is_checked {
                self.wait(limit, |cluster| cluster.active_faults().is_empty()).await;
                if self.now() < limit {
                    self.confirm_recovery(number).await?;
                }
                lag += self.now().since(due);
            }
        }
        Ok(long)
    }

    async fn carry_out(self, fault: Fault, [due, end, limit]: [Time; 3]) -> anyhow::Result<()> {
        let is_rested = self.await_rest(&fault, due.min(limit)).await;
        let is_on_target =
            is_rested && self.now() < due && self.await_rare_moment(&fault, due.min(limit)).await;
        let end = end.min(self.now() + Duration::from_micros(fault.duration_us));
        let (planned, is_custom) = (self.now(), matches!(fault.kind, Kind::Custom(_)));
        let first = fault.victims[0];
        if is_custom || fault.kind.destroys_data() {
            // These are rare, so they must not miss. A custom fault also waits for the last one of its kind.
            let is_next = |it: &Cluster<'_>| {
                !it.active_faults().iter().any(|it| it.1 == fault.kind && it.0 < fault.number)
            };
            self.wait(limit, |cluster| is_next(cluster) && cluster.is_serving(first)).await;
        }
        if is_rested && (fault.kind.is_crash() || fault.kind.hits_clients()) {
            self.await_crash_point(&fault, is_on_target, limit).await;
        }
        let is_too_late = is_custom && self.now() >= limit || !is_on_target && due >= limit;
        if is_rested && !self.cluster().is_calm() && !is_too_late && !self.has_chosen_fault() {
            let keeps_duration = fault.kind == Kind::ClientPause && !fault.is_long;
            let end = if keeps_duration { limit.min(end + self.now().since(planned)) } else { end };
            return self.inject(&fault, end, limit).await;
        }
        self.cluster().deactivate(&fault);
        Ok(())
    }

    fn has_chosen_fault(&self) -> bool {
        self.log().work_at_point.is_some()
    }

    /// Lets the system [recover](ovid_cluster::Recovery) from the last fault and serve for a while. Returns
    /// whether that was over by the deadline. One seed in three does not wait, so that faults hit recoveries.
    async fn await_rest(&self, fault: &Fault, deadline: Time) -> bool {
        let is_rare = fault.is_long || fault.kind.destroys_data() || matches!(fault.kind, Kind::Custom(_));
        if is_rare || self.seed % 3 == 2 {
            return true;
        }
        loop {
            let (now, end) = (self.now(), self.cluster().recovery().rest_end());
            if now >= end.min(deadline) || is_over(&mut self.cluster()) {
                return now >= end;
            }
            self.wait(end.min(deadline), |it| it.recovery().rest_end() != end || is_over(it)).await;
        }
    }

    /// Waits for a rare moment, and half of the time for up to three more steps. Returns whether one came.
    async fn await_rare_moment(&self, fault: &Fault, deadline: Time) -> bool {
        let number = fault.number;
        if let Some(aim) = &mut self.watchers().aim {
            aim.arm(fault);
        }
        let is_armed = || self.watchers().aim.as_ref().is_some_and(|aim| aim.is_armed(number));
        self.wait(deadline, |cluster| !is_armed() || is_over(cluster)).await;
        let has_come = self.watchers().aim.as_mut().is_some_and(|aim| !aim.disarm(number));
        if has_come && fault.after % 2 == 1 {
            let steps = (fault.victims[0], 1 + fault.after / 4, Counted::Activity);
            self.count_down(number, steps, deadline.min(self.now() + AIM_WAIT)).await;
        }
        has_come
    }

    /// A missing sync shows right after a message or before a write. A snapshot or a compaction is most
    /// fragile while it replaces files, so half of the crashes of a server that has done that lately wait for
    /// the next. The others follow at once if they are on target.
    async fn await_crash_point(&self, fault: &Fault, is_on_target: bool, limit: Time) {
        let (host, now) = (fault.victims[0], self.now());
        let replaces_files =
            self.cluster().last_replacement(host).is_some_and(|at| now.since(at) < RARE_WAIT);
        let (trigger, steps, wait, delay_us) = match fault.after_disk_us {
            _ if replaces_files && fault.seed.is_multiple_of(2) => {
                let delay_us =
                    if fault.after.is_multiple_of(3) { 0 } else { 1 << Rng::new(fault.seed).between(6..=15) };
                (Counted::Replacement, fault.after % 2, RARE_WAIT, delay_us)
            }
            _ if is_on_target => return,
            _ if !hosts::is_server(host) => (Counted::Activity, fault.after, RARE_WAIT, 0),
            Some(delay_us) => (Counted::Disk, fault.after, SERVER_WAIT, delay_us),
            None => (Counted::Activity, fault.after, SERVER_WAIT, 0),
        };
        self.count_down(fault.number, (host, steps + 1, trigger), limit.min(now + wait)).await;
        self.sleep_until(limit.min(self.now() + Duration::from_micros(delay_us))).await;
    }

    /// Lets the fault with this number wait until a host has taken some steps.
    async fn count_down(&self, number: u64, (host, steps, counted): (u32, u64, Counted), deadline: Time) {
        self.watchers().countdowns.begin(number, Countdown { host, steps, counted });
        self.wait(deadline, |cluster| self.watchers().countdowns.is_over(number) || cluster.is_calm()).await;
        self.watchers().countdowns.end(number);
    }
}

/// Whether the run takes no more faults.
fn is_over(cluster: &mut Cluster<'_>) -> bool {
    cluster.calm_until() == FOREVER
}

/// How long a fault waits for an idle victim.
const SERVER_WAIT: Duration = Duration::from_secs(1);
/// How long it waits for further steps after a rare moment.
const AIM_WAIT: Duration = Duration::from_millis(50);
/// How long a crash waits for an idle client, or for the next replacement of a file.
const RARE_WAIT: Duration = Duration::from_secs(5);
