//! A node: the groups that its person follows, and how it finds others who follow them.
//!
//! For each group the node has a [`Follower`](super::follower::Follower) and a member of the group's overlay. All overlays of a node share one
//! address. Nodes find the first other follower of a group by a distributed hash table, whose datagrams have the same port number ([`finding`]).
//!
//! [`Node`] knows nothing of clients. They give it commands, and show its [events](NodeEvent).

mod finding;
mod following;
mod groups;
mod inputs;
mod writing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{NetworkRequest, PortId};
use ovid_overlay::{MemberId, Members};
use thiserror::Error;

pub use self::groups::Group;
use super::charter::{self, RulingError};
use super::clock::{Clock, Moment};
use super::follower::{Me, WriteError};
use super::group::{GroupRef, InvitationError, NameError};
use super::history::Limits;
use super::lan::Lan;
use super::message::{Content, GroupId, Message, MessageId};
use super::names::Names;
use super::person::{Identity, PersonId};
use super::presence;
use super::secrets::Secrets;
use super::stored::Stored;
use crate::dht::keys::{NodeKey, Scheme};
use crate::dht::{Dht, DhtSettings, Search};

/// How a node takes part.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The address for other nodes: for connections, and for the datagrams of the hash table.
    pub at: SocketAddr,
    /// The address by which others reach this node, if it differs.
    pub advertise: Option<SocketAddr>,
    /// Nodes to begin with.
    pub join: Vec<BoxAddress>,
    /// Whether nodes on the local network are found by multicast.
    pub lan: bool,
    pub limits: Limits,
    /// The hash table's puzzle. It is the same for all nodes.
    pub puzzle_bits: u32,
}

/// What a node is made from, besides its settings.
pub struct NodeSetup {
    pub identity: Identity,
    pub nick: String,
    /// 32 bytes that nobody can guess, and other ones at each start.
    pub secret: [u8; 32],
    pub rng: Rng,
    pub calendar: Calendar,
    /// Whether changes are stored, and whether rows are taken.
    pub has_log: bool,
    pub log_keeps_rows: bool,
}

pub struct Node {
    settings: NodeSettings,
    me: Me,
    clock: Clock,
    rng: Rng,
    secrets: Secrets,
    groups: BTreeMap<GroupId, Group>,
    /// The groups by the names that the person sees.
    labels: BTreeMap<Arc<str>, GroupId>,
    by_member: BTreeMap<MemberId, GroupId>,
    /// When each group has something to do.
    due: BTreeSet<(Time, GroupId)>,
    members: Members,
    dht: Option<Dht>,
    lan: Option<Lan>,
    /// The searches of the hash table, and the groups whose followers they look for.
    searches: BTreeMap<Search, GroupId>,
    /// Lists of groups that clients have asked for, and what they have found.
    lists: BTreeMap<Search, BTreeSet<String>>,
    names: Names,
    ignored: BTreeSet<PersonId>,
    has_log: bool,
    pub(super) stored: Stored,
    /// What clients had stored before this start, until they take it.
    pub(super) for_clients: BTreeMap<String, Bytes>,
    has_chosen_nick: bool,
    /// How many messages this node has written to the groups that it has left since its start.
    left: BTreeMap<GroupId, u64>,
    /// When messages with a wrong time are written again, and the ones that were.
    redate_at: Option<Time>,
    redated: BTreeSet<(GroupId, MessageId)>,
    /// What is sent once it is stored.
    unsent: BTreeMap<u64, (GroupId, Message)>,
    /// The clients that have written messages, until these are shown.
    writers: BTreeMap<(GroupId, MessageId), u64>,
    /// The number of the last message to be stored, and the last one that is in a record.
    next_token: u64,
    last_token: u64,
    /// When the log, which has too much to do, gets the next record.
    store_at: Option<Time>,
    /// When it is found out again who has to be called.
    call_at: Time,
    events: VecDeque<NodeEvent>,
    requests: VecDeque<NetworkRequest>,
}

/// What clients are notified of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    Followed(GroupId),
    Unfollowed {
        group: GroupId,
        label: Arc<str>,
    },
    /// A new message, with the client that has written it if it was written here.
    Message {
        group: GroupId,
        message: Arc<Message>,
        content: Content,
        writer: Option<u64>,
    },
    /// A message of this node could not be stored, and was not sent.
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
        change: charter::Change,
    },
    /// The groups that others follow, and this node does not, in order.
    Listed {
        list: Search,
        names: Vec<String>,
    },
    /// This machine's clock is wrong by so many milliseconds, and its messages have the time of others.
    ClockCorrected {
        ms: i64,
    },
}

