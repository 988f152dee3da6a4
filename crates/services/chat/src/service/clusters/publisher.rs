//! Serves incoming connections from other clusters: tracks their subscriptions, and how far each user's
//! messages have been sent and acknowledged.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol. A *barrier*
//! completes once this server has applied everything committed to the log so far. A *class server* is a
//! server of the legacy chat that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.

use std::net::SocketAddr;

use log::{info, warn};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::wire::LengthFrames;
use ovid_agent::{Conn, NetworkRequest, Outbox, RangeRows, Why, log_throttle};

use super::feed::{Feed, FeedStep};
use super::wire::{frame, packet, route};
use super::{CLUSTER_TOKENS_FROM, ClusterSettings, SharedSecret, owner};
use crate::proto::network_discovery_packet::{Mode, Sender};
use crate::proto::route::{Path, Payload};
use crate::proto::{
    Account, ErrorCode, Message, MessagesRequest, MessagesResponse, NetworkDiscoveryPacket, Response, Route,
    Welcome, messages_request, read_route,
};
use crate::service::{Command, ConversationId, Place, Sequence, State, Stored, UserId};

/// The incoming connections from other clusters.
#[derive(Debug)]
pub(super) struct Publisher {
    settings: ClusterSettings,
    sessions: SortedMap<Conn, Session>,
    /// The connections with a subscription to each user.
    subscribed: SortedMap<UserId, SortedSet<Conn>>,
    /// Outstanding range scans by token, each with the connection and user of the subscription that requested
    /// it.
    scans: SortedMap<u64, (Conn, UserId)>,
    last_token: u64,
    /// Account queries that are waiting for a barrier, each with its connection and request id.
    queries: SortedMap<u64, (Conn, i64, Account)>,
    marks: Vec<(UserId, Place)>,
    /// Commands to propose. Each replaces a guest whose home account was deleted with the name's new owner.
    /// If a proposal is lost, the next subscription queues the command again.
    pub(super) replacements: Vec<Command>,
    counts: Counts,
}

#[derive(Debug)]
struct Session {
    tag: String,
    feeds: SortedMap<UserId, Feed>,
    /// The names in subscription requests that match no user here, each with its request id.
    absent: SortedMap<String, i64>,
    /// The connection is being closed.
    is_closing: bool,
    /// Set if the peer is a class server, which pulls instead of subscribing and never acknowledges. Tracks
    /// the last message sent to that server for each user and conversation.
    pulled: Option<ClassPull>,
}

#[derive(Debug, Default)]
struct ClassPull {
    marks: SortedMap<(UserId, ConversationId), Sequence>,
    /// Whether the current request was answered.
    is_answered: bool,
    /// Whether some messages may still have been in transit when the peer sent its next request or closed the
    /// connection.
    is_backlogged: bool,
}

#[derive(Debug, Default)]
struct Counts {
    refused: u64,
    invalid: u64,
    sent: u64,
    acknowledged: u64,
}

impl Publisher {
    pub(super) fn new(settings: ClusterSettings) -> Self {
        Self {
            settings,
            sessions: SortedMap::new(),
            subscribed: SortedMap::new(),
            scans: SortedMap::new(),
            last_token: CLUSTER_TOKENS_FROM,
            queries: SortedMap::new(),
            marks: Vec::new(),
            replacements: Vec::new(),
            counts: Counts::default(),
        }
    }

    pub(super) fn set_own_address(&mut self, own: &str) {
        own.clone_into(&mut self.settings.own);
    }

    /// Takes over a connection whose peer has identified itself as another cluster. Returns `false`, without
    /// responding, if the peer is rejected.
    pub(super) fn adopt<M>(
        &mut self,
        conn: Conn,
        peer: SocketAddr,
        id: i64,
        request: &NetworkDiscoveryPacket,
        welcome: Welcome,
        out: &mut Outbox<M>,
    ) -> bool {
        let tag = request.group_tag.clone().unwrap_or_default();
        let knows = self.settings.between.as_ref().is_some_and(|secret| secret.is(&request.secret));
        let fits = request.mode() == Mode::Request
            && request.sender() == Sender::ExternalServerNode
            && tag != self.settings.group_tag
            && super::check_tag(&tag).is_ok();
        let secret = self.settings.between.as_ref();
        let answer = packet(&self.settings, secret, Mode::Response, &self.settings.own);
        let Some(answer) = answer.filter(|_| knows && fits && self.sessions.len() < SESSIONS_MAX) else {
            if log_throttle::should_log(&mut self.counts.refused) {
                let remedy = if knows { "" } else { ": give all clusters the same \"clusterSecret\"" };
                warn!("messenger: refused a peer that claims to be another cluster peer={peer}{remedy}");
            }
            return false;
        };
        info!("messenger: another cluster has connected cluster={tag} peer={peer}");
        let mut route = route(id, Path::NetworkDiscovery, Some(Payload::NetworkDiscoveryPacket(answer)));
        route.welcome = Some(welcome);
        out.outside(NetworkRequest::Frames { conn, bytes: frame(&route) });
        let (feeds, absent) = (SortedMap::new(), SortedMap::new());
        self.sessions.insert(conn, Session { tag, feeds, absent, is_closing: false, pulled: None });
        true
    }

