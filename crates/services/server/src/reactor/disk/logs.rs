//! The logs of one disk thread. The thread executes all queued requests and then syncs each log once (group
//! commit).

use std::path::Path;
use std::time::Instant;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError};
use log::{error, info, warn};
use mio::Waker;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Read, Write};
use ovid_store::{LogStore, Notice, Opened, StoreError};

use super::pulse::Pulse;
use super::space::{CHECK_INTERVAL, SpaceWatch};
use super::{Job, Request, Response};
use crate::server::LogId;

#[derive(Debug, Default)]
pub(super) struct Logs {
    open: SortedMap<LogId, LogStore>,
    /// Logs that were written since they were last synced.
    unsynced: SortedSet<LogId>,
    space: SpaceWatch,
    /// The notices of losses that the operator has not accepted yet, and whether each log is
    /// replicated.
    notices: SortedMap<LogId, (Notice, bool)>,
}

impl Logs {
    #[expect(clippy::disallowed_methods, reason = "other programs fill and free the disk in real time")]
    pub(super) fn serve(
        mut self,
        requests: &Receiver<Vec<Request>>,
        responses: &Sender<Response>,
        waker: &Waker,
        pulse: &Pulse,
    ) {
        let mut check_at = Instant::now() + CHECK_INTERVAL;
        loop {
            let received = requests.recv_deadline(check_at);
            pulse.begin_work();
            let is_idle = received.is_err();
            let mut results = match received {
                Ok(first) => self.execute(first.into_iter().chain(requests.try_iter().flatten()).collect()),
                Err(RecvTimeoutError::Timeout) => Vec::new(),
                Err(RecvTimeoutError::Disconnected) => return self.open.into_values().for_each(close),
            };
            let now = Instant::now();
            let is_periodic = now >= check_at;
            if is_periodic {
                check_at = now + CHECK_INTERVAL;
                self.space.watch_failed_logs(&mut results);
                self.watch_notices(&mut results);
            }
            self.check_space(is_periodic, &mut results);
            pulse.end_work();
            if is_idle && results.is_empty() {
                continue;
            }
            for response in results {
                if let Err(TrySendError::Full(response)) = responses.try_send(response) {
                    let _ = waker.wake();
                    if responses.send(response).is_err() {
                        return;
                    }
                }
            }
            if waker.wake().is_err() {
                return;
            }
        }
    }

    fn watch_notices(&mut self, responses: &mut Vec<Response>) {
        self.notices.retain(|&log, (notice, is_replicated)| {
            let Some(store) = self.open.get_mut(&log) else { return false };
            if *is_replicated && store.withdraw_notice() {
                return false;
            }
            if notice.path.try_exists().unwrap_or(true) {
                return true;
            }
            responses.push(match store.check_files() {
                // The notice has vanished with its folder, which accepts nothing.
                Err(error) => Response::Failed { log, why: error.to_string() },
                Ok(()) if notice.is_blocking => Response::MayReopen { log },
                Ok(()) => Response::Loss { log, notice: None },
            });
            false
        });
    }

    /// Checks the free disk space. A periodic check covers all logs, and also their files. Any other check
    /// covers only the logs whose disk usage has changed significantly.
    fn check_space(&mut self, is_periodic: bool, responses: &mut Vec<Response>) {
        let mut failed = Vec::new();
        for (log, store) in
            self.open.iter_mut().filter(|(_, store)| is_periodic || store.is_space_check_due())
        {
            let files =
                if is_periodic { store.check_files().and_then(|()| store.secure_end()) } else { Ok(()) };
            match files.and_then(|()| store.check_space()) {
                Ok(space) => {
                    responses.extend(space.and_then(|space| self.space.report(*log, store.path(), space)));
                }
                Err(error) => failed.push((*log, error)),
            }
        }
        for (log, error) in failed {
            self.fail(log, &error, responses);
        }
    }

    /// Executes requests in order. Each log is synced once, at the end.
    fn execute(&mut self, batch: Vec<Request>) -> Vec<Response> {
        let mut responses = Vec::new();
        for request in batch {
            match request {
                Request::Write { log, write } => self.write(log, write, &mut responses),
                Request::Read { log, read } => self.read(log, &read, &mut responses),
                Request::Open { log, path, former } => {
                    let opened = self.open(log, &path, former.as_deref());
                    if let Some((Notice { path, is_blocking: false }, _)) = self.notices.get(&log) {
                        responses.push(Response::Loss { log, notice: Some(path.clone()) });
                    }
                    responses.push(opened);
                }
                Request::Delete(log) => {
                    self.space.forget(log);
                    self.delete(log);
                }
                Request::Run { log, job: Job(work) } => {
                    if let Some(Err(error)) = self.open.get_mut(&log).map(work) {
                        self.fail(log, &error, &mut responses);
                    }
                }
                Request::Close(log) => {
                    self.sync(&mut responses);
                    self.open.remove(&log).into_iter().for_each(close);
                    self.space.forget(log);
                }
            }
        }
        self.sync(&mut responses);
        responses
    }

