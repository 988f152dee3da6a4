//! The `keys` scenario: whole daemons form a Raft group from empty disks, while clients on all hosts use
//! keys, sessions and locks, and an operator changes the voters.
//!
//! Checked properties:
//! - *exclusion*: no two sessions hold one lock ([`locks`]).
//! - *ttl*: while its node is healthy, a session lives for its TTL after each acknowledged renewal.
//! - *linearizable*: the responses are consistent with the [`model`]. A failed write never takes effect
//!   unless its error reports an unknown outcome.
//! - *wakeup*: a blocking query returns soon after its key has changed.
//! - *one-log*: only one log ever serves clients. After the last fault, there is one group, and all its
//!   voters catch up.
//! - *answered*: after the last fault, every request ends, every host serves keys, and sessions expire.
//! - *restarts*: while a majority of the voters runs, every running host can write, even without `--join`.

mod checkers;
pub(crate) mod clients;
mod host;
mod locks;
mod model;
mod sessions;
#[cfg(test)]
mod tests;
mod traffic;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::{Calendar, POSSIBLE_FROM_MS};
use ovid_agent::{Agent as _, HttpRequest, Peer};
use ovid_sim::{
    Carrier, Checker, Damage, Delay, FailureModel, Fault, HttpReply, Outcome, Plan, Quorum, RequestId,
    Scenario, Service, Settings, Severity, World, run_service_with_rollbacks,
};
use ovid_trace::Event;

use self::host::{Host, name_of};
use self::traffic::Traffic;
use super::HTTP;
use crate::daemon::quorum::packet::{Change, Seat, Status};

#[derive(Clone, Copy, Debug, Default)]
pub struct KeysScenario;

impl Scenario for KeysScenario {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn about(&self) -> &'static str {
        "gossip daemons with changing voters, and clients that use keys, sessions and locks"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 6, seed: 1, faults, steps: 300, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, _: Carrier) -> BTreeSet<Fault> {
        Fault::ALL.into_iter().filter(|fault| *fault != Fault::Restarts).collect()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service_with_rollbacks(&mut Cluster::new(plan, |request| request), plan, trace)
    }
}

struct Cluster {
    /// The value of `--voters`. `candidates` is the number of hosts that run with this flag.
    size: usize,
    candidates: u32,
    contacts: Vec<Peer>,
    faults: BTreeSet<Fault>,
    calendars: Vec<Calendar>,
    traffic: Rc<RefCell<Traffic>>,
    /// The operator's request in flight. `changes` counts the requests that have succeeded.
    change: Option<RequestId>,
    changes: u64,
    /// If this is set, only the checker of this name runs.
    only: Option<&'static str>,
    /// The hosts that have yet to write in this phase of the fault `restarts`, with their requests in flight.
    unwritten: BTreeMap<Peer, Option<RequestId>>,
    /// Lets tests inject a bug into each host.
    flaw: fn(&mut Host),
}

/// Mixed into the seed so that the scenario and the simulated world use different random streams.
const SEED_SALT: u64 = 0x6b65_7973;
const DRIFT_PPM_MAX: u64 = 20_000;

impl Cluster {
    /// `tamper` lets tests break the clients, to show that the checkers notice.
    fn new(plan: &Plan, tamper: fn(HttpRequest) -> HttpRequest) -> Self {
        let (size, candidates) = match plan.servers {
            0..3 => (1, 1),
            servers => (3, (servers - 1).clamp(3, if plan.seed.is_multiple_of(2) { 4 } else { 5 })),
        };
        Self {
            size,
            candidates,
            contacts: (0..plan.servers.min(2)).map(Peer).collect(),
            faults: plan.faults.clone(),
            calendars: (0..plan.servers).map(|_| Calendar::new(POSSIBLE_FROM_MS + (1 << 35))).collect(),
            traffic: Rc::new(RefCell::new(Traffic::new(tamper))),
            change: None,
            changes: 0,
            only: None,
            unwritten: BTreeMap::new(),
            flaw: |_| {},
        }
    }

