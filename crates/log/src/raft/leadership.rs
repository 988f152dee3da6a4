//! The state of a leader: the progress of each member, and requests that wait for a reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::change::Change;
use super::message::Message;
use super::progress::Progress;
use super::reads::UnconfirmedRead;
use crate::replicated::MemberId;

/// One leadership of this member.
#[derive(Debug)]
pub(super) struct Leadership {
    /// Its first entry, a no-op.
    pub(super) first: Index,
    /// Whether that entry is applied, and so all entries of earlier terms.
    pub(super) is_ready: bool,
    pub(super) progress: BTreeMap<MemberId, Progress>,
    /// Rounds of heartbeats, counted from 1.
    pub(super) round: u64,
    /// The start times of the rounds that no majority has answered, and of the last one that a majority has.
    pub(super) rounds: VecDeque<(u64, Time)>,
    pub(super) unconfirmed_reads: Vec<UnconfirmedRead>,
    /// The next record number of each session that has proposed in this leadership.
    pub(super) expected: BTreeMap<u64, u64>,
    /// The nonces for which a session was opened in this leadership.
    pub(super) opened: BTreeSet<u64>,
    /// Requests that arrived before the leadership was ready, and their bytes.
    pub(super) early: Vec<(MemberId, Message)>,
    pub(super) early_bytes: usize,
    pub(super) change: Option<Change>,
    /// Members under repair: the nonce of each request, and the entry that was appended for it.
    pub(super) repairs: BTreeMap<MemberId, (u64, Index)>,
    /// Whether another member was asked to take over. From then on there are no leases (thesis, section 6.4.1).
    pub(super) no_lease: bool,
    /// Whether this leadership has appended the entry that gives the log a number.
    pub(super) has_named_log: bool,
    /// The number of snapshots that this leadership has begun to send.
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
            has_named_log: false,
            tokens: 0,
        }
    }
}
