//! Shows the progress of long work, and reads the real clock for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use ovid_agent::text::print_note;
use ovid_agent::time::Time;

use crate::lock;

/// Shows progress in lines where there is no terminal for a bar, as in the log of a CI job. It also explains
/// the first run that is slow.
pub(crate) struct ProgressLog {
    logs_progress: bool,
    next: Mutex<Instant>,
    has_explained: AtomicBool,
}

impl ProgressLog {
    pub(crate) fn new(logs_progress: bool) -> Self {
        Self {
            logs_progress,
            next: Mutex::new(real_now() + LOG_INTERVAL),
            has_explained: AtomicBool::new(false),
        }
    }

    /// Writes a line about a run that is at the virtual time `now`, unless the last line is recent.
    pub(crate) fn write(
        &self,
        bar: &ProgressBar,
        seed: u64,
        now: Time,
        began: Instant,
        busiest: &mut dyn FnMut() -> Vec<String>,
    ) {
        let real = real_now();
        let (reached, took) = (now.since(Time::ZERO), real - began);
        let line = || {
            let (task, reached) = (bar.message(), reached.as_secs_f64());
            format!("{task}: seed {seed} is at {reached:.1} virtual seconds after {} s", took.as_secs())
        };
        if took >= LOG_INTERVAL && reached * 4 < took && !self.has_explained.swap(true, Ordering::Relaxed) {
            let why = format!("{}. Computing, and waiting in loops, are slow in virtual time.", line());
            let text = [vec![why], busiest()].concat().join("\n");
            bar.suspend(|| print_note(&text));
            *lock(&self.next) = real + LOG_INTERVAL;
        } else if self.logs_progress && bar.is_hidden() {
            let mut next = lock(&self.next);
            if real >= *next {
                *next = real + LOG_INTERVAL;
                print_note(&line());
            }
        }
    }
}

/// A bar that counts the virtual seconds of `runs` runs. It disappears when it is dropped.
pub fn progress_bar(task: &'static str, runs: usize, time_limit_s: u64) -> ProgressBar {
    let length = time_limit_s.saturating_mul(runs as u64);
    let template = if runs == 0 {
        "{spinner} {msg}"
    } else {
        "{spinner} {msg} {bar:30} {pos} of {len} virtual seconds, {eta} left"
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr_with_hz(4));
    let bar = bar.with_style(style).with_message(task).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(250));
    bar
}

pub(crate) fn is_past(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| deadline <= real_now())
}

#[expect(clippy::disallowed_methods, reason = "progress and the limit on shrinking are in real time")]
pub fn real_now() -> Instant {
    Instant::now()
}

const LOG_INTERVAL: Duration = Duration::from_secs(10);
