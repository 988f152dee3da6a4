//! Everything about virtual time that is particular to aarch64. `x86_64.rs` describes the items.
//!
//! No call sites are patched here, so the stepper answers every call.

use std::sync::LazyLock;

use libc::user_regs_struct;

use super::Kernel;
use super::operands::{Access, Flags, Operand};
use super::signals::Frame;
use super::trace_error::TraceError;
use crate::host::call::Call;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::clock::{BOOT_NS, SECOND_NS, TICK_NS};
use crate::shared::{CODE, Context, Shared, VECTOR_WORDS, entry};

/// The C library's items, and impossible numbers for the older calls, which this architecture never had.
#[expect(non_upper_case_globals, reason = "the constants have their C names")]
pub(crate) mod libc {
    pub(crate) use ::libc::*;

    macro_rules! numbers {
        ($($name:ident = $number:literal),*) => { $(pub(crate) const $name: c_long = $number;)* };
    }
    #[rustfmt::skip]
    numbers!(
        SYS_renameat = 38, SYS_sendfile = 71, SYS_open = -10, SYS_stat = -12, SYS_lstat = -13, SYS_poll = -14,
        SYS_select = -15, SYS_epoll_wait = -16, SYS_readlink = -25, SYS_rename = -26, SYS_unlink = -27,
        SYS_access = -40, SYS_mkdir = -41, SYS_mknod = -42, SYS_symlink = -43, SYS_link = -44,
        SYS_rmdir = -45, SYS_chmod = -46, SYS_chown = -47, SYS_lchown = -48, SYS_utime = -49,
        SYS_utimes = -50, SYS_futimesat = -51
    );
}

pub(crate) fn words_of(registers: &user_regs_struct) -> [u64; 34] {
    // SAFETY: the struct consists of exactly this many `u64` fields.
    unsafe { std::mem::transmute(*registers) }
}

pub(crate) fn registers_of(words: [u64; 34]) -> user_regs_struct {
    // SAFETY: as above.
    unsafe { std::mem::transmute(words) }
}

/// The register set of a 32-bit program is shorter.
pub(crate) fn has_64_bits(registers: &user_regs_struct) -> bool {
    registers.sp != 0
}

pub(crate) fn result_at_trap(registers: &user_regs_struct) -> u64 {
    registers.regs[19]
}

pub(crate) fn clone_arguments([flags, stack, in_parent, storage, in_child, _]: [u64; 6]) -> [u64; 5] {
    [flags, stack, in_parent, in_child, storage]
}

pub(crate) fn set_thread_storage(context: &Context, address: u64) {
    context.vectors[FPSIMD_WORDS].set(address);
}

pub(crate) fn describe_cpu(_: Tracee, _: &Shared) {}

/// `struct user_fpsimd_state`, and then the address of the thread's storage.
pub(crate) fn vectors(tracee: Tracee) -> [u64; VECTOR_WORDS] {
    let mut words = [0; VECTOR_WORDS];
    tracee.register_set(NT_PRFPREG, &mut words[..FPSIMD_WORDS]);
    tracee.register_set(NT_ARM_TLS, &mut words[FPSIMD_WORDS..]);
    words
}

pub(crate) fn set_vectors(tracee: Tracee, words: &[u64; VECTOR_WORDS]) {
    tracee.set_register_set(NT_PRFPREG, &words[..FPSIMD_WORDS]);
    tracee.set_register_set(NT_ARM_TLS, &words[FPSIMD_WORDS..]);
}

pub(crate) fn switch_vectors(tracee: Tracee, _: Option<&Context>, new: &Context) {
    set_vectors(tracee, &new.vectors.each_ref().map(std::cell::Cell::get));
}

pub(crate) fn vector_values(tracee: Tracee) -> Vec<u64> {
    vectors(tracee)[..64].to_vec()
}

pub(crate) fn values(registers: &user_regs_struct) -> Vec<u64> {
    words_of(registers)[..33].to_vec()
}

/// Only an atomic operation can change memory without showing the value in a register.
pub(crate) fn operand(code: &[u8], registers: &user_regs_struct) -> Option<Operand> {
    let instruction = u32::from_le_bytes(*code.first_chunk()?);
    (instruction & 0x3f20_0c00 == 0x3820_0000).then(|| Operand {
        address: words_of(registers)[instruction as usize >> 5 & 31],
        bytes: 1 << (instruction >> 30),
        access: Access::Computes,
    })
}

