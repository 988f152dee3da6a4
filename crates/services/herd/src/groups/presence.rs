//! Tracks which users are online. Each node broadcasts a *presence*, a signed announcement that its user is
//! online, and renews it before it expires. The larger the group, the longer the renewal period.

use std::time::Duration;

use ovid_agent::codec::{Encoded, encoded};
use ovid_agent::sorted::SortedMap;

use super::message::{GroupId, Stream};
use super::person::{BoxKey, Identity, PersonId, Signature};

/// A node's signed announcement that its user is online or leaving.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Presence {
    /// The user, and the incarnation of the announcing node (a number that changes each time the node
    /// starts).
    pub from: Stream,
    pub nick: String,
    pub box_key: BoxKey,
    /// The away message, if the user is away.
    pub away: Option<String>,
    /// The user's requests for direct conversations, with one *call token* per conversation. Only the two
    /// users of a conversation can compute its token.
    pub calls: Vec<u64>,
    pub time_ms: u64,
    /// How long the presence is valid, in milliseconds. Zero means that the user is leaving.
    pub lasts_ms: u64,
    pub signature: Signature,
}

encoded! { struct Presence { from, nick, box_key, away, calls, time_ms, lasts_ms, signature } }

/// The users of one group.
#[derive(Debug, Default)]
pub(crate) struct People {
    people: SortedMap<PersonId, Person>,
    /// The number of presences that were dropped because there were too many users.
    pub not_listed: u64,
}

/// A user who is online or was online recently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Person {
    pub nick: String,
    pub box_key: BoxKey,
    pub away: Option<String>,
    /// The latest presence from each of the user's nodes, by incarnation.
    nodes: SortedMap<u64, Presence>,
    pub is_online: bool,
}

/// A change in a user's presence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Came(PersonId),
    Left(PersonId),
    /// The nickname or the away status has changed.
    Changed(PersonId),
}

pub(crate) const NICK_BYTES_MAX: usize = 32;
/// The maximum number of call tokens in a presence.
pub(crate) const CALLS_MAX: usize = 16;
pub(crate) const AWAY_BYTES_MAX: usize = 256;
const PEOPLE_MAX: usize = 10_000;
const NODES_MAX: usize = 16;
/// The renewal period in small groups.
const PERIOD: Duration = Duration::from_secs(20);
/// The maximum rate of presence announcements in a group.
const ANNOUNCEMENTS_PER_SECOND: usize = 5;
/// How far a presence's timestamp may be ahead of the local clock.
const AHEAD_MS_MAX: u64 = 5 * 60_000;
const LIFETIME_MS_MAX: u64 = 3 * 3_600_000;

impl Presence {
    pub(crate) fn new(group: GroupId, me: &Identity, what: Self) -> Self {
        let signature = me.sign(&what.signed(group));
        Self { signature, ..what }
    }

    /// Whether the presence is well-formed and its author signed it for this group.
    pub(crate) fn is_genuine(&self, group: GroupId) -> bool {
        self.nick.len() <= NICK_BYTES_MAX
            && self.away.as_ref().is_none_or(|away| away.len() <= AWAY_BYTES_MAX)
            && self.calls.len() <= CALLS_MAX
            && self.lasts_ms <= LIFETIME_MS_MAX
            && self.from.author.has_signed(&self.signed(group), &self.signature)
    }

    fn signed(&self, group: GroupId) -> Vec<u8> {
        let mut bytes = b"ovid herd presence".to_vec();
        group.put(&mut bytes);
        Self { signature: [0; 64], ..self.clone() }.put(&mut bytes);
        bytes
    }

    fn ends_ms(&self) -> u64 {
        self.time_ms + self.lasts_ms
    }
}

impl People {
    /// Whether accepting this presence would change anything. Does not check the signature.
    pub(crate) fn is_new(&self, unix_ms: u64, presence: &Presence) -> bool {
        let known = self.people.get(&presence.from.author);
        let last = known.and_then(|person| person.nodes.get(&presence.from.start));
        presence.time_ms <= unix_ms + AHEAD_MS_MAX
            && last.map_or(presence.lasts_ms > 0 && presence.ends_ms() > unix_ms, |last| {
                last.time_ms < presence.time_ms
            })
    }

    /// Applies a presence. The caller must have checked that it [is new](Self::is_new) and authentic.
    pub(crate) fn accept(&mut self, unix_ms: u64, presence: Presence) -> Option<Change> {
        let id = presence.from.author;
        if self.people.len() >= PEOPLE_MAX && !self.people.contains_key(&id) {
            self.not_listed += 1;
            return None;
        }
        let Presence { nick, box_key, away, .. } = presence.clone();
        let person = self.people.entry(id).or_insert_with(|| Person {
            nick: nick.clone(),
            box_key,
            away: away.clone(),
            nodes: SortedMap::new(),
            is_online: false,
        });
        let is_last = person.nodes.values().all(|other| other.time_ms <= presence.time_ms);
        person.nodes.insert(presence.from.start, presence);
        if person.nodes.len() > NODES_MAX {
            let oldest = person.nodes.values().min_by_key(|node| node.time_ms).map(|node| node.from.start);
            oldest.and_then(|oldest| person.nodes.remove(&oldest));
        }
        let was_online = person.is_online;
        person.is_online = person.is_there(unix_ms);
        let is_other = is_last && (&person.nick, &person.away) != (&nick, &away);
        if is_last {
            (person.nick, person.box_key, person.away) = (nick, box_key, away);
        }
        match (was_online, person.is_online) {
            (false, true) => Some(Change::Came(id)),
            (true, false) => Some(Change::Left(id)),
            _ => (is_other && was_online).then_some(Change::Changed(id)),
        }
    }

