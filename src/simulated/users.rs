//! Connects the clients of a [`Run`] to a simulated world.
//!
//! Each request uses its own session, so a late reply is never mistaken for the reply to a newer request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Peer, Session};
use ovid_checkers::history::{Validity, Verdict};
use ovid_maelstrom::codes::Code;
use ovid_maelstrom::message::{Body, Message, Party, body};
use ovid_maelstrom::network::Conditions;
use ovid_maelstrom::run::{Input, Output, Phase, Run, Settings};
use ovid_maelstrom::services::error;
use ovid_sim::{Checker, CommandOutcome, World};
use serde_json::Value;

use super::{Adapter, Reply, kind};

pub(super) struct Users<A> {
    run: Run,
    /// The outputs of the run that have not been carried out yet.
    outputs: Vec<Output>,
    /// The pending requests, by agent and session.
    open: BTreeMap<(Peer, Session), PendingRequest>,
    adapter: PhantomData<A>,
}

struct PendingRequest {
    client: Party,
    request: Body,
}

/// The target request rate, per second. It is usually more than one client can send.
const RATE: f64 = 100.0;
/// The recovery time between the end of the faults and the final reads.
const RECOVERY_TIME: Duration = Duration::from_secs(5);
/// A time limit that is never reached. The load phase ends when the simulation runs out of steps.
const TIME_LIMIT: Duration = Duration::from_secs(1_000_000);
/// A salt for the clients' seed, so that it differs from the seeds that simulations typically use.
const CLIENT_SEED_SALT: u64 = 0x6D61_656C_7374_726D;

impl<A: Adapter> Users<A> {
    pub(super) fn new(nodes: &[Peer], seed: u64) -> Self {
        let count = u32::try_from(nodes.len()).expect("the agent count fits in a u32");
        let settings = Settings {
            nodes: nodes.iter().map(|peer| peer.0).collect(),
            concurrency: count * A::CLIENTS_PER_NODE,
            rate: RATE,
            time_limit: TIME_LIMIT,
            quiet: RECOVERY_TIME,
            // Disable the `Run`'s network conditions and faults, because the simulated world has its own.
            conditions: Conditions::default(),
            faults: [].into(),
            nemesis_interval: TIME_LIMIT,
            traces_messages: false,
            seed: seed ^ CLIENT_SEED_SALT,
        };
        let run = Run::new(settings, A::load(count));
        Self { run, outputs: Vec::new(), open: BTreeMap::new(), adapter: PhantomData }
    }

    /// Sends the requests that are due.
    pub(super) fn act<N: Agent>(&mut self, world: &mut World<N>) {
        self.outputs.extend(self.run.handle(world.now(), Input::Timeout));
        self.carry_out(world);
    }

    /// Finishes the run after the faults have ended: waits for pending replies, lets the agents recover, and
    /// performs the final reads.
    pub(super) fn finish<N: Agent>(&mut self, world: &mut World<N>) {
        while self.run.phase() != Phase::Over {
            self.outputs.extend(self.run.end_load(world.now()));
            self.carry_out(world);
            let until = self.run.deadline().map_or(world.now(), |due| due.max(world.now()));
            while self.outputs.is_empty() && world.step(until) {
                self.observe(world);
                world.forget_happened();
            }
            if self.outputs.is_empty() {
                world.run_until(until);
            }
        }
    }

    fn carry_out<N: Agent>(&mut self, world: &mut World<N>) {
        while !self.outputs.is_empty() {
            for output in std::mem::take(&mut self.outputs) {
                if let Output::Write { node, line } = output {
                    self.ask(world, Peer(node), &line);
                }
            }
        }
    }

