//! The digests with which the log compares replicas.

use std::sync::Arc;

use ovid_agent::StateDigest;
use ovid_agent::codec::{Encoded as _, Reader, encoded};
use ovid_agent::hash::{chain, fnv};

use super::State;
use crate::digest::{self, WINDOW_ENTRIES, Window};
use crate::machine::StateMachine;

/// Where a part starts: at a key, and at an offset into the maps of its state.
#[derive(Default)]
struct Cursor {
    key: Arc<str>,
    offset: usize,
}

encoded! { struct Cursor { key, offset } }

impl<S: StateMachine> State<S> {
    pub(crate) fn take_result_digest(&mut self) -> u32 {
        u32::try_from(std::mem::take(&mut self.results) >> 32).expect("the upper half fits")
    }

    /// See [`Agent::state_digest`](ovid_agent::Agent::state_digest).
    pub(crate) fn digest(&self, from: &[u8]) -> StateDigest {
        let from: Cursor = Reader::copying(from).read_all().unwrap_or_default();
        let (mut hash, mut values) = (0, 0);
        let states = self.states.iter_from(&from.key);
        // A migration can leave a default state behind, which a replay would have removed.
        for (key, state) in states.filter(|(_, state)| **state != self.default) {
            let offset = if *key == from.key { from.offset } else { 0 };
            let until = |hash, offset| {
                StateDigest::new(hash, Some(Cursor { key: Arc::clone(key), offset }.encoded()))
            };
            if values >= VALUES_MAX {
                return until(hash, 0);
            }
            let window = Window { offset, ..Window::default() };
            hash = chain(chain(hash, fnv(key)), digest::of_window(state, &window));
            values += window.values.get() + VALUES_PER_KEY;
            if window.has_more.get() {
                return until(hash, offset.saturating_add(WINDOW_ENTRIES));
            }
        }
        StateDigest::new(hash, None)
    }
}

/// A part ends after about this many values. A key costs as much as a few of them.
const VALUES_MAX: usize = 16_384;
const VALUES_PER_KEY: usize = 4;
