//! Creates a new Raft log from a restored backup or from an unreplicated local log.

use bytes::Bytes;
use ovid_agent::{Applied, Entry, Index, Term, WireError, Write};

use super::bootstrap::founder;
use super::disk::HardState;
use super::entry::Payload;
use super::lineage::Lineage;
use super::membership::Membership;
use super::message::Founding;
use super::rows::Meta;
use super::sessions::Sessions;

/// Returns the log ID in an encoded hard state (Raft's persistent state apart from the entries), or 0 if the
/// log has no ID yet.
pub fn log_number(state: &Bytes) -> Result<u64, WireError> {
    Ok(HardState::decode(state)?.founding.map_or(0, |founding| founding.log))
}

/// Returns the writes that make a restored disk an initial member of a new log with ID `number`. The disk's
/// last entry has index `last` and term `term`.
///
/// The disks of all `voters` must get the same entries and the same ID. The ID must never have been used by
/// another log, so that any surviving members of the old log, which have different entries, are rejected.
pub fn found_restored(last: Index, term: Term, voters: &[&str], number: u64) -> [Write; 2] {
    let (index, term, members) = (Index(last.0 + 1), term.next(), Membership::of_voters(voters));
    let number = number.max(1);
    let founders = members.voters.iter().map(|id| founder(*id, number)).collect();
    let founding = Some(Founding { log: number, begun: true, disk: number, founders });
    let record = Payload::Members(members.clone()).to_bytes();
    let state = HardState { term, members: vec![(index, members)], founding, ..HardState::default() };
    [Write::Append { entry: Entry { index, term, record } }, Write::State { state: state.to_bytes() }]
}

/// Returns the entries that add the service's `record` to a restored log, whose last entry has index `last`
/// and term `term`.
pub fn entries_for(record: Bytes, last: Index, term: Term) -> [Entry; 2] {
    let session = last.0 + 1;
    let entry = |index, payload: Payload| Entry {
        index: Index(index),
        term: term.next(),
        record: payload.to_bytes(),
    };
    [
        entry(session, Payload::Open { nonce: 0 }),
        entry(session + 1, Payload::Record { session, number: 1, record }),
    ]
}

/// Converts a local log into a replicated log whose only voter is `member`. The service sees the same record
/// indexes as before.
#[derive(Debug)]
pub struct FromLocal<'a> {
    pub member: &'a str,
    /// The last record that the local log's snapshot covers.
    pub covered: Index,
}

impl FromLocal<'_> {
    /// Returns the writes that go between the snapshot and the remaining records. These writes open one
    /// session for all the remaining records.
    pub fn begin(&self) -> Vec<Write> {
        let (index, members) = (self.covered, Membership::of_voters([self.member]));
        let (sessions, lineage) = (Sessions::default(), Lineage::default());
        let meta = Meta { records: index, members_index: index, members, sessions, lineage };
        let applied = Applied { index, term: LOCAL_TERM, meta: meta.to_bytes() };
        let install = (index.0 > 0).then_some(Write::Install { applied });
        install.into_iter().chain([Self::append_after(index, &Payload::Open { nonce: 0 })]).collect()
    }

    /// Returns the write for the next entry of the local log.
    pub fn record(&self, Entry { index, record, .. }: Entry) -> Write {
        let (session, number) = (self.covered.0 + 1, index.0 - self.covered.0);
        Self::append_after(index, &Payload::Record { session, number, record })
    }

    /// Returns the writes that go after the `last` record. `number` is the ID of the new log.
    pub fn end(&self, last: Index, number: u64) -> [Write; 2] {
        found_restored(Index(last.0 + 1), LOCAL_TERM, &[self.member], number)
    }

    fn append_after(index: Index, payload: &Payload) -> Write {
        Write::Append {
            entry: Entry { index: Index(index.0 + 1), term: LOCAL_TERM, record: payload.to_bytes() },
        }
    }
}

const LOCAL_TERM: Term = Term(1);
