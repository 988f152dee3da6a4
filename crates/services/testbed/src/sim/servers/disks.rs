//! The disks of simulated machines. As on a real server, pending requests form a batch that runs in the
//! background. The writes of a batch are durable once it completes.
//!
//! A crash loses the pending requests, except that with torn writes enabled, a prefix of them may survive. A
//! crash also loses the latest write of rows, even if its batch has completed, because a real server commits
//! rows in the background. Reading any rows makes that write durable.
//!
//! Disk corruption and disk errors are not simulated here. They are simulated only in the `World` of
//! `ovid_sim`, which runs agents without their servers.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Found, Lsn, Read, Recovered, Write};
use ovid_server::server::{ConnId, LogId};
use ovid_sim::Delay;
use ovid_sim::world::{Contents, RowSnapshot};

use super::ServerWorld;
use super::event::Event;

#[derive(Debug)]
pub(super) struct Disks {
    /// How long a batch takes.
    syncing: Delay,
    torn: bool,
    /// The contents of each on-disk log, by machine number and log name.
    folders: SortedMap<(u16, String), Contents>,
    /// The disk state of each running server.
    work: SortedMap<u16, DiskWork>,
}

/// One process's open logs and pending requests.
#[derive(Debug, Default)]
struct DiskWork {
    open: SortedMap<LogId, Store>,
    /// The pending requests, each with its submission time.
    requests: Vec<(Time, Request)>,
    /// When the current batch began, if there is one.
    began: Option<Time>,
}

/// An open log.
#[derive(Debug, Default)]
struct Store {
    name: String,
    written: Lsn,
    snapshots: SortedMap<u64, RowSnapshot>,
    /// The last `Write::Apply`, and the compactions that must wait until it is durable. These writes have
    /// been acknowledged, but a crash still loses them.
    lagging: Vec<Write>,
}

/// A server's request to its disk.
#[derive(Debug)]
pub(super) enum Request {
    Open { log: LogId, name: String },
    Write { log: LogId, write: Write },
    Read { log: LogId, read: Read },
    Close(LogId),
    Delete(LogId),
}

/// The disk's response to a request.
#[derive(Debug)]
enum Response {
    Opened(Recovered),
    Found(Found),
    Stored(Lsn),
    Failed(String),
}

impl Default for Disks {
    fn default() -> Self {
        let syncing =
            Delay::Uniform { shortest: Duration::from_micros(100), longest: Duration::from_millis(2) };
        Self { syncing, torn: false, folders: SortedMap::new(), work: SortedMap::new() }
    }
}

impl Disks {
    /// Discards the pending requests of a crashed process. If torn writes are enabled, a random prefix of
    /// them is executed first.
    pub(super) fn crash(&mut self, id: u16, rng: &mut Rng) {
        let Some(mut work) = self.work.remove(&id) else { return };
        let kept = if self.torn { rng.index(work.requests.len() + 1) } else { 0 };
        let requests: Vec<Request> = work.requests.drain(..kept).map(|(_, request)| request).collect();
        self.execute(id, &mut work, requests);
    }

    /// Executes the current batch.
    fn finish_batch(&mut self, id: u16) -> Vec<(LogId, Response)> {
        let Some(mut work) = self.work.remove(&id) else { return Vec::new() };
        let began = work.began.take().unwrap_or_default();
        let count = work.requests.partition_point(|(at, _)| *at <= began);
        let batch: Vec<Request> = work.requests.drain(..count).map(|(_, request)| request).collect();
        let responses = self.execute(id, &mut work, batch);
        self.work.insert(id, work);
        responses
    }

    /// Executes requests in order. Writes are acknowledged at the end, once per log.
    fn execute(&mut self, id: u16, work: &mut DiskWork, requests: Vec<Request>) -> Vec<(LogId, Response)> {
        let (mut responses, mut stored) = (Vec::new(), SortedMap::new());
        for request in requests {
            match request {
                Request::Open { log, name } => {
                    let contents = self.folders.entry((id, name.clone())).or_default();
                    responses.push((log, Response::Opened(contents.recovered())));
                    work.open.insert(log, Store { name, ..Store::default() });
                }
                Request::Write { log, write } => {
                    let Some(store) = work.open.get_mut(&log) else { continue };
                    match store.write(self.folders.entry((id, store.name.clone())).or_default(), write) {
                        Ok(()) => {
                            store.written = store.written.next();
                            stored.insert(log, store.written);
                        }
                        // After an invalid write, the log rejects further writes, as the real store does.
                        Err(why) => {
                            work.open.remove(&log);
                            responses.push((log, Response::Failed(why)));
                        }
                    }
                }
                Request::Read { log, read } => {
                    let Some(store) = work.open.get_mut(&log) else { continue };
                    let contents = self.folders.entry((id, store.name.clone())).or_default();
                    let response = match store.read(contents, &read) {
                        Ok(found) => found.map(Response::Found),
                        Err(why) => work.open.remove(&log).map(|_| Response::Failed(why)),
                    };
                    responses.extend(response.map(|response| (log, response)));
                }
                Request::Delete(log) => {
                    if let Some(store) = work.open.remove(&log) {
                        self.folders.remove(&(id, store.name));
                    }
                }
                Request::Close(log) => {
                    let Some(mut store) = work.open.remove(&log) else { continue };
                    let flushed = store.flush(self.folders.entry((id, store.name.clone())).or_default());
                    responses.extend(flushed.err().map(|why| (log, Response::Failed(why))));
                }
            }
        }
        responses.extend(stored.into_iter().map(|(log, upto)| (log, Response::Stored(upto))));
        responses
    }
}

