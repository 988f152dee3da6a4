//! Deduplication of messages. A *client instance* is one run of a client, and it numbers its messages
//! consecutively. Each instance's messages are accepted exactly once, in the order of their numbers.
//!
//! A permanently rejected message still consumes its number. If the number were reused, a delayed copy of the
//! rejected message could be accepted in place of the new one.

use std::collections::VecDeque;

use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{ClientInstance, MessageNumber, Refused, UserId};

/// All client instances that the servers remember.
#[derive(Clone, Debug, Default)]
pub(super) struct Clients {
    known: SortedMap<(UserId, ClientInstance), Client>,
    /// The instances in least-recently-used order, keyed by the record that last used each.
    by_use: SortedMap<u64, (UserId, ClientInstance)>,
    /// The instances that have changed since the last snapshot.
    dirty: SortedSet<(UserId, ClientInstance)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Client {
    /// The next expected message number.
    next: u64,
    /// The number of the log record that last used this instance or, in a shard, a Lamport timestamp. Only
    /// the order among instances matters, so the value is not updated while this instance is already the most
    /// recently used.
    used: u64,
    /// The most recent permanently rejected messages, in ascending order. They are kept so that a
    /// retransmission is not reported as accepted.
    refused: VecDeque<Run>,
    /// The results of messages up to this number are forgotten.
    forgotten: u64,
    dirty: bool,
}

/// Consecutive messages that were refused for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    first: u64,
    last: u64,
    why: Refused,
}

encoded! { struct Run { first, last, why } }

/// The status of a message, judging by its number alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberStatus {
    Next,
    Accepted,
    Refused(Refused),
}

impl Clients {
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// An instance's next expected message number, or `None` if the instance is unknown.
    pub(super) fn expected(&self, user: UserId, instance: ClientInstance) -> Option<u64> {
        self.known.get(&(user, instance)).map(|client| client.next)
    }

    /// Checks the number of a message.
    pub(super) fn check(
        &self,
        user: UserId,
        instance: ClientInstance,
        number: u64,
    ) -> Result<NumberStatus, Refused> {
        let Some(client) = self.known.get(&(user, instance)) else {
            return if number == 1 { Ok(NumberStatus::Next) } else { Err(Refused::Forgotten) };
        };
        if number > client.next {
            return Err(Refused::OutOfOrder { expected: client.next });
        }
        if number == client.next {
            return Ok(NumberStatus::Next);
        }
        if number <= client.forgotten {
            return Err(Refused::Forgotten);
        }
        let refused = client.refused.iter().find(|run| (run.first..=run.last).contains(&number));
        Ok(refused.map_or(NumberStatus::Accepted, |run| NumberStatus::Refused(run.why)))
    }

