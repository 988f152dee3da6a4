//! The *front* of a service that runs on several boxes (server processes). A front is a proxy that routes
//! each request to the shard that owns the request's key, and returns the response to the client.
//!
//! **Problem.** Clients know a service by one name and send it requests with keys. The service consists of
//! shards, and each shard is a group of members that share a replicated log. Any member accepts requests for
//! its shard.
//!
//! **State.** The front tracks each shard's leader, the progress of key migration, and the client of each
//! pending request. All of this is soft state: clients retry unanswered requests, and services deduplicate
//! them. So there can be any number of fronts, and any of them may crash.
//!
//! **Invariants.**
//! - A request goes either to the shard that owns its key, or to a previous owner, which redirects it
//!   ([`super::shard`]). A new front initially sends every request to the first shard, which originally owned
//!   all keys.
//! - If the front has routes to shards that own no keys yet, it starts a migration and relays the batches of
//!   keys between the shards.
//! - Each time a client sends a request, it gets at most one response from the front.
//! - If a member refuses a request, the front withholds the refusal. The client then retries, and the front
//!   sends the retry to another member. The client gets a response only after three refusals, or after one
//!   per member if the shard has fewer members. If any member said that the request's outcome is unknown, the
//!   client gets that response rather than a definite refusal.
//!
//! **Routes.** The route `<port>/<shard>.<member>` leads to a client port of one member of a shard. Shards
//! and members are numbered from 1. While a shard's leader is unknown, the front tries the shard's members in
//! numerical order. The console can send a request without a key to any shard, by naming one of its routes.

mod calls;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use ovid_agent::FRONT;
use ovid_agent::health::Vitals;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, AgentBytes, Commands, Dest, Division, ErasedAgent, Gateway, Input, Key, Mistake, Outbox, Outcome,
    Output, Peer, Port, Routed, Setup,
};

use self::calls::{Call, Calls};
use self::shards::ShardView;
use crate::shard::Control;

/// A proxy that routes requests to the shards of a service.
pub struct Front {
    division: Division,
    shards: Vec<ShardView>,
    /// The service's client ports.
    ports: BTreeSet<Port>,
    /// The shard count after the last migration that is known to be complete.
    active_shards: u32,
    probe_at: Option<Time>,
    calls: Calls,
    /// The console: a built-in client that executes the text commands that users send to the front. If the
    /// service has a [`Gateway`], the gateway acts as the console, and may also open ports.
    console: Option<Box<dyn ErasedAgent>>,
    console_out: Outbox<AgentBytes>,
    counts: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    answered: u64,
    repeated: u64,
    refused: u64,
    dropped: u64,
}

impl fmt::Debug for Front {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shards, active_shards, calls, counts, .. } = self;
        let mut shown = f.debug_struct("Front");
        shown
            .field("shards", shards)
            .field("divided", active_shards)
            .field("calls", calls)
            .field("counts", counts);
        shown.finish_non_exhaustive()
    }
}

impl Front {
    /// Creates the front of a service that is sharded according to `division`.
    pub fn configure(setup: &mut Setup<'_>, division: Division) -> Result<Self, Mistake> {
        let mut front = Self {
            division,
            shards: Vec::new(),
            ports: BTreeSet::new(),
            active_shards: 1,
            probe_at: None,
            calls: Calls::default(),
            console: (division.console)(setup.rng()),
            console_out: Outbox::new(false),
            counts: Counts::default(),
        };
        front.reroute(setup.all_routes());
        match front.shards.iter().position(|shard| shard.members == 0) {
            None if !front.shards.is_empty() => Ok(front),
            gap => {
                let name = route(Port(1), gap.unwrap_or_default(), 0);
                Err(Mistake::in_route(&name, "is required but missing"))
            }
        }
    }

    /// Uses the service's gateway as the console, if it has a gateway.
    #[doc(hidden)]
    pub fn with_gateway(self, setup: &mut Setup<'_>, gateway: Option<Gateway>) -> Result<Self, Mistake> {
        let gateway = gateway.map(|gateway| gateway.make(setup)).transpose()?;
        Ok(Self { console: gateway.or(self.console), ..self })
    }

