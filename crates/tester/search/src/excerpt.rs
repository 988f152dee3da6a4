//! Lets an experiment on the holds of one test leave out the rest of its suite.

use ovid_agent::time::Time;

/// The part of a run that an experiment needs. It never changes what happens in that part, so a subject may
/// ignore it.
#[derive(Clone, Debug, Default)]
pub struct Excerpt {
    /// The run may end when this test has its result. It is then [partial](crate::Recording::is_partial).
    pub test: Option<String>,
    /// A limit of at least so many holds has no effect before this time, so the runs with such limits can
    /// share a snapshot of it.
    pub unlimited_until: Option<(u64, Time)>,
}
