//! Refuses puts when the store has reached its quota or its disks are full.
//!
//! The replica that receives a put checks the quota before it proposes the put. Applying a record never
//! depends on the quota, so replicas stay identical even if their quotas or disks differ.
//!
//! **A refusal goes through the log.** The client may have sent the same request to another replica, and a
//! copy may still arrive later, when there is room. So the replica proposes a small *substitute* for the put:
//! a request with the same session and sequence number, which deletes a key that cannot exist. Duplicate
//! detection then applies only whichever of the two is committed first. If the put is first, the client gets
//! `ok`. If the substitute is first, the session caches the response `Nothing`. A put never produces that
//! response, so it marks every copy of the put as refused.

use ovid_agent::Key;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::SortedMap;
use ovid_log::front::SHARDS_MAX;

use super::RequestId;
use super::message::{Answer, Ask, KvsMessage, Operation};
use super::state::State;

/// The prefix of every refusal message.
pub(super) const FULL: &str = "the store is full: ";

/// Leaves room for the rows on their way to the disk, for caches, and for the allocator's waste.
const MEMORY_PER_STORED_BYTE: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// The configured quota, or else the one that fits the memory.
    pub(super) bytes_max: Option<u64>,
    is_configured: bool,
    pub(super) is_disk_full: bool,
    /// The decision for each uncommitted put: the number of bytes that it adds, or the reason why it is
    /// refused.
    pending: SortedMap<RequestId, Result<u64, String>>,
    /// The number of bytes that all these puts add.
    pending_bytes: u64,
    /// The number of substitutes proposed.
    pub(super) refused: u64,
    /// The growth of the last put that did not fit, unless a later one has.
    refused_growth: u64,
}

impl Quota {
    pub(super) fn new(bytes_max: Option<u64>) -> Self {
        Self { bytes_max, is_configured: bytes_max.is_some(), ..Self::default() }
    }

    /// Derives the default quota from this replica's share of the memory.
    pub(super) fn fit_to(&mut self, memory_bytes: Option<u64>) {
        if !self.is_configured {
            self.bytes_max = memory_bytes.map(|bytes| bytes / MEMORY_PER_STORED_BYTE);
        }
    }

    pub(super) fn add_vitals(&self, state: &State, vitals: &mut Vitals) {
        if let Some(bytes_max) = self.bytes_max {
            // Every replica knows that the store is full once the smallest new entry does not fit.
            let step = self.refused_growth.max(state.growth(" ", &[]));
            vitals.limit_for("stored bytes", state.bytes(), bytes_max, step);
        }
    }

    /// Checks a request against the quota before it is proposed. Returns its substitute if it is refused.
    pub(super) fn admit(&mut self, id: RequestId, request: &KvsMessage, state: &State) -> Option<KvsMessage> {
        let KvsMessage::Ask(Ask { operation: Operation::Put { key, value }, .. }) = request else {
            return None;
        };
        (!self.reserve(id, state.growth(key, value.as_bytes()), state)).then(|| {
            let operation = Operation::Delete { key: substitute_key(key) };
            KvsMessage::Ask(Ask { session: id.session, number: id.number, operation })
        })
    }

    /// Tries to reserve `growth` bytes for a put. Returns whether there is room.
    pub(super) fn reserve(&mut self, id: RequestId, growth: u64, state: &State) -> bool {
        let decision = self.decide(growth, state);
        let has_room = decision.is_ok();
        self.refused += u64::from(!has_room);
        if growth > 0 && !self.is_disk_full {
            self.refused_growth = if has_room { 0 } else { growth };
        }
        self.pending_bytes += decision.as_ref().unwrap_or(&0);
        self.pending.insert(id, decision);
        has_room
    }

    fn decide(&self, growth: u64, state: &State) -> Result<u64, String> {
        if self.is_disk_full {
            return Err("its disks are almost out of space; free some space or delete keys".to_owned());
        }
        if let Some(bytes_max) = self.bytes_max
            && growth > 0
            && state.bytes() + self.pending_bytes + growth > bytes_max
        {
            return Err(format!(
                "this put would exceed its quota of {bytes_max} bytes; delete keys or raise the attribute quota_bytes"
            ));
        }
        Ok(growth)
    }

    /// Forgets a request that is no longer waiting to be committed. If this replica refused it, returns the
    /// reason.
    pub(super) fn settle(&mut self, id: RequestId) -> Option<String> {
        let decision = self.pending.remove(&id)?;
        self.pending_bytes -= decision.as_ref().unwrap_or(&0);
        decision.err()
    }

    pub(super) fn forget_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
    }

    /// Converts the state's response to `request`, which may be a substitute, into the client's response.
    /// `why` is the reason for a refusal, if this replica still knows it.
    pub(super) fn response(request: &KvsMessage, answer: Answer, why: Option<&str>) -> Answer {
        let is_put = matches!(request, KvsMessage::Ask(Ask { operation: Operation::Put { .. }, .. }));
        if answer != Answer::Nothing || !(is_put || is_substitute(request)) {
            return answer;
        }
        let why = why.unwrap_or("its quota or its disks had no room for this put; delete keys or add space");
        Answer::Refused(format!("{FULL}{why}"))
    }
}

/// Returns the key of a put's substitute, in the form `KEY NUMBER`. The space makes it invalid in text
/// commands.
///
/// A replica of version 0.1 hashes the whole key, and skips a record whose key has moved to a later shard.
/// The number is chosen so that this key never moves, and such a replica applies the substitute too.
fn substitute_key(key: &str) -> String {
    let mut keys = (0..u32::MAX).map(|number| format!("{key} {number}"));
    keys.find(|key| Key::of(key).shard(SHARDS_MAX) == 0).expect("about one key in `SHARDS_MAX` fits")
}

pub(super) fn is_substitute(request: &KvsMessage) -> bool {
    matches!(request, KvsMessage::Ask(Ask { operation: Operation::Delete { key }, .. }) if key.contains(' '))
}

/// Returns the key that decides the shard of a request. If a put's key has moved before its substitute is
/// committed, the put is not refused but redirected, and the key's new shard decides again.
pub(super) fn routing_key(key: &str) -> &str {
    key.split_once(' ').map_or(key, |(key, _)| key)
}

/// Whether a client's reply line refuses a put for lack of space.
pub(super) fn is_refusal_line(line: &str) -> bool {
    line.strip_prefix("error ").is_some_and(|why| why.starts_with(FULL))
}

#[cfg(test)]
mod tests;
