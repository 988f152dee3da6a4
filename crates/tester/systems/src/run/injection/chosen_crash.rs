//! The crash at a chosen [crash point](crate::watchers::crash_points), which is the last fault of its run.

use std::cmp::Reverse;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_cluster::{FOREVER, Fault, News, SECONDS_MAX};

use crate::faults;
use crate::run::Tester;

impl Tester<'_> {
    /// Crashes as many servers as the file allows, because a survivor would repair the others. For the same
    /// reason, a minority restarts later, with the server that has acknowledged the last write.
    pub(super) async fn crash_at(self, point: u64, may_end_early: bool) -> anyhow::Result<()> {
        let reached = || self.watchers().survey.as_ref()?.reached;
        self.wait(FOREVER, |_| reached().is_some()).await;
        let first = reached().expect("the wait has no deadline");
        let (system, mut rng) = (self.system, Rng::new(self.seed ^ point));
        let kinds: Vec<_> = system.server(first).crashes().collect();
        let kind = *rng.pick(&kinds).expect("only a server that may crash has crash points");
        let mut victims: Vec<_> =
            system.servers.iter().filter(|it| it.faults.contains(&kind)).map(|it| it.id).collect();
        rng.shuffle(&mut victims);
        victims.sort_by_key(|&id| id != first);
        victims.truncate(system.victims_max);
        self.order_restarts(&mut victims);
        let fault = faults::at_crash_point(kind, victims, system, &mut rng);
        self.begin_last_fault(&fault);
        self.crash_staggered(&fault).await?;
        // Without final checks, the commands themselves notice a loss, and most do so at once.
        if !system.has_final_checks() && rng.below(WHOLE_RUN_EVERY) > 0 {
            self.wait(FOREVER, |cluster| cluster.recovery().is_over()).await;
            self.sleep_until(self.now() + OBSERVATION).await;
            // A failure must be the same run as its replay, which does not end early.
            let is_served = !self.watchers().replies.is_doubtful();
            if may_end_early && is_served && !self.cluster().seen.sanitizers.is_failure() {
                self.cluster().tell(News::Done);
            }
        }
        Ok(())
    }

    pub(super) fn order_restarts(&self, victims: &mut [u32]) {
        let witness = self.watchers().survey.as_ref().and_then(|survey| survey.last_to_acknowledge);
        victims.sort_by_key(|&id| (Some(id) == witness, Reverse(self.cluster().last_replacement(id))));
    }

    fn begin_last_fault(&self, fault: &Fault) {
        let mut cluster = self.cluster();
        // The next point continues from here.
        if let Err(error) = cluster.engine.save() {
            log::debug!("systems: cannot save the run at a crash point why={error}");
        }
        // A workload can end now, but the user's checks may expect the whole load.
        let end_of_load = cluster.engine.now() + Duration::from_secs(SECONDS_MAX);
        cluster.set_calm_until(if self.system.has_test() { end_of_load } else { FOREVER });
        cluster.activate(fault);
    }
}

/// A run that ends early does so this long after the first reply.
const OBSERVATION: Duration = Duration::from_secs(1);
const WHOLE_RUN_EVERY: u64 = 8;
