//! A Herd node. It holds the groups that its user follows, and discovers the other nodes that follow them.
//!
//! For each group, the node has a [`Follower`](super::follower::Follower), which holds the group's state, and
//! takes part in the group's broadcast overlay. All overlays of a node share one address. The node finds its
//! first peers in a group through the DHT, which uses the same port number over UDP ([`discovery`]).
//! Followers that cannot connect to each other meet at a relay ([`relaying`]).
//!
//! [`Node`] knows nothing about clients. They call its methods and display its [events](NodeEvent).

mod contacts;
mod departures;
mod discovery;
mod groups;
mod inputs;
mod invitations;
mod machines;
mod relay_users;
mod relaying;
mod status;
mod subscriptions;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::budget::Budget;
use ovid_agent::grid::BoxAddress;
use ovid_agent::health::{ProblemKind, Vitals};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{NetworkRequest, PortId};
use ovid_overlay::{MemberId, Members};
use thiserror::Error;

pub(super) use self::contacts::Contact;
use self::departures::Departure;
pub(super) use self::departures::DepartureRecord;
pub(crate) use self::groups::Group;
pub(crate) use self::invitations::InvitationLimits;
pub(super) use self::invitations::Limited;
use self::relay_users::RelayUsers;
pub(crate) use self::status::NOT_ADMITTED;
pub(crate) use self::status::{Connection, Delivery, Exclusion, StatusEvent};
use self::writes::{Deferred, News};
use super::clock::{Clock, Moment};
use super::follower::{Me, WriteError};
use super::group::{GroupRef, Invitation, InvitationError, NameError};
use super::history::Limits;
use super::lan::Lan;
use super::message::{Content, GroupId, Message, MessageId};
use super::names::Names;
use super::person::{Identity, PersonId};
use super::policy::{self, PolicyError};
use super::presence;
use super::relay::{Relay, Relays, Topic};
use super::secrets::Secrets;
use super::stored::Stored;
use crate::dht::keys::{NodeKey, Scheme};
use crate::dht::{Dht, DhtSettings, Search};

/// The configuration of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// The address to listen on for other nodes, for both connections and DHT datagrams.
    pub at: SocketAddr,
    /// The address at which other nodes reach this node, if it differs from `at`.
    pub advertise: Option<SocketAddr>,
    /// The bootstrap nodes.
    pub join: Vec<BoxAddress>,
    /// Whether to discover nodes on the local network by multicast.
    pub lan: bool,
    pub limits: Limits,
    /// The difficulty of the DHT's key puzzle. It must be the same on all nodes.
    pub puzzle_bits: u32,
}

