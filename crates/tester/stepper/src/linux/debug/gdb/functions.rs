//! Runs a function that GDB calls, in a copy of the program. Only its own thread runs, and the copy has no
//! host any more: it can allocate memory and print, and its other system calls fail.

use std::time::Duration;

use libc::c_int;
use ovid_sorted::SortedSet;

use super::link::Link;
use super::scene::{Registers, Thread};
use super::traps::Inserted;
use crate::host::call::{self, Call};
use crate::host::tracee::Resumption;
use crate::linux::Stepper;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::kernel::{arch, table};
use crate::linux::syscalls::filter;

impl Thread {
    /// Whether GDB has put a frame on top of the thread's stack.
    pub(super) fn is_calling(&self) -> bool {
        call::sp(&mut { self.registers.general }) < call::sp(&mut { self.original })
    }
}

/// Runs a thread of a copy up to a signal, which is SIGTRAP after a step or at a breakpoint.
pub(super) fn run(
    copy: &mut Stepper,
    thread: &mut Thread,
    breakpoints: &SortedSet<u64>,
    steps: bool,
    link: &mut Link,
) -> Result<c_int, TraceError> {
    let tracee = thread.tracee;
    copy.kernel.shared.context_address.set(0);
    arch::set_vectors(tracee, &thread.registers.vectors);
    copy.kernel.insist(call::leave_kernel(tracee, thread.registers.general))?;
    let inserted = Inserted::at(tracee, breakpoints.iter().copied().filter(|_| !steps));
    copy.kernel.watchdog.begin(
        &copy.kernel.program.cancel,
        copy.kernel.program.stall_limit,
        copy.kernel.shared.mapping(),
    );
    let signal = run_to_signal(copy, thread, steps, link);
    copy.kernel.watchdog.idle();
    inserted.remove(tracee);
    let signal = signal?;
    if signal == libc::SIGTRAP {
        inserted.rewind(tracee);
    }
    let mut general = tracee.registers().ok_or(TraceError::Died)?;
    thread.registers = Registers { general, vectors: arch::vectors(tracee) };
    // The function returns to a breakpoint on the stack, which is not executable.
    let has_returned = signal == libc::SIGSEGV && breakpoints.contains(call::pc(&mut general));
    Ok(if has_returned { libc::SIGTRAP } else { signal })
}

fn run_to_signal(
    copy: &mut Stepper,
    &Thread { tracee, .. }: &Thread,
    steps: bool,
    link: &mut Link,
) -> Result<c_int, TraceError> {
    let mut refusals = 0;
    while refusals < REFUSALS_MAX {
        if link.is_interrupted() {
            return Ok(libc::SIGINT);
        }
        copy.kernel.watchdog.watch(tracee, SLICE);
        if steps {
            tracee.restart(Resumption::Step, 0);
        } else {
            tracee.resume(0);
        }
        let status = copy.kernel.next_stop(tracee)?;
        let mut registers = tracee.registers().ok_or(TraceError::Died)?;
        if status >> 16 == libc::PTRACE_EVENT_SECCOMP {
            refusals += u32::from(!answer(&Call { tracee, process: tracee, registers }, link));
        } else if status >> 8 == libc::SIGSEGV && copy.kernel.emulate_instruction(tracee, &mut registers) {
            tracee.set_registers(&registers);
        } else if status >> 8 != libc::SIGSTOP {
            return Ok(libc::WSTOPSIG(status));
        }
    }
    Ok(libc::SIGSYS)
}

/// Returns false if the call is refused.
fn answer(call: &Call, link: &mut Link) -> bool {
    if matches!(
        call.tracee.event_message().map(|it| it as u32),
        Some(filter::ONLY_PLACED | filter::ONLY_LOGGED)
    ) && table::row(call.number()).probe_error().is_none()
    {
        return true;
    }
    if let (libc::SYS_write, [1 | 2, address, count, ..]) = (call.number(), call.arguments())
        && let Ok(bytes) = call.tracee.read(address, count.min(OUTPUT_BYTES_MAX) as usize)
    {
        link.print(&bytes);
        call.skip(bytes.len() as i64);
        return true;
    }
    call.skip(-i64::from(libc::ENOSYS));
    false
}

/// How long a function computes before the stepper looks for Ctrl-C.
const SLICE: Duration = Duration::from_millis(40);
/// A function that tries more often presumably waits for something.
const REFUSALS_MAX: u32 = 100;
const OUTPUT_BYTES_MAX: u64 = 4096;
