//! Offline reading of a stopped member's log.

use std::collections::BTreeSet;

use bytes::Bytes;
use ovid_agent::{Applied, Entry, WireError, unknown_data};

use super::disk::HardState;
use super::entry::Payload;
use super::membership::Membership;
use super::rows::Meta;
use super::sessions::Sessions;
use crate::replicated::MemberId;

/// The records that follow the snapshot of a stopped member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaterRecords {
    /// The records that are known to be committed, in order.
    pub committed: Vec<Bytes>,
    /// The number of records that may or may not be committed. Only the other members can tell.
    pub unsure: usize,
}

/// Extracts the records from `entries`, which follow the snapshot. `member` is the member's name, and `state`
/// is its encoded hard state (term, vote and membership).
///
/// An entry is committed once a majority has it, and one member's disk does not show what the others have. So
/// the records are known to be committed only if this member is the sole voter.
pub fn later_records(
    member: &str,
    state: Option<&Bytes>,
    applied: &Applied,
    entries: &[Entry],
) -> Result<LaterRecords, WireError> {
    #[cfg(feature = "service")]
    if state.is_some_and(|state| state == crate::replicated::JETSTREAM_STATE) {
        return Ok(LaterRecords { committed: crate::jetstream::later_records(applied, entries)?, unsure: 0 });
    }
    let state = state.map(HardState::decode).transpose()?.unwrap_or_default();
    let (mut memberships, mut since) = (Vec::new(), None);
    if applied.index.0 > 0 {
        let meta = Meta::decode(&applied.meta)?;
        memberships.push(meta.members);
        since = Some(meta.members_index);
    }
    let newer = state.members.into_iter().filter(|(index, _)| Some(*index) > since);
    memberships.extend(newer.map(|(_, members)| members));
    memberships.extend(entries.iter().filter_map(|entry| Payload::members(&entry.record)));
    for Entry { index, record, .. } in entries {
        let unknown = |error| WireError::new(unknown_data::error(format_args!("entry {index} ({error})")));
        Payload::decode(record).map_err(unknown)?;
    }
    let mut reader = RecordReader::behind(applied)?;
    let records: Vec<Bytes> = entries.iter().filter_map(|entry| reader.read(entry)).collect();
    let only_voter = BTreeSet::from([MemberId::of(member)]);
    let is_alone = |members: &Membership| members.all_voters() == only_voter;
    if !state.repairing && !memberships.is_empty() && memberships.iter().all(is_alone) {
        Ok(LaterRecords { committed: records, unsure: 0 })
    } else {
        Ok(LaterRecords { committed: Vec::new(), unsure: records.len() })
    }
}

/// Extracts the records that a service would receive from a run of consecutive entries.
#[derive(Debug, Default)]
pub struct RecordReader(Sessions);

impl RecordReader {
    /// Creates a reader for the entries that follow the snapshot `applied`.
    pub fn behind(applied: &Applied) -> Result<Self, WireError> {
        Ok(if applied.index.0 > 0 { Self(Meta::decode(&applied.meta)?.sessions) } else { Self::default() })
    }

    /// Returns the next entry's record, or `None` if the entry has no record, is a duplicate or cannot be
    /// decoded.
    pub fn read(&mut self, entry: &Entry) -> Option<Bytes> {
        match Payload::decode(&entry.record).ok()? {
            Payload::Record { session, number, record } => {
                self.0.take(session, number, entry.index).then_some(record)
            }
            Payload::Open { .. } => {
                // Running members evict old sessions, but only the latest sessions matter here, so no limit
                // is needed.
                self.0.open(entry.index, usize::MAX);
                None
            }
            Payload::NoOp | Payload::Members(_) | Payload::Log(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Index, Term};

    use super::*;

    fn entries(payloads: Vec<Payload>) -> Vec<Entry> {
        let entry = |(index, payload): (u64, Payload)| Entry {
            index: Index(index),
            term: Term(1),
            record: payload.to_bytes(),
        };
        (8..).zip(payloads).map(entry).collect()
    }

    /// Returns a snapshot up to entry 7, with one session that expects its second record.
    fn applied(voters: &[&str]) -> Applied {
        let mut sessions = Sessions::default();
        sessions.open(Index(2), 10);
        assert!(sessions.take(2, 1, Index(7)));
        let members = Membership::of_voters(voters);
        let lineage = crate::raft::lineage::Lineage::default();
        let meta = Meta { records: Index(1), members_index: Index(1), members, sessions, lineage }.to_bytes();
        Applied { index: Index(7), term: Term(1), meta }
    }

    fn record(session: u64, number: u64, record: &'static [u8]) -> Payload {
        Payload::Record { session, number, record: Bytes::from_static(record) }
    }

    #[test]
    fn the_only_voter_knows_that_its_records_are_committed() {
        let log = entries(vec![
            record(2, 1, b"applied already"),
            record(2, 2, b"one"),
            Payload::NoOp,
            Payload::Open { nonce: 5 },
            record(11, 1, b"two"),
            record(2, 2, b"one"),
        ]);
        let records = later_records("a", None, &applied(&["a"]), &log).expect("readable");
        assert_eq!(records, LaterRecords { committed: vec!["one".into(), "two".into()], unsure: 0 });
        let unknown = Entry { index: Index(14), term: Term(1), record: Bytes::from_static(b"\x09") };
        let error = later_records("a", None, &applied(&["a"]), &[log, vec![unknown]].concat()).unwrap_err();
        assert!(error.to_string().contains("cannot understand entry 14"), "{error}");
    }

    #[test]
    fn one_of_several_voters_cannot_know_what_is_committed() {
        let log = entries(vec![record(2, 2, b"one")]);
        let unsure = LaterRecords { committed: Vec::new(), unsure: 1 };
        assert_eq!(later_records("a", None, &applied(&["a", "b", "c"]), &log), Ok(unsure.clone()));
        let joined = Payload::Members(Membership::of_voters(["a", "b"]));
        let log = entries(vec![record(2, 2, b"one"), joined]);
        assert_eq!(later_records("a", None, &applied(&["a"]), &log), Ok(unsure.clone()));
        let learner = later_records("b", None, &applied(&["a"]), &entries(vec![record(2, 2, b"one")]));
        assert_eq!(learner, Ok(unsure.clone()));
        // Without a snapshot, the membership comes from the hard state.
        let members = vec![(Index(0), Membership::of_voters(["a", "b", "c"]))];
        let state = HardState { members, ..HardState::default() }.to_bytes();
        let log = entries(vec![Payload::Open { nonce: 5 }, record(8, 1, b"one")]);
        assert_eq!(later_records("a", Some(&state), &Applied::default(), &log), Ok(unsure));
    }
}
