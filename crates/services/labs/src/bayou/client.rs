//! The Bayou client. It receives commands from the master (the lab's test driver), and forwards each one to
//! the server that the command names.
//!
//! **Session guarantees.** Servers may be in different states, but a client that switches servers still gets:
//! - *Read your writes:* a read returns the client's last write or a later one.
//! - *Monotonic reads:* a read returns the write that the previous read returned, or a later one.
//! - *Monotonic writes* and *writes follow reads:* on every server, a write is ordered after all writes that
//!   the client has issued or read.
//!
//! The client tracks the writes it has issued or read, and sends these dependencies as a version vector with
//! each request. A server answers a read only once it has all dependencies. It accepts a new write
//! immediately, but orders it after the dependencies.
//!
//! If the server does not answer a `get` within one second, the client returns `ERR_DEP` (missing
//! dependency). A write also times out if its server does not respond. Such a write may still have taken
//! effect, but the guarantees do not cover it.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{self as agent, Agent, Commands, Configure, Input, Mistake, Outbox, Setup};

use super::message::{Message, Operation, Request};
use super::writes::{Stamp, Version};

/// How long the client waits for a response before it retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// A Bayou client: the agent `bayou-client`.
#[derive(Clone, Debug)]
pub struct Client {
    session: u64,
    /// The request number of the most recently queued job.
    next: u64,
    /// The queued commands of the master, one job each, in order. The first job is in flight.
    jobs: VecDeque<Job>,
    /// For each song, this client's last write and the writes that the client has read since then.
    seen: SortedMap<String, Version>,
    retry_at: Time,
    /// The time at which the first job times out, if that job is a write.
    write_deadline: Time,
}

#[derive(Clone, Debug)]
struct Job {
    number: u64,
    server: u32,
    song: String,
    operation: Operation,
    /// For a `get`: the master's request, which needs a reply, and the time at which the `get` times out.
    answer: Option<(agent::Request, Time)>,
}

impl Configure for Client {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        let _: (Option<u32>, Option<u32>) = (setup.attr("id")?, setup.attr("n")?);
        Ok(Self::new(setup.rng().number()))
    }
}

impl Agent for Client {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        match input {
            Input::Commands { commands } => self.obey(now, commands, out),
            Input::Message { message: Message::Answer { number, last }, .. }
                if self.jobs.front().is_some_and(|job| job.number == number) =>
            {
                self.finish(last.as_ref(), out);
                self.start_job(now, out);
            }
            Input::Timeout if now >= self.retry_at => {
                let first = self.jobs.front().map(|job| job.number);
                self.expire_jobs(now, out);
                if self.jobs.front().map(|job| job.number) == first {
                    self.send_request(now, out);
                } else {
                    self.start_job(now, out);
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        (!self.jobs.is_empty()).then_some(self.retry_at)
    }
}

impl Client {
    /// Creates a client. `session` must be unique among all clients.
    pub fn new(session: u64) -> Self {
        Self {
            session,
            next: 0,
            jobs: VecDeque::new(),
            seen: SortedMap::new(),
            retry_at: Time::ZERO,
            write_deadline: Time::ZERO,
        }
    }

    /// The writes that this client has issued or read.
    pub(crate) fn seen(&self) -> Version {
        self.seen.values().fold(Version::default(), |mut all, version| {
            all.merge(version);
            all
        })
    }

    /// Queues the master's commands, up to and including the first one that needs a reply.
    fn obey(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<Message>) {
        let was_idle = self.jobs.is_empty();
        while let Some(line) = commands.take() {
            let line = String::from_utf8_lossy(line);
            self.next += 1;
            match Job::parse(self.next, &line) {
                Some(job) if job.operation != Operation::Get => self.jobs.push_back(job),
                Some(job) => {
                    let answer = Some((commands.will_answer(), now + READ_TIMEOUT));
                    self.jobs.push_back(Job { answer, ..job });
                    break;
                }
                None => {
                    out.reply(commands.will_answer(), format!("error unknown command {line:?}"));
                    break;
                }
            }
        }
        if was_idle {
            self.start_job(now, out);
        }
    }

    /// Starts the first job.
    fn start_job(&mut self, now: Time, out: &mut Outbox<Message>) {
        self.write_deadline = now + WRITE_TIMEOUT;
        self.send_request(now, out);
    }

    /// Sends the first job to its server.
    fn send_request(&mut self, now: Time, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.front() else { return };
        self.retry_at = now + RETRY_INTERVAL;
        let seen = match job.operation {
            Operation::Get => self.seen.get(&job.song).cloned().unwrap_or_default(),
            Operation::Set(_) => self.seen(),
        };
        let (song, operation) = (job.song.clone(), job.operation.clone());
        let request = Request { session: self.session, number: job.number, seen, song, operation };
        out.send(format!("server-{}", job.server), Message::Request(request));
    }

    /// Completes the first job. `last` is the server's last write to the job's song.
    fn finish(&mut self, last: Option<&(Stamp, Option<String>)>, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.pop_front() else { return };
        if let Some((request, _)) = job.answer {
            let url = last.and_then(|(_, url)| url.as_deref()).unwrap_or("ERR_KEY");
            out.reply(request, format!("getResp {}:{url}", job.song));
        }
        if let Some((stamp, _)) = last {
            let seen = self.seen.entry(job.song).or_default();
            if job.operation != Operation::Get {
                // The new write is ordered after everything that the client has seen, so it replaces the
                // song's other writes in `seen`.
                *seen = Version::default();
            }
            seen.add(*stamp);
        }
    }

    /// Drops the jobs that have timed out.
    fn expire_jobs(&mut self, now: Time, out: &mut Outbox<Message>) {
        if now >= self.write_deadline && self.jobs.front().is_some_and(|job| job.answer.is_none()) {
            self.jobs.pop_front();
        }
        self.jobs.retain(|job| match job.answer {
            Some((request, until)) if now >= until => {
                out.reply(request, format!("getResp {}:ERR_DEP", job.song));
                false
            }
            _ => true,
        });
    }
}

impl Job {
    /// Parses `add SONG URL SERVER`, `delete SONG SERVER` or `get SONG SERVER`.
    fn parse(number: u64, line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (song, operation, server) = match words[..] {
            ["add", song, url, server] => (song, Operation::Set(Some(url.to_owned())), server),
            ["delete", song, server] => (song, Operation::Set(None), server),
            ["get", song, server] => (song, Operation::Get, server),
            _ => return None,
        };
        Some(Self { number, server: server.parse().ok()?, song: song.to_owned(), operation, answer: None })
    }
}
