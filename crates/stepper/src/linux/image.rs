//! Removes the sources of nondeterminism that need no system call: the vDSO, the random bytes that the kernel
//! gives to each new program, and the instructions `rdtsc` and `cpuid`.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{LazyLock, Mutex, PoisonError};

use super::calls::layout;
use super::clock::{self, BOOT_NS, TICK_NS};
use super::{Stepper, hardware_random};
use crate::host::tracee::{Errno, Tracee};

impl Stepper {
    /// Prepares a process that is stopped at the end of `execve`, before its first instruction.
    pub(super) fn prepare_image(&mut self, tracee: Tracee) {
        let mask = tracee.swap_signal_mask(u64::MAX);
        if self.replace_vdso_and_random(tracee).is_none() {
            self.fail(
                "cannot replace its clock: the program must have 64 bits, and TMPDIR must not be noexec",
            );
        }
        if *hardware_random::IS_VISIBLE {
            hardware_random::prepare_executable(tracee);
        } else {
            self.inject(tracee, libc::SYS_arch_prctl, [hardware_random::ARCH_SET_CPUID, 0, 0, 0, 0, 0]);
        }
        tracee.swap_signal_mask(mask);
    }

    fn replace_vdso_and_random(&mut self, tracee: Tracee) -> Option<()> {
        let registers = self.finish_call(tracee).filter(|registers| registers.cs == CODE_SEGMENT_64)?;
        let name = [self.private.0.join(clock::FILE).as_os_str().as_bytes(), b"\0"].concat();
        let path = registers.rsp - name.len() as u64;
        tracee.write(path, &name).ok()?;
        let file = self.inject(tracee, libc::SYS_open, [path, libc::O_RDWR as u64, 0, 0, 0, 0])?;
        let mut entry = auxiliary_vector(tracee, registers.rsp).ok()?;
        // Later code must not find the random path on its stack.
        tracee.write(path, &vec![0; name.len()]).ok()?;
        let mut distance = 0;
        let can_move = *layout::IS_RANDOM && has_loader(tracee, entry);
        loop {
            match tracee.read_words(entry).ok()? {
                [libc::AT_NULL, _] => break,
                [kind @ (libc::AT_PHDR | libc::AT_ENTRY), address]
                    if can_move && address > PIE_ADDRESS_MIN =>
                {
                    if kind == libc::AT_PHDR {
                        distance = self.place_executable(tracee, address)?;
                    }
                    tracee.write_words(entry + 8, &[address.wrapping_add(distance)]).ok()?;
                }
                [libc::AT_RANDOM, address] => tracee.write(address, &self.entropy.bytes(16)).ok()?,
                [libc::AT_SYSINFO_EHDR, real] => {
                    let access = (libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC) as u64;
                    let mut map = |address, flags: i32| {
                        let flags = (libc::MAP_SHARED | flags) as u64;
                        self.inject(tracee, libc::SYS_mmap, [address, *VDSO_BYTES, access, flags, file, 0])
                    };
                    // Map the replacement over the real vDSO, because some libraries ask the kernel for its
                    // address. If the kernel has sealed the vDSO, use any other address.
                    let address = map(real, libc::MAP_FIXED).or_else(|| map(0, 0))?;
                    tracee.write_words(entry + 8, &[address]).ok()?;
                }
                _ => {}
            }
            entry += 16;
        }
        self.inject(tracee, libc::SYS_close, [file, 0, 0, 0, 0, 0]).map(drop)
    }

    /// Makes a thread that is stopped at the end of a system call perform another one. Returns its result if
    /// it succeeds.
    pub(super) fn inject(&mut self, tracee: Tracee, number: i64, arguments: [u64; 6]) -> Option<u64> {
        let saved = tracee.registers()?;
        let [code] = tracee.read_words(saved.rip).ok()?;
        tracee.patch(saved.rip, code & !0xffff | SYSCALL_INSTRUCTION);
        let mut registers = saved;
        registers.rax = number as u64;
        [registers.rdi, registers.rsi, registers.rdx, registers.r10, registers.r8, registers.r9] = arguments;
        tracee.set_registers(&registers);
        // The first stop is at the call's entry.
        self.finish_call(tracee)?;
        let result = self.finish_call(tracee)?.rax;
        tracee.patch(saved.rip, code);
        tracee.set_registers(&saved);
        (result as i64 >= 0).then_some(result)
    }

