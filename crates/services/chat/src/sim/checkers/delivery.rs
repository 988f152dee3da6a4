//! Checks that acknowledged messages are delivered, and that every message eventually gets a response.
//!
//! A *native client* is ovid's own client. A *class client* is the legacy client from 2017, which never
//! acknowledges messages.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::journal::{ClientId, Observation, Place, Received, Room};
use super::Rule;

/// Messages that a server has acknowledged reach every recipient who has a native client, in either cluster.
/// Once a client has received a message of a conversation, it also receives all later ones, whichever cluster
/// it is connected to.
pub(in crate::sim) struct Delivered {
    members: SortedMap<String, SortedSet<String>>,
    /// The users with native clients, which send acknowledgements.
    acknowledging: SortedSet<String>,
    written: SortedMap<String, Written>,
    /// The cluster in which each message was acknowledged.
    acknowledged: SortedMap<String, usize>,
    placed: SortedMap<Place, String>,
    /// The groups whose members have all been added.
    complete: SortedSet<(usize, String)>,
    by_user: SortedSet<(String, String)>,
    by_client: SortedMap<(ClientId, Room), (String, SortedSet<u64>)>,
    /// The messages that each client has shown, in any cluster.
    shown: SortedMap<ClientId, SortedSet<String>>,
    /// The user, cluster and group of each departure from a group, including unconfirmed departures.
    left: SortedSet<(String, usize, String)>,
    /// The names that may have belonged to more than one user. A message sent to such a name does not reach
    /// the name's next owner.
    deleted: SortedSet<String>,
    closing: bool,
    /// The cluster that is unreachable at the end of the run.
    lost: Option<usize>,
}

struct Written {
    by: String,
    to: String,
    /// For a group message, the clusters in which the group had all its members when the message was sent.
    complete: SortedSet<usize>,
    is_last: bool,
}

impl Delivered {
    pub(in crate::sim) fn new(
        members: SortedMap<String, SortedSet<String>>,
        acknowledging: SortedSet<String>,
    ) -> Self {
        Self {
            members,
            acknowledging,
            written: SortedMap::new(),
            acknowledged: SortedMap::new(),
            placed: SortedMap::new(),
            complete: SortedSet::new(),
            by_user: SortedSet::new(),
            by_client: SortedMap::new(),
            shown: SortedMap::new(),
            left: SortedSet::new(),
            deleted: SortedSet::new(),
            closing: false,
            lost: None,
        }
    }

    /// The users who must receive the message `text`, which was accepted in `cluster`.
    fn receivers(&self, text: &str, cluster: usize) -> Vec<&String> {
        let Some(written) = self.written.get(text) else { return Vec::new() };
        let receivers: Vec<&String> = match self.members.get(&written.to) {
            Some(members) if written.complete.contains(&cluster) => members.iter().collect(),
            Some(_) => Vec::new(),
            None => vec![&written.to],
        };
        // The source cluster is unreachable, so its messages need not be delivered unless they were sent
        // after the faults ended.
        if self.lost == Some(cluster) && !written.is_last {
            return Vec::new();
        }
        let awaits = |user: &&String| {
            **user != written.by
                && self.acknowledging.contains(*user)
                && !self.deleted.contains(*user)
                && !self.has_left(user, cluster, &written.to)
        };
        receivers.into_iter().filter(awaits).collect()
    }

    /// Checks that `user` has received every message before their final move to another cluster. That move
    /// happens long after the last messages were sent, so none can still be in flight.
    fn check_final_move(&self, user: &String) -> Result<(), String> {
        for (text, cluster) in &self.acknowledged {
            let has = self.by_user.contains(&(user.clone(), text.clone()));
            if !has && self.receivers(text, *cluster).contains(&user) {
                return Err(format!(
                    "{text} of cluster {cluster} did not reach {user} before the user moved"
                ));
            }
        }
        Ok(())
    }

    fn has_left(&self, user: &str, cluster: usize, group: &str) -> bool {
        self.left.contains(&(user.to_owned(), cluster, group.to_owned()))
    }

    fn wrote(&mut self, text: &str, by: &str, to: &str) {
        let complete = self.complete.iter().filter(|(_, group)| group == to).map(|(cluster, _)| *cluster);
        let (by, to) = (by.to_owned(), to.to_owned());
        let written = Written { by, to, complete: complete.collect(), is_last: self.closing };
        self.written.insert(text.to_owned(), written);
    }
}