    fn reroute(&mut self, routes: &[String]) {
        let mut members: BTreeMap<usize, u32> = BTreeMap::new();
        self.ports.clear();
        for (port, shard, member) in routes.iter().filter_map(|name| parse_route(name)) {
            self.ports.insert(port);
            let count = members.entry(shard).or_default();
            *count = (*count).max(member + 1);
        }
        let len = members.last_key_value().map_or(0, |(shard, _)| shard + 1);
        if len < self.shards.len() {
            // Drop the pending calls, because they refer to shards by index and some of those indexes are no
            // longer valid.
            self.calls = Calls::default();
        }
        self.shards.resize(len, ShardView::default());
        for (shard, view) in self.shards.iter_mut().enumerate() {
            (view.members, view.current) = (members.get(&shard).copied().unwrap_or_default(), 0);
        }
    }

    fn shard_count(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    /// The port that the front uses for its own requests.
    fn own_port(&self) -> Port {
        self.ports.first().copied().unwrap_or(Port(1))
    }

    /// Handles a message from a client, a shard, or the console. For the console, `from` is `None`. A
    /// request without a key goes to `shard`.
    fn message(
        &mut self,
        now: Time,
        from: Option<Peer>,
        port: Port,
        shard: usize,
        message: AgentBytes,
        out: &mut Outbox<AgentBytes>,
    ) {
        match (self.division.read)(port, &message.bytes) {
            Ok(Routed::Request { key, call }) => {
                let port = if self.ports.contains(&port) { port } else { self.own_port() };
                self.request(Call { shard, ..Call::new(now, from, port, key, message) }, call, out);
            }
            Ok(Routed::Answer { call, outcome }) => self.answer(now, from, call, outcome, message, out),
            Ok(Routed::Other) | Err(_) => self.counts.dropped += 1,
        }
    }

    fn request(&mut self, mut call: Call, number: u64, out: &mut Outbox<AgentBytes>) {
        call.shard = call.key.map_or(call.shard, |key| key.shard(self.active_shards) as usize);
        if let Some(before) = self.calls.remove(number).filter(|before| before.key == call.key) {
            self.counts.repeated += 1;
            self.failed(call.since, &before);
            // Keys only ever move to higher-numbered shards, so the higher number is the more recent owner.
            call.shard = call.shard.max(before.shard);
            (call.refusals, call.refusal) = (before.refusals, before.refusal);
        }
        self.forward(call, number, out);
    }

    /// Sends a request to the shard to which its key has moved.
    fn redirect(&mut self, number: u64, key: Key, shard: usize, out: &mut Outbox<AgentBytes>) {
        match self.calls.remove(number) {
            Some(call) if call.key == Some(key) && call.shard < shard => {
                self.forward(Call { shard, ..call }, number, out);
            }
            Some(call) => self.calls.insert(number, call),
            None => {}
        }
    }

    fn forward(&mut self, mut call: Call, number: u64, out: &mut Outbox<AgentBytes>) {
        let Some(view) = self.shards.get(call.shard) else {
            // The key's shard is missing from this front's configuration, which has fewer shards than the
            // running service.
            self.counts.dropped += 1;
            return;
        };
        call.generation = view.generation;
        self.send(call.port, call.shard, call.message.clone(), out);
        self.calls.insert(number, call);
    }

    /// Handles a request that timed out or was refused, by failing over to another member. If several
    /// requests to the same member fail, they cause only one failover.
    fn failed(&mut self, now: Time, call: &Call) {
        if call.generation == self.shards[call.shard].generation {
            self.suspect(now, call.shard);
        }
    }

    fn answer(
        &mut self,
        now: Time,
        from: Option<Peer>,
        number: u64,
        outcome: Outcome,
        message: AgentBytes,
        out: &mut Outbox<AgentBytes>,
    ) {
        // A retried request may be answered twice. The second response finds no pending call, and is dropped.
        let Some(mut call) = self.calls.remove(number) else { return };
        let mut answer = message;
        if outcome != Outcome::Final {
            self.counts.refused += 1;
            call.refusals += 1;
            let (worst, refusal) = match call.refusal.take() {
                Some((before, refusal)) if before >= outcome => (before, refusal),
                _ => (outcome, answer),
            };
            self.failed(now, &call);
            if call.refusals < self.shards[call.shard].members.min(REFUSALS_MAX) {
                // Hold the refusal back. The client will retry, and the retry goes to the next member.
                call.refusal = Some((worst, refusal));
                return self.calls.insert(number, call);
            }
            answer = refusal;
        }
        self.counts.answered += 1;
        if let Some(client) = call.client {
            return out.send(client, answer);
        }
        let from = from.unwrap_or(Peer(0));
        self.console(now, Input::Message { from, port: Port::ANSWERS, message: answer }, out);
    }

    /// Passes an input to the console and executes its outputs.
    fn console(&mut self, now: Time, input: Input<'_, AgentBytes>, out: &mut Outbox<AgentBytes>) {
        let Some(console) = &mut self.console else { return };
        let mut outbox = std::mem::take(&mut self.console_out);
        if outbox.tracing() != out.tracing() {
            outbox = Outbox::new(out.tracing());
        }
        if console.handle(now, input, &mut outbox).is_err() {
            self.counts.dropped += 1;
        }
        for output in outbox.drain() {
            match output {
                Output::Send { to, message } => {
                    let route = if let Dest::Route(name) = &to { parse_route(name) } else { None };
                    let shard = route.map_or(0, |(_, shard, _)| shard);
                    self.message(now, None, self.own_port(), shard, message, out);
                }
                other => out.push(other),
            }
        }
        self.console_out = outbox;
    }

    fn commands(&mut self, now: Time, commands: Commands<'_>, out: &mut Outbox<AgentBytes>) {
        if self.console.is_some() {
            return self.console(now, Input::Commands { commands }, out);
        }
        commands.obey(out, |_, _| {
            Some("error this service accepts messages from other agents, but no commands".to_owned())
        });
    }
}

impl Agent for Front {
    type Msg = AgentBytes;

