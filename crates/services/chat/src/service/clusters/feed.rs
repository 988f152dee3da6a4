//! A *feed* is the sending side of a subscription: it streams one user's messages to one other cluster. A
//! message's *place* is its conversation and its sequence number in that conversation.

use std::collections::VecDeque;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{RangeRows, RangeScan};

use crate::proto::{Message, Position, message};
use crate::service::{
    Conversation, ConversationId, Kind, Messages, Place, ReadRequest, ReadResult, Sequence, State, Stored,
    UserId,
};

/// One subscription, with a cursor for each of the user's conversations and the messages still in flight.
#[derive(Debug)]
pub(super) struct Feed {
    /// The subscription's id on the connection.
    pub(super) id: i64,
    user: UserId,
    cursors: SortedMap<ConversationId, Cursor>,
    /// Conversations with more messages to send.
    behind: SortedSet<ConversationId>,
    in_flight: usize,
    in_flight_bytes: usize,
    /// The token and request of the outstanding range scan.
    scan: Option<(u64, ReadRequest)>,
}

#[derive(Debug)]
struct Cursor {
    /// The last message that was sent or deliberately skipped.
    sent: Sequence,
    /// The messages in flight, with their sizes in bytes.
    unconfirmed: VecDeque<(Sequence, usize)>,
}

/// The next step of a feed.
#[derive(Debug)]
pub(super) enum FeedStep {
    /// Send these messages.
    Messages(Vec<Message>),
    /// Run this range scan to load the next messages.
    Scan(RangeScan),
    /// Nothing to send for now.
    Idle,
}

/// Whether a conversation's messages are sent to other clusters. Messages that came from another cluster are
/// not forwarded.
pub(super) fn is_served(conversation: &Conversation) -> bool {
    matches!(conversation.kind(), Kind::Direct(..) | Kind::Group { .. } | Kind::Former { .. })
}

impl Feed {
    /// Creates a feed of the user's unread messages. Messages reported as [`arrived`](Self::arrived) before
    /// sending starts are skipped.
    pub(super) fn new(id: i64, user: UserId, state: &State) -> Self {
        let mut feed = Self {
            id,
            user,
            cursors: SortedMap::new(),
            behind: SortedSet::new(),
            in_flight: 0,
            in_flight_bytes: 0,
            scan: None,
        };
        for (conversation, _) in state.unread(user) {
            if state.conversation(conversation).is_some_and(is_served) {
                feed.behind.insert(conversation);
            }
        }
        feed
    }

    /// Records a new message in one of the user's conversations. Returns `true` if there may be something to
    /// send.
    pub(super) fn posted(&mut self, conversation: ConversationId, sequence: Sequence) -> bool {
        let known = self.cursors.get(&conversation).is_some_and(|cursor| cursor.sent >= sequence);
        if !known {
            self.behind.insert(conversation);
        }
        !known
    }

    /// Records that the other cluster has all messages up to `place`, whether it got them from this feed or
    /// from another server of this cluster. Returns `false` if the feed does not serve that conversation.
    pub(super) fn arrived(&mut self, place: Place, state: &State) -> bool {
        // Remove the messages from those in flight even if the user has since left the conversation.
        if let Some(cursor) = self.cursors.get_mut(&place.conversation) {
            while let Some((sequence, bytes)) = cursor.unconfirmed.front()
                && *sequence <= place.sequence
            {
                self.in_flight -= 1;
                self.in_flight_bytes -= bytes;
                cursor.unconfirmed.pop_front();
            }
        }
        let found = state.conversation(place.conversation).filter(|found| is_served(found));
        let (Some(found), Some(mark)) = (found, state.mark(self.user, place.conversation)) else {
            return false;
        };
        let cursor = self.cursors.entry(place.conversation);
        let cursor = cursor.or_insert_with(|| Cursor { sent: mark, unconfirmed: VecDeque::new() });
        // Clamp to the last applied message. Later ones are sent once this server has applied them.
        cursor.sent = cursor.sent.max(place.sequence.min(found.last()));
        true
    }