impl Store {
    fn write(&mut self, contents: &mut Contents, write: Write) -> Result<(), String> {
        if matches!(write, Write::Apply { .. } | Write::Receive { .. } | Write::Install { .. }) {
            self.flush(contents)?;
        }
        match write {
            Write::Apply { .. } => self.lagging.push(write),
            Write::Compact { upto } if upto > contents.applied().index && !self.lagging.is_empty() => {
                self.lagging.push(write);
            }
            _ => contents.write(&write)?,
        }
        Ok(())
    }

    fn flush(&mut self, contents: &mut Contents) -> Result<(), String> {
        self.lagging.drain(..).try_for_each(|write| contents.write(&write))
    }

    /// Executes a read. Two kinds of reads have no response and return `None`: `EndRows`, which releases a
    /// snapshot, and a request for a later part of a snapshot whose part 0 was never requested.
    fn read(&mut self, contents: &mut Contents, read: &Read) -> Result<Option<Found>, String> {
        if !matches!(read, Read::Entries { .. }) {
            self.flush(contents)?;
        }
        Ok(match *read {
            Read::Look(ref scan) => Some(contents.scan(scan)),
            Read::Entries { from, upto, bytes_max } => Some(contents.read(from, upto, bytes_max)),
            Read::Rows { token, part, bytes_max } => {
                if part == 0 {
                    self.snapshots.insert(token, contents.snapshot());
                }
                self.snapshots.get_mut(&token).map(|snapshot| snapshot.next(token, part, bytes_max))
            }
            Read::EndRows { token } => {
                self.snapshots.remove(&token);
                None
            }
        })
    }
}

impl ServerWorld {
    /// Sets how long disks take to make writes durable. With `torn`, a crash may keep some of the writes that
    /// are not yet durable; otherwise it loses all of them.
    pub fn set_disks(&mut self, syncing: Delay, torn: bool) {
        (self.disks.syncing, self.disks.torn) = (syncing, torn);
    }

    /// Submits a request to the disk of server `id`.
    pub(super) fn submit_disk_request(&mut self, id: u16, request: Request) {
        let now = self.now;
        self.disks.work.entry(id).or_default().requests.push((now, request));
        self.begin_batch(id);
    }

    fn begin_batch(&mut self, id: u16) {
        let (now, Some(work)) = (self.now, self.disks.work.get_mut(&id)) else { return };
        if work.began.is_none() && !work.requests.is_empty() {
            work.began = Some(now);
            let at = now + self.disks.syncing.draw(&mut self.network.rng);
            let incarnation = self.host(id).incarnation;
            self.network.schedule.push(at, Event::Disk { server: id, incarnation });
        }
    }

    /// Completes the current batch. A frozen server receives the responses when it resumes.
    pub(super) fn batch_done(&mut self, id: u16, incarnation: u32) {
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.incarnation == incarnation) else {
            return;
        };
        if host.frozen {
            host.disk_is_late = true;
            return;
        }
        self.take_disk_answers(id);
        self.finish_turn(id);
    }

    pub(super) fn take_disk_answers(&mut self, id: u16) {
        for (log, response) in self.disks.finish_batch(id) {
            self.digest_input(id, 's', ConnId(0), &log.0.to_be_bytes());
            self.input(id, |server, now| match response {
                Response::Opened(recovered) => server.store_recovered(log, &recovered, now),
                Response::Found(found) => server.store_found(log, found, now),
                Response::Stored(upto) => server.store_stored(log, upto, now),
                Response::Failed(why) => server.log_failed(log, &why, now),
            });
        }
        if self.hosts.contains_key(&id) {
            self.begin_batch(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Applied, Entry, Index, Term};

    use super::*;

    #[test]
    fn a_crash_loses_the_last_rows_but_not_their_entries_unless_the_rows_were_read() {
        let (log, mut disks) = (LogId(1), Disks::default());
        let round = |number: u64| {
            let (index, term) = (Index(number), Term(1));
            let writes = [
                Write::Append { entry: Entry { index, term, record: "record".into() } },
                Write::Apply { applied: Applied { index, term, ..Applied::default() }, rows: Vec::new() },
                Write::Compact { upto: index },
            ];
            writes.map(|write| Request::Write { log, write })
        };
        let mut run_and_crash = |requests: Vec<Request>| {
            let requests = std::iter::once(Request::Open { log, name: "a".into() }).chain(requests);
            disks.execute(0, &mut DiskWork::default(), requests.collect());
            let left = disks.folders[&(0, "a".to_owned())].recovered();
            (left.applied.index.0, left.first.0, left.last.0)
        };
        assert_eq!(run_and_crash(round(1).into_iter().chain(round(2)).collect()), (1, 2, 2));
        let read = Request::Read { log, read: Read::Rows { token: 1, part: 0, bytes_max: 9 } };
        assert_eq!(run_and_crash(round(3).into_iter().chain([read]).collect()), (3, 4, 3));
    }
}
