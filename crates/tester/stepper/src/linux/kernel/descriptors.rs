//! What the stepper knows about the program's descriptors.
//!
//! The program's descriptor for an emulated file refers to a placeholder in the kernel, which carries no
//! data. The kernel therefore still chooses the numbers and enforces their limit. [`Descriptors`] follows
//! them through `dup`, `fork`, `execve` and Unix sockets, and the last reference closes the file.
//!
//! **Invariant.** The stepper drops its duplicate of a descriptor when the program closes that. Otherwise the
//! file would keep its locks, and stay in epoll sets.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::os::fd::RawFd;
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::open_files::{Channel, Copies, File, Socket};
use crate::channels::Id;
use crate::files::Ino;
use crate::host::tracee::Tracee;
use crate::sys::Descriptor;

#[derive(Default)]
pub(crate) struct Descriptors {
    emulated: SortedMap<(Tracee, RawFd), File>,
    /// Duplicates of the descriptors that each process has used and not closed.
    fetched: SortedMap<(Tracee, RawFd), Descriptor>,
    /// Whether each descriptor that has been looked at in /proc is a regular file.
    regular: SortedMap<(Tracee, RawFd), bool>,
    /// The inodes of the descriptors that each process has opened in the host's table.
    opened: SortedMap<(Tracee, RawFd), Ino>,
    /// The id of the process that each pidfd refers to.
    pidfds: SortedMap<(Tracee, RawFd), i32>,
    /// The named pipe for which each placeholder was opened. Its `open` may still be waiting.
    reserved: SortedMap<(Tracee, RawFd), Id>,
    /// The emulated files other than channels that are in the queues of Unix sockets, by parcel.
    in_flight: SortedMap<Id, File>,
    /// How often the program has closed descriptors.
    closes: u64,
    /// The descriptors of which the guest has yet to be told.
    changed: Vec<(Tracee, RawFd)>,
    /// In a snapshot, duplicates of all descriptors.
    held: Option<SortedMap<(Tracee, RawFd), Descriptor>>,
}

impl Descriptors {
    /// The copy is complete after [`Self::finish_copy`].
    pub(crate) fn duplicate(&self, copies: &mut impl Copies) -> io::Result<Self> {
        let mut copy = Self { closes: self.closes, ..Self::default() };
        for (&parcel, file) in &self.in_flight {
            copy.in_flight.insert(parcel, copies.open_file(file)?);
        }
        for (&(owner, number), file) in &self.fetched {
            copy.fetched.insert((copies.process(owner), number), copies.kernel_file(file)?);
        }
        for (&(owner, number), file) in &self.emulated {
            copy.emulated.insert((copies.process(owner), number), copies.open_file(file)?);
        }
        for (&(owner, number), &id) in &self.pidfds {
            copy.pidfds.insert((copies.process(owner), number), id);
        }
        for (&(owner, number), &id) in &self.reserved {
            copy.reserved.insert((copies.process(owner), number), id);
        }
        Ok(copy)
    }

    pub(crate) fn finish_copy(&mut self, held: Option<SortedMap<(Tracee, RawFd), Descriptor>>) {
        self.held = held;
    }

    pub(crate) fn held(&self) -> Option<&SortedMap<(Tracee, RawFd), Descriptor>> {
        self.held.as_ref()
    }

    pub(crate) fn fetched(&self, process: Tracee, number: RawFd) -> Option<&Descriptor> {
        self.fetched.get(&(process, number))
    }

    /// Whether a descriptor is a regular file of which the stepper has no duplicate. Most files are read only
    /// once or twice, which is not worth one.
    pub(crate) fn is_untracked_file(&mut self, process: Tracee, number: RawFd) -> bool {
        let key = (process, number);
        if self.fetched.contains_key(&key) || self.emulated.contains_key(&key) {
            return false;
        }
        self.regular.get(&key).copied().unwrap_or_else(|| {
            let metadata = process.proc_path(&format!("fd/{number}")).metadata();
            metadata.is_ok_and(|it| *self.regular.entry(key).or_insert(it.is_file()))
        })
    }

    /// Whether the process has no descriptor with this number.
    pub(crate) fn is_unused(&self, process: Tracee, number: RawFd) -> bool {
        let key = (process, number);
        let is_known = self.fetched.contains_key(&key)
            || self.emulated.contains_key(&key)
            || self.regular.contains_key(&key);
        let link = || process.proc_path(&format!("fd/{number}")).symlink_metadata();
        !is_known && link().is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
    }