    /// Chooses a change that leaves at least as many voters as the group was formed with.
    fn choose_change(&self, world: &World<Host>, rng: &mut Rng) -> Option<Change> {
        let seats = leader(world)?.seats;
        let is_seated = |name: &String| seats.iter().any(|seat| seat.votes && seat.name == *name);
        let (seated, spare): (Vec<_>, Vec<_>) =
            (0..self.candidates).map(Peer).map(name_of).partition(is_seated);
        let (voter, other) = (rng.pick(&seated)?.clone(), rng.pick(&spare).cloned());
        Some(match (rng.below(4), other) {
            (0, Some(other)) => Change::Voters { add: vec![other], remove: Vec::new() },
            (1, Some(other)) => Change::Voters { add: vec![other], remove: vec![voter] },
            (2, _) if seated.len() > self.size => Change::Voters { add: Vec::new(), remove: vec![voter] },
            _ => Change::Transfer(voter),
        })
    }

    /// Restarts a host with an empty data folder.
    fn wipe(&mut self, world: &mut World<Host>, peer: Peer) {
        world.crash(peer);
        world.damage(peer, Damage::Everything);
        world.log_mut(peer).clear();
        let host = self.make(peer, world.seed_for(peer));
        world.restart(peer, host);
    }
}

/// The status of the leader with the highest term, once the group has formed.
fn leader(world: &World<Host>) -> Option<Status> {
    let statuses = world.peers().filter_map(|peer| world.agent(peer)?.status());
    statuses.filter(|status| status.leads && status.has_state).max_by_key(|status| status.term)
}

impl Service for Cluster {
    type Agent = Host;

    fn make(&mut self, peer: Peer, seed: u64) -> Host {
        let voters = (peer.0 < self.candidates).then_some(self.size);
        let mut host = Host::new(peer, voters, &self.contacts, &self.calendars[peer.index()], seed);
        (self.flaw)(&mut host);
        host
    }

