//! Runs only the [`Excerpt`](ovid_search::Excerpt) of a plain suite that an experiment on holds needs.
//!
//! Such experiments differ only in their last holds, or in their late lines. The engine learns of those just
//! before they matter, and is saved there, so the journal lets the next experiment continue from that
//! snapshot. The run ends when the test in question has its result.

use ovid_agent::time::Time;
use ovid_cluster::{FOREVER, News};
use ovid_engine::Preemption;
use ovid_search::Excerpt;

use super::Tester;
use super::suite::HostOutputs;

/// The moment from which experiments differ, and the settings that they have in common until then.
pub(super) fn common_start(excerpt: &Excerpt, own: Preemption) -> Option<(Time, Preemption)> {
    let mut common = own;
    (common.point, common.takes_stacks) = (None, false);
    if let Some(point) = own.point {
        return Some((Time::from_nanos(point.effective_from_ns()), common));
    }
    if let Some((_, at)) = excerpt.unlimited_until.filter(|&(count, _)| count <= own.count_max) {
        common.count_max = u64::MAX;
        return Some((at, common));
    }
    (common.lateness, common.count_max) = (None, 0);
    Some((Time::from_nanos(own.lateness?.effective_from_ns()), common))
}

impl Tester<'_> {
    /// `own` has the time from which the run differs from the other experiments, and its settings.
    pub(super) async fn run_excerpt(
        self,
        own: Option<(Time, Preemption)>,
        test: Option<String>,
    ) -> anyhow::Result<()> {
        if let Some((at, preemption)) = own {
            self.log().awaits_snapshot = true;
            self.sleep_until(at).await;
            let engine = self.cluster().engine.clone();
            if let Err(error) = engine.save() {
                log::debug!("systems: cannot save the suite why={error}");
            }
            self.log().work_at_point = Some(engine.call((), |engine| ovid_search::work_of(engine)));
            engine.call(preemption, move |engine| engine.amend_preemption(preemption));
            self.log().awaits_snapshot = false;
        }
        match test {
            Some(test) => self.end_after(&test).await,
            None => Ok(()),
        }
    }

    /// Runners print at least once for each test, so only output is an occasion to look at the results.
    async fn end_after(&self, test: &str) -> anyhow::Result<()> {
        self.wait(FOREVER, |_| self.log().running_part.is_some()).await;
        let (host, ..) = self.log().running_part.expect("the suite has begun");
        let first = self.cluster().writes(host);
        loop {
            // Each look reads everything again. Growing intervals keep the sum linear.
            let writes = self.cluster().writes(host);
            let next = writes + 1 + (writes - first) / 4;
            self.wait(FOREVER, |cluster| cluster.await_writes(host, next)).await;
            if self.end_if_past(test)? {
                return Ok(());
            }
        }
    }

    fn end_if_past(&self, test: &str) -> anyhow::Result<bool> {
        let suite = self.suite().expect("the test has a suite");
        let Some((host, place, began)) = self.log().running_part else { return Ok(false) };
        if !self.cluster().is_running(host) {
            return Ok(false);
        }
        self.cluster().engine.leave()?;
        let part = &suite.parts()[place];
        let reading = part.read_so_far(suite, &HostOutputs { cluster: &self.cluster(), host })?;
        let is_in_earlier_part = self.log().suite.tests().iter().any(|it| it.name == test);
        if !is_in_earlier_part && !reading.is_past(test) {
            return Ok(false);
        }
        let mut reading = reading.interrupted();
        self.date_failures(host, began, &mut reading);
        let failure = {
            let mut log = self.log();
            (log.running_part, log.is_partial) = (None, true);
            log.suite.add(suite, reading, None);
            log.suite.failure()
        };
        match failure {
            Some(failure) => self.refute((failure, None)),
            None => self.cluster().tell(News::Done),
        }
        Ok(true)
    }
}
