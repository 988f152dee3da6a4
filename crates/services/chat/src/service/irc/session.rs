//! The gateway's state for one IRC or web client.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol. A message's
//! *place* is its conversation and its sequence number in that conversation.

use std::collections::BTreeMap;
use std::sync::Arc;

use ovid_agent::Secret;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_irc::{Event, Kind};

use super::super::{ConversationId, Place, ReadRequest, Sequence, State, UserId};
use super::export::Export;
use crate::proto::{ErrorCode, Message, MessagesResponse, Route, route};

#[derive(Debug, Default)]
pub(super) struct Session {
    /// The user, once logged in.
    pub(super) user: Option<(UserId, Arc<str>)>,
    /// The log-in token, with which the user can log in again without a password.
    pub(super) token: Option<Secret>,
    /// Whether the client has been sent the IRC welcome. Until then it gets no messages.
    pub(super) is_greeted: bool,
    /// The groups that the greeting has yet to join, last first.
    pub(super) unshown: Vec<ConversationId>,
    /// The `Route`s that arrived before the welcome was sent.
    pub(super) held: Vec<Route>,
    /// The pending request and its id.
    pub(super) pending: Option<(i64, Pending)>,
    ids: i64,
    /// Groups that the client does not show.
    pub(super) hidden: SortedSet<ConversationId>,
    /// The last message sent to the client in each conversation. The client has all earlier ones.
    sent: BTreeMap<ConversationId, Sequence>,
    /// For each conversation: the last message from another user that was sent to the client, and the last
    /// message that the client confirmed.
    others: SortedMap<ConversationId, (Sequence, Sequence)>,
    /// Message numbering, for web clients only.
    pub(super) numbers: Option<Numbers>,
    /// The client's own messages that were accepted before the earlier messages of their conversation had
    /// been sent to the client.
    own: SortedSet<(ConversationId, Sequence)>,
    /// The conversations whose other user the client knows to be deleted.
    pub(super) known_former: SortedSet<ConversationId>,
    /// The push of a message that the client was still waiting to have accepted. The response to a
    /// retransmission does not say where the message is.
    pub(super) echo: Option<Message>,
    /// Where the latest search has stopped, if it may have more matches.
    pub(super) search_cursor: Option<String>,
    pub(super) export: Option<Export>,
}

/// What to do when the response to a request arrives.
#[derive(Debug)]
pub(super) enum Pending {
    /// A log-in by SASL.
    LogIn,
    /// A new account.
    Register,
    /// A log-in by `PASS`, after which the client is sent the welcome.
    Enter,
    /// A web client's log-in with the token in its cookie.
    Resume,
    /// A registration by `PASS`. If the user already exists, the name and password are used to log in.
    EnterNew {
        name: String,
        password: Secret,
    },
    ChangePassword,
    LogOut,
    /// A read for the next part of an export.
    Export,
    Say {
        to: Arc<str>,
        is_channel: bool,
        kind: Kind,
        text: String,
        /// The message, if it has a number or an idempotency key and can therefore be retransmitted.
        retry: Option<Box<Retry>>,
        since: Time,
    },
    /// A new group, which the client joins.
    Create {
        channel: String,
    },
    /// A group membership change. On success, the client gets `answer`.
    Change {
        nick: String,
        channel: String,
        answer: Option<Event>,
    },
    Search,
    History {
        target: String,
        items: Vec<Event>,
        limit: usize,
        then: Option<ReadRequest>,
    },
}

/// Numbers a web client's messages, so that the chat can deduplicate them.
#[derive(Debug)]
pub(super) struct Numbers {
    next: u64,
    /// The last numbered message, if its outcome is unknown.
    in_doubt: Option<Message>,
}

/// A message that the chat accepts only once.
#[derive(Debug)]
pub(super) struct Retry {
    message: Message,
    /// The number of responses so far.
    pub(super) tries: u32,
    /// Whether the outcome of an attempt is unknown.
    pub(super) is_in_doubt: bool,
}

impl Retry {
    pub(super) fn of(message: &Message) -> Box<Self> {
        Box::new(Self { message: message.clone(), tries: 0, is_in_doubt: false })
    }
}

/// How many times a message is retransmitted before its sender is told that the outcome is unknown.
const TRIES_MAX: u32 = 4;

impl Numbers {
    pub(super) fn new() -> Self {
        Self { next: 1, in_doubt: None }
    }

    /// Assigns a number to a message. While the outcome of an earlier message is unknown, a retry of that
    /// message keeps its number, and all other messages are sent unnumbered.
    pub(super) fn number(&self, message: &mut Message) -> Option<Box<Retry>> {
        message.number = match &self.in_doubt {
            None => Some(self.next),
            Some(in_doubt) => {
                in_doubt.number.filter(|_| Message { number: None, ..in_doubt.clone() } == *message)
            }
        };
        message.number.map(|_| Retry::of(message))
    }

