//! Overlay programs written as state machines, so that the same code runs on real sockets and in the
//! simulator.

use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Input, NoMessage, Outbox};

use super::{Member, MemberEvent, MemberSettings};

/// A program on an overlay. It has no thread, clock or socket of its own.
pub trait Application {
    /// Handles an event. Use `member` to send messages.
    fn on_event(&mut self, now: Time, event: MemberEvent, member: &mut Member);

    /// Handles a line of user input and returns the reply.
    fn on_line(&mut self, _now: Time, line: &str, _member: &mut Member) -> String {
        format!("error {line:?} is not understood")
    }

    /// Takes the next line of output for the user, without a trailing newline.
    fn next_line(&mut self) -> Option<String> {
        None
    }

    /// The time at which to call [`Application::on_timeout`] next.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Runs the timers that have expired. May be called early.
    fn on_timeout(&mut self, _now: Time, _member: &mut Member) {}
}

/// An agent that runs an [`Application`] on an overlay member.
#[derive(Debug)]
pub struct Participant<A> {
    application: A,
    member: Member,
}

impl<A: Application> Participant<A> {
    /// Creates the agent without starting it. See [`Member::new`] for `seed` and `calendar`.
    pub fn new(application: A, settings: MemberSettings, seed: u64, calendar: Calendar) -> Self {
        Self { application, member: Member::new(settings, seed, calendar) }
    }

    /// The application.
    pub fn application(&self) -> &A {
        &self.application
    }

    /// The overlay member.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// The overlay member, for sending or joining. Afterwards, give the agent an input such as a timeout,
    /// because the member's network requests go out only when the agent handles an input.
    pub fn member_mut(&mut self) -> &mut Member {
        &mut self.member
    }

    /// Passes a line of user input to the application and returns the reply. Afterwards, give the agent an
    /// input, because any resulting messages are sent only when the agent handles one.
    pub fn on_line(&mut self, now: Time, line: &str) -> String {
        self.application.on_line(now, line, &mut self.member)
    }
}

impl<A: Application> Agent for Participant<A> {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let Self { application, member } = self;
        match input {
            Input::Start => member.start(),
            Input::Timeout => {
                member.timeout(now);
                application.on_timeout(now, member);
            }
            Input::Outside(event) => {
                member.on_event(now, event);
            }
            Input::Commands { commands } => {
                commands.obey(out, |line, _| Some(application.on_line(now, line, member)));
            }
            _ => {}
        }
        while let Some(event) = member.next_event() {
            if matches!(event, MemberEvent::LinkUp(_) | MemberEvent::LinkDown(..)) {
                out.note(|| format!("neighbours {:?}", member.peers()));
            }
            application.on_event(now, event, member);
        }
        while let Some(request) = member.next_request() {
            out.outside(request);
        }
        while let Some(line) = application.next_line() {
            out.say(line);
        }
    }

    fn deadline(&self) -> Option<Time> {
        [self.member.deadline(), self.application.deadline()].into_iter().flatten().min()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.member.counters()
    }
}
