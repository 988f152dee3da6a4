//! Shuffles, in which two nodes exchange samples of their views to refresh their passive views (`HyParView`
//! paper, DSN 2007, Section 4.4).

use std::time::Duration;

use ovid_agent::time::Time;
use smallvec::SmallVec;

use super::HyParView;
use super::views::sample;
use crate::{Control, Effect, Id};

/// The state of the shuffles that this node initiates.
#[derive(Debug)]
pub(super) struct Shuffling<I> {
    number: u32,
    /// The number of shuffles so far. Saturation is harmless, because the count only serves to shorten the
    /// first few intervals.
    times: u8,
    /// Whether a reply is pending. Only a reply to the latest shuffle is accepted.
    awaiting_reply: bool,
    /// The ids sent in the latest shuffle.
    sent: SmallVec<I, 7>,
}

impl<I> Default for Shuffling<I> {
    fn default() -> Self {
        Self { number: 0, times: 0, awaiting_reply: false, sent: SmallVec::new() }
    }
}

impl<I: Id> HyParView<I> {
    /// Schedules the first shuffle at a random offset, so that nodes that start together do not shuffle in
    /// lockstep.
    pub(super) fn start_shuffling(&mut self, now: Time) {
        self.shuffle_at = now + self.rng.duration(Duration::ZERO, self.shuffle_interval());
    }

    /// The time until the next shuffle. The first few intervals are shorter
    /// ([`Options::early_shuffles`](crate::Options::early_shuffles)).
    fn shuffle_interval(&self) -> Duration {
        let sooner = self.options.early_shuffles.saturating_sub(self.shuffling.times);
        self.options.shuffle_period / (1 << sooner)
    }

    /// Sends a sample of both views to a random neighbour.
    pub(super) fn shuffle(&mut self, now: Time) {
        self.shuffling.times = self.shuffling.times.saturating_add(1);
        self.shuffle_at = now + self.shuffle_interval();
        self.refill(now);
        let Some(index) = (!self.active.is_empty()).then(|| self.rng.index(self.active.len())) else {
            return;
        };
        let to = self.active.peers()[index];
        self.counts.shuffles = self.counts.shuffles.wrapping_add(1);
        let mut ids = Vec::with_capacity(self.options.active_size.max(self.options.shuffle_size()));
        ids.extend(self.active().filter(|peer| *peer != to));
        self.rng.shuffle(&mut ids);
        ids.truncate(self.options.k_active);
        sample(&mut self.rng, self.passive.ids(), self.options.k_passive, &mut ids);
        self.shuffling.number = match self.shuffling.number.wrapping_add(1) {
            _ if !self.own_dialect() => 0,
            0 => 1,
            number => number,
        };
        self.shuffling.awaiting_reply = true;
        self.shuffling.sent.clear();
        self.shuffling.sent.extend(ids.iter().copied());
        let (origin, number, ttl) = (self.me, self.shuffling.number, self.options.arwl);
        self.send_to_neighbour(now, to, Control::Shuffle { origin, number, ttl, ids: ids.into() });
    }

    /// Handles `SHUFFLE`, which travels on a random walk: forwards it to a random neighbour, or ends the walk
    /// here and replies.
    pub(super) fn on_shuffle(&mut self, now: Time, from: I, origin: I, number: u32, ttl: u8, ids: Box<[I]>) {
        let ttl = ttl.min(self.options.arwl).saturating_sub(1);
        if ttl > 0
            && self.active.len() > 1
            && let Some(next) = self.random_neighbour([from, from])
        {
            return self.send_to_neighbour(now, next, Control::Shuffle { origin, number, ttl, ids });
        }
        if origin == self.me {
            // The walk has returned to its origin, so there is nothing to learn.
            return;
        }
        self.prefetch_ids();
        let ids = &ids[..ids.len().min(self.options.shuffle_size())];
        let mut answer = Vec::with_capacity(ids.len() + 1);
        sample(&mut self.rng, self.passive.ids(), ids.len() + 1, &mut answer);
        // In a young overlay, most passive views are empty. An origin that learnt nothing from the replies
        // could be cut off for good when its few neighbours crash.
        if self.own_dialect() {
            let missing = ids.len() + 1 - answer.len();
            answer.extend(self.active().filter(|peer| *peer != origin).take(missing));
        }
        self.integrate(std::iter::once(origin).chain(ids.iter().copied()), &answer);
        self.effects.push_back(Effect::Post(origin, Control::ShuffleReply { number, ids: answer.into() }));
        self.refill(now);
    }

    /// Handles `SHUFFLEREPLY`. Only the first reply to the latest shuffle is accepted.
    pub(super) fn on_shuffle_reply(&mut self, now: Time, number: u32, ids: &[I]) {
        if !self.shuffling.awaiting_reply || number != self.shuffling.number {
            return self.ignore();
        }
        self.shuffling.awaiting_reply = false;
        self.prefetch_ids();
        let sent = std::mem::take(&mut self.shuffling.sent);
        self.integrate(ids.iter().copied().take(self.options.shuffle_size() + 1), &sent);
        self.shuffling.sent = sent;
        self.refill(now);
    }

    /// Prefetches the data that [`Self::integrate`] needs into the CPU cache.
    #[inline]
    fn prefetch_ids(&self) {
        self.passive.prefetch();
        self.memory.prefetch();
    }

    /// Adds ids to the passive view. If the view is full, the ids in `sent` are evicted first, and then
    /// random ids.
    fn integrate(&mut self, ids: impl Iterator<Item = I>, sent: &[I]) {
        let mut sent = sent.iter().copied();
        for id in ids {
            if self.is_known(id) {
                continue;
            }
            if self.passive.is_full()
                && let Some(evicted) = sent.find(|id| self.passive.remove(*id))
            {
                self.remember(evicted);
            }
            self.put_passive(id, true);
        }
    }
}
