//! Takes the calls from patched sites on x86-64, and switches between the threads of its process.
//!
//! It keeps no state of its own, so the stepper can abandon it at its wait and resume any thread.

use core::arch::{asm, naked_asm};
use core::mem::offset_of;
use core::sync::atomic::{Ordering, compiler_fence};

use crate::errno::Errno;
use crate::shared::number;
use crate::shared::quick::{self, Memory};
use crate::shared::{CODE, Context, Phase, STATE, Shared, Thread, XSAVE_MASK, entry};
use crate::{files, shared, sockets};

/// The index of a field of `user_regs_struct`. It is a macro because the assembly needs literals.
#[rustfmt::skip]
macro_rules! index {
    (r15) => { 0 };
    (r14) => { 1 };
    (r13) => { 2 };
    (r12) => { 3 };
    (rbp) => { 4 };
    (rbx) => { 5 };
    (r11) => { 6 };
    (r10) => { 7 };
    (r9) => { 8 };
    (r8) => { 9 };
    (rax) => { 10 };
    (rcx) => { 11 };
    (rdx) => { 12 };
    (rsi) => { 13 };
    (rdi) => { 14 };
    (orig_rax) => { 15 };
    (rip) => { 16 };
    (eflags) => { 18 };
    (rsp) => { 19 };
    (fs_base) => { 21 };
}

/// A field of `user_regs_struct` as an operand. The context's address is in rcx.
macro_rules! field {
    ($field:ident) => {
        concat!("qword ptr [rcx + {registers} + 8 * ", index!($field), "]")
    };
}
macro_rules! save {
    ($register:ident, $field:ident) => {
        concat!("mov ", field!($field), ", ", stringify!($register), "\n")
    };
}
macro_rules! load {
    ($register:ident, $field:ident) => {
        concat!("mov ", stringify!($register), ", ", field!($field), "\n")
    };
}

/// Saves or loads the registers that a system call preserves.
macro_rules! each_register {
    ($format:ident) => {
        each_register!($format: r15 r14 r13 r12 rbp rbx r10 r9 r8 rdx rsi rdi rsp)
    };
    ($format:ident: $($register:ident)*) => {
        concat!($($format!($register, $register)),*)
    };
}

/// A site jumps here in place of its `syscall`, with the address after that instruction in r11.
#[unsafe(naked)]
pub(crate) extern "C" fn enter() {
    naked_asm!(
        "mov rcx, qword ptr [{context}]",
        "jrcxz 2f",
        "jmp 3f",
        "2: lea rcx, [r11 - 2]",
        "jmp rcx",
        "3:",
        each_register!(save),
        save!(rax, orig_rax),
        save!(r11, rip),
        save!(r11, rcx),
        "mov esp, {stack}",
        "pushfq",
        "pop rax",
        save!(rax, eflags),
        save!(rax, r11),
        "cld",
        "mov eax, {mask}",
        "xor edx, edx",
        "cmp qword ptr [{has_xsave}], 0",
        "je 4f",
        "xsave64 [rcx]",
        "call {dispatch}",
        "4: fxsave64 [rcx]",
        "call {dispatch}",
        context = const STATE + offset_of!(Shared, context_address) as u64,
        stack = const STATE + offset_of!(Shared, context_address) as u64,
        has_xsave = const STATE + offset_of!(Shared, has_xsave) as u64,
        registers = const offset_of!(Context, registers),
        mask = const XSAVE_MASK,
        dispatch = sym dispatch,
    )
}

/// Leaves rcx and r11 as the kernel would.
#[unsafe(naked)]
extern "C" fn resume(context: &Context, rax: i64, address: u64) -> ! {
    naked_asm!(
        "mov rcx, rdi",
        "mov r11, rdx",
        "mov eax, {mask}",
        "xor edx, edx",
        "cmp qword ptr [{has_xsave}], 0",
        "je 2f",
        "xrstor64 [rcx]",
        "jmp 3f",
        "2: fxrstor64 [rcx]",
        "3: mov rax, rsi",
        concat!("push ", field!(eflags)),
        "popfq",
        each_register!(load),
        load!(rcx, r11),
        "xchg rcx, r11",
        "jmp rcx",
        has_xsave = const STATE + offset_of!(Shared, has_xsave) as u64,
        registers = const offset_of!(Context, registers),
        mask = const XSAVE_MASK,
    )
}

