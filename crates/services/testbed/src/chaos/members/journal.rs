//! The history of a run: the injected faults and the members' observations, in time order.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;

/// A timestamped event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub at: Duration,
    pub what: What,
}

/// An event in the history. Members are identified by number. The field `life` is the member's incarnation:
/// how many times its process has been started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// A member's process has been launched.
    Launched {
        member: usize,
        life: u32,
    },
    /// A member's ports are open.
    Up {
        member: usize,
        life: u32,
    },
    /// A member is about to be stopped or killed.
    Down {
        member: usize,
        life: u32,
    },
    /// A member's data was deleted.
    Wiped(usize),
    Frozen(usize),
    Resumed(usize),
    /// A member has moved to another network partition. Only members in the same partition reach each other.
    /// All start in partition 0.
    Part {
        member: usize,
        part: usize,
    },
    /// The member `by` has learned that `member` is alive.
    Listed {
        by: usize,
        member: usize,
    },
    /// The member `by` has declared `member` dead, or reports that `member` has left.
    Dropped {
        by: usize,
        member: usize,
    },
    /// A member has delivered an event to its users.
    Delivered {
        to: usize,
        event: u64,
    },
}

/// The history recorded so far.
#[derive(Debug)]
pub struct Journal {
    begun: Instant,
    records: Mutex<Vec<Record>>,
    /// A human-readable log of faults and member changes, for debugging a violation.
    text: Mutex<File>,
}

/// The name of the fault log in the run's folder.
const FAULT_LOG: &str = "strikes.log";
/// The prefix of the line that is written to a member's log file each time the member starts.
pub const START: &str = "--- start ";

impl Journal {
    pub fn create(folder: &Path) -> anyhow::Result<Self> {
        let text = File::create(folder.join(FAULT_LOG)).context("cannot write the fault log")?;
        Ok(Self { begun: Instant::now(), records: Mutex::default(), text: Mutex::new(text) })
    }

    /// The time since the start of the run.
    pub fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    pub fn add(&self, what: What) {
        let mut records = self.records.lock().unwrap_or_else(PoisonError::into_inner);
        // Read the clock under the lock, so that the timestamps are ordered.
        records.push(Record { at: self.now(), what });
    }

    /// Appends a line to the fault log.
    pub fn write(&self, text: &str) {
        let line = format!("{:.3} s: {text}\n", self.now().as_secs_f64());
        // The outcome of the run does not depend on this file, so errors are ignored.
        let _ = self.text.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes());
    }

    pub fn into_records(self) -> Vec<Record> {
        self.records.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks the start of incarnation `life` by appending a line to a member's log file.
pub fn mark_start(path: &Path, life: u32) -> anyhow::Result<()> {
    let log = File::options().create(true).append(true).open(path);
    let written = log.and_then(|mut log| writeln!(log, "{START}{life}"));
    written.with_context(|| format!("cannot write {}", path.display()))
}
