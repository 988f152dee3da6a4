//! The folders of commands in a store, which commands in other containers or on other machines may share.
//!
//! A command holds the lock on a file in each folder that it uses, and the kernel releases that lock however
//! the command ends. Process ids would not do, since they repeat between containers.
//!
//! **Invariant.** Only a folder that ovid has created is removed, and never that of a living command.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A folder in use, which Git ignores.
pub(crate) struct Lease {
    pub(crate) folder: PathBuf,
    _lock: File,
}

impl Lease {
    /// Creates the first of the `names` that does not exist in `parent`.
    pub(crate) fn new(parent: &Path, names: impl IntoIterator<Item = String>) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        for folder in names.into_iter().map(|name| parent.join(name)) {
            match fs::create_dir(&folder) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                result => result?,
            }
            // Other commands must never see the file without its lock.
            let draft = folder.join(IGNORE);
            let mut lock = File::create_new(&draft)?;
            let holder = if lock.try_lock().is_ok() { kernel() } else { String::new() };
            write!(lock, "{}\n{holder}", place(&folder))?;
            fs::rename(draft, folder.join(LOCK))?;
            ignore_in_git(&folder)?;
            return Ok(Self { folder, _lock: lock });
        }
        Err(ErrorKind::AlreadyExists.into())
    }
}

/// Makes Git ignore a folder that has only ovid's files.
pub(crate) fn ignore_in_git(folder: &Path) -> io::Result<()> {
    fs::write(folder.join(IGNORE), "*\n")
}

/// Makes Git ignore the link to the latest results. The store may be a folder of the user's, such as `.`.
pub(crate) fn ignore_link_in_git(store: &Path) {
    // The results themselves are ignored in any case.
    let _ = File::create_new(store.join(IGNORE)).and_then(|mut it| it.write_all(b"/.gitignore\n/latest\n"));
}

/// A number that no other process chooses, whatever its id.
pub fn unique_number() -> u64 {
    ovid_engine::hash(&(std::process::id(), jiff::Timestamp::now().as_nanosecond(), kernel())) % 1_000_000_000
}

/// Removes what killed commands have left of their runs.
pub(crate) fn remove_abandoned(store: &Path) {
    let is_scratch = |name: &str| name.strip_prefix(RUNNING).is_some_and(|it| it.parse::<u32>().is_ok());
    for folder in folders(store).filter(|it| name(it).is_some_and(is_scratch)) {
        if has_ended(&folder) {
            remove_tree(&folder);
        }
    }
}

/// Removes the oldest results beyond the limits. The latest `exempt` ones do not count.
pub(crate) fn prune(store: &Path, exempt: usize) {
    let all = folders(store).flat_map(|it| folders(&it)).filter(|it| is_in_place(it));
    let mut all: Vec<_> =
        all.filter_map(|it| Some((it.join(LOCK).metadata().ok()?.modified().ok()?, it))).collect();
    all.sort();
    let mut bytes = 0;
    for (count, (_, folder)) in (1..).zip(all.iter().rev().skip(exempt)) {
        bytes += size(folder);
        // Results are complete with this file, on whichever machine their command runs.
        let is_done = || has_ended(folder) || folder.join("results.json").exists() && age(folder) > SETTLING;
        if (count > RESULTS_MAX || bytes > RESULT_BYTES_MAX) && is_done() {
            remove_tree(folder);
        }
    }
}

/// Also removes the folders that a program has made read-only. It follows no link.
pub(crate) fn remove_tree(folder: &Path) {
    fn allow_writing(folder: &Path) {
        let _ = fs::set_permissions(folder, Permissions::from_mode(0o700));
        folders(folder).for_each(|it| allow_writing(&it));
    }
    if fs::remove_dir_all(folder).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied) {
        allow_writing(folder);
        let _ = fs::remove_dir_all(folder);
    }
}

/// A lock proves nothing if another kernel has taken it, since not all file systems share locks. Nor did
/// 0.6.0 take any. Such a folder must have been left alone for long.
fn has_ended(folder: &Path) -> bool {
    let path = folder.join(LOCK);
    if File::open(&path).is_ok_and(|it| matches!(it.try_lock_shared(), Err(fs::TryLockError::WouldBlock))) {
        return false;
    }
    fs::read_to_string(path).is_ok_and(|it| it.ends_with(&kernel())) || age(folder) > IDLE_MAX
}

