//! Restores the receivers of SIGIO on the kernel's files.

use std::io;
use std::os::fd::AsRawFd as _;

use libc::{O_ASYNC, c_int};
use ovid_sorted::SortedMap;

use super::Table;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::table::commands::{F_GETOWN_EX, F_GETSIG, F_SETOWN_EX, F_SETSIG};
use crate::linux::kernel::trace_error::TraceError;
use crate::sys::{self, Descriptor};

impl Stepper {
    /// Call this last, since a change to a file may now raise a signal.
    pub(super) fn replace_owners(
        &mut self,
        [originals, copies]: [&Table; 2],
        tracees: &SortedMap<Tracee, Tracee>,
    ) -> Result<(), TraceError> {
        for (&(process, number), original) in originals {
            let (tracee, flags) = (tracees[&process], original.flags());
            if self.kernel.signals.uses_sigio() && flags & libc::O_PATH == 0 {
                copy_receiver(original, &copies[&(tracee, number)], tracees)?;
            }
            if flags & O_ASYNC != 0 {
                // The signal names the descriptor with which the flag was set.
                self.kernel.inject(
                    tracee,
                    libc::SYS_fcntl,
                    &[number as u64, libc::F_SETFL as u64, flags as u64],
                )?;
            }
        }
        Ok(())
    }
}

fn copy_receiver(
    original: &Descriptor,
    copy: &Descriptor,
    tracees: &SortedMap<Tracee, Tracee>,
) -> io::Result<()> {
    let [original, copy] = [original, copy].map(|it| it.file.as_raw_fd());
    let mut owner: [c_int; 2] = [0; 2];
    // SAFETY: `owner` has the layout of `struct f_owner_ex`, and the other commands take no pointer.
    unsafe {
        sys::check(libc::fcntl(original, F_GETOWN_EX, &raw mut owner).into())?;
        if let Some(receiver) = tracees.get(&Tracee(owner[1])) {
            owner[1] = receiver.0;
            sys::check(libc::fcntl(copy, F_SETOWN_EX, &raw const owner).into())?;
        }
        sys::check(libc::fcntl(copy, F_SETSIG, libc::fcntl(original, F_GETSIG)).into()).map(drop)
    }
}
