//! The disk thread: it writes the logs of agents, and syncs each log once for all writes that wait. The requests of one turn of the loop are one batch, sent through
//! a bounded channel. The loop never blocks on a channel, so the thread can always deliver its answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Select, Sender, TrySendError, bounded};
use log::{error, info, warn};
use mio::Waker;

use crate::agent::{Found, Lsn, Read, Recovered, Write};
use crate::server::LogId;
use crate::store::{LogStore, Opened, StoreError};

/// How many batches of requests may wait in the channel.
const CHANNEL_BATCHES: usize = 64;
/// How many answers may wait in the channel.
const CHANNEL_ANSWERS: usize = 4096;

/// A request to the thread.
#[derive(Debug)]
pub(super) enum Request {
    /// Open the folder of a log, and move the records of the single file of older versions into it. The answer is `Opened`.
    Open { log: LogId, path: PathBuf, former: Option<PathBuf> },
    /// Write to a log. Writes are numbered from 1 after each opening.
    Write { log: LogId, write: Write },
    /// Read from a log, after all earlier writes.
    Read { log: LogId, read: Read },
    /// Close a log. There is no answer.
    Close(LogId),
    /// Close a log and delete its folder. There is no answer.
    Delete(LogId),
    /// Do the work of another thread. The loop gets an answer only if the log fails.
    Run { log: LogId, job: Job },
}

pub(super) struct Job(Box<Work>);

type Work = dyn FnOnce(&mut LogStore) -> Result<(), StoreError> + Send;

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// Lets another thread use the logs. It does not keep the disk thread alive.
#[derive(Debug)]
pub(super) struct DiskAccess(Weak<Sender<Vec<Request>>>);

impl DiskAccess {
    /// Waits for the result of `work`; `None` if the log is closed or has failed.
    pub(super) fn run<T: Send + 'static>(
        &self,
        log: LogId,
        work: impl FnOnce(&mut LogStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Option<T> {
        let (answer, result) = bounded(1);
        let job = Job(Box::new(move |store| work(store).map(|done| drop(answer.send(done)))));
        self.0.upgrade()?.send(vec![Request::Run { log, job }]).ok()?;
        result.recv().ok()
    }
}

/// An answer of the thread.
#[derive(Debug)]
pub(super) enum Answer {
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
    /// The log could not be opened, or accepts no more writes.
    Failed {
        log: LogId,
        why: String,
    },
}

/// The loop's ends of the channels.
#[derive(Debug)]
pub(super) struct Disk {
    requests: Option<Arc<Sender<Vec<Request>>>>,
    /// Requests that have not been sent to the thread. The agents limit how many there can be.
    backlog: Vec<Request>,
    answers: Receiver<Answer>,
    thread: Option<JoinHandle<()>>,
}

impl Disk {
    pub(super) fn start(waker: Arc<Waker>) -> io::Result<Self> {
        let (requests, request_receiver) = bounded(CHANNEL_BATCHES);
        let (answer_sender, answers) = bounded(CHANNEL_ANSWERS);
        let thread = thread::Builder::new()
            .name("disk".into())
            .spawn(move || Logs::default().serve(&request_receiver, &answer_sender, &waker))?;
        Ok(Self { requests: Some(Arc::new(requests)), backlog: Vec::new(), answers, thread: Some(thread) })
    }

    pub(super) fn access(&self) -> DiskAccess {
        DiskAccess(self.requests.as_ref().map_or_else(Weak::new, Arc::downgrade))
    }

    /// Adds a request. It is carried out after all earlier ones, once [`Self::flush`] has sent it.
    pub(super) fn ask(&mut self, request: Request) {
        self.backlog.push(request);
    }

    /// Sends all requests to the thread as one batch, so that they need one sync. If the channel is full, they wait for the next call, which the thread's next answer
    /// causes.
    pub(super) fn flush(&mut self) {
        let Some(requests) = self.requests.as_ref().filter(|_| !self.backlog.is_empty()) else { return };
        match requests.try_send(std::mem::take(&mut self.backlog)) {
            Err(TrySendError::Full(batch)) => self.backlog = batch,
            // The thread ends only with the process, or by a panic that has been reported.
            Ok(()) | Err(TrySendError::Disconnected(_)) => {}
        }
    }

