//! The feature level of a log, which tells the service what kinds of records every member understands.
//!
//! **Rule.** Each member announces in its `Hello` the level that its service supports. Once all voters and
//! learners are connected and support a level above the log's, the leader proposes a record that raises the
//! level. The level is then stored as a snapshot row, and never decreases. A member halts if the log's level
//! is higher than the member supports.
//!
//! **Schemas.** A member that meets one of a later version sends it its service's schema, before any message
//! of the log. So once the later member knows a leader, its service can tell which records the others reject.
//!
//! **Compatibility.** Members that run version 0.1.0 announce no level, which counts as level 1. The level
//! cannot rise while they are members, so they never receive the level's record or row. The first release of
//! 0.1.0 (commit d053322) supports only level 0, and is detected in another way: a log gets its ID only when
//! no member runs that release, so a log without an ID has level 0.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Row, unknown_data};

use super::{MemberId, Status};

#[derive(Debug)]
pub(super) struct Level {
    /// The level that this member's service supports.
    supported: u8,
    /// The level of the log, as of the last applied record.
    applied: u8,
    /// Whether `applied` has been raised since rows were last taken.
    is_changed: bool,
    /// The levels that the connected members support.
    announced: BTreeMap<MemberId, u8>,
    check_at: Time,
    /// Whether proposals are refused, because the schemas of older members may not have arrived yet.
    pub(super) awaits_schemas: bool,
}

impl Level {
    pub(super) fn new(supported: u8) -> Self {
        let (supported, announced) = (supported.max(FIRST), BTreeMap::new());
        Self {
            supported,
            applied: FIRST,
            is_changed: false,
            announced,
            check_at: Time::ZERO,
            awaits_schemas: false,
        }
    }

    pub(super) fn current(&self, predates_ids: bool) -> u8 {
        if predates_ids && self.applied == FIRST { 0 } else { self.applied }
    }

    /// Embeds the supported level in this member's incarnation number. Version 0.1.0 would reject a `Hello`
    /// with an additional field, but accepts any incarnation.
    pub(super) fn announce_in(&self, life: u64) -> u64 {
        if self.supported == FIRST {
            return life;
        }
        let mut bytes = life.to_be_bytes();
        bytes[..ANNOUNCEMENT.len()].copy_from_slice(&ANNOUNCEMENT);
        bytes[ANNOUNCEMENT.len()] = self.supported;
        u64::from_be_bytes(bytes)
    }

    /// Returns whether the member runs a later version.
    pub(super) fn on_hello(&mut self, member: MemberId, life: u64) -> bool {
        let level = life.to_be_bytes().strip_prefix(&ANNOUNCEMENT).map_or(FIRST, |rest| rest[0]);
        self.announced.insert(member, level);
        level > self.supported
    }

    /// Forgets a member's level, because the member may come back with another version.
    pub(super) fn on_member_down(&mut self, member: MemberId) {
        self.announced.remove(&member);
    }

    /// Returns the record that raises the level, if the leader should propose one now. `own` is the leader's
    /// ID, and `wanted` is an upper bound on the new level.
    pub(super) fn raise(
        &mut self,
        now: Time,
        own: MemberId,
        wanted: u8,
        status: impl FnOnce() -> Status,
    ) -> Option<Bytes> {
        let wanted = wanted.min(self.supported);
        if self.applied >= wanted || now < self.check_at {
            return None;
        }
        self.check_at = now + CHECK_INTERVAL;
        let Status { voters, learners, .. } = status();
        let others = voters.iter().chain(&learners).filter(|(member, _)| *member != own);
        let levels = others.map(|(member, _)| self.announced.get(member).copied().unwrap_or(FIRST));
        let level = levels.fold(wanted, u8::min);
        (level > self.applied).then(|| [MARK, &[level]].concat().into())
    }

    /// Applies a committed record. Returns `true` if it raises the level, and `false` if it belongs to the
    /// service.
    pub(super) fn apply(&mut self, record: &[u8]) -> Result<bool, String> {
        let Some(level) = record.strip_prefix(MARK) else { return Ok(false) };
        self.is_changed = true;
        self.rise_to(level).map(|()| true)
    }

    /// Restores the level from a snapshot chunk, and removes the level's row so that the service does not see
    /// it.
    pub(super) fn restore(&mut self, rows: &mut Vec<Row>, first: bool) -> Result<(), String> {
        if first {
            (self.applied, self.is_changed) = (FIRST, false);
        }
        let Some(position) = rows.iter().position(|row| row.key == MARK) else { return Ok(()) };
        self.rise_to(&rows.remove(position).value.unwrap_or_default())
    }

    pub(super) fn take_row(&mut self) -> Option<Row> {
        let row = || Row { key: Bytes::from_static(MARK), value: Some(vec![self.applied].into()) };
        std::mem::take(&mut self.is_changed).then(row)
    }

    fn rise_to(&mut self, level: &[u8]) -> Result<(), String> {
        let &[level] = level else { return Err(unknown_data::error("the feature level of the log")) };
        if level > self.supported {
            return Err(format!(
                "the log has feature level {level}, but this version supports only level {}: upgrade this \
                 server",
                self.supported
            ));
        }
        self.applied = self.applied.max(level);
        Ok(())
    }
}

/// The prefix of the record that raises the level, and the key of the level's row.
pub(super) const MARK: &[u8] = b"\xffovid feature level";
/// The level of a new log.
const FIRST: u8 = 1;
/// The prefix that marks an incarnation number as announcing a level. A random incarnation has this prefix
/// with a probability of 1 in 16 million.
const ANNOUNCEMENT: [u8; 3] = *b"\xfeLV";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
