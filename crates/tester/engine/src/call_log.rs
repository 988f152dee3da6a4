//! The system calls of all programs of a run, in one file. Each line is the name of a host, followed by the
//! stepper's description of a call. Two runs that repeat each other write the same file.
//!
//! A call shows only the start of its data. So that a difference in the rest shows too, each step that sends
//! or prints ends with a line that has a hash of the data.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use ovid_stepper::Step;

use crate::numbers::hash;

/// A log that is being written. It has no buffer, so it is complete however the run ends.
pub struct CallLog {
    file: File,
    host_name: Box<dyn Fn(u32) -> String>,
    /// The bytes that are left for calls, or `None` once the log has been truncated.
    room: Option<usize>,
}

/// How the logs of two runs relate.
#[derive(Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    /// The runs may differ after the end of their logs.
    EqualUntilLimit,
    /// The first line that differs, counted from 1. A log that has ended has no call there.
    Different {
        line: usize,
        calls: [Option<String>; 2],
    },
}

impl CallLog {
    /// The name of the log in a run's folder.
    pub const FILE: &str = "syscalls.log";
    /// The size limit for labs. The grader copies no more than this out of a sandbox.
    pub const LAB_BYTES_MAX: usize = 64 << 20;

    /// Starts a log of at most `bytes_max` in an existing folder.
    pub fn create(
        folder: &Path,
        bytes_max: usize,
        host_name: impl Fn(u32) -> String + 'static,
    ) -> io::Result<Self> {
        let file = File::create(folder.join(Self::FILE))?;
        let room = bytes_max.saturating_sub(TRUNCATED.len() + 1);
        Ok(Self { file, host_name: Box::new(host_name), room: Some(room) })
    }

    /// Compares the logs in two folders.
    pub fn compare(one: &Path, other: &Path) -> io::Result<Comparison> {
        let mut one = BufReader::new(File::open(one.join(Self::FILE))?).lines();
        let mut other = BufReader::new(File::open(other.join(Self::FILE))?).lines();
        let mut line = 1;
        loop {
            let calls = [one.next().transpose()?, other.next().transpose()?];
            if calls.iter().flatten().any(|call| call == TRUNCATED) {
                return Ok(Comparison::EqualUntilLimit);
            }
            if calls[0] != calls[1] {
                return Ok(Comparison::Different { line, calls });
            }
            if calls[0].is_none() {
                return Ok(Comparison::Equal);
            }
            line += 1;
        }
    }

    /// Appends the calls of one step. `earlier_digest` is that of the program's previous step.
    pub(crate) fn append_step(&mut self, host: u32, step: &Step, earlier_digest: u64) -> io::Result<()> {
        self.append(host, &step.calls)?;
        if step.output.is_empty() && step.digest == earlier_digest {
            return Ok(());
        }
        let printed: Vec<_> = step.output.iter().map(|output| &output.bytes).collect();
        let data = hash(&(step.digest, printed));
        let (seconds, nanoseconds) = (step.now_ns / 1_000_000_000, step.now_ns % 1_000_000_000);
        self.append(
            host,
            &[format!("{seconds}.{nanoseconds:09} - the data of the preceding writes has hash {data:016x}")],
        )
    }

    /// Appends lines, as far as they fit.
    fn append(&mut self, host: u32, calls: &[String]) -> io::Result<()> {
        let name = (self.host_name)(host);
        let mut text = String::new();
        for call in calls {
            let Some(room) = self.room else { break };
            let line = format!("{name} {call}");
            self.room = room.checked_sub(line.len() + 1);
            text.push_str(if self.room.is_some() { &line } else { TRUNCATED });
            text.push('\n');
        }
        self.file.write_all(text.as_bytes())
    }
}

const TRUNCATED: &str = "# The log has reached its size limit. Later calls are left out.";

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder with a log that has room for three calls of one letter.
    fn logged(calls: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let mut log =
            CallLog::create(folder.path(), TRUNCATED.len() + 16, |host| format!("n{host}")).unwrap();
        for call in calls.chars() {
            log.append(1, &[call.to_string()]).unwrap();
        }
        folder
    }

    #[test]
    fn a_full_log_says_so_once() {
        let folder = logged("abcdef");
        let text = std::fs::read_to_string(folder.path().join(CallLog::FILE)).unwrap();
        assert_eq!(text, format!("n1 a\nn1 b\nn1 c\n{TRUNCATED}\n"));
    }

    #[test]
    fn a_comparison_finds_the_first_difference_before_the_limit() {
        let compare = |one, other| CallLog::compare(logged(one).path(), logged(other).path()).unwrap();
        let call = |text: &str| Some(format!("n1 {text}"));
        assert_eq!(compare("abc", "abc"), Comparison::Equal);
        assert_eq!(compare("abcd", "abce"), Comparison::EqualUntilLimit);
        assert_eq!(compare("abc", "axy"), Comparison::Different { line: 2, calls: [call("b"), call("x")] });
        assert_eq!(compare("a", "ab"), Comparison::Different { line: 2, calls: [None, call("b")] });
    }
}
