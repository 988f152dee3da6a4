//! Selects the rows for each transaction of the archive, the chat's copy in Postgres. A queue holds the ids
//! of changed users and conversations; their current values are read from the chat's state when they are
//! dequeued.
//!
//! The first time a conversation is dequeued, it is written with all its members, and the database returns
//! its last archived message. Each later time, the messages after the last archived one are appended. If they
//! do not all fit, the conversation goes to the back of the queue.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use ovid_agent::RangeScan;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::super::state::Changes;
use super::super::{ConversationId, Messages, ReadRequest, ReadResult, Sequence, State, UserId};
use super::batch::{Batch, archived_ms};
use super::cache::MessageCache;
use super::sql::Reply;
use super::sweep::{Item, PART_IDS, Sweep};

/// The state of one archive writer, from the time it starts copying until its first failure.
#[derive(Debug)]
pub(super) struct Copier {
    queue: VecDeque<Item>,
    queued: SortedMap<Item, Change>,
    ends: SortedMap<ConversationId, End>,
    sweep: Sweep,
    /// When this writer started. Items found by the sweep (the initial pass over all ids) count as changed at
    /// this time.
    begun_at: Time,
    batch: Batch,
    current: Current,
    /// The outstanding read from the disk or from a shard.
    reading: Option<ReadRequest>,
    pub(super) cache: MessageCache,
    has_diverged: bool,
}

/// What the writer does next.
pub(super) enum Next {
    Scan(RangeScan),
    /// The chat is sharded, so the messages must be read from the conversation's shard.
    Read(ReadRequest),
    Write(Box<Batch>),
    /// The database has a message that the chat does not have.
    Diverged,
    /// The queue is full.
    Overloaded,
}

#[derive(Debug)]
struct Change {
    since: Time,
    members: BTreeSet<UserId>,
}

/// A conversation's last archived message, assuming that the current transaction commits.
#[derive(Clone, Copy, Debug)]
struct End {
    sequence: Sequence,
    /// The message's time according to the database, which has yet to be compared with the time in the chat's
    /// state. `None` if no comparison is pending.
    unchecked_ms: Option<u64>,
}

/// Bookkeeping for the current transaction.
#[derive(Debug, Default)]
struct Current {
    /// The conversations in the transaction, each with the time of its oldest pending change.
    since: SortedMap<ConversationId, Time>,
    /// Conversations with more messages to copy, each with the time of the last message included.
    unfinished: Vec<(ConversationId, u64)>,
    messages: u64,
    sweeps: bool,
}