    fn delete(&mut self, log: LogId) {
        let Some(path) = self.open.remove(&log).map(|store| store.path().to_owned()) else { return };
        // Rename the folder first, so that a crash cannot leave a partially deleted log.
        let aside = path.with_extension("deleted");
        let _ = std::fs::remove_dir_all(&aside);
        if let Err(error) = LogStore::forget(&path)
            .and_then(|()| std::fs::rename(&path, &aside))
            .and_then(|()| std::fs::remove_dir_all(&aside))
        {
            warn!("disk: cannot delete path={} why=\"{error}\"", path.display());
        }
    }

    /// Makes all writes durable.
    fn sync(&mut self, responses: &mut Vec<Response>) {
        for log in std::mem::take(&mut self.unsynced) {
            let Some(store) = self.open.get_mut(&log) else { continue };
            match store.sync() {
                Ok(upto) => responses.push(Response::Stored { log, upto }),
                Err(error) => self.fail(log, &error, responses),
            }
        }
    }

    fn write(&mut self, log: LogId, write: Write, responses: &mut Vec<Response>) {
        // If the log could not be opened, that failure has already been reported.
        let Some(store) = self.open.get_mut(&log) else { return };
        match store.submit(write) {
            Ok(()) => drop(self.unsynced.insert(log)),
            Err(error) => self.fail(log, &error, responses),
        }
    }

    fn read(&mut self, log: LogId, read: &Read, responses: &mut Vec<Response>) {
        let Some(store) = self.open.get_mut(&log) else { return };
        match store.read(read) {
            Ok(Some(found)) => responses.push(Response::Found { log, found }),
            Ok(None) if matches!(read, Read::EndRows { .. }) => {}
            Ok(None) => {
                warn!("disk: snapshot part requested out of order path={}", store.path().display());
            }
            Err(error) => self.fail(log, &error, responses),
        }
    }

    /// Reports that the `LogStore` of `log` has failed. It stays open, because its folder must remain locked
    /// until the log is closed.
    fn fail(&mut self, log: LogId, error: &StoreError, responses: &mut Vec<Response>) {
        self.unsynced.remove(&log);
        if !matches!(error, StoreError::Failed { .. }) {
            error!("disk: failed why=\"{error}\"");
            responses.push(Response::Failed { log, why: error.to_string() });
            if let Some(store) = self.open.get(&log) {
                self.space.failed(log, store.path(), error);
            }
        }
    }

    fn open(&mut self, log: LogId, path: &Path, former: Option<&Path>) -> Response {
        let opened = match former {
            Some(former) => LogStore::open_unreplicated(path, former),
            None => LogStore::open_replicated(path),
        };
        match opened {
            Ok((Opened { store, recovered, torn_bytes, faults }, notice)) => {
                self.notices.extend(notice.map(|notice| (log, (notice, former.is_none()))));
                let (first, last) = (recovered.first, recovered.last);
                info!(
                    "disk: opened path={} first={first} last={last} torn_bytes={torn_bytes}",
                    path.display()
                );
                for fault in &faults {
                    warn!("disk: damaged path={} what=\"{fault}\"", path.display());
                }
                self.open.insert(log, store);
                Response::Opened { log, recovered }
            }
            Err(error) => {
                self.space.failed(log, path, &error);
                Response::Failed { log, why: error.to_string() }
            }
        }
    }
}

fn close(mut store: LogStore) {
    if let Err(error @ StoreError::Io { .. }) = store.secure_end() {
        error!("disk: failed why=\"{error}\"");
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Entry, Found, Index, Lsn, Term};

    use super::*;

    #[test]
    fn a_batch_shares_one_sync_and_reads_see_earlier_writes() {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let (log, path) = (LogId(1), folder.path().join("box/a.store"));
        let append = |number: u64| {
            let entry = Entry { index: Index(number), term: Term(1), record: vec![1; 3].into() };
            Request::Write { log, write: Write::Append { entry } }
        };
        let read =
            Request::Read { log, read: Read::Entries { from: Index(1), upto: Index(9), bytes_max: 1000 } };
        let mut logs = Logs::default();
        let responses = logs.execute(vec![
            Request::Open { log, path: path.clone(), former: None },
            append(1),
            read,
            append(2),
        ]);
        let [
            Response::Opened { recovered, .. },
            Response::Found { found, .. },
            Response::Stored { upto, .. },
        ] = &responses[..]
        else {
            panic!("{responses:?}")
        };
        assert_eq!((recovered.last, *upto), (Index(0), Lsn(2)));
        assert!(matches!(found, Found::Entries { entries, .. } if entries.len() == 1));
        // The invalid write gets a failure response, and the write after it gets none.
        let responses = logs.execute(vec![append(7), append(3)]);
        assert!(
            matches!(&responses[..], [Response::Failed { why, .. }] if why.contains("entry 7")),
            "{responses:?}"
        );
        let busy = logs.execute(vec![Request::Open { log: LogId(2), path: path.clone(), former: None }]);
        assert!(matches!(&busy[..], [Response::Failed { why, .. }] if why.contains("in use")), "{busy:?}");
        let again =
            logs.execute(vec![Request::Close(log), Request::Open { log: LogId(3), path, former: None }]);
        let [Response::Opened { recovered, .. }] = &again[..] else { panic!("{again:?}") };
        assert_eq!((recovered.first, recovered.last), (Index(1), Index(2)));
    }
}
