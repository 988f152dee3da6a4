//! The state of a replicated log, as one of its members knows it.

use serde::{Deserialize, Serialize};

/// The state of a replicated log, as one of its members knows it. Servers show it to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LogStatus {
    /// The role of this member, such as `leader`, `follower` or `candidate`.
    pub role: String,
    /// The term: a number that grows with each election.
    pub term: u64,
    /// The leader of this term; absent if this member knows none.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub leader: Option<String>,
    /// The index of the last entry that this member has.
    pub last: u64,
    /// The index of the last entry that this member has on its disk.
    pub stored: u64,
    /// The index of the last entry that is committed, as far as this member knows.
    pub committed: u64,
    /// The index of the last entry that this member has applied.
    pub applied: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The feature level of the log, as far as this member knows; absent if the member runs version 0.1.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub feature_level: Option<u8>,
    /// All members, this one included.
    pub members: Vec<LogMember>,
    /// Why this member has stopped participating; absent if it is healthy.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub trouble: Option<String>,
    /// Whether writes have been waiting for several seconds, during which this member has applied nothing.
    #[serde(default)]
    pub stalled: bool,
    /// How many more voters may fail before writes stop; absent if the log does not depend on its voters.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub failure_tolerance: Option<u32>,
}

/// A member of a replicated log, as another member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct LogMember {
    /// The name of the member.
    pub name: String,
    /// Whether the member is a voter.
    pub votes: bool,
    /// Whether the member is reachable. Always `true` for the reporting member.
    pub reachable: bool,
    /// The index of the last entry on the member's disk. A follower knows this only for itself, and the
    /// leader knows it for every member.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub stored: Option<u64>,
    /// Whether the member has been silent, under repair, or without committed entries for seconds.
    #[serde(default)]
    pub behind: bool,
    /// Whether the member's disk is full.
    #[serde(default)]
    pub disk_full: bool,
    /// The first record at which the member's data was found to differ from its leader's.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub diverged_at: Option<u64>,
    /// If the member has committed entries that its leader lacks, the index of the last one.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub lost_entries_upto: Option<u64>,
}

impl LogMember {
    /// Whether the member's log or state differs from its leader's, so that it answers no request.
    #[doc(hidden)]
    pub fn differs(&self) -> bool {
        self.diverged_at.or(self.lost_entries_upto).is_some()
    }
}
