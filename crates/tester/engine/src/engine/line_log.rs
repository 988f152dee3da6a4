//! Lists the lines of the user's code that each step runs.
//!
//! A process stops once for each line, so a line is listed only when it first runs after the process's start
//! or after a *renewal*. The caller puts renewals where the periods begin that it wants to know about.

use std::sync::Arc;

use ovid_agent::time::Time;
use ovid_stepper::Coverage;

use super::Engine;

pub(super) struct LineLog {
    coverage: Coverage,
    /// Those that are yet to come, the latest first.
    renewals: Vec<Time>,
    steps: Vec<LoggedStep>,
    lines: usize,
}

/// When a step began, its host, and the files and numbers of its lines.
pub(crate) type LoggedStep = (Time, u32, Vec<(Arc<str>, u32)>);

impl Engine {
    /// Call this before the first program starts. A snapshot leaves the line log out.
    pub(crate) fn begin_line_log(&mut self, mut renewals: Vec<Time>) {
        renewals.sort_by_key(|&it| std::cmp::Reverse(it));
        self.line_log =
            Some(LineLog { coverage: Coverage::with_line_log(), renewals, steps: Vec::new(), lines: 0 });
    }

    /// Programs must start and run inside its [`Coverage::measure`].
    pub(crate) fn coverage_of_line_log(&self) -> Option<Coverage> {
        self.line_log.as_ref().map(|it| it.coverage.clone())
    }

    /// `None` if there are too many lines.
    pub(crate) fn end_line_log(&mut self) -> Option<Vec<LoggedStep>> {
        self.line_log.take().filter(|it| it.lines <= LINES_MAX).map(|it| it.steps)
    }

    /// Call this before each step.
    pub(super) fn renew_line_log(&mut self) {
        while self.line_log.as_mut().is_some_and(|it| it.renewals.pop_if(|at| *at <= self.now).is_some()) {
            for process in self.running.values_mut() {
                process.stepper.renew_probes();
            }
        }
    }

    /// Call this after each step, before the clock advances.
    pub(super) fn extend_line_log(&mut self, host: u32) {
        let Some(line_log) = &mut self.line_log else { return };
        let lines = line_log.coverage.take_line_log();
        line_log.lines += lines.len();
        if !lines.is_empty() && line_log.lines <= LINES_MAX {
            line_log.steps.push((self.now, host, lines));
        }
    }
}

const LINES_MAX: usize = 200_000;
