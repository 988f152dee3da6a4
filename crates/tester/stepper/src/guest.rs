//! The code that the stepper puts into every process of a program. `build.rs` compiles it as a crate of its
//! own, without a C library or thread-local storage.
//!
//! It has the functions of the vDSO. On x86-64, patched call sites also lead here, so that the most frequent
//! calls and the switches between a process's threads need neither the kernel nor the stepper.
//!
//! The guest has no more rights than the program: its system calls pass the same filter. That passes a few
//! calls on descriptors from one instruction here, to which the program could also jump.

#![no_std]
#![no_main]
#![allow(dead_code, reason = "the stepper uses the rest of the shared modules")]

#[cfg(target_arch = "x86_64")]
#[path = "guest/dispatcher.rs"]
mod dispatcher;
#[expect(unreachable_pub, reason = "the stepper exports it")]
mod errno;
#[cfg(target_arch = "x86_64")]
#[path = "guest/files.rs"]
mod files;
mod shared;
#[cfg(target_arch = "x86_64")]
#[path = "guest/sockets.rs"]
mod sockets;

use core::arch::global_asm;

use self::shared::clock::{Layout, REALTIME};
use self::shared::number;
use self::shared::{STATE, Shared, entry};

#[cfg(target_arch = "x86_64")]
global_asm!(
    ".section .entries, \"ax\"",
    ".globl _start",
    "_start:",
    "2:  mov rbx, rax",
    "    mov eax, {trap}",
    "    syscall",
    "    jmp 2b",
    ".org {at_clock_gettime}", "lea rdx, [rsp + 8]", "jmp {clock_gettime}",
    ".org {at_gettimeofday}", "jmp {gettimeofday}",
    ".org {at_time}", "jmp {time}",
    ".org {at_call}", "jmp {enter}",
    ".org {at_own_call}", "syscall", "ret",
    ".org {at_wait}", "mov eax, {getppid}", "syscall",
    ".org {after_wait}", "jmp {end_wait}",
    ".org {at_switch_vectors}", "jmp {switch_vectors}",
    // The C ABI has the same first two arguments as a system call.
    ".globl call_clock_gettime",
    "call_clock_gettime:",
    "    mov eax, {call}",
    "    lea r11, [rip + 3f]",
    "    jmp {enter}",
    "    syscall",
    "3:  ret",
    // The compiler may call these two for any copy.
    ".globl memcpy", "memcpy: mov rax, rdi", "mov rcx, rdx", "rep movsb", "ret",
    ".globl memset", "memset: mov r8, rdi", "mov eax, esi", "mov rcx, rdx", "rep stosb", "mov rax, r8", "ret",
    trap = const number::SCHED_YIELD,
    call = const number::CLOCK_GETTIME,
    at_clock_gettime = const entry::CLOCK_GETTIME,
    at_gettimeofday = const entry::GETTIMEOFDAY,
    at_time = const entry::THIRD,
    at_call = const entry::CALL,
    at_own_call = const entry::OWN_CALL,
    clock_gettime = sym clock_gettime,
    gettimeofday = sym gettimeofday,
    time = sym time,
    enter = sym dispatcher::enter,
    getppid = const dispatcher::GETPPID,
    at_wait = const entry::WAIT,
    after_wait = const entry::AFTER_WAIT,
    at_switch_vectors = const entry::SWITCH_VECTORS,
    end_wait = sym dispatcher::end_wait,
    switch_vectors = sym dispatcher::switch_vectors,
);

#[cfg(target_arch = "aarch64")]
global_asm!(
    ".section .entries, \"ax\"",
    ".globl _start",
    "_start:",
    "2:  mov x19, x0",
    "    mov x8, {trap}",
    "    svc 0",
    "    b 2b",
    ".org {at_clock_gettime}", "mov x2, sp", "b {clock_gettime}",
    ".org {at_gettimeofday}", "b {gettimeofday}",
    // `rt_sigreturn`. Unwinders recognise a signal frame by these two instructions.
    ".org {at_return}", "mov x8, 139", "svc 0",
    ".globl call_clock_gettime",
    "call_clock_gettime:",
    "    mov x8, {call}",
    "    svc 0",
    "    ret",
    trap = const number::SCHED_YIELD,
    call = const number::CLOCK_GETTIME,
    at_clock_gettime = const entry::CLOCK_GETTIME,
    at_gettimeofday = const entry::GETTIMEOFDAY,
    at_return = const entry::THIRD,
    clock_gettime = sym clock_gettime,
    gettimeofday = sym gettimeofday,
);

unsafe extern "C" {
    /// The system call.
    safe fn call_clock_gettime(clock: i32, time: &mut [u64; 2]) -> i32;
}

fn shared() -> &'static Shared {
    // SAFETY: the stepper maps it together with this code, and only one thread of the host runs at a time.
    unsafe { &*(STATE as *const Shared) }
}

/// Makes one of the calls that the filter passes for the guest, and returns the kernel's result.
#[cfg(target_arch = "x86_64")]
fn own_call(mut call: i64, [first, second, third, fourth]: [u64; 4]) -> i64 {
    // SAFETY: the code is a `syscall` and a return. Each pointer is the program's own, or is valid.
    unsafe {
        core::arch::asm!(
            "call rcx",
            inout("rax") call,
            in("rdi") first,
            in("rsi") second,
            in("rdx") third,
            in("r10") fourth,
            inout("rcx") shared::CODE + entry::OWN_CALL => _,
            out("r11") _,
        );
    }
    call
}

/// `stack` is the caller's stack pointer. Go has the result there, and a C library a frame of its own.
extern "C" fn clock_gettime(clock: i32, time: &mut [u64; 2], stack: usize) -> i32 {
    let may_be_printing = time.as_ptr().addr() == stack || shared().thread().is_interpreted.get();
    let Some(time_ns) = shared().read_clock(clock, may_be_printing) else {
        return call_clock_gettime(clock, time);
    };
    *time = Layout::Timespec.encode(time_ns);
    0
}

extern "C" fn gettimeofday(time: Option<&mut [u64; 2]>, zone: Option<&mut [u32; 2]>) -> i32 {
    if let Some(time) = time {
        clock_gettime(REALTIME, time, 0);
        time[1] /= 1000;
    }
    if let Some(zone) = zone {
        *zone = [0; 2];
    }
    0
}

extern "C" fn time(seconds: Option<&mut u64>) -> u64 {
    let mut time = [0; 2];
    clock_gettime(REALTIME, &mut time, 0);
    if let Some(seconds) = seconds {
        *seconds = time[0];
    }
    time[0]
}

/// Only a program that has overwritten the shared memory gets here. The stepper ends it.
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