/// Why a command is not carried out. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CommandError {
    #[error("{0}")]
    Name(#[from] NameError),
    #[error("{0}")]
    Invitation(#[from] InvitationError),
    #[error("{0}")]
    Write(#[from] WriteError),
    #[error("{0}")]
    Ruling(#[from] RulingError),
    #[error("you follow no group of this name")]
    NotFollowed,
    #[error("nobody of this name is known here")]
    NobodyKnown,
    #[error("a node follows at most {GROUPS_MAX} groups")]
    TooManyGroups,
    #[error(
        "a nickname begins with a letter, and has at most {} letters, digits, - and _",
        presence::NICK_BYTES_MAX
    )]
    Nick,
    #[error("too much at once: try again soon")]
    Busy,
}

/// How many groups a node can follow.
pub const GROUPS_MAX: usize = 10_000;
/// The port for the hash table's datagrams, and that for multicast.
const TABLE: PortId = PortId(1);
const LAN: PortId = PortId(2);

impl Node {
    /// A node that has not started. What was stored has to be in [`Node::stored`] before that.
    pub fn new(settings: NodeSettings, setup: NodeSetup) -> Self {
        let NodeSetup { identity, nick, secret, rng, calendar, has_log, log_keeps_rows } = setup;
        Self {
            me: Me { identity, start: 0, nick, away: None, calls: Vec::new() },
            clock: Clock::new(calendar),
            rng,
            secrets: Secrets::new(secret),
            groups: BTreeMap::new(),
            labels: BTreeMap::new(),
            by_member: BTreeMap::new(),
            due: BTreeSet::new(),
            members: Members::default(),
            dht: None,
            lan: None,
            searches: BTreeMap::new(),
            lists: BTreeMap::new(),
            names: Names::default(),
            ignored: BTreeSet::new(),
            has_log,
            stored: Stored::new(log_keeps_rows),
            for_clients: BTreeMap::new(),
            has_chosen_nick: false,
            left: BTreeMap::new(),
            redate_at: None,
            redated: BTreeSet::new(),
            unsent: BTreeMap::new(),
            writers: BTreeMap::new(),
            next_token: 0,
            last_token: 0,
            store_at: None,
            call_at: Time::ZERO,
            events: VecDeque::new(),
            requests: VecDeque::new(),
            settings,
        }
    }

    pub fn me(&self) -> &Me {
        &self.me
    }

    /// The time, as this node and its neighbours see it.
    pub fn at(&self, now: Time) -> Moment {
        self.clock.at(now)
    }

    pub fn next_event(&mut self) -> Option<NodeEvent> {
        self.events.pop_front()
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front().or_else(|| self.members.next_request())
    }

    /// How many nodes of the hash table this one knows.
    pub fn contacts(&self) -> usize {
        self.dht.as_ref().map_or(0, Dht::contacts)
    }

    /// Names and values for the server's status.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let sum = |of: fn(&Group) -> u64| self.groups.values().map(of).sum();
        vec![
            ("groups", self.groups.len() as u64),
            ("messages", sum(|group| group.follower.history().len() as u64)),
            ("message_bytes", sum(|group| group.follower.history().bytes() as u64)),
            ("table_contacts", self.contacts() as u64),
            ("forged", sum(|group| group.follower.counts().forged)),
            ("from_future", sum(|group| group.follower.counts().from_future)),
            ("forbidden", sum(|group| group.follower.counts().forbidden)),
            ("misunderstood", sum(|group| group.follower.counts().misunderstood)),
        ]
    }

    /// The address by which others reach this node.
    pub fn address(&self) -> SocketAddr {
        let at = self.settings.at;
        self.settings.advertise.map_or(at, |host| {
            SocketAddr::new(host.ip(), if host.port() == 0 { at.port() } else { host.port() })
        })
    }
}

/// People.
impl Node {
    /// How a person is shown here.
    pub fn name_of(&self, person: PersonId) -> String {
        if person == self.me.identity.id() { self.me.nick.clone() } else { self.names.shown(person) }
    }

    /// The person who is shown like this, or who has this key.
    pub fn find_person(&self, name: &str) -> Option<PersonId> {
        if name.eq_ignore_ascii_case(&self.me.nick) {
            return Some(self.me.identity.id());
        }
        self.names.find(name)
    }

    pub fn is_ignored(&self, person: PersonId) -> bool {
        self.ignored.contains(&person)
    }

    /// Hides what a person writes from now on, or shows it again. Others do not notice.
    pub fn ignore(&mut self, person: PersonId, yes: bool) {
        let has_changed = if yes { self.ignored.insert(person) } else { self.ignored.remove(&person) };
        if has_changed {
            self.stored.set(format!("ignored/{person}"), yes.then(Bytes::new));
        }
    }

    /// Takes another nickname.
    pub fn rename(&mut self, now: Time, nick: &str) -> Result<(), CommandError> {
        if !super::names::is_nick(nick) {
            return Err(CommandError::Nick);
        }
        if nick != self.me.nick || !self.has_chosen_nick {
            self.has_chosen_nick = true;
            nick.clone_into(&mut self.me.nick);
            let unix_ms = self.at(now).unix_ms;
            self.names.note(self.me.identity.id(), nick, unix_ms);
            self.stored.set("nick".to_owned(), Some(Bytes::copy_from_slice(nick.as_bytes())));
            self.announce(now);
            let ids: Vec<GroupId> = self.groups.keys().copied().collect();
            for id in ids {
                // Only private groups have a list of members with their nicknames.
                let _ = self.introduce(now, id, None);
            }
        }
        Ok(())
    }

    /// Whether the person has ever chosen a nickname. Before that it is the default.
    pub fn has_chosen_nick(&self) -> bool {
        self.has_chosen_nick
    }

    /// Says why the person is away, or that they are back.
    pub fn set_away(&mut self, now: Time, away: Option<String>) {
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

/// The key of the node in the hash table. It is kept, since finding it takes a while.
fn table_key(stored: Option<&Bytes>, secret: [u8; 32], puzzle_bits: u32) -> NodeKey {
    let kept = stored.and_then(|seed| seed.as_ref().try_into().ok()).map(NodeKey::of_seed);
    kept.unwrap_or_else(|| NodeKey::find_with(Scheme::Ed25519, puzzle_bits, secret))
}

/// The settings of the hash table.
fn table_settings(settings: &NodeSettings, calendar: Calendar) -> DhtSettings {
    let contacts = settings.join.iter().filter(|contact| !contact.is_named()).map(|contact| contact.socket());
    DhtSettings { puzzle_bits: settings.puzzle_bits, ..DhtSettings::new(contacts.collect(), calendar) }
}

/// What is kept of a group besides its messages.
struct GroupRecord {
    group: GroupRef,
    label: String,
}

ovid_agent::codec::encoded! { struct GroupRecord { group, label } }
