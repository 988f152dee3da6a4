//! `getdents` for the host's own folders, for /dev/pts, and for those in /proc that need the virtual ids.

use std::fs;
use std::io::{Seek as _, SeekFrom};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use super::{Action, Syscall, proc};
use crate::IncidentKind;
use crate::files::Ino;
use crate::files::folder::Order;
use crate::files::names::Listed;
use crate::host::procfs;
use crate::host::tracee::{Errno, Tracee};

/// The layout of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dirent {
    /// The kind is at the end.
    Old,
    /// The kind is before the name.
    New,
}

impl Syscall<'_> {
    /// The position is that of the kernel's descriptor, so `lseek`, `dup` and snapshots need no help.
    pub(super) fn list_folder(
        &mut self,
        fd: i32,
        buffer: u64,
        capacity: u32,
        format: Dirent,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let folder = self.kernel.interceptor.target_of(self.call, fd, &self.kernel.ids)?.file;
        let inode = folder.entry.and_then(|entry| entry.inode);
        let generated = self.proc_entries(&folder.real).or_else(|| self.terminal_entries(&folder.shown));
        if inode.is_none() && generated.is_none() {
            return Ok(Action::Pass);
        }
        let file = self.descriptor(fd)?;
        let position = (&*file.file).stream_position()?;
        let (bytes, next) = if let Some(inode) = inode {
            let order = Order::of(self.kernel.program.variation.listings);
            if position == 0 && self.kernel.program.reports_missing_calls {
                self.note_listing(inode, &folder.shown, order)?;
            }
            let mut table = self.kernel.storage.files.table();
            table.note_access(inode, self.kernel.interceptor.caller.now_ns);
            table.notify(inode, libc::IN_ACCESS);
            encode(format, capacity, table.list(inode, position, order)?)?
        } else {
            encode(
                format,
                capacity,
                generated.into_iter().flatten().filter(|entry| entry.position >= position),
            )?
        };
        assert!(bytes.len() <= capacity as usize);
        self.call.tracee.write(buffer, &bytes)?;
        (&*file.file).seek(SeekFrom::Start(next.max(position)))?;
        Ok(Action::Return(bytes.len() as i64))
    }

    /// Only a folder with several names has an order.
    fn note_listing(&mut self, inode: Ino, shown: &Path, order: Order) -> Result<(), Errno> {
        let name = |entry: Listed| String::from_utf8_lossy(&entry.name).into_owned();
        let mut names: Vec<_> = self
            .kernel
            .storage
            .files
            .table()
            .list(inode, 2, order)?
            .take(NAMES_NOTED + 1)
            .map(name)
            .collect();
        if let Some(further) = names.get_mut(NAMES_NOTED) {
            "...".clone_into(further);
        }
        if names.len() > 1 {
            let text = format!("{} as {}", shown.display(), names.join(", "));
            self.kernel.note_incident(IncidentKind::Listing(text));
        }
        Ok(())
    }

    fn terminal_entries(&self, shown: &Path) -> Option<Vec<Listed>> {
        if shown != Path::new("/dev/pts") {
            return None;
        }
        let slaves =
            self.kernel.terminals.numbers().into_iter().map(|it| (3 + u64::from(it), it.to_string()));
        let names = (0..).zip([".", "..", "ptmx"].map(str::to_owned)).chain(slaves);
        let entries = names.map(|(position, name)| Listed {
            position,
            inode: proc::generated_inode(&shown.join(&name)),
            kind: if name.starts_with('.') { libc::DT_DIR } else { libc::DT_CHR },
            name: name.into_bytes(),
        });
        Some(entries.collect())
    }

    /// In order, or `None` if the kernel lists the folder.
    fn proc_entries(&self, real: &Path) -> Option<Vec<Listed>> {
        let parts: Vec<&str> = real.strip_prefix("/proc").ok()?.iter().filter_map(|it| it.to_str()).collect();
        let mut ids: Vec<i32> = match parts[..] {
            [] => self
                .kernel
                .processes
                .ids()
                .chain(self.kernel.processes.zombies().map(|it| it.id))
                .chain([1])
                .collect(),
            [owner, "task"] => {
                let owner = Tracee(owner.parse().ok()?);
                self.kernel.tasks.values().filter(|task| task.tracee == owner).map(|task| task.id).collect()
            }
            [owner] | [owner, "task", _] if owner.parse::<i32>().is_ok() => Vec::new(),
            _ => return None,
        };
        ids.sort_unstable();
        ids.dedup();
        let shown = procfs::with_shown_ids(real.to_owned(), &self.kernel.ids);
        let listed = |position, name: std::ffi::OsString, kind| Listed {
            position,
            inode: proc::generated_inode(&shown.join(&name)),
            name: name.into_vec(),
            kind,
        };
        let mut entries = vec![listed(0, ".".into(), libc::DT_DIR), listed(1, "..".into(), libc::DT_DIR)];
        for entry in fs::read_dir(real).ok()?.flatten() {
            let kind = match entry.file_type() {
                Ok(kind) if kind.is_dir() => libc::DT_DIR,
                Ok(kind) if kind.is_symlink() => libc::DT_LNK,
                _ => libc::DT_REG,
            };
            if !entry.file_name().as_encoded_bytes()[0].is_ascii_digit() && !proc::is_hidden(&entry.path()) {
                entries.push(listed(entries.len() as u64, entry.file_name(), kind));
            }
        }
        entries.extend(
            ids.into_iter().map(|id| listed(FIRST_ID + id as u64, id.to_string().into(), libc::DT_DIR)),
        );
        Some(entries)
    }
}

/// As many entries as fit into `capacity` bytes, and the position after them.
fn encode(
    format: Dirent,
    capacity: u32,
    entries: impl Iterator<Item = Listed>,
) -> Result<(Vec<u8>, u64), Errno> {
    let (mut bytes, mut next) = (Vec::new(), 0);
    // Entries with the same position cannot be split between two calls.
    let mut group_start = 0;
    for Listed { position, name, inode, kind } in entries {
        let (start, length) = (bytes.len(), (20 + name.len()).next_multiple_of(8));
        if position >= next {
            group_start = start;
        }
        if start + length > capacity as usize {
            bytes.truncate(group_start);
            return if bytes.is_empty() { Err(Errno::INVAL) } else { Ok((bytes, position)) };
        }
        next = position + 1;
        bytes.extend([inode, next].map(u64::to_ne_bytes).as_flattened());
        bytes.extend((length as u16).to_ne_bytes());
        bytes.extend(name);
        bytes.resize(start + length - 1, 0);
        bytes.insert(if format == Dirent::New { start + 18 } else { bytes.len() }, kind);
    }
    Ok((bytes, next))
}

/// The position in a listing of /proc from which on the entries are ids.
const FIRST_ID: u64 = 1024;
const NAMES_NOTED: usize = 4;
