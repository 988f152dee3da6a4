//! Saves the private memory of a process, and gives it to another one that began with the same mappings.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use libc::{PROT_EXEC, PROT_WRITE, c_int};

use crate::files::PAGE;
use crate::files::sparse::is_zero;
use crate::host::tracee::Tracee;
use crate::host::view::bytes;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::kernel::{Kernel, area};
use crate::maps;
use crate::shared::{BASE, STATE};

/// A mapping, without what differs between two processes that are alike.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Region {
    pub(super) range: Range<u64>,
    pub(super) access: c_int,
    is_shared: bool,
    offset: u64,
    inode: u64,
    pub(super) path: PathBuf,
}

pub(super) struct Memory {
    /// How the mappings have changed since the outset. The heap and the stack only grow.
    removed: Vec<Range<u64>>,
    added: Vec<Region>,
    heap_end: u64,
    stack_start: u64,
    /// The files of the new mappings.
    libraries: Vec<(PathBuf, Identity)>,
    pub(super) pages: Pages,
}

/// The pages that a process has written.
pub(super) struct Pages {
    runs: Vec<Run>,
    buffer: Buffer,
}

struct Run {
    address: u64,
    /// Its place in the buffer.
    place: Range<usize>,
    is_writable: bool,
}

/// Memory that a child does not inherit. The stepper forks at every start, which would otherwise copy the
/// page tables of the whole cache.
struct Buffer(*mut u8, usize);

type Identity = (u64, u64, i64, i64);

impl Region {
    /// Without the area that the stepper shares.
    pub(super) fn all(tracee: Tracee) -> Vec<Self> {
        let all = tracee.mappings().into_iter();
        all.filter(|it| !(BASE..BASE + area::BYTES).contains(&it.range.start))
            .map(|it| Self {
                // The vDSO is a part of the area's file.
                inode: if it.is_deleted() { 0 } else { it.inode },
                range: it.range,
                access: it.access,
                is_shared: it.is_shared,
                offset: it.offset,
                path: it.path,
            })
            .collect()
    }

    /// The stepper's patches are no part of a snapshot. Each process keeps its own.
    pub(super) fn is_for_stubs(&self) -> bool {
        self.is_anonymous() && self.access & PROT_EXEC != 0
    }

    fn is_anonymous(&self) -> bool {
        self.path.as_os_str().is_empty()
    }

    fn grows(&self) -> bool {
        [HEAP, STACK].map(Path::new).contains(&&*self.path)
    }
}

