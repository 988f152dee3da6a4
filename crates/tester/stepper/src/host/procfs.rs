//! The paths in /proc, whose meaning depends on the thread that uses them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::ProcessIds;
use super::call::Call;
use super::tracee::{Errno, Tracee};

/// /proc as the thread of one call sees it.
pub(crate) struct Procfs<'a> {
    pub(crate) call: &'a Call,
    pub(crate) ids: &'a dyn ProcessIds,
}

impl Procfs<'_> {
    /// Translates the ids in /proc/1 and /proc/self/task/1. Other programs' processes do not exist.
    pub(super) fn with_real_ids(&self, path: PathBuf) -> Result<PathBuf, Errno> {
        if !path.starts_with("/proc") {
            return Ok(path);
        }
        let mut real = PathBuf::new();
        for part in &path {
            // A zombie's folder is elsewhere, and has the id that the program sees.
            let is_id = real == Path::new("/proc") || real.ends_with("task") && real.starts_with("/proc");
            let id = part.to_str().and_then(|text| text.parse().ok()).filter(|_| is_id);
            match id.map(|id| (id, self.ids.real(id))) {
                Some((_, Some(tracee))) => real.push(tracee.0.to_string()),
                Some((id, None)) => {
                    let folder = (real == Path::new("/proc")).then(|| self.ids.zombie_folder(id));
                    real = folder.flatten().ok_or(Errno(libc::ENOENT))?;
                }
                None => real.push(part),
            }
        }
        Ok(real)
    }

    /// Where a process's link leads, for which the kernel has this `target`.
    pub(crate) fn magic_target(&self, link: &Path, target: PathBuf) -> Result<PathBuf, Errno> {
        match owner(link) {
            Some(owner) if !self.ids.may_inspect(owner) => Err(Errno::ACCES),
            Some(owner) if link.ends_with("exe") => Ok(self.ids.loaded_program(owner).unwrap_or(target)),
            _ => Ok(target),
        }
    }

    /// The path by which the supervisor reaches the file that the thread reaches by `real`.
    pub(crate) fn for_supervisor(&self, real: &Path) -> PathBuf {
        let Call { process, tracee, .. } = self.call;
        match (real.strip_prefix("/proc/self"), real.strip_prefix("/proc/thread-self")) {
            (Ok(rest), _) => process.proc_path("").join(rest),
            (_, Ok(rest)) => process.proc_path(&format!("task/{}", tracee.0)).join(rest),
            _ => real.to_owned(),
        }
    }
}

/// The reverse of [`Procfs::with_real_ids`], for the path of an open folder.
pub(crate) fn with_shown_ids(real: PathBuf, ids: &dyn ProcessIds) -> PathBuf {
    if !real.starts_with("/proc") {
        return real;
    }
    real.iter().fold(PathBuf::new(), |shown, part| {
        let is_id = shown == Path::new("/proc") || shown.ends_with("task");
        match part.to_str().and_then(|text| text.parse().ok()).filter(|_| is_id) {
            Some(id) => shown.join(ids.shown(Tracee(id)).to_string()),
            None => shown.join(part),
        }
    })
}

/// Whether a link such as /proc/7/fd/3 leads to a file that is no longer at the link's `target`.
pub(super) fn is_deleted(link: &Path, target: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(link) != identity(target)
}

/// Whether a link belongs to a process, so that the kernel follows it without reading it. The others in
/// /proc, such as /proc/net, are ordinary links.
pub(super) fn is_magic_link(link: &Path) -> bool {
    owner(link).is_some()
}

/// The process that a real path in /proc belongs to.
pub(crate) fn owner(real: &Path) -> Option<Tracee> {
    real.strip_prefix("/proc").ok()?.iter().next()?.to_str()?.parse().ok().map(Tracee)
}

/// Whether a link stands for a descriptor that is open for writing.
pub(crate) fn is_open_for_writing(link: &Path) -> bool {
    access_mode(link).is_some_and(|mode| mode != libc::O_RDONLY)
}

/// `O_RDONLY`, `O_WRONLY` or `O_RDWR`, for the descriptor that a link stands for.
fn access_mode(link: &Path) -> Option<i32> {
    let info = fs::read_to_string(link.parent()?.with_file_name("fdinfo").join(link.file_name()?)).ok()?;
    let flags = i32::from_str_radix(info.lines().find_map(|line| line.strip_prefix("flags:"))?.trim(), 8);
    Some(flags.ok()? & libc::O_ACCMODE)
}
