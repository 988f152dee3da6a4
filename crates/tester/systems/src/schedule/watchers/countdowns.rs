//! Lets a fault wait until a host has taken some more steps.

use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Action, Step};

/// By the numbers of the faults that wait.
#[derive(Default)]
pub(crate) struct Countdowns(SortedMap<u64, Countdown>);

#[derive(Clone, Copy)]
pub(crate) struct Countdown {
    pub(crate) host: u32,
    pub(crate) steps: u64,
    pub(crate) counted: Counted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counted {
    /// Sending messages or using the disk.
    Activity,
    Disk,
    /// Renaming or deleting a file.
    Replacement,
}

impl Countdowns {
    pub(crate) fn begin(&mut self, number: u64, countdown: Countdown) {
        self.0.insert(number, countdown);
    }

    pub(crate) fn is_over(&self, number: u64) -> bool {
        self.0[&number].steps == 0
    }

    pub(crate) fn end(&mut self, number: u64) {
        self.0.remove(&number);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one is over.
    pub(super) fn observe(&mut self, step: &Step<'_>) -> bool {
        if !matches!(step.action, Action::Activity(_) | Action::Replacement) {
            return false;
        }
        for countdown in self.0.values_mut().filter(|it| it.counts(step)) {
            countdown.steps = countdown.steps.saturating_sub(1);
        }
        self.0.values().any(|countdown| countdown.steps == 0)
    }
}

impl Countdown {
    fn counts(&self, step: &Step<'_>) -> bool {
        let is_own = step.host == self.host;
        match (self.counted, step.action) {
            (Counted::Activity, Action::Activity(activity)) => is_own || activity.guests.contains(&self.host),
            (Counted::Disk, Action::Activity(activity)) => is_own && activity.disk_use.is_some(),
            (Counted::Replacement, Action::Replacement) => is_own,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::time::Time;
    use ovid_cluster::Activity;

    use super::*;

    fn step(host: u32, action: Action<'_>) -> Step<'_> {
        Step { at: Time::ZERO, now: Time::ZERO, host, action, allows_fault: true, faults: &[] }
    }

    fn sending(guests: &[u32]) -> Action<'_> {
        Action::Activity(Activity {
            messages: &[],
            disk_use: None,
            began: ovid_engine::Position::default(),
            shape: 0,
            previous_shape: 0,
            guests,
        })
    }

    #[test]
    fn only_the_chosen_steps_of_the_chosen_host_count() {
        let mut countdowns = Countdowns::default();
        countdowns.begin(1, Countdown { host: 2, steps: 1, counted: Counted::Disk });
        countdowns.begin(2, Countdown { host: 2, steps: 1, counted: Counted::Replacement });
        assert!(!countdowns.observe(&step(2, sending(&[]))));
        assert!(!countdowns.observe(&step(1, Action::Replacement)));
        assert!(countdowns.observe(&step(2, Action::Replacement)));
        assert!(countdowns.is_over(2) && !countdowns.is_over(1));
    }

    #[test]
    fn a_command_inside_a_server_shares_its_activity() {
        let mut countdowns = Countdowns::default();
        countdowns.begin(1, Countdown { host: 301, steps: 2, counted: Counted::Activity });
        let results = [&[301][..], &[], &[301]].map(|guests| countdowns.observe(&step(1, sending(guests))));
        assert_eq!(results, [false, false, true]);
    }
}
