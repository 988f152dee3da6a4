//! Makes `rdrand` and `rdseed` follow the seed on a CPU that cannot hide them from `cpuid`. C++'s
//! `std::random_device` and OpenSSL use them there.
//!
//! When a file is mapped as code, the stepper looks for the instructions, and replaces the first byte of each
//! by one that traps. Without a disassembler, it recognises them by the test of the carry flag that must
//! follow.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, PoisonError};

use libc::user_regs_struct;
use ovid_sorted::SortedMap;

use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::Kernel;
use crate::maps::Mapping;

/// Whether a program can find out that the CPU has the instructions.
pub(crate) static IS_VISIBLE: LazyLock<bool> = LazyLock::new(|| {
    // SAFETY: the call takes no pointer, and asks for what is already the case: that `cpuid` works.
    let can_trap = unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 1) } == 0;
    !can_trap && std::arch::is_x86_feature_detected!("rdrand")
});

impl Kernel {
    /// Runs an `mmap` if it maps code that has the instructions. Returns whether it has done so.
    pub(crate) fn map_code(&mut self, call: &Call) -> bool {
        let [_, length, access, flags, number, offset] = call.arguments();
        let is_code = access as i32 & libc::PROT_EXEC != 0
            && flags as i32 & (libc::MAP_ANONYMOUS | libc::MAP_SHARED) == 0;
        if !*IS_VISIBLE || call.number() != libc::SYS_mmap || !is_code {
            return false;
        }
        let Ok(file) = File::open(call.tracee.proc_path(&format!("fd/{}", number as i32))) else {
            return false;
        };
        let sites = sites(&file, offset..offset.saturating_add(length));
        if sites.is_empty() {
            return false;
        }
        if let Some(address @ 0..) =
            self.run_instead(call, libc::SYS_mmap, self.placed(libc::SYS_mmap, call.arguments()))
        {
            set_traps(call.tracee, address as u64, &sites);
        }
        true
    }

    /// Emulates the instruction at which a thread has trapped, if it is one of them. Returns its length.
    pub(super) fn emulate_random(&mut self, tracee: Tracee, r: &mut user_regs_struct) -> Option<u64> {
        let (prefix, operand, length) = match tracee.read(r.rip, 4).ok()?[..] {
            [TRAP, 0xc7, operand @ 0xf0..=0xff, _] => (0, operand, 3),
            [prefix @ (0x40..=0x4f | 0x66), TRAP, 0xc7, operand @ 0xf0..=0xff] => (prefix, operand, 4),
            _ => return None,
        };
        let target = super::numbered(r, usize::from(operand & 7 | (prefix & 1) << 3));
        let value = self.entropy.number();
        *target = match prefix {
            0x66 => *target & !0xffff | value & 0xffff,
            0x48..=0x4f => value,
            _ => value & 0xffff_ffff,
        };
        // Success sets the carry flag and clears the other arithmetic flags.
        r.eflags = r.eflags & !0x8d4 | 1;
        Some(length)
    }
}

/// Sets the traps in the executable of a process that has not started yet.
pub(super) fn prepare_executable(process: Tracee, (link, path): (PathBuf, PathBuf)) -> Option<()> {
    let file = File::open(link).ok().filter(|_| *IS_VISIBLE)?;
    for Mapping { range, access, offset, .. } in process.mappings().into_iter().filter(|it| path == it.path) {
        if access & libc::PROT_EXEC != 0 {
            set_traps(process, range.start, &sites(&file, offset..offset + range.end - range.start));
        }
    }
    Some(())
}

fn set_traps(tracee: Tracee, address: u64, sites: &[u64]) {
    for site in sites {
        let _ = tracee.patch(address + site, &[TRAP]);
    }
}

/// The offsets of the instructions within a range of a file.
fn sites(file: &File, range: Range<u64>) -> Vec<u64> {
    static KNOWN: Mutex<SortedMap<[u64; 6], Vec<u64>>> = Mutex::new(SortedMap::new());
    let Ok(it) = file.metadata() else { return Vec::new() };
    let key = [it.dev(), it.ino(), it.mtime() as u64, it.mtime_nsec() as u64, range.start, range.end];
    let search = || {
        let (mut found, mut block) = (Vec::new(), vec![0; BLOCK_BYTES + CONTEXT_BYTES]);
        for start in (range.start..range.end.min(it.len())).step_by(BLOCK_BYTES) {
            let length = file.read_at(&mut block, start).unwrap_or(0).min((range.end - start) as usize);
            let sites = find(&block[..length]).into_iter().filter(|&site| site < BLOCK_BYTES);
            found.extend(sites.map(|site| start - range.start + site as u64));
        }
        found
    };
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_insert_with(search).clone()
}

fn find(code: &[u8]) -> Vec<usize> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < code.len() {
        // SAFETY: both pointers and lengths describe live slices.
        let next =
            unsafe { libc::memmem(code[at..].as_ptr().cast(), code.len() - at, OPCODE.as_ptr().cast(), 2) };
        if next.is_null() {
            break;
        }
        at = next as usize - code.as_ptr() as usize + 2;
        let Some(&[0xf0..=0xff, ref rest @ ..]) = code.get(at..code.len().min(at + CONTEXT_BYTES - 2)) else {
            continue;
        };
        // Compilers first store the number or load a constant, with a `mov` that leaves the flags alone.
        let is_move = matches!(rest, [0x89 | 0xb8..=0xbf, ..] | [0x40..=0x4f, 0x89, ..]);
        if tests_carry(rest) || is_move && (2..rest.len()).any(|skipped| tests_carry(&rest[skipped..])) {
            found.push(at - 2);
        }
    }
    found
}

/// Whether the code starts with `jc`, `jnc`, `setc`, `cmovc` or one of their variants.
fn tests_carry(code: &[u8]) -> bool {
    let code = if matches!(code, [0x40..=0x4f, 0x0f, ..]) { &code[1..] } else { code };
    matches!(code, [0x72 | 0x73, ..] | [0x0f, 0x42 | 0x43 | 0x82 | 0x83 | 0x92 | 0x93, ..])
}

const OPCODE: [u8; 2] = [0x0f, 0xc7];
/// `hlt`, which raises SIGSEGV.
const TRAP: u8 = 0xf4;
const BLOCK_BYTES: usize = 1 << 18;
const CONTEXT_BYTES: usize = 16;
pub(super) const ARCH_SET_CPUID: u64 = 0x1012;
