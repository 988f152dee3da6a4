//! Replaces `compute.rs` in a build without the feature `full`. Such a build cannot hash passwords.

use crate::text::needs_feature;
use crate::{Done, Work};

/// Fails every computation.
pub fn compute(work: &Work) -> Done {
    Done::Failed(match work {
        Work::HashPassword { .. } | Work::CheckPassword { .. } => needs_feature("password hashing", "full"),
        Work::Run(_) | Work::Fetch(_) | Work::Sql(_) => "only the host can run this kind of work".into(),
    })
}