impl Memory {
    /// `None` if the process has mapped something that cannot be mapped again.
    pub(super) fn save(kernel: &Kernel, initial: &[Region]) -> Option<Self> {
        let tracee = kernel.task().tracee;
        let regions = Region::all(tracee);
        let added: Vec<_> =
            regions.iter().filter(|it| !it.grows() && !initial.contains(it)).cloned().collect();
        let removed = initial.iter().filter(|it| !it.grows() && !regions.contains(it));
        let mut libraries: Vec<(PathBuf, Identity)> = Vec::new();
        for region in &added {
            let is_own = kernel.storage.files.table().inode_of(&region.path).is_some();
            if region.is_shared || region.is_for_stubs() || is_own {
                return None;
            } else if !region.is_anonymous() && libraries.iter().all(|it| it.0 != region.path) {
                libraries.push((region.path.clone(), identity(&region.path)?));
            }
        }
        let named =
            |all: &[Region], name| Some(all.iter().find(|it| it.path == Path::new(name))?.range.clone());
        let (heap, stack) = (named(&regions, HEAP), named(&regions, STACK)?);
        if heap.as_ref().map(|it| it.start) != named(initial, HEAP).map(|it| it.start)
            || !maps::advice_against_forks(tracee.0).is_empty()
        {
            return None;
        }
        // New code may have traps for instructions, which are the same in every process.
        let saved = regions.iter().filter(|it| it.access & PROT_EXEC == 0 || added.contains(it));
        let mut pages = Pages::of(tracee, saved, |region| region.is_anonymous() && added.contains(region))?;
        // The process keeps its own auxiliary vector, arguments and environment, which are above that.
        pages.truncate(kernel.process().auxiliary_vector.start..stack.end);
        Some(Self {
            removed: removed.map(|it| it.range.clone()).collect(),
            added,
            heap_end: heap.map_or(0, |it| it.end),
            stack_start: stack.start,
            libraries,
            pages,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.pages.runs.iter().map(|it| it.place.len() as u64).sum()
    }

    pub(super) fn has_same_libraries(&self) -> bool {
        self.libraries.iter().all(|(path, known)| identity(path) == Some(*known))
    }

    /// The process loses its general registers.
    pub(super) fn restore(&self, kernel: &mut Kernel, tracee: Tracee) -> Result<(), TraceError> {
        for range in &self.removed {
            kernel.inject(tracee, libc::SYS_munmap, &[range.start, range.end - range.start])?;
        }
        if self.heap_end > 0 && kernel.inject(tracee, libc::SYS_brk, &[self.heap_end])? != self.heap_end {
            return Err(TraceError::Unexpected("its heap cannot grow"));
        }
        // Only an access by the process itself makes its stack grow.
        kernel.inject(tracee, libc::SYS_getresuid, &[self.stack_start; 3])?;
        for regions in self.added.chunk_by(|first, second| first.path == second.path) {
            map(kernel, tracee, regions)?;
        }
        let file = File::options().write(true).open(tracee.proc_path("mem"));
        for Run { address, place, is_writable } in &self.pages.runs {
            let bytes = &self.pages.buffer.bytes()[place.clone()];
            if *is_writable {
                tracee.write(*address, bytes)?;
            } else if !file.as_ref().is_ok_and(|it| it.write_all_at(bytes, *address).is_ok()) {
                // A kernel can be configured to refuse that.
                tracee.patch(*address, bytes)?;
            }
        }
        Ok(())
    }
}

/// Creates mappings that have the same file, or none.
fn map(kernel: &mut Kernel, tracee: Tracee, regions: &[Region]) -> Result<(), TraceError> {
    let (mut flags, mut file) = (libc::MAP_PRIVATE | libc::MAP_FIXED, None);
    if regions[0].is_anonymous() {
        flags |= libc::MAP_ANONYMOUS;
    } else {
        tracee.write(STATE, &[bytes(&regions[0].path), &[0]].concat())?;
        file = Some(kernel.inject(tracee, libc::SYS_openat, &[libc::AT_FDCWD as u64, STATE])?);
    }
    for Region { range, access, offset, .. } in regions {
        let (length, number) = (range.end - range.start, file.unwrap_or(u64::MAX));
        let arguments = [range.start, length, *access as u64, flags as u64, number, *offset];
        kernel.inject(tracee, libc::SYS_mmap, &arguments)?;
    }
    file.map_or(Ok(()), |number| kernel.inject(tracee, libc::SYS_close, &[number]).map(drop))
}

fn identity(path: &Path) -> Option<Identity> {
    let it = path.metadata().ok().filter(|it| path.is_absolute() && it.is_file())?;
    Some((it.dev(), it.ino(), it.ctime(), it.ctime_nsec()))
}

impl Pages {
    /// Leaves out the pages of zeros in the regions that start empty. `None` if there are too many pages, or
    /// if the kernel does not tell which have been written.
    pub(super) fn of<'a>(
        tracee: Tracee,
        regions: impl Iterator<Item = &'a Region>,
        starts_empty: impl Fn(&Region) -> bool,
    ) -> Option<Self> {
        let table = File::open(tracee.proc_path("pagemap")).ok()?;
        let mut pages = Self { runs: Vec::new(), buffer: Buffer::new(BYTES_MAX)? };
        for region in regions.filter(|it| !it.is_shared && !bytes(&it.path).starts_with(b"[v")) {
            let length = Some(region.range.end - region.range.start).filter(|&it| it < 1 << 30)?;
            let mut entries = vec![0; (length / PAGE * 8) as usize];
            table.read_exact_at(&mut entries, region.range.start / PAGE * 8).ok()?;
            let (mut address, drops_zeros) = (region.range.start, starts_empty(region));
            for run in entries.as_chunks().0.chunk_by(|&first, &next| is_written(first) == is_written(next)) {
                if is_written(run[0]) {
                    let contents =
                        tracee.read(address, (run.len() * PAGE as usize).min(BYTES_MAX + 1)).ok()?;
                    for (at, page) in (address..).step_by(PAGE as usize).zip(contents.chunks(PAGE as usize)) {
                        if !drops_zeros || !is_zero(page) {
                            pages.push(at, page, region.access & PROT_WRITE != 0)?;
                        }
                    }
                }
                address += run.len() as u64 * PAGE;
            }
        }
        Some(pages)
    }

    /// The writable runs of pages, each as its address and its words.
    pub(super) fn words(&self) -> impl Iterator<Item = (u64, &[[u8; 8]])> {
        let writable = self.runs.iter().filter(|it| it.is_writable);
        writable.map(|it| (it.address, self.buffer.bytes()[it.place.clone()].as_chunks().0))
    }

    fn push(&mut self, address: u64, page: &[u8], is_writable: bool) -> Option<()> {
        let start = self.runs.last().map_or(0, |it| it.place.end);
        let place = start..start + PAGE as usize;
        self.buffer
            .bytes_mut()
            .get_mut(place.clone())
            .filter(|it| it.len() == page.len())?
            .copy_from_slice(page);
        match self.runs.last_mut() {
            Some(last)
                if (last.address + last.place.len() as u64, last.is_writable) == (address, is_writable) =>
            {
                last.place.end = place.end;
            }
            _ => self.runs.push(Run { address, place, is_writable }),
        }
        Some(())
    }

    /// Removes a range that ends with its region.
    fn truncate(&mut self, range: Range<u64>) {
        self.runs.retain(|it| !range.contains(&it.address));
        for run in self.runs.iter_mut().filter(|it| it.address < range.start) {
            run.place.end = run.place.start + run.place.len().min((range.start - run.address) as usize);
        }
    }
}

/// Whether an entry of `proc_pid_pagemap(5)` has a page, present or swapped, that is not its file's.
fn is_written(entry: [u8; 8]) -> bool {
    let entry = u64::from_ne_bytes(entry);
    entry >> 62 != 0 && entry >> 61 & 1 == 0
}

impl Buffer {
    /// Its pages take no memory until they are written.
    fn new(length: usize) -> Option<Self> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the first call creates a new mapping, and the second only concerns that.
        unsafe {
            let start = libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ | PROT_WRITE, flags, -1, 0);
            (start != libc::MAP_FAILED).then(|| {
                libc::madvise(start, length, libc::MADV_DONTFORK);
                Self(start.cast(), length)
            })
        }
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: the mapping has this length, and only `self` refers to it.
        unsafe { std::slice::from_raw_parts(self.0, self.1) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above.
        unsafe { std::slice::from_raw_parts_mut(self.0, self.1) }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // SAFETY: no reference to the mapping outlives `self`.
        unsafe { libc::munmap(self.0.cast(), self.1) };
    }
}

const HEAP: &str = "[heap]";
const STACK: &str = "[stack]";
/// Python has about 6 MiB after a server's usual imports.
const BYTES_MAX: usize = 32 << 20;
