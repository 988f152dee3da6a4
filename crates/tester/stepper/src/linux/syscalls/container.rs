//! The files of a container that are not in its table: /proc, a few devices, and pipes and sockets. The
//! kernel would describe them, and decide about them, by the real user.
//!
//! **Invariant.** No call changes a name or an attribute on the machine, or a setting of its kernel.

use std::fmt::Write as _;
use std::fs::{self, Metadata};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use libc::{O_ACCMODE, O_RDONLY, O_WRONLY};

use super::requests::Request;
use super::{Syscall, names, proc, status};
use crate::EPOCH_NS;
use crate::capabilities::FOWNER;
use crate::files::attributes::{DISK_DEVICE, MEMORY_DEVICE, Status};
use crate::files::inode::{Attributes, Caller, Kind, READ, WRITE};
use crate::files::tree::MountInfo;
use crate::host::ProcessIds as _;
use crate::host::paths::Target;
use crate::host::procfs::{self, Procfs};
use crate::host::tracee::Errno;
use crate::host::view::bytes;
use crate::linux::kernel::setup;

impl Syscall<'_> {
    /// Returns the result of a call on names or attributes, unless it is the same as for any other host.
    pub(super) fn answer_in_container(
        &mut self,
        request: &Request,
        flags: i32,
        target: &Target,
    ) -> Result<Option<i64>, Errno> {
        if matches!(request, Request::Use | Request::Watch(..) | Request::DiskStatus(_)) {
            return Ok(None);
        }
        let path = self.path_for_stepper(target);
        if let Request::ReadLink(buffer, capacity) = *request {
            let is_program = procfs::owner(&path).is_some() && path.ends_with("exe");
            let Ok(real) = fs::read_link(&path) else { return Ok(None) };
            let shown = self.kernel.interceptor.shown(
                &Procfs { call: self.call, ids: &self.kernel.process_view() }.magic_target(&path, real)?,
            );
            return is_program
                .then(|| names::write_link(self.call, bytes(&shown), buffer, capacity))
                .transpose();
        }
        let follows = target.name.is_empty() || flags & libc::AT_SYMLINK_NOFOLLOW == 0;
        let real = if follows { path.metadata() } else { path.symlink_metadata() }?;
        let Some(status) = self.status_in_container(target, &real, follows) else {
            return if matches!(request, Request::Status { .. }) { Ok(None) } else { Err(Errno::OPNOTSUPP) };
        };
        let caller = &self.kernel.interceptor.caller;
        match *request {
            Request::Status { buffer, is_extended } if status.kind == Kind::Device => {
                let number = (libc::major(real.rdev()), libc::minor(real.rdev()));
                status::write_device(self.call.tracee, buffer, &status, number, is_extended)?;
            }
            Request::Status { buffer, is_extended } => {
                status::write(self.call.tracee, buffer, &status, is_extended)?;
            }
            Request::Access(wanted) => self.check_in_container(&path, &status, wanted)?,
            Request::SetOwner(user, group) => {
                status.attributes.check_new_owner(caller, user, group)?;
                if let Some(stream) = self.kernel.streams.attributes_mut(&real) {
                    (stream.user, stream.group) =
                        (user.unwrap_or(stream.user), group.unwrap_or(stream.group));
                }
            }
            Request::SetMode(mode) if caller.user == status.attributes.user || caller.may(FOWNER) => {
                if let Some(stream) = self.kernel.streams.attributes_mut(&real) {
                    stream.mode = mode & 0o7777;
                }
            }
            Request::SetTimes(_) => self.check_in_container(&path, &status, WRITE)?,
            Request::ListAttributes(..) => {}
            Request::Attribute(..) | Request::SetAttribute(..) => return Err(Errno::OPNOTSUPP),
            Request::Create(..) | Request::CreateLink(_) => return Err(Errno::EXIST),
            Request::Truncate(_) if real.nlink() == 0 || !real.is_file() => return Ok(None),
            _ => return Err(Errno::PERM),
        }
        Ok(Some(0))
    }

    /// Checks an `open`.
    pub(super) fn admit_in_container(&mut self, target: &Target, flags: i32) -> Result<(), Errno> {
        let path = self.path_for_stepper(target);
        let wanted = match flags & O_ACCMODE {
            _ if flags & libc::O_PATH != 0 => return Ok(()),
            O_RDONLY => READ,
            O_WRONLY => WRITE,
            _ => READ | WRITE,
        };
        if is_private(&path)
            && procfs::owner(&path).is_some_and(|owner| !self.kernel.process_view().may_inspect(owner))
        {
            return Err(Errno::ACCES);
        }
        // A missing file may be one that is generated.
        let status = path.metadata().ok().and_then(|real| self.status_in_container(target, &real, true));
        status.map_or(Ok(()), |status| self.check_in_container(&path, &status, wanted))
    }

    /// Opens another process's file in /proc for the caller, if Landlock may refuse that. Each command is in
    /// a domain of its own.
    pub(super) fn open_across_commands(&mut self, real: &Path, flags: i32) -> Result<Option<i32>, Errno> {
        let is_guarded = is_private(real) || proc::linked_descriptor(self.call, real).is_some();
        if !self.kernel.has_root()
            || !is_guarded
            || procfs::owner(real).is_none_or(|owner| owner == self.call.process)
        {
            return Ok(None);
        }
        let mode = flags & O_ACCMODE;
        let file = fs::File::options()
            .read(mode != O_WRONLY)
            .write(mode != O_RDONLY)
            .custom_flags(flags)
            .open(real)?;
        let given = self.give_lowest(file.as_raw_fd(), flags & libc::O_CLOEXEC != 0);
        given.map(Some).map_err(|error| {
            log::debug!("stepper: file of another process not opened: {error}");
            Errno(libc::EMFILE)
        })
    }

    /// The text of `mountinfo`, or else of `mounts`.
    pub(super) fn container_mounts(&self, is_detailed: bool) -> String {
        let mut text = String::new();
        for (next, MountInfo { path, device, is_read_only, is_executable }) in
            (23..).zip(self.kernel.storage.files.table().mount_table())
        {
            let path = path.to_string_lossy().replace(' ', "\\040");
            // The first three ids are those of `statx`.
            let (id, source, kind, (major, minor)) = match &*path {
                "/" => (20, "/dev/vda", "ext4", device),
                "/proc" => (21, "proc", "proc", proc::PROC_DEVICE),
                "/dev/shm" if device == MEMORY_DEVICE => (22, "shm", "tmpfs", device),
                "/sys" => (next, "sysfs", "sysfs", device),
                _ if device == DISK_DEVICE => (next, "/dev/vda", "ext4", device),
                _ => (next, "tmpfs", "tmpfs", device),
            };
            let parent = if path == "/" { 1 } else { 20 };
            let access =
                [if is_read_only { "ro" } else { "rw" }, if is_executable { "" } else { ",noexec" }].concat();
            let _ = if is_detailed {
                writeln!(
                    text,
                    "{id} {parent} {major}:{minor} / {path} {access},relatime - {kind} {source} rw"
                )
            } else {
                writeln!(text, "{source} {path} {kind} {access},relatime 0 0")
            };
        }
        text
    }

    fn path_for_stepper(&self, target: &Target) -> PathBuf {
        match self.call.fd() {
            _ if !target.name.is_empty() => {
                Procfs { call: self.call, ids: &self.kernel.process_view() }.for_supervisor(&target.file.real)
            }
            libc::AT_FDCWD => self.call.tracee.proc_path("cwd"),
            number => self.call.tracee.proc_path(&format!("fd/{number}")),
        }
    }

    /// `None` for a file without a kind, such as an eventfd. The calling user is reported as the owner
    /// of the program's pipes and sockets.
    fn status_in_container(&mut self, target: &Target, real: &Metadata, follows: bool) -> Option<Status> {
        if let Some(mut status) = self.generated_status(&target.file, follows) {
            let owner = self.owner_in_proc(&self.without_self(&target.file.shown), &status);
            (status.attributes.user, status.attributes.group) = owner.unwrap_or_default();
            if setup::is_generated(&target.file.real) {
                status.attributes.mode = if status.kind == Kind::Folder { 0o555 } else { 0o444 };
            }
            return Some(status);
        }
        let kinds = [Kind::Regular, Kind::Folder, Kind::Pipe, Kind::Socket, Kind::Device];
        let kind = kinds.into_iter().find(|kind| kind.bits() == real.mode() & libc::S_IFMT)?;
        let owner = Caller { now_ns: EPOCH_NS.into(), ..self.kernel.interceptor.caller.clone() };
        let mut status = Status {
            device: (libc::major(real.dev()), libc::minor(real.dev())),
            inode: real.ino(),
            kind,
            links: real.nlink(),
            length: real.len(),
            pages: real.len().div_ceil(crate::files::PAGE),
            attributes: Attributes::new(real.mode() & 0o777, &owner),
        };
        if let Some(stream) = self.kernel.streams.attributes_mut(real) {
            status.attributes = stream.clone();
        } else if matches!(kind, Kind::Device | Kind::Folder) {
            (status.device, status.inode) = (MEMORY_DEVICE, 1 + real.rdev());
            (status.attributes.user, status.attributes.group) = (0, 0);
        }
        Some(status)
    }

    /// The user and the group, unless the file is root's.
    fn owner_in_proc(&self, shown: &Path, status: &Status) -> Option<(u32, u32)> {
        let process = self.kernel.ids.real(procfs::owner(shown)?.0)?;
        let is_public = status.kind == Kind::Folder && status.attributes.mode == 0o555;
        let owner = self.kernel.credentials_of(process);
        (is_public || self.kernel.processes.get(self.kernel.ids.shown(process))?.is_dumpable)
            .then_some((owner.user.effective, owner.group.effective))
    }

    fn check_in_container(&self, path: &Path, status: &Status, wanted: u32) -> Result<(), Errno> {
        let owner = procfs::owner(path).filter(|_| path.iter().all(|name| name != "net"));
        let is_allowed = if status.device != proc::PROC_DEVICE || owner.is_some() {
            // Even an undumpable process can list its descriptors.
            status.attributes.permit(&self.kernel.interceptor.caller, status.kind, wanted)
                || owner == Some(self.kernel.task().tracee) && path.ends_with("fd")
        } else if wanted & WRITE != 0 {
            return Err(Errno(libc::EROFS));
        } else {
            // It describes the machine, on which the container has no privileges.
            wanted & !status.attributes.mode == 0
        };
        if is_allowed { Ok(()) } else { Err(Errno::ACCES) }
    }
}

/// Whether a process's file in /proc is only for those who may trace it.
fn is_private(path: &Path) -> bool {
    let names = ["environ", "auxv", "maps", "smaps", "mem", "io", "fdinfo", "map_files"];
    path.iter().any(|part| names.iter().any(|&name| part == name))
}
