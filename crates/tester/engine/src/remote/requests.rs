//! The master's requests that concern the run itself.

use std::cell::Cell;
use std::ffi::OsString;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_stepper::net::{self, Errno, Network as _, SocketId};
use serde_json::{Value, json};

use super::latin1::{bytes_of, path_of, text_of};
use super::quorum::Quorum;
use crate::links::{Cut, Faults};
use crate::{Engine, Error, Event, Host, Mount, Notice, PowerLoss, Preemption, Program, Record, Stream};

/// What lasts from one request to the next, outside the engine.
#[derive(Clone, Default)]
pub(super) struct State {
    /// The master's connections, by their numbers, each with its host and whether the master waits to write
    /// to it.
    connections: SortedMap<u64, (u32, bool)>,
    quorum: Option<Rc<Quorum>>,
}

/// Everything that comes of one request.
#[derive(Clone, Default)]
pub(super) struct Answer {
    pub(super) result: Value,
    pub(super) now_us: u64,
    pub(super) hash: String,
    pub(super) events: Vec<Value>,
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
    events: Vec<Value>,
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

    /// `None` if the request is malformed.
    pub(super) fn answer(mut self, request: &[Value]) -> Option<Answer> {
        let result = self.carry_out(request)?;
        self.collect_events();
        let Self { engine, connections, quorum, events, bytes, .. } = self;
        let record = engine.network().record().map(Record::take).unwrap_or_default();
        let texts = request.iter().chain([&result]).filter_map(Value::as_str).map(str::len);
        let bytes = bytes + record.len() + texts.sum::<usize>();
        let (now_us, hash) = (micros(engine.now()), engine.fingerprint());
        Some(Answer { result, now_us, hash, events, record, state: State { connections, quorum }, bytes })
    }

    fn carry_out(&mut self, request: &[Value]) -> Option<Value> {
        let [name, host, arguments @ ..] = request else { return None };
        let (host, engine) = (u32::try_from(host.as_u64()?).ok()?, &mut *self.engine);
        match (name.as_str()?, arguments) {
            ("rate", [per_second]) => engine.network().allowance().per_second = per_second.as_f64(),
            (name @ ("console" | "load_agent" | "attach" | "debugging"), _) => {
                return super::debugging::answer(engine, name, host, arguments);
            }
            ("command", []) => engine.network().allowance().commands += 1,
            ("host", [private_port]) => {
                engine.network().add_host(host, None);
                private_port
                    .as_u64()
                    .and_then(|port| port.try_into().ok())
                    .inspect(|&port| engine.network().hide_port(host, port));
            }
            ("start", [program]) => {
                self.lose_power(host);
                return Some(match self.engine.start(host, program_of(program)?) {
                    Ok(()) => Value::Null,
                    Err(Error::Unavailable(why)) => json!(["unavailable", why]),
                    Err(error @ Error::Start(_)) => json!(["unstartable", error.to_string()]),
                    Err(error) => json!(["failed", error.to_string()]),
                });
            }
            ("kill", []) => self.lose_power(host),
            ("pause", [is_paused]) => engine.set_paused(host, is_paused.as_bool()?),
            ("killed", []) => engine.network().interrupt_writes(host),
            ("died", []) => engine.network().lose_held_data(host),
            ("links", [links]) => {
                let links: SortedMap<_, _> = links.as_array()?.iter().map(link_of).collect::<Option<_>>()?;
                engine.network().change_links(links.keys().copied(), |ends, faults| *faults = links[&ends]);
            }
            (name @ ("reset" | "park" | "unpark"), [links]) => {
                let links: Vec<(u32, u32)> = serde_json::from_value(links.clone()).ok()?;
                match name {
                    "park" => engine.network().park(links),
                    "unpark" => engine.network().unpark(links),
                    _ => engine.network().reset(|ends| links.contains(&ends)),
                }
            }
            ("quorum", _) => self.quorum = Some(Rc::new(Quorum::new(arguments)?)),
            ("quorum_moves", [answered]) => {
                let answered = serde_json::from_value(answered.clone()).ok()?;
                return Some(Rc::make_mut(self.quorum.as_mut()?).next_moves(answered).into());
            }
            ("quorum_end", []) => self.quorum = None,
            ("scan", []) => return Some(engine.network().has_open_ports(host).into()),
            ("traffic", []) => return Some(json!(engine.network().traffic())),
            ("preempt", [longest_us, seed, count_max]) => {
                let longest = Duration::from_micros(longest_us.as_u64()?);
                let preemption =
                    Preemption::new(seed.as_u64()?, longest, count_max.as_u64().unwrap_or(u64::MAX));
                engine.set_preemption(0..u32::MAX, (!longest.is_zero()).then_some(preemption));
            }
            ("await_hold", [is_awaited]) => {
                return Some(engine.await_hold(host, is_awaited.as_bool()?).into());
            }
            (name @ ("stop_at" | "stop_at_end" | "look" | "cores" | "stacks"), _) => {
                return super::stops::answer(engine, name, host, arguments);
            }
            ("run", [until_us, stop_us, is_watching, is_listening]) => {
                engine.set_watching(is_watching.as_bool()?);
                let time = |value: &Value| value.as_u64().map(|us| Time::from_nanos(us.saturating_mul(1000)));
                return Some(self.run(time(until_us)?, time(stop_us), is_listening.as_bool()?));
            }
            ("connect", [port]) => return Some(self.connect(host, port.as_u64()?.try_into().ok()?)),
            (name, [number, arguments @ ..]) => return self.transfer(name, number.as_u64()?, arguments),
            (name, []) => return self.inspect(name, host),
        }
        Some(Value::Null)
    }

