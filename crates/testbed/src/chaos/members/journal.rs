//! What happens during a run, in order: the faults, and what the members notice.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;

/// Something that happened, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub at: Duration,
    pub what: What,
}

/// What happened. Members are numbers, and each start of its program is a new life of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// A member begins to start.
    Launched {
        member: usize,
        life: u32,
    },
    /// Its ports are open.
    Up {
        member: usize,
        life: u32,
    },
    /// It is about to be ended.
    Down {
        member: usize,
        life: u32,
    },
    /// Its data was deleted.
    Wiped(usize),
    Frozen(usize),
    Resumed(usize),
    /// A member is in another part of the network now. Those of one part reach each other. All begin in part 0.
    Part {
        member: usize,
        part: usize,
    },
    /// The member `by` has learned that a member is alive.
    Listed {
        by: usize,
        member: usize,
    },
    /// The member `by` has called a member dead, or says that it has left.
    Dropped {
        by: usize,
        member: usize,
    },
    /// A member has passed on an event to its users.
    Delivered {
        to: usize,
        event: u64,
    },
}

/// All that has happened so far.
#[derive(Debug)]
pub struct Journal {
    begun: Instant,
    records: Mutex<Vec<Record>>,
    /// Faults and changes of members as text, for those who look for the cause of a violation.
    text: Mutex<File>,
}

/// The log of all faults, in the folder of the run.
const FAULT_LOG: &str = "strikes.log";
/// The line before each start of a member in its log.
pub const START: &str = "--- start ";

impl Journal {
    pub fn create(folder: &Path) -> anyhow::Result<Self> {
        let text = File::create(folder.join(FAULT_LOG)).context("cannot write the log of faults")?;
        Ok(Self { begun: Instant::now(), records: Mutex::default(), text: Mutex::new(text) })
    }

    /// The time since the beginning.
    pub fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    pub fn add(&self, what: What) {
        let mut records = self.records.lock().unwrap_or_else(PoisonError::into_inner);
        // With the lock, so that the times are in order.
        records.push(Record { at: self.now(), what });
    }

    /// Writes a line into the log of faults.
    pub fn write(&self, text: &str) {
        let line = format!("{:.3} s: {text}\n", self.now().as_secs_f64());
        // The result does not depend on this file, so errors are ignored.
        let _ = self.text.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes());
    }

    pub fn into_records(self) -> Vec<Record> {
        self.records.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes a line into the log of a member, which says that its next life begins.
pub fn mark_start(path: &Path, life: u32) -> anyhow::Result<()> {
    let log = File::options().create(true).append(true).open(path);
    let written = log.and_then(|mut log| writeln!(log, "{START}{life}"));
    written.with_context(|| format!("cannot write {}", path.display()))
}
