//! What the interface knows about one client of IRC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovid_agent::Secret;
use ovid_irc::{Event, Kind};

use super::super::{ConversationId, Place, ReadRequest, Sequence, State, UserId};
use crate::proto::{ErrorCode, Message, MessagesResponse, Route, route};

#[derive(Debug, Default)]
pub(super) struct Session {
    /// The user, once logged in.
    pub(super) user: Option<(UserId, Arc<str>)>,
    /// Whether the client has been greeted. Until then it gets no messages.
    pub(super) is_in: bool,
    /// What has arrived before.
    pub(super) held: Vec<Route>,
    /// The request that is under way, and its number.
    pub(super) pending: Option<(i64, Pending)>,
    ids: i64,
    /// Groups that the client does not show.
    pub(super) hidden: BTreeSet<ConversationId>,
    /// The last message of each conversation that the client was sent. It has all before that one.
    sent: BTreeMap<ConversationId, Sequence>,
    /// The last message of each conversation that was sent to the client, and the last that it has confirmed.
    others: BTreeMap<ConversationId, (Sequence, Sequence)>,
    /// Only of a page.
    pub(super) numbers: Option<Numbers>,
    /// Messages from this client that lie behind others which it has not been sent yet.
    own: BTreeSet<(ConversationId, Sequence)>,
}

/// What follows when a request is answered.
#[derive(Debug)]
pub(super) enum Pending {
    /// A log-in by SASL.
    LogIn,
    /// A new account.
    Register,
    /// A log-in by `PASS`. The client enters afterwards.
    Enter,
    /// The same for a user who may be new. If not, the name and the password are those of a log-in.
    EnterNew {
        name: String,
        password: Secret,
    },
    Say {
        to: Arc<str>,
        is_channel: bool,
        kind: Kind,
        text: String,
        /// The message, if it has a number and can be sent again.
        numbered: Option<Box<Numbered>>,
    },
    /// A new group, which the client joins.
    Create {
        channel: String,
    },
    /// A change of a group. If it succeeds, the client gets this answer.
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

/// The numbers of the messages that a page posts, by which the chat accepts each once.
#[derive(Debug)]
pub(super) struct Numbers {
    next: u64,
    /// A message of which it is not known whether it was accepted.
    unsure: Option<Message>,
}

/// A message with a number.
#[derive(Debug)]
pub(super) struct Numbered {
    message: Message,
    tries: u32,
}

/// How often a message is sent again before its sender learns that nobody knows what has become of it.
const TRIES_MAX: u32 = 4;

impl Numbers {
    pub(super) fn new() -> Self {
        Self { next: 1, unsure: None }
    }

    /// Gives a message its number. A message that is repeated keeps the one it had. While the last number is in doubt, others have none.
    pub(super) fn number(&self, message: &mut Message) -> Option<Box<Numbered>> {
        message.number = match &self.unsure {
            None => Some(self.next),
            Some(unsure) => unsure.number.filter(|_| Message { number: None, ..unsure.clone() } == *message),
        };
        message.number.map(|_| Box::new(Numbered { message: message.clone(), tries: 0 }))
    }

    /// A message was answered, perhaps by an error. Returns it if it has to be sent again, perhaps with another number.
    pub(super) fn answered(
        &mut self,
        numbered: &mut Numbered,
        error: Option<ErrorCode>,
        expected: Option<u64>,
    ) -> Option<Message> {
        let number = numbered.message.number.unwrap_or_default();
        numbered.tries += 1;
        let may_repeat = numbered.tries <= TRIES_MAX;
        let again = match (error, expected) {
            (Some(ErrorCode::Unknown), _) => Some(number),
            // An earlier message was refused without using up its number.
            (Some(ErrorCode::OutOfOrder), Some(expected)) => Some(expected),
            (Some(ErrorCode::ClientForgotten), _) if self.unsure.is_none() => Some(1),
            _ => None,
        };
        if let Some(number) = again.filter(|_| may_repeat) {
            numbered.message.number = Some(number);
            return Some(numbered.message.clone());
        }
        self.next = number + 1;
        self.unsure = (error == Some(ErrorCode::Unknown)).then(|| numbered.message.clone());
        None
    }
}

impl Session {
    /// The number of the next request.
    pub(super) fn next_id(&mut self) -> i64 {
        self.ids += 1;
        self.ids
    }