    /// Handles the response to a message. Returns the message if it must be retransmitted, possibly with a
    /// different number.
    pub(super) fn answered(
        &mut self,
        retry: &mut Retry,
        error: Option<ErrorCode>,
        expected: Option<u64>,
    ) -> Option<Message> {
        retry.tries += 1;
        let may_repeat = retry.tries <= TRIES_MAX;
        let Some(number) = retry.message.number else {
            return (may_repeat && error == Some(ErrorCode::Unknown)).then(|| retry.message.clone());
        };
        let again = match (error, expected) {
            (Some(ErrorCode::Unknown), _) => Some(number),
            // An earlier message was rejected without consuming its number.
            (Some(ErrorCode::OutOfOrder), Some(expected)) => Some(expected),
            (Some(ErrorCode::ClientForgotten), _) if self.in_doubt.is_none() => Some(1),
            _ => None,
        };
        if let Some(number) = again.filter(|_| may_repeat) {
            retry.message.number = Some(number);
            return Some(retry.message.clone());
        }
        self.next = number + 1;
        self.in_doubt = (error == Some(ErrorCode::Unknown)).then(|| retry.message.clone());
        None
    }
}

impl Session {
    /// Allocates the next request id.
    pub(super) fn next_id(&mut self) -> i64 {
        self.ids += 1;
        self.ids
    }

    /// Allocates the id of a request whose response the client waits for.
    pub(super) fn expect(&mut self, pending: Pending) -> i64 {
        let id = self.next_id();
        self.pending = Some((id, pending));
        id
    }

    /// Resets the session for a newly logged-in user. The server will push the messages after the user's read
    /// marks.
    pub(super) fn log_in(&mut self, state: &State, user: UserId, name: Arc<str>) {
        let marks = state.conversations_of(user).filter_map(|id| Some((id, state.mark(user, id)?)));
        self.sent = marks.collect();
        let is_former = |id: &_| {
            state.conversation(*id).is_some_and(|it| matches!(it.kind(), super::super::Kind::Former { .. }))
        };
        self.known_former = state.conversations_of(user).filter(is_former).collect();
        self.own.clear();
        self.others.clear();
        self.user = Some((user, name));
    }

    /// Notes that the user has joined a group, and is to be sent only the messages after `since`.
    pub(super) fn joined(&mut self, conversation: ConversationId, since: Sequence) {
        self.sent.entry(conversation).or_insert(since);
    }

    /// Keeps a pushed message if it is the one whose outcome the client does not know yet.
    pub(super) fn note_echo(&mut self, pushed: &Message) {
        let pending = match &self.pending {
            Some((_, Pending::Say { retry: Some(retry), .. })) => Some(&retry.message),
            _ => None,
        };
        let mut unknown = pending.into_iter().chain(self.numbers.iter().flat_map(|it| &it.in_doubt));
        if unknown.any(|sent| sent.payload == pushed.payload && sent.receiver_id == pushed.receiver_id)
            && self.user.as_ref().is_some_and(|(_, own)| **own == pushed.sender_id)
        {
            self.echo = Some(pushed.clone());
        }
    }

    /// Records a pushed message. Returns `true` if the client does not have it yet.
    pub(super) fn receives(&mut self, Place { conversation, sequence }: Place) -> bool {
        if self.hidden.contains(&conversation)
            || self.sent.get(&conversation).is_some_and(|sent| sequence <= *sent)
        {
            return false;
        }
        self.sent.insert(conversation, sequence);
        let is_own = self.own.remove(&(conversation, sequence));
        // Entries before this message are no longer needed.
        let range = (conversation, Sequence(0))..(conversation, sequence);
        let old: Vec<_> = self.own.range(range).copied().collect();
        for place in old {
            self.own.remove(&place);
        }
        if !is_own {
            self.others.entry(conversation).or_default().0 = sequence;
        }
        !is_own
    }

    /// Notes that the client has confirmed a message. Returns the place up to which the client has all
    /// messages. That is later than `place` if the only messages after `place` are the client's own.
    pub(super) fn confirmed(&mut self, place: Place) -> Place {
        let (last, confirmed) = self.others.entry(place.conversation).or_default();
        *confirmed = place.sequence.max(*confirmed);
        let sent = self.sent.get(&place.conversation).copied().unwrap_or_default();
        if *last <= *confirmed { Place { sequence: sent.max(place.sequence), ..place } } else { place }
    }

    /// Whether the client has confirmed everything that precedes its own message at this place.
    pub(super) fn has_all_upto(&self, Place { conversation, sequence }: Place) -> bool {
        let is_confirmed = self.others.get(&conversation).is_none_or(|(last, confirmed)| last <= confirmed);
        is_confirmed && self.sent.get(&conversation) == Some(&sequence)
    }

