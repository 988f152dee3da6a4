//! Injects the faults of a [saved failure](crate::saved) when their triggers fire.
//!
//! As in a plan, faults of one kind never overlap, and none lasts longer than the file allows.

use std::cell::RefMut;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_cluster::hosts::CLIENTS;
use ovid_cluster::{Cluster, FOREVER, Fault, Kind, log_uniform, micros};

use super::{AIM_WAIT, LongFault, is_over};
use crate::attempt::{Attempt, SavedFault, Start};
use crate::faults;
use crate::run::Tester;
use crate::watchers::aim::Aim;
use crate::watchers::countdowns::Counted;
use crate::watchers::gaps::Survey;
use crate::watchers::trail::Trail;

struct Rounds<'a, 'b> {
    tester: &'b Tester<'a>,
    attempt: &'b Attempt,
    limit: Time,
    rng: Rng,
    /// The faults of this round, with the hosts that have their roles.
    faults: Vec<SavedFault>,
    start: Start,
    /// How many faults have begun.
    count: u64,
    long: Option<LongFault>,
}

impl Tester<'_> {
    pub(super) async fn follow_triggers(&self, attempt: &Attempt, limit: Time) -> Option<LongFault> {
        let (system, mut rng) = (self.system, Rng::new(attempt.seed));
        self.watchers().trail = Some(attempt.trail(system));
        if attempt.faults.is_empty() {
            return None;
        }
        self.watchers().calls.get_or_insert_default();
        // With these two, the run watches its steps, and knows who has acknowledged the last write.
        self.watchers().aim = Some(Aim::new(self.now(), system.fault_interval, rng.fork()));
        self.watchers().survey = Some(Survey::new(system, self.seed, self.now(), &[]));
        let (start, count) = (attempt.start, attempt.skews.len() as u64);
        let mut rounds =
            Rounds { tester: self, attempt, limit, rng, faults: Vec::new(), start, count, long: None };
        for _ in 0..attempt.rounds {
            rounds.play().await;
            rounds.start = Start::Anywhere;
            self.wait(limit, |cluster| cluster.active_faults().is_empty()).await;
        }
        if attempt.ends_early && self.now() < limit {
            self.cluster().set_calm_until(FOREVER);
        }
        rounds.long
    }

    async fn carry_out_saved(self, mut saved: SavedFault, [end, limit]: [Time; 2]) -> anyhow::Result<()> {
        if saved.is_staggered {
            self.order_restarts(&mut saved.fault.victims);
            return self.crash_staggered(&saved.fault).await;
        }
        self.inject(&saved.fault, end, limit).await
    }

    fn trail(&self) -> RefMut<'_, Trail> {
        RefMut::map(self.watchers(), |it| it.trail.as_mut().expect("an attempt has a trail"))
    }
}

impl Rounds<'_, '_> {
    async fn play(&mut self) {
        let tester = self.tester;
        self.faults.clone_from(&self.attempt.faults);
        let mut previous_us = 0;
        if self.start == Start::Anywhere {
            self.vary();
            self.rest().await;
            previous_us = self.faults[0].fault.at_us;
        }
        for place in 0..self.faults.len() {
            let Fault { kind, at_us, number, .. } = self.faults[place].fault;
            let gap = Duration::from_micros(at_us - std::mem::replace(&mut previous_us, at_us));
            let due = tester.now() + gap;
            tester.wait(self.limit, |it| it.active_faults().iter().all(|&(_, other)| other != kind)).await;
            let has_fired = self.await_trigger(place, due, gap).await;
            if matches!(kind, Kind::Custom(_)) || kind.destroys_data() {
                tester.wait(self.limit, |it| it.is_serving(self.faults[place].fault.victims[0])).await;
            }
            if tester.now() >= self.limit || tester.cluster().is_calm() {
                return;
            }
            tester.trail().fired.extend(has_fired.then_some(number));
            self.begin(self.faults[place].clone());
        }
    }

    /// Changes what the triggers leave open: some durations, and the roles of the other servers.
    fn vary(&mut self) {
        for SavedFault { fault, .. } in &mut self.faults {
            if self.rng.below(2) == 0 {
                fault.duration_us = fault.duration_us * log_uniform(1, 32, &mut self.rng) / 8;
                fault.seed = self.rng.number();
            }
        }
        let system = self.tester.system;
        if let Some(server) = self.rng.pick(&system.servers).filter(|_| self.rng.below(2) == 0) {
            let peers = self.attempt.peers(system, server.id);
            let other = peers[self.rng.index(peers.len())];
            self.exchange([server.id, other]);
        }
    }

    /// Lets the system recover and serve, for at most about as long as it had before the saved faults.
    async fn rest(&mut self) {
        let (tester, interval) = (self.tester, self.tester.system.fault_interval);
        let is_served = |it: &mut Cluster<'_>| it.recovery().is_over() || is_over(it);
        let end = (tester.now() + interval).max(tester.cluster().recovery().rest_end());
        tester.wait(self.limit.min(end), is_served).await;
        let saved_us = self.faults[0].fault.at_us;
        let longest_us = if self.attempt.rounds <= 3 { saved_us } else { saved_us.min(micros(interval)) };
        let pause = Duration::from_micros(longest_us * log_uniform(1, 16, &mut self.rng) / 16);
        let end = tester.now().max(tester.cluster().calm_until()).min(self.limit);
        tester.wait(self.limit.min(end + pause), is_over).await;
    }

