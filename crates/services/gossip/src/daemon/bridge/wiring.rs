//! Starts the gossiperl bridge, and applies its actions to the daemon's clusters and storage.

use ovid_agent::Outbox;
use ovid_agent::time::Time;

use super::{BridgeAction, GossiperlBridge};
use crate::daemon::gossiperl::{self, Protocol};
use crate::daemon::model::Command;
use crate::daemon::quorum::packet::Local;
use crate::daemon::{GOSSIPERL_KEY, Gossip, report};

impl Gossip {
    pub(in crate::daemon) fn start_bridge(&mut self, now: Time) {
        let host =
            gossiperl::Host { calendar: self.calendar.clone(), rng: self.rng.fork(), secret: self.secret };
        let own = &self.settings.overlays[0];
        let own_ip = own.advertise.unwrap_or(own.at).ip();
        let mut bridge =
            GossiperlBridge::new(self.settings.access(), host, own_ip, self.settings.handlers.clone());
        for overlay in &self.overlays {
            bridge.add(now, overlay.name(), overlay.gossiperl_client_settings(), Protocol::Own);
        }
        for overlay in self.settings.overlays.iter().filter(|overlay| overlay.wire == Protocol::Gossiperl) {
            let settings = overlay.to_gossiperl(&self.settings, &self.known_members(&overlay.name));
            bridge.add(now, &overlay.name, settings, Protocol::Gossiperl);
        }
        if let Some(saved) =
            self.storage.get(GOSSIPERL_KEY).and_then(|saved| serde_json::from_slice(saved).ok())
        {
            bridge.restore(now, saved);
        }
        bridge.restore_subscribers(now, &self.storage);
        self.bridge = Some(bridge);
    }

    pub(in crate::daemon) fn flush_bridge(&mut self, now: Time, out: &mut Outbox<Local>) {
        let Some(bridge) = &mut self.bridge else { return };
        for overlay in &mut self.overlays {
            for (from, bytes) in std::mem::take(&mut overlay.unopened) {
                bridge.datagram(now, overlay.name(), from, &bytes);
            }
            for happened in std::mem::take(&mut overlay.client_notifications) {
                bridge.happened(now, overlay.name(), happened);
            }
        }
        let overlays = &mut self.overlays;
        let actions = bridge.flush(now, |name| overlays.iter().any(|overlay| overlay.name() == name), out);
        let mut values = Vec::new();
        for action in actions {
            let named = |name: &str| overlays.iter().position(|overlay| overlay.name() == name);
            match action {
                BridgeAction::Datagram { overlay, to, bytes } => {
                    if let Some(index) = named(&overlay) {
                        overlays[index].send_datagram(to, bytes, out);
                    }
                }
                BridgeAction::Publish { overlay, event } => {
                    if let Some(index) = named(&overlay) {
                        report(overlays[index].execute(now, Command::Publish { event }));
                        overlays[index].flush(now, out);
                    }
                }
                BridgeAction::Save(saved) => {
                    let saved = serde_json::to_vec(&saved).expect("strings and numbers serialize");
                    values.push((GOSSIPERL_KEY.to_owned(), Some(saved.into())));
                }
            }
        }
        self.propose(0, values, out);
    }
}