/// See [`entry::WAIT`]. Other processes have used the stack meanwhile.
#[unsafe(naked)]
pub(crate) extern "C" fn end_wait() {
    extern "C" fn resume_running_thread() -> ! {
        let context = shared().context(shared().current.get());
        load_thread_base(context, thread_base());
        resume(context, context.registers[RAX].get().cast_signed(), context.registers[RIP].get())
    }
    naked_asm!(
        "mov esp, {stack}",
        "call {resume}",
        stack = const STATE + offset_of!(Shared, context_address) as u64,
        resume = sym resume_running_thread,
    )
}

/// See [`entry::SWITCH_VECTORS`]. The thread may be at any instruction, so this uses no stack and no flags.
#[unsafe(naked)]
pub(crate) extern "C" fn switch_vectors() {
    naked_asm!(
        "jrcxz 2f",
        "xsave64 [rcx]",
        "2: mov rcx, qword ptr [{detour}]",
        "xrstor64 [rcx]",
        "mov rax, qword ptr [{detour} + 8]",
        "mov rcx, qword ptr [{detour} + 16]",
        "mov rdx, qword ptr [{detour} + 24]",
        "jmp qword ptr [{detour} + 32]",
        detour = const STATE + offset_of!(Shared, detour) as u64,
    )
}

extern "C" fn dispatch() -> ! {
    let shared = shared();
    let (caller, context) = (shared.thread(), shared.context(shared.current.get()));
    let ((call, arguments), after) = (call_of(context), context.registers[RIP].get());
    let is_on_file = !is_quick(call, arguments) && !sockets::is_candidate(call, arguments);
    if is_on_file && !files::is_candidate(call, arguments) {
        resume(context, call, after - 2);
    }
    let base = thread_base();
    context.registers[FS_BASE].set(base);
    caller.is_in_guest.set(true);
    if is_on_file {
        continue_on_file(context, base);
    }
    if shared.admit(call, quick::is_unobservable(call) || sockets::is_unobservable(call)) {
        continue_call(context, base);
    }
    while let Some(slot) = next_thread() {
        let (thread, context) = (shared.slot(slot), shared.context(slot));
        // Only the stepper can complete a call that waits for files.
        let is_waiting = thread.phase.get() == Phase::READY;
        if !thread.is_in_guest.get() || is_waiting || thread.process.get() != caller.process.get() {
            shared.chosen.set(slot);
            break;
        }
        if shared.begin_turn(slot) == Phase::ENTERING {
            continue_call(context, base);
        } else {
            switch_to(context, base, thread.result.get(), context.registers[RIP].get());
        }
    }
    // SAFETY: the code at that address never returns.
    unsafe { asm!("jmp {}", in(reg) CODE + entry::WAIT, options(noreturn)) }
}

/// Answers the running thread's call, or leaves it to the stepper. It returns only if the thread waits.
fn continue_call(context: &Context, base: u64) {
    let ((call, arguments), after) = (call_of(context), context.registers[RIP].get());
    let answer = if is_quick(call, arguments) {
        shared().answer(call, arguments, &Own)
    } else if let Some(answer) = attempt_on_sockets(call, arguments) {
        answer
    } else {
        shared().is_admitted.set(true);
        switch_to(context, base, call, after - 2);
    };
    shared().clock.refill_budget();
    if let Some(result) = answer.unwrap_or_else(|Errno(errno)| Some(-i64::from(errno))) {
        switch_to(context, base, result, after);
    }
}

/// If an access faults before the call is charged, the stepper handles the call from its beginning.
fn attempt_on_sockets(call: i64, arguments: [u64; 6]) -> Option<quick::Answer> {
    shared().charges_before_attempt.set(shared().charges());
    compiler_fence(Ordering::SeqCst);
    let answer = sockets::attempt(call, arguments);
    compiler_fence(Ordering::SeqCst);
    shared().charges_before_attempt.set(0);
    answer
}

/// Like [`continue_call`], for a call on a lent file, at which no turn ends.
fn continue_on_file(context: &Context, base: u64) -> ! {
    let ((call, arguments), after) = (call_of(context), context.registers[RIP].get());
    shared().count_call();
    let Some(result) = files::attempt(call, arguments) else {
        shared().is_admitted.set(true);
        switch_to(context, base, call, after - 2);
    };
    shared().clock.refill_budget();
    switch_to(context, base, result, after)
}

