//! The chat service. Registered users send messages to each other and to groups; servers keep the messages
//! until they are read.
//!
//! **Problem.** A message that a server has acknowledged must reach every session of each recipient, in the
//! order in which it was sent. This must hold whichever servers the clients use and whichever servers crash,
//! as long as a majority is alive. A client that retries after a lost response must not create a duplicate
//! message.
//!
//! **State.** The replicated state ([`State`]) is a deterministic function of the committed log records. It
//! holds the users, the *conversations* (two users, or a group) with their messages, each user's *read mark*
//! (the last message read) in each conversation, and the next message number of each client instance.
//! Messages are stored on disk as *rows*, the key-value pairs of the incremental snapshot; only the tail of
//! each active conversation stays in memory. Client connections are local to each server.
//!
//! **Messages.** Clients speak [`proto`](crate::proto) on a separate port. Servers tell each other their
//! client addresses and which users are online.
//!
//! **Invariants.**
//! - Only committed messages are acknowledged or pushed.
//! - A conversation's messages are numbered from 1 without gaps. A session receives them in that order, at
//!   least once, starting after the last one that the client has. The client drops duplicates.
//! - A client instance's messages are accepted exactly once, in the order of their numbers. A message
//!   with an idempotency key is accepted at most once.
//! - Read marks never decrease, and advance only when a client acknowledges. (The legacy 2017 client never
//!   acknowledges, so any request from it marks all messages pushed so far as read.)
//! - Passwords enter the replicated log only as hashes. Passwords, tokens and secrets never appear in log
//!   output, traces or errors.
//! - All state that clients and other servers can create is bounded. Beyond a limit, the response is "busy".
//!
//! **Source.** The service replaces a distributed chat written by a class in 2017 ("the class"), and keeps
//! its client protocol.

mod access;
mod archive;
mod change;
pub(crate) mod client;
mod clusters;
mod discovery;
pub(crate) mod file_import;
mod front;
mod full_disk;
mod irc;
mod key;
mod message;
mod operator;
mod record;
mod search;
mod settings;
pub(crate) mod shards;
mod state;
#[cfg(test)]
mod testing;

use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::health::Vitals;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Index, Input, LogKeeper, Mistake, NetworkEvent, Opening, Outbox, OwnFronts, Peer,
    Refusal, Row, Setup, unknown_data,
};

pub(crate) use self::access::{
    AccessCommand, AccountSettings, CodeHash, DOT_SEGMENT, Registration, Restriction, is_dot_segment,
};
pub(crate) use self::archive::ARCHIVE_STATUS;
use self::archive::Archive;
pub(crate) use self::change::{Change, is_log_metadata};
#[cfg(test)]
pub(crate) use self::clusters::SharedSecret;
pub(crate) use self::clusters::{
    AccountAnswer, AccountQuery, CLUSTER_TOKENS_FROM, ClusterSettings, Clusters, ProposalResult,
};
pub(crate) use self::discovery::{DISCOVERY_PORT, Discovery, DiscoveryEvent, ServerLoad};
use self::front::{CLIENTS, Front, INDEX_TOKENS, Turn, Waiter};
use self::irc::{Interfaces, short_tag};
pub(crate) use self::key::ClusterIdentity;
pub use self::key::ClusterKey;
pub use self::message::MessengerMessage;
use self::operator::Operator;
pub(crate) use self::operator::{AdminStatus, UserStatus};
pub(crate) use self::record::{ClientInstance, Imported, Origin};
pub use self::record::{Command, Record, Target};
use self::settings::Settings;
pub(crate) use self::settings::check_accounts;
#[cfg(test)]
pub(crate) use self::state::RemotePlace;
pub(crate) use self::state::{BLOCKED_MAX, MessageKey};
pub(crate) use self::state::{
    Conversation, GroupChange, Home, Limits, MessageNumber, Messages, Progress, ReadRequest, ReadResult,
    Refused, ShardCommand, ShardPost, is_name,
};
pub use self::state::{ConversationId, Effect, Kind, Outcome, Place, Sequence, State, Stored, UserId};
use self::state::{EMAIL_BYTES_MAX, TIMESTAMP_BYTES_MAX};
use crate::proto::Welcome;