    /// Removes from `routes` the pushed messages that precede the client's own accepted message in its
    /// conversation, and returns them so that they can be delivered first. The server sends responses before
    /// pushes, so the echo of the client's message would otherwise overtake them. If the response has no
    /// place, all pushed messages are returned, since one of them may be the client's own.
    pub(super) fn take_earlier(&self, routes: &mut [Route]) -> Option<Route> {
        let Some((id, Pending::Say { .. })) = &self.pending else { return None };
        let own =
            routes.iter().find(|route| route.id == *id)?.posted.as_ref().and_then(|posted| posted.position);
        let mut messages = Vec::new();
        for route in routes.iter_mut().filter(|route| route.id == 0) {
            if let Some(route::Payload::MessagesResponse(response)) = &mut route.payload {
                messages.extend(response.messages.extract_if(.., |message| {
                    let Some(own) = own else { return true };
                    message
                        .position
                        .is_some_and(|at| at.conversation == own.conversation && at.sequence < own.sequence)
                }));
            }
        }
        let payload =
            Some(route::Payload::MessagesResponse(MessagesResponse { messages, ..Default::default() }));
        Some(Route { path: route::Path::MessagesResponse.into(), payload, ..Route::default() })
    }

    /// Records that the client's own message was accepted.
    pub(super) fn posted(&mut self, Place { conversation, sequence }: Place) {
        // If the conversation is not tracked yet, start it at 0 rather than at this message, because the
        // response may have overtaken older messages from others.
        let sent = self.sent.entry(conversation).or_default();
        if sequence.0 == sent.0 + 1 {
            *sent = sequence;
        } else if sequence > *sent && self.own.len() < OWN_MAX {
            self.own.insert((conversation, sequence));
        }
    }
}

/// How many of the client's own messages are remembered while older ones from others are in flight. Beyond
/// this limit, the client may be sent some of its own messages again.
const OWN_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn place(sequence: u64) -> Place {
        Place { conversation: ConversationId(1), sequence: Sequence(sequence) }
    }

    #[test]
    fn a_client_gets_each_message_once_and_no_echo_of_its_own() {
        let mut session = Session::default();
        assert!(session.receives(place(3)) && !session.receives(place(3)) && !session.receives(place(2)));
        session.posted(place(4));
        assert!(!session.receives(place(4)), "its own message is the next one");
        let mut new = Session::default();
        new.posted(place(2));
        assert!(
            new.receives(place(1)) && !new.receives(place(2)),
            "the answer may overtake an older message"
        );
        session.posted(place(7));
        assert!(
            session.receives(place(5)) && session.receives(place(6)),
            "other users' messages precede its own"
        );
        assert!(!session.receives(place(7)) && session.receives(place(8)));
        assert!(session.own.is_empty());
    }

    #[test]
    fn a_message_in_doubt_keeps_its_number() {
        let message = |text: &str| Message { payload: text.to_owned(), ..Message::default() };
        let mut numbers = Numbers::new();
        let mut post = |text: &str, answers: &[(Option<ErrorCode>, Option<u64>)]| {
            let mut message = message(text);
            let Some(mut numbered) = numbers.number(&mut message) else { return vec![None] };
            let mut sent = vec![message.number];
            for (error, expected) in answers {
                let again = numbers.answered(&mut numbered, *error, *expected);
                sent.extend(again.map(|message| message.number));
            }
            sent
        };
        let unknown = (Some(ErrorCode::Unknown), None);
        assert_eq!(post("a", &[(None, None)]), [Some(1)]);
        assert_eq!(post("b", &[unknown, (None, None)]), [Some(2), Some(2)]);
        assert_eq!(post("c", &[unknown; 5]), [Some(3); 5]);
        assert_eq!(post("d", &[(None, None)]), [None], "it must not take the number of the message in doubt");
        assert_eq!(post("c", &[(None, None)]), [Some(3)]);
        assert_eq!(post("e", &[(Some(ErrorCode::Busy), None)]), [Some(4)]);
        assert_eq!(post("f", &[(Some(ErrorCode::OutOfOrder), Some(4)), (None, None)]), [Some(5), Some(4)]);
        assert_eq!(post("g", &[(Some(ErrorCode::ClientForgotten), None), (None, None)]), [Some(5), Some(1)]);
        assert_eq!(post("h", &[(None, None)]), [Some(2)]);
    }

    #[test]
    fn own_messages_after_the_last_confirmed_one_are_read_as_well() {
        let mut session = Session::default();
        session.receives(place(1));
        session.posted(place(2));
        assert!(!session.has_all_upto(place(2)));
        assert_eq!(session.confirmed(place(1)), place(2));
        session.posted(place(3));
        assert!(session.has_all_upto(place(3)));
        session.receives(place(4));
        session.receives(place(5));
        assert_eq!(session.confirmed(place(4)), place(4));
    }

    #[test]
    fn messages_of_a_hidden_group_are_delivered_once_it_is_shown() {
        let mut session = Session::default();
        session.hidden.insert(ConversationId(1));
        assert!(!session.receives(place(1)));
        session.hidden.clear();
        assert!(session.receives(place(1)));
    }
}