    pub(crate) fn is_folder(&self, process: Tracee, number: RawFd) -> bool {
        !self.emulated.contains_key(&(process, number)) && process.proc_path(&format!("fd/{number}")).is_dir()
    }

    pub(crate) fn add_fetched(&mut self, process: Tracee, number: RawFd, file: Descriptor) {
        let previous = self.fetched.insert((process, number), file);
        assert!(previous.is_none(), "a descriptor is fetched only once");
    }

    pub(super) fn opened(&self, process: Tracee, number: RawFd) -> Option<Ino> {
        self.opened.get(&(process, number)).copied()
    }

    /// Remembers what would otherwise be looked up in /proc.
    pub(crate) fn note_opened(&mut self, process: Tracee, number: RawFd, inode: Ino, is_regular: bool) {
        self.opened.insert((process, number), inode);
        self.regular.insert((process, number), is_regular);
    }

    /// Call this for each new descriptor that may refer to one of the host's files. A program can close a
    /// descriptor unnoticed through the guest, and a stale duplicate would hide its writes from the table.
    pub(crate) fn note_new(&mut self, process: Tracee, number: RawFd) {
        self.fetched.remove(&(process, number));
        self.regular.remove(&(process, number));
        self.opened.remove(&(process, number));
    }

    /// Notes that a descriptor now refers to another copy of its file.
    pub(super) fn replace_fetched(&mut self, process: Tracee, number: RawFd, file: &Descriptor) {
        if let Some(fetched) = self.fetched.get_mut(&(process, number)) {
            fetched.clone_from(file);
        }
    }

    /// Drops the duplicates and pidfds among descriptors that may be about to close.
    pub(crate) fn forget(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        remove_range(&mut self.fetched, process, &numbers);
        remove_range(&mut self.regular, process, &numbers);
        remove_range(&mut self.opened, process, &numbers);
        remove_range(&mut self.pidfds, process, &numbers);
        remove_range(&mut self.reserved, process, &numbers);
        self.closes += 1;
    }

    /// While this count stays the same, each descriptor refers to the same file.
    pub(crate) fn closes(&self) -> u64 {
        self.closes
    }

    pub(crate) fn reserve(&mut self, process: Tracee, number: RawFd, channel: Id) {
        self.reserved.insert((process, number), channel);
    }

    /// Whether the descriptor has stayed open since [`Self::reserve`].
    pub(crate) fn is_reserved(&self, process: Tracee, number: RawFd, channel: Id) -> bool {
        self.reserved.get(&(process, number)) == Some(&channel)
    }

    pub(crate) fn pidfd(&self, process: Tracee, number: RawFd) -> Option<i32> {
        self.pidfds.get(&(process, number)).copied()
    }

    pub(super) fn has_pidfd_for(&self, id: i32) -> bool {
        self.pidfds.values().any(|&it| it == id)
    }

    pub(crate) fn add_pidfd(&mut self, process: Tracee, number: RawFd, id: i32) {
        self.pidfds.insert((process, number), id);
    }

    /// Notes a call that may have used a descriptor. The guest may not know it, or its mode may be new.
    pub(crate) fn note_use(&mut self, process: Tracee, number: RawFd) {
        if self.emulated.contains_key(&(process, number)) {
            self.changed.push((process, number));
        }
    }

    pub(super) fn take_changed(&mut self) -> Option<(Tracee, RawFd)> {
        self.changed.pop()
    }

    pub(crate) fn emulated(&self, process: Tracee, number: RawFd) -> Option<&File> {
        self.emulated.get(&(process, number))
    }

    pub(crate) fn socket(&self, process: Tracee, number: RawFd) -> Option<Rc<Socket>> {
        let File::Socket(socket) = self.emulated(process, number)? else { return None };
        Some(Rc::clone(socket))
    }

    pub(crate) fn channel(&self, process: Tracee, number: RawFd) -> Option<Rc<Channel>> {
        let File::Channel(channel) = self.emulated(process, number)? else { return None };
        Some(Rc::clone(channel))
    }

    /// Closes the file that had this number, if any.
    pub(crate) fn set(&mut self, process: Tracee, number: RawFd, file: Option<File>) {
        assert!(!matches!(file, Some(File::Kernel(_))), "a file of the kernel is not emulated");
        if file.is_some() || self.emulated.contains_key(&(process, number)) {
            self.changed.push((process, number));
        }
        match file {
            Some(file) => self.emulated.insert((process, number), file),
            None => self.emulated.remove(&(process, number)),
        };
    }