/// Instructions are not decoded that far, so any of them may read the flags.
pub(crate) fn flags(_code: &[u8]) -> Flags {
    Flags::Read
}

pub(crate) fn push_frame(
    tracee: Tracee,
    r: &mut user_regs_struct,
    top: u64,
    frame: &Frame,
) -> (u64, Vec<u64>) {
    // Above the frame is a record for those who follow frame pointers.
    let record = top.wrapping_sub(16) & !15;
    let (start, info, vectors) = (record.wrapping_sub(FRAME_BYTES), frame.info.words(), vectors(tracee));
    let head = [&info[..], &[0, 0], &frame.stack, &[frame.mask], &[0; 16], &[info[2]], &words_of(r), &[0]];
    let mut words = [&head.concat()[..], &[FPSIMD_HEADER, vectors[64]], &vectors[..64]].concat();
    words.resize(FRAME_BYTES as usize / 8, 0);
    words.extend(&r.regs[29..]);
    r.regs[..3].copy_from_slice(&[frame.info.signal() as u64, start, start.wrapping_add(128)]);
    let restorer = if frame.handler.has(SA_RESTORER) { frame.handler.restorer } else { CODE + entry::THIRD };
    (r.regs[29], r.regs[30], r.sp, r.pc) = (record, restorer, start, frame.handler.address);
    r.pstate &= !BRANCH_TYPE;
    (start, words)
}

pub(crate) fn pop_frame(tracee: Tracee, registers: &mut user_regs_struct) -> Result<(u64, [u64; 3]), Errno> {
    let context: [u64; 124] = tracee.read_words(registers.sp.wrapping_add(128))?;
    *registers = registers_of(std::array::from_fn(|index| context[23 + index]));
    registers.pstate &= USER_STATE;
    tracee.set_register_set(NT_PRFPREG, &[&context[60..], &[context[59], 0]].concat()[..]);
    Ok((context[5], [context[2], context[3], context[4]]))
}

/// Hides the random numbers of the CPU, the registers that would reveal them, and the scalable vectors, which
/// a switch of threads does not save.
pub(crate) fn shown_capabilities(kind: u64, value: u64) -> u64 {
    match kind {
        libc::AT_HWCAP => value & !(libc::HWCAP_CPUID | libc::HWCAP_SVE) & 0xffff_ffff,
        // DCPODP, FLAGM2, FRINT, I8MM, BF16, DGH and BTI.
        libc::AT_HWCAP2 => value & 0x2_e181,
        _ => value,
    }
}

/// Whether the auxiliary vector tells programs of a feature that the machine has in /proc/cpuinfo.
pub(super) fn shows_feature(name: &str) -> bool {
    FEATURES.into_iter().any(|(kind, names)| {
        names.split(' ').position(|it| it == name).is_some_and(|bit| shown_capabilities(kind, 1 << bit) != 0)
    })
}

/// `ldr x16` from behind the next instruction, and `br x16`.
pub(crate) fn jump_to(offset: u64) -> Vec<u8> {
    [0xd61f_0200_5800_0050, CODE + offset].map(u64::to_le_bytes).concat()
}

/// A single step makes every store after an exclusive load fail, so the thread would seem to spin.
pub(crate) fn can_step(code: [u8; 4]) -> bool {
    u32::from_le_bytes(code) & 0x3fc0_0000 != 0x0840_0000
}

/// No setting makes a switch between the stepper and a program slow here.
pub(crate) fn match_programs() {}

pub(crate) fn match_new_program() {}

pub(crate) fn lift_traps() -> bool {
    false
}

/// Only a thread that resumes through the guest needs to know.
pub(crate) fn is_between_calls(_: Tracee) -> bool {
    false
}

/// No call site is patched here.
pub(crate) fn is_in_stub(_address: u64) -> bool {
    false
}

#[expect(clippy::unused_self, reason = "x86-64 needs the kernel")]
impl Kernel {
    /// The guest switches no threads here.
    pub(crate) fn can_resume_through_guest(&self, _: &user_regs_struct) -> bool {
        false
    }

    pub(crate) fn resume_through_guest(
        &mut self,
        _: Tracee,
        _: &user_regs_struct,
        _: Option<usize>,
    ) -> Result<(), TraceError> {
        unreachable!("the caller asks whether the guest can do this")
    }

