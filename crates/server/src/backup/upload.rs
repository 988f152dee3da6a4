//! Uploads a log during one leadership, in steps of a few objects. A step that has failed can be repeated.

use anyhow::{Context, bail, ensure};
use log::{info, warn};
use ovid_agent::rng::Rng;
use ovid_agent::{Entry, Found, Index, Read};
use ovid_log::raft;
use ovid_store::{LogStore, StoreError};
use prost::Message;

use super::history::{Chunk, HistoryId, Snapshot};
use super::objects::{self, Entries, Head, Manifest, Rows, TimedEntry};
use super::{Bucket, History, LogType, Moment, retention};

/// The running log that is uploaded.
pub(crate) trait Source {
    fn position(&self) -> Position;

    /// When an entry was committed; `None` if it is not.
    fn time_of(&self, index: u64) -> Option<Moment>;

    /// Runs `work` on the disk of the log, between its writes.
    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LogStore) -> Result<T, StoreError> + Send + 'static,
    ) -> anyhow::Result<T>;
}

/// How far a log is at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    pub(crate) now: Moment,
    /// The last entry that is committed and on this server's disk.
    pub(crate) committed: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct UploadSettings {
    /// The name of the log, for messages.
    pub(crate) log: String,
    pub(crate) log_type: LogType,
    pub(crate) keep_ms: u64,
    /// How often the head of an idle log is written.
    pub(crate) head_every_ms: u64,
    /// An object is longer only if one record or row is.
    pub(crate) object_bytes: usize,
}

/// The upload of one log.
#[derive(Debug)]
pub(crate) struct Upload {
    settings: UploadSettings,
    rng: Rng,
    /// The last entry when the leadership began. A new history counts only once it has that, since an older one may
    /// have more until then.
    inherited: u64,
    current: Option<Current>,
    copying: Option<Copying>,
    /// The parts of the last snapshot if it was given up, and when that was.
    abandoned: Option<(Vec<String>, Moment)>,
    /// How often in a row the backup was ahead of the log.
    times_ahead: u32,
}

/// The history that is being written.
#[derive(Clone, Copy, Debug)]
struct Current {
    id: HistoryId,
    uploaded: u64,
    /// The newest snapshot, with its length.
    snapshot: Option<(Snapshot, u64)>,
    /// What a restore has to read behind that snapshot.
    replay_bytes: u64,
    head: Head,
    /// When the history was last compared with the log.
    checked: Moment,
}

/// A snapshot that is being uploaded.
#[derive(Debug)]
struct Copying {
    snapshot: Snapshot,
    manifest: Manifest,
    bytes: u64,
    has_all_parts: bool,
}

impl Upload {
    /// `inherited` is the last entry of the log now. `seed` has to differ each time.
    pub(crate) fn new(settings: UploadSettings, inherited: u64, seed: u64) -> Self {
        Self {
            settings,
            rng: Rng::new(seed),
            inherited,
            current: None,
            copying: None,
            abandoned: None,
            times_ahead: 0,
        }
    }

    /// The last entry that can be restored, if that is known.
    pub(crate) fn restorable(&self) -> Option<u64> {
        self.current.filter(|current| current.snapshot.is_some()).map(|current| current.uploaded)
    }

    /// Uploads what is next. Returns whether more is waiting.
    pub(crate) fn step(&mut self, bucket: &Bucket, source: &impl Source) -> anyhow::Result<bool> {
        let position = source.position();
        if position.committed < self.inherited {
            return Ok(false);
        }
        let is_fresh = |current: &Current| position.now.0.abs_diff(current.checked.0) < CHECK_EVERY_MS;
        let mut current = match self.current {
            Some(current) if is_fresh(&current) || self.copying.is_some() => current,
            Some(_) => self.resume(bucket, source, position)?,
            None => {
                hold(source, Some(0))?;
                self.resume(bucket, source, position)?
            }
        };
        let result = self.advance(&mut current, bucket, source, position);
        self.current = Some(current);
        if result.is_err()
            && let Some(Copying { snapshot, .. }) = self.copying.take_if(|copying| !copying.has_all_parts)
        {
            let parts = (0..snapshot.parts).map(|part| current.id.part(snapshot.key(), part));
            self.abandoned = Some((parts.collect(), position.now));
            // The file of the rows grows for as long as an old state of it is being read.
            end_rows(source)?;
        }
        result
    }

