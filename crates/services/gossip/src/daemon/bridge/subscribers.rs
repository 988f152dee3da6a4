//! Persists the gossiperl clients that have subscriptions, each under its own key.

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::GossiperlBridge;
use crate::daemon::gossiperl::clients::Subscriber;
use crate::daemon::storage::Storage;

/// The stored subscribers by key, including changes that are still being written.
#[derive(Debug, Default)]
pub(super) struct StoredSubscribers {
    entries: SortedMap<String, Stored>,
    /// Whether some entries may belong to an overlay that no longer exists.
    pub(super) may_have_orphans: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) struct Stored {
    overlay: String,
    client: Subscriber,
}

const PREFIX: &str = "subscriber/";

impl GossiperlBridge {
    /// Restores the subscribers after a restart. Call it after adding all overlays.
    pub(in crate::daemon) fn restore_subscribers(&mut self, now: Time, storage: &Storage) {
        for (key, value) in storage.under(PREFIX) {
            let Ok(stored) = serde_json::from_slice::<Stored>(value) else { continue };
            if let Some(overlay) = self.overlays.get_mut(&stored.overlay) {
                overlay.clients().restore(now, stored.client.clone());
            }
            self.subscribers.entries.insert(format!("{PREFIX}{key}"), stored);
        }
        self.subscribers.may_have_orphans = true;
    }

    /// The changes that bring the stored subscribers up to date.
    pub(in crate::daemon) fn take_subscribers(&mut self) -> Vec<(String, Option<Bytes>)> {
        let mut has_changed = std::mem::take(&mut self.subscribers.may_have_orphans);
        for (_, clients) in self.overlays.clients() {
            has_changed |= clients.take_unsaved_subscribers();
        }
        if !has_changed {
            return Vec::new();
        }
        let mut former = std::mem::take(&mut self.subscribers.entries);
        let mut changes = Vec::new();
        for (overlay, clients) in self.overlays.clients() {
            for client in clients.subscribers() {
                let key = format!("{PREFIX}{overlay}/{}", client.name);
                let stored = Stored { overlay: overlay.clone(), client };
                if former.remove(&key).as_ref() != Some(&stored) {
                    changes.push((key.clone(), Some(serde_json::to_vec(&stored).expect("texts").into())));
                }
                self.subscribers.entries.insert(key, stored);
            }
        }
        changes.extend(former.into_keys().map(|key| (key, None)));
        changes
    }
}
