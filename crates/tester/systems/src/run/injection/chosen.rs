//! The faults at the crash points that the [sweep](crate::sweep) has chosen. No planned fault follows them.

use std::cell::RefMut;
use std::cmp::Reverse;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_cluster::{FOREVER, Fault};
use ovid_search::CHOSEN_CRASH;

use crate::run::Tester;
use crate::shot::{Shot, Targets};
use crate::watchers::gaps::Survey;

impl Tester<'_> {
    pub(super) async fn inject_chosen(self, limit: Time) -> anyhow::Result<()> {
        let is_reached = || self.survey().reached.is_some();
        while !self.survey().targets.is_empty() || is_reached() {
            self.wait(FOREVER, |_| is_reached()).await;
            let Some((shot, mut fault)) = self.fault_at_point() else { return Ok(()) };
            self.begin_chosen(&fault);
            if shot.is_staggered() {
                self.order_restarts(&mut fault.victims);
                self.crash_staggered(&fault).await?;
            } else {
                self.inject(&fault, self.now() + Duration::from_micros(fault.duration_us), limit).await?;
            }
            self.wait(limit, |cluster| cluster.recovery().is_over() || is_reached()).await;
            self.wait(limit.min(self.now() + OBSERVATION), |_| is_reached()).await;
        }
        // A workload can end now, but the user's commands may notice a loss only at their end.
        if !self.system.has_test() {
            self.cluster().set_calm_until(FOREVER);
        }
        Ok(())
    }

    /// A chosen fault outlasts the load, since leases and tombstones expire without any request.
    pub(in crate::run) async fn await_end_of_chosen(&self) {
        self.wait(FOREVER, |it| it.active_faults().iter().all(|&(number, _)| number != CHOSEN_CRASH)).await;
    }

    /// A minority restarts late, with the server that has acknowledged the last write. It would repair the
    /// others.
    pub(super) fn order_restarts(&self, victims: &mut [u32]) {
        let witness = self.survey().last_to_acknowledge;
        victims.sort_by_key(|&id| (Some(id) == witness, Reverse(self.cluster().last_replacement(id))));
    }

    /// `None` if the file does not allow the fault that the point names.
    fn fault_at_point(&self) -> Option<(Shot, Fault)> {
        let (system, (point, gap, mut moment)) = (self.system, self.survey().reached.take()?);
        let (shot, duration_ms) = match &point.choice {
            Some(choice) => (Shot::named(system, &choice.name)?, choice.duration_ms),
            None => (Shot::crash_of_all(system, moment.host)?, 0),
        };
        if point.choice.is_none() {
            moment.withheld = 0;
        }
        let (targets, rng) = (&Targets::new(system, self.seed), &mut Rng::new(self.seed ^ point.at_ns));
        let duration = Duration::from_millis(duration_ms.into());
        Some((shot, shot.fault((system, targets), (&gap, &moment), duration, rng)?))
    }

    fn begin_chosen(&self, fault: &Fault) {
        let mut cluster = self.cluster();
        // The next point continues from here.
        if let Err(error) = cluster.engine.save() {
            log::debug!("systems: cannot save the run at a crash point why={error}");
        }
        self.log().work_at_point = Some(cluster.engine.call((), |engine| ovid_search::work_of(engine)));
        cluster.activate(fault);
    }

    fn survey(&self) -> RefMut<'_, Survey> {
        RefMut::map(self.watchers(), |it| it.survey.as_mut().expect("the run watches its gaps"))
    }
}

/// A workload ends this long after the first reply.
const OBSERVATION: Duration = Duration::from_secs(1);
