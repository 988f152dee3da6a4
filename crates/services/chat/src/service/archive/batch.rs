//! The rows that one transaction writes to the chat's archive in Postgres. Each table's rows are sent as one
//! JSON array, so that a single statement writes them all.

use std::borrow::Cow;

use data_encoding::HEXLOWER;
use ovid_agent::SqlValue;
use serde::Serialize;
use serde_json::json;

use super::super::{Conversation, ConversationId, Kind, State, Stored, UserId};
use super::index::{indexed_terms, searched_text};
use super::sweep::Sweep;

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub users: JsonRows,
    pub conversations: JsonRows,
    pub members: JsonRows,
    pub messages: JsonRows,
    pub deleted_users: Vec<i64>,
    pub deleted_conversations: Vec<i64>,
    /// Members who have left, as parallel arrays of conversation ids and user ids.
    pub left: (Vec<i64>, Vec<i64>),
    /// The conversations to compare with the database. For each of them, the transaction writes the full
    /// member list and queries the last archived message.
    pub compared: Vec<i64>,
    /// The cursors of the sweep (the writer's pass over all ids). They determine which page of archived ids
    /// this transaction queries.
    pub sweep: Sweep,
    rows: usize,
}

/// A JSON array without its closing bracket. Empty if there are no rows.
#[derive(Debug, Default)]
pub(super) struct JsonRows(Vec<u8>);

#[derive(Serialize)]
struct MessageRow<'a> {
    conversation: i64,
    number: i64,
    time_ms: u64,
    sender_id: Option<i64>,
    sender: Cow<'a, str>,
    text: &'a str,
    raw: Option<String>,
    client_time: Option<Cow<'a, str>>,
    words: String,
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.rows >= ROWS_MAX || self.messages.0.len() >= BYTES_MAX
    }

    /// Upserts a user, or deletes the user if the state no longer has them.
    pub(super) fn add_user(&mut self, state: &State, id: UserId) {
        self.rows += 1;
        let Some(user) = state.user(id) else { return self.deleted_users.push(id.0.cast_signed()) };
        self.users.push(&json!({
            "id": id.0.cast_signed(),
            "name": without_nul(&user.name),
            "email": user.email.as_deref().map(without_nul),
            "home": state.home(id).map(|home| without_nul(&home.cluster.tag)),
        }));
    }

    /// Upserts a conversation, and upserts or deletes the membership of each of `users`.
    pub(super) fn add_conversation(
        &mut self,
        id: ConversationId,
        conversation: &Conversation,
        users: impl Iterator<Item = UserId>,
    ) {
        let id = id.0.cast_signed();
        let (is_group, name, maker, cluster) = match conversation.kind() {
            Kind::Direct(..) => (false, None, None, None),
            Kind::Former { name, .. } => (false, Some(name), None, None),
            Kind::Group { name, maker } => (true, Some(name), Some(maker.0.cast_signed()), None),
            Kind::Foreign { cluster, name, is_group, .. } => {
                (*is_group, Some(name), None, Some(without_nul(cluster)))
            }
        };
        let (kind, name) = (if is_group { "group" } else { "direct" }, name.map(|name| without_nul(name)));
        self.conversations
            .push(&json!({"id": id, "kind": kind, "name": name, "maker": maker, "cluster": cluster}));
        self.rows += 1;
        for user in users {
            self.rows += 1;
            let user_id = user.0.cast_signed();
            if let Some((since, read)) = conversation.since(user).zip(conversation.read_upto(user)) {
                self.members.push(&json!({
                    "conversation": id,
                    "user_id": user_id,
                    "first_message": (since.0 + 1).cast_signed(),
                    "read_upto": read.0.cast_signed(),
                }));
            } else {
                self.left.extend([(id, user_id)]);
            }
        }
    }

    pub(super) fn delete_conversation(&mut self, id: ConversationId) {
        self.rows += 1;
        self.deleted_conversations.push(id.0.cast_signed());
    }

    pub(super) fn add_message(&mut self, conversation: ConversationId, message: &Stored) {
        self.rows += 1;
        let text = String::from_utf8_lossy(&message.payload);
        let text = without_nul(&text);
        self.messages.push(&MessageRow {
            conversation: conversation.0.cast_signed(),
            number: message.sequence.0.cast_signed(),
            time_ms: archived_ms(message.time_ms),
            sender_id: (message.sender != UserId(0)).then_some(message.sender.0.cast_signed()),
            sender: without_nul(&message.sender_name),
            text: &text,
            raw: (text.as_bytes() != message.payload).then(|| HEXLOWER.encode(&message.payload)),
            client_time: (!message.timestamp.is_empty()).then(|| without_nul(&message.timestamp)),
            words: indexed_terms(&searched_text(message)),
        });
    }
}

impl JsonRows {
    /// The array as a statement parameter, or `None` if there are no rows.
    pub(super) fn finish(self) -> Option<SqlValue> {
        let text = String::from_utf8(self.0).expect("JSON is UTF-8");
        (!text.is_empty()).then(|| SqlValue::Text(text + "]"))
    }

    fn push(&mut self, row: &impl Serialize) {
        self.0.push(if self.0.is_empty() { b'[' } else { b',' });
        serde_json::to_writer(&mut self.0, row).expect("rows contain only strings and numbers");
    }
}

/// Caps a time at the end of the year 9999, in case it came from a wrong clock.
pub(super) fn archived_ms(time_ms: u64) -> u64 {
    time_ms.min(253_402_300_799_000)
}

/// Replaces NUL characters, which Postgres rejects in text.
pub(super) fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') { text.replace('\0', "\u{fffd}").into() } else { text.into() }
}

/// Once a transaction reaches either limit, nothing more is taken from the queue for it. This bounds the time
/// for which building a transaction blocks the event loop.
const ROWS_MAX: usize = 4000;
const BYTES_MAX: usize = 1024 * 1024;
