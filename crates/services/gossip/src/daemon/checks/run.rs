//! One run of a check: a command, a request or a connection.

use std::time::Duration;

use ovid_agent::grid::hosts;
use ovid_agent::time::Time;
use ovid_agent::{
    CommandExit, CommandResult, Conn, Done, Fetch, Framing, HttpResponse, NetworkEvent, NetworkRequest,
    Opening, Stream, Work,
};

use super::output::{RunResult, tail, truncated};
use super::plan::{Plan, Schedule, Task};
use super::{CheckOutput, Checks, grpc, http};
use crate::daemon::model::Status;

/// A run in progress.
#[derive(Debug)]
pub(super) struct Run {
    token: u64,
    /// The time at which the run is abandoned.
    pub(super) limit: Time,
    conn: Option<Conn>,
    /// The number of connection attempts so far.
    attempts: u8,
    /// The current HTTP request, the number of redirects so far, and the deadline for the response.
    request: Option<(Box<Fetch>, u8, Time)>,
}

/// How long after its timeout a command or request is abandoned. This is only a fallback, because the runtime
/// that executes the work normally enforces the timeout itself. It queues work only at a limit that its
/// health report shows.
const GRACE: Duration = Duration::from_secs(10);
/// The maximum number of connection attempts per run if the target is a host name. A name may resolve to
/// several addresses, and each attempt uses the next address.
const ATTEMPTS_MAX: u8 = 4;

impl Checks {
    /// Handles the result of a command or request. Returns `false` if the token does not belong to a check.
    pub(crate) fn computed(&mut self, now: Time, token: u64, done: &Done) -> bool {
        if let Some(id) = self.running.get(&token).cloned() {
            match done {
                Done::Ran(result) => self.finish(now, &id, command_result(result)),
                Done::Fetched(response) => self.answered(now, &id, response),
                Done::Failed(why) => self.failed(now, &id, why),
                _ => self.failed(now, &id, "the daemon could not run the check"),
            }
        }
        self.tokens.contains(&token)
    }

