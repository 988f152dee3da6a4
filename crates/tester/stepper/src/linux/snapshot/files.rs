//! Copies open files, both the kernel's and the emulated ones. What is shared among the originals is shared
//! among the copies.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::{self, File as Real};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use libc::c_int;
use ovid_sorted::{SortedMap, SortedSet};

use super::{Table, pipes, refusal, spend_memory};
use crate::files::sparse;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::area::Area;
use crate::linux::kernel::network_stack::NetworkStack;
use crate::linux::kernel::open_files::{Channel, Copies, Epoll, File, Other, SignalFile, Socket};
use crate::linux::kernel::setup::is_generated;
use crate::linux::kernel::terminals::Terminals;
use crate::maps::Mapping;
use crate::sys::{self, Descriptor, path_of};
use crate::{Files, Purpose};

pub(super) struct Copier<'a> {
    purpose: Purpose<'a>,
    old_files: Files,
    pub(super) new_files: Files,
    /// The copies of files in memory, and the seals that they get once they are mapped.
    seals: Vec<(Real, c_int)>,
    pub(super) tracees: SortedMap<Tracee, Tracee>,
    pub(super) terminals: Terminals,
    /// The originals and their copies, by inode.
    descriptors: SortedMap<u64, Vec<(Descriptor, Descriptor)>>,
    /// The copy of each file without a name, by the inode of the original and its name in /proc.
    objects: SortedMap<(u64, PathBuf), Real>,
    pipes: SortedMap<(u64, PathBuf), pipes::Pipe>,
    /// The parts of shared memory that have been copied, as inode, offset and length.
    filled: SortedSet<[u64; 3]>,
    /// The files of the original's shared memory, if it is a snapshot.
    pub(super) sources: Rc<SortedMap<u64, Real>>,
    pub(super) stack: Rc<NetworkStack>,
    pub(super) shared: Area,
    /// By the address of the original.
    emulated: SortedMap<usize, File>,
    channels: SortedMap<*const Channel, Rc<Channel>>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        purpose: Purpose<'a>,
        [old_files, new_files]: [Files; 2],
        stack: Rc<NetworkStack>,
        shared: Area,
    ) -> Self {
        Self {
            purpose,
            old_files,
            new_files,
            seals: Vec::new(),
            tracees: SortedMap::new(),
            terminals: Terminals::default(),
            descriptors: SortedMap::new(),
            objects: SortedMap::new(),
            pipes: SortedMap::new(),
            filled: SortedSet::new(),
            sources: Rc::default(),
            stack,
            shared,
            emulated: SortedMap::new(),
            channels: SortedMap::new(),
        }
    }

    pub(super) fn finish(self) -> io::Result<()> {
        for (file, seals) in self.seals {
            // SAFETY: the command takes no pointer.
            sys::check(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_ADD_SEALS, seals) }.into())?;
        }
        Ok(())
    }

    /// The copy of a real file that only the original host uses.
    fn own_copy(&self, real: &Path) -> io::Result<Option<PathBuf>> {
        let old = self.old_files.table();
        let inode = old.inode_of(real).filter(|&inode| old.is_own_path(inode, real));
        inode.map(|inode| self.new_files.with(|table| table.own_path(inode))).transpose()
    }

    pub(super) fn descriptors(&mut self, all: &Table) -> io::Result<Table> {
        all.iter()
            .map(|(&(owner, number), it)| Ok(((self.tracees[&owner], number), self.descriptor(it)?)))
            .collect()
    }

    pub(super) fn descriptor(&mut self, original: &Descriptor) -> io::Result<Descriptor> {
        let known = self.descriptors.entry(original.inode()).or_default();
        if let Some((_, copy)) = known.iter().find(|(other, _)| other.is_same_description(original)) {
            return Ok(copy.clone());
        }
        let copy = match fs::read_link(path_of(&original.file))?
            .to_str()
            .and_then(|it| it.strip_prefix("anon_inode:"))
        {
            Some(kind) => self.copy_anonymous(kind, original)?,
            None if original.metadata()?.file_type().is_socket() => {
                // Every socket is a placeholder.
                Descriptor::socket(libc::AF_UNIX, libc::SOCK_STREAM)?.file.try_clone()?
            }
            None => self.reopen(&original.file)?,
        };
        sys::set_blocking(&copy, original.is_blocking());
        let copy = Descriptor::new(copy.into());
        self.descriptors.entry(original.inode()).or_default().push((original.clone(), copy.clone()));
        Ok(copy)
    }

    /// Opens the copy of a file, folder, device or pipe, with the same flags and at the same position.
    pub(super) fn reopen(&mut self, original: &Real) -> io::Result<Real> {
        let metadata = original.metadata()?;
        let path = fs::read_link(path_of(original))?;
        let key = (metadata.ino(), path.clone());
        let path = if metadata.file_type().is_fifo() && sys::status_flags(original) & libc::O_PATH == 0 {
            if !self.pipes.contains_key(&key) {
                let named = path.is_absolute().then(|| self.named_pipe(&path)).transpose()?;
                self.pipes.insert(key.clone(), pipes::copy(original, named.as_deref())?);
            }
            return pipes::open_end(original, &self.pipes[&key]);
        } else if path.starts_with("/proc") {
            // The files of a process that has died never change again.
            let Some(path) = self.in_proc(&path) else { return original.try_clone() };
            path
        } else if metadata.is_file() && metadata.nlink() == 0 && !is_generated(&path) {
            if !self.objects.contains_key(&key) {
                let object = self.copy_unnamed(original)?;
                self.objects.insert(key.clone(), object);
            }
            path_of(&self.objects[&key])
        } else {
            self.own_copy(&path)?.unwrap_or_else(|| path_of(original))
        };
        sys::open_like(original, &path)
    }

    /// A path in /proc with the ids of the copies, unless its process has died.
    fn in_proc(&self, original: &Path) -> Option<PathBuf> {
        original
            .iter()
            .try_fold(PathBuf::new(), |path, part| {
                let is_id = path == Path::new("/proc") || path.ends_with("task");
                Some(match part.to_str().and_then(|text| text.parse().ok()).filter(|_| is_id) {
                    Some(id) => path.join(self.tracees.get(&Tracee(id))?.0.to_string()),
                    None => path.join(part),
                })
            })
            .filter(|path| path.exists())
    }

    fn named_pipe(&self, original: &Path) -> io::Result<PathBuf> {
        self.own_copy(original)?.ok_or_else(|| refusal(FOREIGN_PIPE))
    }

    /// Replaces the real files in the queues of the copied Unix sockets.
    pub(super) fn copy_parcels(&mut self) -> io::Result<()> {
        let stack = Rc::clone(&self.stack);
        for parcel in stack.channels().parcels_of(stack.program) {
            parcel.real = self.descriptor(&parcel.real)?;
        }
        Ok(())
    }

    /// The file for a copy of a mapping, unless the original's can stay.
    pub(super) fn mapped(&mut self, owner: Tracee, mapping: &Mapping) -> io::Result<Option<Real>> {
        let key = (mapping.inode, mapping.path.clone());
        if !mapping.is_shared && mapping.access & libc::PROT_READ == 0 {
            return Ok(None);
        } else if let Some(path) = self.own_copy(&key.1)? {
            let copy = Real::options().read(true).write(mapping.is_shared).open(path)?;
            if !self.descriptors.values().flatten().any(|(open, _)| open.real_path() == key.1) {
                copy_lock(&Real::open(&key.1)?, &copy)?;
            }
            return Ok(Some(copy));
        } else if !mapping.is_shared || !mapping.is_deleted() {
            return Ok(None);
        } else if !self.objects.contains_key(&key) {
            self.objects.insert(key.clone(), sys::memory_file(0)?);
        }
        let file = &self.objects[&key];
        let length = mapping.range.end - mapping.range.start;
        // A file that is also open has been copied whole.
        let is_it =
            |(it, _): &(Descriptor, _)| fs::read_link(path_of(&it.file)).is_ok_and(|path| path == key.1);
        let is_open = self.descriptors.get(&mapping.inode).is_some_and(|open| open.iter().any(is_it));
        if !is_open && self.filled.insert([mapping.inode, mapping.offset, length]) {
            self.fill(file, owner, mapping)?;
        }
        file.try_clone().map(Some)
    }

    /// The new files of shared memory, by inode.
    pub(super) fn memory_files(&self) -> io::Result<SortedMap<u64, Real>> {
        let is_memory = |inode| self.filled.iter().any(|part| part[0] == inode);
        let files = self.objects.iter().filter(|(key, _)| key.1.is_absolute() && is_memory(key.0));
        files.map(|(_, file)| Ok((file.metadata()?.ino(), file.try_clone()?))).collect()
    }

    /// Copies the contents of some shared memory. Only its file tells which pages were never touched.
    fn fill(&self, file: &Real, owner: Tracee, mapping: &Mapping) -> io::Result<()> {
        let length = mapping.range.end - mapping.range.start;
        file.set_len(file.metadata()?.len().max(mapping.offset + length))?;
        if let Some(source) = self.sources.get(&mapping.inode) {
            return spend_memory(
                self.purpose,
                sparse::copy(source, file, mapping.offset..mapping.offset + length)?,
            );
        }
        for offset in (0..length).step_by(BLOCK_BYTES) {
            let (address, bytes) =
                (mapping.range.start + offset, BLOCK_BYTES.min((length - offset) as usize));
            let block = owner.read(address, bytes).or_else(|_| read_protected(owner, address, bytes))?;
            if !sparse::is_zero(&block) {
                spend_memory(self.purpose, block.len() as u64)?;
                file.write_all_at(&block, mapping.offset + offset)?;
            }
        }
        Ok(())
    }

    fn copy_unnamed(&mut self, original: &Real) -> io::Result<Real> {
        let source = Real::open(path_of(original))?;
        let metadata = original.metadata()?;
        spend_memory(self.purpose, 512 * metadata.blocks())?;
        let copy = sys::memory_file(metadata.len())?;
        sparse::copy(&source, &copy, 0..metadata.len())?;
        // SAFETY: the command takes no pointer.
        if let seals @ 1.. = unsafe { libc::fcntl(source.as_raw_fd(), libc::F_GET_SEALS) } {
            self.seals.push((copy.try_clone()?, seals));
        }
        Ok(copy)
    }

    fn copy_anonymous(&self, kind: &str, original: &Descriptor) -> io::Result<Real> {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", original.file.as_raw_fd()))?;
        let count = |name, radix| field(&info, name).and_then(|it| u64::from_str_radix(it, radix).ok());
        let new = |number: i64, [first, second]: [c_int; 2]| {
            // SAFETY: these calls take no pointers, and return a new descriptor.
            unsafe { sys::new_descriptor(libc::syscall(number, first, second)) }.map(Descriptor::new)
        };
        let copy = match (kind, count("ticks:", 10)) {
            // The members follow later.
            ("[eventpoll]", _) if info.contains("mnt_id:") => new(libc::SYS_epoll_create1, [0; 2])?,
            // It is a placeholder, or the pidfd of a zombie, which is readable.
            ("[eventfd]", _) => new(libc::SYS_eventfd2, [1, 0])?,
            ("[timerfd]", Some(count)) => {
                let copy = new(libc::SYS_timerfd_create, [libc::CLOCK_MONOTONIC, 0])?;
                if count > 0 {
                    copy.set_expirations(count)?;
                }
                copy
            }
            ("[pidfd]", _) => match count("Pid:", 10).and_then(|id| self.tracees.get(&Tracee(id as i32))) {
                Some(process) => new(libc::SYS_pidfd_open, [process.0, 0])?,
                // That of a process that has died never changes again.
                None => original.clone(),
            },
            // It is only a placeholder.
            ("[signalfd]", _) => original.clone(),
            _ => return Err(refusal(&format!("it has an unknown kind of file: {kind}"))),
        };
        copy.file.try_clone()
    }

    pub(super) fn file(&mut self, original: &File) -> io::Result<File> {
        let key = match original {
            File::Kernel(it) => return self.descriptor(it).map(File::Kernel),
            File::Channel(it) => return Ok(File::Channel(self.channel(it))),
            File::Timer(it) => Rc::as_ptr(it) as usize,
            File::Socket(it) => Rc::as_ptr(it) as usize,
            File::Epoll(it) => Rc::as_ptr(it) as usize,
            File::Signals(it) => Rc::as_ptr(it) as usize,
            File::Terminal(it) => Rc::as_ptr(it) as usize,
        };
        if let Some(copy) = self.emulated.get(&key) {
            return Ok(copy.clone());
        }
        let copy = match original {
            File::Kernel(_) | File::Channel(_) => unreachable!("they have been handled"),
            File::Timer(it) => File::Timer(Rc::new(self.descriptor(it)?)),
            File::Socket(it) => File::Socket(Rc::new(Socket {
                stack: Rc::clone(&self.stack),
                is_blocking: it.is_blocking.clone(),
                options: it.options.clone(),
                ..**it
            })),
            File::Signals(it) => {
                let readers = it.readers.borrow();
                let readers =
                    readers.iter().filter_map(|(it, &wakes)| Some((*self.tracees.get(it)?, wakes))).collect();
                File::Signals(Rc::new(SignalFile { mask: it.mask.clone(), readers: RefCell::new(readers) }))
            }
            File::Terminal(it) => File::Terminal(Rc::new(it.duplicate(&self.terminals))),
            File::Epoll(it) => File::Epoll(self.copy_epoll(it)?),
        };
        Ok(self.emulated.entry(key).or_insert(copy).clone())
    }

    /// The copy of a timerfd that has been copied.
    fn timer(&self, original: *const Descriptor) -> Option<&Rc<Descriptor>> {
        if let File::Timer(copy) = self.emulated.get(&(original as usize))? { Some(copy) } else { None }
    }

    fn copy_epoll(&mut self, original: &Rc<Epoll>) -> io::Result<Rc<Epoll>> {
        let mut others = SortedMap::new();
        for (&number, (other, event)) in original.others.borrow().iter() {
            match other.file().map(|file| self.file(&file)).transpose()? {
                Some(File::Epoll(it)) => others.insert(number, (Other::Epoll(Rc::downgrade(&it)), *event)),
                Some(File::Terminal(it)) => {
                    let &Other::Terminal(_, reported) = other else {
                        unreachable!("a copy has the same kind")
                    };
                    others.insert(number, (Other::Terminal(Rc::downgrade(&it), reported), *event))
                }
                Some(File::Signals(it)) => {
                    let &Other::Signals(_, reported) = other else {
                        unreachable!("a copy has the same kind")
                    };
                    others.insert(number, (Other::Signals(Rc::downgrade(&it), reported), *event))
                }
                _ => None,
            };
        }
        let kernel = original.kernel.get().map(|it| self.descriptor(it)).transpose()?;
        let copy = Rc::new(Epoll {
            set: original.set,
            shared: self.shared.clone(),
            stack: Rc::clone(&self.stack),
            kernel: kernel.map_or_else(OnceCell::new, OnceCell::from),
            idle_at: Cell::new(0),
            others: RefCell::new(others),
            starts_with_kernel: original.starts_with_kernel.clone(),
        });
        Ok(copy)
    }
}

