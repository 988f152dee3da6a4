//! The descriptors of emulated files.
//!
//! The program's descriptor for such a file refers to a placeholder in the kernel, which carries no data. The
//! kernel therefore still chooses the numbers and enforces their limit. The [`Table`] follows the descriptors
//! through `dup`, `fork`, `execve` and Unix sockets, and the last reference closes the file.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::os::fd::RawFd;
use std::rc::Rc;

use super::open_files::{File, Socket};
use super::snapshot::files::Copier;
use crate::host::tracee::Tracee;

#[derive(Default)]
pub(super) struct Table {
    files: BTreeMap<(Tracee, RawFd), File>,
    /// The sockets that were sent over a Unix socket and not yet received, with their placeholders' inodes.
    pub(super) in_flight: Vec<(u64, File)>,
    /// The value of `Stepper::closes` when those were last checked.
    closes_at_check: u64,
}

impl Table {
    pub(super) fn duplicate(&self, copier: &mut Copier<'_>) -> io::Result<Self> {
        let files = self
            .files
            .iter()
            .map(|(&(owner, number), it)| Ok(((copier.tracees[&owner], number), copier.file(it)?)));
        Ok(Self { files: files.collect::<io::Result<_>>()?, in_flight: Vec::new(), ..*self })
    }

    pub(super) fn get(&self, process: Tracee, number: RawFd) -> Option<&File> {
        self.files.get(&(process, number))
    }

    pub(super) fn socket(&self, process: Tracee, number: RawFd) -> Option<Rc<Socket>> {
        let File::Socket(socket) = self.get(process, number)? else { return None };
        Some(Rc::clone(socket))
    }

    /// Closes the file that had this number, if any.
    pub(super) fn set(&mut self, process: Tracee, number: RawFd, file: Option<File>) {
        match file {
            Some(file) => self.files.insert((process, number), file),
            None => self.files.remove(&(process, number)),
        };
    }

    pub(super) fn close(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        self.retain(process, |number| !numbers.contains(&(number as u32)));
    }

    pub(super) fn retain(&mut self, process: Tracee, keeps: impl Fn(RawFd) -> bool) {
        let closed: Vec<_> = self.of(process).map(|(number, _)| number).filter(|&it| !keeps(it)).collect();
        for number in closed {
            self.set(process, number, None);
        }
    }

    pub(super) fn close_all(&mut self, rank: impl Fn(Tracee) -> i32) {
        let mut files: Vec<_> = std::mem::take(&mut self.files).into_iter().collect();
        files.sort_by_key(|&((process, number), _)| (rank(process), number));
        self.in_flight.clear();
    }

    /// Closes the sockets in flight that nobody can receive any more. The kernel has destroyed their
    /// placeholders.
    pub(super) fn drop_lost_sockets(&mut self, closes: u64) {
        if !self.in_flight.is_empty()
            && std::mem::replace(&mut self.closes_at_check, closes) != closes
            && let Ok(table) = std::fs::read("/proc/net/unix")
        {
            let table = String::from_utf8_lossy(&table);
            let exists = |inode: &u64| {
                table.lines().any(|row| row.split_whitespace().nth(6) == Some(&inode.to_string()))
            };
            self.in_flight.retain(|(inode, _)| exists(inode));
        }
    }

    pub(super) fn inherit(&mut self, parent: Tracee, child: Tracee) {
        let copies: Vec<_> = self.of(parent).map(|(number, file)| ((child, number), file.clone())).collect();
        self.files.extend(copies);
    }

    pub(super) fn of(&self, process: Tracee) -> impl Iterator<Item = (RawFd, &File)> {
        self.files.range((process, 0)..=(process, RawFd::MAX)).map(|(&(_, number), file)| (number, file))
    }
}
