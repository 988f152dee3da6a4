//! Waits for the exact moments of an experiment: those of its faults, of its new seed and of its probes.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_cluster::{Fault, News};
use ovid_engine::{Position, Probe};

use super::{Due, Injector, is_over};

impl Injector<'_> {
    pub(super) async fn await_position(&self, fault: Fault, position: Position) -> Option<Due> {
        if position.at > self.limit {
            return None;
        }
        self.wait(position.at, is_over).await;
        self.watchers().awaits_step = true;
        let has_come = |_: &mut _| position.steps == 0 || self.watchers().position >= position;
        self.wait(position.at + Duration::from_micros(1), has_come).await;
        self.watchers().awaits_step = false;
        Some(Due::now(fault))
    }

    pub(super) async fn reseed(self, at: Time, seed: u64) -> anyhow::Result<()> {
        self.sleep_until(at).await;
        self.cluster().engine.call(seed, move |engine| engine.reseed(seed));
        Ok(())
    }

    /// They are set late, so that the run can continue from a late snapshot.
    pub(super) async fn probe(self, probes: Vec<Probe>) -> anyhow::Result<()> {
        let times = || probes.iter().map(|it| it.step.at);
        let Some((first, last)) = times().min().zip(times().max()) else { return Ok(()) };
        self.sleep_until(first).await;
        self.cluster().engine.call(probes.clone(), move |engine| engine.set_probes(&probes));
        self.sleep_until(last + Duration::from_micros(1)).await;
        let stacks = self.cluster().engine.call((), ovid_engine::Engine::take_probes);
        if let Some(calls) = &mut self.watchers().calls {
            calls.stacks = stacks;
        }
        self.cluster().tell(News::Abandoned(None));
        Ok(())
    }
}
