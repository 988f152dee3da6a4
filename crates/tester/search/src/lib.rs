//! Searches for a failure of any [`Subject`] that runs in the engine, and makes it small and repeatable.
//!
//! A subject executes a [`Case`], and returns a [`Recording`] with its [`Tape`] and the verdict of its
//! [`Report`]. A [`Session`] runs many cases: [`Seeds`] and a [`Sweep`] between them, the attempts at
//! shrinking a failure, and the one run that a person [`Visit`]s. A [`RunHash`] recognises a run on another
//! machine, and [`Results`] is its folder in the [`store`]. A [`Budget`] limits a search by counted work.
//! [`Experiments`] on a failure find its [`Cause`], and may need only an [`Excerpt`] of each run.
//!
//! A case may fix the [`Machine`], which its seed otherwise chooses, and may hold threads only at a
//! [`LateLine`].
//!
//! This crate knows no workload, no cluster and no suite. A subject says which [`Choices`] it has, and the
//! search varies and mentions only those.
//!
//! **Invariant.** A run is reported as repeatable only after a second run has produced the same transcript.

mod bisection;
mod budget;
mod case;
mod cause;
mod excerpt;
mod late_line;
mod machine;
mod process;
mod progress;
mod recording;
mod replay;
mod report;
mod reseed;
mod results;
mod scratch;
mod seconds;
mod session;
mod store;
mod subject;
mod tape;
mod visit;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::bisection::{Answer, Edge, bisect};
pub use self::budget::{Budget, work_of};
pub use self::case::{Case, Choices, Happened, Numbers, Selection};
pub use self::cause::{Cause, Line, Place};
pub use self::excerpt::Excerpt;
pub use self::late_line::LateLine;
pub use self::machine::{Day, Machine, Scope, Source, TimeOfDay};
pub use self::process::{hide_from_programs, is_time_up, last_position, stop_on_signals, watch_time_limit};
pub use self::progress::{Pace, is_past, print_costs, progress_bar, real_now};
pub use self::recording::threads::{FailedTest, LONGEST_HOLD, Threads};
pub use self::recording::transcript::{earlier_transcript, repeatability};
pub use self::recording::{Explanation, Recording, Symptom, leak_notes};
pub use self::replay::{RunHash, digest_of_files};
pub use self::report::{
    End, Report, describe_findings, exit_code, figure_rows, format_statistic, table, verdict_word,
};
pub use self::reseed::{Reseed, Reseeded};
pub use self::results::Results;
pub use self::scratch::Scratch;
pub use self::seconds::{exact_seconds, parse_seconds};
pub use self::session::experiments::{Experiment, Experiments};
pub use self::session::holds::{LeastHolds, Need};
pub use self::session::measuring::{Measured, Reached};
pub use self::session::seeds::{Found, Seeds, Shard, Sweep};
pub use self::session::{Recorded, Session, Settings};
pub use self::store::unique_number;
pub use self::subject::{Subject, Trial};
pub use self::tape::{Entry, Tape};
pub use self::visit::{Agent, DebugArgs, NEEDS_ONE_RUN, STOP_FOLDER, Site, Visit};

/// A thread that panics ends the command, so the others may go on with what it has left.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
