//! Records what the chat's users sent and received, and checks that history.
//!
//! A request is recorded before it is sent, and an event is recorded after it is received, so the recorded
//! order is consistent with real time. Most properties are checked immediately. Lost messages
//! ([`History::missing`]) can only be detected at the end, when all servers are running and all users have
//! had time to fetch their messages.
//!
//! **Properties.** A message's *place* is its conversation and its sequence number in that conversation. A
//! *read mark* identifies the last message that a user has read in a conversation.
//! - An accepted message reaches all its recipients. Once a client has received a message of a conversation,
//!   it receives all later ones.
//! - A message has exactly one place in the cluster where it was sent. In the other cluster, it has a
//!   separate place for each user who fetches it. A client receives the messages of a conversation once each,
//!   in sequence order.
//! - A client's messages arrive in the order in which it sent them.
//! - A message arrives unchanged, under its sender's name, and only at its recipients.
//! - A rejected message never arrives. A message is rejected if and only if it should be.
//! - Within one connection, a user's read mark never decreases. It never passes the last message that the
//!   user has received.
//! - Every registered user can log in, and servers never forget a client instance.

mod findings;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::findings::{Counts, Findings, Silence};

use ovid_agent::sorted::SortedMap;

use super::plan::{Plan, TAGS, To, bit};
use crate::proto::{ErrorCode, Message, message};
use crate::service::{ConversationId, Place, Sequence};

/// Identifies a message by its sender's index and its index among that sender's messages.
pub(crate) type MessageId = (usize, usize);
/// Identifies a client instance, which lasts until the client loses its state.
pub(crate) type InstanceId = usize;

/// The history of all users.
#[derive(Debug)]
pub(crate) struct History {
    plan: Arc<Plan>,
    /// The messages of each sender.
    sent: Vec<Vec<SentMessage>>,
    instances: Vec<ClientInstance>,
    /// The message at each place, by cluster.
    placed: [SortedMap<Place, MessageId>; 2],
    /// The highest read mark reported to other users, by cluster, conversation and reader.
    read: SortedMap<(usize, ConversationId, usize), Sequence>,
    /// The time at which each cluster last accepted a message.
    accepted_at: [Option<Duration>; 2],
    counts: Counts,
    /// Response latencies, in seconds.
    answers: Vec<f64>,
    /// The times that clients took to reconnect, in seconds.
    absences: Vec<f64>,
    silence: Silence,
    violations: Vec<String>,
}

#[derive(Debug)]
struct SentMessage {
    instance: InstanceId,
    cluster: usize,
    to: To,
    bytes: usize,
    at: Duration,
    outcome: Outcome,
    /// The message's places: one in its own cluster (keyed by `None`), and one for each user who fetched it
    /// into the other cluster (keyed by that user).
    places: Vec<(Option<usize>, Place)>,
    /// A bit set of the users who have received the message.
    received: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Open,
    Accepted,
    Refused,
    /// The client crashed before it received a response.
    Unknown,
}

#[derive(Debug)]
struct ClientInstance {
    user: usize,
    cluster: usize,
    has_ended: bool,
    /// The time at which the client lost its connection, if it is currently disconnected.
    disconnected_at: Option<Duration>,
    /// The time at which the user last logged out.
    left_at: Duration,
    received: SortedMap<ConversationId, ReceivedMessages>,
    /// The read marks of other users, as received on the current connection.
    read_marks: SortedMap<(String, ConversationId), Sequence>,
}

/// The messages of one conversation that a client instance has received.
#[derive(Debug, Default)]
struct ReceivedMessages {
    /// The messages with their sequence numbers, in ascending order.
    messages: Vec<(Sequence, MessageId)>,
    /// The last message received from each sending client instance.
    last: SortedMap<InstanceId, usize>,
    /// The user's own read mark, as reported by the servers.
    read: Sequence,
}

impl History {
    pub(crate) fn new(plan: Arc<Plan>) -> Self {
        Self {
            sent: plan.users.iter().map(|_| Vec::new()).collect(),
            plan,
            instances: Vec::new(),
            placed: [SortedMap::new(), SortedMap::new()],
            read: SortedMap::new(),
            accepted_at: [None; 2],
            counts: Counts::default(),
            answers: Vec::new(),
            absences: Vec::new(),
            silence: Silence::default(),
            violations: Vec::new(),
        }
    }

