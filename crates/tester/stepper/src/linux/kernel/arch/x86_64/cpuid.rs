//! Emulates `cpuid`, which the kernel can make fault.

use std::sync::{Mutex, PoisonError};

use ovid_sorted::SortedMap;

use super::hardware_random::IS_VISIBLE;

/// The result of `cpuid`, with the current core's number and the feature bits of nondeterministic
/// instructions removed.
pub(super) fn answer(leaf: u32, subleaf: u32) -> [u32; 4] {
    // In a virtual machine the instruction is slow, and the C library executes it hundreds of times.
    static ANSWERS: Mutex<SortedMap<(u32, u32), [u32; 4]>> = Mutex::new(SortedMap::new());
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

/// Whether `cpuid` tells programs of a flag that the machine has in /proc/cpuinfo. It must agree with
/// [`answer`].
pub(crate) fn shows_feature(name: &str) -> bool {
    *IS_VISIBLE || !["rdrand", "hle", "rtm", "rdseed", "rdpid"].contains(&name)
}
