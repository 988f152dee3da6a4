//! The threads that upload backups: one for each log that this server leads.
//!
//! After each iteration (turn), the event loop records each log's commit index. An upload thread reads
//! entries from the disk only when the object store is ready for them, so nothing is buffered in memory and
//! the loop never waits for the store.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, after, bounded, select};
use log::{info, warn};
use ovid_agent::log_throttle;
use ovid_agent::sorted::SortedMap;
use ovid_store::{LogStore, StoreError};

use super::disk::{Disk, DiskAccess};
use crate::backup::{
    Bucket, CommitTimes, DestinationChanged, LogType, Moment, Position, Source, Upload, UploadSettings, share,
};
use crate::config::{Backup, BackupDestination};
use crate::server::{BackedUp, BackupStatus, LogId, LogIndexes, Server};

/// Opens a log's backup with credentials from the environment. Sends no request.
pub fn open_backup(backup: &Backup) -> anyhow::Result<Bucket> {
    Bucket::open(&backup.to, &backup.log(), |name| std::env::var(name).ok())
}

/// Fails if the environment lacks settings that this backup needs. An unreachable store or folder is not an
/// error here, because it may come back.
pub fn check_backup(backup: &Backup) -> anyhow::Result<()> {
    if matches!(backup.to, BackupDestination::S3 { .. }) { open_backup(backup).map(drop) } else { Ok(()) }
}

/// The event loop's side of all backups. Dropping it waits briefly for the last entries to be uploaded.
#[derive(Debug, Default)]
pub(super) struct Backups {
    logs: SortedMap<LogId, Watched>,
}

#[derive(Debug, Default)]
struct Watched {
    shared: Arc<Mutex<Shared>>,
    thread: Option<UploadThread>,
    /// Whether `Server::visit_backups` visited this log in the current turn.
    is_listed: bool,
    /// The destination that this member has looked at as a follower.
    noted: Option<BackupDestination>,
}

#[derive(Debug, Default)]
struct Shared {
    position: Position,
    /// The commit index, which may be ahead of the last entry on this server's disk.
    committed: u64,
    /// Followers record commit times too, because a follower that becomes leader uploads whatever the
    /// previous leader did not.
    times: CommitTimes,
    /// The time at which the upload thread started. As long as the backup's last entry is unknown, lag is
    /// measured from this time.
    started: Moment,
    /// When the upload's current step began, unless it pauses.
    step_began: Option<Moment>,
    status: BackupStatus,
}

#[derive(Debug)]
struct UploadThread {
    of: BackedUp,
    term: u64,
    /// Sending a message makes the thread upload the remaining entries and exit. Dropping the sender makes it
    /// exit after its current step.
    finish: Option<Sender<()>>,
    /// Disconnects when the thread has exited.
    ended: Receiver<()>,
}

impl Backups {
    /// The maximum poll timeout. It is short during backups, because the upload threads get the current time
    /// only from the event loop's turns.
    pub(super) fn sleep_max(&self) -> Duration {
        if self.logs.is_empty() { Duration::MAX } else { Duration::from_millis(100) }
    }

    /// Records the commits of the turn that began at `now`. If a commit causes a commit in another log, the
    /// second one happens in a later turn, so the timestamps preserve causal order.
    pub(super) fn watch(&mut self, server: &mut Server, disk: &Disk, now: Moment) {
        server.visit_backups(|log, indexes| {
            self.logs.entry(log.log).or_default().watch(log, indexes, disk, now)
        });
        self.logs.retain(|_, watched| std::mem::take(&mut watched.is_listed) || !watched.end_thread());
    }
}

impl Drop for Backups {
    fn drop(&mut self) {
        let threads = || self.logs.values().filter_map(|watched| Some((watched, watched.thread.as_ref()?)));
        for finish in threads().filter_map(|(_, thread)| thread.finish.as_ref()) {
            let _ = finish.try_send(());
        }
        let (too_late, mut is_late) = (after(SHUTDOWN_TIMEOUT), false);
        for (watched, thread) in threads().filter(|(_, thread)| thread.finish.is_some()) {
            is_late = is_late || select! { recv(thread.ended) -> _ => false, recv(too_late) -> _ => true };
            let entries = lock(&watched.shared).status().lag_entries;
            if entries > 0 {
                warn!(
                    "backup: stopping before all entries are uploaded log={} entries={entries}",
                    thread.of.backup.log()
                );
            }
        }
    }
}