    /// Marks the users whose presences have expired as offline.
    pub(crate) fn expire(&mut self, unix_ms: u64) -> Vec<Change> {
        let mut left = Vec::new();
        for (id, person) in &mut self.people {
            if person.is_online && !person.is_there(unix_ms) {
                person.is_online = false;
                left.push(Change::Left(*id));
            }
        }
        // Remember each presence for the maximum validity period, so that an older one cannot be replayed.
        self.people.retain(|_, person| {
            person.nodes.retain(|_, node| node.time_ms + LIFETIME_MS_MAX > unix_ms);
            !person.nodes.is_empty()
        });
        left
    }

    /// The online users.
    pub(crate) fn online(&self) -> impl Iterator<Item = (PersonId, &Person)> {
        self.people.iter().filter(|(_, person)| person.is_online).map(|(id, person)| (*id, person))
    }

    pub(crate) fn get(&self, id: PersonId) -> Option<&Person> {
        self.people.get(&id)
    }

    /// The presences to send to a new neighbour: the latest one from each node of each online user.
    pub(crate) fn for_newcomer(&self, unix_ms: u64) -> Vec<Presence> {
        let nodes = self.online().flat_map(|(_, person)| person.nodes.values());
        nodes.filter(|node| node.ends_ms() > unix_ms).take(NEWCOMER_MAX).cloned().collect()
    }

    /// How often a node renews its presence.
    pub(crate) fn period(&self) -> Duration {
        PERIOD.max(Duration::from_secs((self.people.len() / ANNOUNCEMENTS_PER_SECOND) as u64))
    }
}

/// The maximum number of presences sent to a new neighbour. The neighbour learns of the remaining users when
/// they renew their presence.
const NEWCOMER_MAX: usize = 500;

impl Person {
    /// The latest presence from the user's node with the incarnation `start`.
    pub(crate) fn said_by(&self, start: u64) -> Option<&Presence> {
        self.nodes.get(&start)
    }

    fn is_there(&self, unix_ms: u64) -> bool {
        self.nodes.values().any(|node| node.lasts_ms > 0 && node.ends_ms() > unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId([1; 32]);
    const NOON: u64 = 1_700_000_000_000;

    fn says(who: u8, start: u64, nick: &str, time_ms: u64, lasts_ms: u64) -> Presence {
        let me = Identity::of_seed([who; 32]);
        let from = Stream { author: me.id(), start };
        let what = Presence {
            from,
            nick: nick.to_owned(),
            box_key: me.box_key(),
            away: None,
            calls: Vec::new(),
            time_ms,
            lasts_ms,
            signature: [0; 64],
        };
        Presence::new(GROUP, &me, what)
    }

    #[test]
    fn a_user_is_online_while_any_of_their_nodes_announces_it() {
        let mut people = People::default();
        let id = Identity::of_seed([1; 32]).id();
        let mut accept = |presence: Presence| {
            let is_new = people.is_new(NOON, &presence) && presence.is_genuine(GROUP);
            is_new.then(|| people.accept(NOON, presence)).flatten()
        };
        assert_eq!(accept(says(1, 1, "ann", NOON, 9_000)), Some(Change::Came(id)));
        assert_eq!(accept(says(1, 2, "ann", NOON + 1, 50_000)), None);
        assert_eq!(accept(says(1, 1, "ann", NOON + 2, 0)), None, "the user's other node is still online");
        assert_eq!(accept(says(1, 1, "ann", NOON, 9_000)), None, "a replay");
        assert_eq!(accept(says(1, 2, "anna", NOON + 3, 50_000)), Some(Change::Changed(id)));
        assert_eq!(people.expire(NOON + 40_000), []);
        assert_eq!(people.expire(NOON + 60_000), [Change::Left(id)]);
        assert_eq!(people.get(id).map(|person| (&*person.nick, person.is_online)), Some(("anna", false)));
        people.expire(NOON + 2 * LIFETIME_MS_MAX);
        assert!(people.people.is_empty());
    }

    #[test]
    fn forged_expired_and_future_presences_are_rejected() {
        let people = People::default();
        let forged = Presence { nick: "eve".to_owned(), ..says(1, 1, "ann", NOON, 9_000) };
        assert!(!forged.is_genuine(GROUP) && !says(1, 1, "ann", NOON, 9_000).is_genuine(GroupId([2; 32])));
        assert!(!people.is_new(NOON, &says(1, 1, "ann", NOON - 10_000, 9_000)));
        assert!(!people.is_new(NOON, &says(1, 1, "ann", NOON + AHEAD_MS_MAX + 1, 9_000)));
        assert!(!says(1, 1, &"a".repeat(NICK_BYTES_MAX + 1), NOON, 9_000).is_genuine(GROUP));
    }
}