    /// Tells the master whether the loss has taken anything, and whether it has spared anything.
    fn lose_power(&mut self, host: u32) {
        let has_taken = !self.engine.lose_power(host).is_empty();
        if let Some(has_spared) = self.engine.files_of(host).and_then(|files| files.has_spared()) {
            let value = [has_taken, has_spared];
            self.events.push(json!([micros(self.engine.now()), host, "power_loss", value]));
        }
    }

    /// Answers a question about the programs.
    fn inspect(&mut self, name: &str, host: u32) -> Option<Value> {
        let engine = &mut *self.engine;
        Some(match name {
            "waits" => engine.stepper(host).map(|it| it.waits()).unwrap_or_default().into(),
            "failed_calls" => engine.failed_calls(host).into(),
            "last_hold" => {
                json!(engine.holds().pop().map(|(host, it)| (
                    host,
                    it.number,
                    it.during_ns.start / 1000,
                    it.text
                )))
            }
            "deadlocks" => engine.deadlocks().map_or_else(|error| error.to_string().into(), |it| json!(it)),
            _ => return None,
        })
    }

    /// Runs until the time `until`, or until the master has something to do. The result is `"stopped"` if
    /// the run is at its stop, and otherwise the connections that are ready, if the master is listening.
    /// Only the master of 0.4.0 gives its `stop` here.
    fn run(&mut self, until: Time, stop: Option<Time>, is_listening: bool) -> Value {
        #[expect(
            clippy::disallowed_methods,
            reason = "the master must get to see a signal, and then goes on"
        )]
        let (mut output_bytes, mut may_be_ready, began) = (0, true, Instant::now());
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
            let is_late = earlier.map_or_else(|| began.elapsed() > TURN_MAX, |count| advances == count);
            if output_bytes > OUTPUT_BYTES_MAX || is_late {
                self.advances.set(Some(advances));
                return json!([]);
            } else if stop
                .is_some_and(|stop| self.engine.next_due().map_or(until, |due| due.min(until)) > stop)
            {
                return "stopped".into();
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
            if let (Some(quorum), Event::Activity { messages, shape, disk_use }) = (&mut self.quorum, &event)
            {
                let steps = Rc::make_mut(quorum).observe(host, messages.len(), *shape, disk_use.is_some());
                if let Some(steps) = steps {
                    self.events.push(json!([micros(at), host, "quorum_step", steps]));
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
            let (name, value) = match event {
                Event::Output(stream, bytes) => {
                    (if stream == Stream::Out { "out" } else { "err" }, text_of(&bytes))
                }
                Event::Exited(status) => ("exited", ovid_stepper::exit_code(status).into()),
                Event::Report(..)
                | Event::SyncFailed
                | Event::CommandOutput(..)
                | Event::CommandExited(..)
                | Event::ReplacingFile => continue,
                Event::Ended => {
                    // Where a lab's servers can lose power, every end of a server is such a loss.
                    self.lose_power(host);
                    ("ended", Value::Null)
                }
                Event::Notice(notice @ Notice::Refused(_)) => ("refused", notice.to_string().into()),
                Event::Notice(notice @ Notice::Ignored(_)) => ("ignored", notice.to_string().into()),
                Event::Notice(notice @ Notice::Slowed(_)) => ("slowed", notice.to_string().into()),
                Event::Notice(notice @ Notice::Unpreempted(_)) => ("unpreempted", notice.to_string().into()),
                Event::Notice(notice) => ("leak", notice.to_string().into()),
                Event::Activity { messages, shape, disk_use } => {
                    let receivers: Vec<_> = messages.iter().map(|(receiver, _)| receiver).collect();
                    ("activity", json!([receivers, shape, disk_use.is_some()]))
                }
                Event::Flood(text) => ("flood", text.into()),
                Event::Failed(why) => ("failed", why.into()),
                Event::Limit(resource, name) => ("failed", Error::Limit(resource, name).to_string().into()),
                Event::Cancelled => ("failed", Error::Cancelled.to_string().into()),
            };
            self.events.push(json!([micros(at), host, name, value]));
        }
        if let Some(host) = self.engine.take_awaited_hold() {
            self.events.push(json!([micros(self.engine.now()), host, "held", null]));
            return usize::MAX;
        }
        weight
    }

    /// The number of a new connection to a port of a host, or null if nothing accepts it at once.
    fn connect(&mut self, host: u32, port: u16) -> Value {
        let Some(id) = self.engine.interface_for_master(host).connect_locally(port) else {
            return Value::Null;
        };
        self.connections.insert(id.0, (host, false));
        id.0.into()
    }

    /// Handles a request that concerns a connection. An error is a negative number.
    fn transfer(&mut self, name: &str, number: u64, arguments: &[Value]) -> Option<Value> {
        let ((host, writes), id) = (self.connections.get_mut(&number)?, SocketId(number));
        let interface = self.engine.interface_for_master(*host);
        let result = match (name, arguments) {
            ("send", [text]) => {
                let bytes = bytes_of(text)?;
                if let Some(stepper) = self.engine.stepper(*host) {
                    stepper.expect_requests();
                }
                let result = interface.send(id, &bytes, None);
                *writes = result.map_or_else(|errno| errno == Errno::AGAIN, |count| count < bytes.len());
                result.map(Value::from)
            }
            ("receive", [capacity]) => interface
                .receive(id, capacity.as_u64()?.try_into().ok()?, false)
                .map(|(bytes, _)| text_of(&bytes)),
            ("close", []) => {
                interface.close(id);
                self.connections.remove(&number);
                Ok(Value::Null)
            }
            _ => return None,
        };
        Some(result.unwrap_or_else(|Errno(errno)| (-errno).into()))
    }
}

