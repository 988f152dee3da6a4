//! Message requests: redelivery of unread messages, and pages of a conversation's history.

use std::ops::ControlFlow;
use std::sync::Arc;

use ovid_agent::Conn;

use super::remote::Reading;
use super::{Front, Turn, wire};
use crate::proto::{ErrorCode, History, HistoryEnd, MessagesRequest, messages_request};
use crate::service::{
    Conversation, ConversationId, Kind, Messages, ReadRequest, Sequence, State, Stored, UserId,
};

/// The purpose of an outstanding range scan.
#[derive(Debug)]
pub(super) enum PendingScan {
    /// The next messages of a session's backlog.
    CatchUp {
        conn: Conn,
        /// The last message of this conversation that was sent to the session.
        behind: Sequence,
        wanted: ReadRequest,
    },
    /// A client's request for history.
    History(Box<HistoryQuery>),
}

/// A client's request for a part of a conversation's history. One read ends where the messages on disk end or
/// begin, so a response may need several.
#[derive(Debug)]
pub(super) struct HistoryQuery {
    pub(super) conn: Conn,
    pub(super) id: i64,
    of: (messages_request::Type, String),
    /// The next read.
    pub(super) wanted: ReadRequest,
    /// The messages so far, in the direction of reading.
    messages: Vec<Stored>,
}

impl HistoryQuery {
    pub(super) fn new(
        conn: Conn,
        id: i64,
        of: (messages_request::Type, String),
        wanted: ReadRequest,
    ) -> Self {
        // One more message than the response holds shows whether there are more.
        let wanted = ReadRequest { messages_max: wanted.messages_max.max(1) + 1, ..wanted };
        Self { conn, id, of, wanted, messages: Vec::new() }
    }

    /// Adds the result of a read. Breaks once the response is complete, with the first message that it has no
    /// room for, if there is one.
    fn add(&mut self, Messages { mut messages, next }: Messages) -> ControlFlow<Option<Sequence>> {
        let wanted = &mut self.wanted;
        if wanted.backwards {
            messages.reverse();
        }
        for message in messages {
            if wanted.messages_max == 1 || (message.size() > wanted.bytes_max && !self.messages.is_empty()) {
                return ControlFlow::Break(Some(message.sequence));
            }
            wanted.messages_max -= 1;
            wanted.bytes_max = wanted.bytes_max.saturating_sub(message.size());
            self.messages.push(message);
        }
        match next {
            None => return ControlFlow::Break(None),
            Some(next) if wanted.backwards => wanted.upto = next,
            Some(next) => wanted.from = next,
        }
        ControlFlow::Continue(())
    }
}

