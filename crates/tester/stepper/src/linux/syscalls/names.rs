//! The calls on names and attributes. The host's table answers for its own files, and the kernel for the
//! machine's.

use super::requests::{self, Request};
use super::{Action, Call, Syscall, proc, status};
use crate::channels::Name;
use crate::files::Ino;
use crate::files::attributes::{DISK_DEVICE, NewTime};
use crate::files::inode::{Kind, WRITE};
use crate::files::names::Entry;
use crate::host::paths::{self, Target};
use crate::host::tracee::Errno;
use crate::linux::kernel::table::{self, Flag};
use crate::shared::lent_files;
use crate::{DiskUse, sys};

impl Syscall<'_> {
    pub(super) fn name_call(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (request, flags) = requests::decode(self.call)?;
        if paths::changes_files(self.call.number())
            && let Some(stall) = self.stall_before_change(|_| describe_change(self.call, &request))
        {
            self.kernel.storage.activity.is_replacing_file |=
                matches!(request, Request::Rename(_) | Request::Unlink);
            return Ok(stall);
        }
        if let (Request::Access(_), Some(own)) =
            (&request, &self.kernel.tasks[&self.kernel.current].credentials)
            && flags & libc::AT_EACCESS == 0
        {
            own.apply_real_ids_to(&mut self.kernel.interceptor.caller);
        }
        if let Request::Status { buffer, is_extended } = request
            && let Some(inode) = self.described_inode(flags)
        {
            let status = self.kernel.storage.files.table().status(inode)?;
            return status::write(self.call.tracee, buffer, &status, is_extended).map(|()| Action::Return(0));
        }
        if let Request::Watch(number, _) = request {
            self.watcher(number)?;
        } else if matches!(request, Request::SetTimes([NewTime::Unchanged, NewTime::Unchanged])) {
            // Linux does not even look at the path.
            return Ok(Action::Return(0));
        }
        let targets = self.targets()?;
        let named = &targets[usize::from(flags & libc::AT_EMPTY_PATH != 0)..];
        let is_refused = request.is_change() && targets.iter().any(|it| self.is_read_only(&it.file));
        if named.iter().any(|it| it.name.is_empty()) {
            return Err(Errno::NOENT);
        } else if !is_refused && targets.iter().all(|it| it.file.entry.is_none())
            || matches!(request, Request::Use)
        {
            return self.on_machine(&request, flags, targets);
        } else if requests::needs_open_file(self.call) && requests::is_only_path(self.call, self.call.fd()) {
            return Err(Errno(libc::EBADF));
        } else if is_refused {
            return Err(self.refuse_change(&request, &targets));
        }
        let (first, last) = (&targets[0].file, &targets[targets.len() - 1].file);
        let (Some(entry), Some(other), true) = (&first.entry, &last.entry, first.mount == last.mount) else {
            return Err(Errno(libc::EXDEV));
        };
        let result = match request {
            Request::Status { buffer, is_extended } => {
                self.show_status(&targets[0], entry, buffer, is_extended).map(|()| 0)
            }
            Request::Watch(number, mask) => self.watch_in_table(number, entry, mask),
            _ => self.in_table(request, entry, other, !targets[0].name.is_empty()),
        }?;
        self.kernel.replace_superseded(Some(self.call));
        Ok(Action::Return(result))
    }

    /// The file whose descriptor a call asks about, if that is known without a look into /proc.
    fn described_inode(&self, flags: i32) -> Option<Ino> {
        if flags & libc::AT_EMPTY_PATH == 0 {
            return None;
        }
        let inode = self.kernel.known_inode_at(self.call.process, self.call.fd())?;
        let has_no_path = table::row(self.call.number()).has(Flag::OnDescriptor)
            || self.call.tracee.read(self.call.arguments()[1], 1).is_ok_and(|it| it == [0]);
        has_no_path.then_some(inode)
    }

    /// The files that a call names.
    pub(super) fn targets(&self) -> Result<Vec<Target>, Errno> {
        if table::row(self.call.number()).has(Flag::OnDescriptor) {
            return Ok(vec![self.kernel.interceptor.target_of(
                self.call,
                self.call.fd(),
                &self.kernel.ids,
            )?]);
        }
        let targets = self.kernel.interceptor.targets(self.call, &self.kernel.process_view())?;
        if targets.iter().any(|target| proc::is_hidden(&target.file.shown)) {
            Err(Errno::NOENT)
        } else {
            Ok(targets)
        }
    }

    /// Lets the kernel run a call with its real paths.
    pub(super) fn pass_with(&mut self, targets: Vec<Target>) -> Result<Action, Errno> {
        self.kernel.on_path_use(self.call, &targets)?;
        self.kernel.lend_from_machine(self.call, &targets[0]);
        Ok(self
            .kernel
            .interceptor
            .enter_with(self.call, targets, &self.kernel.ids)?
            .map_or(Action::Resume, Action::Return))
    }

    fn show_status(
        &self,
        target: &Target,
        entry: &Entry,
        buffer: u64,
        is_extended: bool,
    ) -> Result<(), Errno> {
        let found = self.kernel.storage.files.table().existing(entry);
        if found == Err(Errno::NOENT) {
            self.kernel.lend_from_table(self.call, target, &lent_files::Status::MISSING);
        }
        let status = self.kernel.storage.files.table().status(found?)?;
        if target.file.lifetime.is_some() {
            self.kernel.lend_from_table(self.call, target, &status::for_guest(&status));
        }
        status::write(self.call.tracee, buffer, &status, is_extended)
    }

    /// `other` is the second file of a link or a rename. Unless `is_named`, a descriptor stands for the
    /// first.
    fn in_table(
        &mut self,
        request: Request,
        entry: &Entry,
        other: &Entry,
        is_named: bool,
    ) -> Result<i64, Errno> {
        let (mut table, caller) = (self.kernel.storage.files.table(), &self.kernel.interceptor.caller);
        let inode = table.existing(entry);
        match request {
            Request::DiskStatus(buffer) => {
                let is_disk = table.device(inode?) == DISK_DEVICE;
                let kind = if is_disk { libc::EXT4_SUPER_MAGIC } else { libc::TMPFS_MAGIC };
                status::write_disk(
                    self.call.tracee,
                    buffer,
                    kind as u64,
                    is_disk && self.kernel.storage.is_full,
                )?;
            }
            Request::Access(wanted) => table.check_access(caller, inode?, wanted)?,
            Request::ReadLink(buffer, capacity) => {
                let no_link = if is_named { Errno::INVAL } else { Errno::NOENT };
                return write_link(self.call, table.target(inode?).ok_or(no_link)?, buffer, capacity);
            }
            Request::Create(kind, mode) => drop(table.create(caller, entry, kind, mode)?),
            Request::CreateLink(target) => table.create_link(caller, entry, target)?,
            Request::Link => table.link(caller, inode?, other)?,
            Request::Unlink => table.unlink(caller, entry)?,
            Request::RemoveFolder => table.remove_folder(caller, entry)?,
            Request::Rename(how) => table.rename(caller, entry, other, how)?,
            Request::Truncate(length) => {
                match table.kind(inode?) {
                    Kind::Regular => table.check_access(caller, inode?, WRITE)?,
                    Kind::Folder => return Err(Errno::ISDIR),
                    _ => return Err(Errno::INVAL),
                }
                table.set_length(caller, inode?, super::disk::allowed_length(self.call, length)?)?;
            }
            Request::SetMode(mode) => table.set_mode(caller, inode?, mode)?,
            Request::SetOwner(user, group) => table.set_owner(caller, inode?, user, group)?,
            Request::SetTimes(times) => table.set_times(caller, inode?, times)?,
            Request::Attribute(name, buffer, capacity) => {
                return write_value(
                    self.call,
                    &table.extended_attribute(caller, inode?, &name)?,
                    buffer,
                    capacity,
                );
            }
            Request::ListAttributes(buffer, capacity) => {
                return write_value(self.call, &table.extended_names(inode?), buffer, capacity);
            }
            Request::SetAttribute(name, value, how) => {
                table.set_extended_attribute(caller, inode?, &name, value, how)?;
            }
            Request::Status { .. } | Request::Watch(..) | Request::Use => {
                unreachable!("they have been handled")
            }
        }
        Ok(0)
    }

    fn on_machine(&mut self, request: &Request, flags: i32, targets: Vec<Target>) -> Result<Action, Errno> {
        if let Some(result) = self.describe_terminal(request, flags, &targets[0]) {
            return result.map(Action::Return);
        } else if self.kernel.has_root()
            && let Some(result) = self.answer_in_container(request, flags, &targets[0])?
        {
            return Ok(Action::Return(result));
        }
        let file = &targets[0].file;
        match *request {
            Request::Status { buffer, is_extended } => {
                if let Some(status) = self.generated_status(file, flags & libc::AT_SYMLINK_NOFOLLOW == 0) {
                    return status::write(self.call.tracee, buffer, &status, is_extended)
                        .map(|()| Action::Return(0));
                }
            }
            Request::ReadLink(buffer, capacity) => {
                if let Some(text) = self.socket_link(&file.real) {
                    return write_link(self.call, text.as_bytes(), buffer, capacity).map(Action::Return);
                }
            }
            Request::Watch(number, mask) => {
                return self.watch_on_machine(number, file, mask).map(Action::Return);
            }
            _ => {}
        }
        let new_pipe = matches!(request, Request::Create(Kind::Pipe, _)).then(|| file.real.clone());
        let action = self.pass_with(targets)?;
        if let Request::DiskStatus(buffer) = *request {
            let result = self.kernel.complete(self.call);
            self.kernel.interceptor.finish(self.call.tracee);
            if result == Some(0) {
                let [kind] = self.call.tracee.read_words(buffer)?;
                status::write_disk(self.call.tracee, buffer, kind, self.kernel.storage.is_full)?;
            }
        } else if let (Some(real), Action::Resume) = (new_pipe, &action) {
            let result = self.kernel.complete(self.call);
            self.kernel.interceptor.finish(self.call.tracee);
            if result == Some(0)
                && let Ok(metadata) = real.metadata()
            {
                self.kernel.net.channels().note_created(Name::on_machine(&metadata));
            }
        } else if matches!(request, Request::Use) {
            // A process that another thread is starting may still have a new copy open for writing, which
            // would keep the kernel from executing it.
            drop(sys::SPAWNING.read());
        }
        Ok(action)
    }
}

fn describe_change(call: &Call, request: &Request) -> DiskUse {
    let (verb, path) = match request {
        Request::Rename(_) => ("rename", paths::last_path(call)),
        Request::Unlink => ("delete", paths::last_path(call)),
        _ => ("change", None),
    };
    let name = path.as_ref().and_then(|path| path.rsplit(|&byte| byte == b'/').next());
    DiskUse { verb, name: name.unwrap_or_default().to_vec(), bytes: 0, file: None }
}

/// The target of a link is cut off silently.
pub(super) fn write_link(call: &Call, text: &[u8], buffer: u64, capacity: u64) -> Result<i64, Errno> {
    if capacity as i32 <= 0 {
        return Err(Errno::INVAL);
    }
    let text = &text[..text.len().min(capacity as u32 as usize)];
    call.tracee.write(buffer, text).map(|()| text.len() as i64)
}

/// A buffer without capacity asks for the size.
fn write_value(call: &Call, value: &[u8], buffer: u64, capacity: u64) -> Result<i64, Errno> {
    match capacity {
        0 => {}
        _ if value.len() as u64 > capacity => return Err(Errno(libc::ERANGE)),
        _ => call.tracee.write(buffer, value)?,
    }
    Ok(value.len() as i64)
}
