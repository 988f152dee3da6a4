//! Dispatches requests to the helper threads (disk, worker, commands, HTTP, Postgres) and collects their
//! results. Each thread is started on first use.

use std::time::Duration;

use anyhow::Context;
use ovid_agent::health::Vitals;
use ovid_agent::{Done, Fetch, HostCommand, Work};

use super::Reactor;
use super::backups::Backups;
use super::commands::Commands;
use super::disk::{Disk, Request, Response};
use super::http::{Fetches, Http};
use super::sql::SqlPools;
use super::worker::Worker;
use crate::backup::Moment;
use crate::server::{Action, LogId, Server, WorkId};

/// The helper threads that have been started.
#[derive(Debug, Default)]
pub(super) struct Threads {
    /// Dropped before `disk`, because the final uploads read from the disk.
    backups: Backups,
    disk: Option<Disk>,
    worker: Option<Worker>,
    commands: Option<Commands>,
    pub(super) http: Option<Http>,
    fetches: Option<Fetches>,
    sql: SqlPools,
}

impl Threads {
    /// Tells the backups what was committed during the event loop iteration that began at the wall-clock time
    /// `unix_ms`.
    pub(super) fn end_turn(&mut self, server: &mut Server, unix_ms: Option<u64>) {
        if let (Some(disk), Some(unix_ms)) = (&self.disk, unix_ms) {
            self.backups.watch(server, disk, Moment(unix_ms));
        }
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        self.commands.iter().for_each(|commands| commands.add_vitals(vitals));
        self.fetches.iter().for_each(|fetches| fetches.add_vitals(vitals));
    }

    pub(super) fn hanging_logs(&self) -> Vec<LogId> {
        self.disk.as_ref().map_or_default(Disk::hanging_logs)
    }

    pub(super) fn sleep_max(&self) -> Duration {
        self.backups.sleep_max()
    }

    /// Sends the queued requests to the disk threads.
    pub(super) fn flush(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.flush();
        }
    }
}

impl Reactor {
    /// Passes an action to the thread that executes it.
    pub(super) fn dispatch_to_thread(&mut self, action: Action, server: &mut Server) {
        match action {
            Action::OpenStore { log, name, former } => {
                let (path, former) = (self.data.join(name), former.map(|name| self.data.join(name)));
                self.send_to_disk(log, Request::Open { log, path, former }, server);
            }
            Action::Write { log, write } => self.send_to_disk(log, Request::Write { log, write }, server),
            Action::Read { log, read } => self.send_to_disk(log, Request::Read { log, read }, server),
            Action::DeleteStore(log) => self.send_to_disk(log, Request::Delete(log), server),
            Action::CloseLog(log) => {
                if let Some(disk) = &mut self.threads.disk {
                    disk.submit(Request::Close(log));
                }
            }
            Action::Compute { id, work: Work::Run(command) } => self.run_command(id, command, server),
            Action::Compute { id, work: Work::Fetch(request) } => self.fetch(id, *request, server),
            Action::Compute { id, work: Work::Sql(transaction) } => {
                if let Err(error) =
                    self.waker().and_then(|waker| self.threads.sql.send(id, *transaction, waker))
                {
                    server.computed(id, Done::Failed(format!("{error:#}")), self.now());
                }
            }
            Action::Compute { id, work } => self.submit_to_worker(id, work, server),
            _ => unreachable!("the event loop executes all other actions itself"),
        }
    }

    /// Passes the results of the threads to the server.
    pub(super) fn take_thread_results(&mut self, server: &mut Server) {
        self.take_disk_responses(server);
        self.take_worker_results(server);
        self.take_command_results(server);
        self.take_fetched(server);
        while let Some((id, done)) = self.threads.sql.next_result() {
            server.computed(id, done, self.now());
            self.settle(server);
        }
    }

    fn send_to_disk(&mut self, log: LogId, request: Request, server: &mut Server) {
        if self.threads.disk.is_none() {
            match self.waker().and_then(|waker| Disk::start(waker).context("cannot start a disk thread")) {
                Ok(disk) => self.threads.disk = Some(disk),
                Err(error) => return server.log_failed(log, &format!("{error:#}"), self.now()),
            }
        }
        if let Some(disk) = &mut self.threads.disk {
            disk.submit(request);
        }
    }

    fn take_disk_responses(&mut self, server: &mut Server) {
        while let Some(response) = self.threads.disk.as_mut().and_then(Disk::next_response) {
            let now = self.now();
            match response {
                Response::Opened { log, recovered } => server.store_recovered(log, &recovered, now),
                Response::Stored { log, upto } => server.store_stored(log, upto, now),
                Response::Found { log, found } => server.store_found(log, found, now),
                Response::Space { log, space } => server.store_space(log, space, now),
                Response::Loss { log, notice } => server.set_loss_notice(log, notice),
                Response::MayReopen { log } => server.store_has_room(log, now),
                Response::Failed { log, why } => server.log_failed(log, &why, now),
            }
            self.settle(server);
        }
    }

    fn submit_to_worker(&mut self, id: WorkId, work: Work, server: &mut Server) {
        if self.threads.worker.is_none() {
            match self
                .waker()
                .and_then(|waker| Worker::start(waker).context("cannot start the worker thread"))
            {
                Ok(worker) => self.threads.worker = Some(worker),
                Err(error) => return server.computed(id, Done::Failed(format!("{error:#}")), self.now()),
            }
        }
        if let Some(done) = self.threads.worker.as_mut().and_then(|worker| worker.submit(id, work)) {
            server.computed(id, done, self.now());
        }
    }

    fn take_worker_results(&mut self, server: &mut Server) {
        while let Some((id, done)) = self.threads.worker.as_mut().and_then(Worker::next_result) {
            server.computed(id, done, self.now());
            self.settle(server);
        }
    }

    fn run_command(&mut self, id: WorkId, command: HostCommand, server: &mut Server) {
        if self.threads.commands.is_none() {
            match self.waker() {
                Ok(waker) => self.threads.commands = Some(Commands::new(waker)),
                Err(error) => return server.computed(id, Done::Failed(format!("{error:#}")), self.now()),
            }
        }
        if let Some(done) = self.threads.commands.as_mut().and_then(|commands| commands.run(id, command)) {
            server.computed(id, done, self.now());
        }
    }

    fn fetch(&mut self, id: WorkId, request: Fetch, server: &mut Server) {
        if self.threads.fetches.is_none() {
            match self.waker().and_then(|waker| self.threads.start_fetches(waker)) {
                Ok(fetches) => self.threads.fetches = Some(fetches),
                Err(error) => return server.computed(id, Done::Failed(format!("{error:#}")), self.now()),
            }
        }
        if let Some(done) = self.threads.fetches.as_mut().and_then(|fetches| fetches.send(id, request)) {
            server.computed(id, done, self.now());
        }
    }

    fn take_fetched(&mut self, server: &mut Server) {
        while let Some((id, done)) = self.threads.fetches.as_mut().and_then(Fetches::next_result) {
            server.computed(id, done, self.now());
            self.settle(server);
        }
    }

    fn take_command_results(&mut self, server: &mut Server) {
        while let Some((id, done)) = self.threads.commands.as_mut().and_then(Commands::next_result) {
            server.computed(id, done, self.now());
            self.settle(server);
        }
    }
}
