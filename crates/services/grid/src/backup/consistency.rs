//! Checks that the restored shards of a service are consistent with each other.
//!
//! Each shard's timestamps come from its own leader, so clock skew can put one restore point on both sides of
//! a key migration, or of a change to a chat's conversation. The check therefore reads all shards, including
//! those of other machines.

use std::fmt::Display;

use anyhow::{anyhow, bail};
use ovid_agent::{Index, OwnFronts, RestoredShard, WireError, Write};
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
    /// Names the first record or row that the service could not decode. Its servers would halt there.
    undecodable: Option<String>,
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
        let reader = entry.is_replicated().then(RecordReader::default);
        Some(Self { reader, contents, is_installed: true, undecodable: None })
    }

    /// Updates the facts with a write that the restore makes.
    pub(super) fn observe(&mut self, write: &Write) {
        match write {
            Write::Receive { part, rows } => {
                if *part == 0 {
                    self.clear();
                }
                self.is_installed = false;
                match &mut self.contents {
                    Contents::Keys(history) => history.add_rows(rows),
                    Contents::Own(state, _) => {
                        let added = state.add_rows(rows, *part == 0, false);
                        self.note_failure("the snapshot", added);
                    }
                }
            }
            Write::Install { applied } => {
                self.is_installed = true;
                if let Some(reader) = &mut self.reader {
                    *reader = RecordReader::behind(applied).unwrap_or_default();
                }
                if let Contents::Own(state, _) = &mut self.contents {
                    let added = state.add_rows(&[], false, true);
                    self.note_failure("the snapshot", added);
                }
            }
            Write::Append { entry } => {
                if !self.is_installed {
                    self.clear();
                }
                let record = self.reader.as_mut().map_or(Some(entry.record.clone()), |it| it.read(entry));
                if let Some(record) = record {
                    self.add_record(entry.index, &record);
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

    fn add_record(&mut self, index: Index, record: &[u8]) {
        match &mut self.contents {
            Contents::Keys(history) => history.add_record(record),
            Contents::Own(state, _) => {
                let added = state.add_record(record);
                self.note_failure(format_args!("record {index}"), added);
            }
        }
    }

    fn note_failure(&mut self, what: impl Display, added: Result<(), WireError>) {
        if let Err(error) = added {
            self.undecodable.get_or_insert_with(|| format!("{what} ({error})"));
        }
    }

    fn clear(&mut self) {
        (self.is_installed, self.undecodable) = (true, None);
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
    for (number, shard) in (1..).zip(shards) {
        if let Some(what) = shard.undecodable {
            bail!(
                "shard {number} of {service} cannot be restored: this version cannot understand {what}. A \
                 later version of ovid has probably written it; use that version, or an earlier --at"
            );
        }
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ovid_agent::{Applied, Row, Term};

    use super::*;

    /// Like a chat that meets the data of a later version, it knows only the records of the log itself.
    struct OlderShard;

    impl RestoredShard for OlderShard {
        fn add_rows(&mut self, rows: &[Row], _: bool, _: bool) -> Result<(), WireError> {
            rows.first().map_or(Ok(()), |_| Err(WireError::new("row of an unknown kind")))
        }

        fn add_record(&mut self, record: &[u8]) -> Result<(), WireError> {
            if record.is_empty() || record.starts_with(b"\xffovid") {
                return Ok(());
            }
            Err(WireError::new("an unknown change"))
        }

        fn shard_count(&self) -> Option<usize> {
            None
        }

        fn lacks(&self, _: &dyn RestoredShard) -> Option<&'static str> {
            None
        }
    }

    /// Checks a chat whose first shard is empty, and whose second shard is restored by these writes.
    fn check_chat(writes: &[Write]) -> Result<(), String> {
        let restored: fn() -> Box<dyn RestoredShard> = || Box::new(OlderShard);
        let [first, mut second] = [(); 2].map(|()| ShardFacts {
            reader: None,
            contents: Contents::Own(restored(), restored),
            is_installed: true,
            undecodable: None,
        });
        for write in writes {
            second.observe(write);
        }
        check("east", Moment::END, vec![first, second]).map_err(|error| error.to_string())
    }

    fn append(index: u64, record: &'static [u8]) -> Write {
        let record = Bytes::from_static(record);
        Write::Append { entry: ovid_agent::Entry { index: Index(index), term: Term(1), record } }
    }

    fn unknown_row() -> Write {
        Write::Receive { part: 0, rows: vec![Row { key: "zones".into(), value: Some("[]".into()) }] }
    }

    #[test]
    fn the_first_undecodable_record_fails_the_check() {
        let error = check_chat(&[append(1, b""), append(2, b"later"), append(3, b"later")]).unwrap_err();
        assert!(error.starts_with("shard 2 of east") && error.contains("understand record 2 ("), "{error}");
    }

    #[test]
    fn an_undecodable_row_fails_the_check() {
        let error = check_chat(&[unknown_row(), Write::Install { applied: Applied::default() }]).unwrap_err();
        assert!(error.contains("cannot understand the snapshot (row"), "{error}");
    }

    #[test]
    fn records_of_the_log_itself_and_abandoned_snapshots_pass() {
        assert_eq!(check_chat(&[append(1, b""), append(2, b"\xffovid feature level\x02")]), Ok(()));
        assert_eq!(check_chat(&[unknown_row(), append(1, b"")]), Ok(()));
    }
}
