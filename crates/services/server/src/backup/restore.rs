//! Restores a log to a point in time, onto empty disks. The data comes from one history of the log's backup,
//! that is, one gapless sequence of entries with its snapshots.

use anyhow::{Context, bail, ensure};
use log::warn;
use ovid_agent::{Applied, Entry, Index, Row, Term, Write};
use ovid_store::LogStore;

use super::history::Snapshot;
use super::objects::{self, Entries, Manifest, Rows, Unusable};
use super::{Bucket, History, LogType, Moment};

/// Selects the history that was being written at time `at`, or else the last history written before that
/// time.
pub fn choose(histories: &[History], at: Moment) -> anyhow::Result<&History> {
    let first = histories.iter().filter_map(History::from).min().context("the log has no complete backup")?;
    let begun = || histories.iter().filter(|history| history.from().is_some_and(|from| from <= at));
    let chosen = begun().max_by_key(|history| (history.until().min(at), history.id));
    let chosen = chosen.with_context(|| format!("its backup begins at {first}, after {at}"))?;
    if let Some(other) = begun().find(|other| other.id.identity != chosen.id.identity && other.until() > at) {
        bail!(
            "two clusters wrote its backup at {at}: choose --history {} or --history {}",
            other.id,
            chosen.id
        );
    }
    Ok(chosen)
}

/// The restore of one log.
pub struct Restore<'a> {
    pub bucket: &'a Bucket,
    pub history: &'a History,
    pub at: Moment,
    pub log_type: &'a LogType,
    /// The target disks, which all receive the same writes. If empty, the objects are only verified.
    pub disks: &'a mut [LogStore],
    /// Called with the size of each object that was read.
    pub progress: &'a dyn Fn(u64),
    /// Called for each write.
    pub observer: &'a mut dyn FnMut(&Write),
}

/// The last entry that was restored.
#[derive(Clone, Copy, Debug)]
pub struct Restored {
    pub index: Index,
    pub term: Term,
    pub at: Moment,
}

impl Restore<'_> {
    /// Writes a snapshot's rows (key-value pairs) and the later entries to the disks. The caller syncs the
    /// disks, or discards them after an error.
    pub fn run(mut self) -> anyhow::Result<Restored> {
        let (history, at) = (self.history, self.at);
        let mut snapshots = history.snapshots.iter().rev().filter(|snapshot| snapshot.at <= at).peekable();
        while let Some(snapshot) = snapshots.next() {
            match self.rows(snapshot) {
                Ok(restored) => return self.entries(restored),
                Err(error) if error.is::<Unusable>() && snapshots.peek().is_some() => {
                    warn!("backup: falling back to an earlier snapshot why=\"{error}\"");
                }
                Err(error) => return Err(error),
            }
        }
        bail!("history {} has no snapshot before {at}", history.id)
    }

    fn rows(&mut self, snapshot: &Snapshot) -> anyhow::Result<Restored> {
        let (bucket, id) = (self.bucket, self.history.id);
        let name = id.snapshot(snapshot);
        let Manifest { term, meta, log_type } = objects::decode(&name, bucket.get(&name)?)?;
        ensure!(
            self.log_type.continues(&log_type),
            "the backup contains {log_type}, but the configuration specifies {}",
            self.log_type
        );
        let (index, term) = (Index(snapshot.index), Term(term));
        if snapshot.index > 0 {
            let names: Vec<String> = (0..snapshot.parts).map(|part| id.part(snapshot.key(), part)).collect();
            for ((part, name), object) in (0..).zip(&names).zip(bucket.get_all(&names)) {
                let object = object?.inspect(|object| (self.progress)(object.len() as u64));
                let Rows { keys, values } = objects::decode(name, object)?;
                let rows = keys.into_iter().zip(values).map(|(key, value)| Row { key, value: Some(value) });
                self.write(&Write::Receive { part, rows: rows.collect() })?;
            }
            self.write(&Write::Install { applied: Applied { index, term, meta } })?;
        }
        Ok(Restored { index, term, at: snapshot.at })
    }

    fn entries(&mut self, mut last: Restored) -> anyhow::Result<Restored> {
        let (bucket, history) = (self.bucket, self.history);
        let chunks: Vec<_> = history.chunks_after(last.index.0).collect();
        let names: Vec<String> = chunks.iter().map(|chunk| history.id.chunk(chunk)).collect();
        // The error suggests an earlier time for `--at`. A restore reads up to the first entry after the
        // requested time, so that entry too must lie in a chunk before the missing or damaged object.
        let advice = |last: Restored| {
            let intact = history.chunks.iter().rfind(|chunk| chunk.last <= last.index.0);
            let before = intact.map(|chunk| Moment(chunk.at.0.saturating_sub(1)));
            let before = before.filter(|before| history.from() <= Some(*before));
            before.map_or_default(|before| format!("; --at {before} restores the state before the damage"))
        };
        for ((chunk, name), object) in chunks.iter().zip(&names).zip(bucket.get_all(&names)) {
            let entries = match objects::decode(name, object?) {
                Ok(Entries { entries }) => entries,
                Err(fault) => bail!("{fault}{}", advice(last)),
            };
            (self.progress)(chunk.bytes);
            let known = last.index;
            for (index, entry) in (chunk.first..).map(Index).zip(entries).filter(|(index, _)| *index > known)
            {
                let (term, at) = (Term(entry.term), Moment(entry.unix_ms));
                if at > self.at {
                    return Ok(last);
                }
                self.write(&Write::Append { entry: Entry { index, term, record: entry.record } })?;
                last = Restored { index, term, at };
            }
        }
        let (next, id) = (last.index.0 + 1, history.id);
        ensure!(
            next > history.last(),
            "the object with entry {next} is missing in {id}/entries{}",
            advice(last)
        );
        Ok(last)
    }

    fn write(&mut self, write: &Write) -> anyhow::Result<()> {
        (self.observer)(write);
        Ok(self.disks.iter_mut().try_for_each(|disk| disk.write(write))?)
    }
}