impl Rule for Delivered {
    const NAME: &'static str = "delivered";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Wrote { text, by, to } => self.wrote(text, &by.user, to),
            Observation::Deleting { user, .. } => drop(self.deleted.insert(user.clone())),
            Observation::LeavingGroup { user, cluster, group } => {
                self.left.insert((user.clone(), *cluster, group.clone()));
            }
            Observation::GroupComplete { cluster, group, .. } => {
                self.complete.insert((*cluster, group.clone()));
            }
            Observation::Closing { lost } => (self.closing, self.lost) = (true, *lost),
            Observation::Acknowledged { text, cluster, place } => {
                self.acknowledged.insert(text.clone(), *cluster);
                if let Some(place) = place {
                    self.placed.insert(*place, text.clone());
                }
            }
            Observation::Moved { user, from, to } => {
                if self.closing && self.lost.is_none() {
                    self.check_final_move(user)?;
                }
                let shown = self.shown.remove(from).unwrap_or_default();
                self.shown.insert(*to, shown);
            }
            Observation::Received(Received { text, place, .. }) => {
                self.placed.insert(*place, text.clone());
            }
            Observation::Shown { client, user, text, place, .. } => {
                self.by_user.insert((user.clone(), text.clone()));
                self.shown.entry(*client).or_default().insert(text.clone());
                let of = self
                    .by_client
                    .entry((*client, place.0))
                    .or_insert_with(|| (user.clone(), SortedSet::new()));
                of.1.insert(place.1);
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, current_clients: &dyn Fn(ClientId) -> bool) -> Result<(), String> {
        for (text, cluster) in &self.acknowledged {
            for user in self.receivers(text, *cluster) {
                if !self.by_user.contains(&(user.clone(), text.clone())) {
                    return Err(format!(
                        "{user} has not received {text}, which was acknowledged in cluster {cluster}"
                    ));
                }
            }
        }
        for ((client, room), (user, got)) in &self.by_client {
            let first = *got.first().expect("the set is not empty");
            if !current_clients(*client) || self.deleted.contains(user) {
                continue;
            }
            for ((_, sequence), text) in self.placed.range((*room, first)..=(*room, u64::MAX)) {
                let not_for_it = self.written.get(text).is_some_and(|written| {
                    written.by == *user || self.has_left(user, room.cluster, &written.to)
                });
                let has = self.shown.get(client).is_some_and(|shown| shown.contains(text));
                if !not_for_it && !has && !got.contains(sequence) {
                    return Err(format!("client {client:?} of {user} lacks {text} at {room:?}, {sequence}"));
                }
            }
        }
        Ok(())
    }
}

/// Every message gets a response, unless its client has crashed. Messages sent after all faults have ended
/// are accepted.
#[derive(Default)]
pub(in crate::sim) struct Answered {
    open: SortedMap<String, ClientId>,
    known: SortedSet<(usize, String)>,
    /// The messages that must be accepted: those sent after all faults have ended, to a user whom the
    /// sender's cluster knows.
    last: SortedSet<String>,
    /// The names of users who may have been deleted.
    deleted: SortedSet<String>,
    closing: bool,
}

impl Rule for Answered {
    const NAME: &'static str = "answered";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::LoggedIn { user, cluster, .. } => drop(self.known.insert((*cluster, user.clone()))),
            Observation::Deleting { user, .. } => drop(self.deleted.insert(user.clone())),
            Observation::Closing { .. } => self.closing = true,
            Observation::Moved { from, to, .. } => {
                // Messages still pending in the old cluster may be abandoned.
                self.last.retain(|text| self.open.get(text) != Some(from));
                self.open.values_mut().filter(|client| *client == from).for_each(|client| *client = *to);
            }
            Observation::Wrote { text, by, to } => {
                self.open.insert(text.clone(), by.client);
                let stays = |user: &String| !self.deleted.contains(user);
                let stay = stays(&by.user) && stays(to);
                if self.closing && by.is_native && stay && self.known.contains(&(by.cluster, to.clone())) {
                    self.last.insert(text.clone());
                }
            }
            Observation::Acknowledged { text, .. } => {
                let was_open = self.open.remove(text).is_some();
                if !was_open {
                    return Err(format!("{text} got two responses, or was never sent"));
                }
            }
            Observation::Abandoned { text } => {
                self.open.remove(text);
                if self.last.contains(text) {
                    return Err(format!("after all faults have ended, {text} is refused"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, current_clients: &dyn Fn(ClientId) -> bool) -> Result<(), String> {
        let mut open = self.open.iter().filter(|(_, client)| current_clients(**client));
        match open.next() {
            None => Ok(()),
            Some((text, _)) => {
                Err(format!("{text} got no response (unanswered messages in total: {})", 1 + open.count()))
            }
        }
    }
}
