//! Stores the addresses of other members, through which a daemon rejoins its clusters after a restart.

use std::net::SocketAddr;

use ovid_agent::Outbox;

use super::Gossip;
use super::overlay::Overlay;
use super::quorum::packet::Local;
use super::settings::OverlaySettings;

/// How many member addresses are persisted for the next start.
const PERSISTED_MEMBERS_MAX: usize = 8;

impl Gossip {
    /// Persists the addresses of a few members, so that this member can rejoin after a restart.
    pub(super) fn persist_members(&mut self, out: &mut Outbox<Local>) {
        let mut values = Vec::new();
        for OverlaySettings { name, .. } in &self.settings.overlays {
            let former = self.known_members(name);
            let own = self.overlays.iter().find(|overlay| overlay.name() == name);
            let bridge = || self.bridge.as_ref().map(|bridge| bridge.live_members(name));
            let others = own.map(Overlay::live_members).or_else(bridge).unwrap_or_default();
            // Keep the stored members that are still alive, so that nothing is written while membership is
            // stable.
            let mut known: Vec<SocketAddr> =
                former.iter().copied().filter(|at| others.contains(at)).collect();
            known.extend(others.iter().filter(|at| !former.contains(at)));
            known.truncate(PERSISTED_MEMBERS_MAX);
            if known != former && !known.is_empty() {
                values.push((members_key(name), Some(serde_json::to_vec(&known).expect("addresses").into())));
            }
        }
        self.propose(0, values, out);
    }

    /// The persisted member addresses of a cluster.
    pub(super) fn known_members(&self, overlay: &str) -> Vec<SocketAddr> {
        let known = self.storage.get(&members_key(overlay));
        known.and_then(|known| serde_json::from_slice(known).ok()).unwrap_or_default()
    }
}

/// The storage key for a cluster's member addresses.
fn members_key(overlay: &str) -> String {
    format!("members/{overlay}")
}
