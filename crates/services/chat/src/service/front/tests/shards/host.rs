//! A test harness that runs two fronts and three single-member shards. It can hold back the messages on
//! individual links.
//!
//! *Fronts* are the client-facing agents of a sharded chat.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{
    Agent, Attrs, Commands, Configure, Conn, Dest, Index, Input, LogKeeper, NetworkEvent, NetworkRequest,
    Opening, Outbox, Output, Peer, Port, Request, Session, Setup, Taken, Wire,
};
use prost::Message as _;

use super::super::super::test_cluster::{PASSWORD, access, code, compute, login, messages_of, registration};
use super::super::super::{CLIENTS, wire};
use crate::proto::{ErrorCode, Route};
use crate::service::MessengerMessage;
use crate::service::shards::{Member, ShardFront};

/// The agents' ids. `DIRECTORY`, `ONE` and `TWO` are the shards, and `NEAR` and `FAR` are the fronts. New
/// conversations are assigned round-robin to `ONE`, `TWO` and `DIRECTORY`.
pub(super) const DIRECTORY: u32 = 0;
pub(super) const ONE: u32 = 1;
pub(super) const TWO: u32 = 2;
pub(super) const NEAR: u32 = 3;
pub(super) const FAR: u32 = 4;

/// A client, identified by its front and its connection to that front.
pub(super) type Client = (u32, Conn);

pub(super) struct Host {
    now: Time,
    attrs: Attrs,
    agents: SortedMap<u32, Box<dyn Agent<Msg = MessengerMessage>>>,
    outputs: VecDeque<(u32, Output<MessengerMessage>)>,
    /// The (sender, receiver) pairs whose messages are held back.
    pub(super) held: SortedSet<(u32, u32)>,
    pub(super) logs: SortedMap<u32, Vec<u8>>,
    /// A front that imitates an older version with feature level 1, and so does not announce its level.
    pub(super) old_front: Option<u32>,
    /// The connections that the fronts have closed.
    pub(super) closed: SortedSet<Conn>,
    received: SortedMap<Conn, Vec<Route>>,
    /// The response to the last command.
    reply: Option<String>,
    numbers: u32,
}