    /// Records that a user started a new client instance, and returns its id.
    pub(crate) fn start_client(&mut self, user: usize, cluster: usize) -> InstanceId {
        let (received, read_marks) = (SortedMap::new(), SortedMap::new());
        let (disconnected_at, left_at) = (None, Duration::ZERO);
        self.instances.push(ClientInstance {
            user,
            cluster,
            has_ended: false,
            disconnected_at,
            left_at,
            received,
            read_marks,
        });
        self.instances.len() - 1
    }

    /// Records a client crash. The outcome of the client's in-flight messages stays unknown.
    pub(crate) fn crash_client(&mut self, instance: InstanceId) {
        self.instances[instance].has_ended = true;
        self.counts.crashes += 1;
        let user = self.instances[instance].user;
        // The user's messages may come from several client instances, but only this instance has crashed.
        for sent in self.sent[user].iter_mut().rev().take(OPEN_MAX) {
            if sent.instance == instance && sent.outcome == Outcome::Open {
                sent.outcome = Outcome::Unknown;
                self.counts.unknown += 1;
            }
        }
    }

    /// Records a send, and returns the id and text of the new message.
    pub(crate) fn send(
        &mut self,
        at: Duration,
        instance: InstanceId,
        to: To,
        bytes: usize,
    ) -> (MessageId, String) {
        let ClientInstance { user, cluster, .. } = self.instances[instance];
        let id = (user, self.sent[user].len());
        let text = text(id, bytes);
        let (outcome, places) = (Outcome::Open, Vec::new());
        self.sent[user].push(SentMessage {
            instance,
            cluster,
            to,
            bytes: text.len(),
            at,
            outcome,
            places,
            received: 0,
        });
        self.accepted_at[cluster].get_or_insert(at);
        self.counts.sent += 1;
        (id, text)
    }

    /// Records that a server accepted a message. `place` is `None` if the server did not report it.
    pub(crate) fn accepted(&mut self, at: Duration, id: MessageId, place: Option<Place>) {
        let SentMessage { cluster, .. } = *self.message(id);
        if let Some(last) = self.accepted_at[cluster].replace(at) {
            let lasts = at.saturating_sub(last);
            if lasts > self.silence.lasts {
                self.silence = Silence { cluster, from: last, lasts };
            }
        }
        if self.record_answer(at, id, Outcome::Accepted) {
            self.counts.accepted += 1;
        }
        if let Some(code) = self.refusal(id) {
            self.add_message_violation(
                id,
                &format!("was accepted but should have been refused ({})", code.as_str_name()),
            );
        }
        if let Some(place) = place {
            self.check_place(id, cluster, None, place);
        }
    }

    /// Records that a server rejected a message.
    pub(crate) fn refused(&mut self, at: Duration, id: MessageId, code: ErrorCode, why: &str) {
        if self.record_answer(at, id, Outcome::Refused) {
            self.counts.refused += 1;
        }
        let SentMessage { cluster, to, .. } = *self.message(id);
        let is_out_of_reach = code == ErrorCode::NotFound && self.plan.is_elsewhere(cluster, to);
        if self.refusal(id) != Some(code) && !is_out_of_reach {
            self.add_message_violation(id, &format!("was refused: {} ({why})", code.as_str_name()));
        } else if self.message(id).received != 0 {
            self.add_message_violation(id, "was refused after it had been delivered");
        }
    }

    /// Records that a client logged in to a server.
    pub(crate) fn logged_in(&mut self, at: Duration, instance: InstanceId) {
        self.counts.log_ins += 1;
        let instance = &mut self.instances[instance];
        instance.read_marks.clear();
        if let Some(since) = instance.disconnected_at.take() {
            self.absences.push(at.saturating_sub(since).as_secs_f64());
        }
    }

    /// Records that a client lost its connection.
    pub(crate) fn disconnected(&mut self, at: Duration, instance: InstanceId) {
        self.instances[instance].disconnected_at = Some(at);
    }

    /// Records that a user logged out or moved to the other cluster. The time until their next login does not
    /// count as a reconnect time.
    pub(crate) fn left(&mut self, at: Duration, instance: InstanceId, moves: bool) {
        let left = &mut self.instances[instance];
        (left.disconnected_at, left.left_at) = (None, at);
        *(if moves { &mut self.counts.moves } else { &mut self.counts.leaves }) += 1;
    }

