//! Reads a chat from the data folder of a stopped server.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Entry, Found, Index, Read, unknown_data};
use ovid_log::raft::later_records;
use ovid_store::{StoppedStore, StoreError};

use crate::service::{Messages, ReadRequest, ReadResult, Record, State, is_log_metadata};

/// The chat as a stopped server has stored it.
pub(super) struct StoppedChat {
    pub(super) state: State,
    store: StoppedStore,
    /// The other shards of a sharded chat, by zero-based index. Shard 0 is in `state` and `store`.
    pub(super) shards: SortedMap<usize, Self>,
    /// Warnings about data that may be missing from the export.
    pub(super) notes: Vec<String>,
}

impl StoppedChat {
    /// Loads the chat's state from the replicated log in the folder `log`. Messages stay on disk.
    pub(super) fn open_log(log: &Path) -> anyhow::Result<Self> {
        let mut chat = Self {
            state: State::new(),
            store: open_store(log)?,
            shards: SortedMap::new(),
            notes: Vec::new(),
        };
        chat.restore().with_context(|| format!("{} does not hold a chat", log.display()))?;
        chat.apply_later_records(log)?;
        Ok(chat)
    }

    /// Like [`Self::open_log`], but for the log that holds the users. In a sharded chat, this is the first
    /// shard's log.
    pub(super) fn open_first(log: &Path) -> anyhow::Result<Self> {
        let mut chat = Self::open_log(log)?;
        if chat.state.key().is_none() {
            let notes = std::mem::take(&mut chat.notes);
            bail!("{}", [vec![format!("{} holds no chat yet", log.display())], notes].concat().join("; "));
        }
        Ok(chat)
    }

    /// Reads one batch of messages. [`Messages::next`] says where the next batch starts.
    pub(super) fn read(&mut self, request: &ReadRequest) -> anyhow::Result<Messages> {
        if let Some(shard) = self.shards.get_mut(&self.state.shard_of(request.conversation)) {
            return shard.read(request);
        }
        match self.state.read(0, request) {
            ReadResult::Messages(messages) => Ok(messages),
            ReadResult::Look { look, wanted } => match self.store.read(&Read::Look(look))? {
                Some(Found::Looked(found)) => Ok(self.state.finish_read(&wanted, &found.rows)),
                _ => bail!("the store returned no result"),
            },
        }
    }

    fn restore(&mut self) -> anyhow::Result<()> {
        if self.store.applied().index == Index(0) {
            return Ok(());
        }
        for part in 0.. {
            let read = Read::Rows { token: 0, part, bytes_max: PART_BYTES };
            let Some(Found::Rows { rows, last, .. }) = self.store.read(&read)? else {
                bail!("the store returned no result")
            };
            self.state.restore(&rows, part == 0, last).map_err(|error| anyhow::anyhow!("{error}"))?;
            if last {
                break;
            }
        }
        Ok(())
    }

    /// Applies the log records that follow the snapshot and are known to be committed.
    fn apply_later_records(&mut self, log: &Path) -> anyhow::Result<()> {
        let (applied, last) = (self.store.applied().clone(), self.store.last());
        let mut entries: Vec<Entry> = Vec::new();
        while applied.index.0 + (entries.len() as u64) < last.0 {
            let from = Index(applied.index.0 + entries.len() as u64 + 1);
            let read = Read::Entries { from, upto: last, bytes_max: PART_BYTES };
            let Some(Found::Entries { entries: more, .. }) = self.store.read(&read)? else { break };
            if more.is_empty() {
                self.notes.push(format!(
                    "the log is damaged from entry {from} on, so later entries are missing \
                     from the export: `ovid log verify {}` shows details",
                    log.display()
                ));
                break;
            }
            entries.extend(more);
        }
        let member = log.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        let records: Vec<Bytes> = if log.extension().is_some_and(|end| end == LOCAL) {
            entries.into_iter().map(|entry| entry.record).collect()
        } else {
            let state = self.store.state();
            let later = later_records(member, state.as_ref(), &applied, &entries);
            let later = later.map_err(|error| anyhow::anyhow!("{}: {error}", log.display()))?;
            if later.unsure > 0 {
                self.notes.push(format!(
                    "the last {} changes before the server stopped are not in the export, \
                     because this server alone cannot tell whether they were committed: \
                     start it, wait a second, and stop it again to include them",
                    later.unsure
                ));
            }
            later.committed
        };
        for record in records.iter().filter(|record| !is_log_metadata(record)) {
            match Record::decode(record) {
                Ok(Record { at_ms, change, .. }) => drop(self.state.apply_change(at_ms, change)),
                Err(error) => {
                    bail!(unknown_data::error(format_args!("a record in {} ({error})", log.display())))
                }
            }
        }
        Ok(())
    }
}

pub(super) fn open_store(log: &Path) -> anyhow::Result<StoppedStore> {
    StoppedStore::open(log).map_err(|error| match error {
        StoreError::InUse(_) => anyhow::anyhow!(
            "a running server is using {}: stop it first, or use the folder of a stopped server; the other servers can keep running",
            log.display()
        ),
        error => error.into(),
    })
}

/// Returns the logs in a server's data folder, or `folder` itself if it is a log.
pub(super) fn find_logs(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let is_log = |path: &Path| path.extension().is_some_and(|end| end == SHARED || end == LOCAL);
    if is_log(folder) {
        return Ok(vec![folder.to_owned()]);
    }
    let files = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut logs = Vec::new();
    for file in files {
        let path = file.with_context(|| format!("cannot read {}", folder.display()))?.path();
        if is_log(&path) && path.is_dir() {
            logs.push(path);
        }
    }
    logs.sort();
    if logs.is_empty() {
        bail!(
            "{} is not the data folder of a server: expected a folder like ovid-data/east-1, \
             which has a log like chat-1.store",
            folder.display()
        );
    }
    Ok(logs)
}

/// The extension of a replicated log's folder. `LOCAL` is the extension for a single-server log.
const SHARED: &str = "store";
const LOCAL: &str = "local";
/// The maximum size of one read.
const PART_BYTES: usize = 4 * 1024 * 1024;