    /// Waits for the moment of a fault that is `due` a `gap` after the previous one. Returns whether that was
    /// the moment that the file describes.
    async fn await_trigger(&mut self, place: usize, due: Time, gap: Duration) -> bool {
        let (tester, limit) = (self.tester, self.limit);
        let SavedFault { fault, trigger, .. } = self.faults[place].clone();
        // If its host has done nothing since the previous fault, it follows that fault.
        let Some(trigger) = trigger.filter(|it| place == 0 || it.delay < gap) else {
            tester.wait(limit.min(due), is_over).await;
            return true;
        };
        let (lead, ordinal) = match self.start {
            Start::Time(lead) => (lead, 0),
            Start::Ordinal => (gap, trigger.ordinal),
            Start::Anywhere => (gap / (1 << self.rng.below(4)), 0),
        };
        let left = due.since(tester.now()).saturating_sub(lead + trigger.delay);
        tester.wait(limit.min(tester.now() + left), is_over).await;
        // An earlier fault may have settled which server has the role.
        let mut hosts = self.attempt.peers(tester.system, trigger.host);
        hosts.retain(|&host| {
            self.faults[..place].iter().all(|it| is_symmetric(&it.fault, [host, trigger.host]))
        });
        tester.trail().arm(fault.number, hosts, ordinal);
        let has_come = |it: &mut Cluster<'_>| tester.trail().has_match() || is_over(it);
        let is_free = place == 0 && self.start == Start::Anywhere;
        let trigger_timeout =
            self.attempt.trigger_timeout.max(Duration::from_micros(if is_free { fault.at_us } else { 0 }));
        tester.wait(limit.min(due + trigger_timeout), has_come).await;
        let Some(found) = tester.trail().disarm(fault.number) else { return false };
        self.exchange([trigger.host, found.host]);
        self.linger(found.host, trigger.delay).await;
        found.has_key
    }

    /// An edit may have moved the fragile moment by some steps, or have shortened it.
    async fn linger(&mut self, host: u32, saved: Duration) {
        let tester = self.tester;
        let delay = match self.rng.below(8) {
            _ if self.start != Start::Anywhere => saved,
            0 | 1 => {
                let steps = (host, log_uniform(1, 4, &mut self.rng), Counted::Activity);
                tester.count_down(0, steps, self.limit.min(tester.now() + AIM_WAIT)).await;
                Duration::ZERO
            }
            2 => Duration::from_micros(log_uniform(32, 4096, &mut self.rng)),
            3 => self.rng.duration(Duration::ZERO, saved),
            4 => Duration::ZERO,
            _ => saved,
        };
        tester.wait(self.limit.min(tester.now() + delay), is_over).await;
    }

    fn exchange(&mut self, pair: [u32; 2]) {
        for SavedFault { fault, trigger, .. } in &mut self.faults {
            let ends = fault.cuts.iter_mut().flat_map(|(from, to)| [from, to]);
            for host in fault.victims.iter_mut().chain(ends).chain(trigger.as_mut().map(|it| &mut it.host)) {
                *host = exchanged(*host, pair);
            }
        }
    }

    fn begin(&mut self, mut saved: SavedFault) {
        let (tester, system, fault) = (self.tester, self.tester.system, &mut saved.fault);
        self.count += 1;
        fault.number = self.count;
        fault.duration_us = fault.duration_us.min(micros(system.longest_fault));
        let links = fault.links().map(|link| faults::describe_link(system, fault.kind, link));
        fault.text = fault.describe(system, &listed(links));
        let mut end = tester.now() + Duration::from_micros(fault.duration_us);
        if fault.is_long && self.long.is_none_or(|(_, other)| other < end) {
            self.long = Some(((fault.number, fault.kind), end));
        } else {
            end = end.min(self.limit);
        }
        tester.cluster().activate(fault);
        tester.spawn(tester.clone().carry_out_saved(saved, [end, self.limit]));
    }
}

/// The host that takes the place of one when two servers, with their clients, exchange their roles.
fn exchanged(host: u32, [one, other]: [u32; 2]) -> u32 {
    let pairs =
        [(one, other), (other, one), (CLIENTS + one, CLIENTS + other), (CLIENTS + other, CLIENTS + one)];
    pairs.iter().find(|&&(from, _)| from == host).map_or(host, |&(_, to)| to)
}

/// Whether a fault treats two servers alike.
fn is_symmetric(fault: &Fault, pair: [u32; 2]) -> bool {
    let cuts: SortedSet<_> = fault.cuts.iter().copied().collect();
    fault.victims.iter().all(|&host| fault.victims.contains(&exchanged(host, pair)))
        && cuts.iter().all(|&(from, to)| cuts.contains(&(exchanged(from, pair), exchanged(to, pair))))
}
