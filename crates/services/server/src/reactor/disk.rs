//! The disk threads, which read and write the agents' logs. Up to a limit, each log has its own thread, so
//! that one shard does not wait for another shard's sync. The kernel merges the cache flushes of concurrent
//! syncs. Rows are committed in the background ([`LogStore::submit`]). This is safe because every log can
//! rebuild its rows from its entries after a crash.
//!
//! The requests from one iteration of the event loop are sent to each thread as one batch, through a bounded
//! channel. The loop never blocks on a channel, so a thread that is waiting to deliver a response cannot
//! deadlock with it. A folder is always served by the same thread, which ensures that a log is closed before
//! the next log opens the same folder.

mod logs;
mod pulse;
mod space;

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use crossbeam_channel::{Receiver, Select, Sender, TrySendError, bounded};
use log::warn;
use mio::Waker;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{DiskSpace, Found, Lsn, Read, Recovered, Write};
use ovid_store::{LogStore, StoreError};

use self::logs::Logs;
use self::pulse::Pulse;
use crate::server::LogId;

/// The capacity of a thread's request channel, in batches.
const CHANNEL_BATCHES: usize = 64;
/// The capacity of the response channel.
const CHANNEL_RESPONSES: usize = 4096;
/// The maximum number of disk threads. If there are more logs than this, they share threads.
const THREADS_MAX: usize = 8;

/// A request to the thread of a log.
#[derive(Debug)]
pub(super) enum Request {
    /// Opens a log's folder. If an older version of ovid left a single-file log at `former`, imports it. The
    /// response is `Opened`. Exactly the unreplicated logs have a `former`.
    Open { log: LogId, path: PathBuf, former: Option<PathBuf> },
    /// Writes to a log. Writes are numbered from 1 each time the log is opened.
    Write { log: LogId, write: Write },
    /// Reads from a log, after all earlier writes.
    Read { log: LogId, read: Read },
    /// Closes a log. Has no response.
    Close(LogId),
    /// Closes a log and deletes its folder. Has no response.
    Delete(LogId),
    /// Runs a job on behalf of another thread. The event loop gets a response only if the log fails.
    Run { log: LogId, job: Job },
}

pub(super) struct Job(Box<Work>);

type Work = dyn FnOnce(&mut LogStore) -> Result<(), StoreError> + Send;

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// Gives another thread access to a log, without keeping the disk thread alive.
#[derive(Debug)]
pub(super) struct DiskAccess(LogId, Weak<Sender<Vec<Request>>>);

impl DiskAccess {
    /// Runs `work` on the disk thread and waits for the result. Returns `None` if the log is closed or has
    /// failed.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LogStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Option<T> {
        let (response, result) = bounded(1);
        let job = Job(Box::new(move |store| work(store).map(|done| drop(response.send(done)))));
        self.1.upgrade()?.send(vec![Request::Run { log: self.0, job }]).ok()?;
        result.recv().ok()
    }
}

/// A response from a disk thread.
#[derive(Debug)]
pub(super) enum Response {
    Opened {
        log: LogId,
        recovered: Recovered,
    },
    Stored {
        log: LogId,
        upto: Lsn,
    },
    Found {
        log: LogId,
        found: Found,
    },
    Space {
        log: LogId,
        space: DiskSpace,
    },
    /// The file that lists the losses with which an unreplicated log continues, or `None` once the operator
    /// has deleted it.
    Loss {
        log: LogId,
        notice: Option<PathBuf>,
    },
    /// The log has failed or its loss has been accepted, and it is time to open it again.
    MayReopen {
        log: LogId,
    },
    /// The log could not be opened, or accepts no more writes.
    Failed {
        log: LogId,
        why: String,
    },
}

/// The event loop's ends of the channels.
#[derive(Debug)]
pub(super) struct Disk {
    threads: Vec<DiskThread>,
    /// The index into `threads` for each folder that was ever opened, and for each open log.
    by_folder: SortedMap<PathBuf, usize>,
    by_log: SortedMap<LogId, usize>,
    responses: Receiver<Response>,
    /// Cloned for each new thread. `None` during shutdown.
    response_sender: Option<Sender<Response>>,
    waker: Arc<Waker>,
}

#[derive(Debug)]
struct DiskThread {
    requests: Arc<Sender<Vec<Request>>>,
    /// Requests not yet sent to the thread. The agents limit how many requests they have pending, so this
    /// list is bounded.
    backlog: Vec<Request>,
    pulse: Arc<Pulse>,
    handle: JoinHandle<()>,
}

impl Disk {
    pub(super) fn start(waker: Arc<Waker>) -> io::Result<Self> {
        let (sender, responses) = bounded(CHANNEL_RESPONSES);
        let threads = vec![DiskThread::start(sender.clone(), Arc::clone(&waker))?];
        let (by_folder, by_log) = (SortedMap::new(), SortedMap::new());
        Ok(Self { threads, by_folder, by_log, responses, response_sender: Some(sender), waker })
    }

    pub(super) fn access(&self, log: LogId) -> DiskAccess {
        let requests = self.by_log.get(&log).map(|index| Arc::downgrade(&self.threads[*index].requests));
        DiskAccess(log, requests.unwrap_or_default())
    }

    /// Queues a request until the next [`Self::flush`]. Requests for the same folder are executed in order.
    pub(super) fn submit(&mut self, request: Request) {
        let index = match &request {
            Request::Open { log, path, .. } => {
                let index = self.by_folder.get(path).copied().unwrap_or_else(|| self.thread_for_new_folder());
                self.by_folder.insert(path.clone(), index);
                self.by_log.insert(*log, index);
                Some(index)
            }
            Request::Close(log) | Request::Delete(log) => self.by_log.remove(log),
            Request::Write { log, .. } | Request::Read { log, .. } | Request::Run { log, .. } => {
                self.by_log.get(log).copied()
            }
        };
        if let Some(index) = index {
            self.threads[index].backlog.push(request);
        }
    }

