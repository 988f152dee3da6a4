//! Wraps replicas and fronts in one agent type, because a simulated world hosts only one type.

use std::convert::Infallible;

use ovid_agent::time::Time;
use ovid_agent::{Agent, AgentBytes, DiskSpace, Input, Outbox, Port, Wire};
use ovid_log::front::Front;
use ovid_log::raft;
use ovid_log::replicated::ReplicatedMessage;
use ovid_log::shard::ShardMessage;

use crate::message::Message;
use crate::state::UPGRADE;

type Msg = ReplicatedMessage<raft::Message, ShardMessage<Message>>;

pub(super) struct Node(pub(super) Box<dyn Agent<Msg = Msg>>);

/// A front that exchanges decoded messages, which makes traces readable.
pub(super) struct TypedFront(pub(super) Front);

impl Agent for Node {
    type Msg = Msg;

    fn handle(&mut self, now: Time, input: Input<'_, Msg>, out: &mut Outbox<Msg>) {
        self.0.handle(now, input, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.0.deadline()
    }

    fn about(&self) -> Option<String> {
        self.0.about()
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.0.visible_state()
    }

    fn halted(&self) -> Option<&str> {
        // An old replica that receives a snapshot from a new one halts until it is upgraded, as it should.
        self.0.halted().filter(|why| !why.ends_with(UPGRADE))
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.0.set_disk_space(space);
    }
}

impl Agent for TypedFront {
    type Msg = Msg;

    fn handle(&mut self, now: Time, input: Input<'_, Msg>, out: &mut Outbox<Msg>) {
        let encode = |message: Msg| AgentBytes { kind: message.kind(), bytes: message.encode_shared() };
        let decode =
            |message: AgentBytes| Msg::decode(Port::ANSWERS, &message.bytes).expect("it was encoded here");
        let Ok(input) = input.try_map(|_, message| Ok::<_, Infallible>(encode(message)));
        let mut outbox = Outbox::new(out.tracing());
        self.0.handle(now, input, &mut outbox);
        outbox.drain().for_each(|output| out.push(output.map(decode)));
    }

    fn deadline(&self) -> Option<Time> {
        self.0.deadline()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.0.counters()
    }

    fn about(&self) -> Option<String> {
        self.0.about()
    }
}