impl Watched {
    fn watch(
        &mut self,
        log: &BackedUp,
        indexes: LogIndexes,
        disk: &Disk,
        now: Moment,
    ) -> Option<BackupStatus> {
        self.is_listed = true;
        let is_current = |thread: &UploadThread| {
            thread.finish.is_some() && Some(thread.term) == indexes.leads && thread.of == *log
        };
        // Only one upload thread per log may run at a time, because the log has only one snapshot reader for
        // backups, and only one marker that protects entries from compaction until they are uploaded.
        let may_start = !self.thread.as_ref().is_some_and(is_current) && self.end_thread();
        if may_start && indexes.leads.is_none() && indexes.committed > 0 {
            self.note_destination(log, disk);
        }
        let mut shared = lock(&self.shared);
        shared.times.note(indexes.committed, now);
        let term = indexes.leads?;
        shared.committed = indexes.committed;
        shared.position = Position { now, committed: indexes.committed.min(indexes.stored) };
        if may_start {
            let ((finish, finished), (alive, ended)) = (bounded(1), bounded(0));
            let uploader =
                Uploader { of: log.clone(), shared: Arc::clone(&self.shared), disk: disk.access(log.log) };
            let started = thread::Builder::new().name("backup".into()).spawn(move || {
                uploader.run(indexes.last, &finished);
                drop::<Sender<()>>(alive);
            });
            (shared.status.entry, shared.started) = (None, now);
            shared.status.trouble =
                started.as_ref().err().map(|error| format!("cannot start a thread: {error}"));
            self.thread =
                started.ok().map(|_| UploadThread { of: log.clone(), term, finish: Some(finish), ended });
        }
        Some(shared.status())
    }

    /// Lets a follower see the destination once, so that it notices an unmounted share when it comes to lead.
    /// Only a leader reports errors.
    fn note_destination(&mut self, log: &BackedUp, disk: &Disk) {
        let BackupDestination::Folder(to) = &log.backup.to else { return };
        if self.noted.as_ref() != Some(&log.backup.to) {
            self.noted = Some(log.backup.to.clone());
            let (to, name, disk) = (to.clone(), log.backup.log(), disk.access(log.log));
            let _ = thread::Builder::new().name("backup".into()).spawn(move || {
                disk.run(|store| Ok(store.path().to_owned())).map(|folder| share::check(&to, &name, &folder))
            });
        }
    }

    /// Tells the thread to exit. Returns whether it has exited.
    fn end_thread(&mut self) -> bool {
        self.thread.take_if(|thread| {
            thread.finish = None;
            thread.ended.try_recv() == Err(TryRecvError::Disconnected)
        });
        self.thread.is_none()
    }
}

impl Shared {
    fn begin_step(&mut self) {
        self.step_began = Some(self.position.now);
    }

    fn status(&self) -> BackupStatus {
        let (now, entry) = (self.position.now, self.status.entry.unwrap_or(0));
        let oldest = if self.status.entry.is_some() { self.times.of(entry + 1) } else { Some(self.started) };
        let lag_ms = oldest.map_or(0, |at| now.since(at));
        let lag_entries = self.committed.saturating_sub(entry);
        let mut status = BackupStatus { lag_entries, lag_ms, ..self.status.clone() };
        if self.step_began.is_some_and(|began| now.since(began) >= STEP_MS_MAX) {
            status.trouble.get_or_insert_with(|| "the destination does not respond".to_owned());
        }
        status
    }
}

/// The upload thread's side of a backup.
struct Uploader {
    of: BackedUp,
    shared: Arc<Mutex<Shared>>,
    disk: DiskAccess,
}