/// The identity of a new node, and the resources that its server provides.
pub(crate) struct NodeSetup {
    pub identity: Identity,
    pub nick: String,
    /// 32 unguessable bytes, which must differ on each start.
    pub secret: [u8; 32],
    pub rng: Rng,
    pub calendar: Calendar,
    /// Whether the server provides a durable log for the node's state. `log_keeps_rows` says whether that log
    /// also stores rows.
    pub has_log: bool,
    pub log_keeps_rows: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Node {
    settings: NodeSettings,
    me: Me,
    clock: Clock,
    rng: Rng,
    secrets: Secrets,
    /// The groups are boxed because they are large, and a search would touch a new page at each step.
    groups: SortedMap<GroupId, Box<Group>>,
    /// The groups by their local names.
    labels: SortedMap<Arc<str>, GroupId>,
    by_member: SortedMap<MemberId, GroupId>,
    /// The groups, ordered by deadline.
    due: SortedSet<(Time, GroupId)>,
    /// The direct conversations, by the other user.
    direct: SortedSet<(PersonId, GroupId)>,
    /// Paces the groups' timers, and the news that the user has for all groups.
    budget: Budget<(GroupId, News)>,
    members: Members,
    dht: Option<Dht>,
    lan: Option<Lan>,
    /// The index of the network interface for multicast, or 0 for the one with the default route.
    pub(super) lan_interface: u32,
    /// Whether connections to other nodes use TLS.
    pub(super) tls_links: bool,
    /// The DHT searches in progress, each with the group whose followers it looks for.
    searches: SortedMap<Search, GroupId>,
    /// The directory reads in progress, with the names found so far.
    lists: SortedMap<Search, SortedSet<String>>,
    /// The DHT contacts to fall back on if the bootstrap nodes are gone, and the time from which to use them.
    peers: Vec<SocketAddr>,
    peers_from: Time,
    /// When the last DHT datagram arrived, or `None` if none has arrived recently.
    dht_heard_at: Option<Time>,
    relay: Relay,
    relays: Relays,
    by_topic: SortedMap<Topic, GroupId>,
    /// How many of the groups in `by_topic` are public.
    public_topics: usize,
    relay_users: RelayUsers,
    /// The relay topic through which the user's machines share their group lists. `list_at` is the time at
    /// which this machine next updates its list.
    machines: Option<Topic>,
    list_at: Option<Time>,
    /// The groups that the user has left on this machine. They are ignored in the group lists of the user's
    /// other machines.
    abandoned: SortedSet<GroupId>,
    /// The private groups that the user has left, and whose members may not know it yet.
    departures: SortedMap<GroupId, Departure>,
    /// The groups in which this node has a neighbour. `links` is the number of these groups, plus the
    /// connected relays and the clients of this node's own relay.
    linked: SortedSet<GroupId>,
    links: usize,
    connection: Connection,
    status: SortedSet<StatusEvent>,
    names: Names,
    contacts: SortedMap<PersonId, Contact>,
    /// The invitations that each user has sent privately, with their times.
    invitations: SortedMap<PersonId, VecDeque<(u64, Invitation)>>,
    ignored: SortedSet<PersonId>,
    has_log: bool,
    pub(super) stored: Stored,
    /// The state that the client interfaces persisted before the restart, kept here until they start and
    /// restore it.
    pub(super) for_clients: BTreeMap<String, Bytes>,
    has_chosen_nick: bool,
    /// Whether the nickname was chosen or configured, rather than being the default.
    pub(super) has_own_nick: bool,
    /// For each group that this node has left since it started, the number of messages that it wrote there.
    left: SortedMap<GroupId, u64>,
    /// The timestamp of the last message that this node wrote.
    written_ms: u64,
    /// The time of the next attempt to re-sign messages that have wrong timestamps. `redated` holds the
    /// re-signed messages, which must not be shown a second time.
    redate_at: Option<Time>,
    redated: SortedSet<(GroupId, MessageId)>,
    /// The corrected Unix time at the last check of the clock, or 0 before the first.
    checked_ms: u64,
    /// Whether a relay was connected at the last periodic check.
    had_relay: bool,
    /// The messages that must be written to disk before they are sent. The key is the storage token, a
    /// sequence number.
    unsent: SortedMap<u64, (GroupId, Message)>,
    /// The other actions that wait for the disk, by storage token.
    deferred: SortedMap<u64, Deferred>,
    /// The writer token of each local message that has not been shown yet. A client passes this token to
    /// `write`, and recognizes the resulting event by it.
    writers: SortedMap<(GroupId, MessageId), u64>,
    /// The storage token of the last message queued for the log. `last_token` is the token of the last
    /// message that has been included in a log record.
    next_token: u64,
    last_token: u64,
    /// When to retry writing after the durable log reported that it is busy.
    store_at: Option<Time>,
    /// The time of the next update of the call tokens, which invite other users to a direct conversation.
    call_at: Time,
    events: VecDeque<NodeEvent>,
    requests: VecDeque<NetworkRequest>,
}

/// An event for the node's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeEvent {
    Followed(GroupId),
    Unfollowed {
        group: GroupId,
        label: Arc<str>,
    },
    /// A new message. `writer` is set if a local client wrote it.
    Message {
        group: GroupId,
        message: Arc<Message>,
        content: Content,
        writer: Option<u64>,
    },
    /// A local message could not be written to disk and was not sent.
    NotWritten {
        group: GroupId,
        writer: u64,
        why: String,
    },
    People {
        group: GroupId,
        change: presence::Change,
    },
    Charter {
        group: GroupId,
        change: policy::Change,
    },
    /// The sorted names of the groups that other nodes follow and this node does not.
    Listed {
        list: Search,
        names: Vec<String>,
    },
    /// The local clock is off by `ms` milliseconds, so messages now use the corrected time.
    ClockCorrected {
        ms: i64,
    },
}

