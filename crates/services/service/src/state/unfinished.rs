//! The work that a record or a snapshot has left for later turns. Nobody sees the state until it is done.

use std::sync::Arc;

use super::State;
use super::rows::UNVERSIONED;
use super::states::States;
use crate::machine::{Context, StateMachine, catch};
use crate::message::Response;
use crate::slice::Slice;

#[derive(Default)]
pub(super) struct Unfinished<S> {
    /// The states that a snapshot has replaced.
    replaced: Option<States<S>>,
    /// The keys whose tables are loading, and those whose machines are busy.
    pub(super) loading: Vec<Arc<str>>,
    pub(super) busy: Vec<Arc<str>>,
    /// The responses so far of a batch that was interrupted.
    pub(super) responses: Option<Vec<Response>>,
    is_interrupted: bool,
}

impl<S: StateMachine> State<S> {
    pub(crate) fn allow_slices(&mut self) {
        (self.turn, self.slice) = (Slice::TURN, Slice::TURN);
    }

    /// Whether the last call ran out of its slice. [`Self::resume`] has to follow in the next turn, and then
    /// the same batch or tick again.
    pub(crate) fn is_busy(&self) -> bool {
        self.unfinished.is_interrupted
    }

    pub(crate) fn resume(&mut self) -> Result<(), String> {
        self.slice = self.turn;
        self.settle().map(drop)
    }

    /// Makes room for a snapshot.
    pub(crate) fn reset(&mut self, seed: u64, keeps_rows: bool) {
        let old = std::mem::replace(self, Self::new(seed, keeps_rows));
        (self.turn, self.slice, self.unfinished.replaced) = (old.turn, old.turn, Some(old.states));
    }

    /// Continues the unfinished work. Returns whether it is done, and the slice has room for more.
    pub(super) fn settle(&mut self) -> Result<bool, String> {
        let Self { unfinished, states, tables, slice, .. } = self;
        while !slice.is_spent() {
            if let Some(replaced) = &mut unfinished.replaced {
                replaced.dismantle(slice);
                unfinished.replaced.take_if(|_| !slice.is_spent());
            } else if let Some(key) = unfinished.loading.pop() {
                let loaded = tables.load_some(&states.get(&key), slice);
                loaded.map_err(|error| {
                    format!("cannot restore the state of {key:?}: {error}; {UNVERSIONED}")
                })?;
                unfinished.loading.extend(slice.is_spent().then_some(key));
            } else if let Some(key) = unfinished.busy.pop() {
                let Some(state) = states.unmarked(&key) else { continue };
                let mut cx = Context::new(self.now_ms, S::VERSION);
                cx.slice = *slice;
                catch(|| state.resume(&mut cx)).map_err(|panic| format!("`resume` panicked: {panic}"))?;
                *slice = cx.slice;
                self.changed.append(&mut cx.changed);
                unfinished.busy.extend(state.is_busy().then_some(key));
            } else {
                break;
            }
        }
        unfinished.is_interrupted = slice.is_spent();
        Ok(!unfinished.is_interrupted)
    }
}
