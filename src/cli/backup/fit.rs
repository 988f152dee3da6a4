//! Checks that the shards of a service fit together as they are restored.

use anyhow::bail;

use crate::agent::Write;
use crate::agents::messenger::{Record, State};
use crate::agents::raft::RecordReader;
use crate::agents::shard::{Misfit, MoveHistory};
use crate::agents::{CHAT, CHAT_SHARD};
use crate::backup::Moment;
use crate::config::Entry;

/// What the restore of one log shows about the other shards.
pub(super) struct ShardFacts {
    /// `None` for a local log, whose entries are its records.
    reader: Option<RecordReader>,
    contents: Contents,
    /// Whether the rows so far are those of a whole snapshot. A damaged one is given up in the middle.
    is_installed: bool,
}

enum Contents {
    Keys(MoveHistory),
    Chat(Box<State>),
}

impl ShardFacts {
    /// `None` if the agent is no shard.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let contents = match entry.kind.as_str() {
            // A chat without shards may have had some at that moment.
            CHAT | CHAT_SHARD => Contents::Chat(Box::default()),
            _ => entry.part().map(|_| Contents::Keys(MoveHistory::default()))?,
        };
        Some(Self { reader: entry.is_replicated().then(RecordReader::default), contents, is_installed: true })
    }

    /// Follows the restore. What cannot be decoded is skipped, as the servers will do.
    pub(super) fn observe(&mut self, write: &Write) {
        match write {
            Write::Receive { part, rows } => {
                if *part == 0 {
                    self.clear();
                }
                self.is_installed = false;
                match &mut self.contents {
                    Contents::Keys(history) => history.add_rows(rows),
                    Contents::Chat(state) => drop(state.restore(rows, *part == 0, false)),
                }
            }
            Write::Install { applied } => {
                self.is_installed = true;
                if let Some(reader) = &mut self.reader {
                    *reader = RecordReader::behind(applied).unwrap_or_default();
                }
                if let Contents::Chat(state) = &mut self.contents {
                    drop(state.restore(&[], false, true));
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

    fn add_record(&mut self, record: &[u8]) {
        match &mut self.contents {
            Contents::Keys(history) => history.add_record(record),
            Contents::Chat(state) => {
                if let Ok(Record { at_ms, command, .. }) = Record::decode(record) {
                    state.apply_without_messages(at_ms, command);
                }
            }
        }
    }

    fn clear(&mut self) {
        self.is_installed = true;
        match &mut self.contents {
            Contents::Keys(history) => *history = MoveHistory::default(),
            Contents::Chat(state) => **state = State::new(),
        }
    }
}

/// Fails if the shards of `service`, restored to the moment `at`, would lose keys or could not start.
pub(super) fn check(service: &str, at: Moment, shards: Vec<ShardFacts>) -> anyhow::Result<()> {
    let (mut histories, mut chats) = (Vec::new(), Vec::new());
    for shard in shards {
        match shard.contents {
            Contents::Keys(history) => histories.push(history),
            Contents::Chat(state) => chats.push(*state),
        }
    }
    let why = match MoveHistory::check(&histories) {
        Err(misfit @ Misfit::Shards(_)) => bail!("{service} cannot be restored: {misfit}"),
        Err(misfit) => misfit.to_string(),
        Ok(()) => {
            let Some((directory, others)) = chats.split_first() else { return Ok(()) };
            if let Some(count) = directory.shards().filter(|count| *count > chats.len()) {
                bail!("{service} cannot be restored: {}", Misfit::Shards(count.try_into()?));
            }
            let Some(place) = others.iter().position(|other| directory.is_behind(other)) else {
                return Ok(());
            };
            format!("shard {} has a change of a conversation that the first shard lacks", place + 2)
        }
    };
    let advice = match at {
        Moment::END => "leave out --at end".to_owned(),
        Moment(ms) => format!("try an earlier one, such as --at {}", Moment(ms.saturating_sub(1000))),
    };
    bail!(
        "the shards of {service} do not fit together at this moment: {why}; {advice}, with the \"shards\" of that moment"
    )
}
