//! Maps peers (the addresses of other agents) to members of the log, and tracks which members are reachable.
//! Members identify themselves with a handshake message, `Hello`, which the code calls a greeting.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::Peer;
use ovid_agent::time::Time;

use super::{Identity, MemberId};

/// The members that this server has had contact with since it started.
#[derive(Debug)]
pub(super) struct Members {
    own: Identity,
    known: BTreeMap<Peer, PeerState>,
    peers: BTreeMap<MemberId, Peer>,
    greet_at: Option<Time>,
    names: BTreeSet<String>,
}

#[derive(Debug)]
struct PeerState {
    member: MemberId,
    /// The incarnation (a number that changes on every start) in the member's last `Hello`.
    life: Option<u64>,
    /// Whether a message has arrived since the link came up.
    up: bool,
}

/// The recipients of a `Hello`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    /// All peers on the log's route. Used when it is unknown which member is at the other end of a new link.
    Everyone,
    One(Peer),
}

/// How a message changes the set of reachable members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Change {
    /// The members that went down, because they restarted or another member now runs at their address.
    pub(super) down: Vec<MemberId>,
    /// Whether the sender came up.
    pub(super) is_up: bool,
}

impl Change {
    const UP: Self = Self { down: Vec::new(), is_up: true };
}

impl Members {
    pub(super) fn new(own: Identity) -> Self {
        let (known, peers, names) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::from([own.name.clone()]));
        Self { own, known, peers, greet_at: None, names }
    }

    pub(super) fn own(&self) -> &Identity {
        &self.own
    }

    pub(super) fn own_id(&self) -> MemberId {
        MemberId::of(&self.own.name)
    }

    /// Starts sending `Hello` periodically, if the transport is connectionless.
    pub(super) fn start(&mut self, now: Time) {
        self.greet_at = self.own.greets.filter(|(_, others)| *others > 0).map(|_| now);
    }

    /// Returns the time of the next periodic `Hello`.
    pub(super) fn greet_at(&self) -> Option<Time> {
        self.greet_at
    }

    /// Whether a periodic `Hello` is due now. If so, schedules the next one.
    pub(super) fn take_greeting_due(&mut self, now: Time) -> bool {
        let Some((every, others)) = self.own.greets else { return false };
        if self.greet_at.is_none_or(|at| at > now) {
            return false;
        }
        // Any message reveals a member's address, but only its `Hello` has its name and its feature level.
        let all = self.known.values().filter(|known| known.life.is_some()).count() >= others;
        self.greet_at = (!all).then(|| now + every);
        !all
    }

    /// Returns the recipients of the `Hello` to send after the link to `peer` has come up.
    pub(super) fn link_up(&self, peer: Peer) -> Greeting {
        if self.known.contains_key(&peer) { Greeting::One(peer) } else { Greeting::Everyone }
    }

    /// Handles a link going down. Returns the member that has become unreachable, if any.
    pub(super) fn link_down(&mut self, peer: Peer) -> Option<MemberId> {
        let known = self.known.get_mut(&peer)?;
        std::mem::take(&mut known.up).then_some(known.member)
    }

    /// Handles a message from `member` via `peer`. `greeting` is the member's name and incarnation if the
    /// message is a `Hello`.
    pub(super) fn on_message(
        &mut self,
        now: Time,
        peer: Peer,
        member: MemberId,
        greeting: Option<(String, u64)>,
    ) -> Change {
        if member == self.own_id() {
            return Change::default();
        }
        let life = greeting.as_ref().map(|(_, life)| *life);
        if let Some((name, _)) = greeting {
            self.names.insert(name);
        }
        if self.known.get(&peer).is_none_or(|known| known.member != member) {
            return self.found_at(now, peer, member, life);
        }
        let Some(known) = self.known.get_mut(&peer) else { return Change::default() };
        let is_restarted = life.is_some() && known.life.is_some() && known.life != life;
        known.life = life.or(known.life);
        match (std::mem::replace(&mut known.up, true), is_restarted) {
            (false, _) => Change::UP,
            (true, true) => Change { down: vec![member], is_up: true },
            (true, false) => Change::default(),
        }
    }

    /// Records that `member` runs at `peer`, a peer that was unknown or belonged to a different member.
    fn found_at(&mut self, now: Time, peer: Peer, member: MemberId, life: Option<u64>) -> Change {
        let replaced = self.known.insert(peer, PeerState { member, life, up: true });
        if let Some(replaced) = &replaced {
            self.peers.remove(&replaced.member);
            // A delayed message may have displaced the member that really runs at `peer`. So resume sending
            // `Hello` to find that member again.
            self.greet_at = self.own.greets.map(|(every, _)| now + every);
        }
        let moved = self.peers.insert(member, peer).and_then(|before| self.known.remove(&before));
        let was_up = [replaced, moved].into_iter().flatten().filter(|known| known.up);
        Change { down: was_up.map(|known| known.member).collect(), is_up: true }
    }

    /// Returns the peer at which a member runs, if known.
    pub(super) fn peer(&self, member: MemberId) -> Option<Peer> {
        self.peers.get(&member).copied()
    }

    /// Whether a member is reachable.
    pub(super) fn is_up(&self, member: MemberId) -> bool {
        self.peer(member).and_then(|peer| self.known.get(&peer)).is_some_and(|known| known.up)
    }

    /// Returns the name of this server, or of a server from which a `Hello` has arrived.
    pub(super) fn name(&self, member: MemberId) -> Option<&str> {
        self.names.iter().map(String::as_str).find(|name| MemberId::of(name) == member)
    }

    /// Whether `name` is the name of this server, or of a server from which a `Hello` has arrived.
    pub(super) fn knows(&self, name: &str) -> bool {
        self.names.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ANN: MemberId = MemberId(7);

    fn members(greets: Option<(Duration, usize)>) -> Members {
        Members::new(Identity { name: "me".into(), life: 1, greets })
    }

    fn hello(life: u64) -> (String, u64) {
        ("ann".to_owned(), life)
    }

    #[test]
    fn a_member_is_up_from_its_first_message_until_its_link_breaks() {
        let mut members = members(None);
        assert_eq!(members.link_up(Peer(1)), Greeting::Everyone);
        assert!(!members.is_up(ANN));
        assert_eq!(members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(5))), Change::UP);
        assert_eq!(members.on_message(Time::ZERO, Peer(1), ANN, None), Change::default());
        assert_eq!((members.peer(ANN), members.is_up(ANN)), (Some(Peer(1)), true));
        assert_eq!(members.link_down(Peer(1)), Some(ANN));
        assert_eq!((members.link_down(Peer(1)), members.link_down(Peer(2))), (None, None));
        assert_eq!(members.link_up(Peer(1)), Greeting::One(Peer(1)));
        assert!(!members.is_up(ANN), "the link is up, but the member may not have started");
        assert_eq!(members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(6))), Change::UP);
    }

    #[test]
    fn a_restarted_member_is_reported_as_down_even_if_its_link_stayed_up() {
        let mut members = members(None);
        members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(5)));
        assert_eq!(members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(5))), Change::default());
        assert_eq!(
            members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(6))),
            Change { down: vec![ANN], is_up: true }
        );
    }

    #[test]
    fn a_member_runs_at_one_peer_and_is_never_this_server() {
        let mut members = members(None);
        members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(5)));
        assert_eq!(
            members.on_message(Time::ZERO, Peer(2), ANN, Some(hello(5))),
            Change { down: vec![ANN], is_up: true }
        );
        assert_eq!((members.peer(ANN), members.link_down(Peer(1))), (Some(Peer(2)), None));
        assert_eq!(
            members.on_message(Time::ZERO, Peer(2), MemberId(8), None),
            Change { down: vec![ANN], is_up: true }
        );
        assert_eq!((members.peer(ANN), members.peer(MemberId(8))), (None, Some(Peer(2))));
        let own = MemberId::of("me");
        assert_eq!(members.on_message(Time::ZERO, Peer(3), own, Some(hello(1))), Change::default());
        assert_eq!(members.peer(own), None);
    }

    #[test]
    fn without_links_hello_is_repeated_until_all_members_have_sent_theirs() {
        let every = Duration::from_millis(500);
        let mut members = members(Some((every, 1)));
        assert_eq!(members.greet_at(), None);
        members.start(Time::ZERO);
        assert!(members.take_greeting_due(Time::ZERO));
        assert!(!members.take_greeting_due(Time::ZERO), "the next Hello is not due yet");
        assert_eq!(members.greet_at(), Some(Time::ZERO + every));
        members.on_message(Time::ZERO, Peer(1), ANN, None);
        assert!(members.take_greeting_due(Time::ZERO + every), "ann's Hello was lost");
        members.on_message(Time::ZERO, Peer(1), ANN, Some(hello(5)));
        assert!(!members.take_greeting_due(Time::ZERO + 2 * every));
        assert_eq!(members.greet_at(), None);
        members.on_message(Time::ZERO, Peer(1), MemberId(8), None);
        assert_eq!(members.greet_at(), Some(Time::ZERO + every), "ann may run elsewhere now");
    }
}
