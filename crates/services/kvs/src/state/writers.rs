//! Deduplicates the writes that gateways resend. Each incarnation of a gateway has a random ID and a set of
//! numbered *slots*, each with at most one write in flight. The shard remembers the last write in each slot.
//! Unlike a client session, a slot need not be opened at the first shard, so a shard accepts writes even
//! while all other shards are down.
//!
//! **Assumption.** A gateway stops resending a write long before this shard evicts the gateway. Eviction
//! happens only after other gateways have used thousands of slots since its last write here.

use ovid_agent::codec::encoded;
use ovid_agent::sorted::SortedMap;

use super::State;
use crate::protocol::{SLOTS_MAX, Verdict};

/// The gateways by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writers(pub(super) SortedMap<u64, Writer>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writer {
    /// The position in the log of the gateway's last write.
    used: u64,
    /// The sequence number and the result of each slot's last write. Sequence numbers start at 1.
    slots: Vec<(u64, Verdict)>,
}

encoded! { struct Writers(gateways) }
encoded! { struct Writer { used, slots } }

impl Writers {
    pub(super) fn last(&self, gateway: u64, slot: u32) -> Option<(u64, Verdict)> {
        self.0.get(&gateway)?.slots.get(position(slot)).copied()
    }

    fn weight(&self) -> usize {
        self.0.values().map(|writer| writer.slots.len() + WRITER_WEIGHT).sum()
    }
}

impl State {
    pub(super) fn remember_write(&mut self, gateway: u64, slot: u32, number: u64, verdict: Verdict) {
        let writer = self.writers.0.entry(gateway).or_default();
        let grows = position(slot) >= writer.slots.len();
        if grows {
            writer.slots.resize(position(slot) + 1, UNUSED);
        }
        (writer.used, writer.slots[position(slot)]) = (self.applied.0, (number, verdict));
        self.writer_changed(gateway);
        if grows {
            self.evict_writers();
        }
    }

    /// Merges the deduplication state of a shard whose keys migrate here.
    pub(super) fn merge_writers(&mut self, others: Writers) {
        for (gateway, other) in others.0 {
            let own = self.writers.0.entry(gateway).or_default();
            own.used = self.applied.0;
            own.slots.resize(own.slots.len().max(other.slots.len()), UNUSED);
            for (own, other) in own.slots.iter_mut().zip(other.slots).filter(|(own, other)| own.0 < other.0) {
                *own = other;
            }
            self.writer_changed(gateway);
        }
        self.evict_writers();
    }

    fn evict_writers(&mut self) {
        while self.writers.weight() > WEIGHT_MAX
            && let Some((&gateway, _)) = self.writers.0.iter().min_by_key(|(_, writer)| writer.used)
        {
            self.writers.0.remove(&gateway);
            self.writer_changed(gateway);
        }
    }
}

fn position(slot: u32) -> usize {
    slot.min(SLOTS_MAX) as usize
}

const UNUSED: (u64, Verdict) = (0, Verdict::Applied);
/// The maximum total number of slots. At 11 bytes each, they fit into one log record together with the
/// largest batch of migrating keys and the client sessions.
const WEIGHT_MAX: usize = 16_384;
/// The overhead of each gateway, counted in slots towards `WEIGHT_MAX`.
const WRITER_WEIGHT: usize = 2;

#[cfg(test)]
mod tests {
    use ovid_agent::Index;
    use ovid_log::raft::RECORD_BYTES_MAX;
    use ovid_service::consul_kv::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

    use super::*;
    use crate::protocol::{Action, Change, Reply, Request};
    use crate::{Answer, Ask, ClientSession, KvsMessage, Operation};

    fn create(state: &mut State, key: &str, number: u64) -> Option<Reply> {
        let change = Change::Put { value: number.to_string().into(), flags: 0, cas: Some(0) };
        let action = Action::Write { number, slot: 3, change };
        let request = Request { call: 70 + number, is_prefix: false, key: key.into(), action };
        state.write(Index(state.applied.0 + 1), &request, false)
    }

    #[test]
    fn a_repeated_write_gets_its_first_result_also_in_the_new_shard_of_its_key() {
        let (mut old, mut new) = (State::new(1), State::new(1));
        assert_eq!(create(&mut old, "k", 2), Some(Reply::Written(Verdict::Applied)));
        new.import(&old.export(&["k"])).expect("valid");
        for state in [&mut old, &mut new] {
            assert_eq!(create(state, "k", 2), Some(Reply::Written(Verdict::Applied)));
            assert_eq!(create(state, "late", 1), None);
            assert_eq!(create(state, "k", 3), Some(Reply::Written(Verdict::Conflict)));
            assert_eq!((state.keys(), state.get("k")), (1, Answer::Value("2".into())));
        }
    }

    #[test]
    fn the_substitute_for_a_refused_put_does_not_delete_a_key_with_a_space() {
        let (mut state, session) = (State::new(1), ClientSession { index: 1, nonce: 1 });
        state.apply(Index(1), &KvsMessage::Open { nonce: 1 });
        create(&mut state, "k 7", 1);
        let operation = Operation::Delete { key: "k 7".into() };
        state.apply(Index(3), &KvsMessage::Ask(Ask { session, number: 1, operation }));
        assert_eq!(state.keys(), 1);
    }

    #[test]
    fn all_gateways_fit_into_one_record_with_the_largest_value_and_all_sessions() {
        let (mut state, key) = (State::new(1), "k".repeat(KEY_BYTES_MAX));
        state.start_indexes(0);
        state.put(&key, &vec![0; VALUE_BYTES_MAX], u64::MAX);
        for gateway in 1..=20 {
            state.advance(Index(gateway));
            (0..SLOTS_MAX)
                .rev()
                .for_each(|slot| state.remember_write(gateway, slot, u64::MAX, Verdict::Full));
        }
        assert!(state.writers.0.keys().copied().eq(6..=20), "the oldest are forgotten");
        assert!(state.export(&[&key]).len() + 10_000 * 30 + 100 < RECORD_BYTES_MAX);
    }
}