/// Appears in a server's status line if it serves the legacy 2017 client. `ovid chat add` and related
/// commands parse this text.
pub(crate) const CLASS_CLIENT_SERVED: &str = ", serves the class's client";
/// Precedes the IRC address in a server's status line.
pub(crate) const IRC_SERVED: &str = ", clients of IRC to ";
/// Precedes the web page's address in a server's status line.
pub(crate) const PAGE_SERVED: &str = ", browsers to ";

/// The agent `messenger`: one chat server. It needs a log that can store rows. If the log is replicated,
/// every chat server must be a member of the log's replica group.
#[derive(Debug)]
pub struct Messenger {
    settings: Arc<Settings>,
    state: State,
    front: Front,
    interfaces: Interfaces,
    operator: Operator,
    clusters: Clusters,
    archive: Option<Archive>,
    /// The other servers of this cluster whose links are up.
    links: SortedSet<Peer>,
    /// The address on which clients connect, once the port is open.
    listening: Option<SocketAddr>,
    leads: bool,
    /// Whether the log is unreplicated. If so, this server is always the leader and gets no [`Input::Leads`].
    is_alone: bool,
    /// The latest report on the log's disk space.
    space: ovid_agent::DiskSpace,
    halted: Option<String>,
}

impl Configure for Messenger {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        settings::need_rows(setup)?;
        Self::new(setup)
    }

    fn own_fronts() -> Option<OwnFronts> {
        let mut sharding = OwnFronts::of::<shards::ShardFront, shards::Member, State>();
        sharding.addresses = &["clients", "advertise", "irc", "http"];
        sharding.advertised = "advertise";
        sharding.shared = &["limits"];
        Some(sharding)
    }
}

impl Messenger {
    fn new(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let settings = Arc::new(Settings::configure(setup)?);
        let mut rng = setup.rng();
        let clusters = Clusters::new(settings.clusters.clone(), rng.fork());
        Ok(Self {
            front: Front::new(Arc::clone(&settings), rng),
            interfaces: Interfaces::new(Arc::clone(&settings), setup.secret()),
            archive: settings.archive.clone().map(|archive| Archive::new(archive, setup.calendar())),
            operator: Operator::new(setup, Arc::clone(&settings)),
            is_alone: setup.log() == LogKeeper::Disk,
            settings,
            state: State::new(),
            clusters,
            links: SortedSet::new(),
            listening: None,
            leads: false,
            space: ovid_agent::DiskSpace::default(),
            halted: None,
        })
    }
}

