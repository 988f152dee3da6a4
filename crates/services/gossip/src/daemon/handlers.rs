//! Event handlers: commands that this host runs in response to cluster events. Scripts written for
//! `serf agent -event-handler` run unchanged.
//!
//! **State.** Events are first coalesced ([`coalescer`]), then queued as invocations that run one at a time.
//! A slow handler delays all later invocations.
//!
//! **Invocation.** A handler runs under `/bin/sh -c` with the daemon's working directory and environment,
//! plus these variables:
//! - Always: `SERF_EVENT`, `SERF_SELF_NAME`, `SERF_SELF_ROLE`, and `SERF_TAG_X` for each tag `x` of this
//!   member.
//! - For a user event: `SERF_USER_EVENT` and `SERF_USER_LTIME`.
//! - For a query: `SERF_QUERY_NAME` and `SERF_QUERY_LTIME`.
//!
//! Standard input holds the payload of a user event or query. For a membership event, it holds one
//! tab-separated line per member with its name, address, role and tags. A query handler's output becomes the
//! response if it fits in [`ANSWER_BYTES_MAX`], the exit status is 0, and no other handler has responded.
//!
//! A member update is reported only once. (Serf reports it again with every later change to any member.)

mod coalescer;
mod filter;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use log::{debug, warn};
use ovid_agent::health::Vitals;
use ovid_agent::time::Time;
use ovid_agent::{CommandExit, CommandResult, Done, HostCommand, Work, log_throttle};

pub(crate) use self::coalescer::MemberChange;
use self::coalescer::{EventCoalescer, MemberCoalescer};
pub(crate) use self::filter::Handler;
#[cfg(test)]
pub(crate) use self::filter::HandlerError;
use self::filter::Subject;
use super::model::{Event, Member, Query};

/// One cluster's event handlers and their queued invocations.
///
/// After each method call, drain the outputs with [`next_output`](Self::next_output). Call
/// [`timeout`](Self::timeout) when the [`deadline`](Self::deadline) has passed.
#[derive(Debug)]
pub(crate) struct Handlers {
    handlers: Vec<Handler>,
    token: u64,
    /// The environment variables that describe this member.
    own: BTreeMap<String, String>,
    members: MemberCoalescer,
    events: EventCoalescer,
    calls: VecDeque<Invocation>,
    running: Option<Running>,
    /// The last query that a handler responded to.
    answered: Option<u128>,
    outputs: VecDeque<HandlerOutput>,
    dropped: u64,
}

/// An action that the daemon performs on behalf of the handlers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HandlerOutput {
    /// Run a command. Pass its result to [`Handlers::computed`].
    Work { token: u64, work: Work },
    /// Respond to a query.
    Answer { query: u128, payload: Bytes },
}

#[derive(Debug)]
struct Invocation {
    command: HostCommand,
    /// The id and deadline of the query that this invocation may respond to.
    query: Option<(u128, Time)>,
}

#[derive(Debug)]
struct Running {
    line: String,
    query: Option<(u128, Time)>,
    /// When to warn that the handler is slow.
    slow_at: Option<Time>,
}

/// The maximum size of a query response.
pub(crate) const ANSWER_BYTES_MAX: usize = 1024;
/// The maximum number of queued invocations.
const INVOCATIONS_MAX: usize = 4096;
/// A handler that runs longer than this is logged, because it delays all later invocations.
const SLOW_THRESHOLD: Duration = Duration::from_secs(1);

impl Handlers {
    /// Creates the handlers. `token` identifies the running command; one token is enough because handlers run
    /// one at a time.
    pub(crate) fn new(handlers: Vec<Handler>, token: u64) -> Self {
        Self {
            handlers,
            token,
            own: BTreeMap::new(),
            members: MemberCoalescer::default(),
            events: EventCoalescer::default(),
            calls: VecDeque::new(),
            running: None,
            answered: None,
            outputs: VecDeque::new(),
            dropped: 0,
        }
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        if !self.handlers.is_empty() {
            vitals.limit("waiting event handlers", self.calls.len(), INVOCATIONS_MAX);
        }
    }

