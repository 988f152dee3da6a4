//! A Landlock ruleset that keeps a program inside its mounts even if it deceives the interceptor.
//!
//! The program may read all files except those that a mount covers, and change only the writable mounts.
//! Names stay visible: a rule that allows listing a folder would allow it for all folders inside. A container
//! has no mount for the machine's `/`, so it may read nothing but its images.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::files::mounts::DEVICES;
use crate::sys;
use crate::{Files, Host, Mount};

struct Ruleset<'a> {
    file: OwnedFd,
    all: u64,
    hidden: &'a [PathBuf],
}

/// All that a ruleset depends on, apart from the entries of the folders above the hidden paths.
#[derive(PartialEq)]
struct Plan {
    hidden: Vec<PathBuf>,
    /// With the device and the inode. A ruleset keeps those from being used again.
    grants: Vec<(Grant, PathBuf, Option<[u64; 2]>)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Grant {
    ReadingUnlessHidden,
    Reading,
    All,
}

/// `None` if the kernel lacks a suitable version of Landlock.
///
/// A ruleset has hundreds of rules, so a host that starts again and again keeps its own for a moment.
pub(crate) fn ruleset(host: &Host, files: &Files) -> io::Result<Option<OwnedFd>> {
    thread_local!(static LATEST: RefCell<VecDeque<(Plan, Instant, OwnedFd)>> = const { RefCell::new(VecDeque::new()) });
    // SAFETY: with this flag, the call takes no attributes.
    let version =
        unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, QUERY_VERSION) };
    // Version 1 forbids every rename between folders, which correct programs need.
    if version < 2 {
        return Ok(None);
    }
    let plan = Plan::new(host, files);
    #[expect(clippy::disallowed_methods, reason = "a kept ruleset allows what a new one would")]
    let now = Instant::now();
    LATEST.with_borrow_mut(|latest| {
        latest.retain(|(_, made, _)| now - *made < KEPT_FOR);
        if let Some((_, _, file)) = latest.iter().find(|it| it.0 == plan) {
            return file.try_clone().map(Some);
        }
        let file = plan.build(version)?;
        latest.push_front((plan, now, file.try_clone()?));
        latest.truncate(KEPT_MAX);
        Ok(Some(file))
    })
}

impl Plan {
    fn new(host: &Host, files: &Files) -> Self {
        let moved = host.mounts.iter().filter(|mount| mount.shown != mount.real);
        // A mount that stands for a link of the machine does not cover the link's target.
        let covered = |mount: &Mount| {
            Some(mount.shown.canonicalize().unwrap_or_else(|_| mount.shown.clone()))
                .filter(|it| *it != mount.real)
        };
        let mut grants = Vec::new();
        for mount in &host.mounts {
            if !mount.is_writable {
                grants.extend(mount.real.canonicalize().map(|real| (Grant::ReadingUnlessHidden, real)));
            } else if !mount.is_own() && mount.real != Path::new("/dev") {
                grants.push((Grant::All, mount.real.clone()));
            }
        }
        let (store, images) = files.table().real_folders();
        if !host.temporary.as_ref().is_some_and(|temporary| store.starts_with(temporary)) {
            grants.push((Grant::All, store));
        }
        grants.extend(images.into_iter().map(|image| (Grant::Reading, image)));
        let writable = host.temporary.iter().cloned().chain(DEVICES.map(|name| Path::new("/dev").join(name)));
        grants.extend(writable.map(|path| (Grant::All, path)));
        let identified = |(grant, path): (Grant, PathBuf)| {
            let identity = path.metadata().ok().map(|it| [it.dev(), it.ino()]);
            (grant, path, identity)
        };
        Self {
            hidden: moved.filter_map(covered).collect(),
            grants: grants.into_iter().map(identified).collect(),
        }
    }

    fn build(&self, version: i64) -> io::Result<OwnedFd> {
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
        let ruleset = Ruleset { file, all, hidden: &self.hidden };
        for (grant, path, _) in &self.grants {
            match grant {
                Grant::ReadingUnlessHidden => ruleset.allow_reading(path),
                Grant::Reading => ruleset.allow(path, EXECUTE | READ_FILE),
                Grant::All => ruleset.allow(path, all),
            }
        }
        Ok(ruleset.file)
    }
}

impl Ruleset<'_> {
    fn allow_reading(&self, path: &Path) {
        if !self.hidden.iter().any(|hidden| hidden.starts_with(path)) {
            return self.allow(path, EXECUTE | READ_FILE);
        }
        if self.hidden.iter().any(|hidden| hidden == path) {
            return;
        }
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
                self.allow_reading(&entry.path());
            }
        }
    }

    /// A missing or unreachable file needs no rule.
    fn allow(&self, path: &Path, rights: u64) {
        let Ok(file) = File::options().read(true).custom_flags(libc::O_PATH).open(path) else { return };
        let fits = rights & !OF_FILES == 0 || path.is_dir();
        let rights = rights & self.all & if fits { u64::MAX } else { OF_FILES };
        let rule = [&rights.to_ne_bytes()[..], &file.as_raw_fd().to_ne_bytes()].concat();
        // SAFETY: `rule` has the layout of the packed `landlock_path_beneath_attr`.
        unsafe {
            libc::syscall(libc::SYS_landlock_add_rule, self.file.as_raw_fd(), PATH_BENEATH, rule.as_ptr(), 0)
        };
    }
}

/// A file that is new in a folder such as /etc stays unreadable for this long, as for a program that runs.
const KEPT_FOR: Duration = Duration::from_secs(1);
const KEPT_MAX: usize = 8;
const QUERY_VERSION: u32 = 1;
const PATH_BENEATH: u32 = 1;
const SCOPE_SIGNAL: u64 = 2;
const EXECUTE: u64 = 1;
const WRITE_FILE: u64 = 2;
const READ_FILE: u64 = 4;
const READ_DIR: u64 = 8;
const TRUNCATE: u64 = 1 << 14;
const OF_FILES: u64 = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE;
