//! Wraps servers and users in one agent type, because a simulated world hosts agents of only one type.

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, NoMessage, Outbox, Output};
use ovid_log::raft::Message;
use ovid_log::replicated::ReplicatedMessage;

use super::user::User;
use crate::service::MessengerMessage;

/// The messages between servers. Users communicate only with servers, over connections.
pub(super) type ServerMessage = ReplicatedMessage<Message, MessengerMessage>;

/// A server, possibly with an injected bug.
pub(super) type Server = Box<dyn Agent<Msg = ServerMessage>>;

pub(super) enum Node {
    Server(Server),
    User(User),
}

impl Agent for Node {
    type Msg = ServerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, ServerMessage>, out: &mut Outbox<ServerMessage>) {
        match self {
            Self::Server(server) => server.handle(now, input, out),
            Self::User(user) => {
                let input = match input {
                    Input::Start => Input::Start,
                    Input::Timeout => Input::Timeout,
                    Input::Commands { commands } => Input::Commands { commands },
                    Input::Outside(event) => Input::Outside(event),
                    _ => return,
                };
                let mut outbox: Outbox<NoMessage> = Outbox::new(out.tracing());
                user.handle(now, input, &mut outbox);
                for output in outbox.drain() {
                    match output {
                        Output::Outside(request) => out.outside(request),
                        Output::Note { text } => out.note(|| text),
                        other => unreachable!("users of this world only dial and send: {other:?}"),
                    }
                }
            }
        }
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        if let Self::Server(server) = self {
            server.set_disk_space(space);
        }
    }

    fn log_status(&self) -> Option<ovid_agent::LogStatus> {
        if let Self::Server(server) = self { server.log_status() } else { None }
    }

    fn about(&self) -> Option<String> {
        match self {
            Self::Server(server) => server.about(),
            Self::User(user) => user.about(),
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Self::Server(server) => server.deadline(),
            Self::User(user) => user.deadline(),
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Server(server) => server.visible_state(),
            Self::User(user) => user.visible_state(),
        }
    }
}

impl Node {
    /// A server that does not take part in a replicated log.
    pub(super) fn without_log(agent: impl Agent<Msg = MessengerMessage> + 'static) -> Self {
        Self::Server(Box::new(WithoutLog(agent)))
    }
}

struct WithoutLog<A>(A);

impl<A: Agent<Msg = MessengerMessage>> Agent for WithoutLog<A> {
    type Msg = ServerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, ServerMessage>, out: &mut Outbox<ServerMessage>) {
        let own = |_, message| if let ReplicatedMessage::Service(own) = message { Ok(own) } else { Err(()) };
        let Ok(input) = input.try_map(own) else { return };
        let mut outbox = Outbox::new(out.tracing());
        self.0.handle(now, input, &mut outbox);
        for output in outbox.drain() {
            out.push(output.map(ReplicatedMessage::Service));
        }
    }

    fn about(&self) -> Option<String> {
        self.0.about()
    }

    fn deadline(&self) -> Option<Time> {
        self.0.deadline()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.0.counters()
    }
}
