//! Carries out one fault from its beginning to its end. The caller decides when it begins.
//!
//! A fault is *active* from the moment that it is due until its effects have ended. The time for faults ends
//! when none is active.

mod damage;
pub(super) mod quorum;

use std::time::Duration;

use ovid_agent::time::Time;

use super::tasks::Context;
use super::{Cluster, FOREVER, News, POLL_INTERVAL};
use crate::blueprint::Kind;
use crate::fault::{Fault, Synced, micros};
use crate::hosts::{self, OPERATORS};
use crate::signs::Sign;

impl Context<'_> {
    /// Clocks are skewed before the servers start.
    pub fn skew_clocks(&self, skews: &[Fault]) {
        for fault in skews {
            assert_eq!(fault.kind, Kind::ClockSkew);
            self.cluster().announce(fault);
            self.cluster().switch(fault, true);
        }
    }

    /// Begins an active fault now, and ends it at `end`. `limit` is the end of the time for faults.
    pub async fn inject(&self, fault: &Fault, end: Time, limit: Time) -> anyhow::Result<()> {
        assert!(self.cluster().is_active(fault), "fault {} begins without being due", fault.number);
        assert!(!self.cluster().is_in_effect(fault.kind), "fault {} overlaps one of its kind", fault.number);
        self.cluster().faults_in_effect.push(fault.kind);
        self.cluster().long_faults.extend(fault.is_long.then_some((fault.kind, end)));
        if fault.kind == Kind::PowerLoss {
            self.cluster().prepare_power_loss(fault);
        }
        if fault.is_staggered {
            self.crash_staggered(fault).await?;
        } else {
            self.apply(fault, end, limit).await?;
        }
        let mut cluster = self.cluster();
        cluster.faults_in_effect.retain(|&kind| kind != fault.kind);
        cluster.long_faults.retain(|&(kind, _)| kind != fault.kind);
        cluster.announce_end();
        cluster.deactivate(fault);
        Ok(())
    }

    /// Crashes the victims, and restarts a majority of the servers before the others.
    async fn crash_staggered(&self, fault: &Fault) -> anyhow::Result<()> {
        assert!(matches!(fault.kind, Kind::Kill | Kind::PowerLoss), "only a crash can be staggered");
        self.cluster().announce(fault);
        let (blueprint, stopped) = (self.blueprint(), self.cluster().strike(fault)?);
        let (early, late) = stopped.split_at(stopped.len().min(blueprint.servers.len() / 2 + 1));
        early.iter().try_for_each(|&id| self.cluster().start_after_fault(id))?;
        if !late.is_empty() {
            let end = self.now() + blueprint.longest_fault.min(LATE_MAX);
            self.sleep_until(end.min(self.now() + IN_FLIGHT)).await;
            self.cluster().begin_recovery();
            self.wait(end, |cluster| cluster.recovery.is_over()).await;
        }
        let mut cluster = self.cluster();
        for &id in late {
            cluster.annotate(Some(fault), &format!("{} restarts after the others", blueprint.name(id)));
            cluster.start_service(id)?;
        }
        cluster.skip_backoffs();
        Ok(())
    }

    /// Ends the time for faults, and waits until the servers are ready again.
    pub async fn heal(&self) -> anyhow::Result<()> {
        assert!(!self.cluster().is_healed, "the faults end only once");
        self.cluster().is_healed = true;
        self.cluster().has_changed = true;
        self.wait(FOREVER, |cluster| cluster.active_faults.is_empty()).await;
        self.cluster().end_slow_starts();
        self.cluster().skip_backoffs();
        self.cluster().tell(News::Healed);
        self.await_readiness(|why| Some(News::Unready(why))).await?;
        let mut cluster = self.cluster();
        for host in cluster.hosts().into_iter().filter(|&host| hosts::is_client(host)) {
            if cluster.conditions(host).excused_until.take().is_some() {
                cluster.excuse(host);
            }
        }
        if cluster.blueprint.probes_ports {
            cluster.note_probes();
        }
        cluster.tell(News::Ready);
        Ok(())
    }

    async fn apply(&self, fault: &Fault, end: Time, limit: Time) -> anyhow::Result<()> {
        let duration_us = micros(end.since(self.now()));
        self.cluster().announce(&Fault { duration_us, ..fault.clone() });
        let stopped = match fault.kind {
            Kind::Custom(place) => return self.operate(fault, place, end).await,
            Kind::Quorum => return self.play_quorums(fault, end).await,
            Kind::Corrupt | Kind::Truncate => return self.damage(fault, end, limit).await,
            Kind::Drop | Kind::Duplicate => {
                let earlier_hits = self.cluster().disturb_datagrams(fault, fault.percent);
                self.last_until(end).await;
                if self.cluster().disturb_datagrams(fault, 0) > earlier_hits {
                    self.cluster().seen.hits.push((fault.number, fault.kind));
                }
                return Ok(());
            }
            Kind::Pause | Kind::ClientPause => {
                self.pause(fault, end).await;
                return Ok(());
            }
            Kind::Terminate => self.shut_down(Some(fault), &fault.victims).await,
            Kind::Kill | Kind::PowerLoss | Kind::Wipe | Kind::ClientKill => self.cluster().strike(fault)?,
            _ => {
                self.cluster().switch(fault, true);
                self.last_until(end).await;
                self.cluster().switch(fault, false);
                return self.cluster().evict_caches(fault);
            }
        };
        self.last_until(end).await;
        for host in stopped {
            if fault.kind == Kind::Wipe {
                self.await_scripts(&[host]).await;
                self.cluster().wipe(host);
                self.clone().bring_up(host).await?;
            } else {
                self.cluster().start_after_fault(host)?;
            }
        }
        Ok(())
    }

    /// Withheld messages leave a little before their sender continues. Their replies are then ready, so the
    /// sender does not time out on a call that it had not made when it was paused.
    async fn pause(&self, fault: &Fault, end: Time) {
        let links = self.cluster().withheld_links(fault);
        self.cluster().switch(fault, true);
        if !links.is_empty() {
            let [parked, unparked] = [links.clone(), links.clone()];
            self.cluster().engine.call(&links, move |engine| engine.network().park(parked.clone()));
            self.last_until(self.now() + end.since(self.now()).saturating_sub(REPLY_TIME)).await;
            self.cluster().engine.call(&links, move |engine| engine.network().unpark(unparked.clone()));
        }
        self.last_until(end).await;
        self.cluster().switch(fault, false);
    }

    /// Runs the commands of a custom fault, and waits until its victim is ready again.
    async fn operate(&self, fault: &Fault, place: u32, end: Time) -> anyhow::Result<()> {
        let (blueprint, id, host) = (self.blueprint(), fault.victims[0], OPERATORS + place);
        let (server, limit) = (blueprint.server(id), blueprint.progress_timeout);
        let custom = &server.custom[place as usize];
        self.cluster().hold(id, true);
        let failure = match &custom.begin {
            Some(begin) => self.run(host, begin, limit).await?,
            None => None,
        };
        let mut is_stopped = false;
        if let Some(why) = &failure {
            self.cluster().annotate(Some(fault), &format!("has failed, because {why}"));
        } else if let Some(offline) = &custom.offline {
            self.take_offline(fault, id).await;
            is_stopped = self.cluster().node(id).is_installed;
            if is_stopped && let Some(why) = self.run(id, offline, limit + blueprint.longest_fault).await? {
                self.cluster().tell(News::Failed(format!(
                    "The fault {} has failed on {}: {why}",
                    custom.name,
                    blueprint.name(id)
                )));
            }
        }
        self.cluster().note_outcome(fault, failure.is_none() && is_stopped == custom.offline.is_some());
        self.last_until(end).await;
        is_stopped.then(|| self.cluster().start_service(id)).transpose()?;
        self.cluster().hold(id, false);
        // Even a `begin` that has failed may have had an effect.
        let mut since = self.now();
        while let Some(command) = &custom.end {
            self.cluster().conditions(id).excused_until = Some(FOREVER);
            let Some(why) = self.run(host, command, limit).await? else {
                self.cluster().conditions(id).excused_until = None;
                self.cluster().excuse(id);
                break;
            };
            if !self.cluster().is_healed {
                since = self.now();
            } else if self.now() > since + limit {
                if self.cluster().is_obstructed() {
                    break;
                }
                let text =
                    format!("No progress after healing: the fault {} has not ended: {why}", custom.name);
                let sign = Sign::At(host, since, "the first try to end the fault on");
                self.cluster().seen.signs.failures.push(sign);
                self.cluster().tell(News::Failed(text));
            }
            self.sleep_until(self.now() + POLL_INTERVAL).await;
        }
        let began = self.now();
        while !self.cluster().is_healed && self.check(server, host, began).await?.is_some() {
            self.sleep_until(self.now() + POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Another fault may have the server, or take it while it shuts down. The test may have stopped it.
    async fn take_offline(&self, fault: &Fault, id: u32) {
        let is_left_down = |it: &mut Cluster<'_>| it.orders(id).is_stopped && it.node(id).process.is_none();
        loop {
            self.wait(FOREVER, |cluster| cluster.is_serving(id) || is_left_down(cluster)).await;
            if is_left_down(&mut self.cluster()) || !self.shut_down(Some(fault), &[id]).await.is_empty() {
                return;
            }
        }
    }

    async fn last_until(&self, end: Time) {
        self.wait(end, |cluster| cluster.is_calm()).await;
    }
}

impl Cluster<'_> {
    /// Call this when a fault is due. It may then wait for its moment.
    pub fn activate(&mut self, fault: &Fault) {
        assert!(!self.is_active(fault), "fault {} is due twice", fault.number);
        assert!(fault.victims.iter().all(|host| self.nodes.contains_key(host)), "{fault:?} hits no host");
        self.active_faults.push((fault.number, fault.kind));
    }

    /// Call this if an active fault is not injected after all.
    pub fn deactivate(&mut self, fault: &Fault) {
        assert!(self.is_active(fault), "fault {} ends twice", fault.number);
        self.active_faults.retain(|&other| other != (fault.number, fault.kind));
        self.has_changed = true;
    }

    /// Their numbers and kinds.
    pub fn active_faults(&self) -> &[(u64, Kind)] {
        &self.active_faults
    }

    /// Whether the time for faults is over.
    pub fn is_healed(&self) -> bool {
        self.is_healed
    }

    /// No fault begins or lasts before this time.
    pub fn calm_until(&self) -> Time {
        self.calm_until
    }

    pub fn set_calm_until(&mut self, end: Time) {
        self.calm_until = end;
    }

    pub fn is_calm(&self) -> bool {
        self.engine.now() < self.calm_until
    }

    pub fn is_in_effect(&self, kind: Kind) -> bool {
        self.faults_in_effect.contains(&kind)
    }

    /// The latest planned end of the [long](Fault::is_long) faults in effect.
    pub fn end_of_long_faults(&self) -> Option<Time> {
        self.long_faults.iter().map(|&(_, end)| end).max()
    }

    /// Faults of different kinds may share a number.
    pub fn is_active(&self, fault: &Fault) -> bool {
        self.active_faults.contains(&(fault.number, fault.kind))
    }

    /// Syncs what a power loss must spare, and notes what it can still take.
    fn prepare_power_loss(&mut self, fault: &Fault) {
        let (victims, synced) = (fault.victims.clone(), fault.synced.clone());
        self.seen.unsynced = self.engine.call((&fault.victims, &fault.synced), move |engine| {
            match &synced {
                Synced::Everything => victims.iter().for_each(|&host| engine.sync(host)),
                Synced::Files(files) => files.iter().for_each(|&file| engine.sync_file(victims[0], file)),
            }
            engine.unsynced_files(victims[0])
        });
    }
}

/// A reply within this time after a fault may be from before it.
const IN_FLIGHT: Duration = Duration::from_millis(100);
const REPLY_TIME: Duration = Duration::from_millis(20);
/// The minority restarts when the others serve, or after this time.
const LATE_MAX: Duration = Duration::from_secs(3);
