//! Presents a run: its [`report`], and its [`files`].

pub mod files;
pub mod html;
mod plot;
pub mod report;
mod results_edn;
pub(crate) mod store;
mod timeline;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The CPU time used by this process, excluding the nodes.
pub fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

pub(crate) fn last_lines(log: &mut File) -> io::Result<String> {
    let length = log.metadata()?.len();
    log.seek(SeekFrom::Start(length.saturating_sub(LOG_BYTES_SHOWN)))?;
    let mut end = Vec::new();
    log.read_to_end(&mut end)?;
    let text = ovid_agent::text::printable_bytes(&end, "\n");
    let lines: Vec<&str> = text.trim_end().lines().collect();
    // Some languages print the error above a long stack trace, and others print it below. So start at the
    // last line that looks like an error above a trace. If there is no such line, show the end of the log.
    let is_head =
        |line: &&str| ["panic:", "fatal error:", "thread '"].iter().any(|head| line.starts_with(head));
    let first = lines.iter().rposition(is_head).unwrap_or(lines.len().saturating_sub(LOG_LINES_SHOWN));
    Ok(lines[first..].iter().take(LOG_LINES_SHOWN).copied().collect::<Vec<_>>().join("\n"))
}

const LOG_BYTES_SHOWN: u64 = 16 * 1024;
const LOG_LINES_SHOWN: usize = 10;
