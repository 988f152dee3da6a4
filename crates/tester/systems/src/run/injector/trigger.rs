//! Waits for the [cue](Cue) of a saved fault.

use std::cell::RefMut;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_cluster::{Cluster, Fault};

use super::{Due, Injector, STEPS_WAIT, is_over};
use crate::schedule::attempt::{self, Cue, Lag, Lookout, Opening};
use crate::schedule::watchers::countdowns::Counted;
use crate::schedule::watchers::trail::Trail;
use crate::schedule::watchers::trigger::Match;
use crate::schedule::{Entry, Start, plan};

/// What the earlier faults of a round have settled.
#[derive(Default)]
pub(super) struct Round {
    faults: Vec<Fault>,
    /// A trigger that fires on another server gives that one its role for the rest of the round.
    exchanges: Vec<[u32; 2]>,
}

impl Injector<'_> {
    pub(super) async fn await_cue(&self, mut entry: Entry, round: &mut Round) -> Option<Due> {
        if let Some(opening) = cue_of(&entry).opening {
            *round = Round::default();
            self.open_round(opening).await;
        }
        for &pair in &round.exchanges {
            attempt::exchange(&mut entry, pair);
        }
        let (Cue { saved, delay, watch, .. }, kind) = (cue_of(&entry).clone(), entry.fault.kind);
        let due = self.now() + delay;
        // The moment would be lost if the fault had to wait for this after it.
        self.wait(self.limit, |it| it.active_faults().iter().all(|&(_, other)| other != kind)).await;
        let mut has_fired = true;
        if let Some(lookout) = watch {
            let found = self.await_trigger(saved, &lookout, due, round).await;
            has_fired = found.as_ref().is_some_and(|it| it.has_key);
            if let Some(Match { host, .. }) = found {
                round.exchanges.push([lookout.trigger.host, host]);
                attempt::exchange(&mut entry, [lookout.trigger.host, host]);
                self.linger(host, lookout.lag).await;
            }
        } else {
            self.wait(self.limit.min(due), is_over).await;
        }
        if self.now() >= self.limit || self.cluster().is_calm() {
            return None;
        }
        self.trail().fired.extend(has_fired.then_some(saved));
        let mut fault = entry.fault;
        fault.text = plan::describe(self.system, &fault);
        self.order_restarts(&mut fault);
        round.faults.push(fault.clone());
        Some(Due::now(fault))
    }

    async fn open_round(&self, opening: Opening) {
        self.wait(self.limit, |cluster| cluster.active_faults().is_empty()).await;
        let Opening::AfterRest(rest) = opening else { return };
        let end = (self.now() + self.system.fault_interval).max(self.cluster().recovery().rest_end());
        self.wait(self.limit.min(end), |cluster| cluster.recovery().is_over() || is_over(cluster)).await;
        let start = self.now().max(self.cluster().calm_until()).min(self.limit);
        self.wait(self.limit.min(start + rest), is_over).await;
    }

    async fn await_trigger(&self, saved: u64, lookout: &Lookout, due: Time, round: &Round) -> Option<Match> {
        let Lookout { trigger, lead, ordinal, timeout, .. } = lookout;
        let left: Duration = due.since(self.now()).saturating_sub(*lead + trigger.delay);
        self.wait(self.limit.min(self.now() + left), is_over).await;
        // An earlier fault may have settled which server has the role.
        let mut hosts = lookout.hosts.clone();
        hosts.retain(|&host| round.faults.iter().all(|it| attempt::is_symmetric(it, [host, trigger.host])));
        self.trail().arm(saved, hosts, *ordinal);
        let has_come = |cluster: &mut Cluster<'_>| self.trail().has_match() || is_over(cluster);
        self.wait(self.limit.min(due + *timeout), has_come).await;
        self.trail().disarm(saved)
    }

    async fn linger(&self, host: u32, lag: Lag) {
        match lag {
            Lag::Time(delay) => self.wait(self.limit.min(self.now() + delay), is_over).await,
            Lag::Steps(steps) => {
                let deadline = self.limit.min(self.now() + STEPS_WAIT);
                self.count_down(0, (host, steps, Counted::Activity), deadline).await;
            }
        }
    }

    fn trail(&self) -> RefMut<'_, Trail> {
        RefMut::map(self.watchers(), |it| it.trail.as_mut().expect("an attempt has a trail"))
    }
}

fn cue_of(entry: &Entry) -> &Cue {
    let Start::Trigger(cue) = &entry.start else { unreachable!("the entry has a cue") };
    cue
}
