//! What an instruction does with memory and with the flags, as [`arch`](super::arch) decodes it.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Operand {
    pub(super) address: u64,
    pub(super) bytes: usize,
    pub(super) access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// It adds or subtracts in place, and changes no register.
    Counts,
    /// It may compute in place in another way.
    Computes,
    /// It loads, stores or compares.
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flags {
    Read,
    Replaced,
    Kept,
}
