//! Keeps replays truthful and harmless, although a snapshot has no copy of the machine's files and a history
//! does not have what others do to the host's.
//!
//! **Invariant.** A replay changes no file of the machine. When the run changes one, its past is forgotten,
//! and a replay that tries to has diverged. So has a replay that finds another version of a file than the
//! run did.

use std::fs::{self, Metadata};
use std::os::fd::RawFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::answers::Tape;
use crate::Files;
use crate::host::ProcessIds;
use crate::host::call::Call;
use crate::host::paths::{self, Target};
use crate::host::procfs::{self, Procfs};
use crate::host::tracee::{Errno, Tracee};
use crate::host::view::View;
use crate::linux::kernel::setup::is_generated;
use crate::linux::kernel::storage::FileUse;
use crate::linux::kernel::table::{self, Flag};
use crate::linux::syscalls::{opening, requests};

/// Looks at a use of a file before it happens. Each check returns the use's effect, and fails only in a
/// replay.
pub(super) struct Screen<'a> {
    pub(super) tape: &'a Tape,
    pub(super) stretch: u64,
    pub(super) view: &'a View,
    pub(super) files: &'a Files,
}

/// A use of one of the machine's files that no replay may repeat.
pub(super) struct Effect {
    shown: PathBuf,
    kind: FileUse,
}

#[derive(Hash)]
enum Version {
    Missing,
    /// Such as a folder, a device, or a file without a name.
    Untracked,
    Own(u64),
    OnMachine {
        inode: u64,
        bytes: u64,
        modified: (i64, i64),
    },
}

impl Effect {
    /// Whether it goes on after its call, so that later snapshots would share in it.
    pub(super) fn is_lasting(&self) -> bool {
        self.kind != FileUse::Change
    }

    pub(super) fn describe(&self) -> String {
        let verb = match self.kind {
            FileUse::Change => "changed",
            FileUse::SharedMapping => "mapped",
            FileUse::Lock => "locked",
            FileUse::Read => unreachable!("a read has no effect"),
        };
        format!("it has {verb} {} outside its own folders", self.shown.to_string_lossy().escape_debug())
    }
}

impl Screen<'_> {
    pub(super) fn descriptor(
        &self,
        tracee: Tracee,
        number: RawFd,
        kind: FileUse,
    ) -> Result<Option<Effect>, Errno> {
        let link = tracee.proc_path(&format!("fd/{number}"));
        let (Ok(real), Ok(metadata)) = (fs::read_link(&link), link.metadata()) else { return Ok(None) };
        if kind == FileUse::Read || kind == FileUse::SharedMapping && !procfs::is_open_for_writing(&link) {
            self.compare_version(&real, Some(&metadata));
        } else if metadata.nlink() > 0 && (kind == FileUse::Lock || !metadata.file_type().is_char_device()) {
            return self.effect(&real, kind);
        }
        Ok(None)
    }

    /// For a call on names or attributes that the kernel is about to run.
    pub(super) fn targets(
        &self,
        call: &Call,
        ids: &dyn ProcessIds,
        targets: &[Target],
    ) -> Result<Option<Effect>, Errno> {
        let mut latest = None;
        for Target { file, .. } in targets.iter().filter(|it| it.file.entry.is_none()) {
            let is_in_proc = file.real.starts_with("/proc");
            let real = if is_in_proc {
                fs::read_link(Procfs { call, ids }.for_supervisor(&file.real)).unwrap_or_default()
            } else {
                file.real.clone()
            };
            let metadata = real.symlink_metadata().ok();
            if file.is_writable && changes(call, metadata.as_ref()) {
                latest = self.effect(&real, FileUse::Change)?.or(latest);
            } else if !is_in_proc && self.is_on_machine(&real) {
                self.compare_version(&real, metadata.as_ref());
            }
        }
        Ok(latest)
    }

    /// For anything but a read of a real path.
    pub(super) fn effect(&self, real: &Path, kind: FileUse) -> Result<Option<Effect>, Errno> {
        if !self.is_on_machine(real) {
            return Ok(None);
        }
        let effect = Effect { shown: self.view.shown(real), kind };
        if !self.tape.is_recording {
            self.tape.diverge(|| effect.describe());
            return Err(Errno(libc::EROFS));
        }
        Ok(Some(effect))
    }

    fn compare_version(&self, real: &Path, metadata: Option<&Metadata>) {
        let own = self.files.table().version_of(real);
        let version = match metadata {
            None => Version::Missing,
            Some(it) if !it.is_file() || it.nlink() == 0 => Version::Untracked,
            Some(it) if self.is_on_machine(real) => Version::OnMachine {
                inode: it.ino(),
                bytes: it.len(),
                modified: (it.mtime(), it.mtime_nsec()),
            },
            Some(_) => own.map_or(Version::Untracked, Version::Own),
        };
        self.tape.compare((self.stretch, version), || {
            format!(
                "it does not find {} as the run did",
                self.view.shown(real).to_string_lossy().escape_debug()
            )
        });
    }

    /// Whether the run and its copies have the same file at a real path.
    fn is_on_machine(&self, real: &Path) -> bool {
        real.is_absolute()
            && !["/proc", "/sys"].iter().any(|it| real.starts_with(it))
            && !real.as_os_str().as_encoded_bytes().ends_with(crate::sys::DELETED.as_bytes())
            && !is_generated(real)
            && self.files.table().inode_of(real).is_none()
    }
}

/// Whether a call may change what is at one of its paths.
fn changes(call: &Call, found: Option<&Metadata>) -> bool {
    use requests::Request::{Create, CreateLink, RemoveFolder, SetAttribute, SetMode, SetOwner, Unlink};
    if table::row(call.number()).has(Flag::Opening) {
        let (flags, _) = opening::flags_and_mode(call);
        return found.map_or(flags & libc::O_CREAT != 0, |it| it.is_file() && flags & libc::O_TRUNC != 0);
    }
    match requests::decode(call) {
        Ok((Create(..) | CreateLink(_), _)) => found.is_none(),
        Ok((Unlink | RemoveFolder | SetMode(_) | SetOwner(..) | SetAttribute(..), _)) => found.is_some(),
        _ => paths::changes_files(call.number()),
    }
}