    /// Records that a client delivered a message to its user. The message must be later than every message
    /// that the client has already received in that conversation.
    pub(crate) fn received(&mut self, instance: InstanceId, place: Place, message: &Message) {
        let ClientInstance { user, cluster, .. } = self.instances[instance];
        let name = self.plan.users[user].name.clone();
        let Some(id) = id_of(&message.payload).filter(|id| self.exists(*id)) else {
            let begin: String = message.payload.chars().take(40).collect();
            return self.add_violation(format!("{name} received {begin:?}, which nobody sent"));
        };
        let SentMessage { cluster: of, bytes, outcome, received, instance: writer, .. } = *self.message(id);
        self.counts.received += 1;
        if message.payload != text(id, bytes) {
            self.add_message_violation(id, &format!("reached {name} with altered text"));
        }
        let tag = (of != cluster).then_some(TAGS[of]);
        if !self.has_right_names(id, message) || message.cluster.as_deref() != tag {
            let (from, to) = (&message.sender_id, &message.receiver_id);
            let what = format!("reached {name} as if from {from} to {to} in {:?}", message.cluster);
            self.add_message_violation(id, &what);
        }
        let is_for = self.plan.receivers(id.0, self.message(id).to) & bit(user) != 0;
        if !is_for && user != id.0 {
            self.add_message_violation(id, &format!("reached {name}, who is not a recipient"));
        }
        if outcome == Outcome::Refused {
            self.add_message_violation(id, &format!("was refused but reached {name}"));
        }
        self.check_place(id, cluster, (of != cluster).then_some(user), place);
        self.check_order(instance, place, id, writer);
        if is_for && received & bit(user) == 0 {
            self.sent[id.0][id.1].received |= bit(user);
            self.counts.first += 1;
            self.check_unread(id, user, place);
        }
    }

    /// Records that a client received the read mark of another user.
    pub(crate) fn received_read_mark(&mut self, instance: InstanceId, user: &str, upto: Place) {
        let read_marks =
            self.instances[instance].read_marks.entry((user.to_owned(), upto.conversation)).or_default();
        let before = std::mem::replace(read_marks, upto.sequence);
        let ClientInstance { user: reader, cluster, .. } = self.instances[instance];
        if before > upto.sequence {
            let reader = &self.plan.users[reader].name;
            self.add_violation(format!(
                "{reader} was told that {user} has read {} up to {}, and then up to {}",
                conversation(cluster, upto.conversation),
                before.0,
                upto.sequence.0
            ));
        }
        if let Some(user) = self.plan.users.iter().position(|other| other.name == user) {
            let read = self.read.entry((cluster, upto.conversation, user)).or_default();
            *read = upto.sequence.max(*read);
        }
    }

    /// Records the user's own read mark, as reported to a client.
    pub(crate) fn own_read_mark(&mut self, instance: InstanceId, upto: Place) {
        if let Some(received) = self.instances[instance].received.get_mut(&upto.conversation) {
            received.read = upto.sequence;
        }
    }

    /// Records that a user who was registered during the run has logged in again.
    pub(crate) fn guest_returned(&mut self) {
        self.counts.guests += 1;
    }