impl Host {
    pub(super) fn new(limits: &str) -> Self {
        Self::with(&format!(r#""limits": {limits}"#))
    }

    pub(super) fn with(attrs: &str) -> Self {
        let attrs = format!(r#"{{"clients": "127.0.0.1:1", {attrs}}}"#);
        let mut attrs = serde_json::from_str(&attrs).expect("an object");
        crate::service::testing::lift_restrictions(&mut attrs);
        let mut host = Self {
            now: Time::ZERO,
            attrs,
            agents: SortedMap::new(),
            outputs: VecDeque::new(),
            held: SortedSet::new(),
            logs: SortedMap::new(),
            old_front: None,
            closed: SortedSet::new(),
            received: SortedMap::new(),
            reply: None,
            numbers: 0,
        };
        for shard in [DIRECTORY, ONE, TWO] {
            let mut setup = Setup::new("m", &host.attrs, &[], 1).with_log(LogKeeper::Disk).with_shard(shard);
            host.agents.insert(shard, Box::new(Member::configure(&mut setup).expect("valid settings")));
        }
        host.start_front(NEAR, 3);
        host.start_front(FAR, 3);
        host
    }

    pub(super) fn start_front(&mut self, front: u32, shards: u32) {
        self.numbers += 1;
        let routes: Vec<String> = (1..=shards).map(|shard| format!("1/{shard}.1")).collect();
        let mut setup = Setup::new("f", &self.attrs, &routes, self.numbers.into());
        self.agents.insert(front, Box::new(ShardFront::configure(&mut setup).expect("valid settings")));
        self.input(front, Input::Start);
        self.advance(500);
    }

    /// Holds back everything that fronts send to a shard.
    pub(super) fn stall(&mut self, shard: u32) {
        self.held.extend([(NEAR, shard), (FAR, shard)]);
    }

    pub(super) fn release(&mut self) {
        self.held.clear();
        self.settle();
    }

    pub(super) fn advance(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now = self.now + Duration::from_millis(50);
            self.settle();
        }
    }

    pub(super) fn connect(&mut self, front: u32) -> Client {
        self.numbers += 1;
        let (conn, peer) = (Conn(self.numbers.into()), ([127, 0, 0, 1], 9).into());
        self.input(
            front,
            Input::Outside(NetworkEvent::Opened { conn, by: Opening::Accepted(CLIENTS), peer }),
        );
        (front, conn)
    }

    pub(super) fn register(&mut self, front: u32, name: &str) -> Client {
        let client = self.connect(front);
        self.done(client, registration(name, Some(login(name))));
        client
    }

    /// Logs in again as the same client instance. Also returns the next message number that the chat expects.
    pub(super) fn log_in(&mut self, front: u32, name: &str) -> (Client, u64) {
        let client = self.connect(front);
        let answer = self.done(client, access(name, PASSWORD, Some(login(name))));
        (client, answer.welcome.expect("a welcome").expected())
    }

    pub(super) fn send(&mut self, (front, conn): Client, route: Route) {
        let mut bytes = Vec::new();
        wire::put_route(&Route { id: 1, ..route }, false, &mut bytes);
        let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("the frames are within the limit");
        self.input(front, Input::Outside(NetworkEvent::Frames { conn, frames }));
        self.settle();
    }

    /// Sends a request and asserts that it succeeds.
    #[track_caller]
    pub(super) fn done(&mut self, client: Client, route: Route) -> Route {
        self.send(client, route);
        let mut answers = self.take(client, 1);
        assert_eq!(answers.iter().map(code).collect::<Vec<_>>(), [ErrorCode::None], "{answers:?}");
        answers.remove(0)
    }

    /// Takes the `Route`s with this `id` that a client was sent. Responses have id 1, and pushes have id 0.
    pub(super) fn take(&mut self, (_, conn): Client, id: i64) -> Vec<Route> {
        self.settle();
        self.received.entry(conn).or_default().extract_if(.., |route| route.id == id).collect()
    }

    pub(super) fn codes(&mut self, client: Client) -> Vec<ErrorCode> {
        self.take(client, 1).iter().map(code).collect()
    }

    pub(super) fn texts(&mut self, client: Client) -> Vec<String> {
        self.take(client, 0).into_iter().flat_map(messages_of).map(|message| message.payload).collect()
    }

    /// Sends a command to a front, and returns the response if it is available.
    pub(super) fn command(&mut self, front: u32, line: &str) -> Option<String> {
        self.numbers += 1;
        let (line, taken) = (format!("{line}\n"), Taken::default());
        let request = Request { session: Session(0), number: self.numbers.into() };
        self.input(
            front,
            Input::Commands { commands: Commands::new(line.as_bytes(), true, request, &taken) },
        );
        self.settle();
        self.reply.take()
    }

    fn input(&mut self, agent: u32, input: Input<'_, MessengerMessage>) {
        let mut out = Outbox::default();
        self.agents.get_mut(&agent).expect("an agent").handle(self.now, input, &mut out);
        self.outputs.extend(out.drain().map(|output| (agent, output)));
    }

    pub(super) fn set_disk_space(&mut self, agent: u32, space: ovid_agent::DiskSpace) {
        self.agents.get_mut(&agent).expect("an agent").set_disk_space(space);
    }

    fn settle(&mut self) {
        loop {
            let next = self.outputs.iter().position(|(from, output)| {
                !matches!(output, Output::Send { to, .. } if self.held.contains(&(*from, receiver(to))))
            });
            let is_due = |at: Time| at <= self.now;
            let due =
                self.agents.iter().find(|(_, agent)| agent.deadline().is_some_and(is_due)).map(|(id, _)| *id);
            match (next.and_then(|at| self.outputs.remove(at)), due) {
                (Some((agent, output)), _) => self.carry_out(agent, output),
                (None, Some(agent)) => self.input(agent, Input::Timeout),
                (None, None) => return,
            }
        }
    }

    fn carry_out(&mut self, agent: u32, output: Output<MessengerMessage>) {
        match output {
            Output::Send { message, .. }
                if self.old_front == Some(agent) && message.kind() == "ask-level" => {}
            Output::Send { to, message } => {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                let message = MessengerMessage::decode(Port(1), &bytes).expect("a message");
                self.input(receiver(&to), Input::Message { from: Peer(agent), port: Port(1), message });
            }
            Output::Propose { record } => {
                self.logs.entry(agent).or_default().extend(&record);
                self.input(agent, Input::Committed { index: Index(0), record: &record });
            }
            Output::Barrier { token } => self.input(agent, Input::Barrier { token }),
            Output::Compute { token, work } => {
                self.input(agent, Input::Computed { token, done: compute(work) });
            }
            Output::Outside(NetworkRequest::Frames { conn, bytes }) => {
                let (frames, _) =
                    LengthFrames::split(&bytes, usize::MAX).expect("the frames are within the limit");
                self.received
                    .entry(conn)
                    .or_default()
                    .extend(frames.map(|frame| Route::decode(frame).expect("a Route")));
            }
            Output::Reply { parts, .. } => self.reply = String::from_utf8(parts.concat()).ok(),
            Output::Outside(NetworkRequest::HangUp { conn }) => _ = self.closed.insert(conn),
            Output::Outside(_) => {}
            other => panic!("not expected: {other:?}"),
        }
    }
}

fn receiver(to: &Dest) -> u32 {
    match to {
        Dest::Peer(peer, _) => peer.0,
        Dest::Route(name) => name[2..3].parse::<u32>().expect("a shard") - 1,
    }
}
