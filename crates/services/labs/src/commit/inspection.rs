//! Accessors for the simulation's checkers.

use super::messages::{Change, State};
use super::{Commit, Role};

impl Commit {
    /// The durable state, or `None` while a log write is in progress.
    pub(crate) fn logged(&self) -> Option<&State> {
        (!self.driver.is_writing()).then_some(&self.state)
    }

    /// Whether this server is the coordinator and has completed its takeover.
    pub(crate) fn coordinates(&self) -> bool {
        !matches!(self.role, Role::Participant | Role::Elected(_))
    }

    /// Whether this server has joined a group since startup.
    pub(crate) fn works(&self) -> bool {
        self.operational
    }

    /// Whether a crash command from the master may still be pending.
    pub(crate) fn may_crash(&self) -> bool {
        self.crash.is_some() || self.driver.is_busy()
    }

    /// Whether this server has crashed on a master's command.
    pub(crate) fn has_crashed(&self) -> bool {
        self.driver.has_stopped()
    }

    /// The last change on which this server voted no.
    pub(crate) fn refused(&self) -> Option<&Change> {
        self.refused.as_ref()
    }
}