    /// Takes over a connection from a class server. Such a server sends no handshake, and is recognised
    /// by its address.
    pub(super) fn adopt_class(&mut self, conn: Conn, tag: String) -> bool {
        let has_room = self.sessions.len() < SESSIONS_MAX;
        if has_room {
            let pulled = Some(ClassPull::default());
            let (feeds, absent) = (SortedMap::new(), SortedMap::new());
            self.sessions.insert(conn, Session { tag, feeds, absent, is_closing: false, pulled });
        }
        has_room
    }

    pub(super) fn owns(&self, conn: Conn) -> bool {
        self.sessions.contains_key(&conn)
    }

    /// Handles a closed connection. If a class server closes it cleanly, the messages that it pulled are
    /// marked as read.
    pub(super) fn closed(&mut self, conn: Conn, why: Why) {
        if why == Why::Closed {
            self.mark_pulled_as_read(conn);
        }
        let Some(session) = self.sessions.remove(&conn) else { return };
        for user in session.feeds.keys() {
            self.unsubscribe(*user, conn);
        }
    }

    /// Forgets all connections, which are being closed.
    pub(super) fn reset(&mut self) {
        self.sessions.clear();
        self.subscribed.clear();
        self.scans.clear();
        self.queries.clear();
        self.marks.clear();
    }

    pub(super) fn frames<M>(
        &mut self,
        conn: Conn,
        frames: LengthFrames<'_>,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        let is_backlogged = frames.is_empty();
        for bytes in frames {
            match read_route(bytes) {
                Ok((route, _)) => self.on_route(conn, &route, state, out),
                Err(_) => self.reject(conn, out),
            }
        }
        if let Some(pulled) = self.sessions.get_mut(&conn).and_then(|session| session.pulled.as_mut()) {
            pulled.is_backlogged = is_backlogged;
        }
    }

    /// Handles a `Route` from another cluster.
    pub(super) fn on_route<M>(&mut self, conn: Conn, request: &Route, state: &State, out: &mut Outbox<M>) {
        let is_closing = self.sessions.get(&conn).is_none_or(|session| session.is_closing);
        if !is_closing && self.route(conn, request, state, out).is_none() {
            self.reject(conn, out);
        }
    }

    /// Closes the connection of a peer that has sent an invalid message.
    fn reject<M>(&mut self, conn: Conn, out: &mut Outbox<M>) {
        let Some(session) = self.sessions.get_mut(&conn).filter(|session| !session.is_closing) else {
            return;
        };
        session.is_closing = true;
        if log_throttle::should_log(&mut self.counts.invalid) {
            warn!("messenger: another cluster has sent an invalid request cluster={}", session.tag);
        }
        out.outside(NetworkRequest::HangUp { conn });
    }

    /// Handles a class server's request to pull a user's unread messages. The class server gets a response
    /// even if there are none. It has no credential, so it gets nothing of a user who has a password.
    fn pull<M>(&mut self, conn: Conn, request: &Route, name: &str, state: &State, out: &mut Outbox<M>) {
        out.outside(NetworkRequest::pace(conn));
        let before = self.marks.len();
        self.mark_pulled_as_read(conn);
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        let Some(user) = find_unbanned(state, name).filter(|user| owner::is_public(*user, state)) else {
            return out.outside(NetworkRequest::Frames {
                conn,
                bytes: frame(&pulled(request.id, name, Vec::new())),
            });
        };
        let mut feed = Feed::new(request.id, user, state);
        // Skip the messages of the previous pull, whose read marks are not committed yet.
        for (_, place) in self.marks[before..].iter().filter(|(of, _)| *of == user) {
            feed.arrived(*place, state);
        }
        session.feeds.insert(user, feed);
        self.pump(conn, user, state, out);
    }

