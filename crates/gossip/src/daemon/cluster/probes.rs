//! Probes: which members this one watches, and whether they answer.
//!
//! Each member watches the next two in a ring, so that each is watched by two others, and a dead one is noticed within one interval. (SWIM
//! probes members at random; then some dead ones wait for three intervals or longer.) Now and then it also probes a random one, which
//! compares what the two know. A probe without an answer is repeated, and others help, before a member is suspected ([`Attempt`]).
//!
//! Lifeguard (Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection", DSN-W 2018): a member
//! that is slow itself waits longer before it suspects others. Its [`Health`] says how slow it is.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug)]
pub(super) struct Probes {
    probes: BTreeMap<MemberId, Probe>,
    /// Requests of others: the member to reach, for whom, and until when.
    errands: BTreeMap<(MemberId, MemberId), Time>,
    pub(super) next_at: Time,
    pub(super) turn: u32,
    /// How many members behind this one are watched. It grows while they die one after the other.
    pub(super) reach: usize,
    pub(super) health: Health,
    /// The usual time until an answer.
    pub(super) usual: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The number of the packet that asks.
    number: u64,
    sent_at: Time,
    /// The packet before, which may still be answered.
    former: Option<(u64, Time)>,
    deadline: Time,
    attempt: Attempt,
    /// How many members were asked to reach it, too, and have not answered at all.
    silent: u8,
}

/// A probe is repeated, since packets are lost. So a suspicion, of which all members hear, is seldom wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attempt {
    First,
    Second,
    /// Together with others.
    Third,
    /// Together with yet others: the links of the former may be broken.
    Fourth,
}

/// How slow this member or its network is: 0 is as it should be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Health(u8);

/// What to do about a probe that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overdue {
    Again(MemberId, Attempt),
    /// Neither this member nor others have reached it.
    Suspect(MemberId),
    /// Tell the asker that the member has not answered.
    NotReached {
        member: MemberId,
        asker: MemberId,
    },
}

/// How many members behind this one are watched.
pub(super) const WATCHED: usize = 2;
/// The longest stretch that is watched after many failures.
const REACH_MAX: usize = 64;
/// The shortest and the longest time to wait for an answer, before health counts.
const ANSWER_MIN: Duration = Duration::from_millis(200);
const ANSWER_MAX: Duration = Duration::from_millis(800);
const HEALTH_MAX: u8 = 7;
/// Requests of others that are remembered.
const ERRANDS_MAX: usize = 256;

impl Health {
    pub(super) fn worse(&mut self) {
        self.0 = (self.0 + 1).min(HEALTH_MAX);
    }

    pub(super) fn better(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// By which factor this member takes its time.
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

    /// How long to wait for an answer.
    fn patience(&self) -> Duration {
        (self.usual * 4).clamp(ANSWER_MIN, ANSWER_MAX) * self.health.factor()
    }

    /// Whether the member is being probed.
    pub(super) fn is_running(&self, member: MemberId) -> bool {
        self.probes.contains_key(&member)
    }

    /// The packet with this number asks a member, and so do others.
    pub(super) fn sent(&mut self, now: Time, member: MemberId, number: u64, attempt: Attempt, others: u8) {
        let time = match attempt {
            Attempt::First | Attempt::Second => self.patience() / 2,
            Attempt::Third | Attempt::Fourth => self.patience() * 3 / 4,
        };
        // Those who are asked last have no time to answer that they have not reached it.
        let former = self.probes.get(&member).copied();
        let silent = if attempt == Attempt::Fourth { former.map_or(0, |probe| probe.silent) } else { others };
        let former = former.map(|probe| (probe.number, probe.sent_at));
        let probe = Probe { number, sent_at: now, former, deadline: now + time, attempt, silent };
        self.probes.insert(member, probe);
    }

    /// A packet of a member has arrived, so it is alive.
    pub(super) fn heard(&mut self, member: MemberId) {
        if self.probes.remove(&member).is_some_and(|probe| probe.attempt == Attempt::First) {
            self.health.better();
        }
        if self.probes.is_empty() {
            self.reach = WATCHED;
        }
    }

    /// The time that an answer has taken, if it answers one of the last two packets of a probe.
    pub(super) fn time_of(&mut self, now: Time, member: MemberId, number: u64) -> Option<Duration> {
        let probe = self.probes.get(&member)?;
        let packets = [Some((probe.number, probe.sent_at)), probe.former];
        let (_, sent_at) = packets.into_iter().flatten().find(|(sent, _)| *sent == number)?;
        let time = now.since(sent_at);
        self.usual = (self.usual * 7 + time) / 8;
        Some(time)
    }

    /// A member that was asked to reach another one has answered that it cannot.
    pub(super) fn not_reached(&mut self, member: MemberId) {
        if let Some(probe) = self.probes.get_mut(&member) {
            probe.silent = probe.silent.saturating_sub(1);
        }
    }

    /// Another member asks whether `member` is alive. `false` if too many do.
    pub(super) fn accept_errand(&mut self, now: Time, member: MemberId, asker: MemberId) -> bool {
        let has_room = self.errands.len() < ERRANDS_MAX;
        if has_room {
            // A repeated request does not put off the answer.
            self.errands.entry((member, asker)).or_insert(now + ANSWER_MIN);
        }
        has_room
    }

    /// Those who have asked for a member that has just been heard.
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

    /// Takes what is due.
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
                // Members that do not answer either are a sign that this one is cut off.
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

    /// This member has slept for so long. Nobody else is to blame for that.
    pub(super) fn delay_all(&mut self, by: Duration) {
        self.probes.values_mut().for_each(|probe| probe.deadline = probe.deadline + by);
    }

    pub(super) fn deadline(&self) -> Time {
        let probes = self.probes.values().map(|probe| probe.deadline);
        probes.chain(self.errands.values().copied()).chain([self.next_at]).min().expect("at least one")
    }
}
