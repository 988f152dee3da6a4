//! Decides which disk space reports are sent to the event loop, and when to reopen a log that has failed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use log::{info, warn};
use ovid_agent::sorted::SortedMap;
use ovid_agent::{DiskSpace, Index};
use ovid_store::{StoreError, has_room_to_open};
use rustix::fs::{Access, access};

use super::Response;
use crate::server::LogId;

/// How often a disk thread checks the free space for all its logs. This interval is the unit of all times and
/// delays in this module.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct SpaceWatch {
    /// The last report on each log, and whether its disk has ever been full.
    reported: SortedMap<LogId, (DiskSpace, bool)>,
    /// The failed logs that may be reopened, each with its folder, the earliest time to reopen it, and
    /// whether it has run out of space.
    failed: SortedMap<LogId, (PathBuf, u64, bool)>,
    /// For each folder, the time at which its log last failed, and the delay before reopening it.
    delays: SortedMap<PathBuf, (u64, u64)>,
    checks: u64,
}

impl SpaceWatch {
    /// Converts the result of a space check into a response, or returns `None` if little has changed. Once a
    /// disk has been full, every result is reported: a replicated log forwards these reports to other
    /// members, and a single report could be lost with a link.
    pub(super) fn report(&mut self, log: LogId, path: &Path, space: DiskSpace) -> Option<Response> {
        let (last, has_been_full) = self.reported.entry(log).or_default();
        let (path, free_bytes) = (path.display(), space.free_bytes);
        match (last.is_full, space.is_full) {
            (false, true) => warn!("disk: almost full, free some space path={path} free_bytes={free_bytes}"),
            (true, false) => info!("disk: has room again path={path} free_bytes={free_bytes}"),
            _ => {}
        }
        *has_been_full |= space.is_full;
        let has_changed = free_bytes.abs_diff(last.free_bytes) > last.free_bytes / 64;
        (*has_been_full || has_changed || space.compact_upto > Index(0)).then(|| {
            *last = space;
            Response::Space { log, space }
        })
    }

    /// Notes that the log in the folder `path` has failed. If it keeps failing, the delay before it is
    /// reopened doubles.
    pub(super) fn failed(&mut self, log: LogId, path: &Path, error: &StoreError) {
        if !error.allows_reopening() {
            return;
        }
        let recent = self.delays.get(path).filter(|(at, _)| self.checks < at + 4 * DELAY_MAX);
        let delay = recent.map_or(1, |(_, delay)| DELAY_MAX.min(2 * delay));
        self.delays.insert(path.to_owned(), (self.checks, delay));
        self.failed.insert(log, (path.to_owned(), self.checks + delay, error.is_disk_full()));
    }

    /// Reports on the failed logs. Call this once per [`CHECK_INTERVAL`].
    pub(super) fn watch_failed_logs(&mut self, responses: &mut Vec<Response>) {
        self.checks += 1;
        for (&log, (path, at, is_full)) in &self.failed {
            if *at <= self.checks && is_writable(path) && has_room_to_open(path) {
                responses.push(Response::MayReopen { log });
            } else if *is_full {
                responses.push(Response::Space { log, space: DiskSpace::new(true, 0, Index(0)) });
            }
        }
    }

    pub(super) fn forget(&mut self, log: LogId) {
        self.reported.remove(&log);
        self.failed.remove(&log);
    }
}

/// Whether a log could be opened or created at `path`. An attempt restarts the agent and disconnects its
/// clients, so a hopeless one is avoided.
fn is_writable(path: &Path) -> bool {
    let folder = path.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("."));
    folder.read_dir().is_ok() && access(folder, Access::WRITE_OK).is_ok()
}

/// The longest delay before a log is reopened, in checks.
const DELAY_MAX: u64 = 8;

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_log_is_reopened_with_backoff_but_never_after_its_deletion() {
        let (folder, mut watch) = (tempfile::tempdir().expect("a folder"), SpaceWatch::default());
        let mut checks_until_reopened = |doing, source| {
            let error = StoreError::Io { doing, path: "a".into(), source };
            watch.forget(LogId(1));
            watch.failed(LogId(1), &folder.path().join("not/created/yet"), &error);
            (1..100).find(|_| {
                let mut responses = Vec::new();
                watch.watch_failed_logs(&mut responses);
                matches!(responses[..], [Response::MayReopen { .. }])
            })
        };
        let errors = [Errno::NOSPC, Errno::MFILE, Errno::IO, Errno::ACCESS, Errno::NOSPC];
        let delays = errors.map(|error| checks_until_reopened("write to", error.into()));
        assert_eq!(delays, [1, 2, 4, 8, 8].map(Some));
        assert_eq!(checks_until_reopened("write to", Errno::NOENT.into()), None);
        assert_eq!(
            checks_until_reopened("sync", Errno::IO.into()),
            Some(1),
            "the earlier failures were long ago"
        );
    }
}
