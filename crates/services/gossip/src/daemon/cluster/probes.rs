//! Failure detection: tracks outstanding probes and indirect probe requests.
//!
//! The members form a ring, ordered by id, and each member watches (regularly probes) its two successors.
//! Every member is therefore watched by two others, and a failure is noticed within one probe interval.
//! (SWIM, by contrast, picks targets at random, so some failures go unnoticed for three intervals or more.) A
//! member also probes a random member occasionally, to compare digests. An unanswered probe is retried before
//! the target is suspected ([`Attempt`]): first directly, and then indirectly through other members, called
//! *helpers*.
//!
//! As in Lifeguard, a member that is itself slow waits longer before it suspects others (Dadgar, Phillips and
//! Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection", DSN-W 2018).
//! [`LocalHealth`] is Lifeguard's local health score.
//!
//! The `foca` crate is not used because, like SWIM, it picks its targets at random.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug)]
pub(super) struct Probes {
    probes: SortedMap<MemberId, Probe>,
    /// The deadlines of the indirect probes that this member runs on behalf of others, by target and
    /// requester.
    ping_reqs: SortedMap<(MemberId, MemberId), Time>,
    pub(super) next_at: Time,
    pub(super) turn: u32,
    /// How many ring successors are watched. The number doubles each time a probe fails, up to `WATCHED_MAX`.
    pub(super) watch_count: usize,
    pub(super) health: LocalHealth,
    /// The smoothed round-trip time.
    pub(super) smoothed_rtt: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The sequence number of the ping.
    number: u64,
    sent_at: Time,
    /// The previous ping, whose ack may still arrive.
    previous: Option<(u64, Time)>,
    deadline: Time,
    attempt: Attempt,
    /// How many helpers were sent a `PingReq` and have not replied at all.
    missing_nacks: u8,
}

/// The successive attempts of one probe. Probes are retried because packets get lost, and a false suspicion
/// is costly: it is gossiped to every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attempt {
    First,
    Second,
    /// The member pings the target again, and also asks helpers to probe it.
    Third,
    /// The member asks a new set of helpers, in case the previous ones have broken links.
    Fourth,
}

/// Lifeguard's local health score: how slow this member or its network is. 0 is healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LocalHealth(u8);

/// The action to take when a probe times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeTimeout {
    Again(MemberId, Attempt),
    /// Both direct and indirect probes have failed.
    Suspect(MemberId),
    /// Tell the requester of an indirect probe that the target did not respond.
    Nack {
        member: MemberId,
        requester: MemberId,
    },
}

/// How many ring successors are normally watched.
pub(super) const WATCHED: usize = 2;
/// The maximum number of successors watched after repeated failures.
const WATCHED_MAX: usize = 64;
/// The bounds of the ack timeout, before the local health multiplier is applied.
const ACK_TIMEOUT_MIN: Duration = Duration::from_millis(200);
const ACK_TIMEOUT_MAX: Duration = Duration::from_millis(800);
const HEALTH_MAX: u8 = 7;
/// The maximum number of concurrent indirect probes for other members.
const PING_REQS_MAX: usize = 256;

