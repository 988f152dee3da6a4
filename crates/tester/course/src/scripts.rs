//! Unpacks the scripts that are embedded in the executable, so that Python can run them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use sha2::{Digest as _, Sha256};

use super::File;

/// Unpacks `files` into a cache folder, with the same paths as in the repository, and skips those that are
/// already there. Returns the folder.
pub(super) fn unpack(files: &[File]) -> anyhow::Result<PathBuf> {
    if files.is_empty() {
        bail!("this executable does not contain the master and the grader; run `ovid` instead");
    }
    let root = super::folder_of("XDG_CACHE_HOME", ".cache")?.join(format!("scripts-{}", name_of(files)));
    for (path, bytes) in files {
        let path = root.join(path);
        // The folder's name contains a hash of all contents, so an existing file can be wrong only if it was
        // truncated. Comparing the lengths is therefore enough.
        if fs::metadata(&path).is_ok_and(|found| found.len() == bytes.len() as u64) {
            continue;
        }
        write(&path, bytes).with_context(|| {
            format!("cannot write {}; set XDG_CACHE_HOME to use a different folder", path.display())
        })?;
    }
    Ok(root)
}

/// Writes a file atomically, so that a concurrent `ovid` process never runs a partly written script.
fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let folder = path.parent().context("the path has no parent folder")?;
    fs::create_dir_all(folder)?;
    let draft = folder.join(format!(".draft-{}", std::process::id()));
    fs::write(&draft, bytes)?;
    // Set the mode regardless of the umask, because the grader runs submissions and the master under other
    // user accounts.
    let mode = if bytes.starts_with(b"#!") { 0o755 } else { 0o644 };
    fs::set_permissions(&draft, fs::Permissions::from_mode(mode))?;
    fs::rename(&draft, path)?;
    Ok(())
}

/// A hash of all paths and contents.
fn name_of(files: &[File]) -> String {
    let mut hash = Sha256::new();
    for (path, bytes) in files {
        hash.update((path.len() as u64).to_le_bytes());
        hash.update(path);
        hash.update((bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    }
    let digest: [u8; 32] = hash.finalize().into();
    let head = digest.first_chunk().expect("a SHA-256 digest has 32 bytes");
    format!("{:016x}", u64::from_be_bytes(*head))
}
