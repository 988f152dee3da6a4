//! Waits for a gap that the [sweep](crate::search::sweep) has chosen.

use ovid_agent::rng::Rng;
use ovid_cluster::Fault;

use super::{Due, Injector};
use crate::schedule::gap_faults::{self, Targets};
use crate::schedule::watchers::gaps::WantedGap;

impl Injector<'_> {
    /// Gives the fault its victims. Returns `None` if the gap does not come, or if the fault cannot hit its
    /// host.
    pub(super) async fn await_gap(&self, fault: &Fault, wanted: WantedGap) -> Option<Due> {
        let has_come = |_: &mut _| self.watchers().survey.as_ref().is_some_and(|it| it.reached.is_some());
        self.wait(self.limit, has_come).await;
        let (gap, mut moment) = self.watchers().survey.as_mut()?.reached.take()?;
        let (system, mut fault) = (self.system, fault.clone());
        if wanted.id.is_none() {
            fault.kind = system.server(moment.host).crashes().next()?;
            moment.withheld = 0;
        }
        let (targets, mut rng) = (Targets::new(system, self.seed), Rng::new(self.seed ^ wanted.from_ns));
        let mut fault = gap_faults::aimed(fault, (system, &targets), (&gap, &moment), &mut rng)?;
        self.order_restarts(&mut fault);
        self.state.has_ended_plan.set(true);
        let engine = self.cluster().engine.clone();
        // The run with the next gap continues from here.
        if let Err(error) = engine.save() {
            log::debug!("systems: cannot save the run at a gap why={error}");
        }
        self.log().work_at_point = Some(engine.call((), |engine| ovid_search::work_of(engine)));
        Some(Due::now(fault))
    }
}