/// Whether these are results that ovid has written here. A folder that the user has copied or renamed stays.
fn is_in_place(folder: &Path) -> bool {
    let text = fs::read_to_string(folder.join(LOCK)).unwrap_or_default();
    name(folder).is_some_and(is_dated) && text.lines().next() == Some(place(folder).as_str())
}

/// The last two names of its path, which remain if the whole store is moved or mounted elsewhere.
fn place(folder: &Path) -> String {
    [folder.parent().and_then(name), name(folder)].map(Option::unwrap_or_default).join("/")
}

/// Names the running kernel, which all containers of a machine share.
fn kernel() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| "unknown\n".to_owned())
}

/// Since an entry was last added or removed.
fn age(folder: &Path) -> Duration {
    folder.metadata().and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok()).unwrap_or_default()
}

/// Without links.
fn folders(parent: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path())
}

fn size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(metadata.blocks() * 512 + if metadata.is_dir() { size(&entry.path()) } else { 0 })
    });
    sizes.sum()
}

fn name(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

/// Such as `20300601T120000` or `20300601T120000-2`.
fn is_dated(name: &str) -> bool {
    let (time, number) = name.split_once('-').unwrap_or((name, "1"));
    jiff::civil::DateTime::strptime(TIME_FORMAT, time).is_ok() && number.parse::<u32>().is_ok()
}

pub(crate) const RUNNING: &str = ".running-";
pub(crate) const TIME_FORMAT: &str = "%Y%m%dT%H%M%S";
const LOCK: &str = ".ovid-lock";
const IGNORE: &str = ".gitignore";
/// For the earlier results together, as in the grader's `ovid-runs`.
const RESULTS_MAX: usize = 10;
const RESULT_BYTES_MAX: u64 = 200 << 20;
const IDLE_MAX: Duration = Duration::from_hours(24);
const SETTLING: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::Scratch;

    fn names(parent: &Path) -> Vec<String> {
        let mut names: Vec<_> = folders(parent).map(|it| name(&it).unwrap().to_owned()).collect();
        names.sort();
        names
    }

    fn lease(parent: &Path, name: &str) -> Lease {
        Lease::new(parent, [name.to_owned()]).unwrap()
    }

    #[test]
    fn only_the_scratch_of_an_ended_command_is_removed() {
        let store = tempfile::tempdir().unwrap();
        let store = store.path();
        // One process has one id, as the first processes of two containers have.
        let living = Scratch::new(store).unwrap();
        drop(lease(store, ".running-1"));
        fs::write(lease(store, ".running-2").folder.join(LOCK), "another machine").unwrap();
        for name in [".running-3", ".running-4", ".running-mine"] {
            fs::create_dir(store.join(name)).unwrap();
        }
        for name in [".running-4", ".running-mine"] {
            File::open(store.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        drop(Scratch::new(store).unwrap());
        assert!(living.path().join(LOCK).exists());
        drop(living);
        assert_eq!(names(store), [".running-2", ".running-3", ".running-mine"]);
    }

    #[test]
    fn the_oldest_results_go_but_not_those_in_use_or_of_others() {
        let store = tempfile::tempdir().unwrap();
        let runs = store.path().join("test");
        let dated = |number| format!("20300601T1200{number:02}");
        let (_living, _) = (lease(&runs, &dated(0)), lease(&runs, "kept"));
        fs::create_dir(runs.join(dated(1))).unwrap();
        (2..16).for_each(|number| drop(lease(&runs, &dated(number))));
        let kept = |first| {
            [0, 1].into_iter().chain(first..16).map(dated).chain(["kept".to_owned()]).collect::<Vec<_>>()
        };
        let copy = store.path().join("bugs").join(dated(2));
        fs::create_dir_all(&copy).unwrap();
        fs::copy(runs.join(dated(2)).join(LOCK), copy.join(LOCK)).unwrap();
        File::open(copy.join(LOCK)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        prune(store.path(), 3);
        assert!(copy.exists());
        assert_eq!(names(&runs), kept(3));
        prune(store.path(), 0);
        assert_eq!(names(&runs), kept(6));
    }
}
