//! The leader's volatile state: each member's replication progress, and the requests awaiting a reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::change::Change;
use super::message::Message;
use super::progress::Progress;
use super::reads::UnconfirmedRead;
use crate::replicated::MemberId;

/// The state that a leader keeps for one term.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The index of the no-op that starts this term.
    pub(super) first: Index,
    /// Whether the no-op has been applied, and with it all entries of earlier terms.
    pub(super) is_ready: bool,
    pub(super) progress: BTreeMap<MemberId, Progress>,
    /// The current heartbeat round. Rounds are numbered from 1.
    pub(super) round: u64,
    /// The start times of the last heartbeat round that a quorum has answered and of all later rounds.
    pub(super) rounds: VecDeque<(u64, Time)>,
    pub(super) unconfirmed_reads: Vec<UnconfirmedRead>,
    /// The next expected record number of each session that has proposed in this term.
    pub(super) expected: BTreeMap<u64, u64>,
    /// The nonces of the session requests that were granted in this term, so that a retried request opens no
    /// second session.
    pub(super) opened: BTreeSet<u64>,
    /// The requests that arrived before the leader was ready. `early_bytes` is their total size.
    pub(super) early: Vec<(MemberId, Message)>,
    pub(super) early_bytes: usize,
    pub(super) change: Option<Change>,
    /// For each member whose damaged log is being repaired, the nonce of its repair request and the index of
    /// the no-op appended for it.
    pub(super) repairs: BTreeMap<MemberId, (u64, Index)>,
    /// Set once another member has been asked to take over, which disables lease reads (Ongaro's thesis,
    /// section 6.4.1).
    pub(super) no_lease: bool,
    /// Whether this leader has appended the entry that assigns the log ID.
    pub(super) has_assigned_log_id: bool,
    /// The number of snapshot transfers started in this term. Used to generate their tokens.
    pub(super) tokens: u64,
}

impl Leadership {
    pub(super) fn new(first: Index) -> Self {
        Self {
            first,
            is_ready: false,
            progress: BTreeMap::new(),
            round: 0,
            rounds: VecDeque::new(),
            unconfirmed_reads: Vec::new(),
            expected: BTreeMap::new(),
            opened: BTreeSet::new(),
            early: Vec::new(),
            early_bytes: 0,
            change: None,
            repairs: BTreeMap::new(),
            no_lease: false,
            has_assigned_log_id: false,
            tokens: 0,
        }
    }
}