    /// Replaces the handlers. Invocations that are already queued still run.
    #[cfg(test)]
    pub(crate) fn set_handlers(&mut self, handlers: Vec<Handler>) {
        self.handlers = handlers;
    }

    /// Sets the name and the tags of this member.
    pub(crate) fn set_own(&mut self, name: &str, tags: &BTreeMap<String, String>) {
        let role = tags.get("role").cloned().unwrap_or_default();
        self.own = tags.iter().map(|(tag, value)| (variable_of(tag), value.clone())).collect();
        self.own.insert("SERF_SELF_NAME".to_owned(), name.to_owned());
        self.own.insert("SERF_SELF_ROLE".to_owned(), role);
    }

    /// Sets `OVID_OVERLAY`, which tells handlers which cluster an event is from. Serf has no equivalent. Call
    /// this after [`Self::set_own`], which resets the variables.
    pub(crate) fn set_overlay(&mut self, overlay: &str) {
        self.own.insert("OVID_OVERLAY".to_owned(), overlay.to_owned());
    }

    /// Reports a membership change that affects `members`, which may include the local member.
    pub(crate) fn members(&mut self, now: Time, change: MemberChange, members: &[Member]) {
        if !self.handlers.is_empty() {
            self.members.add(now, change, members);
        }
    }

    /// Reports a user event.
    pub(crate) fn event(&mut self, now: Time, event: &Event) {
        if event.handle_each {
            self.call_for_event(event);
        } else if !self.handlers.is_empty() {
            self.events.add(now, event);
        }
        self.timeout(now);
    }

    /// Whether any handler matches queries with this name.
    pub(crate) fn answers(&self, query: &str) -> bool {
        self.handlers.iter().any(|handler| handler.is_for(Subject::Query(query)))
    }

    /// Reports a query. Responses after `deadline` are discarded.
    pub(crate) fn query(&mut self, now: Time, query: &Query, deadline: Time) {
        let variables =
            [("SERF_QUERY_NAME", query.name.clone()), ("SERF_QUERY_LTIME", query.number.to_string())];
        let answer = Some((query.id, deadline));
        self.call(Subject::Query(&query.name), &variables, &with_newline(&query.payload), answer);
        self.start_next(now);
    }

    /// Processes the result of a handler's command. Returns `false` if the token does not belong to the
    /// handlers.
    pub(crate) fn computed(&mut self, now: Time, token: u64, done: Done) -> bool {
        if token != self.token {
            return false;
        }
        if let Some(running) = self.running.take() {
            self.finish(now, &running, done);
        }
        self.start_next(now);
        true
    }