    /// Marks pulled messages as read, unless some may still be in transit. Class servers never acknowledge
    /// messages, so delivery counts as reading.
    fn mark_pulled_as_read(&mut self, conn: Conn) {
        let session = self.sessions.get_mut(&conn);
        if let Some(pulled) = session.and_then(|session| session.pulled.as_mut()) {
            pulled.is_answered = false;
            if pulled.is_backlogged {
                return;
            }
            let marks = std::mem::take(&mut pulled.marks).into_iter();
            let marks =
                marks.map(|((user, conversation), sequence)| (user, Place { conversation, sequence }));
            self.marks.extend(marks);
        }
    }

    /// Handles one `Route`. Returns `None` if it is invalid.
    fn route<M>(&mut self, conn: Conn, request: &Route, state: &State, out: &mut Outbox<M>) -> Option<()> {
        let is_pulling = self.sessions.get(&conn).is_some_and(|session| session.pulled.is_some());
        match &request.payload {
            Some(Payload::MessagesRequest(MessagesRequest { id, .. })) if is_pulling => {
                self.pull(conn, request, id, state, out);
            }
            Some(Payload::MessagesRequest(MessagesRequest { id, .. })) => {
                match request.history.as_ref().and_then(|history| history.limit) {
                    Some(0) => {
                        if let Some(session) = self.sessions.get_mut(&conn) {
                            session.absent.remove(id);
                        }
                        self.end(conn, state.find_user(id));
                    }
                    Some(_) => return None,
                    None => self.subscribe(conn, request, id, state, out),
                }
            }
            Some(Payload::MessagesResponse(MessagesResponse { id: Some(name), .. })) => {
                if let Some(user) = state.find_user(name) {
                    self.arrived(conn, user, request, state, out);
                }
            }
            None if request.account.is_some() => self.on_account_query(conn, request, out),
            // A ping.
            None => {
                let answer = route(request.id, Path::Ping, None);
                out.outside(NetworkRequest::Frames { conn, bytes: frame(&answer) });
            }
            Some(_) => return None,
        }
        Some(())
    }

    fn subscribe<M>(&mut self, conn: Conn, request: &Route, name: &str, state: &State, out: &mut Outbox<M>) {
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        let mut found = find_unbanned(state, name);
        if let Some(user) = found
            && !owner::is_owner(request, user, state)
        {
            self.replacements.extend(owner::replacement(request, user, state));
            found = None;
        }
        let full = session.feeds.len() >= FEEDS_MAX;
        let (error, message) = match found {
            None => {
                if session.absent.len() < FEEDS_MAX {
                    session.absent.insert(name.to_owned(), request.id);
                }
                (ErrorCode::NotFound, NO_USER)
            }
            Some(_) if full => (ErrorCode::Busy, "too many subscriptions"),
            Some(user) => {
                session.feeds.insert(user, Feed::new(request.id, user, state));
                self.subscribed.entry(user).or_default().insert(conn);
                return self.arrived(conn, user, request, state, out);
            }
        };
        let bytes = frame(&failure(request.id, error, message));
        out.outside(NetworkRequest::Frames { conn, bytes });
    }

    /// Notifies the clusters that tried to subscribe to this name before it was registered, so that they can
    /// subscribe now.
    pub(super) fn registered<M>(&mut self, user: UserId, state: &State, out: &mut Outbox<M>) {
        let Some(user) = state.user(user) else { return };
        for (conn, session) in &mut self.sessions {
            if let Some(id) = session.absent.remove(&*user.name) {
                let response = Response { success: Some(true), message: None, error_code: None };
                let bytes = frame(&route(id, Path::Response, Some(Payload::Response(response))));
                out.outside(NetworkRequest::Frames { conn: *conn, bytes });
            }
        }
    }

    /// Handles an account query. The response waits for a barrier, so that it reflects a registration or
    /// password change that was just committed.
    fn on_account_query<M>(&mut self, conn: Conn, request: &Route, out: &mut Outbox<M>) {
        let Some(account) = request.account.clone() else { return };
        if self.queries.len() >= QUERIES_MAX {
            self.queries.pop_first();
        }
        self.last_token += 1;
        self.queries.insert(self.last_token, (conn, request.id, account));
        out.barrier(self.last_token);
    }

