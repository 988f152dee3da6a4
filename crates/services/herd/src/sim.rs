//! The `herd` scenario: users follow and leave groups, write to groups and to each other, and create and
//! moderate groups. Nodes 0 and 1 are the relays, and each other node is behind NAT in half of the runs.
//! Users also go offline, restore older data folders and run copies of them ([`machines`]).
//!
//! The checked properties are:
//! - *once*: a node shows each message at most once between restarts. After a restart, it does not show the
//!   message again if the message had reached its disk.
//! - *order*: no message is shown before one that its author had seen, and all followers of a group (the
//!   nodes that follow it) have the same order.
//! - *kept*: within 60 s of simulated time after the last fault, every follower of a group has every message
//!   that any follower has, with the exception below. This includes all acknowledged messages, unless the
//!   author lost their disk or left the group.
//! - *called*: the recipient of a direct message follows the conversation, if the two users share a group.
//! - *for whom*: no node shows a direct message between other users, or has its plaintext on disk.
//! - *members*: a message in a private group cannot be read by a user who was never a member, or by a user
//!   whom its author knew to be removed or to have left. Every other user who is a member at the end of the
//!   run can read it. The same holds for topics. The message's plaintext is not on any disk, even if its
//!   author followed the group by name.
//! - *revoked*: once a founder's node knows of a removal or a closed invitation, the removal holds until
//!   someone readmits the user, and the invitation stays closed.
//! - *delivered*: a direct message is eventually reported as delivered, but never before its recipient's node
//!   has shown it.
//! - *held*: the recipients read every message that was reported as held, and every member learns of a
//!   removal that a relay has stored, whatever the author does afterwards.
//! - *agree*: all followers of a group have the same settings, and know who is online under which nickname.
//!
//! As an exception to *kept*, a message does not have to reach all followers if its author is not allowed to
//! write to the group at the end of the run. Followers that received such a message earlier keep it if the
//! author was only muted. If the author was removed, they delete it, and readmitting the author does not
//! restore it.

mod checkers;
mod journal;
mod machines;
mod phases;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Calendar;
use ovid_agent::{Agent, Attrs, Configure as _, Peer, Session, Setup};
use ovid_sim::driver::{Service, run_service};
use ovid_sim::world::address_of;
use ovid_sim::{
    Carrier, Checker, CommandOutcome, Delay, FailureModel, Fault, Outcome, Plan, Quorum, Scenario, Settings,
    World,
};
use ovid_trace::Event;
use serde_json::json;

use self::checkers::{
    Agree, Delivered, Held, Kept, Members, Once, Order, Privacy, RecipientFollows, Revoked,
};
use self::journal::{Entry, Journal, add};
use self::machines::Machines;
use crate::groups::Herd;
use crate::groups::console::Answer;
use crate::groups::group::{GroupRef, INVITATION_PREFIX};
use crate::groups::person::{Identity, PersonId};

const PORT: u16 = 7870;
/// The number of nodes that the others join.
const RELAYS: u32 = 2;
/// The initial wall-clock time, in Unix milliseconds.
const NOON: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// The maximum clock drift, in parts per million.
const DRIFT_PPM_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, Default)]
pub struct HerdScenario;

impl Scenario for HerdScenario {
    fn name(&self) -> &'static str {
        "herd"
    }

    fn about(&self) -> &'static str {
        "Herd nodes without a server, whose users write to groups and to each other"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 6, seed: 1, faults, steps: 300, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        let others = [Fault::Loss, Fault::Duplicate, Fault::Reorder, Fault::Damage, Fault::Drift];
        carrier.faults().into_iter().chain(others).collect()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut People::new(plan, watched), plan, trace)
    }
}

/// An agent that contains a node: either the real agent or a wrapper with an injected bug.
trait HasHerd: Agent {
    fn herd(&self) -> &Herd;
}

impl HasHerd for Herd {
    fn herd(&self) -> &Herd {
        self
    }
}

