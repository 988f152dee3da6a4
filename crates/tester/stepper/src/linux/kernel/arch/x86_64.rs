//! Everything about virtual time that is particular to x86-64. `aarch64.rs` has the same items.

#[path = "x86_64/cpuid.rs"]
mod cpuid;
#[path = "x86_64/debug_registers.rs"]
pub(crate) mod debug_registers;
#[path = "x86_64/hardware_random.rs"]
mod hardware_random;
#[path = "x86_64/operand.rs"]
mod operand;
#[path = "x86_64/patching.rs"]
mod patching;
#[path = "x86_64/resumption.rs"]
mod resumption;
#[path = "x86_64/sites.rs"]
mod sites;
#[path = "x86_64/tracer_traps.rs"]
mod tracer_traps;

use std::cell::Cell;
use std::sync::OnceLock;

use libc::user_regs_struct;

pub(crate) use ::libc;

pub(crate) use self::cpuid::shows_feature;
pub(crate) use self::hardware_random::IS_VISIBLE as SHOWS_HARDWARE_RANDOM;
pub(crate) use self::operand::{flags, operand};
pub(crate) use self::patching::is_in_stub;
pub(crate) use self::resumption::is_between_calls;
pub(crate) use self::tracer_traps::{lift_traps, match_new_program, match_programs};
use super::Kernel;
use super::signals::Frame;
use super::trace_error::TraceError;
use crate::host::call::Call;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::clock::BOOT_NS;
use crate::shared::{CODE, Context, Shared, VECTOR_WORDS, XSAVE_MASK, entry};

pub(crate) fn words_of(registers: &user_regs_struct) -> [u64; 27] {
    // SAFETY: the struct consists of exactly this many `u64` fields.
    unsafe { std::mem::transmute(*registers) }
}

/// The guest does not save the segments.
pub(crate) fn registers_of(words: [u64; 27]) -> user_regs_struct {
    // SAFETY: as above.
    let registers: user_regs_struct = unsafe { std::mem::transmute(words) };
    user_regs_struct { cs: CODE_SEGMENT, ss: 0x2b, ..registers }
}

pub(crate) fn has_64_bits(registers: &user_regs_struct) -> bool {
    registers.cs == CODE_SEGMENT
}

pub(crate) fn result_at_trap(registers: &user_regs_struct) -> u64 {
    registers.rbx
}

/// The flags, the stack, the places for the id in the parent and in the child, and the thread's storage.
pub(crate) fn clone_arguments([flags, stack, in_parent, in_child, storage, _]: [u64; 6]) -> [u64; 5] {
    [flags, stack, in_parent, in_child, storage]
}

pub(crate) fn set_thread_storage(context: &Context, address: u64) {
    context.registers[std::mem::offset_of!(user_regs_struct, fs_base) / 8].set(address);
}

/// Tells the guest what the machine supports.
pub(crate) fn describe_cpu(tracee: Tracee, shared: &Shared) {
    shared.has_xsave.set(vector_set(tracee).0 == NT_X86_XSTATE);
    // SAFETY: the call takes no pointer.
    shared.has_fs_base.set(unsafe { libc::getauxval(libc::AT_HWCAP2) } & 2 != 0);
}

/// The register set that has the vector registers, and its size in words.
fn vector_set(tracee: Tracee) -> (usize, usize) {
    static SET: OnceLock<(usize, usize)> = OnceLock::new();
    *SET.get_or_init(|| match tracee.register_set(NT_X86_XSTATE, &mut vec![0; 4096]) {
        Some(bytes) if bytes > 512 => (NT_X86_XSTATE, bytes / 8),
        _ => (libc::NT_PRFPREG as usize, 64),
    })
}

pub(crate) fn vectors(tracee: Tracee) -> [u64; VECTOR_WORDS] {
    let (mut words, (set, count)) = ([0; VECTOR_WORDS], vector_set(tracee));
    tracee.register_set(set, &mut words[..count.min(VECTOR_WORDS)]);
    words
}

pub(crate) fn set_vectors(tracee: Tracee, given: &[u64; VECTOR_WORDS]) {
    let (set, count) = vector_set(tracee);
    let mut words = given.to_vec();
    words[64] &= XSAVE_MASK;
    // The kernel insists on the whole set.
    words.resize(count, 0);
    tracee.set_register_set(set, &words[..]);
}

/// Loads a thread's vector registers in place of another's. The kernel takes the oldest ones much faster.
pub(crate) fn switch_vectors(tracee: Tracee, old: Option<&Context>, new: &Context) {
    let is_narrow = |context: &Context| context.vectors[64].get() & XSAVE_MASK <= 3;
    if old.is_some_and(is_narrow) && is_narrow(new) {
        tracee.set_register_set(libc::NT_PRFPREG as usize, &new.vectors[..64]);
    } else {
        set_vectors(tracee, &new.vectors.each_ref().map(Cell::get));
    }
}