    /// Handles a connection event. Returns `false` if the connection does not belong to a check.
    pub(crate) fn network(&mut self, now: Time, event: &NetworkEvent<'_>) -> bool {
        match event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } if self.tokens.contains(token) => {
                self.conns.insert(*conn, *token);
                match self.running.get(token).cloned() {
                    Some(id) => {
                        if let Some(run) = self.run_mut(&id) {
                            run.conn = Some(*conn);
                        }
                        self.finish(now, &id, (Status::Passing, "connected".to_owned()));
                    }
                    None => self.outputs.push_back(hang_up(*conn)),
                }
            }
            NetworkEvent::Unreachable { token, why } if self.tokens.contains(token) => {
                if let Some(id) = self.running.get(token).cloned() {
                    self.unreachable(now, &id, why);
                }
            }
            NetworkEvent::Closed { conn, .. } => return self.conns.remove(conn).is_some(),
            NetworkEvent::Bytes { conn, .. } | NetworkEvent::Drained { conn } => {
                return self.conns.contains_key(conn);
            }
            _ => return false,
        }
        true
    }

    pub(super) fn start(&mut self, now: Time, id: &str) {
        let token = self.new_token();
        let Some(entry) = self.checks.get_mut(id) else { return };
        let Plan::Run { schedule: Schedule { timeout, .. }, task } = &entry.plan else { return };
        let mut run = Run { token, limit: now + *timeout + GRACE, conn: None, attempts: 1, request: None };
        let output = match task {
            Task::Command(command) => CheckOutput::Work { token, work: Work::Run(command.clone()) },
            Task::Http { request, .. } | Task::Grpc(request) => {
                run.request = Some((request.clone(), 0, now + *timeout));
                CheckOutput::Work { token, work: Work::Fetch(request.clone()) }
            }
            Task::Connect(to) => {
                run.limit = now + *timeout;
                connect(token, *to)
            }
        };
        entry.run = Some(run);
        self.running.insert(token, id.to_owned());
        self.outputs.push_back(output);
    }

    /// Abandons a run that has timed out.
    pub(super) fn run_timed_out(&mut self, now: Time, id: &str) {
        let Some(entry) = self.checks.get(id) else { return };
        let Plan::Run { schedule, task } = &entry.plan else { return };
        let why = match task {
            Task::Command(_) => "the daemon did not run the command in time".to_owned(),
            Task::Http { .. } | Task::Grpc(_) => "the daemon did not send the request in time".to_owned(),
            Task::Connect(_) => format!("no connection within {:?}", schedule.timeout),
        };
        self.finish(now, id, (Status::Critical, why));
    }

    /// Discards a check's current run and closes its connection.
    pub(super) fn end_run(&mut self, id: &str) {
        let Some(run) = self.checks.get_mut(id).and_then(|entry| entry.run.take()) else { return };
        self.running.remove(&run.token);
        self.outputs.extend(run.conn.filter(|conn| self.conns.contains_key(conn)).map(hang_up));
    }

    fn finish(&mut self, now: Time, id: &str, (status, output): RunResult) {
        self.end_run(id);
        let Some(entry) = self.checks.get_mut(id) else { return };
        entry.due = now + entry.plan.interval();
        match entry.streak.add(entry.definition.thresholds.unwrap_or_default(), entry.check.status, status) {
            Some(status) => self.set_result(now, id, status, output),
            None => self.change(id, |_| ()),
        }
    }

    fn unreachable(&mut self, now: Time, id: &str, why: &str) {
        let Some(entry) = self.checks.get_mut(id) else { return };
        let (Some(run), Plan::Run { task: Task::Connect(to), .. }) = (&mut entry.run, &entry.plan) else {
            return;
        };
        let to = *to;
        if hosts::name_of(to.ip()).is_some() && run.attempts < ATTEMPTS_MAX {
            run.attempts += 1;
            let token = run.token;
            return self.outputs.push_back(connect(token, to));
        }
        self.failed(now, id, &format!("cannot connect to {}: {why}", hosts::shown(to)));
    }

    fn failed(&mut self, now: Time, id: &str, why: &str) {
        let request = self.run_mut(id).and_then(|run| run.request.as_ref());
        let output = match request {
            Some((request, ..)) => format!("{}: {why}", http::shown(request)),
            None => why.to_owned(),
        };
        self.finish(now, id, (Status::Critical, truncated(output)));
    }

    fn answered(&mut self, now: Time, id: &str, response: &HttpResponse) {
        let Some(entry) = self.checks.get(id) else { return };
        let (Some(run), Plan::Run { task, .. }) = (&entry.run, &entry.plan) else { return };
        let Some((request, redirects, until)) = &run.request else { return };
        let follows = matches!(task, Task::Http { no_redirects: false, .. });
        match http::redirected(request, response, *redirects).filter(|_| follows) {
            Some(Err(why)) => self.failed(now, id, &why),
            Some(Ok(_)) if *until <= now => self.failed(now, id, "timed out following redirects"),
            Some(Ok(next)) => {
                let next = Box::new(Fetch { time_max: until.since(now), ..next });
                let request = (next, redirects + 1, *until);
                self.follow(id, request);
            }
            None => {
                let result_of = match task {
                    Task::Grpc(_) => grpc::result_of(response),
                    _ => http::result_of(request, response),
                };
                self.finish(now, id, result_of);
            }
        }
    }

    /// Follows a redirect within the current run's timeout.
    fn follow(&mut self, id: &str, request: (Box<Fetch>, u8, Time)) {
        let token = self.new_token();
        let Some(run) = self.run_mut(id) else { return };
        let former = std::mem::replace(&mut run.token, token);
        let work = Work::Fetch(request.0.clone());
        run.request = Some(request);
        self.running.remove(&former);
        self.running.insert(token, id.to_owned());
        self.outputs.push_back(CheckOutput::Work { token, work });
    }

    fn run_mut(&mut self, id: &str) -> Option<&mut Run> {
        self.checks.get_mut(id)?.run.as_mut()
    }

    fn new_token(&mut self) -> u64 {
        loop {
            let token = self.next_token;
            self.next_token = if token + 1 < self.tokens.end { token + 1 } else { self.tokens.start };
            if !self.running.contains_key(&token) {
                return token;
            }
        }
    }
}

fn connect(token: u64, to: std::net::SocketAddr) -> CheckOutput {
    let stream = Stream { framing: Framing::Raw, tls: false };
    CheckOutput::Network(NetworkRequest::Connect { token, to, stream })
}

fn hang_up(conn: Conn) -> CheckOutput {
    CheckOutput::Network(NetworkRequest::HangUp { conn })
}

fn command_result(result: &CommandResult) -> RunResult {
    let output = tail(&result.output, result.output_bytes);
    match result.exit {
        CommandExit::Status(0) => (Status::Passing, output),
        CommandExit::Status(1) => (Status::Warning, output),
        exit if output.is_empty() => (Status::Critical, exit.to_string()),
        CommandExit::Status(_) => (Status::Critical, output),
        exit => (Status::Critical, truncated(format!("{exit}\n{output}"))),
    }
}