/// The users, each with one node.
struct People<A> {
    journal: Journal,
    users: usize,
    /// The secret key on each machine, and the corresponding id. A spare machine follows the users' own, and
    /// belongs to the last user.
    seeds: Vec<[u8; 32]>,
    ids: Vec<PersonId>,
    /// Each machine's initial wall-clock time, in Unix milliseconds.
    clocks: Vec<u64>,
    drifts: Vec<i32>,
    /// Whether each node is behind NAT.
    has_nat: Vec<bool>,
    /// Whether the run injects disk loss.
    loses_disks: bool,
    /// Whether users are offline for about half of the run.
    takes_turns: bool,
    machines: Machines,
    /// The public groups, both open and founded.
    groups: Vec<String>,
    /// All invitations to private groups so far, including closed ones.
    invitations: Vec<String>,
    host: Host<A>,
    /// The current phase of the fault `restarts`.
    phase: u64,
}

/// Wraps a node in an agent that records the node's events in the journal.
type Host<A> = fn(Herd, Peer, &Journal) -> A;

fn watched(mut herd: Herd, peer: Peer, journal: &Journal) -> Herd {
    let journal = Arc::clone(journal);
    herd.watch(move |event| add(&journal, Entry::Event(peer, event.clone())));
    herd
}

impl<A> People<A> {
    fn new(plan: &Plan, host: Host<A>) -> Self {
        let mut rng = Rng::new(plan.seed ^ CLOCKS);
        let seeds: Vec<[u8; 32]> = (0..plan.servers).chain([plan.servers - 1]).map(seed_of).collect();
        let ids: Vec<PersonId> = seeds.iter().map(|seed| Identity::of_seed(*seed).id()).collect();
        let has_drift = plan.faults.contains(&Fault::Drift);
        let drifts = (0..plan.servers).map(|_| {
            let drift = i32::try_from(rng.below(2 * DRIFT_PPM_MAX + 1)).expect("small") - 1_000;
            if has_drift { drift } else { 0 }
        });
        let drifts = drifts.collect();
        let mut clocks: Vec<u64> = (0..plan.servers).map(|_| NOON + rng.below(2_000)).collect();
        // In half of the runs, one clock is wrong.
        let wrong = [5_000, NOON - HOUR_MS, NOON + HOUR_MS, NOON + 20_000][rng.index(4)];
        let place = rng.index(clocks.len());
        if rng.chance(Probability::percent(50)) && has_drift && clocks.len() > 2 {
            clocks[place] = wrong;
        }
        let founded = ids.iter().take(2).map(|founder| GroupRef::founded("court", *founder));
        let founded = founded.map(|group| group.expect("a valid name").name().to_owned());
        let groups = ["mercury", "venus"].into_iter().map(str::to_owned).chain(founded).collect();
        let loses_disks = plan.faults.contains(&Fault::Damage);
        let (journal, invitations) = (Arc::default(), Vec::new());
        let has_nat =
            (0..=plan.servers).map(|peer| peer >= RELAYS && rng.chance(Probability::percent(50))).collect();
        let (users, takes_turns) = (clocks.len(), rng.chance(Probability::percent(50)));
        clocks.push(NOON);
        Self {
            journal,
            users,
            seeds,
            ids,
            clocks,
            drifts,
            has_nat,
            loses_disks,
            takes_turns,
            machines: Machines::default(),
            groups,
            invitations,
            host,
            phase: 0,
        }
    }
}

/// The name that every private group is given.
const DEN: &str = "den";

/// Mixed into the seed so that the clocks get their own random stream. The value is arbitrary, but far from
/// any likely seed.
const CLOCKS: u64 = 0x6865_7264_636C_6F63;

fn seed_of(person: u32) -> [u8; 32] {
    [u8::try_from(person).unwrap_or(u8::MAX).wrapping_add(1); 32]
}

/// The number of the user who owns a machine.
fn user_of(ids: &[PersonId], machine: Peer) -> Peer {
    let user = ids.iter().position(|id| *id == ids[machine.index()]).expect("the machine has an owner");
    Peer(u32::try_from(user).expect("few"))
}