/// Why a command failed. The node's state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum CommandError {
    #[error("{0}")]
    Name(#[from] NameError),
    #[error("{0}")]
    Invitation(#[from] InvitationError),
    #[error("{0}")]
    Write(#[from] WriteError),
    #[error("{0}")]
    Ruling(#[from] PolicyError),
    #[error("you do not follow a group with this name")]
    NotFollowed,
    #[error("this node knows no user with this name")]
    NobodyKnown,
    #[error("a node can follow at most {GROUPS_MAX} groups")]
    TooManyGroups,
    #[error(
        "a nickname must start with a letter and have at most {} letters, digits, - and _",
        presence::NICK_BYTES_MAX
    )]
    Nick,
    #[error("the node is busy: try again soon")]
    Busy,
}

/// The maximum number of groups that a node can follow.
pub(crate) const GROUPS_MAX: usize = 10_000;
/// The ports for DHT datagrams and for multicast.
const DHT_PORT: PortId = PortId(1);
const LAN: PortId = PortId(2);

impl Node {
    /// Creates a node. Its persistent state must be loaded into [`Node::stored`] before it starts.
    pub(crate) fn new(settings: NodeSettings, setup: NodeSetup) -> Self {
        let NodeSetup { identity, nick, secret, rng, calendar, has_log, log_keeps_rows } = setup;
        let mut secrets = Secrets::new(secret);
        Self {
            relay: Relay::new(Secrets::new(secrets.fresh())),
            me: Me { identity, start: 0, nick, away: None, calls: Vec::new() },
            clock: Clock::new(calendar),
            rng,
            secrets,
            groups: SortedMap::new(),
            labels: SortedMap::new(),
            by_member: SortedMap::new(),
            due: SortedSet::new(),
            direct: SortedSet::new(),
            budget: Budget::default(),
            members: Members::default(),
            dht: None,
            lan: None,
            lan_interface: 0,
            tls_links: true,
            searches: SortedMap::new(),
            lists: SortedMap::new(),
            peers: Vec::new(),
            peers_from: Time::ZERO,
            dht_heard_at: None,
            relays: Relays::default(),
            by_topic: SortedMap::new(),
            public_topics: 0,
            relay_users: RelayUsers::default(),
            machines: None,
            list_at: None,
            abandoned: SortedSet::new(),
            departures: SortedMap::new(),
            linked: SortedSet::new(),
            links: 0,
            connection: Connection::default(),
            status: SortedSet::new(),
            names: Names::default(),
            contacts: SortedMap::new(),
            invitations: SortedMap::new(),
            ignored: SortedSet::new(),
            has_log,
            stored: Stored::new(log_keeps_rows),
            for_clients: BTreeMap::new(),
            has_chosen_nick: false,
            has_own_nick: false,
            left: SortedMap::new(),
            written_ms: 0,
            redate_at: None,
            checked_ms: 0,
            had_relay: false,
            redated: SortedSet::new(),
            unsent: SortedMap::new(),
            deferred: SortedMap::new(),
            writers: SortedMap::new(),
            next_token: 0,
            last_token: 0,
            store_at: None,
            call_at: Time::ZERO,
            events: VecDeque::new(),
            requests: VecDeque::new(),
            settings,
        }
    }

    pub(crate) fn me(&self) -> &Me {
        &self.me
    }

    /// The current time, corrected by the neighbours' clocks.
    pub(crate) fn at(&self, now: Time) -> Moment {
        self.clock.at(now)
    }

    pub(crate) fn next_event(&mut self) -> Option<NodeEvent> {
        self.events.pop_front()
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front().or_else(|| self.members.next_request())
    }

    /// The number of DHT contacts.
    pub(crate) fn contacts(&self) -> usize {
        self.dht.as_ref().map_or(0, Dht::contacts)
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("groups", self.groups.len(), GROUPS_MAX);
        self.relay.add_vitals(vitals);
        self.relays.outbox.add_vitals(vitals);
        for (id, _) in self.groups.iter().filter(|(_, group)| group.follower.is_blocked()) {
            let what = format!("has no room in its outbox for new messages to {}", self.label(*id));
            vitals.problem(ProblemKind::Limit, format!("{what}: they wait until earlier ones are confirmed"));
        }
    }

    /// The counters for the server's status.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let sum = |of: fn(&Group) -> u64| self.groups.values().map(|group| of(group)).sum();
        vec![
            ("groups", self.groups.len() as u64),
            ("departures", self.departures.len() as u64),
            ("messages", sum(|group| group.follower.history().len() as u64)),
            ("message_bytes", sum(|group| group.follower.history().bytes() as u64)),
            ("table_contacts", self.contacts() as u64),
            ("forged", sum(|group| group.follower.counts().forged)),
            ("from_future", sum(|group| group.follower.counts().from_future)),
            ("forbidden", sum(|group| group.follower.counts().forbidden)),
            ("misunderstood", sum(|group| group.follower.counts().misunderstood)),
            ("connected", self.connection.is_connected.into()),
            ("relays", self.connection.relays as u64),
            ("relay_clients", self.relay.clients() as u64),
            ("relay_items", self.relay.held().0 as u64),
            ("relay_bytes", self.relay.held().1 as u64),
        ]
    }

    /// The address at which other nodes reach this node.
    pub(crate) fn address(&self) -> SocketAddr {
        let at = self.settings.at;
        self.settings.advertise.map_or(at, |host| {
            SocketAddr::new(host.ip(), if host.port() == 0 { at.port() } else { host.port() })
        })
    }
}