impl LocalHealth {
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
            probes: SortedMap::new(),
            ping_reqs: SortedMap::new(),
            next_at: now,
            turn: 0,
            watch_count: WATCHED,
            health: LocalHealth::default(),
            smoothed_rtt: ACK_TIMEOUT_MIN / 4,
        }
    }

    /// How long to wait for an ack.
    fn ack_timeout(&self) -> Duration {
        (self.smoothed_rtt * 4).clamp(ACK_TIMEOUT_MIN, ACK_TIMEOUT_MAX) * self.health.factor()
    }

    /// Whether the member is being probed.
    pub(super) fn is_running(&self, member: MemberId) -> bool {
        self.probes.contains_key(&member)
    }

    /// Notes that ping `number` was sent to `member`, and that `others` helpers were asked to probe it.
    pub(super) fn sent(&mut self, now: Time, member: MemberId, number: u64, attempt: Attempt, others: u8) {
        let time = match attempt {
            Attempt::First | Attempt::Second => self.ack_timeout() / 2,
            Attempt::Third | Attempt::Fourth => self.ack_timeout() * 3 / 4,
        };
        // The last attempt ends before its helpers can send a nack, so keep the count of missing nacks from
        // the previous attempt.
        let previous = self.probes.get(&member).copied();
        let missing_nacks =
            if attempt == Attempt::Fourth { previous.map_or(0, |probe| probe.missing_nacks) } else { others };
        let previous = previous.map(|probe| (probe.number, probe.sent_at));
        let probe = Probe { number, sent_at: now, previous, deadline: now + time, attempt, missing_nacks };
        self.probes.insert(member, probe);
    }

    /// Completes the probe of `member` because a packet from it has arrived. Any packet proves that it is
    /// alive.
    pub(super) fn heard(&mut self, member: MemberId) {
        if self.probes.remove(&member).is_some_and(|probe| probe.attempt == Attempt::First) {
            self.health.better();
        }
        if self.probes.is_empty() {
            self.watch_count = WATCHED;
        }
    }

    /// Measures the round-trip time, if `number` is the sequence number of one of the probe's last two pings.
    pub(super) fn measure_rtt(&mut self, now: Time, member: MemberId, number: u64) -> Option<Duration> {
        let probe = self.probes.get(&member)?;
        let packets = [Some((probe.number, probe.sent_at)), probe.previous];
        let (_, sent_at) = packets.into_iter().flatten().find(|(sent, _)| *sent == number)?;
        let time = now.since(sent_at);
        self.smoothed_rtt = (self.smoothed_rtt * 7 + time) / 8;
        Some(time)
    }

    /// Records a helper's nack for `member`.
    pub(super) fn nack_received(&mut self, member: MemberId) {
        if let Some(probe) = self.probes.get_mut(&member) {
            probe.missing_nacks = probe.missing_nacks.saturating_sub(1);
        }
    }

    /// Accepts a request to probe `member` indirectly. Returns `false` if too many are in progress.
    pub(super) fn accept_ping_req(&mut self, now: Time, member: MemberId, requester: MemberId) -> bool {
        let has_room = self.ping_reqs.len() < PING_REQS_MAX;
        if has_room {
            // A repeated request does not extend the deadline.
            self.ping_reqs.entry((member, requester)).or_insert(now + ACK_TIMEOUT_MIN);
        }
        has_room
    }

    /// Removes and returns the requesters of indirect probes of `member`, which has just been heard from.
    pub(super) fn take_requesters(&mut self, member: MemberId) -> Vec<MemberId> {
        let of_member = self.ping_reqs.range((member, MemberId::default())..=(member, MemberId(u64::MAX)));
        let requesters: Vec<MemberId> = of_member.map(|((_, requester), _)| *requester).collect();
        for requester in &requesters {
            self.ping_reqs.remove(&(member, *requester));
        }
        requesters
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.probes.remove(&member);
    }

    /// Collects the probes and indirect probes that have timed out.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<ProbeTimeout> {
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
                overdue.push(ProbeTimeout::Again(member, next));
            } else {
                self.probes.remove(&member);
                self.watch_count = (self.watch_count * 2).min(WATCHED_MAX);
                // If helpers did not even send a nack, the local member may be the one that is isolated.
                if probe.missing_nacks > 0 {
                    self.health.worse();
                }
                overdue.push(ProbeTimeout::Suspect(member));
            }
        }
        let late = self.ping_reqs.iter().filter(|(_, at)| **at <= now);
        let late: Vec<(MemberId, MemberId)> = late.map(|(ping_req, _)| *ping_req).collect();
        for (member, requester) in late {
            self.ping_reqs.remove(&(member, requester));
            overdue.push(ProbeTimeout::Nack { member, requester });
        }
        overdue
    }

    /// Extends all probe deadlines after the local process has stalled, so that the stall does not make it
    /// suspect other members.
    pub(super) fn delay_all(&mut self, by: Duration) {
        self.probes.values_mut().for_each(|probe| probe.deadline = probe.deadline + by);
    }

    pub(super) fn deadline(&self) -> Time {
        let probes = self.probes.values().map(|probe| probe.deadline);
        probes.chain(self.ping_reqs.values().copied()).chain([self.next_at]).min().expect("at least one")
    }
}
