//! A Landlock ruleset that keeps a program inside its mounts even if it deceives the interceptor.
//!
//! The program may read all files except those that a mount covers, and change only the writable mounts.
//! Names stay visible: a rule that allows listing a folder would allow it for all folders inside. A container
//! has no mount for the machine's `/`, so it may read nothing but its images.

use std::fs::{self, File};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::files::mounts::DEVICES;
use crate::sys;
use crate::{Files, Host, Mount};

struct Ruleset {
    file: OwnedFd,
    all: u64,
    hidden: Vec<PathBuf>,
}

/// `None` if the kernel lacks a suitable version of Landlock.
pub(crate) fn ruleset(host: &Host, files: &Files) -> std::io::Result<Option<OwnedFd>> {
    // SAFETY: with this flag, the call takes no attributes.
    let version =
        unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, QUERY_VERSION) };
    // Version 1 forbids every rename between folders, which correct programs need.
    if version < 2 {
        return Ok(None);
    }
    let all = ((TRUNCATE << u8::from(version >= 3)) - 1) & !READ_DIR;
    let attributes = [all, 0, if version >= 6 { SCOPE_SIGNAL } else { 0 }];
    // SAFETY: the pointer and the length describe `attributes`. The call returns a new descriptor.
    let file = unsafe {
        sys::new_descriptor(libc::syscall(
            libc::SYS_landlock_create_ruleset,
            attributes.as_ptr(),
            24_usize,
            0,
        ))
    }?;
    let moved = host.mounts.iter().filter(|mount| mount.shown != mount.real);
    // A mount that stands for a link of the machine does not cover the link's target.
    let covered = |mount: &Mount| {
        Some(mount.shown.canonicalize().unwrap_or_else(|_| mount.shown.clone()))
            .filter(|it| *it != mount.real)
    };
    let ruleset = Ruleset { file, all, hidden: moved.filter_map(covered).collect() };
    for mount in &host.mounts {
        if !mount.is_writable {
            if let Ok(real) = mount.real.canonicalize() {
                ruleset.allow_reading(&real);
            }
        } else if !mount.is_own() && mount.real != Path::new("/dev") {
            ruleset.allow(&mount.real, all);
        }
    }
    let (store, images) = files.table().real_folders();
    ruleset.allow(&store, all);
    for image in images {
        ruleset.allow(&image, EXECUTE | READ_FILE);
    }
    for path in host.temporary.iter().cloned().chain(DEVICES.map(|name| Path::new("/dev").join(name))) {
        ruleset.allow(&path, all);
    }
    Ok(Some(ruleset.file))
}

impl Ruleset {
    fn allow_reading(&self, path: &Path) {
        if !self.hidden.iter().any(|hidden| hidden.starts_with(path)) {
            return self.allow(path, EXECUTE | READ_FILE);
        }
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        for entry in entries.filter(|_| !self.hidden.iter().any(|hidden| hidden == path)) {
            if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
                self.allow_reading(&entry.path());
            }
        }
    }

    /// A missing or unreachable file needs no rule.
    fn allow(&self, path: &Path, rights: u64) {
        let Ok(file) = File::options().read(true).custom_flags(libc::O_PATH).open(path) else { return };
        let rights = rights & self.all & if path.is_dir() { u64::MAX } else { OF_FILES };
        let rule = [&rights.to_ne_bytes()[..], &file.as_raw_fd().to_ne_bytes()].concat();
        // SAFETY: `rule` has the layout of the packed `landlock_path_beneath_attr`.
        unsafe {
            libc::syscall(libc::SYS_landlock_add_rule, self.file.as_raw_fd(), PATH_BENEATH, rule.as_ptr(), 0)
        };
    }
}

const QUERY_VERSION: u32 = 1;
const PATH_BENEATH: u32 = 1;
const SCOPE_SIGNAL: u64 = 2;
const EXECUTE: u64 = 1;
const WRITE_FILE: u64 = 2;
const READ_FILE: u64 = 4;
const READ_DIR: u64 = 8;
const TRUNCATE: u64 = 1 << 14;
const OF_FILES: u64 = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE;
