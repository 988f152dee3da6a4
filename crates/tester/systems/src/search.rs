//! Chooses the runs that the seeds do not make. The [`sweep`] tries each fault in each gap between two calls,
//! and a [`saved`] failure gets attempts that look for it again after an edit.

pub(crate) mod saved;
pub(crate) mod sweep;