impl Uploader {
    fn run(&self, last: u64, finish: &Receiver<()>) {
        let (mut upload, mut bucket, mut failures, mut is_finishing) = (None, None, 0, false);
        loop {
            lock(&self.shared).begin_step();
            let step = std::panic::AssertUnwindSafe(|| self.step(&mut upload, &mut bucket, last));
            // Catch panics: if the thread died silently, the status would still look healthy.
            let result =
                std::panic::catch_unwind(step).unwrap_or_else(|_| Err(anyhow!("the upload has panicked")));
            let restorable = upload.as_ref().and_then(Upload::restorable);
            self.report(restorable, result.as_ref().err(), &mut failures);
            let pause = match result {
                Ok(true) => Duration::ZERO,
                Err(error) if is_finishing && error.is::<DestinationChanged>() => FIRST_COMMIT_POLL,
                _ if is_finishing => break,
                Ok(false) if restorable.is_none() => FIRST_COMMIT_POLL,
                Ok(false) => self.of.backup.every,
                Err(_) => Duration::from_secs(failures).min(BACKOFF_MAX),
            };
            match finish.recv_timeout(pause) {
                Ok(()) => is_finishing = true,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        // Let the disk delete what it retained for the upload. This fails only if the log is closed, and a
        // closed log retains nothing.
        let _ = Upload::release(self);
    }

    /// After an error, the bucket is opened again, because its path may lead to another folder by now.
    fn step(
        &self,
        upload: &mut Option<Upload>,
        bucket: &mut Option<Bucket>,
        last: u64,
    ) -> anyhow::Result<bool> {
        let upload = match upload {
            Some(upload) => upload,
            None => upload.insert(self.new_upload(last)?),
        };
        let opened = bucket.take().map_or_else(|| self.open(), Ok)?;
        let has_more = upload.step(&opened, self)?;
        *bucket = Some(opened);
        Ok(has_more)
    }

    fn open(&self) -> anyhow::Result<Bucket> {
        let backup = &self.of.backup;
        if let BackupDestination::Folder(to) = &backup.to {
            share::prepare(to, &backup.log(), &self.on_disk(|store| Ok(store.path().to_owned()))?)?;
        }
        open_backup(backup)
    }

    fn new_upload(&self, last: u64) -> anyhow::Result<Upload> {
        let BackedUp { backup, kind, is_replicated, is_shard, .. } = &self.of;
        let settings = UploadSettings {
            log: backup.log(),
            log_type: LogType { agent: kind.clone(), is_replicated: *is_replicated },
            keep_ms: backup.keep.as_secs() * 1000,
            // A sharded service is restored to the latest time that the backups of all its shards cover. So
            // even an idle shard must keep updating its `head` object, which says how recent its backup is.
            head_every_ms: if *is_shard { 1 } else { 60_000 },
            object_bytes: OBJECT_BYTES,
        };
        let seed = ring::rand::generate(&ring::rand::SystemRandom::new());
        let seed =
            u64::from_le_bytes(seed.map_err(|_| anyhow!("the system provides no random bytes"))?.expose());
        Ok(Upload::new(settings, last, seed))
    }

    /// Updates the status and logs errors. `failures` counts consecutive failures.
    fn report(&self, restorable: Option<u64>, error: Option<&anyhow::Error>, failures: &mut u64) {
        let (log, to) = (self.of.backup.log(), &self.of.backup.to);
        match error {
            Some(error) if log_throttle::should_log(failures) => {
                warn!("backup: cannot upload log={log} to={to} why=\"{error:#}\" so_far={failures}");
            }
            None if std::mem::take(failures) > 0 => info!("backup: uploads have resumed log={log}"),
            _ => {}
        }
        let mut shared = lock(&self.shared);
        shared.step_began = None;
        shared.status.trouble = error.map(|error| format!("{error:#}"));
        shared.status.failures += u64::from(error.is_some());
        if let Some(entry) = restorable {
            shared.status.entry = Some(entry);
            shared.times.forget_before(entry);
        } else if error.is_some_and(anyhow::Error::is::<DestinationChanged>)
            && shared.status.entry.take().is_some()
        {
            shared.started = shared.position.now;
        }
    }
}

impl Source for Uploader {
    fn position(&self) -> Position {
        lock(&self.shared).position
    }

    fn time_of(&self, index: u64) -> Option<Moment> {
        lock(&self.shared).times.of(index)
    }

    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LogStore) -> Result<T, StoreError> + Send + 'static,
    ) -> anyhow::Result<T> {
        self.disk.run(work).ok_or_else(|| anyhow!("the log is closed, or its disk has failed"))
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

const OBJECT_BYTES: usize = 4 << 20;
/// The polling interval while a new leader waits for its first commit.
const FIRST_COMMIT_POLL: Duration = Duration::from_millis(50);
/// A share that hangs never returns an error. A step writes only a few objects.
const STEP_MS_MAX: u64 = 30_000;
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// How long the final uploads may take at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_that_hangs_counts_as_failing() {
        let mut shared = Shared::default();
        shared.begin_step();
        let is_failing = [STEP_MS_MAX - 1, STEP_MS_MAX].map(|ms| {
            shared.position.now = Moment(ms);
            shared.status().trouble.is_some()
        });
        assert_eq!(is_failing, [false, true]);
    }
}
