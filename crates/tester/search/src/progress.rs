//! Shows the progress of long work, and reads the real clock for it.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use ovid_agent::text::print_note;
use ovid_agent::time::Time;
use ovid_engine::{Costs, Engine, Work, coarse_now};
use rustix::time::{ClockId, clock_gettime};

use crate::process::{is_time_up, note_last_position};

/// Prints the table of `--costs`.
pub fn print_costs() {
    print_note(&Costs::so_far().to_string());
}

/// Shows progress in lines where there is no terminal for a bar, as in the log of a CI job.
pub(crate) struct ProgressLog {
    next: Mutex<Duration>,
}

impl ProgressLog {
    pub(crate) fn new() -> Self {
        Self { next: Mutex::new(coarse_now() + LOG_INTERVAL) }
    }

    /// Writes a line about a run that is at the virtual time `now`, unless the last line is recent.
    pub(crate) fn write(&self, bar: &ProgressBar, seed: u64, now: Time, began: Duration) {
        let (mut next, real) = (self.next.lock().unwrap_or_else(PoisonError::into_inner), coarse_now());
        if real < *next {
            return;
        }
        *next = real + LOG_INTERVAL;
        let (reached, took) = (now.since(Time::ZERO), real.saturating_sub(began));
        print_note(&format!(
            "{}{}: seed {seed} is at {:.1} virtual seconds after {} s",
            bar.message(),
            bar.prefix(),
            reached.as_secs_f64(),
            took.as_secs()
        ));
    }
}

/// Explains why a run is slow, unless another run of its session has been explained.
#[derive(Clone)]
pub struct Pace {
    bar: ProgressBar,
    seed: u64,
    has_explained: Arc<AtomicBool>,
    stop: Arc<AtomicBool>,
    /// The CPU time of the tracer's thread when the run began.
    tracer_time: Duration,
    /// The real time at which the CPU times are next worth reading.
    next_review: Cell<Duration>,
}

impl Pace {
    /// Call this on the thread that is about to do the run.
    pub(crate) fn new(
        bar: &ProgressBar,
        seed: u64,
        has_explained: &Arc<AtomicBool>,
        stop: &Arc<AtomicBool>,
    ) -> Self {
        Self {
            bar: bar.clone(),
            seed,
            has_explained: Arc::clone(has_explained),
            stop: Arc::clone(stop),
            tracer_time: thread_time(),
            next_review: Cell::new(coarse_now() + SLOW_CPU_TIME),
        }
    }

    /// Call this between two steps. `name` gives those of the hosts. The run is not affected.
    pub fn check(&self, engine: &mut Engine, name: impl Fn(u32) -> String) {
        let reached = engine.now().since(Time::ZERO);
        if is_time_up() && !self.stop.load(Ordering::Relaxed) {
            let heading =
                format!("Seed {} had reached {:.1} virtual seconds.", self.seed, reached.as_secs_f64());
            note_last_position([vec![heading], engine.describe_busiest(name)].concat().join("\n"));
            // This kills a thread that computes, so it must come after the stacks.
            self.stop.store(true, Ordering::Relaxed);
            return;
        }
        if let Some(text) = describe_wrapper().filter(|_| !self.has_explained.swap(true, Ordering::Relaxed)) {
            return self.bar.suspend(|| print_note(&text));
        }
        if coarse_now() < self.next_review.get() {
            return;
        }
        self.next_review.set(coarse_now() + Duration::from_secs(1));
        // The real time also depends on the machine's other work.
        let (tracing, programs) = (thread_time().saturating_sub(self.tracer_time), engine.cpu_time());
        let used = tracing + programs;
        if used < SLOW_CPU_TIME.max(reached * 4) || self.has_explained.swap(true, Ordering::Relaxed) {
            return;
        }
        // A stop costs the program about as much as the tracer.
        let reason = match Costs::so_far().commonest_call() {
            Some(call) if programs < 3 * tracing => format!("mostly for system calls such as `{call}`"),
            _ => "because computing takes no virtual time".to_owned(),
        };
        let heading = format!(
            "Seed {} has used {} s of CPU time for {:.1} virtual seconds, {reason}.",
            self.seed,
            used.as_secs(),
            reached.as_secs_f64(),
        );
        let text = [vec![heading], engine.describe_busiest(name)].concat().join("\n");
        self.bar.suspend(|| print_note(&text));
    }
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The script of a version manager, such as pyenv's, runs a dozen programs each time before Python starts.
fn describe_wrapper() -> Option<String> {
    let starts = Some(Work::Wrapper.total()).filter(|&it| it >= WRAPPER_STARTS_MIN)?;
    let programs = Some(Work::Execution.total()).filter(|&it| it >= starts * PROGRAMS_PER_WRAPPER_MIN)?;
    Some(format!(
        "Much of the time may go to starting Python: `python3` is a script here, such as pyenv's. The runs have \
         started it {starts} times, and {programs} programs in all. To avoid that, put Python's own folder first \
         on PATH."
    ))
}

/// A bar that counts the virtual seconds of `runs` runs. It disappears when it is dropped.
pub fn progress_bar(task: &'static str, runs: usize, time_limit_s: u64) -> ProgressBar {
    let length = time_limit_s.saturating_mul(runs as u64);
    let template = if runs == 0 {
        "{spinner} {msg}"
    } else {
        "{spinner} {msg}{prefix} {bar:30} {pos} of {len} virtual seconds, {eta} left"
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr_with_hz(4));
    let bar = bar.with_style(style).with_message(task).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(250));
    bar
}

pub fn is_past(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| deadline <= real_now())
}

/// Between the steps of a run, use [`coarse_now`] instead.
#[expect(clippy::disallowed_methods, reason = "--budget is in real time")]
pub fn real_now() -> Instant {
    Instant::now()
}

const LOG_INTERVAL: Duration = Duration::from_secs(10);
const SLOW_CPU_TIME: Duration = Duration::from_secs(10);
const WRAPPER_STARTS_MIN: u64 = 20;
const PROGRAMS_PER_WRAPPER_MIN: u64 = 5;
