//! Uploads a log to its backup for as long as this server is the log's leader. Each step uploads a few
//! objects, and a failed step can be retried.
//!
//! The `backup` module describes the layout: histories, chunks of entries, snapshots of rows, and the head.

use anyhow::{Context, bail, ensure};
use log::{info, warn};
use ovid_agent::rng::Rng;
use ovid_agent::{Entry, Found, Index, Read};
use ovid_log::raft;
use ovid_store::{LogStore, StoreError};

use super::destination::{DestinationChanged, Witnesses};
use super::history::{Chunk, HistoryId, Snapshot};
use super::objects::{self, Entries, Head, Manifest, Rows, TimedEntry};
use super::{Bucket, History, LogType, Moment, retention};

/// The running log that is being backed up.
pub(crate) trait Source {
    fn position(&self) -> Position;

    /// The commit time of an entry, or `None` if it is not committed.
    fn time_of(&self, index: u64) -> Option<Moment>;

    /// Runs `work` on the log's storage, serialized with the log's own writes.
    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LogStore) -> Result<T, StoreError> + Send + 'static,
    ) -> anyhow::Result<T>;
}

/// The commit index of a log at a given time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    pub(crate) now: Moment,
    /// The last entry that is committed and on this server's disk.
    pub(crate) committed: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct UploadSettings {
    /// The log's name, for diagnostic messages.
    pub(crate) log: String,
    pub(crate) log_type: LogType,
    pub(crate) keep_ms: u64,
    /// The interval between updates of the `head` object while the log is idle.
    pub(crate) head_every_ms: u64,
    /// The target object size. An object exceeds it only if a single record or row does.
    pub(crate) object_bytes: usize,
}

/// The upload of one log.
#[derive(Debug)]
pub(crate) struct Upload {
    settings: UploadSettings,
    rng: Rng,
    /// The index of the log's last entry when this server became leader. A new history becomes restorable
    /// only once it includes that entry, because until then an older history may be more complete.
    inherited: u64,
    current: Option<CurrentHistory>,
    snapshot_upload: Option<SnapshotUpload>,
    /// If the last snapshot upload was abandoned: the names of its parts, and when it was abandoned.
    abandoned: Option<(Vec<String>, Moment)>,
    /// The number of consecutive checks that found the backup ahead of the log.
    times_ahead: u32,
    witnesses: Witnesses,
    /// Whether this server had backed up the log before this upload began, if known.
    had_backup: Option<bool>,
}

/// The history that is being written.
#[derive(Clone, Copy, Debug)]
struct CurrentHistory {
    id: HistoryId,
    uploaded: u64,
    /// The newest snapshot and its size in bytes.
    snapshot: Option<(Snapshot, u64)>,
    /// The cost, in bytes, of replaying the entries after that snapshot.
    replay_bytes: u64,
    head: Head,
    /// The time at which the history was last compared with the log.
    checked: Moment,
}

/// A snapshot that is being uploaded.
#[derive(Debug)]
struct SnapshotUpload {
    snapshot: Snapshot,
    manifest: Manifest,
    bytes: u64,
    has_all_parts: bool,
}

impl Upload {
    /// `inherited` is the current last index of the log. `seed` must be different for each upload.
    pub(crate) fn new(settings: UploadSettings, inherited: u64, seed: u64) -> Self {
        Self {
            settings,
            rng: Rng::new(seed),
            inherited,
            current: None,
            snapshot_upload: None,
            abandoned: None,
            times_ahead: 0,
            witnesses: Witnesses::default(),
            had_backup: None,
        }
    }

    /// The index of the last restorable entry, if known.
    pub(crate) fn restorable(&self) -> Option<u64> {
        self.current.filter(|current| current.snapshot.is_some()).map(|current| current.uploaded)
    }

