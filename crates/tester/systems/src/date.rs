//! The start of the hosts' calendar.
//!
//! With inherited surroundings, it follows the project's files instead of the real clock. A seed and a saved
//! failure thus give the same run on any day, until a file changes. A replay names its date.
//!
//! A saved failure has no date of its own, and runs with that of the command.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use ovid_cluster::Folders;

/// Returns nanoseconds since 1970.
pub(crate) fn parse(text: &str) -> Result<u64, &'static str> {
    let time = text.parse::<Timestamp>().or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?));
    let time = time.ok().filter(|&it| (2000..=2200).contains(&Offset::UTC.to_datetime(it).year()));
    time.and_then(|it| u64::try_from(it.as_nanosecond()).ok())
        .ok_or("must be in the years 2000 to 2200, as in 2030-06-01 or 2030-06-01T12:00:00Z")
}

/// As [`parse`] reads it.
pub(crate) fn format(epoch_ns: u64) -> String {
    let time = Timestamp::from_nanosecond(epoch_ns.into()).expect("any such number is before the year 9999");
    time.to_string().replace("T00:00:00Z", "")
}

/// The midnight after the last change to the project's files, in nanoseconds since 1970. Of a large project,
/// only the files nearest to the top count.
pub(crate) fn after_files(Folders { source, omissions, .. }: &Folders) -> u64 {
    let (mut folders, mut room, mut newest_s) = (VecDeque::from([source.clone()]), ENTRIES_MAX, 0);
    while let Some(folder) = folders.pop_front().filter(|_| room > 0) {
        let mut entries: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().take(room).collect();
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        room -= entries.len();
        for entry in entries {
            let (path, Ok(metadata)) = (entry.path(), entry.metadata()) else { continue };
            if omissions.outputs.contains(&path) || metadata.is_dir() && (omissions.is_foreign)(&path) {
                continue;
            }
            // A folder that gets our results changes with each run.
            if !omissions.outputs.iter().any(|it| it.starts_with(&path)) {
                // An archive gives its files old times, and a test's fixture may be from the far future.
                let modified_s = Some(metadata.mtime()).filter(|it| *it < metadata.ctime() + 366 * DAY_S);
                newest_s = newest_s.max(metadata.ctime()).max(modified_s.unwrap_or(0));
            }
            if metadata.is_dir() {
                folders.push_back(path);
            }
        }
    }
    ((newest_s.min(YEAR_2200_S) / DAY_S + 1) * DAY_S).unsigned_abs() * 1_000_000_000
}

const ENTRIES_MAX: usize = 20_000;
const DAY_S: i64 = 86_400;
const YEAR_2200_S: i64 = 7_258_118_400;
