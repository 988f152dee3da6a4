//! Checks presence notifications.
//!
//! A *native client* is ovid's own client. A *class client* is the legacy client from 2017, which never
//! acknowledges messages.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::journal::{ClientId, Observation};
use super::Rule;

/// After all faults have ended, users know which of their contacts are online. If a user is deleted while
/// online, the contacts who saw them online are notified that they went offline.
#[derive(Default)]
pub(in crate::sim) struct Presence {
    /// The clients that are logged in, with their cluster and user.
    online: SortedMap<ClientId, (usize, String)>,
    presence: SortedMap<ClientId, SortedMap<String, bool>>,
    /// For each client, the deleted users about whom it is still owed an offline notification.
    missing: SortedMap<ClientId, SortedSet<String>>,
    /// The clients that have requested presence after all faults have ended.
    asked: SortedSet<ClientId>,
    /// The users with native clients. Class clients cannot request presence.
    native: SortedSet<String>,
    closing: bool,
}

impl Presence {
    pub(in crate::sim) fn new(native: SortedSet<String>) -> Self {
        Self { native, ..Self::default() }
    }
}

impl Presence {
    /// Records which clients are owed an offline notification for the deleted user `gone`: those that
    /// consider `gone` online. They need the notification because later presence lists omit deleted users.
    fn user_deleted(&mut self, gone: &str, cluster: usize) {
        for (client, (at, user)) in &self.online {
            let considers_it_online =
                self.presence.get(client).is_some_and(|presence| presence.get(gone) == Some(&true));
            if *at == cluster && user != gone && considers_it_online {
                self.missing.entry(*client).or_default().insert(gone.to_owned());
            }
        }
    }
}

impl Rule for Presence {
    const NAME: &'static str = "presence";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::LoggedIn { client, user, cluster } => {
                self.online.insert(*client, (*cluster, user.clone()));
                // Forget what the client knew before this log-in, because it may be outdated.
                self.presence.remove(client);
                self.missing.remove(client);
            }
            Observation::LoggedOut { client } => {
                self.online.remove(client);
                self.missing.remove(client);
            }
            Observation::PresenceChange { client, user, online } => {
                self.presence.entry(*client).or_default().insert(user.clone(), *online);
                if let Some(missing) = self.missing.get_mut(client).filter(|_| !online) {
                    missing.remove(user);
                }
            }
            Observation::Deleted { user, cluster } => self.user_deleted(user, *cluster),
            Observation::PresenceList { client, presence } => {
                self.presence.insert(*client, presence.iter().cloned().collect());
                if self.closing {
                    self.asked.insert(*client);
                }
            }
            Observation::Closing { .. } => self.closing = true,
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, current_clients: &dyn Fn(ClientId) -> bool) -> Result<(), String> {
        let online = || self.online.iter().filter(|(client, _)| current_clients(**client));
        // The users who are really online, each with their cluster.
        let there: SortedSet<(usize, &str)> =
            online().map(|(_, (cluster, user))| (*cluster, user.as_str())).collect();
        for (client, (cluster, user)) in online().filter(|(_, (_, user))| self.native.contains(user)) {
            if !self.asked.contains(client) {
                return Err(format!("{user} has not received the presence of the contacts"));
            }
            if let Some(gone) = self.missing.get(client).and_then(SortedSet::first) {
                return Err(format!("{user} was not notified in cluster {cluster} that {gone} was deleted"));
            }
            for (other, online) in self.presence.get(client).into_iter().flatten() {
                if there.contains(&(*cluster, other.as_str())) != *online {
                    let (shown, real) = if *online { ("online", "offline") } else { ("offline", "online") };
                    return Err(format!(
                        "{user} sees {other} as {shown} in cluster {cluster}, but {other} is {real}"
                    ));
                }
            }
        }
        Ok(())
    }
}