impl Copier {
    pub(super) fn new(begun_at: Time) -> Self {
        Self {
            queue: VecDeque::new(),
            queued: SortedMap::new(),
            ends: SortedMap::new(),
            sweep: Sweep::begin(),
            begun_at,
            batch: Batch::default(),
            current: Current::default(),
            reading: None,
            cache: MessageCache::default(),
            has_diverged: false,
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty() || !self.sweep.is_done()
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// The time of the oldest change that is not yet committed to the database.
    pub(super) fn behind_since(&self) -> Option<Time> {
        if !self.sweep.is_done() {
            return Some(self.begun_at);
        }
        self.queued.values().map(|change| change.since).chain(self.current.since.values().copied()).min()
    }

    /// Whether the database has everything that the chat had when this writer started.
    pub(super) fn has_caught_up(&self) -> bool {
        self.behind_since().is_none_or(|since| since > self.begun_at)
    }

    pub(super) fn add_changes(&mut self, changes: Changes, since: Time) {
        for user in changes.users {
            self.enqueue(Item::User(user), since);
        }
        for (id, members) in changes.conversations {
            self.enqueue(Item::Conversation(id), since).members.extend(members);
        }
    }

    /// Fills the next transaction until it is full or messages must be read first.
    pub(super) fn fill(&mut self, state: &State) -> Next {
        if self.queue.len() > QUEUE_MAX {
            return Next::Overloaded;
        }
        while !self.batch.is_full()
            && let Some(item) = self.queue.pop_front()
        {
            let change = self.queued.remove(&item).expect("each item of the queue has a change");
            match item {
                Item::User(id) => self.batch.add_user(state, id),
                Item::Conversation(id) => {
                    if let Some(next) = self.add_conversation(state, id, change) {
                        return next;
                    }
                }
            }
        }
        if self.has_diverged {
            return Next::Diverged;
        }
        // Advance the sweep only while the queue is short, so that new changes are not stuck behind the whole
        // sweep.
        self.current.sweeps = self.queue.len() < PART_IDS.into();
        if self.current.sweeps {
            self.batch.sweep = self.sweep;
        }
        Next::Write(Box::new(take(&mut self.batch)))
    }

    /// Handles the result of [`Next::Scan`] or [`Next::Read`].
    pub(super) fn on_read(&mut self, finish: impl FnOnce(&ReadRequest) -> Messages) {
        if let Some(wanted) = self.reading.take() {
            self.add_messages(&wanted, &finish(&wanted));
        }
    }

    /// Handles a committed transaction, and returns the number of messages that it wrote.
    pub(super) fn committed(&mut self, state: &State, reply: &Reply, (now, unix_ms): (Time, u64)) -> u64 {
        let Current { since, mut unfinished, messages, sweeps } = take(&mut self.current);
        for &(place, time_ms) in &reply.ends {
            let (id, sequence) = (place.conversation, place.sequence);
            let Some(conversation) = state.conversation(id) else { continue };
            let is_complete =
                (conversation.last(), archived_ms(conversation.time_ms())) == (sequence, time_ms);
            let unchecked_ms = (!is_complete && sequence > Sequence(0)).then_some(time_ms);
            self.has_diverged |= sequence > conversation.last();
            self.ends.insert(id, End { sequence, unchecked_ms });
            if !is_complete {
                unfinished.push((id, 0));
            }
        }
        unfinished.extend(reply.not_yet_deleted.iter().map(|id| (ConversationId(id.cast_unsigned()), 0)));
        for (id, time_ms) in unfinished {
            // Estimate the age of the remaining messages, for the reported lag. They are no older than the
            // last message copied.
            let waited = since.get(&id).map_or(Duration::ZERO, |since| now.since(*since));
            let age = Duration::from_millis(unix_ms.saturating_sub(time_ms));
            self.enqueue(Item::Conversation(id), now - waited.min(age));
        }
        if sweeps {
            for item in self.sweep.advance(state, &reply.users, &reply.conversations) {
                self.enqueue(item, self.begun_at);
            }
        }
        messages
    }

    fn enqueue(&mut self, item: Item, since: Time) -> &mut Change {
        self.queued.entry(item).or_insert_with(|| {
            self.queue.push_back(item);
            Change { since, members: BTreeSet::new() }
        })
    }

    fn add_conversation(&mut self, state: &State, id: ConversationId, change: Change) -> Option<Next> {
        self.current.since.insert(id, change.since);
        let cache = self.cache.take(id);
        let Some(conversation) = state.conversation(id) else {
            self.ends.remove(&id);
            self.batch.delete_conversation(id);
            return None;
        };
        let Some(end) = self.ends.get(&id) else {
            self.batch.compared.push(id.0.cast_signed());
            self.batch.add_conversation(id, conversation, conversation.members());
            return None;
        };
        self.batch.add_conversation(id, conversation, change.members.into_iter());
        let wanted = ReadRequest {
            from: Sequence(end.sequence.0.saturating_add(end.unchecked_ms.is_none().into())),
            upto: conversation.last(),
            bytes_max: TURN_BYTES_MAX,
            ..ReadRequest::all(UserId::ARCHIVE, id)
        };
        if state.is_view() {
            let sequences = cache.iter().map(|message| message.sequence.0);
            if sequences.eq(wanted.from.0..=wanted.upto.0) {
                self.add_messages(&wanted, &Messages { messages: cache, next: None });
                return None;
            }
            self.reading = Some(wanted);
            return Some(Next::Read(wanted));
        }
        match state.read(0, &wanted) {
            ReadResult::Messages(messages) => {
                self.add_messages(&wanted, &messages);
                None
            }
            ReadResult::Look { look, wanted } => {
                self.reading = Some(wanted);
                Some(Next::Scan(look))
            }
        }
    }

    fn add_messages(&mut self, wanted: &ReadRequest, read: &Messages) {
        let id = wanted.conversation;
        let sequence = read.next.map_or(wanted.upto, |next| Sequence(next.0 - 1));
        let Some(before) = self.ends.insert(id, End { sequence, unchecked_ms: None }) else { return };
        for message in &read.messages {
            if message.sequence == before.sequence {
                self.has_diverged |= before.unchecked_ms != Some(archived_ms(message.time_ms));
            } else {
                self.batch.add_message(id, message);
                self.current.messages += 1;
            }
        }
        if read.next.is_some() {
            self.current.unfinished.push((id, read.messages.last().map_or(0, |message| message.time_ms)));
        }
    }
}

/// The approximate limit on the bytes of messages copied from one conversation each time it is dequeued.
pub(super) const TURN_BYTES_MAX: usize = 256 * 1024;
/// If the queue grows longer than this, the writer discards it and starts over.
const QUEUE_MAX: usize = 200_000;
