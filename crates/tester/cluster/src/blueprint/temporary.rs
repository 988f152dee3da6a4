//! The machine's temporary folders. Hosts see only what they need of them, since the rest keeps changing.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use ovid_agent::sorted::SortedSet;

/// The entries of temporary folders that contain a mount, or a path in one of the variables.
pub(crate) fn needed_temporary(variables: &[(OsString, OsString)]) -> SortedSet<PathBuf> {
    let mut paths: Vec<PathBuf> =
        variables.iter().flat_map(|(_, value)| std::env::split_paths(value)).collect();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    paths
        .extend(mounts.lines().filter_map(|line| Some(line.split(' ').nth(4)?.replace("\\040", " ").into())));
    paths.extend(paths.iter().filter_map(|path| path.canonicalize().ok()).collect::<Vec<_>>());
    paths.iter().filter_map(|path| temporary_entry(path)).collect()
}

/// The entry of a temporary folder that contains a path.
pub(super) fn temporary_entry(path: &Path) -> Option<PathBuf> {
    path.ancestors().find(|it| it.parent().is_some_and(is_temporary)).map(Into::into)
}

pub(super) fn is_temporary(folder: &Path) -> bool {
    TEMPORARY.iter().any(|it| folder == Path::new(it.0))
}

/// Those of [`TEMPORARY`] that the machine has.
pub(crate) fn temporary_folders() -> impl Iterator<Item = (&'static str, &'static str)> {
    TEMPORARY.into_iter().filter(|(path, _)| Path::new(path).symlink_metadata().is_ok_and(|it| it.is_dir()))
}

/// The paths in temporary folders that a text names.
pub(crate) fn temporary_paths(text: &str) -> Vec<PathBuf> {
    let words = text.split(|it: char| it.is_whitespace() || "\"':;,".contains(it));
    let path = |word: &str| {
        Some(word[TEMPORARY.iter().filter_map(|it| word.find(&format!("{}/", it.0))).min()?..].into())
    };
    words.filter_map(path).collect()
}

/// Each with the host's own folder that replaces it.
const TEMPORARY: [(&str, &str); 3] = [("/tmp", "tmp"), ("/var/tmp", "tmp"), ("/dev/shm", "shm")];