    /// Takes the next action for the daemon to perform.
    pub(crate) fn next_output(&mut self) -> Option<HandlerOutput> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let slow_at = self.running.as_ref().and_then(|running| running.slow_at);
        [self.members.due(), self.events.due(), slow_at].into_iter().flatten().min()
    }

    /// Fires all expired timers.
    pub(crate) fn timeout(&mut self, now: Time) {
        if self.members.due().is_some_and(|due| due <= now) {
            for (change, members) in self.members.take() {
                let lines: String = members.iter().map(line_of).collect();
                self.call(Subject::Members(change), &[], &lines.into(), None);
            }
        }
        if self.events.due().is_some_and(|due| due <= now) {
            for event in self.events.take() {
                self.call_for_event(&event);
            }
        }
        if let Some(running) = &mut self.running
            && running.slow_at.take_if(|at| *at <= now).is_some()
        {
            let (waiting, line) = (self.calls.len(), &running.line);
            warn!("handlers: a slow handler is delaying others waiting={waiting} handler={line:?}");
        }
        self.start_next(now);
    }

    fn call_for_event(&mut self, event: &Event) {
        let variables =
            [("SERF_USER_EVENT", event.name.clone()), ("SERF_USER_LTIME", event.number.to_string())];
        self.call(Subject::Event(&event.name), &variables, &with_newline(&event.payload), None);
    }

    /// Queues an invocation of each handler that matches `subject`.
    fn call(
        &mut self,
        subject: Subject<'_>,
        variables: &[(&str, String)],
        input: &Bytes,
        query: Option<(u128, Time)>,
    ) {
        for handler in self.handlers.iter().filter(|handler| handler.is_for(subject)) {
            if self.calls.len() >= INVOCATIONS_MAX {
                if log_throttle::should_log(&mut self.dropped) {
                    warn!("handlers: the queue is full, dropped an invocation so_far={}", self.dropped);
                }
                return;
            }
            let mut command = HostCommand::shell(handler.command());
            command.environment = self.own.clone();
            command.environment.insert("SERF_EVENT".to_owned(), subject.kind().to_owned());
            let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
            command.environment.extend(variables);
            command.input = input.clone();
            // As in Serf, a handler may take as long as it needs.
            (command.time_max, command.output_bytes_max) = (None, ANSWER_BYTES_MAX);
            self.calls.push_back(Invocation { command, query });
        }
    }

    fn start_next(&mut self, now: Time) {
        if self.running.is_some() {
            return;
        }
        let Some(Invocation { command, query }) = self.calls.pop_front() else { return };
        let line = command.words.last().cloned().unwrap_or_default();
        self.running = Some(Running { line, query, slow_at: Some(now + SLOW_THRESHOLD) });
        self.outputs.push_back(HandlerOutput::Work { token: self.token, work: Work::Run(command) });
    }

    fn finish(&mut self, now: Time, running: &Running, done: Done) {
        let line = &running.line;
        let CommandResult { output, output_bytes, .. } = match done {
            Done::Ran(result) if result.exit == CommandExit::Status(0) => result,
            Done::Ran(CommandResult { exit, output, .. }) => {
                let output = String::from_utf8_lossy(&output);
                return warn!("handlers: a handler failed why=\"{exit}\" handler={line:?} output={output:?}");
            }
            Done::Failed(why) => return warn!("handlers: cannot run a handler why={why:?} handler={line:?}"),
            _ => return,
        };
        debug!("handlers: a handler finished handler={line:?} output={:?}", String::from_utf8_lossy(&output));
        let Some((query, until)) = running.query.filter(|_| output_bytes > 0) else { return };
        if self.answered == Some(query) {
            return;
        }
        if output_bytes > ANSWER_BYTES_MAX as u64 {
            return warn!("handlers: a query response is too long bytes={output_bytes} handler={line:?}");
        }
        if now > until {
            return warn!("handlers: a query response missed its deadline handler={line:?}");
        }
        self.answered = Some(query);
        self.outputs.push_back(HandlerOutput::Answer { query, payload: output });
    }
}

/// The name of the environment variable for a tag. Characters other than letters, digits and `_` become `_`.
fn variable_of(tag: &str) -> String {
    let fits = |character: &char| character.is_ascii_uppercase() || character.is_ascii_digit();
    let name = tag
        .to_uppercase()
        .chars()
        .map(|character| if fits(&character) { character } else { '_' })
        .collect::<String>();
    format!("SERF_TAG_{name}")
}

/// Terminates a payload with a newline, because the shell's `read` fails on an unterminated line.
fn with_newline(payload: &Bytes) -> Bytes {
    if payload.is_empty() || payload.ends_with(b"\n") {
        return payload.clone();
    }
    [payload, &b"\n"[..]].concat().into()
}

fn line_of(member: &Member) -> String {
    let clean = |text: &str| text.replace('\t', "\\t").replace('\n', "\\n");
    let tags: Vec<String> = member.tags.iter().map(|(tag, value)| format!("{tag}={value}")).collect();
    let role = member.tags.get("role").map_or_default(|role| clean(role));
    let mut line = clean(&member.name);
    let _ = writeln!(line, "\t{}\t{role}\t{}", member.address.ip(), clean(&tags.join(",")));
    line
}

#[cfg(test)]
mod tests;
