//! A system call in the registers of a stopped thread, on x86-64 and on aarch64.

use libc::user_regs_struct;

use super::tracee::Tracee;

/// A system call at whose entry a thread was stopped.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) tracee: Tracee,
    pub(crate) process: Tracee,
    pub(crate) registers: user_regs_struct,
}

impl Call {
    pub(crate) fn number(&self) -> i64 {
        abi::number(&self.registers)
    }

    pub(crate) fn arguments(&self) -> [u64; 6] {
        let mut registers = self.registers;
        abi::arguments(&mut registers).map(|register| *register)
    }

    /// The descriptor of a call that has one as its first argument.
    pub(crate) fn fd(&self) -> i32 {
        self.arguments()[0] as i32
    }

    /// The arguments with one of them replaced.
    pub(crate) fn arguments_with(&self, index: usize, value: u64) -> [u64; 6] {
        let mut arguments = self.arguments();
        arguments[index] = value;
        arguments
    }

    /// At the entry: makes the kernel skip the call and return `result` instead.
    pub(crate) fn skip(&self, result: i64) {
        leave_kernel(self.tracee, self.returning(result));
    }

    /// At the entry: makes the kernel run another call. Returns whether it has taken the registers.
    pub(crate) fn replace(&self, number: i64, arguments: [u64; 6]) -> bool {
        abi::enter(self.tracee, self.with(arguments), number)
    }

    /// At the exit: makes the thread execute the call's instruction again, for another call.
    pub(crate) fn repeat(&self, number: i64, arguments: [u64; 6]) {
        self.tracee.set_registers(&abi::rewind(self.with(arguments), number));
    }

    /// At the exit: restores the original arguments, and sets the result.
    pub(crate) fn finish(&self, result: i64) {
        self.tracee.set_registers(&self.returning(result));
    }

    /// The registers after the call.
    pub(crate) fn returning(&self, result: i64) -> user_regs_struct {
        let mut registers = self.registers;
        *abi::result(&mut registers) = result as u64;
        registers
    }

    /// The registers before the call's instruction.
    pub(crate) fn rewound(&self) -> user_regs_struct {
        abi::rewind(self.registers, self.number())
    }

    /// Whether [`Call::repeat`] would make a call. The program can change its code while a thread is held.
    pub(crate) fn can_repeat(&self) -> bool {
        let start = *pc(&mut self.rewound());
        self.tracee.read(start, abi::INSTRUCTION.len()).is_ok_and(|code| code == abi::INSTRUCTION)
    }

    fn with(&self, arguments: [u64; 6]) -> user_regs_struct {
        let mut registers = self.registers;
        for (register, argument) in abi::arguments(&mut registers).into_iter().zip(arguments) {
            *register = argument;
        }
        registers
    }
}

/// Makes a stopped thread continue with these registers, without the call at which it may be. Returns whether
/// the kernel has taken them.
pub(crate) fn leave_kernel(tracee: Tracee, registers: user_regs_struct) -> bool {
    abi::enter(tracee, registers, -1)
}

/// The result of the call at whose exit a thread is stopped.
pub(crate) fn result(tracee: Tracee) -> Option<i64> {
    Some(*abi::result(&mut tracee.registers()?) as i64)
}

/// Makes a call that a signal has interrupted run again, if `is_ignored` says that the signal does nothing.
/// Only a traced thread is interrupted by such a signal. On aarch64, the first argument is lost by then.
pub(crate) fn restart_if(tracee: Tracee, is_ignored: impl FnOnce() -> bool) {
    const ERESTARTNOHAND: i64 = 514;
    let Some(mut registers) = tracee.registers().filter(|_| cfg!(target_arch = "x86_64")) else { return };
    let is_in_call = abi::number(&registers) >= 0;
    if is_in_call && *abi::result(&mut registers) as i64 == -i64::from(libc::EINTR) && is_ignored() {
        *abi::result(&mut registers) = -ERESTARTNOHAND as u64;
        tracee.set_registers(&registers);
    }
}

pub(crate) use abi::{AUDIT_ARCH, pc, sp};

#[cfg(target_arch = "x86_64")]
mod abi {
    use super::{Tracee, user_regs_struct};

    pub(crate) const AUDIT_ARCH: u32 = 0xc000_003e;
    pub(super) const INSTRUCTION: [u8; 2] = [0x0f, 0x05];

    pub(crate) fn pc(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.rip
    }

    pub(crate) fn sp(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.rsp
    }

    pub(super) fn number(registers: &user_regs_struct) -> i64 {
        registers.orig_rax as i64
    }

    pub(super) fn arguments(registers: &mut user_regs_struct) -> [&mut u64; 6] {
        let user_regs_struct { rdi, rsi, rdx, r10, r8, r9, .. } = registers;
        [rdi, rsi, rdx, r10, r8, r9]
    }

    pub(super) fn result(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.rax
    }

    pub(super) fn enter(tracee: Tracee, registers: user_regs_struct, number: i64) -> bool {
        tracee.set_registers(&user_regs_struct { orig_rax: number as u64, ..registers })
    }

    pub(super) fn rewind(registers: user_regs_struct, number: i64) -> user_regs_struct {
        user_regs_struct { rip: registers.rip.wrapping_sub(2), rax: number as u64, ..registers }
    }
}

#[cfg(target_arch = "aarch64")]
mod abi {
    use super::{Tracee, user_regs_struct};

    pub(crate) const AUDIT_ARCH: u32 = 0xc000_00b7;
    pub(super) const INSTRUCTION: [u8; 4] = [0x01, 0, 0, 0xd4];

    pub(crate) fn pc(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.pc
    }

    pub(crate) fn sp(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.sp
    }

    pub(super) fn number(registers: &user_regs_struct) -> i64 {
        registers.regs[8] as i64
    }

    pub(super) fn arguments(registers: &mut user_regs_struct) -> [&mut u64; 6] {
        let [x0, x1, x2, x3, x4, x5, ..] = &mut registers.regs;
        [x0, x1, x2, x3, x4, x5]
    }

    pub(super) fn result(registers: &mut user_regs_struct) -> &mut u64 {
        &mut registers.regs[0]
    }

    /// The kernel has already read the number from its register, and keeps it in a register set of its own.
    pub(super) fn enter(tracee: Tracee, registers: user_regs_struct, number: i64) -> bool {
        const NT_ARM_SYSTEM_CALL: usize = 0x404;
        tracee.set_registers(&registers) && tracee.set_register_set(NT_ARM_SYSTEM_CALL, &(number as i32))
    }

    pub(super) fn rewind(mut registers: user_regs_struct, number: i64) -> user_regs_struct {
        (registers.pc, registers.regs[8]) = (registers.pc.wrapping_sub(4), number as u64);
        registers
    }
}
