//! Turns the faults of a saved failure into the entries of one attempt. A *round* has each of them once.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_cluster::{Kind, log_uniform, micros};

use super::failure::SavedFault;
use crate::file::System;
use crate::schedule::attempt::{self, Cue, Lag, Lookout, Opening};
use crate::schedule::watchers::roles;
use crate::schedule::watchers::trigger::{Tolerance, Trigger};
use crate::schedule::{Entry, Start};

pub(super) struct Rounds<'a> {
    pub(super) system: &'a System,
    pub(super) count: u64,
    /// That of the first round. The others are [`Timing::Anywhere`].
    pub(super) timing: Timing,
    /// How long a fault waits for its trigger after its time. It then begins anyway.
    pub(super) trigger_timeout: Duration,
    /// Whether each fault keeps its saved hosts, although another server may have their role by now.
    pub(super) keeps_hosts: bool,
    pub(super) tolerance: Tolerance,
}

/// When the triggers of a round may fire.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    /// From this long before their saved times.
    Saved(Duration),
    /// After as many such steps as in the saved run.
    Ordinal,
    Anywhere,
}

impl Rounds<'_> {
    /// The entries are numbered from 1.
    pub(super) fn entries(&self, saved: &[SavedFault], rng: &mut Rng) -> Vec<Entry> {
        let (skews, faults): (Vec<_>, Vec<_>) = saved.iter().partition(|it| it.fault.kind == Kind::ClockSkew);
        let skews = skews.into_iter().map(|it| Entry { fault: it.fault.clone(), start: Start::Boot });
        let mut all: Vec<_> = skews.collect();
        for round in 0..if faults.is_empty() { 0 } else { self.count } {
            let timing = if round == 0 { self.timing } else { Timing::Anywhere };
            for mut entry in self.round(&faults, timing, rng) {
                entry.fault.number = all.len() as u64 + 1;
                all.push(entry);
            }
        }
        all
    }

    fn round(&self, faults: &[&SavedFault], timing: Timing, rng: &mut Rng) -> Vec<Entry> {
        let mut copies: Vec<_> = faults.iter().map(|it| it.fault.clone()).collect();
        let (mut opening, mut previous, mut exchange) = (Some(Opening::AtOnce), Duration::ZERO, None);
        // This changes what the triggers leave open: some durations, and the roles of the other servers.
        if timing == Timing::Anywhere {
            for fault in &mut copies {
                if rng.below(2) == 0 {
                    fault.duration_us = fault.duration_us * log_uniform(1, 32, rng) / 8;
                    fault.duration_us = fault.duration_us.min(micros(self.system.longest_fault));
                    fault.seed = rng.number();
                }
            }
            if let Some(server) = rng.pick(&self.system.servers).filter(|_| rng.below(2) == 0) {
                let peers = self.peers(server.id);
                exchange = Some([server.id, peers[rng.index(peers.len())]]);
            }
            opening = Some(Opening::AfterRest(self.rest(faults[0].at, rng)));
            previous = faults[0].at;
        }
        let mut entries = Vec::new();
        for (saved, fault) in faults.iter().zip(copies) {
            let (delay, is_first) = (saved.at.saturating_sub(previous), entries.is_empty());
            previous = saved.at;
            // If its host has done nothing since the previous fault, it follows that fault.
            let trigger = saved.trigger.as_ref().filter(|it| is_first || it.delay < delay);
            let mut watch = trigger.map(|it| self.lookout(it, timing, delay, rng));
            if let Some(lookout) = watch.as_mut().filter(|_| is_first && timing == Timing::Anywhere) {
                lookout.timeout = lookout.timeout.max(saved.at);
            }
            let cue = Cue { saved: saved.fault.number, opening: opening.take(), delay, watch };
            let mut entry = Entry { fault, start: Start::Trigger(cue) };
            if let Some(pair) = exchange {
                attempt::exchange(&mut entry, pair);
            }
            entries.push(entry);
        }
        entries
    }

    /// At most as long as the system had served before the saved faults.
    fn rest(&self, saved: Duration, rng: &mut Rng) -> Duration {
        let longest = if self.count <= 3 { saved } else { saved.min(self.system.fault_interval) };
        Duration::from_micros(micros(longest) * log_uniform(1, 16, rng) / 16)
    }

    fn lookout(&self, trigger: &Trigger, timing: Timing, delay: Duration, rng: &mut Rng) -> Lookout {
        let (lead, ordinal) = match timing {
            Timing::Saved(lead) => (lead, 0),
            Timing::Ordinal => (delay, trigger.ordinal),
            Timing::Anywhere => (delay / (1 << rng.below(4)), 0),
        };
        // An edit may have moved the fragile moment by some steps, or have shortened it.
        let lag = match rng.below(8) {
            _ if timing != Timing::Anywhere => Lag::Time(trigger.delay),
            0 | 1 => Lag::Steps(log_uniform(1, 4, rng)),
            2 => Lag::Time(Duration::from_micros(log_uniform(32, 4096, rng))),
            3 => Lag::Time(rng.duration(Duration::ZERO, trigger.delay)),
            4 => Lag::Time(Duration::ZERO),
            _ => Lag::Time(trigger.delay),
        };
        let (hosts, tolerance, timeout) = (self.peers(trigger.host), self.tolerance, self.trigger_timeout);
        Lookout { trigger: trigger.clone(), tolerance, hosts, lead, ordinal, timeout, lag }
    }

    fn peers(&self, host: u32) -> Vec<u32> {
        if self.keeps_hosts { vec![host] } else { roles::peers(self.system, host) }
    }
}
