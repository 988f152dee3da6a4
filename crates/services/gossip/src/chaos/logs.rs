//! Tails the daemons' log output.
//!
//! A daemon logs each membership change immediately, so its log shows its view even while it cannot be
//! queried. The logs are polled continuously, and each line is timestamped when it is read.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};
use ovid_testbed::chaos::members::journal::{Journal, START, What};
use ovid_testbed::chaos::members::{member_of, name_of};

/// Reads the logs of all daemons until `close` is called.
#[derive(Debug)]
pub(crate) struct LogReader {
    ending: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// The log of one daemon.
struct Log {
    member: usize,
    path: PathBuf,
    file: Option<File>,
    /// The part of an incomplete last line that has been read so far.
    rest: Vec<u8>,
    life: u32,
}

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The prefix of event names.
pub(crate) const EVENT: &str = "event-";

impl LogReader {
    /// Starts tailing `paths`, which are indexed by member.
    pub(crate) fn start(journal: &Arc<Journal>, paths: Vec<PathBuf>) -> anyhow::Result<Self> {
        let ending = Arc::new(AtomicBool::new(false));
        let (journal, is_ending) = (Arc::clone(journal), Arc::clone(&ending));
        let log = |(member, path)| Log { member, path, file: None, rest: Vec::new(), life: 0 };
        let mut logs: Vec<Log> = paths.into_iter().enumerate().map(log).collect();
        let read_all = move || {
            loop {
                let is_last = is_ending.load(Ordering::Relaxed);
                for log in &mut logs {
                    log.read(&journal);
                }
                if is_last {
                    return;
                }
                thread::sleep(POLL_INTERVAL);
            }
        };
        let thread = thread::Builder::new().name("logs".into()).spawn(read_all);
        Ok(Self { ending, thread: thread.context("cannot start the thread that reads logs")? })
    }

    /// Reads everything written so far, then stops.
    pub(crate) fn close(self) -> anyhow::Result<()> {
        self.ending.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the thread that reads logs has panicked"))
    }
}

impl Log {
    fn read(&mut self, journal: &Journal) {
        if self.file.is_none() {
            self.file = File::open(&self.path).ok();
        }
        let Some(file) = &mut self.file else { return };
        // A failed read is retried at the next poll.
        if file.read_to_end(&mut self.rest).is_err() || self.rest.is_empty() {
            return;
        }
        let end = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines: Vec<u8> = self.rest.drain(..end).collect();
        for line in String::from_utf8_lossy(&lines).lines() {
            let Some(what) = self.parse_line(line) else { continue };
            if !matches!(what, What::Delivered { .. }) {
                let text = line.split_once("] ").map_or(line, |(_, text)| text);
                journal.write(&format!("    {}: {text}", name_of(self.member)));
            }
            journal.add(what);
        }
    }

    fn parse_line(&mut self, line: &str) -> Option<What> {
        let member = self.member;
        if let Some(life) = line.strip_prefix(START) {
            self.life = life.parse().ok()?;
            return Some(What::Launched { member, life: self.life });
        }
        let (_, text) = line.split_once("gossip: ")?;
        if text.starts_with("http at=") {
            return Some(What::Up { member, life: self.life });
        }
        let name = text.split(' ').find_map(|word| word.strip_prefix("name="))?;
        if text.starts_with("event ") {
            return Some(What::Delivered { to: member, event: name.strip_prefix(EVENT)?.parse().ok()? });
        }
        let (by, member) = (member, member_of(name)?);
        let begins = |words: &[&str]| words.iter().any(|word| text.starts_with(&format!("member {word} ")));
        if begins(&["joined", "alive", "may be alive"]) {
            Some(What::Listed { by, member })
        } else {
            begins(&["failed", "left"]).then_some(What::Dropped { by, member })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use ovid_testbed::chaos::members::journal::mark_start;

    use super::*;

    #[test]
    fn log_lines_are_parsed_into_records() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("m02.log");
        let journal = Journal::create(folder.path()).expect("written");
        let mut log = Log { member: 1, path: path.clone(), file: None, rest: Vec::new(), life: 0 };
        log.read(&journal);
        mark_start(&path, 3).expect("written");
        let lines = "\
[2026-01-01T00:00:00Z INFO  ovid::agents::gossip] gossip: http at=127.0.0.1:8080
[2026-01-01T00:00:00Z INFO  x] gossip: member joined name=m01 members=2
[2026-01-01T00:00:00Z INFO  x] gossip: member failed name=m01
[2026-01-01T00:00:00Z INFO  x] gossip: member may be alive name=m01
[2026-01-01T00:00:00Z INFO  x] gossip: member left name=m12
[2026-01-01T00:00:00Z INFO  x] gossip: member alive name=m12 was=Left
[2026-01-01T00:00:00Z INFO  x] gossip: event name=event-17 from=m01
[2026-01-01T00:00:00Z WARN  x] something else
[2026-01-01T00:00:00Z INFO  x] gossip: event name=event-1";
        let mut file = File::options().append(true).open(&path).expect("there");
        file.write_all(lines.as_bytes()).expect("written");
        log.read(&journal);
        file.write_all(b"8 from=m01\n").expect("written");
        log.read(&journal);
        let records: Vec<What> = journal.into_records().into_iter().map(|record| record.what).collect();
        let expected = [
            What::Launched { member: 1, life: 3 },
            What::Up { member: 1, life: 3 },
            What::Listed { by: 1, member: 0 },
            What::Dropped { by: 1, member: 0 },
            What::Listed { by: 1, member: 0 },
            What::Dropped { by: 1, member: 11 },
            What::Listed { by: 1, member: 11 },
            What::Delivered { to: 1, event: 17 },
            What::Delivered { to: 1, event: 18 },
        ];
        assert_eq!(records, expected);
    }
}