fn program_of(fields: &Value) -> Option<Program> {
    let list = |name: &str| fields[name].as_array().map(|entries| entries.iter());
    let mount = |it: &Value| Some(Mount::new(path_of(&it[0])?, path_of(&it[1])?, it[2].as_bool()?));
    let mut host = Host::default();
    host.mounts = list("mounts")?.map(mount).collect::<Option<_>>()?;
    host.name = fields["name"].as_str().map(Into::into);
    host.temporary = Some(path_of(&fields["temporary"]).unwrap_or_else(std::env::temp_dir));
    let mut words = list("words")?.map(|word| path_of(word).map(OsString::from));
    let mut program = Program::new(words.next()??, path_of(&fields["folder"])?, 0);
    program.arguments = words.collect::<Option<_>>()?;
    let variable = |it: &Value| Some((path_of(&it[0])?.into(), path_of(&it[1])?.into()));
    program.environment = Some(list("environment")?.map(variable).collect::<Option<_>>()?);
    if fields["power_loss"].as_bool()? {
        program.power_loss = if fields["total_loss"] == true { PowerLoss::Total } else { PowerLoss::InOrder };
    }
    (program.host, program.stall_limit) = (Some(host), STALL_LIMIT);
    Some(program)
}

/// The relay of real time rejects connections across a partition, so a lab's links do too.
fn link_of(link: &Value) -> Option<((u32, u32), Faults)> {
    // The percentages are left out if both are 0.
    let (first, percentages) = link.as_array()?.split_at_checked(6)?;
    let (drop_percent, duplicate_percent) =
        if percentages.is_empty() { (0, 0) } else { serde_json::from_value(percentages.into()).ok()? };
    let (from, to, is_cut, delay_us, is_split, is_merged): (_, _, bool, _, _, _) =
        serde_json::from_value(first.into()).ok()?;
    let faults = Faults {
        cut: is_cut.then_some(Cut::Reject),
        delay: Duration::from_micros(delay_us),
        is_split,
        is_merged,
        drop_percent,
        duplicate_percent,
    };
    Some(((from, to), faults))
}

fn micros(time: Time) -> u64 {
    time.as_nanos() / 1000
}

/// A server that counts in an endless loop wastes this much time at every start.
const STALL_LIMIT: Duration = Duration::from_secs(1);
const TURN_MAX: Duration = Duration::from_millis(200);
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// What an answer or an event takes apart from its data.
const ANSWER_BYTES: usize = 500;
