//! Keeps the program's descriptors in step with its host's files.
//!
//! A descriptor for reading may refer to a file of the image or of a snapshot, which other hosts share. When
//! the host gets its own copy, such descriptors and their mappings are replaced, so the program cannot tell.

use std::fs::{self, File};
use std::io;
use std::ops::RangeBounds;
use std::os::fd::{AsRawFd as _, RawFd};
use std::path::Path;

use super::Kernel;
use super::trace_error::TraceError;
use crate::files::{Ino, PAGE, Trouble, sparse};
use crate::host::ProcessIds as _;
use crate::host::call::Call;
use crate::host::tracee::{Errno, Tracee};
use crate::maps::Mapping;
use crate::shared::STATE;
use crate::shared::clock::TICK_NS;
use crate::shared::lent_files::Lifetime;
use crate::sys::{self, Descriptor};
use crate::{Error, Resource};

/// An open file, and all descriptors that refer to it.
pub(crate) struct Description {
    file: Descriptor,
    pub(crate) descriptors: Vec<(Tracee, RawFd)>,
}

impl Kernel {
    /// Brings the files up to date with the running thread, before one of its calls.
    pub(crate) fn prepare_files(&mut self) {
        self.report_closes();
        let (id, tracee) = (self.task().process, self.task().tracee);
        let now_ns = self.file_time(self.shared.clock.now());
        self.interceptor.caller = self.storage.caller(id, now_ns, || tracee.proc_file("status"));
        if let Some(credentials) = &self.tasks[&self.current].credentials {
            credentials.apply_to(&mut self.interceptor.caller);
        }
    }

    /// Linux dates files by a coarse clock, so the next reading of the calendar is later.
    pub(super) fn file_time(&self, now_ns: u64) -> i128 {
        self.shared.clock.epoch_ns.get().saturating_add(now_ns.saturating_sub(TICK_NS)).into()
    }

    pub(crate) fn report_closes(&mut self) {
        if self.storage.has_closes_to_report() {
            self.storage.report_closes();
            self.touch_files();
        }
    }

    /// Lets time pass for the files, and catches up with the other programs that use them.
    pub(crate) fn maintain_files(&mut self) {
        self.shared.lent_files.end(Lifetime::Step);
        self.storage.files.table().advance_to(self.shared.clock.now());
        self.storage.files.table().free_orphans_if_many();
        self.replace_superseded(None);
        self.check_files();
    }

    /// Ends the run if the files cannot go on.
    pub(crate) fn check_files(&mut self) {
        let trouble = self.storage.files.table().take_trouble();
        match trouble {
            Some(Trouble::Limit) => {
                self.exceed(Resource::Disk, self.tasks.get(&self.current).map(|it| it.tracee));
            }
            Some(Trouble::Machine(why)) => drop(self.failure.get_or_insert(Error::Files(why))),
            None => {}
        }
    }

    /// Call this whenever a process has come or gone.
    pub(crate) fn announce_processes(&self) {
        self.storage.set_processes(self.processes.tracees().map(|tracee| tracee.0).collect());
    }

    /// The inode behind a descriptor, if it is in the host's table.
    pub(crate) fn inode_at(&self, process: Tracee, number: RawFd) -> Option<Ino> {
        self.known_inode_at(process, number).or_else(|| {
            let real = fs::read_link(process.proc_path(&format!("fd/{number}"))).ok()?;
            self.storage.files.table().inode_of(&real)
        })
    }

    /// The same, if that needs no look into /proc.
    pub(crate) fn known_inode_at(&self, process: Tracee, number: RawFd) -> Option<Ino> {
        let opened =
            self.descriptors.opened(process, number).filter(|&it| self.storage.files.table().has(it));
        opened.or_else(|| self.inode_of(self.descriptors.fetched(process, number)?))
    }

    pub(crate) fn inode_of(&self, file: &Descriptor) -> Option<Ino> {
        self.storage.files.table().inode_of(file.real_path())
    }

    /// Makes one of the caller's descriptors refer to the host's own copy of its file, and returns the inode.
    pub(crate) fn unshare(&mut self, call: &Call, number: RawFd) -> Result<Option<Ino>, Errno> {
        let Some(inode) = self.inode_at(call.tracee, number) else { return Ok(None) };
        self.storage.files.table().own_path(inode)?;
        self.replace_superseded(Some(call));
        Ok(Some(inode))
    }

    /// Replaces the descriptors of the files that have been copied. The running thread, if there is one, ends
    /// up at the entry of its `call` again.
    pub(crate) fn replace_superseded(&mut self, call: Option<&Call>) {
        for inode in self.storage.take_superseded() {
            let replaced =
                self.replace_descriptors_of(inode).and_then(|()| call.map_or(Ok(()), |it| self.load(it)));
            if let Err(error) = replaced {
                self.fail(format!("cannot give it its own copy of a file: {error}"));
            }
        }
    }

