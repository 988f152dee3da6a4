//! The memory that the stepper shares with all processes of a host: the [`vdso`], the guest's code, and the
//! [`Shared`] state.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::vdso;
use crate::shared::clock::READS_MAX;
use crate::shared::{BASE, CODE, STATE, Shared};
use crate::sys;

/// A clone refers to the same memory.
#[derive(Clone)]
pub(crate) struct Area {
    /// It is sealed, because an access beyond its end would kill the stepper.
    pub(crate) file: Rc<File>,
    mapping: Arc<Mapping>,
}

/// The part of an [`Area`] that another thread may read.
pub(crate) struct Mapping(*const Shared);

// SAFETY: its methods only read single words, without references to the rest.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Area {
    pub(crate) fn new() -> io::Result<Self> {
        let file = sys::memory_file(BYTES)?;
        file.write_all_at(&vdso::library(), 0)?;
        file.write_all_at(GUEST, CODE - BASE)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let offset = (STATE - BASE) as i64;
        // SAFETY: the first call takes no pointer, and the second creates a new mapping.
        let address = unsafe {
            sys::check(libc::fcntl(file.as_raw_fd(), libc::F_ADD_SEALS, libc::F_SEAL_SHRINK).into())?;
            libc::mmap(
                std::ptr::null_mut(),
                size_of::<Shared>(),
                access,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                offset,
            )
        };
        sys::check(address as i64)?;
        Ok(Self { file: Rc::new(file), mapping: Arc::new(Mapping(address.cast())) })
    }

    pub(crate) fn mapping(&self) -> &Arc<Mapping> {
        &self.mapping
    }
}

impl Deref for Area {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        // SAFETY: the mapping has the size of the struct, for which any contents are valid. The program runs
        // only while this thread waits for it.
        unsafe { &*self.mapping.0 }
    }
}

impl Mapping {
    pub(crate) fn calls(&self) -> u64 {
        // SAFETY: the field is mapped, and no reference to the others is created.
        let calls: &AtomicU64 = unsafe { &(*self.0).calls };
        calls.load(Ordering::Relaxed)
    }

    /// How often a clock has been read since the latest call.
    pub(super) fn clock_readings(&self) -> u64 {
        // SAFETY: the field is mapped and aligned, and any value is valid. Another process writes it anyway.
        READS_MAX.wrapping_sub(unsafe { (&raw const (*self.0).clock.budget).cast::<u64>().read_volatile() })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no reference to the mapping outlives `self`.
        unsafe { libc::munmap(self.0.cast_mut().cast(), size_of::<Shared>()) };
    }
}

pub(crate) const GUEST: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/guest"));
pub(crate) const BYTES: u64 = STATE - BASE + (size_of::<Shared>() as u64).next_multiple_of(1 << 16);
// The area is a file, so the grader's limit on the size of files applies to it.
const _: () = assert!(BYTES <= 16 << 20);
