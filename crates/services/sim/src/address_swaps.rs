//! A fault in which servers change address. A server keeps its name and its disk, but restarts at another
//! server's former address.
//!
//! Servers swap addresses in pairs. The other servers keep their old routes, so at first they reach the wrong
//! server. This models a cluster whose members learn of new addresses at different times.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};

use crate::{Fault, Plan, Service, World};

/// Maps addresses to the servers that run at them. A server is identified by its original address. Clones
/// share the same table.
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
        let position = self.0.borrow().iter().position(|other| *other == server)?;
        Some(Peer(u32::try_from(position).expect("there are few servers")))
    }
}

/// Decides when servers swap addresses. It has its own random number generator, so it does not disturb the
/// other random choices of a run.
#[derive(Debug)]
pub struct AddressSwaps {
    pub addresses: Addresses,
    rng: Rng,
    per_step: Probability,
}

/// An arbitrary constant that makes this generator's seed differ from the simulated world's seed.
const SEED_SALT: u64 = 0x6164_6472_6573_7365;

impl AddressSwaps {
    /// Schedules swaps among the first `servers` peers. Swaps are enabled only if the plan includes crashes,
    /// and even then only in two out of three runs.
    pub fn of(plan: &Plan, servers: u32) -> Self {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT);
        let percent = [0, 1, 5][rng.index(3)];
        Self {
            addresses: Addresses::of(servers),
            rng,
            per_step: Probability::percent(if plan.faults.contains(&Fault::Crash) { percent } else { 0 }),
        }
    }

    /// Picks two addresses from `among` to swap in this step, or returns `None` if there is no swap.
    pub fn draw(&mut self, among: &[Peer]) -> Option<[Peer; 2]> {
        let mut rng = self.rng.fork();
        let moves = rng.chance(self.per_step);
        let mut among = among.to_vec();
        rng.shuffle(&mut among);
        among.first_chunk().copied().filter(|_| moves)
    }
}

/// Restarts two servers at each other's address, provided that both are running. Returns whether they were
/// swapped.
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
