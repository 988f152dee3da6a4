//! The leader proposes a tick for each key that has a scheduled command due. Ticks are idempotent, so a lost
//! or repeated one does no harm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::Outbox;
use ovid_agent::codec::Encoded as _;
use ovid_agent::time::Time;

use crate::machine::StateMachine;
use crate::message::{Message, Stamp};
use crate::state::State;

pub(super) struct Ticks {
    leads: bool,
    check_at: Option<Time>,
    /// The keys whose tick is in flight. They are all proposed again at `retry_at`.
    proposed: BTreeSet<Arc<str>>,
    retry_at: Time,
}

impl Ticks {
    pub(super) fn new(leads: bool) -> Self {
        Self { leads, check_at: None, proposed: BTreeSet::new(), retry_at: Time::ZERO }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.check_at
    }

    /// Call this after the schedule may have changed.
    pub(super) fn check_soon(&mut self, now: Time) {
        if self.leads {
            self.check_at = self.check_at.into_iter().chain([now + CHECK_DELAY]).min();
        }
    }

    pub(super) fn on_applied(&mut self, key: &str) {
        self.proposed.remove(key);
    }

    pub(super) fn on_timeout<S: StateMachine>(
        &mut self,
        now: Time,
        stamp: Stamp,
        state: &State<S>,
        is_resharding: bool,
        out: &mut Outbox<Message>,
    ) {
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        if self.retry_at <= now || self.proposed.is_empty() {
            self.proposed.clear();
            self.retry_at = now + RETRY_TIMEOUT;
        }
        // During resharding, also propose a tick for a key with an expired reply. Expired replies are removed
        // only when a record is applied, so on an idle shard the key could otherwise stay too large to move.
        let expired = state.key_with_expired_reply(stamp.unix_ms).filter(|_| is_resharding);
        for (due_ms, key) in
            expired.map(|key| (0, key)).into_iter().chain(state.schedule()).take(IN_FLIGHT_MAX)
        {
            if due_ms > stamp.unix_ms.max(state.now_ms()) {
                // The system clock may be corrected in the meantime, so do not sleep for long.
                let wait = Duration::from_millis(due_ms - stamp.unix_ms).min(RETRY_TIMEOUT);
                self.check_at = self.check_at.into_iter().chain([now + wait]).min();
                return;
            }
            if self.proposed.insert(Arc::clone(key)) {
                out.propose(Message::Tick { call: 0, key: Arc::clone(key), stamp }.encoded());
            }
            self.check_at = Some(self.retry_at);
        }
    }
}

const IN_FLIGHT_MAX: usize = 1024;
const CHECK_DELAY: Duration = Duration::from_millis(1);
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);