    fn handle(&mut self, now: Time, input: Input<'_, AgentBytes>, out: &mut Outbox<AgentBytes>) {
        match input {
            // Do not probe the shards yet, because a box's links come up only after its agents have started.
            // A probe is sent on each `LinkUp` instead.
            Input::Start => {
                self.probe_at = Some(now + shards::PROBE_INTERVAL);
                self.console(now, Input::Start, out);
            }
            Input::Outside(event) => self.console(now, Input::Outside(event), out),
            Input::Timeout => {
                if self.probe_at.is_some_and(|at| at <= now) {
                    self.probe(now, out);
                }
                self.console(now, Input::Timeout, out);
            }
            Input::Rerouted { routes } => {
                self.reroute(routes);
                self.probe_at = Some(now + shards::PROBE_INTERVAL);
            }
            Input::LinkUp { peer, .. } => out.send((peer, self.own_port()), Control::Probe.to_bytes()),
            Input::LinkDown { peer, .. } => {
                (0..self.shards.len()).for_each(|shard| self.on_leadership(now, shard, peer, false, out));
            }
            // Only shards send to `Port::ANSWERS`. Clients use the other ports.
            Input::Message { from, port, message } => match Control::of_bytes(&message.bytes) {
                Some(Ok(control)) if port == Port::ANSWERS => {
                    self.on_control(now, from, &control, message, out);
                }
                Some(_) => self.counts.dropped += 1,
                None => self.message(now, Some(from), port, 0, message, out),
            },
            Input::Commands { commands } => self.commands(now, commands, out),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let console = self.console.as_ref().and_then(|console| console.deadline());
        [self.probe_at, console].into_iter().flatten().min()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.console.iter().for_each(|console| console.vitals(vitals));
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = vec![
            ("shards", u64::from(self.active_shards)),
            ("answered", self.counts.answered),
            ("waiting", self.calls.len() as u64),
            ("repeated", self.counts.repeated),
            ("refused", self.counts.refused),
            ("dropped", self.counts.dropped),
        ];
        counters.extend(self.console.iter().flat_map(|console| console.counters()));
        counters
    }

    fn about(&self) -> Option<String> {
        let (configured, active_shards) = (self.shard_count(), self.active_shards);
        (configured != active_shards)
            .then(|| format!("shards with keys: {active_shards}; shards in the configuration: {configured}"))
    }
}

/// Returns the name of the route to a member of a shard. `shard` and `member` are zero-based.
pub fn route(port: Port, shard: usize, member: u32) -> String {
    format!("{port}/{}.{}", shard + 1, member + 1)
}

/// Parses a route name into its port, shard and member. This is the inverse of [`route`].
pub fn parse_route(name: &str) -> Option<(Port, usize, u32)> {
    let (port, rest) = name.split_once('/')?;
    let (shard, member) = rest.split_once('.')?;
    let shard = shard.parse::<usize>().ok()?.checked_sub(1).filter(|shard| *shard < SHARDS_MAX as usize)?;
    Some((Port(port.parse().ok()?), shard, member.parse::<u32>().ok()?.checked_sub(1)?))
}

/// The maximum number of shards in a service.
pub const SHARDS_MAX: u32 = 256;
/// The number of refusals after which the front stops trying other members.
const REFUSALS_MAX: u32 = 3;
