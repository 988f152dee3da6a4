//! When a file is damaged, and which servers are away meanwhile.
//!
//! Damage that goes unnoticed does no harm while a majority has intact copies. So a minority first misses
//! some writes. Then the victim's copy is damaged, and the minority returns in place of the other servers
//! that have those writes. A correct system waits for them (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018). Servers are taken away only by a fault that their file lists.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_engine::links::Cut;

use super::IN_FLIGHT;
use crate::blueprint::{Blueprint, Kind};
use crate::cluster::controls::Cause;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, News};
use crate::damage::Inventory;
use crate::fault::Fault;

struct Absences {
    /// The fault that takes the servers away.
    kind: Kind,
    /// The servers that are away before the damage, and those that are away after it.
    before: Vec<u32>,
    after: Vec<u32>,
}

impl Context<'_> {
    /// Carries out `corrupt` or `truncate`.
    pub(super) async fn damage(&self, fault: &Fault, end: Time, limit: Time) -> anyhow::Result<()> {
        let mut rng = Rng::new(!fault.seed);
        let absences = Absences::draw(fault, self.blueprint(), &mut rng).filter(|_| self.now() < limit);
        let Some(Absences { kind, before, after }) = absences else {
            self.cluster().damage(fault, None)?;
            self.cluster().switch(fault, true);
            self.last_until(end).await;
            self.cluster().switch(fault, false);
            return Ok(());
        };
        let (victim, longest) = (fault.victims[0], self.blueprint().longest_fault.min(ABSENCE_MAX));
        let deadline = limit.min(self.now() + longest);
        let lagging = self.cluster().take_away(fault, kind, before)?;
        self.last_until(deadline.min(self.now() + IN_FLIGHT)).await;
        self.await_successes(1, deadline).await;
        let recent = self.cluster().take_inventory(victim)?;
        self.await_successes(rng.between(2..=SUCCESSES_MAX), deadline).await;
        self.wait(deadline, |cluster| cluster.is_serving(victim) || cluster.is_calm()).await;
        if self.cluster().is_calm() {
            return self.cluster().bring_back(fault, &lagging);
        }

        self.cluster().damage(fault, Some(recent))?;
        self.cluster().switch(fault, true);
        let witnesses = self.cluster().take_away(fault, kind, after)?;
        lagging.iter().try_for_each(|&id| self.cluster().start_service(id))?;
        self.cluster().skip_backoffs();
        let deadline = limit.min(self.now() + longest);
        self.last_until(deadline.min(self.now() + IN_FLIGHT)).await;
        // The workload then reads its keys before it overwrites the evidence.
        self.cluster().tell(News::FaultEnded);
        self.cluster().tell(News::FaultBegan);
        self.await_successes(SUCCESSES_MAX, deadline).await;
        self.cluster().switch(fault, false);
        self.cluster().bring_back(fault, &witnesses)
    }

    async fn await_successes(&self, count: u64, deadline: Time) {
        for _ in 0..count {
            self.cluster().begin_recovery();
            self.wait(deadline, |cluster| cluster.recovery.is_over() || cluster.is_calm()).await;
        }
    }
}

impl Absences {
    fn draw(fault: &Fault, blueprint: &Blueprint, rng: &mut Rng) -> Option<Self> {
        let is_peer = |id: u32| id != fault.victims[0] && blueprint.server(id).faults.contains(&fault.kind);
        let mut after: Vec<_> = blueprint.servers.iter().map(|it| it.id).filter(|&id| is_peer(id)).collect();
        rng.shuffle(&mut after);
        let mut kinds = vec![Kind::Partition, Kind::Kill, Kind::PowerLoss];
        kinds.retain(|kind| after.iter().all(|&id| blueprint.server(id).faults.contains(kind)));
        let before = after.split_off(after.len().div_ceil(2));
        // For a moment, both groups and the victim are down.
        kinds.retain(|&kind| kind == Kind::Partition || before.len() + after.len() < blueprint.victims_max);
        let kind = *rng.pick(&kinds)?;
        (!before.is_empty() && rng.below(3) > 0).then_some(Self { kind, before, after })
    }
}

impl Cluster<'_> {
    /// A partition replaces the fault's earlier one. Returns the servers that the fault must start again.
    fn take_away(&mut self, fault: &Fault, kind: Kind, victims: Vec<u32>) -> anyhow::Result<Vec<u32>> {
        let names = listed(victims.iter().map(|&id| self.blueprint.name(id)));
        self.annotate(
            Some(fault),
            &format!("now keeps {names} away, by a {}", self.blueprint.fault_name(kind)),
        );
        if kind != Kind::Partition {
            return self.strike(&Fault { kind, victims, ..fault.clone() });
        }
        let others = self.blueprint.servers.iter().map(|it| it.id).filter(|id| !victims.contains(id));
        let links = others.flat_map(|other| victims.iter().flat_map(move |&id| [(id, other), (other, id)]));
        self.cut_links(Cause::Fault(fault.number), links.collect(), Cut::Drop);
        Ok(Vec::new())
    }

    fn bring_back(&mut self, fault: &Fault, stopped: &[u32]) -> anyhow::Result<()> {
        self.annotate(Some(fault), "keeps no server away any more");
        self.restore_links(Cause::Fault(fault.number));
        stopped.iter().try_for_each(|&id| self.start_service(id))
    }

    /// Restarts the victim with one damaged file. That is one which has changed since the `recent` inventory,
    /// or else since the system became ready.
    fn damage(&mut self, fault: &Fault, recent: Option<Inventory>) -> anyhow::Result<()> {
        let id = fault.victims[0];
        if !self.is_serving(id) {
            return Ok(());
        }
        self.stop(id);
        let (present, earlier) = (self.take_inventory(id)?, self.node(id).inventory.clone());
        let (truncates, seed) = (fault.kind == Kind::Truncate, fault.seed);
        let damage = self.on_disk(id, (truncates, seed), move |_, files| {
            let mut bases = recent.iter().chain([&earlier]);
            anyhow::Ok(bases.find_map(|base| present.damage(files, base, truncates, seed)))
        })?;
        let node = self.node(id);
        node.conditions.damage = damage;
        let effect = node.conditions.damage.as_ref().map(|it| it.describe(&node.machine.shown(&it.path)));
        self.seen.hits.extend(effect.is_some().then_some((fault.number, fault.kind)));
        let effect = effect.as_deref().unwrap_or("has changed no file");
        self.annotate(Some(fault), &format!("{} {effect}", self.blueprint.name(id)));
        self.start_service(id)
    }
}

/// Servers stay away until the others have served some requests, or for this long.
const ABSENCE_MAX: Duration = Duration::from_secs(8);
const SUCCESSES_MAX: u64 = 8;
