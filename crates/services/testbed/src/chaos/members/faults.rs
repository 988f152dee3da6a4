//! The fault plan of a whole run, determined by a random seed. Faults that affect different members of the
//! cluster may overlap in time.

use std::fmt;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};

use crate::chaos::faults::FaultKind;

/// A fault and the members that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. The members later restart with the same data and addresses.
    Kill(Vec<usize>),
    /// SIGSTOP, and SIGCONT later.
    Freeze(usize),
    /// The members are partitioned from the rest, but can still reach each other.
    Cut(Vec<usize>),
    /// SIGKILL to a member, whose data is deleted before it restarts.
    Wipe(usize),
    /// The member's host gets a new address.
    Move(usize, Moving),
}

/// What happens to a member while its host changes address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moving {
    /// The member is killed, and restarts at the new address.
    Killed,
    /// The member leaves gracefully on SIGTERM, and restarts at the new address.
    Stopped,
    /// The member keeps running. This needs network namespaces; without them, the member is killed instead.
    Running,
}

/// A fault with its start and end times, relative to the start of the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    pub from: Duration,
    pub until: Duration,
    pub fault: Fault,
}

/// The minimum and maximum time between the starts of two consecutive faults. With 20 members, each member
/// fails about every 40 seconds.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_millis(3500);
/// The distribution of fault durations. Each pair is a cumulative percentage of faults and their maximum
/// duration. Most faults are short. Others last long enough for all members to notice, or for partitioned
/// members to declare the others dead.
const DURATIONS: [(u8, Duration); 3] =
    [(50, Duration::from_secs(3)), (85, Duration::from_secs(15)), (100, Duration::from_secs(60))];
/// The number of members that never change address. They are the contact points through which all others
/// join.
pub const FIXED: usize = 3;

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) => FaultKind::Kill,
            Self::Freeze(_) => FaultKind::Freeze,
            Self::Cut(_) => FaultKind::Cut,
            Self::Wipe(_) => FaultKind::Wipe,
            Self::Move(..) => FaultKind::Move,
        }
    }

    /// The members that the fault affects.
    pub fn members(&self) -> &[usize] {
        match self {
            Self::Kill(members) | Self::Cut(members) => members,
            Self::Freeze(member) | Self::Wipe(member) | Self::Move(member, _) => std::slice::from_ref(member),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::Kill(_) => "kill -9 of",
            Self::Freeze(_) => "freeze",
            Self::Cut(_) => "cut off",
            Self::Wipe(_) => "kill -9 and delete the data of",
            Self::Move(_, Moving::Killed) => "kill -9 and move",
            Self::Move(_, Moving::Stopped) => "stop and move",
            Self::Move(_, Moving::Running) => "move",
        };
        let members: Vec<String> = self.members().iter().map(|member| super::name_of(*member)).collect();
        write!(f, "{what} {}", members.join(", "))
    }
}

/// Plans the faults of a run, ordered by start time. All of them end within `duration`.
pub fn plan(seed: u64, members: usize, kinds: &[FaultKind], duration: Duration) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed);
    let mut faults = Vec::new();
    let mut free_from = vec![Duration::ZERO; members];
    let mut split_until = Duration::ZERO;
    let mut next_kinds = Vec::new();
    let mut from = Duration::ZERO;
    loop {
        from += rng.duration(PAUSE_MIN, PAUSE_MAX);
        if from >= duration {
            return faults;
        }
        let mut free: Vec<usize> = (0..members).filter(|&member| free_from[member] <= from).collect();
        // Keep at least half of the members healthy. The exception is a simulated power failure, which kills
        // every member that is still healthy.
        if free.len() <= members / 2 {
            continue;
        }
        if next_kinds.is_empty() {
            next_kinds = kinds.to_vec();
            rng.shuffle(&mut next_kinds);
        }
        let kind = next_kinds.pop().unwrap_or(FaultKind::Kill);
        rng.shuffle(&mut free);
        let spare = free.len() - members / 2;
        let fault = match kind {
            FaultKind::Kill => Fault::Kill(several(&mut rng, &free, spare, free.len())),
            FaultKind::Freeze => Fault::Freeze(free[0]),
            FaultKind::Cut if from < split_until => Fault::Cut(vec![free[0]]),
            FaultKind::Cut => Fault::Cut(several(&mut rng, &free, spare, spare)),
            FaultKind::Wipe => Fault::Wipe(free[0]),
            FaultKind::Move => match free.iter().find(|member| **member >= FIXED) {
                Some(member) => Fault::Move(*member, moving(&mut rng)),
                None => continue,
            },
        };
        let percent = rng.below(100);
        let (_, longest) = DURATIONS
            .into_iter()
            .find(|(up_to, _)| percent < u64::from(*up_to))
            .expect("the percentages reach 100");
        let until = match fault {
            Fault::Move(_, Moving::Running) => from,
            _ => (from + rng.duration(Duration::ZERO, longest)).min(duration),
        };
        for member in fault.members() {
            free_from[*member] = until;
        }
        if matches!(&fault, Fault::Cut(members) if members.len() > 1) {
            split_until = until;
        }
        faults.push(PlannedFault { from, until, fault });
    }
}

/// Picks members from `free`. The count is usually 1, sometimes a random number up to `some`, and rarely
/// exactly `most`.
fn several(rng: &mut Rng, free: &[usize], some: usize, most: usize) -> Vec<usize> {
    let count = match rng.below(20) {
        0..13 => 1,
        13..19 => 1 + rng.index(some),
        _ => most,
    };
    free[..count].to_vec()
}

fn moving(rng: &mut Rng) -> Moving {
    if rng.chance(Probability::percent(40)) {
        return Moving::Running;
    }
    if rng.chance(Probability::percent(50)) { Moving::Stopped } else { Moving::Killed }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [FaultKind; 5] =
        [FaultKind::Kill, FaultKind::Freeze, FaultKind::Cut, FaultKind::Wipe, FaultKind::Move];
    const TIME: Duration = Duration::from_secs(600);

    #[test]
    fn a_seed_determines_the_plan_and_every_kind_occurs() {
        let faults = plan(7, 20, &KINDS, TIME);
        assert_eq!(faults, plan(7, 20, &KINDS, TIME));
        assert_ne!(faults, plan(8, 20, &KINDS, TIME));
        for kind in KINDS {
            let count = faults.iter().filter(|planned| planned.fault.kind() == kind).count();
            assert!(count * KINDS.len() * 2 > faults.len(), "{count} of {} are {kind:?}", faults.len());
        }
        assert!(
            faults.iter().any(|planned| planned.fault.members().len() > 10),
            "a power failure among {} faults",
            faults.len()
        );
    }

    #[test]
    fn a_member_has_one_fault_at_a_time_and_all_end_with_the_plan() {
        for seed in 0..50 {
            let faults = plan(seed, 5, &KINDS, TIME);
            let mut until = [Duration::ZERO; 5];
            let mut split_until = Duration::ZERO;
            for planned in &faults {
                assert!(planned.from <= planned.until && planned.until <= TIME, "{planned:?}");
                for member in planned.fault.members() {
                    assert!(until[*member] <= planned.from, "{planned:?}");
                    until[*member] = planned.until;
                }
                if planned.fault.kind() == FaultKind::Cut && planned.fault.members().len() > 1 {
                    assert!(split_until <= planned.from, "the network has two sides: {planned:?}");
                    split_until = planned.until;
                }
            }
            assert!(faults.len() > 20, "{} faults", faults.len());
        }
    }
}
