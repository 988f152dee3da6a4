//! The error codes of Maelstrom's protocol.

/// The codes that the test harness itself sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    NoSuchNode,
    NotSupported,
    Unavailable,
    Malformed,
    Crash,
    KeyDoesNotExist,
    PreconditionFailed,
}

impl Code {
    /// Whether an error is a normal result of a request: the key does not exist, or a compare-and-swap found
    /// a different value.
    pub(crate) fn is_refusal(code: u64) -> bool {
        [Self::KeyDoesNotExist, Self::PreconditionFailed].map(Self::number).contains(&code)
    }

    pub fn number(self) -> u64 {
        match self {
            Self::NoSuchNode => 1,
            Self::NotSupported => 10,
            Self::Unavailable => 11,
            Self::Malformed => 12,
            Self::Crash => 13,
            Self::KeyDoesNotExist => 20,
            Self::PreconditionFailed => 22,
        }
    }
}

/// Returns the name of a code and whether the error is definite, meaning that the request had no effect.
pub fn meaning(code: u64) -> (&'static str, bool) {
    match code {
        0 => ("timeout", false),
        1 => ("node-not-found", true),
        10 => ("not-supported", true),
        11 => ("temporarily-unavailable", true),
        12 => ("malformed-request", true),
        13 => ("crash", false),
        14 => ("abort", true),
        20 => ("key-does-not-exist", true),
        21 => ("key-already-exists", true),
        22 => ("precondition-failed", true),
        30 => ("txn-conflict", true),
        _ => ("unknown", false),
    }
}
