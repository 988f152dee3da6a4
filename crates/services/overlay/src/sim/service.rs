//! The scenario's workload: how servers join, leave and broadcast.

use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Peer, Session};
use ovid_sim::{Checker, Delay, Plan, Quorum, Service, Settings, Severity, World};

use super::checkers::{Alive, Connected, Degrees, LayerContract, Links, Order, Reach, Views};
use super::flaw::Flaw;
use super::member::{Member, options};
use crate::Options;

#[derive(Debug)]
pub(super) struct Overlay {
    servers: u32,
    optimise_period: Duration,
    flaw: Option<Flaw>,
    /// The incarnation of each server.
    incarnations: SortedMap<Peer, u64>,
    /// The servers that have left and not joined again.
    left: SortedSet<Peer>,
    /// The servers that send periodic broadcasts in the final phase, when all faults have healed and liveness
    /// is checked.
    speakers: Vec<Peer>,
    /// The random number generator that chooses the time between joins, the periodic senders, and the
    /// contacts for the final rejoin.
    rng: Rng,
    /// The number of servers that all others have as contacts. It is 1 until the phases of the fault
    /// `restarts`, in which the first server may be down.
    seeds: usize,
}

impl Overlay {
    pub(super) fn new(plan: &Plan, optimise_period: Duration, flaw: Option<Flaw>) -> Self {
        let mut rng = Rng::new(plan.seed ^ OVERLAY);
        let mut speakers: Vec<Peer> = (0..plan.servers).map(Peer).collect();
        rng.shuffle(&mut speakers);
        speakers.truncate(SPEAKERS);
        let (incarnations, left) = (SortedMap::new(), SortedSet::new());
        Self { servers: plan.servers, optimise_period, flaw, incarnations, left, speakers, rng, seeds: 1 }
    }

    fn make_member(&mut self, me: Peer, seed: u64, contacts: Vec<Peer>) -> Member {
        let incarnation = self.incarnations.entry(me).or_default();
        // Within one run of a server, its incarnation also grows by one for each refuted report of its death.
        // The large step keeps those values below the incarnation that it gets at its next restart.
        *incarnation += 1_000_000;
        let options = Options { optimise_period: self.optimise_period, ..options() };
        Member::new(me, *incarnation, seed, options, contacts, self.flaw)
    }

    /// Returns the contacts through which `me` joins: a random other server, plus those that all servers
    /// share. Without a shared contact, two groups could form that never learn of each other.
    fn contacts(&self, me: Peer, rng: &mut Rng) -> Vec<Peer> {
        let same_parity_only = self.flaw == Some(Flaw::SameParityOnly);
        let fits = |peer: &Peer| *peer != me && (!same_parity_only || peer.0 % 2 == me.0 % 2);
        let others: Vec<Peer> = (0..self.servers).map(Peer).filter(fits).collect();
        rng.pick(&others).into_iter().chain(others.iter().take(self.seeds)).copied().collect()
    }

    /// Tells all servers that have left to join again.
    fn rejoin(&mut self, world: &mut World<Member>) {
        for peer in std::mem::take(&mut self.left) {
            let mut rng = self.rng.fork();
            self.join(world, peer, &mut rng);
        }
    }

    /// Tells a server that has left to join again.
    fn join(&self, world: &mut World<Member>, peer: Peer, rng: &mut Rng) {
        for contact in self.contacts(peer, rng) {
            world.command(peer, USER, &format!("join {contact}"));
        }
    }
}

impl Service for Overlay {
    type Agent = Member;

    fn make(&mut self, peer: Peer, seed: u64) -> Member {
        self.left.remove(&peer);
        let contacts = self.contacts(peer, &mut Rng::new(seed));
        // Use a different seed from the one that chose the contacts.
        self.make_member(peer, !seed, contacts)
    }

