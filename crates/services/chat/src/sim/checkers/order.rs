//! Checks that each message has one position, is ordered after earlier messages from the same client, and
//! reaches only its recipients.

use std::collections::BTreeMap;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::TAGS;
use super::super::journal::{ClientId, Observation, Place, Received, Room, Writer};
use super::Rule;

/// A message is accepted once, in one cluster. If another cluster fetches the message, it gets one position
/// there per recipient. No position holds two messages.
#[derive(Default)]
pub(in crate::sim) struct Once {
    /// The cluster in which each message was accepted.
    clusters: SortedMap<String, usize>,
    /// The position of each message, by text, cluster and, for a fetched message, the user it was fetched
    /// for.
    places: SortedMap<(String, usize, Option<String>), Place>,
    texts: SortedMap<Place, String>,
    writers: BTreeMap<String, String>,
    /// The names whose deletion was requested. The deletion may take effect at any later time, so each name
    /// may have belonged to more than one user. Messages to or from these names may have two positions, for
    /// two reasons: a message fetched for one owner may be fetched again for the next, and a client that is
    /// unaware of the change of owner retransmits its pending messages.
    deleted: SortedSet<String>,
}

impl Once {
    fn was_accepted(&mut self, text: &str, cluster: usize) -> Result<(), String> {
        let before = *self.clusters.entry(text.to_owned()).or_insert(cluster);
        if before != cluster {
            return Err(format!("message {text} was accepted in cluster {before} and in cluster {cluster}"));
        }
        Ok(())
    }

    fn check_place(&mut self, text: &str, reader: Option<&String>, place: Place) -> Result<(), String> {
        let key = (text.to_owned(), place.0.cluster, reader.cloned());
        let before = self.places.entry(key).or_insert(place);
        // Whether a name has had only one owner.
        let is_one = |user: &String| !self.deleted.contains(user);
        if *before != place && reader.or_else(|| self.writers.get(text)).is_none_or(is_one) {
            let of = reader.map_or(String::new(), |reader| format!(", fetched for {reader}"));
            return Err(format!("message {text} is both at {before:?} and at {place:?}{of}"));
        }
        let before = self.texts.entry(place).or_insert_with(|| text.to_owned());
        if *before != text {
            return Err(format!("message {before} and message {text} are both at {place:?}"));
        }
        Ok(())
    }
}

