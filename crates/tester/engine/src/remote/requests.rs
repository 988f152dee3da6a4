//! The master's requests that concern the run itself.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_stepper::coarse_now;
use ovid_stepper::net::{self, Errno, Network as _, SocketId};
use serde_json::{Value, json};

use super::latin1::{Latin1, text_of};
use super::messages::{HostEvent, Launch, Link, Reply, Request, What};
use super::quorum::Quorum;
use crate::links::{Cut, Faults};
use crate::quorum::{Permissions, Schedule};
use crate::{Engine, Error, Event, Host, Mount, Notice, PowerLoss, Preemption, Program, Record, Stream};

/// What lasts from one request to the next, outside the engine.
#[derive(Clone, Default)]
pub(super) struct State {
    /// The master's connections, by their numbers, each with its host and whether the master waits to write
    /// to it.
    connections: SortedMap<u64, (u32, bool)>,
    quorum: Option<Rc<Quorum>>,
}

/// The effects of one request, which the journal keeps.
#[derive(Clone, Default)]
pub(super) struct Answer {
    pub(super) reply: Reply,
    pub(super) record: Vec<u8>,
    pub(super) state: State,
    /// Roughly the memory that it takes.
    pub(super) bytes: usize,
}

/// Carries out one request.
pub(super) struct Master<'a> {
    engine: &'a mut Engine,
    connections: SortedMap<u64, (u32, bool)>,
    quorum: Option<Rc<Quorum>>,
    events: Vec<HostEvent>,
    bytes: usize,
    /// Where the wall clock has ended this request before. A repetition must end there too.
    advances: &'a Cell<Option<u64>>,
}

impl<'a> Master<'a> {
    pub(super) fn new(
        engine: &'a mut Engine,
        State { connections, quorum }: State,
        advances: &'a Cell<Option<u64>>,
    ) -> Self {
        Self { engine, connections, quorum, events: Vec::new(), bytes: ANSWER_BYTES, advances }
    }

    /// `None` if the request is invalid.
    pub(super) fn answer(mut self, request: &Request) -> Option<Answer> {
        let result = match self.engine.coverage_of_line_log() {
            Some(coverage) => coverage.measure(0, || self.carry_out(request)),
            None => self.carry_out(request),
        }?;
        self.collect_events();
        let Self { engine, connections, quorum, events, bytes, .. } = self;
        let record = engine.network().record().map_or_default(Record::take);
        let bytes = bytes + record.len() + result.as_str().map_or(0, str::len);
        let reply = Reply { result, now_us: micros(engine.now()), hash: engine.fingerprint(), events };
        Some(Answer { reply, record, state: State { connections, quorum }, bytes })
    }

    fn carry_out(&mut self, request: &Request) -> Option<Value> {
        let engine = &mut *self.engine;
        match *request {
            Request::Host { host, private_port } => {
                engine.network().add_host(host, None);
                if let Some(port) = private_port {
                    engine.network().hide_port(host, port);
                }
            }
            Request::Start { host, ref program } => return Some(self.start(host, program_of(program)?)),
            Request::Kill { host } => self.lose_power(host),
            Request::Pause { host, is_paused } => engine.set_paused(host, is_paused),
            Request::Preempt { longest_us, seed, holds_max } => {
                let longest = Duration::from_micros(longest_us);
                let preemption = Preemption::new(seed, longest, holds_max.unwrap_or(u64::MAX));
                engine.set_preemption(0..u32::MAX, (!longest.is_zero()).then_some(preemption));
                engine.set_colliding(true);
            }
            Request::AwaitHold { host, is_awaited } => {
                return Some(engine.await_hold(host, is_awaited).into());
            }
            Request::Run { until_us, is_watching, is_listening } => {
                engine.set_watching(is_watching);
                return Some(self.run(Time::from_nanos(until_us.saturating_mul(1000)), is_listening));
            }
            Request::Connect { host, port } => return Some(self.connect(host, port)),
            Request::Send { connection, ref data } => return self.send(connection, &data.0),
            Request::Receive { connection, capacity } => {
                let (host, _) = self.connections.get(&connection)?;
                let received =
                    engine.interface_for_master(*host).receive(SocketId(connection), capacity, false);
                return Some(received.map_or_else(negative, |(bytes, _)| text_of(&bytes).into()));
            }
            Request::Close { connection } => {
                let (host, _) = self.connections.remove(&connection)?;
                engine.interface_for_master(host).close(SocketId(connection));
            }
            Request::Rate { ref per_second } => engine.network().allowance().per_second = per_second.as_f64(),
            Request::Command => engine.network().allowance().commands += 1,
            Request::Links { ref links } => {
                let links: SortedMap<_, _> =
                    links.iter().map(|link| ((link.sender, link.receiver), faults_of(link))).collect();
                engine.network().change_links(links.keys().copied(), |ends, faults| *faults = links[&ends]);
            }
            Request::Reset { ref links } => engine.network().reset(|ends| links.contains(&ends)),
            Request::Park { ref links } => engine.network().park(links.clone()),
            Request::Unpark { ref links } => engine.network().unpark(links.clone()),
            Request::Killed { host } => engine.network().interrupt_writes(host),
            Request::Died { host } => engine.network().lose_held_data(host),
            Request::Quorum { seed, rounds, ref servers, may_reset, may_restart } if servers.len() >= 3 => {
                let permissions = Permissions::new(may_reset, may_restart);
                let schedule = Schedule::new(seed, servers.clone(), rounds, permissions)
                    .colliding_after(rounds.saturating_sub(STORY_TURNS / (servers.len() as u64 / 2 + 1)));
                self.quorum = Some(Rc::new(Quorum::new(schedule)));
            }
            Request::QuorumMoves { answered } => {
                return Some(Rc::make_mut(self.quorum.as_mut()?).next_moves(answered).into());
            }
            Request::QuorumEnd => self.quorum = None,
            _ => return inspect(engine, request),
        }
        Some(Value::Null)
    }

