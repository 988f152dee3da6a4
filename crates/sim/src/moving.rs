//! Servers that change their addresses. Each keeps its name and its disk, and restarts where another server
//! ran before.
//!
//! Two servers exchange their addresses at a time. The others keep their old routes and so reach the wrong
//! server at first. The same happens in a cluster whose members learn new addresses one after the other.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};

use crate::{Fault, Plan, Service, World};

/// Which server runs at which address. A server's name is its first address. Clones share the same table.
#[derive(Clone, Debug)]
pub struct Addresses(Rc<RefCell<Vec<Peer>>>);

impl Addresses {
    fn of(count: u32) -> Self {
        Self(Rc::new(RefCell::new((0..count).map(Peer).collect())))
    }

    /// The server that runs at an address.
    pub fn server_at(&self, address: Peer) -> Peer {
        self.0.borrow()[address.index()]
    }

    /// The address at which a server runs; `None` if there is no such server.
    pub fn address_of(&self, server: Peer) -> Option<Peer> {
        let place = self.0.borrow().iter().position(|other| *other == server)?;
        Some(Peer(u32::try_from(place).expect("there are few servers")))
    }
}

/// Draws when servers exchange their addresses. It has its own seed, so the rest of a run is the same without
/// it.
#[derive(Debug)]
pub struct Moves {
    pub addresses: Addresses,
    rng: Rng,
    per_step: Probability,
}

/// An arbitrary number that seeds are unlikely to be close to.
const MOVES: u64 = 0x6164_6472_6573_7365;

impl Moves {
    /// Moves of the first `servers` peers. They happen in two thirds of the runs whose plan has crashes.
    pub fn of(plan: &Plan, servers: u32) -> Self {
        let mut rng = Rng::new(plan.seed ^ MOVES);
        let percent = [0, 1, 5][rng.index(3)];
        Self {
            addresses: Addresses::of(servers),
            rng,
            per_step: Probability::percent(if plan.faults.contains(&Fault::Crash) { percent } else { 0 }),
        }
    }

    /// Two of these addresses whose servers exchange places in this step, if any do.
    pub fn draw(&mut self, among: &[Peer]) -> Option<[Peer; 2]> {
        let mut rng = self.rng.fork();
        let moves = rng.chance(self.per_step);
        let mut among = among.to_vec();
        rng.shuffle(&mut among);
        among.first_chunk().copied().filter(|_| moves)
    }
}

/// Restarts two servers at each other's address if both run. Returns whether they did.
pub fn exchange<S: Service>(
    service: &mut S,
    world: &mut World<S::Agent>,
    addresses: &Addresses,
    [one, other]: [Peer; 2],
) -> bool {
    let is_possible = world.is_alive(one) && world.is_alive(other);
    if is_possible {
        world.crash(one);
        world.crash(other);
        world.exchange_disks(one, other);
        addresses.0.borrow_mut().swap(one.index(), other.index());
        for peer in [one, other] {
            let agent = service.make(peer, world.seed_for(peer));
            world.restart(peer, agent);
        }
    }
    is_possible
}
