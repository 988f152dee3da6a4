//! The general registers of this thread's stopped tracees. They are read from the kernel at most once per
//! stop, and written back when the tracee is resumed.
//!
//! **Invariant.** A tracee never runs with registers that have been replaced. So only values that the kernel
//! cannot refuse are kept back, and a tracee is killed if it refuses them after all.

use std::cell::RefCell;
use std::io;

use libc::{c_uint, iovec, user_regs_struct};
use ovid_sorted::SortedMap;

use crate::Work;

#[derive(Default)]
struct Entry {
    /// What the kernel has, if it has been read at this stop.
    actual: Option<user_regs_struct>,
    unwritten: Option<user_regs_struct>,
}

thread_local! {
    static ENTRIES: RefCell<SortedMap<i32, Entry>> = const { RefCell::new(SortedMap::new()) };
}

/// The registers with which a tracee would continue.
pub(crate) fn read(id: i32) -> Option<user_regs_struct> {
    with_entry(id, |entry| entry.unwritten.or_else(|| entry.actual(id)))
}

/// The registers with which a tracee would continue after [`revert`].
#[cfg(target_arch = "x86_64")]
pub(crate) fn actual(id: i32) -> Option<user_regs_struct> {
    with_entry(id, |entry| entry.actual(id))
}

/// Drops the changes that the kernel has not got yet.
#[cfg(target_arch = "x86_64")]
pub(crate) fn revert(id: i32) {
    with_entry(id, |entry| entry.unwritten = None);
}

/// Returns false if the kernel has refused the registers.
pub(crate) fn write(id: i32, registers: &user_regs_struct) -> bool {
    with_entry(id, |entry| {
        if entry.actual.as_ref().is_some_and(|actual| can_wait(actual, registers)) {
            entry.unwritten = Some(*registers);
            return true;
        }
        entry.flush(id);
        transfer(libc::PTRACE_SETREGSET, id, &mut { *registers }).is_ok()
    })
}

/// Call this before a tracee is resumed.
pub(crate) fn flush(id: i32) {
    with_entry(id, |entry| entry.flush(id));
}

/// Call this when `waitpid` has reported a tracee, whose id may now be that of another thread.
pub(super) fn forget(id: i32, is_alive: bool) {
    let _ = ENTRIES.try_with(|entries| {
        let mut entries = entries.borrow_mut();
        if !is_alive {
            entries.remove(&id);
        } else if let Some(entry) = entries.get_mut(&id) {
            entry.actual = None;
            entry.unwritten = None;
        }
    });
}

impl Entry {
    fn actual(&mut self, id: i32) -> Option<user_regs_struct> {
        if self.actual.is_none() {
            // SAFETY: the struct consists of integers, so zeros are valid.
            let mut registers = unsafe { std::mem::zeroed() };
            transfer(libc::PTRACE_GETREGSET, id, &mut registers).ok()?;
            self.actual = Some(registers);
        }
        self.actual
    }

    fn flush(&mut self, id: i32) {
        // A tracee that is not stopped any more is dying, perhaps because another thread executes a program.
        if let Some(registers) = &mut self.unwritten
            && self.actual.as_ref().is_none_or(|actual| words(actual) != words(registers))
            && transfer(libc::PTRACE_SETREGSET, id, registers)
                .is_err_and(|error| error.raw_os_error() != Some(libc::ESRCH))
        {
            // SAFETY: the call takes no pointers. The id of a tracee is not reused until it is reaped.
            unsafe { libc::kill(id, libc::SIGKILL) };
        }
        self.actual = None;
        self.unwritten = None;
    }
}

/// A stepper can be dropped while its thread ends. Nothing is remembered then.
fn with_entry<T>(id: i32, work: impl Fn(&mut Entry) -> T) -> T {
    ENTRIES
        .try_with(|entries| work(entries.borrow_mut().entry(id).or_default()))
        .unwrap_or_else(|_| work(&mut Entry::default()))
}

/// The kernel checks only the segments and their bases.
#[cfg(target_arch = "x86_64")]
fn can_wait(actual: &user_regs_struct, new: &user_regs_struct) -> bool {
    has_same_segments(actual, new) && new.fs_base < USER_ADDRESS_END
}

#[cfg(target_arch = "aarch64")]
fn can_wait(actual: &user_regs_struct, new: &user_regs_struct) -> bool {
    actual.pstate == new.pstate
}

/// Leaves out the base of `fs`, in which the threads of a process differ.
#[cfg(target_arch = "x86_64")]
pub(crate) fn has_same_segments(one: &user_regs_struct, other: &user_regs_struct) -> bool {
    let segments = |it: &user_regs_struct| [it.cs, it.ss, it.ds, it.es, it.fs, it.gs, it.gs_base];
    segments(one) == segments(other)
}

fn words(registers: &user_regs_struct) -> &[u64; size_of::<user_regs_struct>() / 8] {
    // SAFETY: the struct consists of `u64` fields.
    unsafe { &*std::ptr::from_ref(registers).cast() }
}

fn transfer(request: c_uint, id: i32, registers: &mut user_regs_struct) -> io::Result<()> {
    Work::Ptrace.count();
    let mut buffer =
        iovec { iov_len: size_of_val(registers), iov_base: std::ptr::from_mut(registers).cast() };
    // SAFETY: both requests access at most the given size.
    super::check(unsafe { libc::ptrace(request, id, NT_PRSTATUS, &raw mut buffer) }).map(drop)
}

const NT_PRSTATUS: usize = 1;
#[cfg(target_arch = "x86_64")]
const USER_ADDRESS_END: u64 = (1 << 47) - 4096;