    /// Records that an instance's next message was accepted or rejected. `record` is the number of the record
    /// being applied.
    pub(super) fn note_number(
        &mut self,
        user: UserId,
        instance: ClientInstance,
        record: u64,
        refused: Option<Refused>,
        clients_max: usize,
    ) {
        let key = (user, instance);
        let newest = self.by_use.last_key_value().map(|(used, _)| *used);
        if !self.known.contains_key(&key) {
            self.make_room(user);
        }
        let client = self.known.entry(key).or_insert_with(|| Client::new(record));
        if newest != Some(client.used) {
            self.by_use.remove(&client.used);
            client.used = record;
            self.by_use.insert(record, key);
        }
        if refused.is_none_or(Refused::is_permanent) {
            if let Some(why) = refused {
                client.refused(why);
            }
            client.next += 1;
        }
        if !std::mem::replace(&mut client.dirty, true) {
            self.dirty.insert(key);
        }
        while self.known.len() > clients_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.known.remove(&oldest);
            self.dirty.insert(oldest);
        }
    }

    /// Consumes a message number in a shard, along with all earlier numbers, whose messages went to other
    /// shards. Does nothing if the number is already consumed or `refused` is a transient error.
    pub(super) fn consume_number(
        &mut self,
        user: UserId,
        number: MessageNumber,
        refused: Option<Refused>,
        clients_max: usize,
    ) {
        let MessageNumber { instance, number, stamp, .. } = number;
        let expected = self.expected(user, instance);
        if expected > Some(number) || !refused.is_none_or(Refused::is_permanent) {
            return;
        }
        let stamp = stamp.max(self.clock() + 1);
        if expected.is_none() {
            self.make_room(user);
        }
        let client = self.known.entry((user, instance)).or_insert_with(|| Client::new(stamp));
        self.by_use.remove(&client.used);
        (client.next, client.used) = (number, stamp);
        self.by_use.insert(stamp, (user, instance));
        self.note_number(user, instance, stamp, refused, clients_max);
    }

    /// The highest `used` value of any instance.
    pub(super) fn clock(&self) -> u64 {
        self.by_use.last_key_value().map_or(0, |(used, _)| *used)
    }

    /// The instance's `used` value, which orders instances by their last use.
    pub(super) fn used(&self, user: UserId, instance: ClientInstance) -> Option<u64> {
        self.known.get(&(user, instance)).map(|client| client.used)
    }

    /// Whether this state may have evicted an instance of `user` whose `used` value was above `since`.
    pub(super) fn may_have_forgotten(&self, user: UserId, since: u64, clients_max: usize) -> bool {
        (self.known.len() >= clients_max && self.by_use.range(..=since).next().is_none())
            || self.of(user).take_while(|(used, _)| *used > since).count() >= INSTANCES_PER_USER_MAX
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&(UserId, ClientInstance), &Client)> {
        self.known.iter()
    }

    /// Forgets the client instances of a removed user.
    pub(super) fn forget(&mut self, user: UserId) {
        let gone: Vec<_> = self.of(user).collect();
        for (used, key) in gone {
            self.remove(used, key);
        }
    }

    /// Makes room for a new client instance. A user with too many instances loses their own least recently
    /// used one, so that one user cannot evict everyone else's instances.
    fn make_room(&mut self, user: UserId) {
        if self.of(user).count() >= INSTANCES_PER_USER_MAX
            && let Some((used, key)) = self.of(user).min()
        {
            self.remove(used, key);
        }
    }

    /// A user's client instances, each with the record in which it was last used.
    fn of(&self, user: UserId) -> impl Iterator<Item = (u64, (UserId, ClientInstance))> {
        let range = (user, ClientInstance([0; 16]))..=(user, ClientInstance([0xff; 16]));
        self.known.range(range).map(|(key, client)| (client.used, *key))
    }

    fn remove(&mut self, used: u64, key: (UserId, ClientInstance)) {
        self.known.remove(&key);
        self.by_use.remove(&used);
        self.dirty.insert(key);
    }

    /// Passes each instance that changed since the last call to `take`, with `None` for a forgotten instance.
    pub(super) fn take_dirty(&mut self, mut take: impl FnMut((UserId, ClientInstance), Option<&Client>)) {
        for key in std::mem::take(&mut self.dirty) {
            let client = self.known.get_mut(&key);
            take(
                key,
                client.map(|client| {
                    client.dirty = false;
                    &*client
                }),
            );
        }
    }

    pub(super) fn restore(&mut self, key: (UserId, ClientInstance), client: Client) {
        self.by_use.insert(client.used, key);
        self.known.insert(key, client);
    }
}

impl Client {
    fn new(record: u64) -> Self {
        Self { next: 1, used: record, refused: VecDeque::new(), forgotten: 0, dirty: false }
    }

    /// Records that the next message was permanently rejected.
    fn refused(&mut self, why: Refused) {
        let number = self.next;
        match self.refused.back_mut().filter(|run| run.last + 1 == number && run.why == why) {
            Some(run) => run.last = number,
            None => self.refused.push_back(Run { first: number, last: number, why }),
        }
        if self.refused.len() > REFUSED_MAX
            && let Some(run) = self.refused.pop_front()
        {
            self.forgotten = run.last;
        }
    }
}

impl Encoded for Client {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.next.put(bytes);
        self.used.put(bytes);
        self.refused.put(bytes);
        self.forgotten.put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let (next, used, refused, forgotten) = reader.read()?;
        Ok(Self { next, used, refused, forgotten, dirty: false })
    }
}

/// The maximum number of `Run`s of rejected messages that are remembered per client instance.
const REFUSED_MAX: usize = 64;
/// The maximum number of client instances remembered per user.
const INSTANCES_PER_USER_MAX: usize = 256;