    /// The open files whose real path is selected. Their processes lose their general registers.
    pub(crate) fn descriptions(
        &mut self,
        selects: impl Fn(&Path) -> bool,
    ) -> Result<Vec<Description>, TraceError> {
        let mut found: Vec<Description> = Vec::new();
        for (process, number) in self.open_files().collect::<Vec<_>>() {
            if !fs::read_link(process.proc_path(&format!("fd/{number}"))).is_ok_and(|real| selects(&real)) {
                continue;
            }
            let call = self.call_at_trap(process)?;
            let file = self.interceptor.fetch(&call, number).map_err(io::Error::from)?;
            match found.iter_mut().find(|other| other.file.is_same_description(&file)) {
                Some(other) => other.descriptors.push((process, number)),
                None => found.push(Description { file, descriptors: vec![(process, number)] }),
            }
        }
        Ok(found)
    }

    fn replace_descriptors_of(&mut self, inode: Ino) -> Result<(), TraceError> {
        let files = self.storage.files.clone();
        let is_stale = |real: &Path| {
            let table = files.table();
            table.inode_of(real) == Some(inode) && !table.is_own_path(inode, real)
        };
        for Description { file, descriptors } in self.descriptions(is_stale)? {
            let copy = sys::open_like(&file.file, &files.with(|table| table.own_path(inode))?)?;
            let copy = Descriptor::new(copy.into());
            for (process, number) in descriptors {
                log::debug!("stepper: descriptor replaced number={number} inode={}", inode.0);
                let flags = self.inject(process, libc::SYS_fcntl, &[number as u64, libc::F_GETFD as u64])?;
                let given = self.give_files(process, &[copy.file.as_raw_fd()], STATE)?[0];
                self.inject(
                    process,
                    libc::SYS_dup3,
                    &[given, number as u64, flags * libc::O_CLOEXEC as u64],
                )?;
                self.inject(process, libc::SYS_close, &[given])?;
                self.descriptors.replace_fetched(process, number, &copy);
            }
        }
        for process in self.processes.tracees().collect::<Vec<_>>() {
            for mapping in process.mappings().iter().filter(|it| is_stale(&it.path)) {
                let is_running = self.executable_of(process).1 == mapping.path;
                if is_running
                    || mapping.is_deleted()
                    || !mapping.is_shared && mapping.access & libc::PROT_READ == 0
                {
                    continue;
                }
                let copy = File::open(files.with(|table| table.own_path(inode))?)?;
                let pages =
                    private_pages(process, mapping, &File::open(&mapping.path)?, copy.metadata()?.len())?;
                let given = self.give_files(process, &[copy.as_raw_fd()], STATE)?[0];
                self.map_again(process, mapping, given, &pages)?;
                self.inject(process, libc::SYS_close, &[given])?;
            }
        }
        Ok(())
    }

    /// Replaces a mapping by one of the descriptor `number`, with these [`private_pages`].
    pub(crate) fn map_again(
        &mut self,
        process: Tracee,
        mapping: &Mapping,
        number: u64,
        pages: &[(u64, Vec<u8>)],
    ) -> Result<(), TraceError> {
        let (start, length, access) =
            (mapping.range.start, mapping.range.end - mapping.range.start, mapping.access as u64);
        if mapping.is_shared {
            let flags = (libc::MAP_SHARED | libc::MAP_FIXED) as u64;
            return self
                .inject(process, libc::SYS_mmap, &[start, length, access, flags, number, mapping.offset])
                .map(drop);
        }
        let flags = (libc::MAP_PRIVATE | libc::MAP_FIXED | libc::MAP_NORESERVE) as u64;
        let writable = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        self.inject(process, libc::SYS_mmap, &[start, length, writable, flags, number, mapping.offset])?;
        for (address, page) in pages {
            process.write(*address, page)?;
        }
        self.inject(process, libc::SYS_mprotect, &[start, length, access]).map(drop)
    }
}

impl Kernel {
    /// Drops the duplicates of descriptors that a process closes.
    pub(crate) fn forget_files(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        self.storage.note_closing(self.ids.shown(process), &numbers);
        self.descriptors.forget(process, numbers);
        self.touch_files();
        self.progress.changes += 1;
    }

    /// The descriptors of all processes.
    pub(crate) fn open_files(&self) -> impl Iterator<Item = (Tracee, i32)> {
        self.processes.tracees().flat_map(|process| {
            let entries = fs::read_dir(process.proc_path("fd")).into_iter().flatten();
            entries.filter_map(move |entry| Some((process, entry.ok()?.file_name().to_str()?.parse().ok()?)))
        })
    }
}

/// Even a private mapping follows its file, except in the pages that the process has written. Returns those
/// that lie before the offset `end`, with their addresses.
pub(crate) fn private_pages(
    process: Tracee,
    mapping: &Mapping,
    file: &File,
    end: u64,
) -> Result<Vec<(u64, Vec<u8>)>, TraceError> {
    let mut pages = Vec::new();
    if !mapping.is_shared {
        let offsets = mapping.offset..file.metadata()?.len().min(end);
        for (address, offset) in
            mapping.range.clone().step_by(PAGE as usize).zip(offsets.step_by(PAGE as usize))
        {
            let page = process.read(address, PAGE as usize)?;
            if page != sparse::read(file, &(offset..offset + PAGE))? {
                pages.push((address, page));
            }
        }
    }
    Ok(pages)
}
