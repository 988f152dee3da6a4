//! Makes messages collide, so that the threads which handle them race.
//!
//! A *collision* is a step in which a host finds messages from several sources, or a message and an expired
//! timer. To cause one, a host that gets a message sometimes *lingers* until the next arrives. The stepper
//! then aims its holds at the step. Each kind of collision gets about the same effort, so most of it goes to
//! rare messages, such as two requests for a vote, and little to heartbeats.
//!
//! **Invariant.** Lingering is a stall of the whole host, no longer than those of a shared CPU or than a
//! hold. A host without threads to hold is left alone.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use super::{Engine, STALL_US_MAX};
use crate::numbers::hash;
use crate::shape::shape;

#[derive(Clone, Default)]
pub(super) struct Collisions {
    is_enabled: bool,
    /// The shape of the latest message on each link.
    shapes: SortedMap<(u32, u32), u64>,
    /// How often each kind of lone message and of collision has occurred, by a hash that may be shared.
    counts: SortedMap<u64, u64>,
    draws: u64,
    /// The hosts that have got their first message since their last step, and until when they linger.
    lingering: SortedMap<u32, Time>,
}

impl Collisions {
    pub(super) fn note_messages(&mut self, sender: u32, messages: &[(u32, Vec<u8>)]) {
        for (receiver, bytes) in messages.iter().filter(|_| self.is_enabled) {
            self.shapes.insert((sender, *receiver), shape([&bytes[..]]));
        }
    }

    /// The host takes no step before this time.
    pub(super) fn lingers_until(&self, host: u32) -> Time {
        self.lingering.get(&host).copied().unwrap_or(Time::ZERO)
    }

    /// Counts an occurrence. The first `usual` ones of each kind are chosen, and later ones ever more rarely.
    fn chooses(&mut self, seed: u64, kind: u64, usual: u64) -> bool {
        let count = self.counts.entry(kind % KINDS_MAX).or_default();
        *count += 1;
        let count = *count;
        self.draw(seed, count) < usual
    }

    fn draw(&mut self, seed: u64, limit: u64) -> u64 {
        self.draws += 1;
        hash(&(seed, "collisions", self.draws)) % limit
    }

    fn kinds(&self, host: u32, senders: &[u32]) -> SortedSet<Option<u64>> {
        senders.iter().map(|&sender| self.shapes.get(&(sender, host)).copied()).collect()
    }
}

impl Engine {
    /// Whether messages collide at the hosts whose threads [are held](Engine::set_preemption).
    pub fn set_colliding(&mut self, is_enabled: bool) {
        self.collisions.is_enabled = is_enabled;
    }

    /// Call this when a host's sockets have news.
    pub(super) fn consider_lingering(&mut self, host: u32) {
        let Some(longest) = self.collision_limit(host) else { return };
        let (seed, senders) = (self.settings.seed, self.network().senders_to(host));
        let collisions = &mut self.collisions;
        if senders.len() > 1 {
            collisions.lingering.remove(&host);
        } else if senders.len() == 1 && !collisions.lingering.contains_key(&host) {
            let kind = hash(&collisions.kinds(host, &senders));
            let lingers = collisions.draw(seed, 2) == 0 && collisions.chooses(seed, kind, USUAL_LINGERINGS);
            let wait_us =
                if lingers { STALL_US_MAX - collisions.draw(seed, STALL_US_MAX * 3 / 4) } else { 0 };
            collisions.lingering.insert(host, self.now + Duration::from_micros(wait_us).min(longest));
        }
    }

    /// Call this before each step.
    pub(super) fn aim_at_collision(&mut self, host: u32) {
        self.collisions.lingering.remove(&host);
        if self.collision_limit(host).is_some() {
            let senders = self.network().senders_to(host);
            let is_released = self.network().has_release(host);
            let usual = if is_released { USUAL_RELEASES } else { USUAL_COLLISIONS };
            let process = self.running.get_mut(&host).expect("only running programs are due");
            let has_timer = process.deadline.is_some_and(|it| it <= self.now);
            let kind = hash(&(self.collisions.kinds(host, &senders), senders.len() > 1, has_timer, usual));
            if senders.len() + usize::from(has_timer) > 1
                && self.collisions.chooses(self.settings.seed, kind, usual)
            {
                process.stepper.expect_collision(is_released && senders.len() > 1);
            }
        }
        self.network().forget_senders_to(host);
    }

    /// The longest hold, if messages should collide at the host now.
    fn collision_limit(&self, host: u32) -> Option<Duration> {
        let preemption = self.holds.preemption_of(host).filter(|_| self.collisions.is_enabled)?;
        self.running.get(&host)?.stepper.may_collide().then_some(preemption.longest)
    }
}

/// Lingering costs no work, while the holds of a collision do.
const USUAL_LINGERINGS: u64 = 32;
const USUAL_COLLISIONS: u64 = 6;
/// A collision of parked messages has been arranged, and is seldom repeated.
const USUAL_RELEASES: u64 = 24;
/// Messages that all look different share these counts, which bounds the effort.
const KINDS_MAX: u64 = 509;
