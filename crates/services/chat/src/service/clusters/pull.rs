//! The receiving side of a subscription: queues one user's messages from one other cluster.
//!
//! A message's *place* is its conversation and its sequence number there.

use std::collections::{BTreeMap, VecDeque};

use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use crate::proto::{Message, message};
use crate::service::{Command, ConversationId, Effect, Imported, Origin, Progress, Sequence, UserId};

/// A user's messages that were received from another cluster but are not committed yet, in order. Only one
/// batch is proposed at a time: if a later batch were committed first, the earlier one would be skipped as a
/// duplicate.
#[derive(Debug)]
pub(super) struct Pull {
    /// The subscription's id on the connection.
    pub(super) id: i64,
    queue: VecDeque<Imported>,
    queue_bytes: usize,
    batch: BatchState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchState {
    Nothing,
    /// A batch has been proposed to the replicated log. Holds the proposal's token and the number of messages
    /// in the batch, which are at the front of the queue.
    Proposed(u64, usize),
    /// The batch was not committed, or its outcome is unknown. It will be proposed again at this time.
    Retry(Time),
    /// The subscription has ended, and will be renewed at this time.
    Paused(Time),
}

/// A protocol violation by the other cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PullError {
    /// It sent more messages than the subscription's window allows.
    TooMany,
    /// A message has no place, or comes from a third cluster.
    Invalid,
}

impl Pull {
    /// An empty queue for the subscription `id`.
    pub(super) fn new(id: i64) -> Self {
        Self { id, queue: VecDeque::new(), queue_bytes: 0, batch: BatchState::Nothing }
    }

    /// Queues the messages that are not imported yet. `progress` looks up how far a conversation has been
    /// imported. If any messages were already imported, returns the import progress of their conversations.
    pub(super) fn take(
        &mut self,
        messages: Vec<Message>,
        progress: impl Fn(ConversationId) -> Progress,
    ) -> Result<SortedMap<ConversationId, Progress>, PullError> {
        let mut known = SortedMap::new();
        for message in messages {
            let imported = imported(message).ok_or(PullError::Invalid)?;
            let there = imported.place;
            let here = progress(there.conversation);
            if there.sequence <= here.upto {
                known.insert(there.conversation, here);
                continue;
            }
            if weight(&imported) > MESSAGE_BYTES_MAX {
                warn!(
                    "messenger: skipped a message of another cluster that is too long for the log place={there:?}"
                );
                continue;
            }
            self.queue_bytes += weight(&imported);
            self.queue.push_back(imported);
        }
        let full = self.queue.len() > QUEUE_MAX || self.queue_bytes > QUEUE_BYTES_MAX;
        if full { Err(PullError::TooMany) } else { Ok(known) }
    }

    /// The next batch to propose, if there are messages and no other batch is outstanding.
    pub(super) fn next(&mut self, now: Time, token: u64, from: &Origin, user: UserId) -> Option<Command> {
        let free = match self.batch {
            BatchState::Nothing => true,
            BatchState::Retry(at) => at <= now,
            BatchState::Proposed(..) | BatchState::Paused(_) => false,
        };
        if !free || self.queue.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let fits = |imported: &&Imported| {
            bytes += weight(imported);
            bytes <= BATCH_BYTES_MAX
        };
        let count = self.queue.iter().take(BATCH_MAX).take_while(fits).count().max(1);
        self.batch = BatchState::Proposed(token, count);
        let messages = self.queue.iter().take(count).cloned().collect();
        Some(Command::Import { from: from.clone(), user, messages })
    }

    /// Whether the outstanding batch has this token.
    pub(super) fn waits_for(&self, token: u64) -> bool {
        matches!(self.batch, BatchState::Proposed(waiting, _) if waiting == token)
    }

    /// Removes from the queue the messages that were imported when the batch was applied. Returns `true` if
    /// that was the whole batch; otherwise the rest stays queued.
    pub(super) fn committed(&mut self, effects: &[Effect]) -> bool {
        let BatchState::Proposed(_, count) = self.batch else { return false };
        self.batch = BatchState::Nothing;
        let upto = |effect: &Effect| match effect {
            Effect::Imported { conversation, progress } => Some((*conversation, progress.upto)),
            _ => None,
        };
        let upto: BTreeMap<ConversationId, Sequence> = effects.iter().filter_map(upto).collect();
        let is_in = |imported: &Imported| {
            upto.get(&imported.place.conversation).is_some_and(|upto| imported.place.sequence <= *upto)
        };
        let taken = self.queue.iter().take(count).take_while(|imported| is_in(imported)).count();
        for imported in self.queue.drain(..taken) {
            self.queue_bytes -= weight(&imported);
        }
        taken == count
    }

    /// Schedules the batch to be proposed again.
    pub(super) fn retry_at(&mut self, at: Time) {
        self.batch = BatchState::Retry(at);
    }

    /// Suspends the subscription until the given time, and discards the queue.
    pub(super) fn pause(&mut self, until: Time) {
        self.queue.clear();
        self.queue_bytes = 0;
        self.batch = BatchState::Paused(until);
    }

    /// Whether the subscription is suspended.
    pub(super) fn is_paused(&self) -> bool {
        matches!(self.batch, BatchState::Paused(_))
    }

    /// The time at which the batch must be proposed again, or at which the subscription must be renewed.
    pub(super) fn due(&self) -> Option<Time> {
        match self.batch {
            BatchState::Retry(at) | BatchState::Paused(at) => Some(at),
            BatchState::Nothing | BatchState::Proposed(..) => None,
        }
    }
}