    fn ask<N: Agent>(&mut self, world: &mut World<N>, peer: Peer, line: &[u8]) {
        let message: Value = serde_json::from_slice(line).expect("the run writes JSON");
        let client = message["src"].as_str().and_then(|name| name.parse().ok()).expect("a client");
        let request = body(message["body"].clone());
        let session = Session(request["msg_id"].as_u64().expect("client requests have a msg_id"));
        let now = world.now();
        // The agents already know the cluster, so acknowledge setup requests on their behalf.
        if ["init", "topology"].contains(&kind(&request)) {
            return self.answer(now, peer, &PendingRequest { client, request }, Ok(Body::new()));
        }
        let Some(command) = A::command(&request) else {
            return self.answer(now, peer, &PendingRequest { client, request }, Err(Code::NotSupported));
        };
        let asked = PendingRequest { client, request };
        match world.command(peer, session, &command) {
            CommandOutcome::Taken(_) | CommandOutcome::Later => {
                self.open.insert((peer, session), asked);
            }
            CommandOutcome::NotUnderstood => self.answer(now, peer, &asked, Err(Code::NotSupported)),
            CommandOutcome::Dead => self.answer(now, peer, &asked, Err(Code::Unavailable)),
        }
    }

    /// Forwards the replies and crashes of the latest simulation step to the run.
    fn observe<N: Agent>(&mut self, world: &World<N>) {
        let (now, happened) = (world.now(), world.happened());
        for answer in &happened.answers {
            self.read(now, (answer.from, answer.to.session), &answer.line);
        }
        for said in &happened.said {
            for place in self.open_at(said.from) {
                self.read(now, place, &said.line);
            }
        }
        for &crashed in &happened.crashed {
            for place in self.open_at(crashed) {
                if let Some(asked) = self.open.remove(&place) {
                    self.answer(now, crashed, &asked, Err(Code::Crash));
                }
            }
        }
    }

    fn open_at(&self, peer: Peer) -> Vec<(Peer, Session)> {
        self.open.keys().filter(|(asked, _)| *asked == peer).copied().collect()
    }

    fn read(&mut self, now: Time, place: (Peer, Session), line: &str) {
        let reply = self.open.get(&place).and_then(|asked| A::reply(&asked.request, line));
        if let Some(reply) = reply
            && let Some(asked) = self.open.remove(&place)
        {
            self.answer(now, place.0, &asked, reply);
        }
    }

    fn answer(&mut self, now: Time, node: Peer, asked: &PendingRequest, reply: Reply) {
        let mut answer = match reply {
            Ok(mut fields) => {
                fields.insert("type".to_owned(), format!("{}_ok", kind(&asked.request)).into());
                fields
            }
            Err(code) => error(code, ""),
        };
        answer.insert("in_reply_to".to_owned(), asked.request["msg_id"].clone());
        let message = Message::new(0, Party::Node(node.0), asked.client, answer);
        let input = Input::Line { node: node.0, line: &message.line };
        self.outputs.extend(self.run.handle(now, input));
    }

    fn verdict(&self) -> Verdict {
        self.run.load().check(&self.run.present())
    }
}

/// A checker that forwards the agents' replies to the `Run`, and checks the history when the run is over.
pub(super) struct HistoryChecker<A> {
    users: Rc<RefCell<Users<A>>>,
    verdict: Option<Verdict>,
}

impl<A: Adapter> HistoryChecker<A> {
    pub(super) fn new(users: Rc<RefCell<Users<A>>>) -> Self {
        Self { users, verdict: None }
    }
}

impl<A: Adapter, N: Agent> Checker<N> for HistoryChecker<A> {
    fn name(&self) -> &'static str {
        A::WORKLOAD
    }

    fn check(&mut self, world: &World<N>) -> Result<(), String> {
        let mut users = self.users.borrow_mut();
        users.observe(world);
        if let Some(trouble) = users.run.trouble() {
            return Err(trouble.to_owned());
        }
        if users.run.phase() != Phase::Over || self.verdict.is_some() {
            return Ok(());
        }
        let verdict = self.verdict.insert(users.verdict());
        match verdict.findings.first() {
            Some(first) if verdict.validity == Validity::Invalid => {
                let shown = first.operations.iter().map(|&place| users.run.load().describe(place));
                let shown: Vec<String> = shown.map(|line| line.trim().to_owned()).collect();
                Err(format!("{} ({})", first.what, shown.join("; ")))
            }
            _ => Ok(()),
        }
    }

    fn undecided(&self) -> Option<String> {
        let verdict = self.verdict.as_ref().filter(|verdict| verdict.validity == Validity::Unknown)?;
        Some(verdict.findings.first().map_or_default(|gap| gap.what.clone()))
    }
}
