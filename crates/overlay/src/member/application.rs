//! Programs on an overlay that are state machines: the same code runs on real sockets and in the simulated world.

use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Input, NoMessage, Outbox};

use super::{Member, MemberEvent, MemberSettings};

/// A program on an overlay. It has no thread, clock or socket of its own.
pub trait Application {
    /// Handles an event. To send, it calls the methods of its member.
    fn on_event(&mut self, now: Time, event: MemberEvent, member: &mut Member);

    /// Handles a line of its user, and answers it.
    fn on_line(&mut self, _now: Time, line: &str, _member: &mut Member) -> String {
        format!("error {line:?} is not understood")
    }

    /// Takes what it has to show to its user: the next line, without a newline.
    fn next_line(&mut self) -> Option<String> {
        None
    }

    /// When [`Application::on_timeout`] is to be called.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Does what is due. It may be called early.
    fn on_timeout(&mut self, _now: Time, _member: &mut Member) {}
}

/// The agent that runs an [`Application`] on a member of an overlay.
#[derive(Debug)]
pub struct Participant<A> {
    application: A,
    member: Member,
}

impl<A: Application> Participant<A> {
    /// An agent that is not started. `seed` and `calendar` as in [`Member::new`].
    pub fn new(application: A, settings: MemberSettings, seed: u64, calendar: Calendar) -> Self {
        Self { application, member: Member::new(settings, seed, calendar) }
    }

    /// The program.
    pub fn application(&self) -> &A {
        &self.application
    }

    /// The member of the overlay.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// The member of the overlay, to send or to join. The agent has to get an input afterwards, such as a timeout.
    pub fn member_mut(&mut self) -> &mut Member {
        &mut self.member
    }

    /// Gives the application a line of its user, and returns the answer. The agent has to get an input afterwards.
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