    /// All servers join through the first one. Depending on the random seed, they join one at a time or all
    /// at once. Joining all at once creates islands (disconnected components).
    fn build(&mut self, world: &mut World<Member>, plan: &Plan) {
        let pause = Duration::from_millis([0, 5, 40][self.rng.index(3)]);
        for peer in (0..plan.servers).map(Peer) {
            let same_parity_only = self.flaw == Some(Flaw::SameParityOnly);
            let first = if same_parity_only { Peer(peer.0 % 2) } else { Peer(0) };
            let contacts = Some(first).filter(|first| *first != peer).into_iter().collect();
            let member = self.make_member(peer, world.seed_for(peer), contacts);
            world.add(member);
            world.run_until(world.now() + pause);
        }
    }

    fn act(&mut self, world: &mut World<Member>, step: u64, rng: &mut Rng) {
        let Some(&peer) = rng.pick(&world.peers().collect::<Vec<_>>()) else { return };
        if !world.is_alive(peer) {
            return;
        }
        if self.left.remove(&peer) {
            self.join(world, peer, rng);
        } else if rng.chance(LEAVES) && self.servers > 1 {
            self.left.insert(peer);
            world.command(peer, USER, "leave");
        } else {
            world.command(peer, USER, &format!("broadcast {step}"));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Member>>> {
        vec![
            Box::new(Views::default()),
            Box::new(LayerContract),
            Box::new(Order::default()),
            Box::new(Links::default()),
            Box::new(Connected),
            Box::new(Degrees),
            Box::new(Reach::new(&self.speakers)),
            Box::new(Alive),
        ]
    }

    /// Makes the servers that have left join again, and starts the periodic broadcasts.
    fn last_act(&mut self, world: &mut World<Member>) {
        self.rejoin(world);
        for &speaker in &self.speakers {
            world.command(speaker, USER, "speak");
        }
    }

    /// Servers store nothing, so they can only meet through a shared contact.
    fn quorums(&self, world: &World<Member>) -> Vec<Quorum> {
        vec![Quorum::any(1, world.peers().take(SEEDS)), Quorum::majority(world.peers().skip(SEEDS))]
    }

    fn begin_phase(&mut self, world: &mut World<Member>, phase: u64) {
        self.seeds = SEEDS;
        self.rejoin(world);
        // Servers that keep running need the further contacts too.
        for peer in world.peers().filter(|_| phase == 0) {
            let mut rng = self.rng.fork();
            self.join(world, peer, &mut rng);
        }
    }

    /// A server's list of live servers is right only if the broadcasts of all others reach it.
    fn check_phase(&mut self, world: &mut World<Member>) -> Result<(), String> {
        Connected.settled(world).and_then(|()| Alive.settled(world))
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 60)
    }

    /// Lengthens the faults, so that some outlast both the keep-alive timeout and the delay before a server
    /// is declared unreachable.
    fn severity(&self, plan: &Plan) -> Severity {
        let usual = Severity::of(plan);
        Severity { longest: usual.longest * 5, ..usual }
    }

    /// Shortens the tail of the delay distribution, so that delays stay below the keep-alive interval.
    /// Otherwise servers would keep dropping neighbours because of late keep-alives, even after all faults
    /// have healed.
    fn settings(&self, plan: &Plan) -> Settings {
        let mut settings = Settings::of(plan);
        if let Delay::LongTailed { usual_excess, .. } = &mut settings.delay {
            *usual_excess = Duration::from_micros(250);
        }
        settings.distance = (!self.optimise_period.is_zero()).then_some(DISTANCE);
        settings
    }

    fn patience(&self) -> Duration {
        // A run with an injected bug is not expected to converge, so give up sooner.
        Duration::from_secs(if self.flaw.is_none() { 60 } else { 12 })
    }
}

/// The probability that a server leaves instead of broadcasting.
const LEAVES: Probability = Probability::percent(3);
/// The extra latency between servers when link optimisation is enabled.
pub(super) const DISTANCE: Delay = Delay::uniform_ms(0, 40);
/// The number of servers that send periodic broadcasts.
const SPEAKERS: usize = 5;
/// The number of shared contacts in the phases of the fault `restarts`.
const SEEDS: usize = 3;
const USER: Session = Session(0);
/// An arbitrary constant that is mixed into the seed of `Overlay::rng`, so that it differs from the world's
/// seed.
const OVERLAY: u64 = 0x6F76_6572_6C61_7973;