    /// Sends each thread its requests as one batch, so that they share one sync. If a thread's channel is
    /// full, its batch waits for the next call to `flush`, which follows as soon as the thread's next
    /// response wakes the event loop.
    pub(super) fn flush(&mut self) {
        for thread in self.threads.iter_mut().filter(|thread| !thread.backlog.is_empty()) {
            match thread.requests.try_send(std::mem::take(&mut thread.backlog)) {
                Err(TrySendError::Full(batch)) => thread.backlog = batch,
                // A thread exits only at shutdown, or after a panic that has already been reported.
                Ok(()) | Err(TrySendError::Disconnected(_)) => {}
            }
        }
    }

    /// Returns the next response without blocking.
    pub(super) fn next_response(&mut self) -> Option<Response> {
        self.responses.try_recv().ok()
    }

    /// The logs whose thread has been waiting for the disk for seconds.
    pub(super) fn hanging_logs(&self) -> Vec<LogId> {
        let hangs: Vec<bool> = self.threads.iter().map(|thread| thread.pulse.hangs()).collect();
        self.by_log.iter().filter(|(_, index)| hangs[**index]).map(|(log, _)| *log).collect()
    }

    fn thread_for_new_folder(&mut self) -> usize {
        let index = self.by_folder.len() % THREADS_MAX;
        if let Some(responses) = self.response_sender.clone().filter(|_| index == self.threads.len()) {
            match DiskThread::start(responses, Arc::clone(&self.waker)) {
                Ok(thread) => self.threads.push(thread),
                Err(error) => warn!("disk: logs share a thread why=\"{error}\""),
            }
        }
        index % self.threads.len()
    }
}

impl Drop for Disk {
    /// Completes all pending requests on graceful shutdown.
    fn drop(&mut self) {
        let threads = std::mem::take(&mut self.threads).into_iter();
        let handles: Vec<JoinHandle<()>> = threads.map(|thread| thread.finish(&self.responses)).collect();
        self.response_sender = None;
        while self.responses.recv().is_ok() {}
        for handle in handles {
            let _ = handle.join();
        }
    }
}

impl DiskThread {
    fn start(responses: Sender<Response>, waker: Arc<Waker>) -> io::Result<Self> {
        let (requests, receiver) = bounded(CHANNEL_BATCHES);
        let thread = thread::Builder::new().name("disk".into());
        let pulse = Arc::new(Pulse::default());
        let own = Arc::clone(&pulse);
        let handle = thread.spawn(move || Logs::default().serve(&receiver, &responses, &waker, &own))?;
        Ok(Self { requests: Arc::new(requests), backlog: Vec::new(), pulse, handle })
    }

    /// Sends the last batch, after which the thread exits. Discards responses meanwhile, because the thread
    /// may be blocked on the response channel.
    fn finish(self, responses: &Receiver<Response>) -> JoinHandle<()> {
        loop {
            let mut choice = Select::new();
            let sending = choice.send(&self.requests);
            choice.recv(responses);
            let chosen = choice.select();
            if chosen.index() == sending {
                let _ = chosen.send(&self.requests, self.backlog);
                return self.handle;
            }
            let _ = chosen.recv(responses);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn disk() -> (Disk, mio::Poll) {
        let poll = mio::Poll::new().expect("a poll");
        let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker"));
        (Disk::start(waker).expect("a thread"), poll)
    }

    fn open(disk: &mut Disk, log: u64, path: PathBuf) {
        disk.submit(Request::Open { log: LogId(log), path, former: None });
        disk.flush();
    }

    fn opened(disk: &Disk) -> u64 {
        match disk.responses.recv_timeout(Duration::from_secs(60)).expect("an answer") {
            Response::Opened { log, .. } => log.0,
            Response::Space { .. } => opened(disk),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a disk hangs in real time")]
    fn a_slow_log_is_reported_and_delays_only_a_log_that_reopens_the_same_folder() {
        let began = std::time::Instant::now();
        let (folder, (mut disk, _poll)) = (tempfile::tempdir().expect("a folder"), disk());
        open(&mut disk, 1, folder.path().join("a"));
        assert_eq!(opened(&disk), 1);
        let (release, released) = bounded::<()>(0);
        let job = Job(Box::new(move |_| {
            let _ = released.recv();
            Ok(())
        }));
        disk.submit(Request::Run { log: LogId(1), job });
        disk.submit(Request::Close(LogId(1)));
        open(&mut disk, 2, folder.path().join("a"));
        open(&mut disk, 3, folder.path().join("b"));
        assert_eq!(opened(&disk), 3);
        while !disk.hanging_logs().contains(&LogId(2)) {
            assert!(began.elapsed() < Duration::from_secs(60), "the stuck thread is not reported");
            let _ = disk.responses.recv_timeout(Duration::from_millis(50));
        }
        assert!(began.elapsed() >= Duration::from_secs(3));
        drop(release);
        assert_eq!(opened(&disk), 2);
    }

    #[test]
    fn the_threads_exit_even_with_many_unread_responses() {
        let (mut disk, _poll) = disk();
        for number in 0..20 * CHANNEL_RESPONSES as u64 {
            // `/dev/null` is not a folder, so every request produces a failure response.
            open(&mut disk, number, format!("/dev/null/box/{}.store", number % 20).into());
        }
        assert_eq!(disk.threads.len(), THREADS_MAX);
        for number in 0..2 * CHANNEL_RESPONSES as u64 {
            disk.submit(Request::Close(LogId(number)));
        }
        drop(disk);
    }
}
