//! Copies a child that shares the memory of its parent, as it does between `vfork` and `execve`.

use std::io;

use super::{number_in, require};
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::addresses::Landmarks;
use crate::linux::kernel::arch;
use crate::linux::kernel::injection::TRAP;
use crate::linux::kernel::trace_error::TraceError;
use crate::sys;

/// Docker forbids `kcmp`, so this changes a word in one process and looks at the other.
pub(super) fn shares_memory(parent: Tracee, child: Tracee) -> io::Result<bool> {
    let Some(address) = Landmarks::of(parent).map(|it| it.stack) else { return Ok(false) };
    let (Ok([word]), Ok([before])) = (parent.read_words(address), child.read_words(address)) else {
        return Ok(false);
    };
    parent.write_words(address, &[!word])?;
    let after = child.read_words(address);
    parent.write_words(address, &[word])?;
    if after? == [before] {
        return Ok(false);
    }
    let credentials = |process: Tracee| {
        let is_wanted = |line: &&str| ["Uid", "Gid", "Groups", "Cap"].iter().any(|it| line.starts_with(it));
        process.proc_file("status").lines().filter(is_wanted).collect::<String>()
    };
    require(credentials(parent) == credentials(child), "it is starting a process as another user")
        .map(|()| true)
}

/// Returns a new process with the memory of `parent`, a copy that no stepper has taken over yet.
pub(super) fn clone_of(parent: Tracee) -> Result<Tracee, TraceError> {
    let mut registers = parent.registers().ok_or(TraceError::Died)?;
    *call::pc(&mut registers) = TRAP;
    call::leave_kernel(parent, registers);
    let flags = libc::CLONE_VM | libc::CLONE_PARENT | libc::SIGCHLD;
    next_call(parent)?.replace(libc::SYS_clone, [flags as u64, 0, 0, 0, 0, 0]);
    match arch::result_at_trap(&next_call(parent)?.registers) as i32 {
        id @ 1.. => Ok(Tracee(sys::wait(id)?.0)),
        error => Err(io::Error::from_raw_os_error(-error).into()),
    }
}

impl Stepper {
    /// Gives such a clone what the `original` may have changed since its birth.
    pub(super) fn finish_clone(&mut self, original: Tracee, clone: Tracee) -> Result<(), TraceError> {
        self.kernel.inject(
            clone,
            libc::SYS_umask,
            &[number_in(&original.proc_file("status"), "Umask:", 8)?],
        )?;
        arch::set_vectors(clone, &arch::vectors(original));
        Ok(())
    }
}

fn next_call(tracee: Tracee) -> Result<Call, TraceError> {
    loop {
        tracee.resume(0);
        match sys::wait(tracee.0)?.1 >> 16 {
            libc::PTRACE_EVENT_SECCOMP => {
                return Ok(Call {
                    tracee,
                    process: tracee,
                    registers: tracee.registers().ok_or(TraceError::Died)?,
                });
            }
            0 => return Err(TraceError::Unexpected("its copy has got a signal")),
            _ => {}
        }
    }
}
