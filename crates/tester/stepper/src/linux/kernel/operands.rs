//! What an instruction does with memory and with the flags, as [`arch`](super::arch) decodes it.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operand {
    pub(crate) address: u64,
    pub(crate) bytes: usize,
    pub(crate) access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// It adds or subtracts in place, and changes no register.
    Counts,
    /// It may compute in place in another way.
    Computes,
    /// It loads, stores or compares.
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flags {
    Read,
    Replaced,
    Kept,
}
