//! Checks what a user receives after registering the name of a deleted user.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::journal::{ClientId, HistoryRead, Observation, Received};
use super::Rule;

/// A new user with a deleted user's name receives nothing that was sent by or to the old user.
#[derive(Default)]
pub(in crate::sim) struct NameReuse {
    /// The author and the recipient of each message.
    written: SortedMap<String, (String, String)>,
    /// The cluster in which each message was accepted.
    accepted: SortedMap<String, usize>,
    /// For each unconfirmed deletion, the user's messages at the time of the request. Later messages are left
    /// out, because they may already be meant for the name's new owner.
    pending: SortedMap<(String, usize), SortedSet<String>>,
    /// The messages that later owners of a name must not receive, by name and cluster.
    forbidden: SortedMap<(String, usize), SortedSet<String>>,
    /// The clients that are logged in, by user and cluster. A deleted user's clients are removed from here
    /// and no longer checked, because they may still receive messages that were in flight.
    clients: SortedMap<(String, usize), SortedSet<ClientId>>,
}

impl NameReuse {
    fn may_see(&self, client: ClientId, user: &str, cluster: usize, text: &str) -> Result<(), String> {
        let key = (user.to_owned(), cluster);
        let is_theirs = self.clients.get(&key).is_some_and(|clients| clients.contains(&client));
        match self.forbidden.get(&key) {
            Some(texts) if is_theirs && texts.contains(text) => Err(format!(
                "{user} received {text}, which is from before the deletion of the earlier user of that name"
            )),
            _ => Ok(()),
        }
    }
}

impl Rule for NameReuse {
    const NAME: &'static str = "heirs";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Wrote { text, by, to } => {
                self.written.insert(text.clone(), (by.user.clone(), to.clone()));
            }
            Observation::Acknowledged { text, cluster, .. } => {
                self.accepted.insert(text.clone(), *cluster);
            }
            Observation::Deleting { user, cluster } => {
                let of =
                    |text: &&String| self.written.get(*text).is_some_and(|(by, to)| by == user || to == user);
                let here = self.accepted.iter().filter(|(_, at)| *at == cluster).map(|(text, _)| text);
                let texts = here.filter(of).cloned().collect();
                self.pending.entry((user.clone(), *cluster)).or_insert(texts);
            }
            Observation::Deleted { user, cluster } => {
                let key = (user.clone(), *cluster);
                self.clients.remove(&key);
                let texts = self.pending.remove(&key).unwrap_or_default();
                self.forbidden.entry(key).or_default().extend(texts);
            }
            Observation::LoggedIn { client, user, cluster } => {
                self.clients.entry((user.clone(), *cluster)).or_default().insert(*client);
            }
            Observation::Received(Received { client, user, text, place, from: None, .. }) => {
                self.may_see(*client, user, place.0.cluster, text)?;
            }
            Observation::HistoryRead(HistoryRead { client, user, cluster, of, messages, .. })
                if !of.contains('@') =>
            {
                for (_, _, text) in messages {
                    self.may_see(*client, user, *cluster, text)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}
