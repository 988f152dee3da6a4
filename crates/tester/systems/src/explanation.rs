//! Finds out why a run has failed, by experiments.
//!
//! The failure of a system gets one of the [`causes`]. A plain suite's [`constant_failures`] are not flaky,
//! and can be compared with [`linux`] itself. Its other failures get a [`ranking`].

pub(crate) mod causes;
pub(crate) mod constant_failures;
pub(crate) mod linux;
pub(crate) mod ranking;