    /// Records a violation.
    pub(crate) fn add_violation(&mut self, what: String) {
        self.counts.violations += 1;
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(what);
        }
    }

    /// Records a response to a message, and returns whether it is the first response.
    fn record_answer(&mut self, at: Duration, id: MessageId, outcome: Outcome) -> bool {
        let sent = &mut self.sent[id.0][id.1];
        let is_open = sent.outcome == Outcome::Open;
        if is_open {
            sent.outcome = outcome;
            // Skip the latency sample if the user logged out in the meantime.
            if self.instances[sent.instance].left_at <= sent.at {
                self.answers.push(at.saturating_sub(sent.at).as_secs_f64());
            }
        } else {
            self.add_message_violation(id, &format!("was answered a second time, as {outcome:?}"));
        }
        is_open
    }

    /// Checks that a message has only one place. If `seen_by` is `None`, the check applies to the message's
    /// own cluster. Otherwise it applies to the copy that this user fetched into the other cluster.
    fn check_place(&mut self, id: MessageId, cluster: usize, seen_by: Option<usize>, place: Place) {
        let sent = &mut self.sent[id.0][id.1];
        match sent.places.iter().find(|(by, _)| *by == seen_by).map(|(_, known)| *known) {
            None => sent.places.push((seen_by, place)),
            Some(known) if known == place => return,
            Some(known) => {
                let (known, place) = (at(cluster, known), at(cluster, place));
                self.add_message_violation(id, &format!("appears at {known} and at {place}"));
            }
        }
        if let Some(other) = self.placed[cluster].insert(place, id).filter(|other| *other != id) {
            self.add_message_violation(
                id,
                &format!("appears at {}, as does {}", at(cluster, place), name(other)),
            );
        }
    }

    /// Checks that places ascend in a conversation, and that the messages of each client arrive in order.
    fn check_order(&mut self, instance: InstanceId, place: Place, id: MessageId, writer: InstanceId) {
        let ClientInstance { user, cluster, ref mut received, .. } = self.instances[instance];
        let received = received.entry(place.conversation).or_default();
        let before = received.messages.last().map(|(sequence, _)| *sequence);
        received.messages.push((place.sequence, id));
        let earlier = received.last.insert(writer, id.1).filter(|earlier| *earlier >= id.1);
        let reader = &self.plan.users[user].name;
        if let Some(before) = before.filter(|before| *before >= place.sequence) {
            let what = format!("reached {reader} at {} after position {}", at(cluster, place), before.0);
            self.add_message_violation(id, &what);
        } else if let Some(earlier) = earlier {
            let what = format!("reached {reader} at {} after {}", at(cluster, place), name((id.0, earlier)));
            self.add_message_violation(id, &what);
        }
    }

    /// Checks that a message is not already marked as read when the user first receives it. Skips users who
    /// log in to both clusters, because they may have read it in the other cluster.
    fn check_unread(&mut self, id: MessageId, user: usize, place: Place) {
        let plan = Arc::clone(&self.plan);
        let [cluster] = plan.users[user].clusters[..] else { return };
        let read = self.read.get(&(cluster, place.conversation, user)).copied().unwrap_or_default();
        if read >= place.sequence {
            self.add_message_violation(
                id,
                &format!("counted as read by {} before it arrived", plan.users[user].name),
            );
        }
    }

    fn has_right_names(&self, id: MessageId, message: &Message) -> bool {
        let to = self.message(id).to;
        let kind = if matches!(to, To::Group(_)) { message::Type::Group } else { message::Type::Single };
        message.sender_id == self.plan.users[id.0].name
            && message.receiver_id == self.plan.name(to)
            && message.r#type() == kind
    }

    fn refusal(&self, id: MessageId) -> Option<ErrorCode> {
        let SentMessage { cluster, to, bytes, .. } = *self.message(id);
        self.plan.refusal(id.0, cluster, to, bytes)
    }

    fn exists(&self, id: MessageId) -> bool {
        self.sent.get(id.0).is_some_and(|sent| id.1 < sent.len())
    }

    fn message(&self, id: MessageId) -> &SentMessage {
        &self.sent[id.0][id.1]
    }

    /// Records a violation that concerns a message.
    fn add_message_violation(&mut self, id: MessageId, what: &str) {
        let sent = self.message(id);
        let what = format!(
            "{} from {} to {} in {}, sent at {:.3} s, {what}",
            name(id),
            self.plan.users[id.0].name,
            self.plan.name(sent.to),
            TAGS[sent.cluster],
            sent.at.as_secs_f64()
        );
        self.add_violation(what);
    }
}

/// The text of a message: its id, padded with a letter that depends on its number.
fn text(id: MessageId, bytes: usize) -> String {
    let mut text = format!("{} ", name(id));
    let letter = char::from(b'a' + u8::try_from(id.1 % 26).unwrap_or_default());
    text.extend(std::iter::repeat_n(letter, bytes.saturating_sub(text.len())));
    text
}

fn name((user, number): MessageId) -> String {
    format!("message {}.{number}", user + 1)
}

/// The id of the message with this text.
fn id_of(text: &str) -> Option<MessageId> {
    let (user, number) = text.strip_prefix("message ")?.split_once(' ')?.0.split_once('.')?;
    Some((user.parse::<usize>().ok()?.checked_sub(1)?, number.parse().ok()?))
}

fn at(cluster: usize, place: Place) -> String {
    format!("{}, position {}", conversation(cluster, place.conversation), place.sequence.0)
}

fn conversation(cluster: usize, id: ConversationId) -> String {
    format!("conversation {} of {}", id.0, TAGS[cluster])
}

/// An upper bound on a user's in-flight messages.
const OPEN_MAX: usize = 4096;
/// The maximum number of violations that are kept as text. Further ones are only counted.
const VIOLATIONS_MAX: usize = 20;
