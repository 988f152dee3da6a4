//! Failure detection: tracks outstanding probes and indirect probe requests.
//!
//! Each member watches the next two members in a ring. Every member is therefore watched by two others, and a
//! failure is noticed within one probe interval. (SWIM picks targets at random, so some failures go unnoticed
//! for three intervals or more.) A member also probes a random member occasionally, to compare digests. An
//! unanswered probe is retried, first directly and then indirectly, before the target is suspected
//! ([`Attempt`]).
//!
//! Lifeguard (Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//! Detection", DSN-W 2018): a member that is slow itself waits longer before it suspects others. [`Health`]
//! is its local health score.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug)]
pub(super) struct Probes {
    probes: BTreeMap<MemberId, Probe>,
    /// The deadlines of indirect probes run for other members, by target and requester.
    errands: BTreeMap<(MemberId, MemberId), Time>,
    pub(super) next_at: Time,
    pub(super) turn: u32,
    /// How many ring successors are watched. The number grows while successive probes fail.
    pub(super) reach: usize,
    pub(super) health: Health,
    /// The smoothed round-trip time.
    pub(super) usual: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The sequence number of the ping.
    number: u64,
    sent_at: Time,
    /// The previous ping, whose ack may still arrive.
    former: Option<(u64, Time)>,
    deadline: Time,
    attempt: Attempt,
    /// How many helpers were sent a `PingReq` and have not replied at all.
    silent: u8,
}

/// Probes are retried because packets get lost. Suspicions are gossiped to every member, so they should
/// rarely be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attempt {
    First,
    Second,
    /// Also probes indirectly, through helpers.
    Third,
    /// Uses a new set of helpers, in case the previous helpers' links are broken.
    Fourth,
}

/// Lifeguard's local health score: how slow this member or its network is. 0 is healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Health(u8);

/// The action to take when a probe times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overdue {
    Again(MemberId, Attempt),
    /// Both direct and indirect probes have failed.
    Suspect(MemberId),
    /// Tell the requester of an indirect probe that the target did not respond.
    NotReached {
        member: MemberId,
        asker: MemberId,
    },
}

/// How many ring successors are normally watched.
pub(super) const WATCHED: usize = 2;
/// The maximum number of successors watched after repeated failures.
const REACH_MAX: usize = 64;
/// The bounds of the ack timeout, before the local health multiplier is applied.
const ANSWER_MIN: Duration = Duration::from_millis(200);
const ANSWER_MAX: Duration = Duration::from_millis(800);
const HEALTH_MAX: u8 = 7;
/// The maximum number of concurrent indirect probes for other members.
const ERRANDS_MAX: usize = 256;

impl Health {
    pub(super) fn worse(&mut self) {
        self.0 = (self.0 + 1).min(HEALTH_MAX);
    }

    pub(super) fn better(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// The local health multiplier, which scales timeouts.
    pub(super) fn factor(self) -> u32 {
        1 + u32::from(self.0)
    }
}

impl Probes {
    pub(super) fn new(now: Time) -> Self {
        Self {
            probes: BTreeMap::new(),
            errands: BTreeMap::new(),
            next_at: now,
            turn: 0,
            reach: WATCHED,
            health: Health::default(),
            usual: ANSWER_MIN / 4,
        }
    }

    /// How long to wait for an ack.
    fn patience(&self) -> Duration {
        (self.usual * 4).clamp(ANSWER_MIN, ANSWER_MAX) * self.health.factor()
    }

    /// Whether the member is being probed.
    pub(super) fn is_running(&self, member: MemberId) -> bool {
        self.probes.contains_key(&member)
    }

    /// Records that ping `number` was sent to `member`, and that `others` helpers were asked to probe it.
    pub(super) fn sent(&mut self, now: Time, member: MemberId, number: u64, attempt: Attempt, others: u8) {
        let time = match attempt {
            Attempt::First | Attempt::Second => self.patience() / 2,
            Attempt::Third | Attempt::Fourth => self.patience() * 3 / 4,
        };
        // The last attempt's helpers have no time to send a nack, so keep the previous count.
        let former = self.probes.get(&member).copied();
        let silent = if attempt == Attempt::Fourth { former.map_or(0, |probe| probe.silent) } else { others };
        let former = former.map(|probe| (probe.number, probe.sent_at));
        let probe = Probe { number, sent_at: now, former, deadline: now + time, attempt, silent };
        self.probes.insert(member, probe);
    }

