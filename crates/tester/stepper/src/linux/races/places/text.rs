//! Sets and removes the breakpoints in compiled code.
//!
//! Holds and [`coverage`](super::coverage) can both set a breakpoint on the same instruction, and must not
//! affect each other. The instruction's first byte encodes which of the two are set. That state is in the
//! program's memory, so it stays correct across `fork`, `vfork` and snapshots.
//!
//! **Invariant.** A byte that the program has changed is left alone.

use std::ops::Range;

use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;

#[derive(Clone, Copy)]
pub(super) enum Change {
    /// For the breakpoint of a hold.
    Arm,
    Disarm,
    Probe,
    Unprobe,
}

impl Change {
    /// The first byte of an instruction afterwards, unless it stays as it is.
    fn apply(self, byte: u8, original: u8) -> Option<u8> {
        match (self, byte) {
            (Self::Arm, _) if byte == original => Some(INT3),
            (Self::Disarm, INT3) | (Self::Unprobe, PROBE) => Some(original),
            (Self::Disarm, PROBE_AND_BREAKPOINT) => Some(PROBE),
            (Self::Probe, _) if byte == original => Some(PROBE),
            (Self::Arm, PROBE) | (Self::Probe, INT3) => Some(PROBE_AND_BREAKPOINT),
            (Self::Unprobe, PROBE_AND_BREAKPOINT) => Some(INT3),
            _ => None,
        }
    }

    /// Returns whether the instruction has changed.
    pub(super) fn make(self, tracee: Tracee, (address, original): Site) -> bool {
        tracee.edit_byte(address, |byte| self.apply(byte, original))
    }

    /// Changes instructions that are in the order of their addresses, with few calls.
    pub(super) fn make_all(self, tracee: Tracee, sites: &[Site]) {
        for group in sites.chunk_by(|one, next| next.0 - one.0 < GAP_BYTES_MAX) {
            if group.len() <= FEW_SITES {
                for &site in group {
                    self.make(tracee, site);
                }
                continue;
            }
            let Range { start, end } = group[0].0..group[group.len() - 1].0 + 1;
            tracee.edit_code(start..end, |code| {
                for &(address, original) in group {
                    let byte = &mut code[(address - start) as usize];
                    *byte = self.apply(*byte, original).unwrap_or(*byte);
                }
            });
        }
    }
}

/// The address of an instruction in a process, and its first byte.
pub(super) type Site = (u64, u8);

pub(super) const INT3: u8 = arch::TRAP_OPCODES[0];
pub(super) const PROBE: u8 = arch::TRAP_OPCODES[1];
const PROBE_AND_BREAKPOINT: u8 = arch::TRAP_OPCODES[2];
const FEW_SITES: usize = 6;
/// A page that is written no longer is shared with other processes.
const GAP_BYTES_MAX: u64 = 4096;