impl<A: HasHerd + 'static> Service for People<A> {
    type Agent = A;

    fn make(&mut self, peer: Peer, seed: u64) -> A {
        let at = |peer: Peer| SocketAddr::new(address_of(peer), PORT);
        // A node behind NAT advertises an address that nobody can connect to.
        let home = SocketAddr::from(([192, 168, seed_of(peer.0)[0], 10], PORT));
        let attrs = json!({
            "advertise": if self.has_nat[peer.index()] { home } else { at(peer) },
            "identity": BASE32_NOPAD.encode(&self.seeds[peer.index()]),
            "nick": format!("n{}", user_of(&self.ids, peer)),
            "at": at(peer),
            "join": [at(Peer(0)).to_string(), at(Peer(1)).to_string()],
            "puzzle_bits": 0,
        });
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let id = peer.to_string();
        let calendar = Calendar::new(self.clocks[peer.index()]);
        let mut setup = Setup::new(&id, &attrs, &[], seed).with_calendar(calendar);
        let herd = Herd::configure(&mut setup).expect("the attributes are valid");
        add(&self.journal, Entry::Start(peer));
        (self.host)(herd, peer, &self.journal)
    }

    fn build(&mut self, world: &mut World<A>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, world.seed_for(peer));
            world.add(agent);
            world.drift(peer, self.drifts[peer.index()]);
            world.give_log(peer);
        }
    }

    fn act(&mut self, world: &mut World<A>, step: u64, rng: &mut Rng) {
        let peer = Peer(u32::try_from(rng.index(world.peers().count())).expect("few"));
        let Some(agent) = world.agent(peer) else { return };
        if let Some(event) = self.machine_event(peer, rng) {
            return self.handle_machine(world, peer, event);
        }
        let user = user_of(&self.ids, peer);
        let groups = agent.herd().node().groups().map(|(_, group)| group.label().to_string());
        let followed: Vec<String> = groups.filter(|label| !label.is_empty()).collect();
        let line = if rng.chance(Probability::percent(30)) {
            self.private_command(agent.herd().node(), user, &followed, step, rng)
        } else {
            self.command(user, &followed, step, rng)
        };
        self.run(world, peer, step, &line);
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<A>>> {
        let journal = || Arc::clone(&self.journal);
        vec![
            Box::new(Once::new(journal())),
            Box::new(Order::new(journal())),
            Box::new(Kept::new(journal())),
            Box::new(Privacy::new(journal(), self.ids.clone())),
            Box::new(Members::new(journal(), self.ids.clone())),
            Box::new(Revoked::new(journal())),
            Box::new(RecipientFollows),
            Box::new(Delivered::new(journal(), self.ids.clone())),
            Box::new(Agree),
            Box::new(Held::new(journal(), self.ids.clone())),
        ]
    }

    fn last_act(&mut self, world: &mut World<A>) {
        self.end_machine_events(world);
    }

    /// Nodes behind NAT need a relay, but either of the two is enough.
    fn quorums(&self, world: &World<A>) -> Vec<Quorum> {
        let (relays, others): (Vec<_>, Vec<_>) = world.peers().take(self.users).partition(|it| it.0 < RELAYS);
        vec![Quorum::any(1, relays), Quorum::any(2, others)]
    }

    fn begin_phase(&mut self, world: &mut World<A>, phase: u64) {
        self.end_machine_events(world);
        self.phase = phase;
        self.write_in_phase(world);
    }

    fn check_phase(&mut self, world: &mut World<A>) -> Result<(), String> {
        self.check_shown_in_phase(world)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 300)
    }

    /// The time allowed for convergence. It is long because a crashed user counts as online for up to a
    /// minute, and a node asks a user to join a direct conversation only while that user appears offline in
    /// it.
    fn patience(&self) -> Duration {
        Duration::from_secs(120)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        Settings { syncing: Delay::uniform_ms(0, 20), ..Settings::of(plan) }
    }
}

impl<A: HasHerd + 'static> People<A> {
    /// Gives a node a command, and records it for the checkers.
    fn run(&mut self, world: &mut World<A>, peer: Peer, step: u64, line: &str) {
        let Some(agent) = world.agent(peer) else { return };
        let secret = self.secret(agent.herd(), line);
        add(&self.journal, Entry::Command(line.to_owned()));
        let outcome = world.command(peer, Session(step), line);
        if let Some(mut secret) = secret {
            secret.removed.take_if(|_| outcome == CommandOutcome::Later);
            add(&self.journal, Entry::Secret(secret));
        }
        for answer in &world.happened().answers {
            match serde_json::from_str(&answer.line) {
                Ok(Answer::Done(text)) if text.starts_with(INVITATION_PREFIX) => self.invitations.push(text),
                _ => {}
            }
        }
    }
}