    /// Lets the disk delete what it has kept for the upload.
    pub(crate) fn release(source: &impl Source) -> anyhow::Result<()> {
        hold(source, None)?;
        end_rows(source)
    }

    /// Finds the history to write, and deletes what has expired.
    fn resume(
        &mut self,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<Current> {
        let identity = if self.settings.log_type.is_replicated {
            raft::log_number(&source.on_disk(|disk| Ok(disk.state()))?)?
        } else {
            let fresh = self.rng.number();
            source.on_disk(move |disk| Ok(disk.backup_identity(fresh)))??
        };
        let begin = |upload: &Self, why| upload.begin(bucket, identity, position.now, why);
        let Some(id) = HistoryId::all(bucket)?.into_iter().rfind(|id| id.identity == identity) else {
            return begin(self, None);
        };
        let history = History::list(bucket, id, true)?;
        let uploaded = history.last();
        if uploaded > position.committed {
            // A deposed leader learns that meanwhile, and begins no history with its outdated log.
            self.times_ahead += 1;
            ensure!(self.times_ahead > TIMES_AHEAD_MAX, "the backup has more entries than this server");
            return begin(self, Some("the log has gone back to an earlier state"));
        }
        self.times_ahead = 0;
        let is_whole =
            |snapshot: &&Snapshot| history.has_parts(snapshot) && history.reach(snapshot.index) == uploaded;
        let Some(snapshot) = history.snapshots.last().filter(is_whole) else {
            return begin(self, Some("the last one is incomplete"));
        };
        if !ends_alike(&history, bucket, source)? {
            return begin(self, Some("the log does not have the end of the last one"));
        }
        let from = Moment(position.now.0.saturating_sub(self.settings.keep_ms));
        // Keys that may not delete can still upload.
        if let Err(error) = retention::expire(bucket, &history, from) {
            warn!("backup: expired objects stay log={} why=\"{error:#}\"", self.settings.log);
        }
        hold(source, Some(uploaded))?;
        Ok(Current {
            id,
            uploaded,
            snapshot: Some((*snapshot, history.parts_of(snapshot).iter().map(|part| part.bytes).sum())),
            replay_bytes: history.chunks_after(snapshot.index).map(|chunk| self.cost(chunk.bytes)).sum(),
            head: Head::default(),
            checked: position.now,
        })
    }

    /// Names a new history. `why` says what is wrong with the last one of this log.
    fn begin(
        &self,
        bucket: &Bucket,
        identity: u64,
        now: Moment,
        why: Option<&str>,
    ) -> anyhow::Result<Current> {
        let number = HistoryId::all(bucket)?.last().map_or(1, |last| last.number.saturating_add(1));
        let (id, log) = (HistoryId { number, identity }, &self.settings.log);
        match why {
            Some(why) => warn!("backup: begins a new history log={log} history={id} why=\"{why}\""),
            None => info!("backup: begins a history log={log} history={id}"),
        }
        Ok(Current { id, uploaded: 0, snapshot: None, replay_bytes: 0, head: Head::default(), checked: now })
    }

    /// Rows and entries take turns, so that a large snapshot does not delay new entries.
    fn advance(
        &mut self,
        current: &mut Current,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<bool> {
        let wants_rows = match &self.copying {
            Some(copying) => !copying.has_all_parts,
            None => self.is_snapshot_due(current, source, position.now)?,
        };
        // Entries go on while rows cannot be read, if there is an earlier snapshot.
        let rows = if wants_rows { self.upload_rows(current, bucket, source) } else { Ok(()) };
        if rows.is_err() && current.snapshot.is_none() {
            return rows.map(|()| false);
        }
        let has_gap = current.uploaded < position.committed
            && !self.upload_entries(current, bucket, source, position)?;
        self.write_head(current, bucket, source, position.now)?;
        rows?;
        self.finish_snapshot(current, bucket)?;
        let has_more_rows = self.copying.as_ref().is_some_and(|copying| !copying.has_all_parts);
        // A snapshot is finished first, so that a store which is always too slow still gets some.
        if has_gap && !has_more_rows {
            let next = current.uploaded + 1;
            ensure!(rows_index(source)? >= next, "entry {next} is damaged on the disk of this server");
            let why = "the log was compacted before it was uploaded";
            *current = self.begin(bucket, current.id.identity, position.now, Some(why))?;
            self.copying = None;
        }
        Ok(has_more_rows || current.uploaded < position.committed)
    }

    /// A snapshot is due when the entries since the last one take longer to restore than a new one would, and daily.
    fn is_snapshot_due(&self, current: &Current, source: &impl Source, now: Moment) -> anyhow::Result<bool> {
        let Some((last, bytes)) = current.snapshot else { return Ok(true) };
        let is_due = current.replay_bytes
            >= bytes.max(REPLAY_OBJECTS_MIN * self.settings.object_bytes as u64)
            || now.since(last.at) >= SNAPSHOT_EVERY_MS;
        let has_just_failed =
            self.abandoned.as_ref().is_some_and(|(_, at)| now.since(*at) < SNAPSHOT_RETRY_MS);
        Ok(is_due && !has_just_failed && rows_index(source)? > last.index)
    }

    /// What reading a chunk costs, in bytes. A request takes time however short its answer is.
    fn cost(&self, bytes: u64) -> u64 {
        bytes + self.settings.object_bytes as u64 / 256
    }

    fn upload_rows(
        &mut self,
        current: &mut Current,
        bucket: &Bucket,
        source: &impl Source,
    ) -> anyhow::Result<()> {
        if let Some((parts, _)) = self.abandoned.take() {
            // Attempts that fail at a damaged row must not fill the store. What stays here expires later.
            let _ = bucket.delete(parts);
        }
        let part = self.copying.as_ref().map_or(0, |copying| copying.snapshot.parts);
        let bytes_max = self.settings.object_bytes;
        let found = source.on_disk(move |disk| Ok(disk.rows_for_backup(ROWS_TOKEN, part, bytes_max)))??;
        let Some(Found::Rows { applied, rows, last, .. }) = found else { bail!("the rows were closed") };
        let index = applied.index.0;
        let copying = self.copying.get_or_insert_with(|| {
            let at = source.time_of(index.max(self.inherited)).unwrap_or_else(|| source.position().now);
            let log_type = self.settings.log_type.clone();
            Copying {
                snapshot: Snapshot { index, nonce: self.rng.number(), parts: 0, at },
                manifest: Manifest { term: applied.term.0, meta: applied.meta, log_type },
                bytes: 0,
                has_all_parts: false,
            }
        });
        if current.snapshot.is_none() {
            current.uploaded = current.uploaded.max(index);
        }
        let (keys, values) = rows.into_iter().map(|row| (row.key, row.value.unwrap_or_default())).unzip();
        copying.bytes += put(bucket, &current.id.part(copying.snapshot.key(), part), &Rows { keys, values })?;
        (copying.snapshot.parts, copying.has_all_parts) = (part + 1, last);
        Ok(())
    }

    fn finish_snapshot(&mut self, current: &mut Current, bucket: &Bucket) -> anyhow::Result<()> {
        if let Some(Copying { snapshot, manifest, bytes, has_all_parts: true }) = &self.copying
            && current.uploaded >= snapshot.index.max(self.inherited)
        {
            put(bucket, &current.id.snapshot(snapshot), manifest)?;
            info!("backup: uploaded rows log={} entry={} bytes={bytes}", self.settings.log, snapshot.index);
            (current.snapshot, current.replay_bytes) = (Some((*snapshot, *bytes)), 0);
            self.copying = None;
        }
        Ok(())
    }

    /// Uploads one chunk. Returns whether the disk has its first entry.
    fn upload_entries(
        &self,
        current: &mut Current,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<bool> {
        let first = current.uploaded + 1;
        let timed = |Entry { index, term, record }| {
            let at = source.time_of(index.0).context("a committed entry has no time")?;
            Ok(TimedEntry { term: term.0, unix_ms: at.0, record })
        };
        let entries = read_entries(source, first, position.committed, self.settings.object_bytes)?;
        let entries: Vec<TimedEntry> = entries.into_iter().map(timed).collect::<anyhow::Result<_>>()?;
        let Some(at) = entries.last().map(|entry| Moment(entry.unix_ms)) else { return Ok(false) };
        let chunk = Chunk { first, last: current.uploaded + entries.len() as u64, at, bytes: 0 };
        current.replay_bytes += self.cost(put(bucket, &current.id.chunk(&chunk), &Entries { entries })?);
        current.uploaded = chunk.last;
        // The last entry stays, to be compared with the backup later.
        hold(source, Some(chunk.last))?;
        Ok(true)
    }

    fn write_head(
        &self,
        current: &mut Current,
        bucket: &Bucket,
        source: &impl Source,
        now: Moment,
    ) -> anyhow::Result<()> {
        let next = source.time_of(current.uploaded + 1).unwrap_or(now);
        let head = Head { index: current.uploaded, unix_ms: next.0.saturating_sub(1) };
        let is_old = head.unix_ms.abs_diff(current.head.unix_ms) >= self.settings.head_every_ms;
        if head.index != current.head.index || is_old {
            put(bucket, &current.id.head(), &head)?;
            current.head = head;
        }
        Ok(())
    }
}

/// Whether the log has the last entries of the history. A folder that was replaced by an older copy has the identity of
/// the log, and may have gone on with other entries.
fn ends_alike(history: &History, bucket: &Bucket, source: &impl Source) -> anyhow::Result<bool> {
    let Some(chunk) = history.chunks.iter().max_by_key(|chunk| chunk.last) else { return Ok(true) };
    let name = history.id.chunk(chunk);
    let Ok(Entries { entries }) = objects::decode(&name, bucket.get(&name)?) else { return Ok(false) };
    for first in [chunk.first, chunk.last] {
        let own = read_entries(source, first, chunk.last, COMPARED_BYTES_MAX)?;
        if own.last().is_some_and(|entry| entry.index.0 == chunk.last) {
            let mut pairs = own.iter().rev().zip(entries.iter().rev());
            return Ok(pairs.all(|(own, other)| own.term.0 == other.term && own.record == other.record));
        }
    }
    Ok(false)
}

/// Returns the length of the object.
fn put(bucket: &Bucket, name: &str, body: &impl Message) -> anyhow::Result<u64> {
    let object = objects::encode(name, body);
    let bytes = object.len() as u64;
    bucket.put(name, object).map(|()| bytes)
}

fn read_entries(source: &impl Source, from: u64, upto: u64, bytes_max: usize) -> anyhow::Result<Vec<Entry>> {
    let read = Read::Entries { from: Index(from), upto: Index(upto), bytes_max };
    match source.on_disk(move |disk| disk.read(&read))? {
        Some(Found::Entries { entries, .. }) => Ok(entries),
        _ => Ok(Vec::new()),
    }
}

fn rows_index(source: &impl Source) -> anyhow::Result<u64> {
    source.on_disk(|disk| Ok(disk.rows_index().0))
}

fn end_rows(source: &impl Source) -> anyhow::Result<()> {
    source.on_disk(|disk| disk.read(&Read::EndRows { token: ROWS_TOKEN }).map(drop))
}

fn hold(source: &impl Source, from: Option<u64>) -> anyhow::Result<()> {
    source.on_disk(move |disk| {
        disk.hold(from.map(|from| (Index(from), HELD_BYTES_MAX)));
        Ok(())
    })
}

/// Logs count the tokens of their own readers from 0.
const ROWS_TOKEN: u64 = u64::MAX;
/// How much of the log the disk keeps only because it is not uploaded.
const HELD_BYTES_MAX: u64 = 1 << 30;
const COMPARED_BYTES_MAX: usize = 4 << 20;
const REPLAY_OBJECTS_MIN: u64 = 16;
const SNAPSHOT_EVERY_MS: u64 = 86_400_000;
const SNAPSHOT_RETRY_MS: u64 = 600_000;
const CHECK_EVERY_MS: u64 = 3_600_000;
const TIMES_AHEAD_MAX: u32 = 3;