impl Rule for Once {
    const NAME: &'static str = "once";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Wrote { text, by, .. } => {
                self.writers.insert(text.clone(), by.user.clone());
                Ok(())
            }
            Observation::Acknowledged { text, cluster, place } => {
                self.was_accepted(text, *cluster)?;
                place.map_or(Ok(()), |place| self.check_place(text, None, place))
            }
            Observation::Received(Received { text, place, from: None, .. }) => {
                self.was_accepted(text, place.0.cluster)?;
                self.check_place(text, None, *place)
            }
            Observation::Received(Received { text, user, place, from: Some(tag), .. }) => {
                let from = TAGS.iter().position(|known| known == tag);
                let from =
                    from.ok_or_else(|| format!("{user} received {text} of an unknown cluster {tag}"))?;
                if from == place.0.cluster {
                    return Err(format!(
                        "{user} received {text} in cluster {from}, marked as fetched from there"
                    ));
                }
                self.was_accepted(text, from)?;
                self.check_place(text, Some(user), *place)
            }
            Observation::Deleting { user, .. } => {
                self.deleted.insert(user.clone());
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// After each log-in, a connection delivers a conversation's messages in order and without duplicates. A
/// client's messages get their positions in the order in which it sent them.
#[derive(Default)]
pub(in crate::sim) struct Order {
    /// The position of the last message received, by connection and conversation.
    last_received: SortedMap<(ClientId, u64, Room), u64>,
    writers: SortedMap<String, Writer>,
    /// For each client and conversation, a map from the client's message numbers to the messages' positions.
    positions: SortedMap<(ClientId, Room), SortedMap<u64, u64>>,
}

impl Order {
    /// Stops checking the order of an abandoned message. Its client no longer waits for it, so it may still
    /// be accepted after that client's later messages.
    fn gave_up(&mut self, text: &str) {
        let Some(writer) = self.writers.remove(text) else { return };
        for ((client, _), positions) in &mut self.positions {
            if *client == writer.client {
                positions.remove(&writer.number);
            }
        }
    }

    fn check_place(&mut self, text: &str, place: Place) -> Result<(), String> {
        let Some(writer) = self.writers.get(text).filter(|writer| writer.is_native) else { return Ok(()) };
        let positions = self.positions.entry((writer.client, place.0)).or_default();
        positions.insert(writer.number, place.1);
        let before = positions.range(..writer.number).next_back();
        let after = positions.range(writer.number + 1..).next();
        if before.is_some_and(|(_, at)| *at > place.1) || after.is_some_and(|(_, at)| *at < place.1) {
            return Err(format!(
                "message {text} is at {place:?}, but the same client's previous and next messages are at {before:?} and {after:?}"
            ));
        }
        Ok(())
    }
}

impl Rule for Order {
    const NAME: &'static str = "order";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Wrote { text, by, .. } => drop(self.writers.insert(text.clone(), by.clone())),
            Observation::Abandoned { text } => self.gave_up(text),
            Observation::Welcomed { client, connection } => {
                self.last_received.retain(|(of, on, _), _| (of, on) != (client, connection));
            }
            Observation::Acknowledged { text, place: Some(place), .. } => self.check_place(text, *place)?,
            Observation::Received(Received { client, connection, text, place, .. }) => {
                let last = self.last_received.entry((*client, *connection, place.0)).or_default();
                if place.1 <= *last {
                    return Err(format!(
                        "connection {connection} of {client:?} delivered {place:?} after {last}"
                    ));
                }
                *last = place.1;
                self.check_place(text, *place)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Users receive only messages that are addressed to them, under the real author's name.
pub(in crate::sim) struct Strangers {
    members: SortedMap<String, SortedSet<String>>,
    /// The author, recipient and journal index of each message.
    written: SortedMap<String, (String, String, usize)>,
    /// The journal index at which each user left a group in a cluster.
    left: SortedMap<(String, usize, String), usize>,
    seen: usize,
}

impl Strangers {
    /// `members` lists, for each group, every user who may ever belong to it.
    pub(in crate::sim) fn new(members: SortedMap<String, SortedSet<String>>) -> Self {
        Self { members, written: SortedMap::new(), left: SortedMap::new(), seen: 0 }
    }
}

impl Rule for Strangers {
    const NAME: &'static str = "strangers";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        self.seen += 1;
        match seen {
            Observation::Wrote { text, by, to } => {
                self.written.insert(text.clone(), (by.user.clone(), to.clone(), self.seen));
            }
            Observation::LeftGroup { user, cluster, group } => {
                self.left.insert((user.clone(), *cluster, group.clone()), self.seen);
            }
            Observation::Received(Received { user, sender, text, from, place, .. }) => {
                let Some((by, to, at)) = self.written.get(text) else {
                    return Err(format!("{user} received {text}, which no user has sent"));
                };
                let from = from.as_ref().and_then(|from| TAGS.iter().position(|tag| tag == from));
                let key = (user.clone(), from.unwrap_or(place.0.cluster), to.clone());
                if self.left.get(&key).is_some_and(|left| left < at) {
                    return Err(format!(
                        "{user} received {text}, which was sent to {to} after the user had left that group"
                    ));
                }
                let belongs = self.members.get(to).is_some_and(|members| members.contains(user));
                if user != by && user != to && !belongs {
                    return Err(format!("{user} received {text}, which is for {to}"));
                }
                if sender != by {
                    return Err(format!("{user} received {text} with the wrong author {sender}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// A native client (ovid's own) shows each received message once, even if several clusters deliver it, and
/// shows a conversation's messages in order.
#[derive(Default)]
pub(in crate::sim) struct Shown {
    came: SortedSet<(ClientId, Place, String)>,
    /// The last message shown, by client and conversation.
    last: SortedMap<(ClientId, Room), u64>,
    /// The messages that each client has shown, in any cluster.
    all: SortedMap<ClientId, SortedSet<String>>,
}

impl Rule for Shown {
    const NAME: &'static str = "shown";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Moved { from, to, .. } => {
                let shown = self.all.remove(from).unwrap_or_default();
                self.all.insert(*to, shown);
            }
            Observation::Received(Received { client, text, place, .. }) => {
                self.came.insert((*client, *place, text.clone()));
            }
            Observation::Shown { client, user, text, place, .. } => {
                if !self.all.entry(*client).or_default().insert(text.clone()) {
                    return Err(format!("the client of {user} shows {text} again, at {place:?}"));
                }
                let last = self.last.entry((*client, place.0)).or_default();
                if place.1 <= *last {
                    return Err(format!("the client of {user} shows {text} at {place:?} after {last}"));
                }
                *last = place.1;
                if !self.came.contains(&(*client, *place, text.clone())) {
                    return Err(format!("the client of {user} shows {text}, which has not arrived"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Servers never forget a client instance, because they can remember more instances than a run has clients.
/// Users with the correct password can always log in.
pub(in crate::sim) struct Remembered;

impl Rule for Remembered {
    const NAME: &'static str = "remembered";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Forgotten { client } => Err(format!("the servers have forgotten client {client:?}")),
            Observation::LogInRefused { user, why } => Err(format!("{user} cannot log in: {why}")),
            _ => Ok(()),
        }
    }
}
