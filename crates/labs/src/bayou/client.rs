//! The client of the lab. It passes each request of its master on to the server that the request names.
//!
//! **Session guarantees.** Servers differ, but a client never goes back in time when it changes servers:
//! - *Read your writes:* a read shows the client's last write, or a later one.
//! - *Monotonic reads:* the same holds for what an earlier read showed.
//! - *Monotonic writes* and *writes follow reads:* a write comes after all writes that the client has made or seen, on every
//!   server.
//!
//! To get them, the client remembers the writes that it has made or seen. It sends them along with its requests. A server
//! answers a read only when it has them. It accepts every write, but the order of all writes respects them.
//!
//! A `get` waits for a second at most, and then answers `ERR_DEP`. A write whose server does not answer is given up after
//! some time. It may have been made, but the guarantees do not cover it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{self as agent, Agent, Commands, Configure, Input, Mistake, Outbox, Setup};

use super::message::{Message, Operation, Request};
use super::writes::{Stamp, Version};

/// How long the client waits for an answer before it asks again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// How long a `get` may take.
const READ_PATIENCE: Duration = Duration::from_secs(1);
/// How long the server of a write may be silent.
const WRITE_PATIENCE: Duration = Duration::from_secs(3);

/// The client: agent `bayou-client`.
#[derive(Clone, Debug)]
pub struct Client {
    session: u64,
    /// The number of the next job.
    next: u64,
    /// What the master wants, in order. The first job is under way.
    jobs: VecDeque<Job>,
    /// The writes to each song that this client has seen since its own last one, and that one.
    seen: BTreeMap<String, Version>,
    ask_at: Time,
    /// When the first job has to be given up, if it is a write.
    give_up_at: Time,
}

#[derive(Clone, Debug)]
struct Job {
    number: u64,
    server: u32,
    song: String,
    operation: Operation,
    /// For a `get`: the command to answer, and when it is too late.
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
                self.begin(now, out);
            }
            Input::Timeout if now >= self.ask_at => {
                let first = self.jobs.front().map(|job| job.number);
                self.give_up(now, out);
                if self.jobs.front().map(|job| job.number) == first {
                    self.ask(now, out);
                } else {
                    self.begin(now, out);
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        (!self.jobs.is_empty()).then_some(self.ask_at)
    }
}

impl Client {
    /// A new client. No other one may have the same `session`.
    pub fn new(session: u64) -> Self {
        Self {
            session,
            next: 0,
            jobs: VecDeque::new(),
            seen: BTreeMap::new(),
            ask_at: Time::ZERO,
            give_up_at: Time::ZERO,
        }
    }

    /// The writes that it has made or seen.
    pub fn seen(&self) -> Version {
        self.seen.values().fold(Version::default(), |mut all, version| {
            all.merge(version);
            all
        })
    }

    /// Reads the lines of the master, up to the first one that needs an answer.
    fn obey(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<Message>) {
        let was_idle = self.jobs.is_empty();
        while let Some(line) = commands.take() {
            let line = String::from_utf8_lossy(line);
            self.next += 1;
            match Job::parse(self.next, &line) {
                Some(job) if job.operation != Operation::Get => self.jobs.push_back(job),
                Some(job) => {
                    let answer = Some((commands.will_answer(), now + READ_PATIENCE));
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
            self.begin(now, out);
        }
    }

    /// Begins with the first job.
    fn begin(&mut self, now: Time, out: &mut Outbox<Message>) {
        self.give_up_at = now + WRITE_PATIENCE;
        self.ask(now, out);
    }

    /// Sends the first job to its server.
    fn ask(&mut self, now: Time, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.front() else { return };
        self.ask_at = now + ASK_AGAIN;
        let seen = match job.operation {
            Operation::Get => self.seen.get(&job.song).cloned().unwrap_or_default(),
            Operation::Set(_) => self.seen(),
        };
        let (song, operation) = (job.song.clone(), job.operation.clone());
        let request = Request { session: self.session, number: job.number, seen, song, operation };
        out.send(format!("server-{}", job.server), Message::Request(request));
    }

    /// Ends the first job. `last` is the last write to its song.
    fn finish(&mut self, last: Option<&(Stamp, Option<String>)>, out: &mut Outbox<Message>) {
        let Some(job) = self.jobs.pop_front() else { return };
        if let Some((request, _)) = job.answer {
            let url = last.and_then(|(_, url)| url.as_deref()).unwrap_or("ERR_KEY");
            out.reply(request, format!("getResp {}:{url}", job.song));
        }
        if let Some((stamp, _)) = last {
            let seen = self.seen.entry(job.song).or_default();
            if job.operation != Operation::Get {
                // It comes after all that the client has seen, so they need not be remembered.
                *seen = Version::default();
            }
            seen.add(*stamp);
        }
    }

    /// Gives up what has taken too long.
    fn give_up(&mut self, now: Time, out: &mut Outbox<Message>) {
        if now >= self.give_up_at && self.jobs.front().is_some_and(|job| job.answer.is_none()) {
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
    /// Reads `add SONG URL SERVER`, `delete SONG SERVER` or `get SONG SERVER`.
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