    fn start(&mut self, host: u32, program: Program) -> Value {
        self.lose_power(host);
        let (kind, text) = match self.engine.start(host, program) {
            Ok(()) => return Value::Null,
            Err(Error::Unavailable(why)) => ("unavailable", why),
            Err(error @ Error::Start(_)) => ("unstartable", error.to_string()),
            Err(error) => ("failed", error.to_string()),
        };
        json!({"kind": kind, "text": text})
    }

    fn lose_power(&mut self, host: u32) {
        let has_taken = !self.engine.lose_power(host).is_empty();
        if let Some(has_spared) = self.engine.files_of(host).and_then(|files| files.has_spared()) {
            self.report(self.engine.now(), host, What::PowerLoss { has_taken, has_spared });
        }
    }

    fn report(&mut self, at: Time, host: u32, what: What) {
        self.events.push(HostEvent { at_us: micros(at), host, what });
    }

    fn run(&mut self, until: Time, is_listening: bool) -> Value {
        // After a while, the master must get to see its signals.
        let (mut output_bytes, mut may_be_ready, began) = (0, true, coarse_now());
        if self.engine.is_stopped() {
            self.engine.resume();
        }
        let (earlier, mut advances) = (self.advances.replace(Some(u64::MAX)), 0);
        loop {
            if self.engine.is_stopped() {
                return "stopped".into();
            }
            if is_listening && may_be_ready {
                let is_ready = |(&number, &(host, writes)): (&u64, &(u32, bool))| {
                    let interface = self.engine.interface_for_master(host);
                    let wanted =
                        net::READABLE | net::ERROR | net::HANGUP | if writes { net::WRITABLE } else { 0 };
                    (interface.events(SocketId(number)) & wanted != 0).then_some(number)
                };
                let ready: Vec<_> = self.connections.iter().filter_map(is_ready).collect();
                if !ready.is_empty() {
                    return ready.into();
                }
            }
            let is_late = earlier.map_or_else(|| coarse_now() > began + TURN_MAX, |count| advances == count);
            if is_late {
                ovid_stepper::Work::LateReply.count();
            }
            if output_bytes > OUTPUT_BYTES_MAX || is_late {
                self.advances.set(Some(advances));
                return json!([]);
            } else if !self.engine.advance(until) && !self.engine.is_stopped() {
                return json!([]);
            }
            advances += 1;
            output_bytes = output_bytes.saturating_add(self.collect_events());
            may_be_ready = self.engine.network().take_master_wake();
        }
    }

    /// Returns the size of the output, or the largest number if the master must see an event at once.
    fn collect_events(&mut self) -> usize {
        let mut weight = 0_usize;
        while let Some((at, host, event)) = self.engine.take_event() {
            if let (Some(quorum), Event::Activity { messages, shape, disk_use, .. }) =
                (&mut self.quorum, &event)
            {
                let steps = Rc::make_mut(quorum).observe(host, messages.len(), *shape, disk_use.is_some());
                if let Some(steps) = steps {
                    self.report(at, host, What::QuorumStep { steps });
                    weight = usize::MAX;
                }
                continue;
            }
            self.bytes += ANSWER_BYTES;
            weight = weight.saturating_add(if let Event::Output(_, bytes) = &event {
                self.bytes += bytes.len();
                bytes.len()
            } else {
                usize::MAX
            });
            let what = match event {
                Event::Output(Stream::Out, bytes) => What::Out { data: text_of(&bytes) },
                Event::Output(_, bytes) => What::Err { data: text_of(&bytes) },
                Event::Exited(status) => What::Exited { code: ovid_stepper::exit_code(status) },
                Event::Report(..)
                | Event::RedirectedErrors(..)
                | Event::CommandServed(_)
                | Event::SyncFailed
                | Event::CommandOutput(..)
                | Event::CommandExited(..)
                | Event::ReplacingFile => continue,
                Event::Ended => {
                    // Where a lab's servers can lose power, every end of a server is such a loss.
                    self.lose_power(host);
                    What::Ended
                }
                Event::Notice(notice) => {
                    let text = notice.to_string();
                    match notice {
                        Notice::Refused(_) => What::Refused { text },
                        Notice::Ignored(_) => What::Ignored { text },
                        Notice::Slowed(_) => What::Slowed { text },
                        Notice::Unpreempted(_) => What::Unpreempted { text },
                        _ => What::Leak { text },
                    }
                }
                Event::Activity { messages, shape, disk_use, .. } => {
                    let receivers = messages.iter().map(|&(receiver, _)| receiver).collect();
                    What::Activity { receivers, shape, is_using_disk: disk_use.is_some() }
                }
                Event::Client(..) => unreachable!("the master has no request to listen"),
                Event::Flood(text) => What::Flood { text },
                Event::Failed(text) => What::Failed { text },
                Event::Limit(resource, name) => {
                    What::Failed { text: Error::Limit(resource, name).to_string() }
                }
                Event::Cancelled => What::Failed { text: Error::Cancelled.to_string() },
            };
            self.report(at, host, what);
        }
        if let Some(host) = self.engine.take_awaited_hold() {
            self.report(self.engine.now(), host, What::Held);
            return usize::MAX;
        }
        weight
    }

