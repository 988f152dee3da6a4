//! The parts of GDB's packet of registers.

use libc::user_regs_struct;

/// Where some bytes of GDB's packet are in the general registers followed by the vectors.
#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) offset: usize,
    pub(super) bytes: usize,
    /// The zeros that follow them in the packet.
    pub(super) padding: usize,
}

impl Field {
    pub(super) fn general(offset: usize, bytes: usize) -> Self {
        Self { offset, bytes, padding: 0 }
    }

    pub(super) fn vector(offset: usize, bytes: usize) -> Self {
        Self::general(size_of::<user_regs_struct>() + offset, bytes)
    }
}
