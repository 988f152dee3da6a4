//! What a simulation looks at.

use super::messages::{Change, State};
use super::{Commit, Role};

impl Commit {
    /// What its log has, unless it is being written.
    pub fn logged(&self) -> Option<&State> {
        (!self.frame.is_writing()).then_some(&self.state)
    }

    /// Whether it is the coordinator, and has taken over.
    pub fn coordinates(&self) -> bool {
        !matches!(self.role, Role::Participant | Role::Elected(_))
    }

    /// Whether it takes part, and does not only wait for others since its start.
    pub fn works(&self) -> bool {
        self.works
    }

    /// Whether a master may have asked it to crash, and it has not had the occasion.
    pub fn may_crash(&self) -> bool {
        self.crash.is_some() || self.frame.is_busy()
    }

    /// Whether it has crashed because a master asked for it.
    pub fn has_crashed(&self) -> bool {
        self.frame.has_stopped()
    }

    /// The last change that it has refused.
    pub fn refused(&self) -> Option<&Change> {
        self.refused.as_ref()
    }
}