fn imported(message: Message) -> Option<Imported> {
    let position = message.position.filter(|position| position.sequence > 0)?;
    if message.cluster.is_some() {
        return None;
    }
    let group = message.r#type == i32::from(message::Type::Group);
    Some(Imported {
        place: position.into(),
        sender: message.sender_id,
        group: group.then_some(message.receiver_id),
        time_ms: u64::try_from(message.time_ms.unwrap_or_default()).unwrap_or_default(),
        timestamp: message.timestamp,
        payload: message.payload.into(),
    })
}

/// The approximate size of a message in a record, in bytes.
fn weight(imported: &Imported) -> usize {
    let group = imported.group.as_ref().map_or(0, String::len);
    imported.payload.len() + imported.sender.len() + imported.timestamp.len() + group + 32
}

/// The limits on one batch, by count and by bytes. Both are far below the size limit of a record.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// Longer messages do not fit into a record.
const MESSAGE_BYTES_MAX: usize = 768 * 1024;
/// The limits on the queue, by count and by bytes. A correct peer never reaches them, because its send window
/// is smaller.
const QUEUE_MAX: usize = 8 * super::IN_FLIGHT_MAX;
const QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Position;

    fn message(conversation: u64, sequence: u64) -> Message {
        Message {
            sender_id: "bob".to_owned(),
            receiver_id: "ann".to_owned(),
            payload: "x".to_owned(),
            position: Some(Position { conversation, sequence }),
            ..Message::default()
        }
    }

    fn west() -> Origin {
        Origin { tag: "west".to_owned(), identity: None }
    }

    fn imported_upto(conversation: u64, sequence: u64) -> Effect {
        let progress = Progress { upto: Sequence(sequence), read: Sequence(0) };
        Effect::Imported { conversation: ConversationId(conversation), progress }
    }

    /// The progress of a conversation from which nothing has been fetched.
    fn fresh(_: ConversationId) -> Progress {
        Progress::default()
    }

    fn places(command: Option<Command>) -> Vec<u64> {
        match command {
            Some(Command::Import { messages, .. }) => {
                messages.iter().map(|imported| imported.place.sequence.0).collect()
            }
            None => Vec::new(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_batch_at_a_time_is_proposed_and_repeated_until_it_is_committed() {
        let mut pull = Pull::new(1);
        pull.take(vec![message(7, 1), message(7, 2)], fresh).expect("taken");
        let west = west();
        let next = |pull: &mut Pull, now, token| places(pull.next(now, token, &west, UserId(3)));
        let nothing: [u64; 0] = [];
        assert_eq!(next(&mut pull, Time::ZERO, 1), [1, 2]);
        pull.take(vec![message(7, 3)], fresh).expect("taken");
        assert_eq!(next(&mut pull, Time::ZERO, 2), nothing, "one at a time");
        assert!(pull.waits_for(1) && !pull.waits_for(2));
        let later = Time::from_nanos(5);
        pull.retry_at(later);
        assert_eq!(next(&mut pull, Time::ZERO, 3), nothing, "not yet");
        // Messages that arrived in the meantime may join the retried batch.
        assert_eq!(next(&mut pull, later, 4), [1, 2, 3]);
        // The user's inbox has become full in the meantime, so only a part of the batch is imported.
        assert!(!pull.committed(&[imported_upto(7, 2)]));
        assert_eq!(next(&mut pull, later, 5), [3]);
        assert!(pull.committed(&[imported_upto(7, 3)]));
        assert_eq!(next(&mut pull, later, 6), nothing);
        assert_eq!(pull.queue_bytes, 0);
    }

    #[test]
    fn imported_messages_are_skipped() {
        let mut pull = Pull::new(1);
        let here = Progress { upto: Sequence(2), read: Sequence(1) };
        let progress = |there| if there == ConversationId(7) { here } else { Progress::default() };
        let messages = vec![message(7, 1), message(7, 2), message(7, 3), message(8, 1)];
        let known = pull.take(messages, progress).expect("taken");
        assert_eq!(known, SortedMap::from([(ConversationId(7), here)]));
        assert_eq!(places(pull.next(Time::ZERO, 1, &west(), UserId(3))), [3, 1]);
    }

    #[test]
    fn a_batch_is_bounded() {
        let mut pull = Pull::new(1);
        let count = BATCH_MAX as u64 + 10;
        pull.take((1..=count).map(|sequence| message(7, sequence)).collect(), fresh).expect("taken");
        assert_eq!(places(pull.next(Time::ZERO, 1, &west(), UserId(3))).len(), BATCH_MAX);
        let mut pull = Pull::new(1);
        let long = Message { payload: "x".repeat(BATCH_BYTES_MAX * 2), ..message(7, 1) };
        pull.take(vec![long, message(7, 2)], fresh).expect("taken");
        assert_eq!(places(pull.next(Time::ZERO, 1, &west(), UserId(3))), [1], "a long one goes alone");
    }

    #[test]
    fn malformed_and_excess_messages_are_refused() {
        let third = Message { cluster: Some("north".to_owned()), ..message(7, 1) };
        assert_eq!(Pull::new(1).take(vec![third], fresh), Err(PullError::Invalid));
        let nowhere = Message { position: None, ..message(7, 1) };
        assert_eq!(Pull::new(1).take(vec![nowhere], fresh), Err(PullError::Invalid));
        let many = (1..=QUEUE_MAX as u64 + 1).map(|sequence| message(7, sequence)).collect();
        assert_eq!(Pull::new(1).take(many, fresh), Err(PullError::TooMany));
    }
}