    /// Uploads the next few objects. Returns whether more data is pending.
    pub(crate) fn step(&mut self, bucket: &Bucket, source: &impl Source) -> anyhow::Result<bool> {
        let position = source.position();
        if position.committed < self.inherited {
            return Ok(false);
        }
        self.check_destination(bucket, source, position)?;
        let is_fresh = |current: &CurrentHistory| position.now.0.abs_diff(current.checked.0) < CHECK_EVERY_MS;
        let mut current = match self.current {
            Some(current) if is_fresh(&current) || self.snapshot_upload.is_some() => current,
            Some(_) => self.resume(bucket, source, position)?,
            None => {
                hold(source, Some(0))?;
                self.resume(bucket, source, position)?
            }
        };
        let result = self.advance(&mut current, bucket, source, position);
        self.current = Some(current);
        if result.is_err()
            && let Some(SnapshotUpload { snapshot, .. }) =
                self.snapshot_upload.take_if(|snapshot_upload| !snapshot_upload.has_all_parts)
        {
            let parts = (0..snapshot.parts).map(|part| current.id.part(snapshot.key(), part));
            let parts: Vec<String> = parts.collect();
            self.witnesses.replace(&parts, current.snapshot.map(|(older, _)| current.id.snapshot(&older)));
            self.abandoned = Some((parts, position.now));
            // Close the reader: the rows file keeps growing while an old version of it is being read.
            end_rows(source)?;
        }
        result
    }

    /// Allows the disk to delete the data that it retained for this upload.
    pub(crate) fn release(source: &impl Source) -> anyhow::Result<()> {
        hold(source, None)?;
        end_rows(source)
    }