    fn build(&mut self, world: &mut World<Host>, plan: &Plan) {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT).fork();
        for peer in (0..plan.servers).map(Peer) {
            let host = self.make(peer, world.seed_for(peer));
            world.add(host);
            world.name(peer, name_of(peer));
            world.give_log(peer);
            if peer.0 < self.candidates {
                world.give_store(peer);
            }
            if plan.faults.contains(&Fault::Drift) {
                let ppm = i32::try_from(rng.below(DRIFT_PPM_MAX)).expect("it is small");
                world.drift(peer, ppm * [1, -1][rng.index(2)]);
            }
        }
    }

    fn act(&mut self, world: &mut World<Host>, _: u64, rng: &mut Rng) {
        let peers: Vec<Peer> = world.peers().collect();
        for _ in 0..[1, 1, 2, 4][rng.index(4)] {
            let peer = peers[rng.index(peers.len())];
            self.traffic.borrow_mut().act(world, peer, &mut rng.fork());
        }
        let peer = peers[rng.index(peers.len())];
        match rng.below(100) {
            0..5 if self.change.is_none() => {
                let request = |change| HttpRequest::new("POST", "/api/voters").by_owner().with_json(&change);
                self.change =
                    self.choose_change(world, rng).map(|change| world.request(peer, HTTP, request(change)));
            }
            5..7 if self.faults.contains(&Fault::Drift) => {
                let (calendar, jump_ms) = (&self.calendars[peer.index()], 1 << rng.between(8..=27));
                let now_ms = calendar.unix_ms(world.now());
                calendar.set(world.now(), [now_ms + jump_ms, now_ms - jump_ms][rng.index(2)]);
            }
            7 if self.faults.contains(&Fault::Damage)
                && world.is_alive(peer)
                && !self.spares(world, peer) =>
            {
                self.wipe(world, peer);
            }
            _ => {}
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Host>>> {
        let mut checkers = checkers::all(&self.traffic);
        checkers.retain(|checker| self.only.is_none_or(|name| name == checker.name()));
        checkers
    }

    fn replied(&mut self, world: &mut World<Host>, reply: &HttpReply) {
        let is_ok = reply.response().is_some_and(|response| response.status == 200);
        if self.change.take_if(|id| *id == reply.to.id).is_some() {
            self.changes += u64::from(is_ok);
        }
        self.unwritten.retain(|_, request| request.take_if(|id| *id == reply.to.id).is_none() || !is_ok);
        self.traffic.borrow_mut().replied(world, reply);
    }

    fn last_act(&mut self, world: &mut World<Host>) {
        self.traffic.borrow_mut().begin_probes(world);
    }

    fn quorums(&self, world: &World<Host>) -> Vec<Quorum> {
        let seats = leader(world).map_or_default(|leader| leader.seats);
        let is_seated = |peer: &Peer| seats.iter().any(|seat| seat.votes && seat.name == name_of(*peer));
        let (voters, others): (Vec<_>, Vec<_>) = world.peers().partition(is_seated);
        vec![Quorum::majority(voters), Quorum::any(0, others)]
    }

    fn begin_phase(&mut self, world: &mut World<Host>, _: u64) {
        self.contacts.clear();
        self.unwritten =
            world.peers().filter(|peer| world.is_alive(*peer)).map(|peer| (peer, None)).collect();
    }

    fn check_phase(&mut self, world: &mut World<Host>) -> Result<(), String> {
        for (&peer, request) in &mut self.unwritten {
            request.get_or_insert_with(|| {
                world.request(peer, HTTP, HttpRequest::new("PUT", "/v1/kv/phase").by_owner())
            });
        }
        if let Some(peer) = self.unwritten.keys().next() {
            return Err(format!("{} cannot write", name_of(*peer)));
        }
        // The next phase is drawn from the leader's seats, and a voter that was wiped must have its data
        // back.
        let is_settled = |peer: Peer, seats: &[Seat]| {
            let Some(host) = world.agent(peer) else { return true };
            let is_seated = seats.iter().any(|seat| seat.votes && seat.name == name_of(peer));
            let is_ready = host.status().is_some_and(|status| status.is_ready);
            !is_seated || is_ready && host.log_status().is_some_and(|status| !status.changing)
        };
        let is_stable = self.change.is_none()
            && leader(world).is_some_and(|leader| world.peers().all(|peer| is_settled(peer, &leader.seats)));
        if is_stable { Ok(()) } else { Err("the voters are still changing".to_owned()) }
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 300)
    }

    /// Links time out after 3 s and sessions after 20 s, so some runs need long faults.
    fn severity(&self, plan: &Plan) -> Severity {
        let (percent, seconds) = [(25, 1), (12, 6), (6, 25)][Rng::new(plan.seed ^ SEED_SALT).index(3)];
        Severity {
            per_step: Probability::percent(percent),
            longest: Duration::from_secs(seconds),
            crashed_max: self.calendars.len(),
            disks: true,
        }
    }

    /// Exempts a host from disk loss unless the group can survive it, which requires three voters and all
    /// other disks intact.
    fn spares(&self, world: &World<Host>, peer: Peer) -> bool {
        let Some(Status { seats, .. }) = leader(world) else { return peer.0 < self.candidates };
        let is_intact = |other: Peer| {
            let is_seated = seats.iter().any(|seat| seat.name == name_of(other));
            let has_state = world.agent(other).and_then(Host::status).is_some_and(|status| status.has_state);
            other == peer || !is_seated || has_state && world.is_sound_member(other)
        };
        seats.iter().filter(|seat| seat.votes).count() < 3 || !world.peers().all(is_intact)
    }

    fn reported_empty_voters(&self, world: &World<Host>) -> Vec<String> {
        let is_reported = |peer: &Peer| {
            let Some(host) = world.agent(*peer) else { return false };
            host.status().is_some_and(|status| status.log.is_none()) && host.reports_as_empty(&name_of(*peer))
        };
        world.peers().filter(is_reported).map(name_of).collect()
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(90)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        Settings { syncing: Delay::uniform_ms(0, 20), ..Settings::of(plan) }
    }
}
