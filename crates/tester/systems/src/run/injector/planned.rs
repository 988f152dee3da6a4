//! Waits for the moment of a fault that a seed has [planned](crate::schedule::plan).

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_cluster::hosts::{self, CHECKER};
use ovid_cluster::{Fault, Kind, micros};

use super::{Due, Injector, STEPS_WAIT, is_over};
use crate::schedule::plan::{self, Window};
use crate::schedule::watchers::countdowns::Counted;

/// Turns the times of a plan into those of its run.
pub(super) struct Timetable {
    origin: Time,
    /// By how much the plan has moved to an earlier time, and to a later one.
    lead: Duration,
    lag: Duration,
    /// The time of the latest fault that has become due.
    last: Time,
    /// Whether a long one has.
    pub(super) has_long: bool,
}

impl Timetable {
    pub(super) fn new(origin: Time, lead: Duration) -> Self {
        Self { origin, lead, lag: Duration::ZERO, last: origin, has_long: false }
    }

    /// Postpones the further faults by the time that the latest one has taken.
    pub(super) fn continue_at(&mut self, now: Time) {
        self.lag += now.since(self.last);
    }

    fn time(&self, planned_us: u64) -> Time {
        self.origin + self.lag + Duration::from_micros(planned_us).saturating_sub(self.lead)
    }
}

impl Injector<'_> {
    /// Computing takes no virtual time, so a suite may be over within milliseconds. All faults therefore come
    /// earlier once it has sent some number of messages. Returns by how much.
    pub(super) async fn await_busy_suite(&self, rng: &mut Rng) -> Duration {
        let drivers = (CHECKER + 1..).zip(self.system.test.drivers(self.seed));
        let suites: Vec<_> = drivers.filter(|(_, driver)| driver.is_suite()).map(|(host, _)| host).collect();
        let Some(&host) = rng.pick(&suites) else { return Duration::ZERO };
        let first = self.origin + plan::first_time(self.system, self.seed);
        let most = 1 << rng.between(3..=10);
        self.count_down(0, (host, rng.between(1..=most), Counted::Activity), first.min(self.limit)).await;
        first.since(self.now().min(first))
    }

    /// Waits until the fault may begin at a rare moment.
    pub(super) async fn await_window(
        &self,
        fault: Fault,
        window: Window,
        timetable: &mut Timetable,
    ) -> Option<Due> {
        let at = timetable.time(window.at_us);
        if !timetable.lag.is_zero() && at >= self.limit || self.is_plan_over() {
            return None;
        }
        self.wait(timetable.time(window.from_us), is_over).await;
        if self.is_plan_over() || at.max(self.now()) < self.cluster().calm_until() {
            return None;
        }
        timetable.last = at;
        timetable.has_long |= fault.is_long;
        Some(Due { fault, planned_at: Some((at, window)) })
    }

    /// Returns whether the fault should begin now. If it is late, it gets shorter, because its planned end
    /// comes before the next fault of its kind.
    pub(super) async fn await_moment(&self, fault: &mut Fault, at: Time, window: Window) -> bool {
        let deadline = at.min(self.limit);
        if !self.await_rest(fault, deadline).await {
            return false;
        }
        let is_aimed = self.now() < at && self.await_rare_moment(fault, window, deadline).await;
        let end = at.min(self.now()) + fault.duration();
        if fault.kind.is_crash() || fault.kind.hits_clients() {
            self.await_crash_point(fault, window, is_aimed).await;
        }
        // An idle client makes its pause wait for seconds, after which nothing would be left of it.
        if fault.kind != Kind::ClientPause || fault.is_long {
            fault.duration_us = micros(end.since(self.now()));
        }
        (is_aimed || at < self.limit) && !self.state.has_ended_plan.get()
    }

    fn is_plan_over(&self) -> bool {
        self.state.has_ended_plan.get() || is_over(&mut self.cluster())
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
    async fn await_rare_moment(&self, fault: &Fault, window: Window, deadline: Time) -> bool {
        let number = fault.number;
        if let Some(aim) = &mut self.watchers().aim {
            aim.arm(fault);
        }
        let is_armed = || self.watchers().aim.as_ref().is_some_and(|aim| aim.is_armed(number));
        self.wait(deadline, |cluster| !is_armed() || is_over(cluster)).await;
        let has_come = self.watchers().aim.as_mut().is_some_and(|aim| !aim.disarm(number));
        if has_come && window.steps % 2 == 1 {
            let steps = (fault.victims[0], 1 + window.steps / 4, Counted::Activity);
            self.count_down(number, steps, deadline.min(self.now() + STEPS_WAIT)).await;
        }
        has_come
    }

    /// A missing sync shows right after a message or before a write. A snapshot or a compaction is most
    /// fragile while it replaces files, so half of the crashes of a server that has done that lately wait for
    /// the next. The others follow at once if they are aimed.
    async fn await_crash_point(&self, fault: &Fault, window: Window, is_aimed: bool) {
        let (host, now) = (fault.victims[0], self.now());
        let replaces_files =
            self.cluster().last_replacement(host).is_some_and(|at| now.since(at) < RARE_WAIT);
        let (counted, steps, wait, delay_us) = match window.after_disk_us {
            _ if replaces_files && fault.seed.is_multiple_of(2) => {
                let delay_us = if window.steps.is_multiple_of(3) {
                    0
                } else {
                    1 << Rng::new(fault.seed).between(6..=15)
                };
                (Counted::Replacement, window.steps % 2, RARE_WAIT, delay_us)
            }
            _ if is_aimed => return,
            _ if !hosts::is_server(host) => (Counted::Activity, window.steps, RARE_WAIT, 0),
            Some(delay_us) => (Counted::Disk, window.steps, SERVER_WAIT, delay_us),
            None => (Counted::Activity, window.steps, SERVER_WAIT, 0),
        };
        self.count_down(fault.number, (host, steps + 1, counted), self.limit.min(now + wait)).await;
        self.sleep_until(self.limit.min(self.now() + Duration::from_micros(delay_us))).await;
    }
}

/// How long a fault waits for an idle victim.
const SERVER_WAIT: Duration = Duration::from_secs(1);
/// How long a crash waits for an idle client, or for the next replacement of a file.
const RARE_WAIT: Duration = Duration::from_secs(5);
