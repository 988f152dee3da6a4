//! Checks read marks. A read mark is the position of the last message that a user has read in a conversation.
//!
//! A *native client* is ovid's own client. A *class client* is the legacy client from 2017, which never
//! acknowledges messages.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::TAGS;
use super::super::journal::{ClientId, Observation, Place, Received, Room};
use super::super::user::is_group;
use super::Rule;

/// The read marks reported on one connection never decrease. A read mark covers only messages that the
/// reader's clients have acknowledged, either in the mark's cluster or in a cluster that fetched them.
pub(in crate::sim) struct Marks {
    /// The users with native clients, which send acknowledgements.
    acknowledging: SortedSet<String>,
    marks: SortedMap<(ClientId, u64, String, Room), u64>,
    acknowledged: SortedMap<(String, Room), u64>,
    written: SortedMap<String, Written>,
    placed: SortedMap<Place, String>,
    /// The positions of fetched messages, by text and by the user for whom they were fetched.
    fetched: SortedMap<(String, String), SortedSet<Place>>,
    /// The groups whose members have all been added. Messages sent before then need not reach every member.
    complete: SortedSet<(usize, String)>,
    /// The names that may have belonged to more than one user.
    deleted: SortedSet<String>,
}

struct Written {
    by: String,
    /// The clusters in which the message is addressed to all members of its conversation.
    is_for_all: Vec<usize>,
}

impl Marks {
    pub(in crate::sim) fn new(acknowledging: SortedSet<String>) -> Self {
        Self {
            acknowledging,
            marks: SortedMap::new(),
            acknowledged: SortedMap::new(),
            written: SortedMap::new(),
            placed: SortedMap::new(),
            fetched: SortedMap::new(),
            complete: SortedSet::new(),
            deleted: SortedSet::new(),
        }
    }

    fn acknowledged(&self, user: &str, room: Room) -> u64 {
        self.acknowledged.get(&(user.to_owned(), room)).copied().unwrap_or_default()
    }

    /// Finds a message from someone else, at or before `upto`, that none of the clients of `user` has
    /// acknowledged in any cluster.
    fn unread(&self, user: &str, upto: Place) -> Option<&String> {
        let behind = (upto.0, self.acknowledged(user, upto.0) + 1)..=upto;
        if behind.start() > behind.end() {
            return None;
        }
        let is_unread = |text: &&String| {
            let written = self.written.get(*text);
            let is_for_it =
                written.is_some_and(|it| it.by != user && it.is_for_all.contains(&upto.0.cluster));
            let fetched = self.fetched.get(&((*text).clone(), user.to_owned()));
            let is_read = |place: &Place| self.acknowledged(user, place.0) >= place.1;
            is_for_it && !fetched.into_iter().flatten().any(is_read)
        };
        self.placed.range(behind).map(|(_, text)| text).find(is_unread)
    }

    /// Checks a notification that `user` has read up to `upto`.
    fn marks(&mut self, client: ClientId, connection: u64, user: &str, upto: Place) -> Result<(), String> {
        let marks = self.marks.entry((client, connection, user.to_owned(), upto.0)).or_default();
        if upto.1 < *marks {
            return Err(format!("{user} has read {:?} up to {marks}, and then up to {}", upto.0, upto.1));
        }
        *marks = upto.1;
        if !self.acknowledging.contains(user) || self.deleted.contains(user) {
            return Ok(());
        }
        match self.unread(user, upto) {
            None => Ok(()),
            Some(text) => {
                Err(format!("{user} counts as having read {text}, which it has not acknowledged anywhere"))
            }
        }
    }
}

impl Rule for Marks {
    const NAME: &'static str = "marks";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Wrote { text, by, to } => {
                let is_for_all =
                    |cluster: &usize| !is_group(to) || self.complete.contains(&(*cluster, to.clone()));
                let is_for_all = (0..TAGS.len()).filter(is_for_all).collect();
                self.written.insert(text.clone(), Written { by: by.user.clone(), is_for_all });
            }
            Observation::GroupComplete { cluster, group, .. } => {
                self.complete.insert((*cluster, group.clone()));
            }
            Observation::Deleting { user, .. } => drop(self.deleted.insert(user.clone())),
            Observation::Acknowledged { text, place: Some(place), .. } => {
                self.placed.insert(*place, text.clone());
            }
            Observation::Received(Received { user, text, place, from, .. }) => {
                self.placed.insert(*place, text.clone());
                if from.is_some() {
                    self.fetched.entry((text.clone(), user.clone())).or_default().insert(*place);
                }
            }
            Observation::AcknowledgementSent { user, upto } => {
                let acknowledged = self.acknowledged.entry((user.clone(), upto.0)).or_default();
                *acknowledged = upto.1.max(*acknowledged);
            }
            Observation::ReadMark { client, connection, user, upto } => {
                self.marks(*client, *connection, user, *upto)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// When a class client sends a request, the messages that it has already received count as read and are not
/// delivered again.
#[derive(Default)]
pub(in crate::sim) struct ClassReads {
    visits: SortedMap<ClientId, Visit>,
    /// The clients that were told to run the redelivery check: log in, send a request, log in again, and
    /// verify that no message arrives a second time.
    asked: SortedSet<ClientId>,
}

/// A client's progress through the redelivery check.
#[derive(Default)]
struct Visit {
    again: bool,
    requested: bool,
    done: bool,
    seen: SortedSet<Place>,
}

impl Rule for ClassReads {
    const NAME: &'static str = "class-reads";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::VisitRequested { client } => drop(self.asked.insert(*client)),
            Observation::VisitBegun { client, again } => {
                let visit = self.visits.entry(*client).or_default();
                if *again {
                    visit.again = true;
                } else {
                    // The earlier connection was lost, so the check starts again.
                    *visit = Visit::default();
                }
            }
            Observation::RequestSent { client } => self.visits.entry(*client).or_default().requested = true,
            Observation::VisitDone { client } => self.visits.entry(*client).or_default().done = true,
            Observation::Received(Received { user, client, place, text, .. }) => {
                let Some(visit) = self.visits.get_mut(client) else { return Ok(()) };
                if !visit.requested {
                    visit.seen.insert(*place);
                } else if visit.again && visit.seen.contains(place) {
                    return Err(format!(
                        "{user} gets {text} again, which it had received before its last request"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, current_clients: &dyn Fn(ClientId) -> bool) -> Result<(), String> {
        let waiting = self.asked.iter().filter(|client| current_clients(**client));
        let mut waiting = waiting.filter(|client| !self.visits.get(client).is_some_and(|visit| visit.done));
        match waiting.next() {
            None => Ok(()),
            Some(client) => Err(format!("client {client:?} has not finished the redelivery check")),
        }
    }
}
