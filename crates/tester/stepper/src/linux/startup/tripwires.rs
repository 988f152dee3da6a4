//! Stops a process when it first uses an input for which it needs no system call.

use libc::c_int;

use crate::host::tracee::Tracee;
use crate::linux::kernel::arch::debug_registers;

/// Dropping it leaves the process as it was.
pub(super) struct Tripwires {
    tracee: Tracee,
    /// The address of each breakpoint, and the byte that it replaces.
    breakpoints: Vec<(u64, u8)>,
    is_watching: bool,
}

impl Tripwires {
    /// Sets a breakpoint at the start of each function.
    pub(super) fn new(tracee: Tracee, functions: &[u64]) -> Option<Self> {
        let mut wires = Self { tracee, breakpoints: Vec::new(), is_watching: false };
        for &address in functions {
            wires.breakpoints.push((address, tracee.read(address, 1).ok()?[0]));
            tracee.patch(address, &[INT3]).ok()?;
        }
        Some(wires)
    }

    /// Watches up to four words for writes. Returns whether the machine can do that.
    pub(super) fn watch(&mut self, words: &[u64]) -> bool {
        // Each register is enabled locally, for writes to 8 bytes.
        let control = (0..words.len()).map(|index| 1 << (2 * index) | 0b1001 << (16 + 4 * index)).sum();
        self.is_watching = words.len() <= 4
            && words
                .iter()
                .enumerate()
                .all(|(index, &word)| debug_registers::write(self.tracee, index, word))
            && debug_registers::write(self.tracee, debug_registers::CONTROL, control)
            // An emulated kernel may accept the request, and ignore it.
            && debug_registers::read(self.tracee, debug_registers::CONTROL).is_some_and(|it| it & control == control);
        self.is_watching
    }

    /// For a stop with `SIGTRAP`. If a tripwire has caused it, returns whether nothing else has.
    pub(super) fn tripped(&self) -> Option<bool> {
        let mut registers = self.tracee.registers()?;
        if self.tracee.signal_info()?[2] == SI_KERNEL {
            registers.rip -= 1;
            return self
                .breakpoints
                .iter()
                .any(|it| it.0 == registers.rip)
                .then(|| self.tracee.set_registers(&registers));
        }
        let status =
            debug_registers::read(self.tracee, debug_registers::STATUS).filter(|_| self.is_watching)?;
        (status & 0xf != 0).then_some(status & SINGLE_STEP == 0)
    }
}

impl Drop for Tripwires {
    fn drop(&mut self) {
        for &(address, byte) in self.breakpoints.iter().rev() {
            let _ = self.tracee.patch(address, &[byte]);
        }
        if self.is_watching {
            debug_registers::write(self.tracee, debug_registers::CONTROL, 0);
            debug_registers::write(self.tracee, debug_registers::STATUS, 0);
        }
    }
}

const INT3: u8 = 0xcc;
/// The code of the signal that a breakpoint causes.
const SI_KERNEL: c_int = 0x80;
const SINGLE_STEP: u64 = 1 << 14;
