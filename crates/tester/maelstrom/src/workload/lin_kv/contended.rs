//! The requests of `lin-kv` in `ovid test`.
//!
//! All clients read and write a few hot keys. Each value is written once, so a lost or repeated write cannot
//! pass for another one, and a compare-and-swap usually expects the key's latest value, so that two of them
//! can race. After a fault, a key is not written until it has been read, because the write would hide a loss.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::{Outcome, RegisterAnswer, RegisterCall};

use crate::codes::{self, Code};
use crate::workload::Client;
use crate::workload::rereads::Rereads;

pub(super) struct Contended {
    /// How many of eight requests are reads, outside bursts.
    reads: u64,
    writes_per_key: u64,
    hot: Vec<Key>,
    next_key: u64,
    next_value: i64,
    pub(super) burst: Option<u64>,
    /// The number of times that a fault has begun or ended.
    epoch: u64,
    /// The epoch in which each slot's request began.
    begun: SortedMap<u32, u64>,
    pub(super) rereads: Rereads,
    has_rejected_cas: bool,
    has_executed_cas: bool,
}

#[derive(Default)]
struct Key {
    id: u64,
    /// The last value that was acknowledged or read, and the one before it.
    value: Option<i64>,
    older: Option<i64>,
    /// The last value that a client has tried to write.
    attempted: Option<i64>,
    writes: u64,
    /// The writes that are pending or whose outcome is unknown.
    open: u64,
    needs_read: bool,
}

impl Contended {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let next_key = rng.between(1..=4);
        Self {
            reads: rng.between(1..=4),
            writes_per_key: 1 << rng.between(3..=6),
            hot: (0..next_key).map(|id| Key { id, ..Key::default() }).collect(),
            next_key,
            next_value: 0,
            burst: None,
            epoch: 0,
            begun: SortedMap::new(),
            rereads: Rereads::default(),
            has_rejected_cas: false,
            has_executed_cas: false,
        }
    }

    pub(super) fn call(&mut self, client: Client, rng: &mut Rng) -> RegisterCall {
        self.begun.insert(client.place, self.epoch);
        let lacks_cas = self.lacks_cas();
        let place = crate::workload::place_of(self.burst, self.hot.len(), rng);
        let key = &mut self.hot[place];
        let reads = if self.burst.is_some() { 2 } else { self.reads };
        if rng.below(8) < reads || key.needs_read && rng.below(2) == 0 {
            return RegisterCall::Read { key: key.id };
        }
        let is_worn = key.writes >= self.writes_per_key && self.burst.is_none();
        if key.needs_read || key.open >= OPEN_MAX || is_worn {
            *key = Key { id: self.next_key, ..Key::default() };
            self.next_key += 1;
        }
        let (value, is_new) = (self.next_value, key.writes == 0);
        self.next_value += 1;
        let from = match rng.below(8) {
            0 => key.older,
            1 => key.attempted,
            _ => key.value.or(key.attempted),
        };
        let is_cas = rng.below(8) < if lacks_cas || is_new { 1 } else { 5 };
        if is_new || !is_cas || from == key.value {
            key.attempted = Some(value);
        }
        (key.writes, key.open) = (key.writes + 1, key.open + 1);
        self.rereads.note_write(key.id);
        if is_cas {
            RegisterCall::Cas { key: key.id, from: from.unwrap_or(value + 1), to: value }
        } else {
            RegisterCall::Write { key: key.id, value }
        }
    }

    pub(super) fn follow(
        &mut self,
        client: Client,
        call: &RegisterCall,
        outcome: &Outcome<RegisterAnswer>,
    ) -> Option<RegisterCall> {
        let has_code = |code: Code| matches!(outcome, Outcome::Failed(why) if why.starts_with(codes::meaning(code.number()).0));
        let is_ok = matches!(outcome, Outcome::Ok(_));
        let (id, written) = match *call {
            RegisterCall::Read { key } => (key, None),
            RegisterCall::Write { key, value } => (key, Some(value)),
            RegisterCall::Cas { key, to, .. } => {
                self.has_rejected_cas |= has_code(Code::NotSupported);
                self.has_executed_cas |= is_ok || has_code(Code::PreconditionFailed);
                (key, Some(to))
            }
        };
        let is_current = self.begun.insert(client.place, self.epoch) == Some(self.epoch);
        if let Some(key) = self.hot.iter_mut().find(|key| key.id == id) {
            key.open -= u64::from(written.is_some() && !matches!(outcome, Outcome::Unsure(_)));
            if let Outcome::Ok(answer) = outcome {
                let value = if let RegisterAnswer::Read(found) = answer { *found } else { written };
                key.needs_read &= !(is_current && written.is_none());
                if value != key.value {
                    key.older = std::mem::replace(&mut key.value, value);
                }
            }
        }
        self.rereads.follow(client, is_ok, 1).map(|keys| RegisterCall::Read { key: keys[0] })
    }

    pub(super) fn note_fault(&mut self, has_ended: bool) {
        self.epoch += 1;
        self.hot.iter_mut().for_each(|key| key.needs_read = key.writes > 0);
        if has_ended {
            self.rereads.note_end_of_fault();
        }
    }

    /// Whether the store has only ever answered that it does not support compare-and-swap.
    pub(super) fn lacks_cas(&self) -> bool {
        self.has_rejected_cas && !self.has_executed_cas
    }
}

/// Each open write can double the checker's search.
const OPEN_MAX: u64 = 8;