    /// Completes the probe of `member`: any packet from it proves that it is alive.
    pub(super) fn heard(&mut self, member: MemberId) {
        if self.probes.remove(&member).is_some_and(|probe| probe.attempt == Attempt::First) {
            self.health.better();
        }
        if self.probes.is_empty() {
            self.reach = WATCHED;
        }
    }

    /// Measures the round-trip time, if `number` is one of the probe's last two pings.
    pub(super) fn time_of(&mut self, now: Time, member: MemberId, number: u64) -> Option<Duration> {
        let probe = self.probes.get(&member)?;
        let packets = [Some((probe.number, probe.sent_at)), probe.former];
        let (_, sent_at) = packets.into_iter().flatten().find(|(sent, _)| *sent == number)?;
        let time = now.since(sent_at);
        self.usual = (self.usual * 7 + time) / 8;
        Some(time)
    }

    /// Records a helper's nack for `member`.
    pub(super) fn not_reached(&mut self, member: MemberId) {
        if let Some(probe) = self.probes.get_mut(&member) {
            probe.silent = probe.silent.saturating_sub(1);
        }
    }

    /// Accepts a request to probe `member` indirectly. Returns `false` if too many are in progress.
    pub(super) fn accept_errand(&mut self, now: Time, member: MemberId, asker: MemberId) -> bool {
        let has_room = self.errands.len() < ERRANDS_MAX;
        if has_room {
            // A repeated request does not extend the deadline.
            self.errands.entry((member, asker)).or_insert(now + ANSWER_MIN);
        }
        has_room
    }

    /// Removes and returns the requesters of indirect probes of `member`, which has just been heard from.
    pub(super) fn take_askers(&mut self, member: MemberId) -> Vec<MemberId> {
        let of_member = self.errands.range((member, MemberId::default())..=(member, MemberId(u64::MAX)));
        let askers: Vec<MemberId> = of_member.map(|((_, asker), _)| *asker).collect();
        for asker in &askers {
            self.errands.remove(&(member, *asker));
        }
        askers
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.probes.remove(&member);
    }

    /// Collects the probes and indirect probes that have timed out.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<Overdue> {
        let due = self.probes.iter().filter(|(_, probe)| probe.deadline <= now);
        let due: Vec<(MemberId, Probe)> = due.map(|(member, probe)| (*member, *probe)).collect();
        let mut overdue = Vec::new();
        for (member, probe) in due {
            let next = match probe.attempt {
                Attempt::First => Some(Attempt::Second),
                Attempt::Second => Some(Attempt::Third),
                Attempt::Third => Some(Attempt::Fourth),
                Attempt::Fourth => None,
            };
            if let Some(next) = next {
                overdue.push(Overdue::Again(member, next));
            } else {
                self.probes.remove(&member);
                self.reach = (self.reach * 2).min(REACH_MAX);
                // Missing nacks suggest that the local member is the one that is isolated.
                if probe.silent > 0 {
                    self.health.worse();
                }
                overdue.push(Overdue::Suspect(member));
            }
        }
        let late = self.errands.iter().filter(|(_, at)| **at <= now);
        let late: Vec<(MemberId, MemberId)> = late.map(|(errand, _)| *errand).collect();
        for (member, asker) in late {
            self.errands.remove(&(member, asker));
            overdue.push(Overdue::NotReached { member, asker });
        }
        overdue
    }

    /// Extends all probe deadlines after a local stall, so that other members are not blamed for it.
    pub(super) fn delay_all(&mut self, by: Duration) {
        self.probes.values_mut().for_each(|probe| probe.deadline = probe.deadline + by);
    }

    pub(super) fn deadline(&self) -> Time {
        let probes = self.probes.values().map(|probe| probe.deadline);
        probes.chain(self.errands.values().copied()).chain([self.next_at]).min().expect("at least one")
    }
}
