//! The safety rules of Raft, each with a switch. The simulation turns them off one at a time to show that its checkers
//! detect the damage.

/// Which rules a member obeys. Servers obey [`RuleSwitches::ALL`]; only tests of the checkers leave one out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the switches are independent, and tests turn off one at a time"
)]
pub struct RuleSwitches {
    /// A leader counts replicas only for entries of its own term (Raft, section 5.4.2).
    pub commit_needs_current_term: bool,
    /// A vote goes only to a candidate whose log is at least as up to date (section 5.4.1).
    pub vote_checks_log: bool,
    /// At most one vote a term (section 5.2).
    pub one_vote_a_term: bool,
    /// Entries count for a member only when they are on its disk.
    pub acknowledge_after_sync: bool,
    /// Term and vote are on the disk before they are sent.
    pub vote_after_sync: bool,
    /// Entries that conflict with the leader's log are removed, with all that follow (section 5.3).
    pub truncate_conflicts: bool,
    /// Voters change by joint consensus, with majorities of both sides (section 6).
    pub joint_consensus: bool,
    /// Before it answers a read, a leader confirms its leadership with a majority (thesis, section 6.4) or holds a
    /// lease.
    pub reads_confirm: bool,
    /// A member that had recent contact with a leader does not vote (thesis, sections 4.2.3 and 6.4.1).
    pub votes_wait_for_leases: bool,
    /// A lease is shorter than the election timeout on which it rests, by the clock drift allowed for.
    pub leases_allow_for_drift: bool,
    /// A member with a damaged log neither votes nor counts until it is repaired.
    pub damage_is_repaired: bool,
    /// Sessions detect repeated proposals (thesis, section 6.3).
    pub sessions: bool,
}

impl RuleSwitches {
    /// All of them.
    pub const ALL: Self = Self {
        commit_needs_current_term: true,
        vote_checks_log: true,
        one_vote_a_term: true,
        acknowledge_after_sync: true,
        vote_after_sync: true,
        truncate_conflicts: true,
        joint_consensus: true,
        reads_confirm: true,
        votes_wait_for_leases: true,
        leases_allow_for_drift: true,
        damage_is_repaired: true,
        sessions: true,
    };
}

impl Default for RuleSwitches {
    fn default() -> Self {
        Self::ALL
    }
}