    /// Emulates the instruction at which a thread got SIGSEGV, if it is one that was set to trap.
    pub(super) fn emulate_instruction(&mut self, tracee: Tracee) -> bool {
        let Some(mut registers) = tracee.registers() else { return false };
        let is_at = |code: &[u8]| tracee.read(registers.rip, code.len()).is_ok_and(|found| found == code);
        let code = [CPUID, RDTSC, RDTSCP].into_iter().find(|code| is_at(code)).unwrap_or_default();
        if code.is_empty() {
            let Some(length) = self.emulate_random(tracee, &mut registers) else { return false };
            registers.rip += length;
        } else if code == CPUID {
            let result = cpuid(registers.rax as u32, registers.rcx as u32);
            [registers.rax, registers.rbx, registers.rcx, registers.rdx] = result.map(u64::from);
        } else {
            self.clock.spend(TICK_NS);
            let cycles = BOOT_NS + self.clock.now();
            (registers.rax, registers.rdx) = (cycles & 0xffff_ffff, cycles >> 32);
            if code == RDTSCP {
                registers.rcx = 0;
            }
        }
        registers.rip += code.len() as u64;
        tracee.set_registers(&registers);
        self.restore_fault_handler(tracee, registers.rsp);
        true
    }

    /// If a thread traps while it blocks SIGSEGV, the kernel unblocks the signal and removes its handler.
    fn restore_fault_handler(&mut self, tracee: Tracee, stack: u64) -> Option<()> {
        const BIT: u64 = 1 << (libc::SIGSEGV - 1);
        let process = self.task(tracee)?.process;
        let action = *self.fault_handlers.get(&process)?;
        let is_lasting_handler = action[0] > 1 && action[1] as i32 & libc::SA_RESETHAND == 0;
        if !is_lasting_handler || tracee.status().signals("SigCgt:") & BIT != 0 {
            return None;
        }
        let saved: [u64; 4] = tracee.read_words(stack - 32).ok()?;
        tracee.write_words(stack - 32, &action).ok()?;
        let mask = tracee.swap_signal_mask(u64::MAX);
        self.inject(tracee, libc::SYS_rt_sigaction, [libc::SIGSEGV as u64, stack - 32, 0, 8, 0, 0]);
        tracee.swap_signal_mask(mask | BIT);
        tracee.write_words(stack - 32, &saved).ok()
    }
}

/// The address of the auxiliary vector, which follows the arguments and the environment on a new stack.
fn auxiliary_vector(tracee: Tracee, stack: u64) -> Result<u64, Errno> {
    let [count] = tracee.read_words(stack)?;
    let mut address = stack + 8 * (count + 2);
    while tracee.read_words(address)? != [0] {
        address += 8;
    }
    Ok(address + 8)
}

/// Whether a dynamic loader starts the program, which finds the executable through the auxiliary vector.
fn has_loader(tracee: Tracee, vector: u64) -> bool {
    let entries = (vector..).step_by(16).map_while(|entry| tracee.read_words(entry).ok());
    entries
        .take_while(|&[kind, _]| kind != libc::AT_NULL)
        .any(|[kind, base]| kind == libc::AT_BASE && base != 0)
}

/// The result of `cpuid`, with the current core's number and the feature bits of nondeterministic
/// instructions removed.
fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    // In a virtual machine the instruction is slow, and the C library executes it hundreds of times.
    static ANSWERS: Mutex<BTreeMap<(u32, u32), [u32; 4]>> = Mutex::new(BTreeMap::new());
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    *answers.entry((leaf, subleaf)).or_insert_with(|| {
        #[allow(unused_unsafe, reason = "the function is safe in newer versions of Rust")]
        // SAFETY: every x86-64 CPU has the instruction.
        let answer = unsafe { std::arch::x86_64::__cpuid_count(leaf, subleaf) };
        let hidden = match (leaf, subleaf) {
            (1, _) => [0, 0xff << 24, 1 << 30, 0], // the core; rdrand
            (7, 0) => [0, 1 << 4 | 1 << 11 | 1 << 18, 1 << 22, 0], // transactions, rdseed; rdpid
            (0xb | 0x1f, _) => [0, 0, 0, u32::MAX], // the core
            (0x8000_001e, _) => [u32::MAX, 0xff, 0xff, 0], // the core, on AMD
            _ => [0; 4],
        };
        let words = [answer.eax, answer.ebx, answer.ecx, answer.edx];
        std::array::from_fn(|index| words[index] & !hidden[index])
    })
}

/// The size of the kernel's vDSO, which can only be replaced as a whole.
static VDSO_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let maps = Tracee(std::process::id() as i32).proc_file("maps");
    let size = || {
        let range = maps.lines().find(|line| line.ends_with("[vdso]"))?.split(' ').next()?;
        let (start, end) = range.split_once('-')?;
        Some(u64::from_str_radix(end, 16).ok()? - u64::from_str_radix(start, 16).ok()?)
    };
    size().unwrap_or(4096)
});

/// Executables below this address are not position-independent.
const PIE_ADDRESS_MIN: u64 = 1 << 32;
const CODE_SEGMENT_64: u64 = 0x33;
const SYSCALL_INSTRUCTION: u64 = 0x050f;
const CPUID: &[u8] = &[0x0f, 0xa2];
const RDTSC: &[u8] = &[0x0f, 0x31];
const RDTSCP: &[u8] = &[0x0f, 0x01, 0xf9];