    pub(crate) fn close(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        self.retain(process, |number| !numbers.contains(&(number as u32)));
    }

    pub(crate) fn retain(&mut self, process: Tracee, keeps: impl Fn(RawFd) -> bool) {
        let closed: Vec<_> = self.of(process).map(|(number, _)| number).filter(|&it| !keeps(it)).collect();
        for number in closed {
            self.set(process, number, None);
        }
    }

    pub(crate) fn close_all(&mut self, rank: impl Fn(Tracee) -> i32) {
        let mut files: Vec<_> = std::mem::take(&mut self.emulated).into_iter().collect();
        files.sort_by_key(|&((process, number), _)| (rank(process), number));
        self.in_flight.clear();
    }

    /// Keeps a file open while it travels over a Unix socket.
    pub(crate) fn send(&mut self, parcel: Id, file: File) {
        self.in_flight.insert(parcel, file);
    }

    pub(crate) fn in_flight(&self, parcel: Id) -> Option<&File> {
        self.in_flight.get(&parcel)
    }

    pub(super) fn retain_in_flight(&mut self, exists: impl Fn(Id) -> bool) {
        self.in_flight.retain(|&parcel, _| exists(parcel));
    }

    pub(crate) fn inherit(&mut self, parent: Tracee, child: Tracee) {
        assert!(self.of(child).next().is_none(), "a new process has no descriptors yet");
        let copies: Vec<_> = self.of(parent).map(|(number, file)| ((child, number), file.clone())).collect();
        self.emulated.extend(copies);
        let pidfds = self.pidfds.range((parent, 0)..=(parent, RawFd::MAX));
        let pidfds: Vec<_> = pidfds.map(|(&(_, number), &id)| ((child, number), id)).collect();
        self.pidfds.extend(pidfds);
    }

    pub(crate) fn of(&self, process: Tracee) -> impl Iterator<Item = (RawFd, &File)> {
        self.emulated.range((process, 0)..=(process, RawFd::MAX)).map(|(&(_, number), file)| (number, file))
    }
}

fn remove_range<T>(
    table: &mut SortedMap<(Tracee, RawFd), T>,
    process: Tracee,
    numbers: &impl RangeBounds<u32>,
) {
    let first = if let Bound::Included(&first) = numbers.start_bound() { first as RawFd } else { 0 };
    while let Some((&key, _)) = table.range((process, first)..=(process, RawFd::MAX)).next()
        && numbers.contains(&(key.1 as u32))
    {
        table.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: Tracee = Tracee(1);
    const CHILD: Tracee = Tracee(2);

    #[test]
    fn the_last_descriptor_of_any_process_closes_a_file() {
        let file = Rc::new(Descriptor::new(io::pipe().unwrap().0.into()));
        let mut descriptors = Descriptors::default();
        descriptors.set(PARENT, 3, Some(File::Timer(Rc::clone(&file))));
        descriptors.inherit(PARENT, CHILD);
        descriptors.close(PARENT, ..);
        descriptors.close(CHILD, 4..);
        assert!(descriptors.emulated(CHILD, 3).is_some());
        descriptors.set(CHILD, 3, None);
        assert_eq!(Rc::strong_count(&file), 1);
    }

    #[test]
    fn a_duplicate_does_not_keep_a_closed_pipe_open() {
        let (reader, writer) = io::pipe().unwrap();
        let reader = Descriptor::new(reader.into());
        let mut descriptors = Descriptors::default();
        descriptors.add_fetched(PARENT, 4, Descriptor::new(writer.into()));
        descriptors.forget(CHILD, ..);
        assert_eq!(reader.ready(libc::POLLHUP), 0);
        descriptors.forget(PARENT, 4..=4);
        assert_eq!(reader.ready(libc::POLLHUP), libc::POLLHUP);
    }

    #[test]
    fn a_child_inherits_pidfds() {
        let mut descriptors = Descriptors::default();
        descriptors.add_pidfd(PARENT, 5, 1001);
        descriptors.inherit(PARENT, CHILD);
        descriptors.forget(PARENT, ..);
        assert_eq!([descriptors.pidfd(PARENT, 5), descriptors.pidfd(CHILD, 5)], [None, Some(1001)]);
    }
}