    pub(crate) fn trap_instructions(&self, _: Tracee, _has_loader: bool) {}

    #[expect(clippy::unnecessary_wraps, reason = "it can fail on x86-64")]
    pub(crate) fn finish_traps(&self, _: &Call) -> Result<(), TraceError> {
        Ok(())
    }

    /// Emulates `mrs` for the counter, which runs at 1 GHz.
    pub(crate) fn emulate_instruction(&mut self, tracee: Tracee, registers: &mut user_regs_struct) -> bool {
        let instruction = tracee.read_u32(registers.pc).unwrap_or(0);
        let value = match instruction & !31 {
            READ_FREQUENCY => SECOND_NS,
            READ_COUNTER | READ_SYNCHRONISED_COUNTER => {
                self.shared.clock.spend(TICK_NS);
                BOOT_NS + self.shared.clock.now()
            }
            _ => return false,
        };
        // Register 31 discards the value.
        if let Some(register) = registers.regs.get_mut(instruction as usize & 31) {
            *register = value;
        }
        registers.pc += 4;
        true
    }

    pub(crate) fn map_code(&self, _: &Call) -> bool {
        false
    }

    #[allow(clippy::unnecessary_wraps, reason = "it can fail on x86-64")]
    pub(crate) fn count_site(&self, _: &Call) -> Result<(), TraceError> {
        Ok(())
    }
}

pub(crate) static SHOWS_HARDWARE_RANDOM: LazyLock<bool> = LazyLock::new(|| false);
/// Programs cannot read the CPU's model here, so it has the implementer that is reserved for software.
pub(super) const CPU_INFO: &str = "\
    processor\t: #\n\
    model name\t: virtual\n\
    BogoMIPS\t: 2000.00\n\
    Features\t: ?\n\
    CPU implementer\t: 0x00\n\
    CPU architecture: 8\n\
    CPU variant\t: 0x0\n\
    CPU part\t: 0x000\n\
    CPU revision\t: 0\n";
/// The names of the capabilities, from the lowest bit to the highest that is shown.
const FEATURES: [(u64, &str); 2] = [
    (
        libc::AT_HWCAP,
        "fp asimd evtstrm aes pmull sha1 sha2 crc32 atomics fphp asimdhp cpuid asimdrdm jscvt fcma lrcpc \
         dcpop sha3 sm3 sm4 asimddp sha512 sve asimdfhm dit uscat ilrcpc flagm ssbs sb paca pacg",
    ),
    (
        libc::AT_HWCAP2,
        "dcpodp sve2 sveaes svepmull svebitperm svesha3 svesm4 flagm2 frint svei8mm svef32mm svef64mm \
         svebf16 i8mm bf16 dgh rng bti",
    ),
];
pub(crate) const ELF_MACHINE: u64 = 183;
pub(super) const VDSO_VERSION: &str = "LINUX_2.6.39";
pub(super) const VDSO_FUNCTIONS: [(&str, u64); 3] = [
    ("__kernel_clock_gettime", entry::CLOCK_GETTIME),
    ("__kernel_gettimeofday", entry::GETTIMEOFDAY),
    ("__kernel_rt_sigreturn", entry::THIRD),
];
pub(super) const VDSO_CALLS: [(&str, &[u8]); 0] = [];
pub(crate) const TRAP_CALL_END: u64 = 12;
pub(crate) const BREAKPOINT: (&[u8], u64) = (&[0, 0, 0x20, 0xd4], 0);
/// There are neither holds nor coverage.
pub(crate) const TRAP_OPCODES: &[u8] = &[];
pub(crate) const TIME_PADDING: &[u64] = &[];

const NT_PRFPREG: usize = 2;
const NT_ARM_TLS: usize = 0x401;
const FPSIMD_WORDS: usize = 66;
/// The magic number and the size of `struct fpsimd_context`.
const FPSIMD_HEADER: u64 = 0x4650_8001 | 528 << 32;
const FRAME_BYTES: u64 = 4688;
const SA_RESTORER: i32 = 0x400_0000;
const BRANCH_TYPE: u64 = 0xc00;
/// The condition flags, DIT, SSBS and the type of the last branch.
const USER_STATE: u64 = 0xf100_1c00;
const READ_FREQUENCY: u32 = 0xd53b_e000;
const READ_COUNTER: u32 = 0xd53b_e040;
const READ_SYNCHRONISED_COUNTER: u32 = 0xd53b_e0c0;