    /// The next answer, if there is one now.
    pub(super) fn next_answer(&mut self) -> Option<Answer> {
        self.answers.try_recv().ok()
    }
}

impl Drop for Disk {
    /// Carries out all requests before the process ends in order.
    fn drop(&mut self) {
        // The thread may be blocked on the channel of answers, so answers are taken while the last batch is sent.
        while let (Some(requests), false) = (&self.requests, self.backlog.is_empty()) {
            let mut choice = Select::new();
            let sending = choice.send(requests);
            choice.recv(&self.answers);
            let chosen = choice.select();
            if chosen.index() == sending {
                if chosen.send(requests, std::mem::take(&mut self.backlog)).is_err() {
                    break;
                }
            } else if chosen.recv(&self.answers).is_err() {
                break;
            }
        }
        self.requests = None;
        while self.answers.recv().is_ok() {}
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The thread's logs.
#[derive(Debug, Default)]
struct Logs {
    open: BTreeMap<LogId, LogStore>,
    /// Logs that were written since they were last synced.
    unsynced: BTreeSet<LogId>,
}

impl Logs {
    fn serve(mut self, requests: &Receiver<Vec<Request>>, answers: &Sender<Answer>, waker: &Waker) {
        while let Ok(first) = requests.recv() {
            let batch: Vec<Request> = first.into_iter().chain(requests.try_iter().flatten()).collect();
            for answer in self.carry_out(batch) {
                if let Err(TrySendError::Full(answer)) = answers.try_send(answer) {
                    let _ = waker.wake();
                    if answers.send(answer).is_err() {
                        return;
                    }
                }
            }
            if waker.wake().is_err() {
                return;
            }
        }
    }

    /// Carries out requests in order. Each log is synced once, at the end.
    fn carry_out(&mut self, batch: Vec<Request>) -> Vec<Answer> {
        let mut answers = Vec::new();
        for request in batch {
            match request {
                Request::Write { log, write } => self.write(log, &write, &mut answers),
                Request::Read { log, read } => self.read(log, &read, &mut answers),
                Request::Open { log, path, former } => answers.push(self.open(log, &path, former.as_deref())),
                Request::Delete(log) => self.delete(log),
                Request::Run { log, job: Job(work) } => {
                    if let Some(Err(error)) = self.open.get_mut(&log).map(work) {
                        self.fail(log, &error, &mut answers);
                    }
                }
                Request::Close(log) => {
                    self.sync(&mut answers);
                    self.open.remove(&log);
                }
            }
        }
        self.sync(&mut answers);
        answers
    }

    fn delete(&mut self, log: LogId) {
        let Some(path) = self.open.remove(&log).map(|store| store.path().to_owned()) else { return };
        // The folder is renamed first, so that a crash leaves the whole log or none.
        let aside = path.with_extension("deleted");
        let _ = std::fs::remove_dir_all(&aside);
        if let Err(error) = std::fs::rename(&path, &aside).and_then(|()| std::fs::remove_dir_all(&aside)) {
            warn!("disk: cannot delete path={} why=\"{error}\"", path.display());
        }
    }

    /// Makes all writes durable.
    fn sync(&mut self, answers: &mut Vec<Answer>) {
        for log in std::mem::take(&mut self.unsynced) {
            let Some(store) = self.open.get_mut(&log) else { continue };
            match store.sync() {
                Ok(upto) => answers.push(Answer::Stored { log, upto }),
                Err(error) => self.fail(log, &error, answers),
            }
        }
    }

    fn write(&mut self, log: LogId, write: &Write, answers: &mut Vec<Answer>) {
        // A log that could not be opened has been reported.
        let Some(store) = self.open.get_mut(&log) else { return };
        match store.write(write) {
            Ok(()) => drop(self.unsynced.insert(log)),
            Err(error) => self.fail(log, &error, answers),
        }
    }

    fn read(&mut self, log: LogId, read: &Read, answers: &mut Vec<Answer>) {
        let Some(store) = self.open.get_mut(&log) else { return };
        match store.read(read) {
            Ok(Some(found)) => answers.push(Answer::Found { log, found }),
            Ok(None) if matches!(read, Read::EndRows { .. }) => {}
            Ok(None) => {
                warn!("disk: request for a part of rows out of order path={}", store.path().display());
            }
            Err(error) => self.fail(log, &error, answers),
        }
    }

    /// The store has failed. It stays open, since its folder is locked until the log is closed.
    fn fail(&mut self, log: LogId, error: &StoreError, answers: &mut Vec<Answer>) {
        self.unsynced.remove(&log);
        if !matches!(error, StoreError::Failed { .. }) {
            error!("disk: failed why=\"{error}\"");
            answers.push(Answer::Failed { log, why: error.to_string() });
        }
    }

    fn open(&mut self, log: LogId, path: &Path, former: Option<&Path>) -> Answer {
        let opened = match former {
            Some(former) => LogStore::open_importing_old_log(path, former),
            None => LogStore::open(path),
        };
        match opened {
            Ok(Opened { store, recovered, torn_bytes, faults }) => {
                let (first, last) = (recovered.first, recovered.last);
                info!(
                    "disk: opened path={} first={first} last={last} torn_bytes={torn_bytes}",
                    path.display()
                );
                for fault in &faults {
                    warn!("disk: damaged path={} what=\"{fault}\"", path.display());
                }
                self.open.insert(log, store);
                Answer::Opened { log, recovered }
            }
            Err(error) => Answer::Failed { log, why: error.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{Entry, Index, Term};

    #[test]
    fn a_store_answers_writes_with_one_sync_and_reads_what_was_written_before() {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let (log, path) = (LogId(1), folder.path().join("box/a.store"));
        let append = |number: u64| {
            let entry = Entry { index: Index(number), term: Term(1), record: vec![1; 3].into() };
            Request::Write { log, write: Write::Append { entry } }
        };
        let read =
            Request::Read { log, read: Read::Entries { from: Index(1), upto: Index(9), bytes_max: 1000 } };
        let mut logs = Logs::default();
        let answers = logs.carry_out(vec![
            Request::Open { log, path: path.clone(), former: None },
            append(1),
            read,
            append(2),
        ]);
        let [Answer::Opened { recovered, .. }, Answer::Found { found, .. }, Answer::Stored { upto, .. }] =
            &answers[..]
        else {
            panic!("{answers:?}")
        };
        assert_eq!((recovered.last, *upto), (Index(0), Lsn(2)));
        assert!(matches!(found, Found::Entries { entries, .. } if entries.len() == 1));
        // An invalid write is the last request with an answer.
        let answers = logs.carry_out(vec![append(7), append(3)]);
        assert!(
            matches!(&answers[..], [Answer::Failed { why, .. }] if why.contains("entry 7")),
            "{answers:?}"
        );
        let busy = logs.carry_out(vec![Request::Open { log: LogId(2), path: path.clone(), former: None }]);
        assert!(matches!(&busy[..], [Answer::Failed { why, .. }] if why.contains("in use")), "{busy:?}");
        let again =
            logs.carry_out(vec![Request::Close(log), Request::Open { log: LogId(3), path, former: None }]);
        let [Answer::Opened { recovered, .. }] = &again[..] else { panic!("{again:?}") };
        assert_eq!((recovered.first, recovered.last), (Index(1), Index(2)));
    }

    #[test]
    fn the_thread_ends_even_if_many_answers_were_not_taken() {
        let poll = mio::Poll::new().expect("a poll");
        let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker"));
        let mut disk = Disk::start(waker).expect("a thread");
        for number in 0..20 * CHANNEL_ANSWERS as u64 {
            // A file is no folder, so each of them is answered.
            disk.ask(Request::Open {
                log: LogId(number),
                path: "/dev/null/box/a.store".into(),
                former: None,
            });
            disk.flush();
        }
        for number in 0..2 * CHANNEL_ANSWERS as u64 {
            disk.ask(Request::Close(LogId(number)));
        }
        drop(disk);
    }
}
