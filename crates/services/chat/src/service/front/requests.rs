//! Client requests: flow control, ordering and dispatch.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol. A *barrier*
//! completes once this server has applied everything committed to the log so far. A *class client* is a
//! legacy client that a university class wrote in 2017; see "The 2017 chat" in `docs/compatibility.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use ovid_agent::Conn;

use super::admission::check_new_name;
use super::connection::{Client, Identity};
use super::guests::find_addressee;
use super::log_in::is_within_limits;
use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::{Front, Turn, refusal, touch, wire};
use crate::proto::{
    BLOCKED, ErrorCode, Group, INVITATIONS, Message, NetworkDiscoveryPacket, Position, Route, User, group,
    message, network_discovery_packet, route, user,
};
use crate::service::{
    AccessCommand, Change, ClientInstance, Command, Conversation, ConversationId, Place, Refused, Sequence,
    TIMESTAMP_BYTES_MAX, Target, UserId,
};

const OVERLOADED: &str = "too many responses are unread: read them before sending more requests";

impl Front {
    /// Handles a request now, or holds it until an earlier request has finished.
    pub(super) fn on_request(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route, bytes: usize) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let (in_flight_max, is_class_client) = (self.settings.in_flight_max, client.is_class_client());
        let must_wait =
            client.is_on_hold || client.is_full(in_flight_max) || (is_class_client && client.held.len() > 0);
        let is_paced = client.held.len() > 0 || is_query(&route);
        let must_wait = must_wait || (is_paced && self.budget.defers(conn));
        // A ping is never held, even while an earlier request such as a password check is in progress.
        let waits = must_wait && !is_ping(&route);
        let held_max = in_flight_max * if is_class_client { 16 } else { 2 };
        if needs_response(&route) {
            client.unanswered += 1;
            let busy = if is_class_client {
                let is_busy = waits && (client.held.len() >= held_max || !client.may_hold(bytes));
                is_busy.then(|| "too many requests are queued behind an earlier one".to_owned())
            } else if client.unanswered > in_flight_max {
                Some(format!("at most {} requests may be in flight", self.settings.in_flight_max))
            } else if client.is_overloaded() {
                Some(OVERLOADED.to_owned())
            } else if waits && !client.may_hold(bytes) {
                Some("too many requests are queued behind an earlier one".to_owned())
            } else {
                None
            };
            if let Some(why) = busy {
                return self.answer_mistake(turn.now, conn, &wire::failed(route.id, ErrorCode::Busy, why));
            }
        }
        if !waits {
            return self.request(turn, conn, route, false);
        }
        if client.held.len() >= held_max || !client.may_hold(bytes) {
            // Requests that need a response were rejected as busy above, so this client is flooding the
            // server with requests that need none.
            return self.hang_up(turn, conn);
        }
        client.held.push(route, bytes);
    }

    /// Handles a request that was held. The responses to earlier queries may have piled up meanwhile.
    pub(super) fn held_request(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route) {
        if is_query(&route) && self.clients.get(&conn).is_some_and(Client::is_overloaded) {
            return self.answer_mistake(turn.now, conn, &wire::failed(route.id, ErrorCode::Busy, OVERLOADED));
        }
        self.request(turn, conn, route, false);
    }

    /// Handles a connection that the client has closed. The requests that waited only for the budget still
    /// take effect. Of a query, only the acknowledgements do.
    pub(in crate::service) fn client_left(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        while let Some(client) = self.clients.get_mut(&conn)
            && !client.is_on_hold
            && !client.is_full(self.settings.in_flight_max)
            && let Some(route) = client.held.pop()
        {
            if is_query(&route) {
                client.unanswered = client.unanswered.saturating_sub(1);
                self.record_read_marks(turn, conn, acknowledged(&route));
            } else {
                self.request(turn, conn, route, false);
            }
        }
        self.closed(turn.now, turn.state, conn);
    }

    /// Handles a request. An unknown user or group is an error only if `is_up_to_date`; otherwise the request
    /// is retried after a barrier.
    pub(super) fn request(&mut self, turn: &mut Turn<'_>, conn: Conn, mut route: Route, is_up_to_date: bool) {
        // If the chat was sharded after this client connected, and this server is not configured for shards,
        // disconnect the client.
        if turn.state.shards().is_some() && !turn.state.is_view() {
            return self.hang_up(turn, conn);
        }
        self.record_read_marks(turn, conn, acknowledged(&route));
        let id = route.id;
        let logged_in = matches!(self.clients.get(&conn), Some(Client { identity: Identity::User(_), .. }));
        if is_ping(&route) {
            return self.answer(turn.now, conn, &wire::done(id));
        }
        if is_query(&route)
            && let Some(session) = self.session(conn)
        {
            self.budget.spend(turn.now, turn.state.conversation_count(session.user) / 2);
        }
        match route.payload.take() {
            Some(route::Payload::User(user)) => {
                self.user(turn, conn, (id, user), route.login.take(), is_up_to_date);
            }
            Some(route::Payload::NetworkDiscoveryPacket(packet)) => {
                self.cluster_handshake(turn, conn, id, packet);
            }
            Some(route::Payload::MessagesResponse(_) | route::Payload::Response(_)) => {}
            None if !needs_response(&route) => {}
            Some(payload @ route::Payload::MessagesRequest(_)) if !logged_in && self.settings.quirks => {
                if let Some(client) = self.clients.get_mut(&conn) {
                    client.is_on_hold = true;
                    self.pulls.push((conn, Route { payload: Some(payload), ..route }));
                }
            }
            _ if !logged_in => self.answer_not_logged_in(turn, conn, id),
            Some(route::Payload::Message(message)) => {
                self.message(turn, conn, (route, message), is_up_to_date);
            }
            Some(route::Payload::Group(group)) => self.group(turn, conn, (route, group), is_up_to_date),
            Some(route::Payload::MessagesRequest(request)) => match &route.search {
                Some(search) => self.search(turn, conn, id, search, Some(&request.id)),
                None => self.messages_request(turn, conn, id, &request, route.history.as_ref()),
            },
            None => match (route.password_change.take(), &route.search) {
                (Some(change), _) => self.change_password(turn, conn, id, &change),
                (None, Some(search)) => self.search(turn, conn, id, search, None),
                (None, None) => self.directory_request(turn, conn, &route),
            },
        }
    }

    fn user(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (id, user): (i64, User),
        login: Option<crate::proto::Login>,
        is_up_to_date: bool,
    ) {
        let is_without_password = self.is_without_password(&user, login.as_ref());
        if let Some(client) = self.clients.get_mut(&conn) {
            client.shows_messages_only = is_without_password.then(|| user.uname.clone());
        }
        if is_without_password {
            return self.log_in_without_password(turn, conn, id, user, is_up_to_date);
        }
        match user.action() {
            // Registration waits until the cluster key is committed, because every client must be told the
            // cluster's identity, which is derived from that key. A registration that would be refused is
            // retried after a barrier, because this server may not know a newly issued invitation code yet.
            user::Action::Register
                if is_within_limits(&user)
                    && (turn.state.key().is_none()
                        || (!is_up_to_date && self.check_admission(turn, login.as_ref()).is_err())) =>
            {
                let payload = Some(route::Payload::User(user));
                let path = route::Path::User.into();
                let route = Route { id, path, payload, login, ..Route::default() };
                if is_up_to_date {
                    self.retry_later(turn.now, conn, route);
                } else {
                    self.retry_when_up_to_date(turn, conn, route);
                }
            }
            user::Action::Register => self.register(turn, conn, id, user, login),
            user::Action::Access => self.log_in(turn, conn, id, user, login),
            user::Action::Delete => match self.session(conn).map(|session| (session.user, &session.name)) {
                None => {
                    let why = "log in before deleting the account";
                    self.answer(turn.now, conn, &wire::failed(id, ErrorCode::NotLoggedIn, why));
                }
                Some((_, name)) if **name != *user.uname => {
                    let why = "users can only delete their own account";
                    self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Forbidden, why));
                }
                Some((user, _)) => {
                    let waiter = Waiter::Client(conn, PendingRequest { id, on_commit: OnCommit::Answer });
                    self.propose(turn, Command::Unregister { user }, waiter);
                }
            },
        }
    }

    /// Queues the handshake of another cluster's server for `Clusters` (the part of the server that talks to
    /// other clusters) to accept or reject.
    fn cluster_handshake(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        packet: NetworkDiscoveryPacket,
    ) {
        let is_server = packet.sender() == network_discovery_packet::Sender::ExternalServerNode
            && packet.mode() == network_discovery_packet::Mode::Request;
        match self.clients.get_mut(&conn) {
            Some(client) if is_server && matches!(client.identity, Identity::Unknown) => {
                client.is_on_hold = true;
                self.cluster_handshakes.push((conn, id, packet));
            }
            _ => {
                let why = "discovery requests must be sent by UDP";
                self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Invalid, why));
            }
        }
    }

    fn message(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (route, message): (Route, Message),
        is_up_to_date: bool,
    ) {
        let Some(session) = self.session(conn) else { return };
        let (from, instance, key, id) = (session.user, session.instance, session.key, route.id);
        let invalid = match (message.action(), message.number, instance) {
            // This is a class client's read receipt. Nothing is left to do, because any request from such a
            // client advances its read mark.
            (message::Action::Update, ..) => return self.answer(turn.now, conn, &wire::done(id)),
            (message::Action::Delete, ..) => Some("single messages cannot be deleted"),
            (_, Some(0), _) => Some("messages are numbered from 1"),
            (_, Some(_), None) => Some("numbered messages require a client instance in the log-in"),
            _ => None,
        };
        if let Some(why) = invalid {
            return self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Invalid, why));
        }
        let client = instance.zip(message.number);
        if message.payload.len() > turn.state.limits().payload_bytes_max
            || message.timestamp.len() > TIMESTAMP_BYTES_MAX
        {
            return self.refuse_message(turn, conn, id, (from, client), Refused::TooLong);
        }
        let (to, missing) = match message.r#type() {
            message::Type::Single => {
                (find_addressee(turn.state, &message.receiver_id).map(Target::User), Refused::NoUser)
            }
            message::Type::Group => {
                (turn.state.find_group(&message.receiver_id).map(Target::Group), Refused::NoGroup)
            }
        };
        match to {
            Some(to) => {
                let on_commit = OnCommit::Posted(message.r#type(), key);
                let Message { timestamp, payload, .. } = message;
                let command = Command::Post { from, to, client, timestamp, payload: payload.into() };
                let waiter = Waiter::Client(conn, PendingRequest { id, on_commit });
                self.propose(turn, Change::with_key(key, command), waiter);
            }
            None if is_up_to_date
                && missing == Refused::NoUser
                && self.may_be_in_other_cluster(turn.now, &message.receiver_id) =>
            {
                let name = message.receiver_id.clone();
                let payload = Some(route::Payload::Message(message));
                self.find_recipient(turn.now, conn, Route { payload, ..route }, &name);
            }
            None if is_up_to_date => self.refuse_message(turn, conn, id, (from, client), missing),
            None => {
                let payload = Some(route::Payload::Message(message));
                self.retry_when_up_to_date(turn, conn, Route { payload, ..route });
            }
        }
    }

    /// Rejects a message. If the message is numbered, the rejection goes through the log, so that its number
    /// is consumed and later messages can be accepted.
    fn refuse_message(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        (from, client): (UserId, Option<(ClientInstance, u64)>),
        why: Refused,
    ) {
        match client {
            None => self.answer_mistake(turn.now, conn, &refusal(id, why)),
            Some((client, number)) => {
                let waiter = Waiter::Client(conn, PendingRequest { id, on_commit: OnCommit::MessageRefused });
                self.propose(turn, Command::Refuse { from, client, number, why }, waiter);
            }
        }
    }

    fn group(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (route, group): (Route, Group),
        is_up_to_date: bool,
    ) {
        let Some(session) = self.session(conn) else { return };
        let (by, id) = (session.user, route.id);
        // `Group::action` would turn an unknown action into `Create`.
        if group::Action::try_from(group.action).is_err() {
            let why = format!("there is no group action {}", group.action);
            return self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Invalid, why));
        }
        if [BLOCKED, INVITATIONS].contains(&group.gname.as_str()) {
            return self.list_request(turn, conn, id, &group);
        }
        if group.action() == group::Action::Create
            && let Err((code, why)) = check_new_name(turn.state, &group.gname)
        {
            return self.answer(turn.now, conn, &wire::failed(id, code, why));
        }
        let found = turn.state.find_group(&group.gname);
        let name = group.username.as_deref().filter(|name| !name.is_empty());
        let user = name.map_or(Some(by), |name| find_addressee(turn.state, name));
        let mut on_commit = OnCommit::Answer;
        let command = match (group.action(), found, user) {
            (group::Action::Create, ..) => Ok(self.group_creation_command(by, group.gname.clone())),
            (_, None, _) => Err(Refused::NoGroup),
            (group::Action::Delete, Some(group), _) => Ok(Command::DeleteGroup { group, by }.into()),
            (_, Some(_), None) => Err(Refused::NoUser),
            (group::Action::Adduser, Some(group), Some(user)) => {
                on_commit = OnCommit::Added(group, user);
                if self.settings.accounts.group_invitations && user != by {
                    Ok(AccessCommand::Invite { group, by, user }.into())
                } else {
                    Ok(Command::AddMember { group, by, user }.into())
                }
            }
            (group::Action::Removeuser, Some(group), Some(user)) => {
                Ok(Command::RemoveMember { group, by, user }.into())
            }
        };
        match command {
            Ok(command) => {
                self.propose(turn, command, Waiter::Client(conn, PendingRequest { id, on_commit }));
            }
            Err(why) if is_up_to_date => {
                let is_added = group.action() == group::Action::Adduser && why == Refused::NoUser;
                let name = group.username.clone().filter(|_| is_added);
                match name.filter(|name| self.may_be_in_other_cluster(turn.now, name)) {
                    Some(name) => {
                        let payload = Some(route::Payload::Group(group));
                        self.find_recipient(turn.now, conn, Route { payload, ..route }, &name);
                    }
                    None => self.answer_mistake(turn.now, conn, &refusal(id, why)),
                }
            }
            Err(_) => {
                let payload = Some(route::Payload::Group(group));
                self.retry_when_up_to_date(turn, conn, Route { payload, ..route });
            }
        }
    }

    /// Advances the user's read marks to the positions in `read`. If an acknowledgement does not advance the
    /// read mark, the current mark is sent back to this session, and no other session is notified.
    pub(super) fn record_read_marks(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        read: impl IntoIterator<Item = (ConversationId, Sequence)>,
    ) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let (is_overloaded, mut is_notified) = (client.is_overloaded(), false);
        let Some(session) = client.session_mut() else { return };
        let mut upto: BTreeMap<ConversationId, Sequence> = BTreeMap::new();
        for (conversation, sequence) in read {
            let mark = upto.entry(conversation).or_default();
            *mark = sequence.max(*mark);
        }
        for (conversation, sequence) in upto {
            let last = turn.state.conversation(conversation).map(Conversation::last);
            let (Some(mark), Some(last)) = (turn.state.mark(session.user, conversation), last) else {
                continue;
            };
            let sequence = sequence.min(last);
            if sequence > mark {
                self.marks.read(turn.now, session.user, Place { conversation, sequence });
            } else if session.has_extensions && !is_overloaded {
                let name = Arc::clone(&session.name);
                session.notify_read(&name, Place { conversation, sequence: mark });
                is_notified = true;
            }
        }
        if is_notified {
            touch(&mut self.touched, conn, client);
            self.flush_soon(turn.now);
        }
        self.propose_marks(turn);
    }

    /// Proposes the read marks that are due.
    pub(super) fn propose_marks(&mut self, turn: &mut Turn<'_>) {
        let state = turn.state;
        let shard = |(_, place): &(UserId, Place)| state.shard_of(place.conversation);
        while let Some(mut marks) = self.marks.take(turn.now) {
            marks.sort_by_key(shard);
            for marks in marks.chunk_by(|one, other| shard(one) == shard(other)) {
                self.propose(turn, Command::Read { marks: marks.to_vec() }, Waiter::Marks(marks.to_vec()));
            }
        }
    }
}

/// Whether a `Route` needs a response. Bare acknowledgements and responses do not.
fn needs_response(route: &Route) -> bool {
    match &route.payload {
        Some(route::Payload::MessagesResponse(_) | route::Payload::Response(_)) => false,
        Some(_) => true,
        None => route.acknowledged.is_empty() || has_extension_request(route),
    }
}

fn is_ping(route: &Route) -> bool {
    route.path() == route::Path::Ping
        && route.payload.is_none()
        && route.acknowledged.is_empty()
        && !has_extension_request(route)
}

/// The positions up to which a request marks messages as read.
fn acknowledged(route: &Route) -> impl Iterator<Item = (ConversationId, Sequence)> {
    route.acknowledged.iter().map(|at: &Position| (ConversationId(at.conversation), Sequence(at.sequence)))
}

/// Whether a request reads messages, or may visit all of the user's conversations.
fn is_query(route: &Route) -> bool {
    has_extension_request(route) || matches!(route.payload, Some(route::Payload::MessagesRequest(_)))
}

/// Whether a `Route` carries a request in an extension field outside its payload.
fn has_extension_request(route: &Route) -> bool {
    route.who.is_some()
        || route.conversations_request.is_some()
        || route.password_change.is_some()
        || route.search.is_some()
}