    fn connect(&mut self, host: u32, port: u16) -> Value {
        let Some(id) = self.engine.interface_for_master(host).connect_locally(port) else {
            return Value::Null;
        };
        self.connections.insert(id.0, (host, false));
        id.0.into()
    }

    fn send(&mut self, connection: u64, bytes: &[u8]) -> Option<Value> {
        let (host, writes) = self.connections.get_mut(&connection)?;
        let interface = self.engine.interface_for_master(*host);
        self.engine.expect_requests(*host);
        self.bytes += bytes.len();
        let sent = interface.send(SocketId(connection), bytes, None);
        *writes = sent.map_or_else(|errno| errno == Errno::AGAIN, |count| count < bytes.len());
        Some(sent.map_or_else(negative, Value::from))
    }
}

/// Answers the requests that look at a run.
fn inspect(engine: &mut Engine, request: &Request) -> Option<Value> {
    Some(match *request {
        Request::Scan { host } => engine.network().has_open_ports(host).into(),
        Request::Traffic => json!(engine.network().traffic()),
        Request::Waits { host } => engine.stepper(host).map_or_default(|it| it.waits()).into(),
        Request::Sockets { host } => engine.network().describe_sockets(host),
        Request::FailedCalls { host } => engine.failed_calls(host).into(),
        Request::LastHold => engine.holds().pop().map_or(Value::Null, |(host, it)| {
            json!({"host": host, "number": it.number, "at_us": it.during_ns.start / 1000, "text": it.text})
        }),
        Request::Deadlocks => match engine.deadlocks() {
            Ok(found) => found.iter().map(|(host, text)| json!({"host": host, "text": text})).collect(),
            Err(error) => error.to_string().into(),
        },
        _ => return super::debugging::answer(engine, request),
    })
}

/// `None` if the command is empty.
fn program_of(launch: &Launch) -> Option<Program> {
    let mut host = Host::default();
    host.mounts =
        launch.mounts.iter().map(|it| Mount::new(it.shown.path(), it.real.path(), it.is_writable)).collect();
    host.name.clone_from(&launch.name);
    host.temporary = Some(launch.temporary.as_ref().map_or_else(std::env::temp_dir, Latin1::path));
    let text = |bytes: &Latin1| bytes.path().into_os_string();
    let (executable, arguments) = launch.words.split_first()?;
    let mut program = Program::new(text(executable), launch.folder.path(), 0);
    program.arguments = arguments.iter().map(text).collect();
    program.environment =
        Some(launch.environment.iter().map(|(name, value)| (text(name), text(value))).collect());
    if launch.power_loss {
        program.power_loss = if launch.total_loss { PowerLoss::Total } else { PowerLoss::InOrder };
    }
    (program.host, program.stall_limit) = (Some(host), STALL_LIMIT);
    Some(program)
}

/// The relay of real time rejects connections across a partition, so a lab's links do too.
fn faults_of(link: &Link) -> Faults {
    let &Link { is_cut, delay_us, is_split, is_merged, drop_percent, duplicate_percent, .. } = link;
    let (cut, delay) = (is_cut.then_some(Cut::Reject), Duration::from_micros(delay_us));
    Faults { cut, delay, is_split, is_merged, drop_percent, duplicate_percent }
}

fn negative(Errno(errno): Errno) -> Value {
    (-errno).into()
}

fn micros(time: Time) -> u64 {
    time.as_nanos() / 1000
}

/// A server that counts in an endless loop wastes this much time at every start.
const STALL_LIMIT: Duration = Duration::from_secs(1);
/// The last rounds of a quorum schedule, which tell stories, times the size of its majorities.
const STORY_TURNS: u64 = 120;
const TURN_MAX: Duration = Duration::from_millis(200);
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// What an answer or an event takes apart from its data.
const ANSWER_BYTES: usize = 500;