    /// The next messages to send. `token` is for a range scan, if one is needed.
    pub(super) fn pump(&mut self, token: u64, state: &State) -> FeedStep {
        while self.scan.is_none()
            && let Some(conversation) = self.behind.first().copied()
        {
            let room = super::IN_FLIGHT_MAX.saturating_sub(self.in_flight);
            let room_bytes = super::IN_FLIGHT_BYTES_MAX.saturating_sub(self.in_flight_bytes);
            if room == 0 || room_bytes == 0 {
                break;
            }
            // Start no earlier than the user's read mark, which may have advanced if the user reads in this
            // cluster.
            let Some(mark) = state.mark(self.user, conversation) else {
                self.behind.remove(&conversation);
                continue;
            };
            let cursor = self.cursors.entry(conversation);
            let cursor = cursor.or_insert_with(|| Cursor { sent: mark, unconfirmed: VecDeque::new() });
            cursor.sent = cursor.sent.max(mark);
            let wanted = ReadRequest {
                from: Sequence(cursor.sent.0 + 1),
                messages_max: room.min(READ_MAX),
                bytes_max: room_bytes.min(READ_BYTES_MAX),
                ..ReadRequest::all(self.user, conversation)
            };
            match state.read(token, &wanted) {
                ReadResult::Look { look, wanted } => {
                    self.scan = Some((token, wanted));
                    return FeedStep::Scan(look);
                }
                ReadResult::Messages(messages) => {
                    let messages = self.advance(&wanted, messages, state);
                    if !messages.is_empty() {
                        return FeedStep::Messages(messages);
                    }
                }
            }
        }
        FeedStep::Idle
    }

    /// Whether a range scan is outstanding.
    pub(super) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// Returns the messages in a range scan's result, or `None` if this feed did not request the scan.
    pub(super) fn on_rows(&mut self, result: &RangeRows, state: &State) -> Option<Vec<Message>> {
        let (_, wanted) = self.scan.take_if(|(token, _)| *token == result.token)?;
        let messages = state.finish_read(&wanted, &result.rows);
        Some(self.advance(&wanted, messages, state))
    }

    /// Advances the cursor past the messages in `read`, and returns those that have to be sent.
    fn advance(&mut self, wanted: &ReadRequest, read: Messages, state: &State) -> Vec<Message> {
        let conversation = wanted.conversation;
        let found = state.conversation(conversation).filter(|found| is_served(found));
        let (Some(found), Some(cursor)) = (found, self.cursors.get_mut(&conversation)) else {
            self.behind.remove(&conversation);
            return Vec::new();
        };
        let upto = match read.next {
            Some(next) => Sequence(next.0.saturating_sub(1)),
            None => wanted.upto.min(found.last()),
        };
        cursor.sent = cursor.sent.max(upto);
        // Compare with the current last message, because more may have been posted during the range scan.
        if cursor.sent >= found.last() {
            self.behind.remove(&conversation);
        }
        let mut messages = Vec::with_capacity(read.messages.len());
        for stored in read.messages {
            let Some(message) = message_of(conversation, found, &stored, self.user, state) else { continue };
            let bytes = stored.payload.len() + MESSAGE_BYTES;
            self.in_flight += 1;
            self.in_flight_bytes += bytes;
            cursor.unconfirmed.push_back((stored.sequence, bytes));
            messages.push(message);
        }
        messages
    }
}

/// Converts a message to its wire form. Returns `None` for the user's own messages, which are not sent.
fn message_of(
    conversation: ConversationId,
    found: &Conversation,
    stored: &Stored,
    user: UserId,
    state: &State,
) -> Option<Message> {
    if stored.sender == user {
        return None;
    }
    let (kind, receiver) = match found.kind() {
        Kind::Group { name, .. } => (message::Type::Group, name.to_string()),
        _ => (message::Type::Single, state.user(user)?.name.to_string()),
    };
    Some(Message {
        r#type: kind.into(),
        sender_id: stored.sender_name.to_string(),
        payload: String::from_utf8_lossy(&stored.payload).into_owned(),
        receiver_id: receiver,
        timestamp: stored.timestamp.clone(),
        status: Some(message::Status::Active.into()),
        action: message::Action::Post.into(),
        number: None,
        position: Some(Position { conversation: conversation.0, sequence: stored.sequence.0 }),
        time_ms: i64::try_from(stored.time_ms).ok(),
        cluster: None,
        origin: None,
    })
}

/// The limits on the messages in one frame, by count and by bytes.
const READ_MAX: usize = 256;
const READ_BYTES_MAX: usize = 256 * 1024;
/// The approximate size of a message without its payload.
const MESSAGE_BYTES: usize = 100;
