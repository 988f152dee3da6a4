//! Checks that the restored shards of a service are consistent with each other.

use anyhow::{anyhow, bail};
use ovid_agent::{OwnFronts, RestoredShard, Write};
use ovid_log::raft::RecordReader;
use ovid_log::shard::{Misfit, MoveHistory};
use ovid_server::backup::Moment;
use ovid_server::config::Entry;

/// The information collected while restoring one shard, for checking it against the other shards.
pub(super) struct ShardFacts {
    /// Decodes entries into records. `None` for a local log, where each entry is a record.
    reader: Option<RecordReader>,
    contents: Contents,
    /// Whether the rows seen so far form a complete snapshot. False while a snapshot is being read, and after
    /// the restore has abandoned a damaged one.
    is_installed: bool,
}

enum Contents {
    Keys(MoveHistory),
    /// The state of a service that provides its own fronts (the proxies between clients and shards), and a
    /// constructor for an empty state.
    Own(Box<dyn RestoredShard>, fn() -> Box<dyn RestoredShard>),
}

impl ShardFacts {
    /// Returns `None` if the agent is not a shard.
    pub(super) fn of(entry: &Entry, own_fronts: Option<OwnFronts>) -> Option<Self> {
        let contents = match own_fronts {
            // Collect facts even if the service has no shards now, because it may have had some at the
            // restore point.
            Some(OwnFronts { restored, .. }) => Contents::Own(restored(), restored),
            None => entry.part().map(|_| Contents::Keys(MoveHistory::default()))?,
        };
        Some(Self { reader: entry.is_replicated().then(RecordReader::default), contents, is_installed: true })
    }

    /// Updates the facts with a write that the restore makes. Data that cannot be decoded is ignored here but
    /// is still restored. A server halts if it cannot decode that data either.
    pub(super) fn observe(&mut self, write: &Write) {
        match write {
            Write::Receive { part, rows } => {
                if *part == 0 {
                    self.clear();
                }
                self.is_installed = false;
                match &mut self.contents {
                    Contents::Keys(history) => history.add_rows(rows),
                    Contents::Own(state, _) => state.add_rows(rows, *part == 0, false),
                }
            }
            Write::Install { applied } => {
                self.is_installed = true;
                if let Some(reader) = &mut self.reader {
                    *reader = RecordReader::behind(applied).unwrap_or_default();
                }
                if let Contents::Own(state, _) = &mut self.contents {
                    state.add_rows(&[], false, true);
                }
            }
            Write::Append { entry } => {
                if !self.is_installed {
                    self.clear();
                }
                let record = self.reader.as_mut().map_or(Some(entry.record.clone()), |it| it.read(entry));
                if let Some(record) = record {
                    self.add_record(&record);
                }
            }
            _ => {}
        }
    }

    /// The number of shards that the service had. Valid only for the facts of the service's first shard.
    pub(super) fn shard_count(self) -> usize {
        match self.contents {
            Contents::Keys(history) => match MoveHistory::check(&[history]) {
                Err(Misfit::Shards(count)) => count as usize,
                _ => 1,
            },
            Contents::Own(state, _) => state.shard_count().unwrap_or(1),
        }
    }

    fn add_record(&mut self, record: &[u8]) {
        match &mut self.contents {
            Contents::Keys(history) => history.add_record(record),
            Contents::Own(state, _) => state.add_record(record),
        }
    }

    fn clear(&mut self) {
        self.is_installed = true;
        match &mut self.contents {
            Contents::Keys(history) => *history = MoveHistory::default(),
            Contents::Own(state, empty) => *state = empty(),
        }
    }
}

/// The error for a configuration with `configured` shards, when the service had `count` at the restore point.
pub(super) fn shard_count_error(service: &str, count: usize, configured: usize) -> anyhow::Error {
    let shards = if count == 1 { "shard" } else { "shards" };
    anyhow!(
        "{service} cannot be restored: the service had {count} {shards} at that time, but the configuration \
         has {configured}; set \"shards\": {count} for the restore, and add shards once the service is running"
    )
}

/// Fails if the shards of `service`, restored to the time `at`, would lose keys or be unable to start.
pub(super) fn check(service: &str, at: Moment, shards: Vec<ShardFacts>) -> anyhow::Result<()> {
    let (mut histories, mut states) = (Vec::new(), Vec::new());
    for shard in shards {
        match shard.contents {
            Contents::Keys(history) => histories.push(history),
            Contents::Own(state, _) => states.push(state),
        }
    }
    let why = match MoveHistory::check(&histories) {
        Err(Misfit::Shards(count)) => {
            return Err(shard_count_error(service, count as usize, histories.len()));
        }
        Err(misfit) => misfit.to_string(),
        Ok(()) => {
            let Some((first, others)) = states.split_first() else { return Ok(()) };
            if let Some(count) = first.shard_count().filter(|count| *count > states.len()) {
                return Err(shard_count_error(service, count, states.len()));
            }
            let lacked = |(number, other): (usize, &dyn RestoredShard)| Some((number, first.lacks(other)?));
            let Some((number, change)) = (2..).zip(others.iter().map(AsRef::as_ref)).find_map(lacked) else {
                return Ok(());
            };
            format!("shard {number} has {change} that the first shard lacks")
        }
    };
    let advice = match at {
        Moment::END => "omit --at end".to_owned(),
        Moment(ms) => format!("try an earlier time, such as --at {}", Moment(ms.saturating_sub(1000))),
    };
    bail!(
        "the shards of {service} are inconsistent at this time: {why}; {advice}, and use the \"shards\" \
         setting of that time"
    )
}
