//! Failure detection: a node sends `KEEPALIVE` on idle links and removes neighbours that go silent.

use std::time::Duration;

use ovid_agent::time::Time;

use super::HyParView;
use super::active::NeighbourState;
use crate::{Control, Effect, Id, Island, Reason};

impl<I: Id> HyParView<I> {
    pub(super) fn start_keep_alives(&mut self, now: Time) {
        if !self.options.keep_alive.is_zero() {
            self.keep_alive_at = now + self.rng.duration(Duration::ZERO, self.options.keep_alive);
            self.start_islands(now);
        }
    }

    /// Handles `KEEPALIVE`.
    pub(super) fn on_keep_alive(&mut self, now: Time, index: usize, island: Option<Island<I>>) {
        self.active.states_mut()[index].sends_keep_alives = true;
        if let Some(island) = island {
            self.on_island_name(now, island);
        }
    }

    /// Schedules the next round of keep-alives to run soon. The short delay lets further changes go out in
    /// the same round.
    pub(super) fn send_keep_alives_soon(&mut self, now: Time) {
        self.keep_alive_at = self.keep_alive_at.min(now + self.options.keep_alive / 16);
    }

    /// Extends all timeouts by the time for which this node did not run, for example because its process was
    /// suspended. Otherwise its neighbours would seem silent, although their messages may just be waiting to
    /// be read.
    pub(super) fn extend_deadlines_after_pause(&mut self, now: Time) {
        let late = self.deadline().map_or(Duration::ZERO, |deadline| now.since(deadline));
        let tolerance = self.options.timeout / 16;
        let tolerance = if self.options.keep_alive.is_zero() {
            tolerance
        } else {
            tolerance.min(self.options.keep_alive / 2)
        };
        if late <= tolerance {
            return;
        }
        for state in self.active.states_mut() {
            state.last_received = now.min(state.last_received + late);
        }
        self.links.postpone(late);
        self.extend_island_times(late);
    }

    /// Runs once per keep-alive period: removes silent neighbours and sends keep-alives.
    pub(super) fn send_keep_alives(&mut self, now: Time) {
        let period = self.options.keep_alive;
        self.keep_alive_at = now + period;
        // Nodes that run the Erlang implementation `gen_hypar` never send keep-alives. With that wire
        // protocol, silence therefore indicates a failure only if the neighbour has sent a keep-alive before.
        let all_send_keep_alives = self.own_dialect();
        let silent = |state: &NeighbourState| {
            now.since(state.last_received) > period * SILENT_PERIODS
                && (all_send_keep_alives || state.sends_keep_alives)
        };
        while let Some(index) = self.active.states().iter().position(silent) {
            self.lose(now, index, Reason::Silent);
        }
        let island = self.renew_island_name(now);
        // The `gen_hypar` protocol has no island name to announce (see `islands.rs`), but each neighbour
        // still gets at least one `KEEPALIVE`, even if its link is never idle. That message tells the
        // neighbour that this node sends keep-alives, so that the neighbour can treat silence as a failure.
        let has_update = island.is_some() || !all_send_keep_alives;
        for index in 0..self.active.len() {
            let peer = self.active.peers()[index];
            let state = &mut self.active.states_mut()[index];
            let update = has_update && !state.knows_island;
            if update || now.since(state.last_sent) >= period {
                state.knows_island = true;
                state.last_sent = now;
                self.effects.push_back(Effect::Send(peer, Control::KeepAlive(island)));
            }
        }
    }
}

/// A neighbour is removed after this many keep-alive periods of silence.
const SILENT_PERIODS: u32 = 3;
