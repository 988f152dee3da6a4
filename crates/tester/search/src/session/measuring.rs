//! Measures which lines the seeds reach. No other run counts, so shrinking and reruns add nothing.
//!
//! **Invariant.** A failure that only measuring causes is not reported.

use ovid_agent::text::print_note;
use ovid_engine::{Coverage, CoveredLine};

use super::divergence::agree;
use super::{Mode, Recorded, Session};
use crate::case::Case;
use crate::lock;
use crate::progress::progress_bar;
use crate::subject::Subject;

/// Which programs a search measures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Measured {
    #[default]
    None,
    /// Those for which it costs next to nothing.
    Compiled,
    All,
}

/// What some seeds have reached.
#[derive(Default)]
pub struct Reached {
    /// Their runs are numbered by their seeds' distances from the first seed.
    pub lines: Vec<CoveredLine>,
    pub omissions: Vec<&'static str>,
}

/// The measurement of a search.
#[derive(Clone)]
pub(super) struct Measurement {
    coverage: Coverage,
    first_seed: u64,
}

impl Measurement {
    fn new(measured: Measured, first_seed: u64) -> Option<Self> {
        (measured != Measured::None)
            .then(|| Self { coverage: Coverage::new(measured == Measured::All), first_seed })
    }

    pub(super) fn during<T>(&self, seed: u64, work: impl FnOnce() -> T) -> T {
        self.coverage.measure(seed.wrapping_sub(self.first_seed), work)
    }

    fn result(&self, last_seed: u64) -> Reached {
        let lines = self.coverage.lines(last_seed.wrapping_sub(self.first_seed));
        Reached { lines, omissions: self.coverage.omissions() }
    }
}

impl<S: Subject> Session<'_, S> {
    /// Runs a case once more, only to measure it.
    pub fn measure(&self, case: &Case<S::Schedule>) -> anyhow::Result<Reached> {
        Ok(self.run_measured(case, self.settings.measured)?.map_or_default(|(_, reached)| reached))
    }

    /// Runs a case with all its programs measured, whatever the settings say. `None` after an interruption.
    pub fn measure_all(&self, case: &Case<S::Schedule>) -> anyhow::Result<Option<(Recorded<S>, Reached)>> {
        self.run_measured(case, Measured::All)
    }

    pub(super) fn begin_measuring(&self, first_seed: u64) {
        let measurement = Measurement::new(self.settings.measured, first_seed);
        if measurement.is_some() {
            // The programs in these snapshots have no probes.
            self.forget_snapshots();
        }
        *lock(&self.measurement) = measurement;
    }

    pub(super) fn is_measuring(&self) -> bool {
        lock(&self.measurement).is_some()
    }

    /// Runs beyond the last seed may have begun, but do not count.
    pub(super) fn end_measuring(&self, last_seed: u64) -> Reached {
        match lock(&self.measurement).take() {
            Some(measurement) => measurement.result(last_seed),
            None if self.settings.measured == Measured::None => Reached::default(),
            None => Reached { lines: Vec::new(), omissions: vec![DISTURBED] },
        }
    }

    /// Whether a failed run of a search differs from two runs without probes that agree, as another with
    /// probes does too. `repeated` is the first of those two. If so, measuring ends, and the caller must
    /// discard the failed run.
    pub(super) fn blame_probes(
        &self,
        failed: &Recorded<S>,
        repeated: Option<&Recorded<S>>,
    ) -> anyhow::Result<bool> {
        let Some(plain) = repeated.filter(|it| self.is_measuring() && it.is_complete && !agree(failed, it))
        else {
            return Ok(false);
        };
        if self
            .run_measured(&failed.case, self.settings.measured)?
            .is_none_or(|(run, _)| !run.is_complete || agree(&run, plain))
            || !self.repeat(&failed.case)?.is_some_and(|third| agree(plain, &third))
        {
            return Ok(false);
        }
        lock(&self.measurement).take();
        self.forget_snapshots();
        print_note(&format!("Seed {} runs again. {DISTURBED}", failed.case.seed));
        Ok(true)
    }

    fn run_measured(
        &self,
        case: &Case<S::Schedule>,
        measured: Measured,
    ) -> anyhow::Result<Option<(Recorded<S>, Reached)>> {
        let measurement = Measurement::new(measured, case.seed).filter(|_| !self.is_stopped());
        let Some(measurement) = measurement else { return Ok(None) };
        let bar = progress_bar("measuring the seed's lines", 1, case.time_limit_s);
        let record = || self.record(case, Mode::FromStart, &bar, || true);
        let run = self.workers.install(|| measurement.during(case.seed, record))?;
        Ok(Some((run, measurement.result(case.seed))))
    }
}

const DISTURBED: &str =
    "No lines are measured, because that changes what the program does. It may read its own code.";