    /// A user has logged in. The server sends what the user has not read.
    pub(super) fn log_in(&mut self, state: &State, user: UserId, name: Arc<str>) {
        let marks = state.conversations_of(user).filter_map(|id| Some((id, state.mark(user, id)?)));
        self.sent = marks.collect();
        self.own.clear();
        self.others.clear();
        self.user = Some((user, name));
    }

    /// The user has become a member of a group, in which messages up to this one are not for them.
    pub(super) fn joined(&mut self, conversation: ConversationId, since: Sequence) {
        self.sent.entry(conversation).or_insert(since);
    }

    /// A message has arrived for the client. True if the client has not had it.
    pub(super) fn receives(&mut self, Place { conversation, sequence }: Place) -> bool {
        if self.hidden.contains(&conversation)
            || self.sent.get(&conversation).is_some_and(|sent| sequence <= *sent)
        {
            return false;
        }
        self.sent.insert(conversation, sequence);
        let is_own = self.own.remove(&(conversation, sequence));
        // Those that lie behind it now are not needed any more.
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

    /// The client has confirmed a message. Returns up to where it has all messages: its own ones follow by themselves.
    pub(super) fn confirmed(&mut self, place: Place) -> Place {
        let (last, confirmed) = self.others.entry(place.conversation).or_default();
        *confirmed = place.sequence.max(*confirmed);
        let sent = self.sent.get(&place.conversation).copied().unwrap_or_default();
        if *last <= *confirmed { Place { sequence: sent.max(place.sequence), ..place } } else { place }
    }

    /// Whether the client has all messages up to this one, which it has written.
    pub(super) fn has_all_upto(&self, Place { conversation, sequence }: Place) -> bool {
        let is_confirmed = self.others.get(&conversation).is_none_or(|(last, confirmed)| last <= confirmed);
        is_confirmed && self.sent.get(&conversation) == Some(&sequence)
    }

    /// The chat answers first and sends messages afterwards. If the answer is about a message of the client, this takes
    /// the messages of others that come before it in the same conversation.
    pub(super) fn take_earlier(&self, routes: &mut [Route]) -> Option<Route> {
        let Some((id, Pending::Say { .. })) = &self.pending else { return None };
        let own = routes.iter().find(|route| route.id == *id)?.posted.as_ref()?.position?;
        let mut messages = Vec::new();
        for route in routes.iter_mut().filter(|route| route.id == 0) {
            if let Some(route::Payload::MessagesResponse(response)) = &mut route.payload {
                messages.extend(response.messages.extract_if(.., |message| {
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

    /// A message of the client was accepted.
    pub(super) fn posted(&mut self, Place { conversation, sequence }: Place) {
        // The answer may come before older messages of others. So a new conversation counts from its beginning.
        let sent = self.sent.entry(conversation).or_default();
        if sequence.0 == sent.0 + 1 {
            *sent = sequence;
        } else if sequence > *sent && self.own.len() < OWN_MAX {
            self.own.insert((conversation, sequence));
        }
    }
}

/// How many own messages are remembered while older ones of others are on their way. Beyond it, some come back.
const OWN_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn place(sequence: u64) -> Place {
        Place { conversation: ConversationId(1), sequence: Sequence(sequence) }
    }

    #[test]
    fn a_client_gets_each_message_once_and_its_own_ones_not_again() {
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
            "messages of others lie before its own"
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
        assert_eq!(post("d", &[(None, None)]), [None], "it must not take the number of the other one");
        assert_eq!(post("c", &[(None, None)]), [Some(3)]);
        assert_eq!(post("e", &[(Some(ErrorCode::Busy), None)]), [Some(4)]);
        assert_eq!(post("f", &[(Some(ErrorCode::OutOfOrder), Some(4)), (None, None)]), [Some(5), Some(4)]);
        assert_eq!(post("g", &[(Some(ErrorCode::ClientForgotten), None), (None, None)]), [Some(5), Some(1)]);
        assert_eq!(post("h", &[(None, None)]), [Some(2)]);
    }

    #[test]
    fn own_messages_behind_the_last_confirmed_one_are_read_as_well() {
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
    fn what_a_hidden_group_receives_can_still_be_sent() {
        let mut session = Session::default();
        session.hidden.insert(ConversationId(1));
        assert!(!session.receives(place(1)));
        session.hidden.clear();
        assert!(session.receives(place(1)));
    }
}
