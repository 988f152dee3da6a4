//! The commands in flight. The commands for one key that arrive in the same turn of the event loop form a
//! batch, which is one record in the log. Batches for different keys never wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::Outbox;
use ovid_agent::time::Time;

use super::{Client, Retry, SHARDS};
use crate::message::{Batch, Command, Message, REQUEST_BYTES_MAX, Response, Stamp};

pub(super) struct Batches {
    session: u64,
    timeout: Duration,
    idempotency_ms: u64,
    last_number: u64,
    /// Batches with higher numbers have not been sent, so they can still grow.
    last_sent: u64,
    flush_at: Option<Time>,
    pending: BTreeMap<u64, Pending>,
    by_key: BTreeSet<(Arc<str>, u64)>,
    bytes: usize,
    pub(super) timeouts: u64,
}

struct Pending {
    key: Arc<str>,
    commands: Vec<Command>,
    clients: Vec<Client>,
    bytes: usize,
    retry: Retry,
}

impl Batches {
    pub(super) fn new(session: u64, timeout: Duration, idempotency: Duration) -> Self {
        Self {
            session,
            timeout,
            idempotency_ms: u64::try_from(idempotency.as_millis()).unwrap_or(u64::MAX),
            last_number: 0,
            last_sent: 0,
            flush_at: None,
            pending: BTreeMap::new(),
            by_key: BTreeSet::new(),
            bytes: 0,
            timeouts: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn flush_at(&self) -> Option<Time> {
        self.flush_at
    }

    pub(super) fn add(&mut self, now: Time, key: Arc<str>, command: Command, client: Client) {
        let bytes = command.json.len();
        let has_room = |number: &u64| {
            let batch = &self.pending[number];
            *number > self.last_sent
                && batch.commands.len() < COMMANDS_MAX
                && batch.bytes + bytes <= REQUEST_BYTES_MAX
        };
        let number = self.before(&key, u64::MAX).filter(has_room).unwrap_or_else(|| {
            self.last_number += 1;
            self.by_key.insert((Arc::clone(&key), self.last_number));
            self.last_number
        });
        let retry = Retry::new(now, Duration::ZERO, self.timeout);
        let new = || Pending { key, commands: Vec::new(), clients: Vec::new(), bytes: 0, retry };
        let batch = self.pending.entry(number).or_insert_with(new);
        batch.commands.push(command);
        batch.clients.push(client);
        batch.bytes += bytes;
        self.bytes += bytes;
        self.flush_at.get_or_insert(now);
    }

    /// Sends the new batches.
    pub(super) fn flush(&mut self, out: &mut Outbox<Message>) {
        for number in self.last_sent + 1..=self.last_number {
            self.send(number, out);
        }
        (self.last_sent, self.flush_at) = (self.last_number, None);
    }

    /// Passes a shard's responses to the clients.
    pub(super) fn finish(&mut self, call: u64, responses: Vec<Response>, out: &mut Outbox<Message>) {
        let lost =
            || Response::error(500, "the command was applied, but its reply was lost during resharding");
        let mut responses = responses.into_iter();
        for client in self.remove(call.wrapping_sub(self.session)) {
            client.respond(responses.next().unwrap_or_else(lost), out);
        }
    }

    /// Resends or gives up the batches that have had no response.
    pub(super) fn sweep(&mut self, now: Time, out: &mut Outbox<Message>) {
        let (mut expired, mut due) = (Vec::new(), Vec::new());
        for (number, Pending { retry, .. }) in &mut self.pending {
            if retry.give_up_at <= now {
                expired.push(*number);
            } else if retry.take_due(now, Duration::ZERO) {
                due.push(*number);
            }
        }
        for number in expired {
            let why = format!(
                "the shard did not respond within {:?}, so the command may or may not be applied; a majority \
                 of its replicas may be down",
                self.timeout
            );
            for client in self.remove(number) {
                self.timeouts += 1;
                client.respond(Response::error(504, why.clone()), out);
            }
        }
        for number in due {
            self.send(number, out);
        }
    }

    /// The last pending batch for `key` before `number`.
    fn before(&self, key: &Arc<str>, number: u64) -> Option<u64> {
        let (found, number) = self.by_key.range(..(Arc::clone(key), number)).next_back()?;
        (found == key).then_some(*number)
    }

    fn send(&self, number: u64, out: &mut Outbox<Message>) {
        let (Some(pending), Some(floor)) = (self.pending.get(&number), self.pending.keys().next()) else {
            return;
        };
        let batch = Batch {
            call: self.session.wrapping_add(number),
            key: Arc::clone(&pending.key),
            number,
            floor: *floor,
            after: self.before(&pending.key, number),
            idempotency_ms: self.idempotency_ms,
            commands: pending.commands.clone(),
            stamp: Stamp::default(),
        };
        out.send(SHARDS, Message::Batch(batch));
    }

    fn remove(&mut self, number: u64) -> Vec<Client> {
        let Some(batch) = self.pending.remove(&number) else { return Vec::new() };
        self.by_key.remove(&(batch.key, number));
        self.bytes -= batch.bytes;
        batch.clients
    }
}

const COMMANDS_MAX: usize = 64;
