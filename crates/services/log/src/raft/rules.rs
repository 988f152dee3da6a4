//! Switches for Raft's safety rules. The simulation disables one rule at a time to prove that its checkers
//! detect the resulting violations. Section numbers refer to the Raft paper, unless they are marked as being
//! from Ongaro's thesis.

/// The safety rules that a member follows. Servers use [`RuleSwitches::ALL`]. Only tests of the checkers
/// disable a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the switches are independent, and tests turn off one at a time"
)]
pub struct RuleSwitches {
    /// A leader commits an entry by counting its replicas only if the entry is from its own term (Raft,
    /// section 5.4.2).
    pub commit_needs_current_term: bool,
    /// A member votes only for a candidate whose log is at least as up to date as its own (section 5.4.1).
    pub vote_checks_log: bool,
    /// A member votes at most once per term (section 5.2).
    pub one_vote_a_term: bool,
    /// A member counts as having an entry only when the entry is durable.
    pub acknowledge_after_sync: bool,
    /// The term and vote are durable before they are sent.
    pub vote_after_sync: bool,
    /// An entry that conflicts with the leader's log is removed, together with all later entries (section
    /// 5.3).
    pub truncate_conflicts: bool,
    /// Membership changes use joint consensus, which needs majorities of the old and the new voters (section
    /// 6).
    pub joint_consensus: bool,
    /// Before it answers a read, a leader confirms its leadership with a majority (thesis, section 6.4) or
    /// holds a lease.
    pub reads_confirm: bool,
    /// A member that had recent contact with a leader does not vote (thesis, sections 4.2.3 and 6.4.1).
    pub votes_wait_for_leases: bool,
    /// A lease is shorter than the election timeout by the maximum clock drift.
    pub leases_allow_for_drift: bool,
    /// A member with a damaged log neither votes nor counts towards a quorum until it is repaired.
    pub damage_is_repaired: bool,
    /// Sessions deduplicate proposals (thesis, section 6.3).
    pub sessions: bool,
}

impl RuleSwitches {
    /// Enables every rule.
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
