//! Carries out what an experiment has [fixed](ovid_search::Exact): its faults, its new seed and its probes.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_cluster::{FOREVER, Kind, News};
use ovid_engine::{Position, Probe};
use ovid_search::{Exact, Reseed};

use super::is_over;
use crate::exact::{ExactFault, Synced};
use crate::run::Tester;
use crate::watchers::calls::Calls;

impl Tester<'_> {
    /// Call this when the load begins.
    pub(super) fn begin_experiment(&self, exact: &Exact) {
        if let Some(probes) = &exact.probes {
            self.watchers().calls = Some(Calls { is_whole: true, ..Calls::default() });
            self.spawn(self.clone().probe(probes.clone()));
        }
        if let Some(reseed) = exact.reseed {
            self.spawn(self.clone().reseed(reseed));
        }
    }

    /// As in a plan, faults of one kind never overlap.
    pub(super) async fn inject_exact(&self, faults: Vec<ExactFault>, limit: Time) -> anyhow::Result<()> {
        for exact in faults {
            let (number, kind) = (exact.fault.number, exact.fault.kind);
            self.await_position(exact.start.min(Position::new(limit))).await;
            self.wait(limit, |it| it.active_faults().iter().all(|&(_, other)| other != kind)).await;
            if exact.start.at > limit || self.cluster().is_calm() || self.has_active(kind) {
                continue;
            }
            self.cluster().activate(&exact.fault);
            self.spawn(self.clone().carry_out_exact(exact, limit));
            if self.system.only_probes() {
                self.wait(limit, |cluster| cluster.active_faults().is_empty()).await;
                if self.now() < limit {
                    self.confirm_recovery(number).await?;
                }
            }
        }
        self.wait(FOREVER, |cluster| cluster.active_faults().is_empty() || is_over(cluster)).await;
        Ok(())
    }

    async fn await_position(&self, position: Position) {
        self.wait(position.at, is_over).await;
        self.watchers().awaits_step = true;
        let has_come = |_: &mut _| position.steps == 0 || self.watchers().position >= position;
        self.wait(position.at + Duration::from_micros(1), has_come).await;
        self.watchers().awaits_step = false;
    }

    fn has_active(&self, kind: Kind) -> bool {
        self.cluster().active_faults().iter().any(|&(_, other)| other == kind)
    }

    async fn carry_out_exact(self, exact: ExactFault, limit: Time) -> anyhow::Result<()> {
        if exact.fault.kind == Kind::PowerLoss {
            let (victims, synced) = (exact.fault.victims.clone(), exact.synced.clone());
            let unsynced = self.cluster().engine.call((victims.clone(), synced.clone()), move |engine| {
                match &synced {
                    Synced::Everything => victims.iter().for_each(|&host| engine.sync(host)),
                    Synced::Files(files) => files.iter().for_each(|&file| engine.sync_file(victims[0], file)),
                }
                engine.unsynced_files(victims[0])
            });
            if let Some(calls) = &mut self.watchers().calls {
                calls.unsynced = unsynced;
            }
        }
        if exact.is_staggered {
            return self.crash_staggered(&exact.fault).await;
        }
        self.inject(&exact.fault, self.now() + exact.duration(), limit).await
    }

    async fn reseed(self, Reseed { at, seed }: Reseed) -> anyhow::Result<()> {
        self.sleep_until(at).await;
        self.cluster().engine.call(seed, move |engine| engine.reseed(seed));
        Ok(())
    }

    /// They are set late, so that the run can continue from a late snapshot.
    async fn probe(self, probes: Vec<Probe>) -> anyhow::Result<()> {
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
