//! Compact descriptions of sets of messages.

use std::collections::BTreeMap;

use ovid_agent::codec::encoded;

use crate::groups::message::{MessageId, Place, Stream};
use crate::groups::person::PersonId;

/// Describes which messages a follower has and which it has evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inventory {
    /// The messages that the follower has, as sorted runs. The order is not validated, because a neighbour
    /// that sends unsorted runs merely receives too many or too few messages.
    pub runs: Vec<Run>,
    /// The follower does not want messages up to this position.
    pub horizon: Option<Place>,
    /// Like `horizon`, for individual authors.
    pub horizons: BTreeMap<PersonId, Place>,
}

/// A range of consecutive message numbers in one stream (the messages that one node has written since it
/// started).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub stream: Stream,
    pub first: u64,
    pub last: u64,
}

encoded! { struct Run { stream, first, last } }
encoded! { struct Inventory { runs, horizon, horizons } }

/// Converts sorted ids into runs.
pub(in crate::groups) fn runs_of(ids: impl IntoIterator<Item = MessageId>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for id in ids {
        match runs.last_mut() {
            Some(run) if run.stream == id.stream && run.last + 1 == id.number => run.last = id.number,
            _ => runs.push(Run { stream: id.stream, first: id.number, last: id.number }),
        }
    }
    runs
}

/// Whether sorted runs include a message.
pub(in crate::groups) fn covers(runs: &[Run], id: MessageId) -> bool {
    let behind = runs.partition_point(|run| (run.stream, run.first) <= (id.stream, id.number));
    behind > 0 && runs[behind - 1].stream == id.stream && runs[behind - 1].last >= id.number
}
