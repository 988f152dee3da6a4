//! Wraps stores, fronts (shard routers) and clients in one agent type, because a simulated world hosts only
//! one type.

use std::convert::Infallible;

use ovid_agent::time::Time;
use ovid_agent::{Agent, AgentBytes, Input, Outbox, Output, Port, Wire};
use ovid_log::front::Front;
use ovid_log::replicated::ReplicatedMessage;
use ovid_log::shard::ShardMessage;

use super::http_client::HttpClient;
use crate::protocol::Message;
use crate::{Client, ClientMessage, KvsMessage};

/// A store, or a test double.
pub(crate) type Store<M = KvsMessage> = Box<dyn Agent<Msg = M>>;

/// A world's message type, which must be able to carry a [`KvsMessage`].
pub trait ServiceMessage: Wire {
    /// Whether this type can also carry the messages of the HTTP client port.
    const HAS_PORT: bool;

    fn of(message: KvsMessage) -> Self;

    /// The contained [`KvsMessage`], or `None` for any other kind of message.
    fn kvs(self) -> Option<KvsMessage>;
}

impl ServiceMessage for KvsMessage {
    const HAS_PORT: bool = false;

    fn of(message: KvsMessage) -> Self {
        message
    }

    fn kvs(self) -> Option<KvsMessage> {
        Some(self)
    }
}

impl ServiceMessage for Message {
    const HAS_PORT: bool = true;

    fn of(message: KvsMessage) -> Self {
        Self::Text(message)
    }

    fn kvs(self) -> Option<KvsMessage> {
        match self {
            Self::Text(message) => Some(message),
            Self::Http(_) => None,
        }
    }
}

impl<S: ServiceMessage> ServiceMessage for ShardMessage<S> {
    const HAS_PORT: bool = S::HAS_PORT;

    fn of(message: KvsMessage) -> Self {
        Self::Service(S::of(message))
    }

    fn kvs(self) -> Option<KvsMessage> {
        match self {
            Self::Service(message) => message.kvs(),
            Self::Control(_) => None,
        }
    }
}

impl<L: Wire, S: ServiceMessage> ServiceMessage for ReplicatedMessage<L, S> {
    const HAS_PORT: bool = S::HAS_PORT;

    fn of(message: KvsMessage) -> Self {
        Self::Service(S::of(message))
    }

    fn kvs(self) -> Option<KvsMessage> {
        match self {
            Self::Service(message) => message.kvs(),
            _ => None,
        }
    }
}

pub enum Node<M = KvsMessage> {
    Store(Store<M>),
    Client(Box<Client>),
    Http(Box<HttpClient>),
    Front(Box<Front>),
}

impl<M: ServiceMessage> Agent for Node<M> {
    type Msg = M;

    fn handle(&mut self, now: Time, input: Input<'_, M>, out: &mut Outbox<M>) {
        match self {
            Self::Store(store) => store.handle(now, input, out),
            Self::Client(client) => {
                let Some(input) = for_client(input) else { return };
                let mut outbox = Outbox::new(out.tracing());
                client.handle(now, input, &mut outbox);
                for output in outbox.drain() {
                    of_client(output, out);
                }
            }
            Self::Http(client) => {
                let decode = |port, message: M| Message::decode(port, &bytes_of(&message).bytes);
                let Ok(input) = input.try_map(decode) else { return };
                let mut outbox = Outbox::new(out.tracing());
                client.handle(now, input, &mut outbox);
                outbox
                    .drain()
                    .for_each(|output| out.push(output.map(|message| of_bytes(&bytes_of(&message)))));
            }
            Self::Front(front) => {
                let Ok(input) = input.try_map(|_, message| Ok::<_, Infallible>(bytes_of(&message)));
                let mut outbox = Outbox::new(out.tracing());
                front.handle(now, input, &mut outbox);
                outbox.drain().for_each(|output| out.push(output.map(|message| of_bytes(&message))));
            }
        }
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        if let Self::Store(store) = self {
            store.set_disk_space(space);
        }
    }

    fn log_status(&self) -> Option<ovid_agent::LogStatus> {
        if let Self::Store(store) = self { store.log_status() } else { None }
    }

    fn about(&self) -> Option<String> {
        match self {
            Self::Store(store) => store.about(),
            Self::Client(client) => client.about(),
            Self::Http(client) => client.about(),
            Self::Front(front) => front.about(),
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Self::Store(store) => store.deadline(),
            Self::Client(client) => client.deadline(),
            Self::Http(client) => client.deadline(),
            Self::Front(front) => front.deadline(),
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Store(store) => store.visible_state(),
            Self::Client(client) => client.visible_state(),
            Self::Http(client) => client.visible_state(),
            Self::Front(front) => front.visible_state(),
        }
    }
}

fn bytes_of(message: &impl Wire) -> AgentBytes {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    AgentBytes { kind: Wire::kind(message), bytes: bytes.into() }
}

/// Decodes a message from a front. Decoding cannot fail, because a front only forwards client and store
/// messages.
fn of_bytes<M: ServiceMessage>(message: &AgentBytes) -> M {
    M::decode(Port::ANSWERS, &message.bytes).expect("a message of a client or a store")
}

/// Converts an input for the client. Returns `None` if the client would ignore it.
fn for_client<M: ServiceMessage>(input: Input<'_, M>) -> Option<Input<'_, ClientMessage>> {
    Some(match input {
        Input::Start => Input::Start,
        Input::Timeout => Input::Timeout,
        Input::Commands { commands } => Input::Commands { commands },
        Input::Message { from, port, message } => {
            Input::Message { from, port, message: ClientMessage::Kvs(message.kvs()?) }
        }
        _ => return None,
    })
}

/// Converts a client's output. Simulated clients have no terminal, so terminal output cannot occur.
fn of_client<M: ServiceMessage>(output: Output<ClientMessage>, out: &mut Outbox<M>) {
    match output {
        Output::Send { to, message: ClientMessage::Kvs(message) } => out.send(to, M::of(message)),
        Output::Reply { to, parts } => out.reply_parts(to, parts),
        Output::Note { text } => out.note(|| text),
        other => unreachable!("clients of this world have no terminals and no logs: {other:?}"),
    }
}
