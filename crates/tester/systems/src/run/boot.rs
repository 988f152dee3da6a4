//! Brings a system from nothing to the start of its load.

use ovid_cluster::hosts::CONTROL;
use ovid_engine::Randomness;
use ovid_search::{Reseed, Reseeded};

use super::{Tester, reuse};
use crate::run::machines;
use crate::run::starts;

impl Tester<'_> {
    /// Starts all servers, waits until they are ready, and runs the setups of the system and the test.
    pub(super) async fn boot(self) -> anyhow::Result<()> {
        let (system, seed) = (self.system, self.seed);
        let end = self.now() + system.progress_timeout;
        let has_start = starts::start_of(system, seed).is_some();
        if has_start {
            self.choose_machine();
        }
        self.cluster().set_pacer(starts::of_first_start(system, seed));
        self.start_servers().await?;
        if system.test.has_template {
            self.wait(end, |cluster| cluster.seen.is_set_up).await;
        }
        if let Some(setup) = &system.setup {
            self.set_up(CONTROL, setup).await?;
        }
        // The clients start only once too, unless they may need the setup of the test.
        if system.has_workload() && system.test.preparations(seed).is_empty() {
            self.start_clients().await?;
        }
        // What follows depends on the seed of the run.
        let engine = self.cluster().engine.clone();
        reuse::save(&engine);
        engine.call(seed, move |engine| engine.reseed(seed));
        self.reseed_one_kind();
        if !has_start {
            self.choose_machine();
        }
        self.cluster().set_pacer(starts::of_restarts(system, seed));
        self.prepare_test().await?;
        self.cluster().declare_ready()
    }

    fn reseed_one_kind(&self) {
        let (randomness, seed) = match self.reseed {
            Some(Reseed { choices: Reseeded::RandomBytes, seed }) => (Randomness::Bytes, seed),
            Some(Reseed { choices: Reseeded::Turns, seed }) => (Randomness::Turns, seed),
            _ => return,
        };
        self.cluster().engine.call((randomness, seed), move |engine| engine.reseed_only(randomness, seed));
    }

    fn choose_machine(&self) {
        let variation = self.machine.variation(self.system.layout.epoch_ns, &machines::zone(self.system));
        self.cluster().engine.call(variation, move |engine| engine.vary(variation));
    }
}