    /// Responds to the account query whose barrier has completed.
    pub(super) fn barrier<M>(&mut self, token: u64, state: &State, out: &mut Outbox<M>) {
        let Some((conn, id, query)) = self.queries.remove(&token) else { return };
        if self.sessions.contains_key(&conn) {
            let account = Some(account(query, state));
            let answer = Route { account, ..route(id, Path::Ping, None) };
            out.outside(NetworkRequest::Frames { conn, bytes: frame(&answer) });
        }
    }

    /// Ends the subscriptions to a deleted user. If the name is registered again, a new subscription to it
    /// delivers the new owner's messages.
    pub(super) fn unregistered<M>(&mut self, user: UserId, out: &mut Outbox<M>) {
        for conn in self.subscribed.remove(&user).unwrap_or_default() {
            let session = self.sessions.get_mut(&conn);
            let Some(feed) = session.and_then(|session| session.feeds.remove(&user)) else { continue };
            let bytes = frame(&failure(feed.id, ErrorCode::NotFound, NO_USER));
            out.outside(NetworkRequest::Frames { conn, bytes });
        }
    }

    fn end(&mut self, conn: Conn, user: Option<UserId>) {
        let session = self.sessions.get_mut(&conn);
        if let (Some(session), Some(user)) = (session, user)
            && session.feeds.remove(&user).is_some()
        {
            self.unsubscribe(user, conn);
        }
    }

    fn unsubscribe(&mut self, user: UserId, conn: Conn) {
        if let Some(conns) = self.subscribed.get_mut(&user) {
            conns.remove(&conn);
            if conns.is_empty() {
                self.subscribed.remove(&user);
            }
        }
    }

    /// Handles a receipt: which of a user's messages the other cluster has, and which of them the user has
    /// read there.
    fn arrived<M>(&mut self, conn: Conn, user: UserId, request: &Route, state: &State, out: &mut Outbox<M>) {
        let feed = self.sessions.get_mut(&conn).and_then(|session| session.feeds.get_mut(&user));
        let Some(feed) = feed else { return };
        for position in &request.arrived {
            feed.arrived(Place::from(*position), state);
        }
        for place in request.acknowledged.iter().copied().map(Place::from) {
            if feed.arrived(place, state) && state.mark(user, place.conversation) < Some(place.sequence) {
                self.counts.acknowledged += 1;
                self.marks.push((user, place));
            }
        }
        self.pump(conn, user, state, out);
    }

    /// Takes the read marks to advance.
    pub(super) fn take_marks(&mut self) -> Vec<(UserId, Place)> {
        std::mem::take(&mut self.marks)
    }

    /// Sends a newly appended message to the clusters that subscribe to any of its recipients.
    pub(super) fn posted<M>(
        &mut self,
        conversation: ConversationId,
        message: &Stored,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        if self.subscribed.is_empty() {
            return;
        }
        let Some(found) = state.conversation(conversation).filter(|found| super::feed::is_served(found))
        else {
            return;
        };
        let subscribed: Vec<UserId> =
            found.members().filter(|member| self.subscribed.contains_key(member)).collect();
        for user in subscribed {
            for conn in self.subscribed.get(&user).cloned().unwrap_or_default() {
                let session = self.sessions.get_mut(&conn);
                let Some(feed) = session.and_then(|session| session.feeds.get_mut(&user)) else { continue };
                if feed.posted(conversation, message.sequence) {
                    self.pump(conn, user, state, out);
                }
            }
        }
    }

    /// Sends a user's messages until there are no more, the limit on messages in flight is reached, or a
    /// range scan is needed.
    fn pump<M>(&mut self, conn: Conn, user: UserId, state: &State, out: &mut Outbox<M>) {
        loop {
            let feed = self.sessions.get_mut(&conn).and_then(|session| session.feeds.get_mut(&user));
            let Some(feed) = feed else { return };
            match feed.pump(self.last_token + 1, state) {
                FeedStep::Idle => return self.finish_pull(conn, user, state, out),
                FeedStep::Scan(scan) => {
                    self.last_token += 1;
                    self.scans.insert(self.last_token, (conn, user));
                    out.look(scan);
                    return;
                }
                FeedStep::Messages(messages) => self.send(conn, user, messages, state, out),
            }
        }
    }