impl Copies for Copier<'_> {
    fn process(&self, original: Tracee) -> Tracee {
        self.tracees[&original]
    }

    /// The copy of the table already counts the new handle.
    fn channel(&mut self, original: &Rc<Channel>) -> Rc<Channel> {
        let copy = || Rc::new(Channel { stack: Rc::clone(&self.stack), ..**original });
        Rc::clone(self.channels.entry(Rc::as_ptr(original)).or_insert_with(copy))
    }

    fn kernel_file(&mut self, original: &Descriptor) -> io::Result<Descriptor> {
        self.descriptor(original)
    }

    fn open_file(&mut self, original: &File) -> io::Result<File> {
        self.file(original)
    }

    fn timer_file(&self, original: &Weak<Descriptor>) -> Weak<Descriptor> {
        self.timer(original.as_ptr()).map_or_default(Rc::downgrade)
    }
}

/// A mapping keeps its file open, and so holds its `flock` after the last descriptor has been closed.
fn copy_lock(original: &Real, copy: &Real) -> io::Result<()> {
    // If the file has several mappings, the first copy has the lock.
    if original.try_lock_shared().is_err() {
        let _ = copy.try_lock();
    } else if original.try_lock().is_err() {
        let _ = copy.try_lock_shared();
    }
    original.unlock()
}

/// Reads memory that the process itself may not.
fn read_protected(owner: Tracee, address: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    Real::open(owner.proc_path("mem"))?.read_exact_at(&mut bytes, address).map(|()| bytes)
}

/// A value in `/proc/<id>/fdinfo`.
pub(super) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split_once(name)?.1.split_whitespace().next()
}

impl From<Errno> for io::Error {
    fn from(Errno(errno): Errno) -> Self {
        Self::from_raw_os_error(errno)
    }
}

const FOREIGN_PIPE: &str = "it uses a named pipe outside its folders";
const BLOCK_BYTES: usize = 1 << 16;
