//! `open` and its variants.

use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use libc::{O_ACCMODE, O_PATH, O_RDONLY};

use super::{Action, Call, Syscall, proc, status};
use crate::Notice;
use crate::channels::Name;
use crate::files::inode::Kind;
use crate::files::names::Entry;
use crate::host::paths::Target;
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::libc;
use crate::shared::STATE;
use crate::shared::lent_files::Status;

impl Syscall<'_> {
    pub(super) fn open(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let targets = self.targets()?;
        if let Some(adapter) = self.kernel.on_open(&targets[0].name)? {
            return self.open_instead(&adapter, O_RDONLY | libc::O_CLOEXEC).map(Action::Return);
        }
        match &targets[0].file.entry {
            _ if targets[0].name.is_empty() => Err(Errno::NOENT),
            Some(entry) => self.open_in_table(entry).inspect_err(|&errno| {
                if errno == Errno::NOENT && entry.inode.is_none() {
                    self.kernel.lend_from_table(self.call, &targets[0], &Status::MISSING);
                }
            }),
            None => self.open_on_machine(targets),
        }
    }

    /// Makes the caller open an existing real file, and returns the descriptor.
    pub(super) fn open_instead(&mut self, real: &Path, flags: i32) -> Result<i64, Errno> {
        let arguments = self.kernel.interceptor.opening(self.call, real, flags, STATE)?;
        self.call.replace(libc::SYS_openat, arguments);
        match self.kernel.complete(self.call).ok_or(Errno(libc::ESRCH))? {
            number @ 0.. => {
                self.kernel.descriptors.note_new(self.call.process, number as i32);
                Ok(number)
            }
            error => Err(Errno(-error as i32)),
        }
    }

    fn open_in_table(&mut self, entry: &Entry) -> Result<Action, Errno> {
        let (flags, mode) = flags_and_mode(self.call);
        let opening =
            self.kernel.storage.files.table().open(&self.kernel.interceptor.caller, entry, flags, mode)?;
        self.kernel.replace_superseded(Some(self.call));
        // The kernel protects only the loader of a container's program.
        if self.kernel.has_root()
            && flags & O_ACCMODE != O_RDONLY
            && self.kernel.processes.is_running(opening.inode)
        {
            return Err(Errno(libc::ETXTBSY));
        }
        let kind = self.kernel.storage.files.table().kind(opening.inode);
        let action = if kind == Kind::Pipe && flags & O_PATH == 0 {
            self.open_fifo(Name::Own(opening.inode.0), &opening.real, opening.real_flags)?
        } else {
            let number = self.open_instead(&opening.real, opening.real_flags)?;
            if matches!(kind, Kind::Regular | Kind::Folder) {
                let is_regular = kind == Kind::Regular;
                self.kernel.descriptors.note_opened(
                    self.call.process,
                    number as i32,
                    opening.inode,
                    is_regular,
                );
            }
            Action::Return(number)
        };
        if !self.kernel.storage.files.table().is_in_store(&opening.real) {
            let status = self.kernel.storage.files.table().status(opening.inode)?;
            self.kernel.lend_from_image(opening.inode, &opening.real, &status::for_guest(&status));
        }
        self.kernel.storage.files.table().finish_opening(&self.kernel.interceptor.caller, &opening)?;
        Ok(action)
    }

    /// Replaces or reports the files whose contents differ between runs.
    fn open_on_machine(&mut self, targets: Vec<Target>) -> Result<Action, Errno> {
        let (file, flags) = (&targets[0].file, flags_and_mode(self.call).0);
        let path = &file.shown;
        if path == Path::new("/dev/tty") {
            return self.open_terminal(self.controlling_terminal()?, flags);
        } else if let Some(device) = self.terminal_at(file) {
            return self.open_terminal(device, flags);
        } else if self.kernel.has_root() {
            self.admit_in_container(&targets[0], flags)?;
        }
        self.admit_opening(&targets[0], flags)?;
        if let Some(text) = self.generated_file(path) {
            // `pthread_setname_np` writes to the `comm` of another thread.
            if flags & O_ACCMODE != O_RDONLY && !path.ends_with("comm") {
                return Err(Errno::ACCES);
            }
            self.note_reading(path);
            let copy = self.kernel.private.generate(&self.without_self(path), &text)?;
            return self.open_instead(&copy, flags).map(Action::Return);
        }
        let is_under = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if flags & O_ACCMODE != O_RDONLY && !self.kernel.is_server && !is_under(&["/dev", "/proc"]) {
            self.kernel
                .notice(Notice::Leak(format!("writes {} outside its working directory", path.display())));
        } else if proc::is_volatile(path) {
            self.kernel.notice(Notice::Leak(format!("reads {}", path.display())));
        }
        // Most files are opened in these folders, which have no named pipes.
        if !is_under(&["/usr", "/lib", "/etc", "/proc", "/sys"])
            && (file.is_writable || flags & O_ACCMODE == O_RDONLY)
            && flags & O_PATH == 0
            && let Some(pipe) = file.real.symlink_metadata().ok().filter(|it| it.file_type().is_fifo())
        {
            let name = Name::on_machine(&pipe);
            if self.kernel.net.channels().is_foreign(&name) {
                self.kernel
                    .notice(Notice::Refused(format!("opens the machine's named pipe {}", path.display())));
            }
            return self.open_fifo(name, &file.real, flags);
        }
        self.pass_opening(targets, flags)
    }
}

pub(crate) fn flags_and_mode(call: &Call) -> (i32, u32) {
    match (call.number(), call.arguments()) {
        (libc::SYS_openat, [_, _, flags, mode, ..]) | (libc::SYS_open, [_, flags, mode, ..]) => {
            (flags as i32, mode as u32)
        }
        (_, [_, mode, ..]) => (libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC, mode as u32),
    }
}
