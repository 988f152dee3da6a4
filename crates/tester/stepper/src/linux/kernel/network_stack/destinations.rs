//! The addresses that the program has used, and at which the guest can foresee what happens.
//!
//! **Invariant.** After [`Destinations::review`], every target is safe.

use std::net::SocketAddr;

use ovid_sorted::SortedMap;

use crate::net::{Network, SocketId};
use crate::shared::mailboxes::{Destination, Mailboxes};

/// The true contents of the guest's table.
#[derive(Clone, Default)]
pub(super) struct Destinations {
    by_slot: SortedMap<usize, Target>,
    /// The network's version at the latest review.
    routes_version: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Target {
    /// Of a socket's datagrams. `None` is its peer.
    Receiver(SocketId, Option<SocketAddr>),
    /// It refuses connections. The address is as the program gives it, so it may not be canonical.
    ClosedPort(SocketAddr),
}

impl Destinations {
    pub(super) fn add(&mut self, all: &Mailboxes, socket: u32, given: &[u8], target: Target) {
        let word = |index: usize| u32::from_ne_bytes(given.as_chunks().0[index]);
        if let Some(destination) = Destination::new(socket, given.len(), word) {
            self.by_slot.insert(destination.slot(), target);
            all.destination(destination.slot()).set(destination);
        }
    }

    pub(super) fn get(&self, slot: usize) -> Option<Target> {
        self.by_slot.get(&slot).copied()
    }

    pub(super) fn review(&mut self, all: &Mailboxes, network: &dyn Network) {
        let version = network.routes_version();
        if std::mem::replace(&mut self.routes_version, version) != version {
            self.retain(all, |target| target.is_safe(network));
        }
    }

    pub(super) fn remove_socket(&mut self, all: &Mailboxes, id: SocketId) {
        self.retain(all, |target| !matches!(target, Target::Receiver(sender, _) if sender == id));
    }

    fn retain(&mut self, all: &Mailboxes, keeps: impl Fn(Target) -> bool) {
        self.by_slot.retain(|&slot, &mut target| {
            let is_kept = keeps(target);
            if !is_kept {
                all.destination(slot).take();
            }
            is_kept
        });
    }
}

impl Target {
    pub(super) fn is_safe(self, network: &dyn Network) -> bool {
        match self {
            Self::Receiver(sender, to) => network.sends_unnoticed(sender, to),
            Self::ClosedPort(given) => {
                network.refuses_at_once((given.ip().to_canonical(), given.port()).into())
            }
        }
    }
}