impl Front {
    /// Answers a request for unread messages, or for history.
    pub(super) fn messages_request(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        request: &MessagesRequest,
        history: Option<&History>,
    ) {
        let Some(session) = self.session(conn) else { return };
        let user = session.user;
        let of = (request.r#type(), request.id.as_str());
        let is_all = history.is_none() && of == (messages_request::Type::User, &session.name);
        let found = conversation(turn.state, user, of);
        match (history, found) {
            (None, _) if is_all => {
                let unread: Vec<_> = turn.state.unread(user).collect();
                self.resend_unread(turn, conn, &unread);
                self.answer_messages(turn, conn, id, of, &[], None);
            }
            (_, None) => {
                let why = "there is no such conversation";
                self.answer(turn.now, conn, &wire::failed(id, ErrorCode::NotFound, why));
            }
            (None, Some(found)) => {
                self.resend_unread_of(turn, conn, found);
                self.answer_messages(turn, conn, id, of, &[], None);
            }
            (Some(history), Some(found)) => {
                let wanted = wanted(user, found, history);
                let of = (of.0, of.1.to_owned());
                self.read_history(turn, Box::new(HistoryQuery::new(conn, id, of, wanted)));
            }
        }
    }

    /// Resends the unread messages of one conversation. Its new messages queue behind them.
    pub(in crate::service) fn resend_unread_of(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        of: ConversationId,
    ) {
        let Some(session) = self.session(conn) else { return };
        let unread: Vec<_> = turn.state.unread(session.user).filter(|(id, _)| *id == of).collect();
        self.resend_unread(turn, conn, &unread);
    }

    /// Resends the unread messages of these conversations.
    fn resend_unread(&mut self, turn: &mut Turn<'_>, conn: Conn, unread: &[(ConversationId, Sequence)]) {
        let Some(session) = self.clients.get_mut(&conn).and_then(super::Client::session_mut) else { return };
        for (conversation, first) in unread {
            // Never move the start of the backlog forward. It may already be before the first unread message,
            // if this session still lacks messages that the user has read on another client.
            let upto = Sequence(first.0 - 1);
            session
                .behind
                .entry(*conversation)
                .and_modify(|behind| *behind = upto.min(*behind))
                .or_insert(upto);
        }
        self.pump(turn, conn);
    }

    /// Reads until the response is complete, or until a read has to wait.
    pub(super) fn read_history(&mut self, turn: &mut Turn<'_>, mut query: Box<HistoryQuery>) {
        loop {
            match self.begin_read(turn, &query.wanted) {
                Reading::Done(read) => {
                    let Some(incomplete) = self.add_history(turn, query, read) else { return };
                    query = incomplete;
                }
                Reading::Later(token, wanted) => {
                    query.wanted = wanted;
                    self.scans.insert(token, PendingScan::History(query));
                    return;
                }
            }
        }
    }

    /// Adds the result of a read to a response. Sends the response, or returns the query if it is incomplete.
    pub(super) fn add_history(
        &mut self,
        turn: &Turn<'_>,
        mut query: Box<HistoryQuery>,
        read: Messages,
    ) -> Option<Box<HistoryQuery>> {
        self.budget.spend(turn.now, read.cost());
        let ControlFlow::Break(next) = query.add(read) else { return Some(query) };
        if query.wanted.backwards {
            query.messages.reverse();
        }
        let mut fields = Vec::new();
        if let Some(conversation) = turn.state.conversation(query.wanted.conversation) {
            for message in &query.messages {
                let to = receiver(turn.state, conversation, message).unwrap_or_default();
                wire::put_message(conversation.kind(), &to, query.wanted.conversation, message, &mut fields);
            }
        }
        let end = HistoryEnd { more: next.is_some(), before: next.map(|next| next.0 + 1) };
        let HistoryQuery { conn, id, of, .. } = *query;
        self.answer_messages(turn, conn, id, (of.0, &of.1), &fields, Some(end));
        None
    }

    pub(super) fn answer_messages(
        &mut self,
        turn: &Turn<'_>,
        conn: Conn,
        id: i64,
        of: (messages_request::Type, &str),
        messages: &[u8],
        end: Option<HistoryEnd>,
    ) {
        let quirks = self.settings.quirks;
        if let Some(client) = self.begin_answer(turn.now, conn) {
            wire::put_messages(id, of, messages, end, quirks, &mut client.outgoing);
        }
    }
}

/// Finds one of a user's conversations by name: a user name, a group name, or `name@tag` for a user or group
/// in another cluster. `#id` selects by id, which is needed because a deleted user's name can be reused, so
/// that several conversations share it.
fn conversation(
    state: &State,
    user: UserId,
    (kind, name): (messages_request::Type, &str),
) -> Option<ConversationId> {
    let belongs = |id: &ConversationId| {
        state.conversation(*id).is_some_and(|conversation| conversation.is_member(user))
    };
    if let Some(number) = name.strip_prefix('#').and_then(|number| number.parse().ok()) {
        return Some(ConversationId(number)).filter(belongs);
    }
    let wants_group = kind == messages_request::Type::Group;
    let by_name = match name.split_once('@') {
        Some((theirs, cluster)) => state.foreign(user, cluster, theirs, wants_group),
        None if wants_group => state.find_group(name),
        None => state.find_user(name).and_then(|other| state.direct(user, other)),
    };
    by_name.filter(belongs).or_else(|| {
        state.conversations_of(user).find(|id| match state.conversation(*id).map(Conversation::kind) {
            Some(Kind::Former { name: gone, .. }) => !wants_group && **gone == *name,
            _ => false,
        })
    })
}

fn wanted(reader: UserId, conversation: ConversationId, history: &History) -> ReadRequest {
    let upto = history.before.map_or(u64::MAX, |before| before.saturating_sub(1));
    let limit = history.limit.map_or(HISTORY_DEFAULT, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let ms = |time: i64| u64::try_from(time).unwrap_or(0);
    ReadRequest {
        upto: Sequence(upto),
        since_ms: history.since_ms.map_or(0, ms),
        until_ms: history.until_ms.map_or(u64::MAX, ms),
        backwards: true,
        messages_max: limit.clamp(1, HISTORY_MAX),
        bytes_max: HISTORY_BYTES_MAX,
        ..ReadRequest::all(reader, conversation)
    }
}

const HISTORY_DEFAULT: usize = 100;
const HISTORY_MAX: usize = 1000;
const HISTORY_BYTES_MAX: usize = 1024 * 1024;

/// The name of a message's recipient, or `None` if that user has been deleted.
pub(super) fn receiver(state: &State, conversation: &Conversation, message: &Stored) -> Option<Arc<str>> {
    let name = |user: UserId| state.user(user).map(|user| Arc::clone(&user.name));
    match conversation.kind() {
        Kind::Direct(one, other) => name(if message.sender == *one { *other } else { *one }),
        Kind::Former { user, name: gone } => {
            if message.sender == *user {
                Some(Arc::clone(gone))
            } else {
                name(*user)
            }
        }
        Kind::Group { name, .. } => Some(Arc::clone(name)),
        Kind::Foreign { user, name: group, is_group, .. } => {
            if *is_group {
                Some(Arc::clone(group))
            } else {
                name(*user)
            }
        }
    }
}
