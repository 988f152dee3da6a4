//! Makes a new log of entries that were restored from a backup.

use bytes::Bytes;

use super::disk::HardState;
use super::entry::Payload;
use super::founding::founder;
use super::membership::Membership;
use super::message::Founding;
use crate::agent::{Entry, Index, Term, WireError, Write};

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