    /// Called when a feed has nothing more to send. This completes a class server's pull, with an empty
    /// response if nothing was sent.
    fn finish_pull<M>(&mut self, conn: Conn, user: UserId, state: &State, out: &mut Outbox<M>) {
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        let Some(class_pull) = &mut session.pulled else { return };
        // The pull is not complete while a range scan is outstanding.
        if session.feeds.get(&user).is_none_or(Feed::is_scanning) {
            return;
        }
        let is_answered = std::mem::replace(&mut class_pull.is_answered, true);
        if let (Some(feed), Some(found), false) = (session.feeds.remove(&user), state.user(user), is_answered)
        {
            let bytes = frame(&pulled(feed.id, &found.name, Vec::new()));
            out.outside(NetworkRequest::Frames { conn, bytes });
        }
    }

    /// Handles the rows of a range scan.
    pub(super) fn on_rows<M>(&mut self, result: &RangeRows, state: &State, out: &mut Outbox<M>) {
        let Some((conn, user)) = self.scans.remove(&result.token) else { return };
        let feed = self.sessions.get_mut(&conn).and_then(|session| session.feeds.get_mut(&user));
        // The feed may have ended or been replaced in the meantime.
        let Some(messages) = feed.and_then(|feed| feed.on_rows(result, state)) else { return };
        self.send(conn, user, messages, state, out);
        self.pump(conn, user, state, out);
    }

    fn send<M>(
        &mut self,
        conn: Conn,
        user: UserId,
        messages: Vec<Message>,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        let (Some(feed), Some(found)) = (session.feeds.get_mut(&user), state.user(user)) else { return };
        if messages.is_empty() {
            return;
        }
        self.counts.sent += messages.len() as u64;
        if let Some(class_pull) = &mut session.pulled {
            for place in messages.iter().filter_map(|message| message.position).map(Place::from) {
                feed.arrived(place, state);
                class_pull.marks.insert((user, place.conversation), place.sequence);
            }
            class_pull.is_answered = true;
            let bytes = frame(&pulled(feed.id, &found.name, messages));
            return out.outside(NetworkRequest::Frames { conn, bytes });
        }
        let id = Some(found.name.to_string());
        let response = MessagesResponse { r#type: messages_request::Type::User.into(), id, messages };
        let route = route(feed.id, Path::MessagesResponse, Some(Payload::MessagesResponse(response)));
        out.outside(NetworkRequest::Frames { conn, bytes: frame(&route) });
    }

    pub(super) fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("clusters_served", self.sessions.len() as u64),
            ("clusters_strangers", self.counts.refused),
            ("clusters_messages_sent", self.counts.sent),
            ("clusters_acknowledged", self.counts.acknowledged),
        ]
    }
}

/// The response to a class server's pull. It has no header, because some class servers number the header
/// types differently and would misread it.
fn pulled(id: i64, user: &str, messages: Vec<Message>) -> Route {
    let id_of = Some(user.to_owned());
    let response = MessagesResponse { r#type: messages_request::Type::User.into(), id: id_of, messages };
    let payload = Some(Payload::MessagesResponse(response));
    Route { header: None, ..route(id, Path::MessagesResponse, payload) }
}

/// Looks up a user by name. Banned users are hidden from other clusters.
fn find_unbanned(state: &State, name: &str) -> Option<UserId> {
    state.find_user(name).filter(|user| !state.is_banned(*user))
}

/// The response to an account query. Guests (users whose account is in another cluster) are treated as
/// unknown.
fn account(query: Account, state: &State) -> Account {
    let found = find_unbanned(state, &query.user).filter(|user| state.home(*user).is_none());
    let Some((id, user)) = found.and_then(|id| Some((id, state.user(id)?))) else {
        return Account { user: query.user, ..Account::default() };
    };
    let hashing = user.hash_parameters();
    // Compare in constant time, so that timing reveals nothing about the hash.
    let is_right = |proof: String| !hashing.is_empty() && SharedSecret::new(user.hash.as_str()).is(&proof);
    Account {
        user: query.user,
        hashing: Some(hashing.to_owned()),
        proof: None,
        right: query.proof.map(is_right),
        id: Some(id.0),
    }
}

/// The response to a rejected subscription.
fn failure(id: i64, code: ErrorCode, why: &str) -> Route {
    let (message, error_code) = (Some(why.to_owned()), Some(code.into()));
    let response = Response { success: Some(false), message, error_code };
    route(id, Path::Response, Some(Payload::Response(response)))
}

const NO_USER: &str = "there is no such user here";
/// The maximum number of incoming connections from other clusters.
const SESSIONS_MAX: usize = 256;
/// The maximum number of subscriptions on one connection.
const FEEDS_MAX: usize = 65_536;
/// The maximum number of pending account queries. Beyond that, the oldest is dropped.
const QUERIES_MAX: usize = 4096;