/// Users.
impl Node {
    /// A user's display name on this node.
    pub(crate) fn name_of(&self, person: PersonId) -> String {
        if person == self.me.identity.id() { self.me.nick.clone() } else { self.names.shown(person) }
    }

    /// Looks up a user by display name or public key.
    pub(crate) fn find_person(&self, name: &str) -> Option<PersonId> {
        if name.eq_ignore_ascii_case(&self.me.nick) {
            return Some(self.me.identity.id());
        }
        self.names.find(name)
    }

    pub(crate) fn is_ignored(&self, person: PersonId) -> bool {
        self.ignored.contains(&person)
    }

    /// Hides a user's future messages, or shows them again. This is local and invisible to other nodes.
    pub(crate) fn ignore(&mut self, person: PersonId, yes: bool) {
        let has_changed = if yes { self.ignored.insert(person) } else { self.ignored.remove(&person) };
        if has_changed {
            self.stored.set(format!("ignored/{person}"), yes.then(Bytes::new));
        }
    }

    /// Changes the local user's nickname.
    pub(crate) fn rename(&mut self, now: Time, nick: &str) -> Result<(), CommandError> {
        if !super::names::is_nick(nick) {
            return Err(CommandError::Nick);
        }
        if nick != self.me.nick || !self.has_chosen_nick {
            (self.has_chosen_nick, self.has_own_nick) = (true, true);
            self.list_at.get_or_insert(now);
            nick.clone_into(&mut self.me.nick);
            let unix_ms = self.at(now).unix_ms;
            self.names.note(self.me.identity.id(), nick, unix_ms);
            self.stored.set("nick".to_owned(), Some(Bytes::copy_from_slice(nick.as_bytes())));
            self.announce(now);
            self.tell_all(now, News::Nick);
        }
        Ok(())
    }

    /// Whether the user has ever chosen a nickname, rather than using the default.
    pub(crate) fn has_chosen_nick(&self) -> bool {
        self.has_chosen_nick
    }

    /// Sets or clears the user's away message.
    pub(crate) fn set_away(&mut self, now: Time, away: Option<String>) {
        if away != self.me.away {
            self.me.away = away;
            self.announce(now);
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Node");
        shown.field("me", &self.me.identity.id()).field("groups", &self.groups.len()).finish_non_exhaustive()
    }
}

/// The node's DHT key. It is stored across restarts, because generating one requires solving a proof-of-work
/// puzzle, which takes a while.
fn dht_key(stored: Option<&Bytes>, secret: [u8; 32], puzzle_bits: u32) -> NodeKey {
    let kept = stored.and_then(|seed| seed.as_ref().try_into().ok()).map(NodeKey::of_seed);
    kept.unwrap_or_else(|| NodeKey::find(Scheme::Ed25519, puzzle_bits, secret))
}

fn dht_settings(settings: &NodeSettings, calendar: Calendar) -> DhtSettings {
    let contacts = settings.join.iter().map(|contact| contact.socket());
    DhtSettings { puzzle_bits: settings.puzzle_bits, ..DhtSettings::new(contacts.collect(), calendar) }
}

/// The stored metadata of a group.
pub(super) struct GroupRecord {
    group: GroupRef,
    label: String,
}

ovid_agent::codec::encoded! { struct GroupRecord { group, label } }