/// The registers of the x87 unit, and then the 16 of SSE.
pub(crate) fn vector_values(tracee: Tracee) -> Vec<u64> {
    let mut words = [0; 64];
    tracee.register_set(libc::NT_PRFPREG as usize, &mut words);
    words[4..52].to_vec()
}

/// The general registers and the address of the next instruction.
pub(crate) fn values(registers: &user_regs_struct) -> Vec<u64> {
    in_frame(&mut { *registers })[..17].iter().map(|it| **it).collect()
}

/// The general register that instructions name by this number.
#[rustfmt::skip]
pub(super) fn numbered(registers: &mut user_regs_struct, number: usize) -> &mut u64 {
    let user_regs_struct {
        rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15, ..
    } = registers;
    let all = [rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15];
    all.into_iter().nth(number).expect("there are 16 general registers")
}

/// The registers in the order of `struct sigcontext`.
#[rustfmt::skip]
fn in_frame(registers: &mut user_regs_struct) -> [&mut u64; 18] {
    let user_regs_struct {
        r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip, eflags, ..
    } = registers;
    [r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip, eflags]
}

/// Points the registers at a handler. Returns the address and the contents of its `struct rt_sigframe`.
pub(crate) fn push_frame(
    tracee: Tracee,
    r: &mut user_regs_struct,
    top: u64,
    frame: &Frame,
) -> (u64, Vec<u64>) {
    let vectors = &vectors(tracee)[..vector_set(tracee).1.min(VECTOR_WORDS)];
    let in_vectors = top.wrapping_sub(8 * vectors.len() as u64) & !63;
    let start = in_vectors.wrapping_sub(456);
    let info = frame.info.words();
    let is_page_fault = matches!(frame.info.signal(), libc::SIGSEGV | libc::SIGBUS);
    let (trap, address) = if is_page_fault { (14, info[2]) } else { (0, 0) };
    let rest = [CODE_SEGMENT, 0, trap, frame.mask, address, in_vectors, 0, 0, 0, 0, 0, 0, 0, 0, frame.mask];
    let head = [frame.handler.restorer, 0, 0];
    let words =
        [&head[..], &frame.stack, &in_frame(r).map(|it| *it), &rest, &info, &[0; 2], vectors].concat();
    r.rip = frame.handler.address;
    r.rsp = start;
    r.rax = 0;
    r.rdi = frame.info.signal() as u64;
    r.rsi = start.wrapping_add(312);
    r.rdx = start.wrapping_add(8);
    // The flags for single steps and for the direction.
    r.eflags &= !0x500;
    (start, words)
}

/// Restores the registers for `rt_sigreturn`. Returns the mask and the `stack_t`.
pub(crate) fn pop_frame(tracee: Tracee, registers: &mut user_regs_struct) -> Result<(u64, [u64; 3]), Errno> {
    let context: [u64; 38] = tracee.read_words(registers.rsp)?;
    for (register, &word) in in_frame(registers).into_iter().zip(&context[5..]) {
        *register = word;
    }
    if context[28] != 0 {
        let bytes = tracee.read(context[28], 8 * vector_set(tracee).1.min(VECTOR_WORDS))?;
        let word = |index| bytes.as_chunks().0.get(index).map_or(0, |&it| u64::from_ne_bytes(it));
        set_vectors(tracee, &std::array::from_fn(word));
    }
    Ok((context[37], [context[2], context[3], context[4]]))
}

/// `cpuid` describes the CPU here, so the auxiliary vector has nothing to hide.
pub(crate) fn shown_capabilities(_kind: u64, value: u64) -> u64 {
    value
}

/// The code of a function of the vDSO.
pub(crate) fn jump_to(offset: u64) -> Vec<u8> {
    [&[0xb8][..], &((CODE + offset) as u32).to_le_bytes(), &[0xff, 0xe0]].concat()
}

/// A stepped `pushf` would save the trap flag. After a stepped `popf`, the kernel takes the flag for the
/// program's own and leaves it set.
pub(crate) fn can_step(code: [u8; 4]) -> bool {
    !matches!(code, [0x9c | 0x9d, ..] | [0x66, 0x9c | 0x9d, ..])
}

impl Kernel {
    /// Makes the instructions trap that reveal or produce random numbers.
    ///
    /// The C library's loader begins with up to hundreds of `cpuid`, from which it only chooses its routines.
    /// So in a program that has a loader, that instruction traps from the first call on.
    pub(crate) fn trap_instructions(&mut self, tracee: Tracee, has_loader: bool) {
        if *SHOWS_HARDWARE_RANDOM {
            hardware_random::prepare_executable(tracee, self.executable_of(tracee));
        } else if has_loader {
            self.process_mut().is_loader_starting = true;
        } else {
            self.trap_cpuid(tracee);
        }
    }

