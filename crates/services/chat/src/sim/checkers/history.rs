//! Checks the results of history requests.

use std::collections::BTreeMap;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::journal::{ClientId, HistoryRead, Observation, Place, Received};
use super::Rule;

/// A conversation's history has no gaps, agrees with the positions at which messages were acknowledged and
/// delivered, and contains every message that the requesting client had already shown to its user.
#[derive(Default)]
pub(in crate::sim) struct History {
    placed: SortedMap<Place, String>,
    written: BTreeMap<String, String>,
    /// The messages shown, by client and conversation, each with its index in the journal. They are tracked
    /// per client because another client of the same user may use a server that lags.
    shown: SortedMap<(ClientId, String), SortedMap<Place, usize>>,
    seen: usize,
    /// The user, cluster and group of each departure from a group, including unconfirmed departures.
    left: SortedSet<(String, usize, String)>,
    /// The names of deleted users. Such a name can be registered again, so it may belong to several users in
    /// one run.
    deleted: SortedSet<String>,
}

impl History {
    /// Checks the result of one history request.
    fn check_read(&self, looked: &HistoryRead) -> Result<(), String> {
        let HistoryRead { client, user, cluster, of, begun, messages } = looked;
        let what = || format!("{user} reads the history of {of} in cluster {cluster}");
        let name = of.split('@').next().unwrap_or_default();
        // Whether both names have had only one owner.
        let is_one = !self.deleted.contains(user) && !self.deleted.contains(name);
        for pair in messages.windows(2).filter(|_| is_one) {
            let (before, after) = (pair[0].0, pair[1].0);
            if before.0 != after.0 || before.1 + 1 != after.1 {
                return Err(format!("{}: {after:?} follows {before:?}", what()));
            }
        }
        for (place, sender, text) in messages {
            if self.placed.get(place).is_some_and(|known| known != text) {
                return Err(format!("{}: {text} is at {place:?}, the position of another message", what()));
            }
            if self.written.get(text) != Some(sender) {
                return Err(format!("{}: {text} has the wrong author {sender}", what()));
            }
        }
        if !is_one || self.left.contains(&(user.clone(), *cluster, of.clone())) {
            return Ok(());
        }
        let shown = self.shown.get(&(*client, of.clone())).into_iter().flatten();
        let mut shown = shown.filter(|(_, at)| *at < begun).map(|(place, _)| place);
        // Whether a position lies within the returned history.
        let there = |place: &Place| {
            let ends = messages.first().zip(messages.last());
            ends.is_some_and(|(first, last)| (first.0..=last.0).contains(place))
        };
        match shown.find(|place| !there(place)) {
            Some(place) => Err(format!("{}: the message that was shown at {place:?} is missing", what())),
            None => Ok(()),
        }
    }
}

impl Rule for History {
    const NAME: &'static str = "history";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        self.seen += 1;
        match seen {
            Observation::Wrote { text, by, .. } => drop(self.written.insert(text.clone(), by.user.clone())),
            Observation::Acknowledged { text, place: Some(place), .. }
            | Observation::Received(Received { text, place, .. }) => {
                self.placed.insert(*place, text.clone());
            }
            Observation::Shown { client, of, place, .. } => {
                let shown = self.shown.entry((*client, of.clone())).or_default();
                shown.entry(*place).or_insert(self.seen);
            }
            Observation::LeavingGroup { user, cluster, group } => {
                self.left.insert((user.clone(), *cluster, group.clone()));
            }
            Observation::Deleting { user, .. } => drop(self.deleted.insert(user.clone())),
            Observation::HistoryRead(looked) => self.check_read(looked)?,
            _ => {}
        }
        Ok(())
    }
}