impl Agent for Messenger {
    type Msg = MessengerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, MessengerMessage>, out: &mut Outbox<MessengerMessage>) {
        if self.has_whole_state()
            && let Some(archive) = &mut self.archive
            && archive.handle(now, &input, &mut self.state, out)
        {
            return;
        }
        match input {
            // Do not flush the client connections here: output is batched until all available records have
            // been applied.
            Input::Committed { index, record } => self.on_committed(now, index, record, out),
            input => {
                self.handle_input(now, input, out);
                self.end_turn(now, out);
            }
        }
        if self.space.is_full {
            self.refuse_new_data(now, out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let archive = self.archive.as_ref().filter(|_| self.has_whole_state()).and_then(Archive::deadline);
        [self.front.deadline(), archive, self.interfaces.deadline(), self.clusters.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.space = space;
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn feature_level(&self) -> u8 {
        change::FEATURE_LEVEL
    }

    fn set_feature_level(&mut self, level: u8) {
        self.front.feature_level = level;
    }

    fn state_digest(&self, from: &[u8]) -> Option<ovid_agent::StateDigest> {
        Some(self.state.digest(from))
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.state.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.state.take_some_rows(rows)
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.front.add_vitals(vitals);
        self.interfaces.add_vitals(vitals);
        vitals.limit("users", self.state.users(), self.state.limits().users_max);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.front.counters();
        counters.extend(self.state.counters());
        counters.extend(self.clusters.counters());
        counters.push(("records_not_understood", u64::from(self.halted.is_some())));
        counters.extend(self.interfaces.counters());
        counters.extend(self.archive_counters());
        counters
    }

    fn about(&self) -> Option<String> {
        if let Some(shards) = self.state.shards().filter(|_| !self.state.is_view()) {
            return Some(format!("{}: it needs \"shards\": {shards}", front::TOO_FEW_SHARDS));
        }
        let clients = match self.listening {
            Some(at) => format!("clients connect to {at}"),
            None => "clients cannot connect".to_owned(),
        };
        let others = self.interfaces.about();
        let leads = if self.leads { ", leads" } else { "" };
        let quirks = if self.settings.quirks { CLASS_CLIENT_SERVED } else { "" };
        let archive = self.archive.as_ref().map_or_default(Archive::about);
        Some(format!("{clients}{others}, {} users{leads}{quirks}{archive}", self.state.users()))
    }
}

impl Messenger {
    /// Handles every input except a committed record.
    fn handle_input(
        &mut self,
        now: Time,
        input: Input<'_, MessengerMessage>,
        out: &mut Outbox<MessengerMessage>,
    ) {
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        match input {
            Input::Start => {
                self.front.start(turn);
                self.interfaces.start(turn.out);
                if self.is_alone {
                    self.leads(now, true, out);
                }
            }
            Input::Timeout => {
                self.front.timeout(turn);
                self.interfaces.timeout(turn, &mut self.front);
                self.clusters.timeout(now, &self.state, out);
            }
            Input::Outside(event) => self.on_network_event(now, event, out),
            Input::Barrier { token } if token >= CLUSTER_TOKENS_FROM => {
                self.clusters.barrier(token, &self.state, out);
            }
            Input::Barrier { token } => self.front.barrier(turn, token),
            Input::Computed { token, done } if INDEX_TOKENS.contains(&token) => {
                self.front.on_index_answer(turn, token, &done);
            }
            Input::Computed { token, done } => self.front.computed(turn, token, done),
            Input::Looked { looked } if looked.token >= CLUSTER_TOKENS_FROM => {
                self.clusters.on_rows(&looked, &self.state, out);
            }
            Input::Looked { looked } => self.front.on_rows(turn, &looked),
            Input::NotCommitted { record, why } => self.on_not_committed(now, record, why, out),
            Input::LinkUp { peer, .. } => {
                self.links.insert(peer);
                self.front.link_up(peer, turn.out);
            }
            Input::LinkDown { peer, .. } => {
                self.links.remove(&peer);
                self.operator.link_down(peer);
                self.front.link_down(turn, peer);
            }
            Input::Message { message: MessengerMessage::Clusters { heard }, .. } => {
                self.clusters.add_servers(now, heard, out);
            }
            Input::Message { from, message: MessengerMessage::CanImport { id, answer }, .. } => {
                self.operator.confirmed(from, id, answer, out);
            }
            Input::Message { from, message, .. } => self.front.on_server_message(turn, from, message),
            Input::Leads { leads } => self.leads(now, leads, out),
            Input::Restore { rows, first, last } => self.restore(now, rows, (first, last), out),
            Input::Commands { commands } if Operator::handles(&commands) => {
                self.operator.handle_command(turn, &self.links, self.front.feature_level, commands);
            }
            Input::Commands { commands } => commands.obey(out, |line, _| Some(self.command(line))),
            _ => {}
        }
    }

    /// Delivers the output that the server's components have queued for each other and for clients.
    fn end_turn(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        self.relay_between_parts(now, out);
        self.front.flush(out);
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        self.interfaces.relay(turn, &mut self.front);
    }

    /// False if this server has halted, or if a sharded chat was started without its shards. The Postgres
    /// archive must not be written then: it mirrors the state, so any data missing from the state would be
    /// deleted from the database.
    fn has_whole_state(&self) -> bool {
        self.halted.is_none() && (self.state.is_view() || self.state.shards().is_none())
    }

    fn archive_counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.archive
            .iter()
            .flat_map(|archive| archive.counters().into_iter().chain(self.front.search_counters()))
    }

    fn leads(&mut self, now: Time, leads: bool, out: &mut Outbox<MessengerMessage>) {
        self.leads = leads;
        if let Some(archive) = &mut self.archive {
            archive.leads(now, leads, &mut self.state);
        }
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        self.front.leads(turn, leads);
        self.clusters.leads(now, leads, out);
    }

    fn on_network_event(&mut self, now: Time, event: NetworkEvent<'_>, out: &mut Outbox<MessengerMessage>) {
        let servers = || servers(&self.front);
        let is_for_clusters = self.clusters.on_network_event(now, &event, &self.state, servers, out);
        if is_for_clusters && !matches!(event, NetworkEvent::Closed { .. }) {
            return;
        }
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        if self.interfaces.on_network_event(turn, &mut self.front, &event) {
            return;
        }
        match event {
            NetworkEvent::Listening { port: CLIENTS, at } => {
                self.listening = Some(at);
                self.front.listening(at, turn.out);
                self.clusters.set_own_address(self.front.advertised());
            }
            NetworkEvent::NotListening { port: CLIENTS, why } => {
                self.listening = None;
                self.front.not_listening(now, why);
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(CLIENTS), peer } => {
                self.front.opened(turn, conn, peer);
            }
            NetworkEvent::Frames { conn, frames } => self.front.frames(turn, conn, frames),
            NetworkEvent::FrameTooLong { conn, bytes_max, .. } => {
                self.front.frame_too_long(turn, conn, bytes_max);
            }
            NetworkEvent::Drained { conn } => self.front.drained(turn, conn),
            NetworkEvent::Closed { conn, .. } => self.front.client_left(turn, conn),
            _ => {}
        }
    }

    fn on_committed(&mut self, now: Time, index: Index, record: &[u8], out: &mut Outbox<MessengerMessage>) {
        if is_log_metadata(record) {
            return;
        }
        let Record { life, number, at_ms, change } = match Record::decode(record) {
            Ok(record) => record,
            Err(error) => {
                self.halted = Some(unknown_data::error(format_args!("record {index} ({error})")));
                return;
            }
        };
        let (invitation, logout) = (self.state.new_invitation(&change), change.logout());
        let outcome = self.state.apply_change(at_ms, change);
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        let waiter = self.front.applied(turn, (life, number), &outcome);
        if let Some(invitation) = invitation {
            self.front.invited(turn, invitation);
        }
        if let Some(user) = logout {
            self.front.logged_out(turn, user);
        }
        self.operator.settle((life, number), Ok(&outcome), out);
        if let Outcome::Done(effects) = &outcome {
            for effect in effects {
                match effect {
                    Effect::Posted { conversation, message } => {
                        self.clusters.posted(*conversation, message, &self.state, out);
                    }
                    Effect::Registered(user) => self.clusters.registered(*user, &self.state, out),
                    Effect::Unregistered { user, .. } => self.clusters.unregistered(*user, out),
                    Effect::PasswordChanged(user) if self.state.is_banned(*user) => {
                        self.clusters.unregistered(*user, out);
                    }
                    Effect::ImportsRead { user, from, upto } => self.clusters.read(*user, from, *upto, out),
                    _ => {}
                }
            }
        }
        if let Some(Waiter::Clusters(token)) = waiter {
            self.clusters.on_proposal_result(now, token, ProposalResult::Applied(&outcome), out);
            self.relay_between_parts(now, out);
        }
    }

    fn on_not_committed(
        &mut self,
        now: Time,
        record: &[u8],
        why: &Refusal,
        out: &mut Outbox<MessengerMessage>,
    ) {
        let Ok(Record { life, number, .. }) = Record::decode(record) else { return };
        self.operator.settle((life, number), Err(why), out);
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        if let Some(Waiter::Clusters(token)) = self.front.not_committed(turn, (life, number), why) {
            let result = if matches!(why, Refusal::Failed(_)) {
                ProposalResult::Unknown
            } else {
                ProposalResult::Busy
            };
            self.clusters.on_proposal_result(now, token, result, out);
        }
    }

    /// Passes requests and events between `front`, which serves clients, and `clusters`, which serves other
    /// clusters.
    fn relay_between_parts(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        for (conn, id, packet) in self.front.take_cluster_handshakes() {
            let Some(peer) = self.front.peer(conn) else { continue };
            let welcome = self.welcome();
            // A cluster's identity is derived from its key. Reject other clusters until this cluster's key is
            // committed, so that they all see the same identity.
            if self.state.key().is_some() && self.clusters.adopt(now, conn, peer, id, &packet, welcome, out) {
                for route in self.front.hand_over(conn) {
                    self.clusters.on_route(conn, &route, &self.state, out);
                }
            } else {
                let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
                self.front.hang_up(turn, conn);
            }
        }
        for (conn, request) in self.front.take_pulls() {
            let Some(peer) = self.front.peer(conn) else { continue };
            if self.clusters.adopt_class(conn, peer) {
                let later = self.front.hand_over(conn);
                for route in std::iter::once(request).chain(later) {
                    self.clusters.on_route(conn, &route, &self.state, out);
                }
            } else {
                let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
                self.front.refuse_message_request(turn, conn, request.id);
            }
        }
        for (user, name, online) in self.front.take_presence_changes() {
            if online {
                self.clusters.online(now, user, &name, &self.state, out);
            } else {
                self.clusters.offline(now, user, &self.state, out);
            }
        }
        self.relay_account_queries(now, out);
        let marks = self.clusters.take_marks();
        if !marks.is_empty() {
            self.front.add_marks(now, marks);
        }
        let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
        for (token, command) in self.clusters.take_proposals() {
            self.front.propose(turn, command, Waiter::Clusters(token));
        }
        if let Some(heard) = self.clusters.take_servers_to_announce(now) {
            for peer in &self.links {
                turn.out.send(*peer, MessengerMessage::Clusters { heard: heard.clone() });
            }
        }
    }

    /// Passes account queries from `front` to `clusters`, and the responses back. A response can trigger
    /// further queries.
    fn relay_account_queries(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        loop {
            let queries = self.front.take_account_queries();
            let is_asked = !queries.is_empty();
            for query in queries {
                self.clusters.ask(now, query, out);
            }
            let answers = self.clusters.take_answers();
            if answers.is_empty() && !is_asked {
                return;
            }
            let turn = &mut Turn { now, unix_ms: self.unix_ms(now), state: &self.state, out };
            for (token, answer) in answers {
                self.front.on_account_answer(turn, token, answer);
            }
        }
    }

    fn restore(
        &mut self,
        now: Time,
        rows: &[Row],
        (first, last): (bool, Option<Index>),
        out: &mut Outbox<MessengerMessage>,
    ) {
        if first {
            self.front.begin_restore(out, now);
            self.clusters.reset(out);
        }
        if let Err(error) = self.state.restore(rows, first, last.is_some()) {
            self.halted = Some(unknown_data::error(format_args!("the stored rows ({error})")));
        }
        // Clients can log in only once the whole state is restored.
        if last.is_some() && self.halted.is_none() {
            self.front.finish_restore(out);
        }
    }

    /// The `Welcome` with which this cluster introduces itself to another one.
    fn welcome(&self) -> Welcome {
        Welcome {
            servers: self.front.servers().map(|(at, _)| at.to_owned()).take(SERVERS_ANNOUNCED_MAX).collect(),
            group_tag: Some(self.settings.clusters.group_tag.clone()),
            cluster: self.state.key().map(|key| key.identity().0.to_vec().into()),
            ..Welcome::default()
        }
    }

    /// Executes a control port command and returns the response.
    fn command(&self, line: &str) -> String {
        match (line.trim(), self.listening) {
            ("clients", Some(at)) => format!("ok {at}"),
            ("clients", None) => "error closed the client port is not open".to_owned(),
            ("page", _) => match self.interfaces.page() {
                Some(address) => format!("ok {address}"),
                None => "error closed this server does not serve the web page".to_owned(),
            },
            ("servers", _) => {
                let servers = self.front.servers().map(|(at, sessions)| format!("{at} sessions={sessions}"));
                format!("ok {}", servers.collect::<Vec<_>>().join(", "))
            }
            ("help", _) => format!("ok commands: {HELP}"),
            (other, _) => format!("error usage unknown command {other:?}; the commands are {HELP}"),
        }
    }

    /// The wall-clock time in milliseconds since 1970 (UTC).
    fn unix_ms(&self, now: Time) -> u64 {
        self.settings.calendar.unix_ms(now)
    }
}

fn servers(front: &Front) -> Vec<ServerLoad> {
    front.servers().map(|(client, sessions)| ServerLoad { client: client.to_owned(), sessions }).collect()
}

/// The maximum number of this cluster's servers that are announced to another cluster.
const SERVERS_ANNOUNCED_MAX: usize = 16;
/// The help text for control port commands.
const HELP: &str = "clients (the client address), page (the web address), \
    servers (live servers and their session counts), log help";
