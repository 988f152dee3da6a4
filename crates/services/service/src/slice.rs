//! Work that is spread over turns of the event loop. It is counted and not timed, so runs are repeatable.

/// The work that is left for one turn, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Slice(u64);

impl Slice {
    pub const TURN: Self = Self(512 * 1024);
    pub const UNLIMITED: Self = Self(u64::MAX);
    /// For an attempt that is given up if it needs more.
    pub(crate) const ATTEMPT: Self = Self(64 * 1024);

    /// Counts the work for one entry of this size.
    pub fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes as u64 + ENTRY_BYTES);
    }

    pub fn is_spent(self) -> bool {
        self.0 == 0
    }
}

impl Default for Slice {
    fn default() -> Self {
        Self::TURN
    }
}

/// A query that is answered in slices. Commands are applied in between, so it reads [views](crate::View).
pub trait Scan<S>: Send {
    /// Does one slice. After the last one, returns the JSON of the reply.
    fn advance(&mut self, state: &S, slice: &mut Slice) -> Option<Vec<u8>>;
}

/// Finding and allocating an entry costs about as much as encoding this many bytes.
const ENTRY_BYTES: u64 = 128;