    /// Forgets the current history if the destination has changed. Requests to S3 cost money, so while the
    /// log is idle, a bucket is checked only as often as the head is written.
    fn check_destination(
        &mut self,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<()> {
        let Some(current) = self.current else { return Ok(()) };
        let is_idle = current.uploaded >= position.committed && self.snapshot_upload.is_none();
        let is_recent = position.now.0.abs_diff(self.witnesses.checked.0) < self.settings.head_every_ms;
        if is_idle && is_recent && !bucket.is_folder() {
            return Ok(());
        }
        let checked = self.witnesses.check(bucket, position.now);
        if checked.as_ref().is_err_and(anyhow::Error::is::<DestinationChanged>) {
            (self.current, self.snapshot_upload, self.abandoned) = (None, None, None);
            self.inherited = position.committed;
            end_rows(source)?;
        }
        checked
    }

    /// Selects the history to write to, and deletes expired objects.
    fn resume(
        &mut self,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<CurrentHistory> {
        let fresh = self.rng.number();
        // A replicated log takes its identity from its Raft state. For such a log, the identity stored here
        // only records that a backup has run before.
        let stored = source.on_disk(move |disk| Ok(disk.backup_identity(fresh)))?;
        let had_backup = *self.had_backup.get_or_insert(stored.as_ref().is_ok_and(|stored| *stored != fresh));
        let identity = if self.settings.log_type.is_replicated {
            raft::log_number(&source.on_disk(|disk| Ok(disk.state()))?)?
        } else {
            stored?
        };
        self.witnesses.reset([]);
        let begin = |upload: &Self, why| upload.begin(bucket, identity, position.now, why);
        let Some(id) = HistoryId::all(bucket)?.into_iter().rfind(|id| id.identity == identity) else {
            let why = "this log's earlier backup is missing; if it is on a network share, check that the share \
                       is mounted";
            return begin(self, had_backup.then_some(why));
        };
        let history = History::list(bucket, id, true)?;
        let uploaded = history.last();
        if uploaded > position.committed {
            // The backup is ahead of this server's log, perhaps because this leader has been deposed. Fail
            // the first few times, which gives a deposed leader time to step down before it would start a
            // history from its stale log.
            self.times_ahead += 1;
            ensure!(self.times_ahead > TIMES_AHEAD_MAX, "the backup has more entries than this server");
            return begin(self, Some("the log has gone back to an earlier state"));
        }
        self.times_ahead = 0;
        let is_complete = |snapshot: &&Snapshot| {
            history.has_parts(snapshot) && history.last_contiguous(snapshot.index) == uploaded
        };
        let Some(snapshot) = history.snapshots.last().filter(is_complete) else {
            return begin(self, Some("the previous history is incomplete"));
        };
        if !tail_matches(&history, bucket, source)? {
            return begin(self, Some("the log does not match the end of the previous history"));
        }
        let from = Moment(position.now.0.saturating_sub(self.settings.keep_ms));
        // A failed deletion is only a warning, so that credentials without permission to delete can still
        // upload.
        if let Err(error) = retention::expire(bucket, &history, from) {
            warn!("backup: cannot delete expired objects log={} why=\"{error:#}\"", self.settings.log);
        }
        hold(source, Some(uploaded))?;
        let last_chunk = history.chunks_after(snapshot.index).last().map(|chunk| id.chunk(chunk));
        self.witnesses.reset([id.snapshot(snapshot)].into_iter().chain(last_chunk));
        Ok(CurrentHistory {
            id,
            uploaded,
            snapshot: Some((*snapshot, history.parts_of(snapshot).iter().map(|part| part.bytes).sum())),
            replay_bytes: history.chunks_after(snapshot.index).map(|chunk| self.cost(chunk.bytes)).sum(),
            head: Head::default(),
            checked: position.now,
        })
    }

    /// Starts a new history. `why` says why the previous history of this log cannot be continued.
    fn begin(
        &self,
        bucket: &Bucket,
        identity: u64,
        now: Moment,
        why: Option<&str>,
    ) -> anyhow::Result<CurrentHistory> {
        let number = HistoryId::all(bucket)?.last().map_or(1, |last| last.number.saturating_add(1));
        let (id, log) = (HistoryId { number, identity }, &self.settings.log);
        match why {
            Some(why) => warn!("backup: starting a new history log={log} history={id} why=\"{why}\""),
            None => info!("backup: starting a history log={log} history={id}"),
        }
        Ok(CurrentHistory {
            id,
            uploaded: 0,
            snapshot: None,
            replay_bytes: 0,
            head: Head::default(),
            checked: now,
        })
    }

    /// Alternates between rows and entries, so that a large snapshot does not delay new entries.
    fn advance(
        &mut self,
        current: &mut CurrentHistory,
        bucket: &Bucket,
        source: &impl Source,
        position: Position,
    ) -> anyhow::Result<bool> {
        let wants_rows = match &self.snapshot_upload {
            Some(snapshot_upload) => !snapshot_upload.has_all_parts,
            None => self.is_snapshot_due(current, source, position.now)?,
        };
        // If the rows cannot be read, keep uploading entries, provided that an earlier snapshot exists.
        let rows = if wants_rows { self.upload_rows(current, bucket, source) } else { Ok(()) };
        if rows.is_err() && current.snapshot.is_none() {
            return rows.map(|()| false);
        }
        let has_gap = current.uploaded < position.committed
            && !self.upload_entries(current, bucket, source, position)?;
        self.write_head(current, bucket, source, position.now)?;
        rows?;
        self.finish_snapshot(current, bucket)?;
        let has_more_rows =
            self.snapshot_upload.as_ref().is_some_and(|snapshot_upload| !snapshot_upload.has_all_parts);
        // `has_gap` means that the disk no longer has the next entry, so a new history is needed. Finish the
        // current snapshot first. Otherwise an object store that cannot keep up with the log would never
        // receive a complete snapshot.
        if has_gap && !has_more_rows {
            let next = current.uploaded + 1;
            ensure!(rows_index(source)? >= next, "entry {next} is damaged on the disk of this server");
            let why = "the log was compacted before it was uploaded";
            *current = self.begin(bucket, current.id.identity, position.now, Some(why))?;
            self.snapshot_upload = None;
        }
        Ok(has_more_rows || current.uploaded < position.committed)
    }

    /// A snapshot is due daily, and whenever replaying the entries since the last snapshot would take longer
    /// than restoring a new one.
    fn is_snapshot_due(
        &self,
        current: &CurrentHistory,
        source: &impl Source,
        now: Moment,
    ) -> anyhow::Result<bool> {
        let Some((last, bytes)) = current.snapshot else { return Ok(true) };
        let is_due = current.replay_bytes
            >= bytes.max(REPLAY_OBJECTS_MIN * self.settings.object_bytes as u64)
            || now.since(last.at) >= SNAPSHOT_EVERY_MS;
        let has_just_failed =
            self.abandoned.as_ref().is_some_and(|(_, at)| now.since(*at) < SNAPSHOT_RETRY_MS);
        Ok(is_due && !has_just_failed && rows_index(source)? > last.index)
    }

    /// The cost of reading a chunk, in bytes, including a fixed overhead per request.
    fn cost(&self, bytes: u64) -> u64 {
        bytes + self.settings.object_bytes as u64 / 256
    }

    fn upload_rows(
        &mut self,
        current: &mut CurrentHistory,
        bucket: &Bucket,
        source: &impl Source,
    ) -> anyhow::Result<()> {
        if let Some((parts, _)) = self.abandoned.take() {
            // Delete the parts of the abandoned snapshot, so that an upload that keeps failing at a damaged
            // row does not fill the store. If this deletion fails, the parts expire later.
            let _ = bucket.delete(parts);
        }
        let part = self.snapshot_upload.as_ref().map_or(0, |snapshot_upload| snapshot_upload.snapshot.parts);
        let bytes_max = self.settings.object_bytes;
        let found = source.on_disk(move |disk| Ok(disk.rows_for_backup(ROWS_TOKEN, part, bytes_max)))??;
        let Some(Found::Rows { applied, rows, last, .. }) = found else {
            bail!("the snapshot reader was closed")
        };
        let index = applied.index.0;
        let snapshot_upload = self.snapshot_upload.get_or_insert_with(|| {
            let at = source.time_of(index.max(self.inherited)).unwrap_or_else(|| source.position().now);
            let log_type = self.settings.log_type.clone();
            SnapshotUpload {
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
        let name = current.id.part(snapshot_upload.snapshot.key(), part);
        snapshot_upload.bytes += self.witnesses.put(bucket, name, &Rows { keys, values })?;
        (snapshot_upload.snapshot.parts, snapshot_upload.has_all_parts) = (part + 1, last);
        Ok(())
    }

    fn finish_snapshot(&mut self, current: &mut CurrentHistory, bucket: &Bucket) -> anyhow::Result<()> {
        if let Some(SnapshotUpload { snapshot, manifest, bytes, has_all_parts: true }) = &self.snapshot_upload
            && current.uploaded >= snapshot.index.max(self.inherited)
        {
            self.witnesses.put(bucket, current.id.snapshot(snapshot), manifest)?;
            info!("backup: uploaded rows log={} entry={} bytes={bytes}", self.settings.log, snapshot.index);
            (current.snapshot, current.replay_bytes) = (Some((*snapshot, *bytes)), 0);
            self.snapshot_upload = None;
        }
        Ok(())
    }

    /// Uploads one chunk. Returns `false` if the disk no longer has the next entry.
    fn upload_entries(
        &mut self,
        current: &mut CurrentHistory,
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
        let bytes = self.witnesses.put(bucket, current.id.chunk(&chunk), &Entries { entries })?;
        current.replay_bytes += self.cost(bytes);
        current.uploaded = chunk.last;
        // Retain the last uploaded entry, to compare it with the backup later.
        hold(source, Some(chunk.last))?;
        Ok(true)
    }

    fn write_head(
        &self,
        current: &mut CurrentHistory,
        bucket: &Bucket,
        source: &impl Source,
        now: Moment,
    ) -> anyhow::Result<()> {
        let next = source.time_of(current.uploaded + 1).unwrap_or(now);
        let head = Head { index: current.uploaded, unix_ms: next.0.saturating_sub(1) };
        let is_old = head.unix_ms.abs_diff(current.head.unix_ms) >= self.settings.head_every_ms;
        if head.index != current.head.index || is_old {
            let name = current.id.head();
            bucket.put(&name, objects::encode(&name, &head))?;
            current.head = head;
        }
        Ok(())
    }
}

/// Whether the last entries of the history match the log. Comparing identities is not enough: a data folder
/// that was replaced by an older copy keeps the log's identity, but may have diverged since.
fn tail_matches(history: &History, bucket: &Bucket, source: &impl Source) -> anyhow::Result<bool> {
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

/// The token that identifies the upload's snapshot reader. It cannot collide with the tokens of the log's own
/// readers, which count up from 0.
const ROWS_TOKEN: u64 = u64::MAX;
/// The maximum number of log bytes that the disk retains only because they are not uploaded yet.
const HELD_BYTES_MAX: u64 = 1 << 30;
const COMPARED_BYTES_MAX: usize = 4 << 20;
const REPLAY_OBJECTS_MIN: u64 = 16;
const SNAPSHOT_EVERY_MS: u64 = 86_400_000;
const SNAPSHOT_RETRY_MS: u64 = 600_000;
const CHECK_EVERY_MS: u64 = 3_600_000;
const TIMES_AHEAD_MAX: u32 = 3;
