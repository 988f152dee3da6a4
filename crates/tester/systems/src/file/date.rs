//! The start of the hosts' calendar.
//!
//! With inherited surroundings, it follows the project's files instead of the real clock. A seed and a saved
//! failure thus give the same run on any day, until a file changes. A replay names its date.
//! Otherwise it is fixed, unless the project's certificates were issued later.
//!
//! A saved failure has no date of its own, and runs with that of the command.

use std::collections::VecDeque;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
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

/// The first midnight from `epoch_ns` on at which most of the project's certificates are valid.
pub(crate) fn for_certificates(folders: &Folders, epoch_ns: u64) -> u64 {
    let is_certificate = |path: &Path| {
        path.extension().is_some_and(|it| ["cer", "cert", "crt", "pem"].iter().any(|&other| it == other))
            && path.metadata().is_ok_and(|it| it.len() <= CERTIFICATE_BYTES_MAX)
    };
    let files = folders.image.first_files().into_iter().filter(|path| is_certificate(path));
    let periods: Vec<_> = files.filter_map(|path| validity(&fs::read_to_string(path).ok()?)).collect();
    if periods.iter().all(|it| it.start <= epoch_ns) {
        return epoch_ns;
    }
    // A certificate from after its own file is a fixture that must not be valid yet.
    let (day_ns, latest_ns) = (DAY_S.unsigned_abs() * 1_000_000_000, after_files(folders));
    let days = periods.iter().map(|it| it.start.next_multiple_of(day_ns));
    let days = days.filter(|day| (epoch_ns..=latest_ns).contains(day)).chain([epoch_ns]);
    let invalid = |day: &u64| periods.iter().filter(|it| !it.contains(day)).count();
    days.min_by_key(|day| (invalid(day), *day)).unwrap_or(epoch_ns)
}

/// That of the first certificate in a PEM file, in nanoseconds since 1970. Its DER has no other sequence of
/// two times (RFC 5280, section 4.1.2.5), so no parser is needed.
fn validity(pem: &str) -> Option<Range<u64>> {
    let (body, _) = pem.split_once("-----BEGIN CERTIFICATE-----")?.1.split_once('-')?;
    let der = BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?;
    (0..der.len()).find_map(|at| {
        let [0x30, _, rest @ ..] = &der[at..] else { return None };
        let (start, rest) = der_time(rest)?;
        Some(start..der_time(rest)?.0)
    })
}

/// Reads a `UTCTime` or a `GeneralizedTime`, and also returns what follows it.
fn der_time(der: &[u8]) -> Option<(u64, &[u8])> {
    let (century, (digits, rest)) = match der {
        [0x17, 13, rest @ ..] => {
            (if *rest.first()? < b'5' { "20" } else { "19" }, rest.split_at_checked(13)?)
        }
        [0x18, 15, rest @ ..] => ("", rest.split_at_checked(15)?),
        _ => return None,
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", [century.as_bytes(), digits].concat()).ok()?;
    let seconds = Offset::UTC.to_timestamp(time).map_or(YEAR_2200_S, Timestamp::as_second);
    Some((seconds.clamp(0, YEAR_2200_S).unsigned_abs() * 1_000_000_000, rest))
}

const CERTIFICATE_BYTES_MAX: u64 = 1 << 20;
const ENTRIES_MAX: usize = 20_000;
const DAY_S: i64 = 86_400;
const YEAR_2200_S: i64 = 7_258_118_400;