/// Resumes the running thread. `base` is the thread base that the CPU has now.
fn switch_to(context: &Context, base: u64, rax: i64, address: u64) -> ! {
    shared().enable_guest();
    load_thread_base(context, base);
    resume(context, rax, address)
}

fn load_thread_base(context: &Context, base: u64) {
    if context.registers[FS_BASE].get() != base {
        set_thread_base(context.registers[FS_BASE].get());
    }
}

fn next_thread() -> Option<usize> {
    let shared = shared();
    while shared.clock.now() < shared.limit_ns.get() {
        if let Some(slot) = shared.pick() {
            return Some(slot);
        }
        let due_ns = shared.next_due();
        (due_ns < shared.limit_ns.get() && shared.skip_to(due_ns)).then_some(())?;
    }
    None
}

/// A shared futex can have waiters in other processes, and a new mask or action can affect a pending signal.
fn is_quick(call: i64, arguments: [u64; 6]) -> bool {
    quick::is_quick(call, arguments)
        && (call != number::FUTEX || arguments[1] & quick::PRIVATE != 0)
        && (!matches!(call, number::RT_SIGPROCMASK | number::RT_SIGACTION) || !shared().has_signals.get())
}

fn call_of(context: &Context) -> (i64, [u64; 6]) {
    (context.registers[ORIG_RAX].get().cast_signed(), ARGUMENTS.map(|index| context.registers[index].get()))
}

/// The address of the thread's local storage. Older kernels and gVisor need a system call for it.
fn thread_base() -> u64 {
    let mut base = 0;
    if shared().has_fs_base.get() {
        // SAFETY: the kernel has enabled the instruction.
        unsafe { asm!("rdfsbase {}", out(reg) base) };
    } else {
        arch_prctl(ARCH_GET_FS, &raw mut base as u64);
    }
    base
}

fn set_thread_base(base: u64) {
    if shared().has_fs_base.get() {
        // SAFETY: the kernel has enabled the instruction, and the guest has no thread-local storage.
        unsafe { asm!("wrfsbase {}", in(reg) base) };
    } else {
        arch_prctl(ARCH_SET_FS, base);
    }
}

fn arch_prctl(code: u64, argument: u64) {
    // SAFETY: the two callers pass what their codes expect.
    unsafe {
        asm!(
            "syscall",
            inout("rax") ARCH_PRCTL => _,
            in("rdi") code,
            in("rsi") argument,
            out("rcx") _,
            out("r11") _,
        );
    }
}

/// For reads that must happen even if their result is not needed.
#[repr(C, packed)]
struct Unaligned<T>(T);

/// If an access faults, the stepper makes the call fail with `EFAULT`.
struct Own;

impl Memory for Own {
    fn read<const N: usize>(&self, address: u64) -> Result<[u64; N], Errno> {
        // SAFETY: see above. The program has asked for this access.
        (address != 0)
            .then(|| unsafe { (address as *const Unaligned<[u64; N]>).read_volatile().0 })
            .ok_or(Errno::FAULT)
    }

    fn read_u32(&self, address: u64) -> Result<u32, Errno> {
        // SAFETY: as above.
        (address != 0).then(|| unsafe { (address as *const u32).read_unaligned() }).ok_or(Errno::FAULT)
    }

    fn write<const N: usize>(&self, address: u64, words: [u64; N]) -> Result<(), Errno> {
        if address != 0 {
            // SAFETY: as above.
            unsafe { (address as *mut [u64; N]).write_unaligned(words) };
        }
        Ok(())
    }

    fn is_awaited(&self, _: u64, _: &Thread) -> bool {
        false
    }
}

const ARGUMENTS: [usize; 6] = [index!(rdi), index!(rsi), index!(rdx), index!(r10), index!(r8), index!(r9)];
const RAX: usize = index!(rax);
const ORIG_RAX: usize = index!(orig_rax);
const RIP: usize = index!(rip);
const FS_BASE: usize = index!(fs_base);

pub(crate) const GETPPID: i32 = 110;
const ARCH_PRCTL: i32 = 158;
const ARCH_SET_FS: u64 = 0x1002;
const ARCH_GET_FS: u64 = 0x1003;
