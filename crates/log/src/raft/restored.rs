//! Makes a new log of entries that were restored from a backup, or of those of a local log.

use bytes::Bytes;
use ovid_agent::{Applied, Entry, Index, Term, WireError, Write};

use super::disk::HardState;
use super::entry::Payload;
use super::founding::founder;
use super::membership::Membership;
use super::message::Founding;
use super::rows::Meta;
use super::sessions::Sessions;

/// The number of the log beside which this state is stored; 0 if it has none yet.
pub fn log_number(state: &Bytes) -> Result<u64, WireError> {
    Ok(HardState::decode(state)?.founding.map_or(0, |founding| founding.log))
}

/// The writes by which a disk that ends with the entry `last` in `term` becomes that of a founder of the log `number`.
///
/// The disks of all `voters` get the same entries and the same number. No other log may have had that number, so that
/// members which have survived with other entries are refused.
pub fn found_restored(last: Index, term: Term, voters: &[&str], number: u64) -> [Write; 2] {
    let (index, term, members) = (Index(last.0 + 1), term.next(), Membership::of_voters(voters));
    let number = number.max(1);
    let founders = members.voters.iter().map(|id| founder(*id, number)).collect();
    let founding = Some(Founding { log: number, begun: true, disk: number, founders });
    let record = Payload::Members(members.clone()).to_bytes();
    let state = HardState { term, members: vec![(index, members)], founding, ..HardState::default() };
    [Write::Append { entry: Entry { index, term, record } }, Write::State { state: state.to_bytes() }]
}

/// Turns a local log into a replicated one whose only voter is `member`. The service sees the same indexes of records.
#[derive(Debug)]
pub struct FromLocal<'a> {
    pub member: &'a str,
    /// The last record that the rows of the local log cover.
    pub covered: Index,
}

impl FromLocal<'_> {
    /// The writes behind the rows, and before the later records. These belong to one session, which is opened here.
    pub fn begin(&self) -> Vec<Write> {
        let (index, members) = (self.covered, Membership::of_voters([self.member]));
        let meta = Meta { records: index, members_index: index, members, sessions: Sessions::default() };
        let applied = Applied { index, term: LOCAL_TERM, meta: meta.to_bytes() };
        let install = (index.0 > 0).then_some(Write::Install { applied });
        install.into_iter().chain([Self::append_behind(index, &Payload::Open { nonce: 0 })]).collect()
    }

    /// The write for the next entry of the local log.
    pub fn record(&self, Entry { index, record, .. }: Entry) -> Write {
        let (session, number) = (self.covered.0 + 1, index.0 - self.covered.0);
        Self::append_behind(index, &Payload::Record { session, number, record })
    }

    /// The writes behind the `last` record. `number` identifies the new log.
    pub fn end(&self, last: Index, number: u64) -> [Write; 2] {
        found_restored(Index(last.0 + 1), LOCAL_TERM, &[self.member], number)
    }

    fn append_behind(index: Index, payload: &Payload) -> Write {
        Write::Append {
            entry: Entry { index: Index(index.0 + 1), term: LOCAL_TERM, record: payload.to_bytes() },
        }
    }
}

const LOCAL_TERM: Term = Term(1);