    /// Call this at the entry of each call, where the thread ends up again.
    pub(crate) fn finish_traps(&mut self, call: &Call) -> Result<(), TraceError> {
        if !std::mem::take(&mut self.process_mut().is_loader_starting) {
            return Ok(());
        }
        self.trap_cpuid(call.tracee);
        self.load(call)
    }

    fn trap_cpuid(&mut self, tracee: Tracee) {
        self.try_inject(tracee, libc::SYS_arch_prctl, &[hardware_random::ARCH_SET_CPUID]);
        match_programs();
    }

    /// Emulates the instruction at which a thread has faulted, if it is one that was set to trap.
    pub(crate) fn emulate_instruction(&mut self, tracee: Tracee, registers: &mut user_regs_struct) -> bool {
        let found = tracee.read(registers.rip, 3).unwrap_or_default();
        let code =
            [CPUID, RDTSC, RDTSCP].into_iter().find(|code| found.starts_with(code)).unwrap_or_default();
        if code.is_empty() {
            let Some(length) = self.emulate_random(tracee, registers) else { return false };
            registers.rip += length;
        } else if code == CPUID {
            let result = cpuid::answer(registers.rax as u32, registers.rcx as u32);
            [registers.rax, registers.rbx, registers.rcx, registers.rdx] = result.map(u64::from);
        } else {
            let user_regs_struct { rip, rsp, rbx, rbp, r12, r13, r14, r15, .. } = *registers;
            let kept = [rip, rsp, rbx, rbp, r12, r13, r14, r15];
            self.shared
                .charge_counter_reading(kept.into_iter().fold(0, |digest, it| digest.rotate_left(7) ^ it));
            let cycles = BOOT_NS + self.shared.clock.now();
            registers.rax = cycles & 0xffff_ffff;
            registers.rdx = cycles >> 32;
            if code == RDTSCP {
                registers.rcx = 0;
            }
        }
        registers.rip += code.len() as u64;
        true
    }
}

/// A paragraph of /proc/cpuinfo. `#` is the CPU's number, `*` the count of CPUs, and `?` the real value.
pub(super) const CPU_INFO: &str = "\
    processor\t: #\n\
    vendor_id\t: ?\n\
    cpu family\t: ?\n\
    model\t\t: ?\n\
    model name\t: virtual\n\
    stepping\t: ?\n\
    cpu MHz\t\t: 1000.000\n\
    cache size\t: ?\n\
    physical id\t: 0\n\
    siblings\t: *\n\
    core id\t\t: #\n\
    cpu cores\t: *\n\
    apicid\t\t: #\n\
    initial apicid\t: #\n\
    fpu\t\t: yes\n\
    fpu_exception\t: yes\n\
    cpuid level\t: ?\n\
    wp\t\t: yes\n\
    flags\t\t: ?\n\
    bugs\t\t:\n\
    bogomips\t: 2000.00\n\
    clflush size\t: ?\n\
    cache_alignment\t: ?\n\
    address sizes\t: ?\n\
    power management:\n";
pub(crate) const ELF_MACHINE: u64 = 62;
pub(super) const VDSO_VERSION: &str = "LINUX_2.6";
pub(super) const VDSO_FUNCTIONS: [(&str, u64); 3] = [
    ("__vdso_clock_gettime", entry::CLOCK_GETTIME),
    ("__vdso_gettimeofday", entry::GETTIMEOFDAY),
    ("__vdso_time", entry::THIRD),
];
/// Libraries such as rustix insist on this function. Its code is `mov eax, 309; syscall; ret`.
pub(super) const VDSO_CALLS: [(&str, &[u8]); 1] =
    [("__vdso_getcpu", &[0xb8, 0x35, 1, 0, 0, 0x0f, 0x05, 0xc3])];
/// The offset in the guest's trap after its system call.
pub(crate) const TRAP_CALL_END: u64 = 10;
/// The instruction, and how far past its start the thread stops.
pub(crate) const BREAKPOINT: (&[u8], u64) = (&[0xcc], 1);
/// What holds and coverage put in place of an instruction's first byte: `int3` and two invalid opcodes.
pub(crate) const TRAP_OPCODES: &[u8] = &[0xcc, 0x06, 0x07];
/// The words that follow each time in `struct semid64_ds`.
pub(crate) const TIME_PADDING: &[u64] = &[0];

const NT_X86_XSTATE: usize = 0x202;
const CODE_SEGMENT: u64 = 0x33;
const CPUID: &[u8] = &[0x0f, 0xa2];
const RDTSC: &[u8] = &[0x0f, 0x31];
const RDTSCP: &[u8] = &[0x0f, 0x01, 0xf9];
