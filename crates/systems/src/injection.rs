//! The tasks that inject the planned faults. Faults of different kinds overlap, and all end by the time
//! limit.

use std::time::Duration;

use ovid_agent::time::Time;
use serde_json::json;

use crate::cluster::{Cluster, FOREVER, News};
use crate::faults::Fault;
use crate::file::Kind;
use crate::tasks::Context;

impl Context<'_> {
    /// Clocks are skewed before the servers start.
    pub(crate) fn skew_clocks(&self, faults: &[Fault]) {
        for fault in faults.iter().filter(|fault| fault.kind == Kind::ClockSkew) {
            self.cluster().announce(fault);
            self.cluster().shift_clocks(fault, 1);
        }
    }

    /// Injects the other faults, counting from `origin`, and then waits until the servers are ready again.
    pub(crate) async fn inject(self, faults: Vec<Fault>, origin: Time, limit: Time) -> anyhow::Result<()> {
        for fault in faults.into_iter().filter(|fault| fault.kind != Kind::ClockSkew) {
            let start = origin + Duration::from_micros(fault.at_us);
            self.sleep_until(start).await;
            // The planned end comes before the next fault of this kind, even if this one starts late.
            let end = limit.min(start + Duration::from_micros(fault.duration_us));
            if fault.kind.is_crash() {
                self.spawn(self.clone().crash(fault, end, limit));
            } else {
                self.spawn(self.clone().hold(fault, end));
            }
        }
        // The other tasks come first at the time limit.
        self.sleep_until(limit + Duration::from_micros(1)).await;
        self.await_readiness(|why| Some(News::Unready(why))).await?;
        self.cluster().tell(News::Ready);
        Ok(())
    }

    async fn hold(self, fault: Fault, end: Time) -> anyhow::Result<()> {
        self.cluster().announce(&fault);
        self.cluster().switch(&fault, true);
        self.sleep_until(end).await;
        self.cluster().switch(&fault, false);
        for &id in fault.servers.iter().filter(|_| fault.kind == Kind::DiskFull) {
            self.spawn(self.clone().restart_if_it_exits(id));
        }
        self.cluster().tell(News::FaultEnded);
        Ok(())
    }

    /// Strikes right after a message or before a write, where a missing sync shows.
    async fn crash(self, fault: Fault, end: Time, limit: Time) -> anyhow::Result<()> {
        let first = fault.servers[0];
        if fault.kind == Kind::Wipe {
            // There is only one, so it must not miss.
            self.wait(limit, |cluster| cluster.is_serving(first)).await;
        }
        self.cluster()
            .countdowns
            .insert(fault.number, (first, fault.after + 1, fault.after_disk_us.is_some()));
        self.wait(limit.min(self.now() + CRASH_WAIT), |cluster| cluster.countdowns[&fault.number].1 == 0)
            .await;
        self.cluster().countdowns.remove(&fault.number);
        self.sleep_until(limit.min(self.now() + Duration::from_micros(fault.after_disk_us.unwrap_or(0))))
            .await;
        let victims = self.cluster().strike(&fault)?;
        self.sleep_until(end).await;
        for id in victims {
            if fault.kind == Kind::Wipe {
                self.cluster().wipe(id)?;
                self.clone().install(id).await?;
            } else {
                self.cluster().start_server(id)?;
            }
        }
        self.cluster().tell(News::FaultEnded);
        Ok(())
    }

    /// A server may exit while its disk is full. It is restarted when there is space again.
    async fn restart_if_it_exits(self, id: u32) -> anyhow::Result<()> {
        let starts = self.cluster().node(id).starts;
        let is_same = |cluster: &mut Cluster<'_>| cluster.node(id).starts == starts && cluster.is_serving(id);
        self.wait(FOREVER, |cluster| !is_same(cluster) || !cluster.is_running(id)).await;
        let mut cluster = self.cluster();
        if is_same(&mut cluster) && !cluster.node(id).is_disk_full {
            cluster.sync(id);
            cluster.stop(id);
            cluster.start_server(id)?;
        }
        Ok(())
    }
}

impl Cluster<'_> {
    fn announce(&mut self, fault: &Fault) {
        let down: Vec<_> =
            fault.servers.iter().filter(|&&id| !self.is_serving(id)).map(|id| format!("n{id}")).collect();
        let is_missing = !down.is_empty() && (fault.kind.is_crash() || fault.kind == Kind::Pause);
        let text = if is_missing {
            format!("{} (already down: {})", fault.text, down.join(", "))
        } else {
            fault.text.clone()
        };
        let separated: Vec<u32> = fault.cuts.iter().flat_map(|&(one, other)| [one, other]).collect();
        let hosts = if fault.kind == Kind::Partition { &separated } else { &fault.servers };
        // A skew lasts from the servers' start to the end.
        let is_hit = fault.kind == Kind::ClockSkew
            || hosts.iter().any(|&id| self.is_serving(id) && self.is_running(id));
        self.record("fault", &json!({"text": text}));
        self.tell(News::Fault { number: fault.number, is_hit, text });
    }

    /// Begins or ends a fault that is not a crash.
    fn switch(&mut self, fault: &Fault, is_on: bool) {
        match fault.kind {
            Kind::Partition => {
                let links = fault.cuts.iter().flat_map(|&(one, other)| [(one, other), (other, one)]);
                self.engine
                    .network()
                    .change_links(links, |_, faults| faults.cut = is_on.then_some(fault.cut));
            }
            Kind::Delay => {
                for (&id, amount_ms) in fault.servers.iter().zip(&fault.amounts_ms) {
                    let delay = Duration::from_millis(if is_on { amount_ms.unsigned_abs() } else { 0 });
                    let links =
                        self.hosts().into_iter().filter(|&other| other != id).map(|other| (id, other));
                    self.engine.network().change_links(links, |_, faults| faults.delay = delay);
                }
            }
            Kind::Reset => self.engine.network().reset(|(from, _)| is_on && fault.servers.contains(&from)),
            Kind::ClockJump => self.shift_clocks(fault, if is_on { 1 } else { -1 }),
            Kind::Pause => fault.servers.iter().for_each(|&id| self.set_paused(id, is_on)),
            _ => fault.servers.iter().for_each(|&id| self.set_disk_full(id, is_on)),
        }
    }

    /// Returns the servers that it has stopped.
    fn strike(&mut self, fault: &Fault) -> anyhow::Result<Vec<u32>> {
        let victims: Vec<_> = fault.servers.iter().copied().filter(|&id| self.is_serving(id)).collect();
        self.announce(fault);
        for &id in &fault.servers {
            if fault.kind == Kind::PowerLoss && (victims.contains(&id) || self.node(id).process.is_none()) {
                let losses = [self.stop(id), self.node(id).machine.clear_shared_memory()?].concat();
                self.engine.network().reboot(id);
                self.announce_losses(fault, id, &losses);
            } else if victims.contains(&id) {
                // The operating system outlives a killed process, and writes its data.
                self.sync(id);
                self.stop(id);
            }
        }
        Ok(victims)
    }

    fn announce_losses(&mut self, fault: &Fault, id: u32, losses: &[String]) {
        if losses.is_empty() {
            return;
        }
        let more = losses
            .len()
            .checked_sub(LOSSES_SHOWN + 1)
            .map(|more| format!("and {} more in log.txt", more + 1));
        let shown: Vec<_> = losses.iter().take(LOSSES_SHOWN).cloned().chain(more).collect();
        self.tell(News::Observed(format!("fault {}: n{id} lost {}", fault.number, shown.join(", "))));
        let lines: Vec<_> = losses.iter().map(|loss| format!("n{id} lost {loss}")).collect();
        self.record("fault", &json!({"text": lines.join("\n")}));
    }

    fn set_paused(&mut self, id: u32, is_paused: bool) {
        if !self.is_serving(id) || self.node(id).is_paused == is_paused {
            return;
        }
        self.engine.set_paused(id, is_paused);
        self.record(
            "fault",
            &json!({"text": format!("{} n{id}", if is_paused { "pause" } else { "resume" })}),
        );
        let (now, node) = (self.engine.now(), self.node(id));
        node.is_paused = is_paused;
        if node.may_exit_until >= Some(now) && !node.is_disk_full {
            node.may_exit_until = Some(if is_paused { FOREVER } else { now + SHUTDOWN_TIME });
        }
    }

    fn set_disk_full(&mut self, id: u32, is_full: bool) {
        self.node(id).is_disk_full = is_full;
        if self.is_serving(id) {
            self.apply_conditions(id);
            let (now, node) = (self.engine.now(), self.node(id));
            node.may_exit_until = Some(if is_full || node.is_paused { FOREVER } else { now + SHUTDOWN_TIME });
        }
    }

    fn shift_clocks(&mut self, fault: &Fault, sign: i64) {
        for (&id, amount_ms) in fault.servers.iter().zip(&fault.amounts_ms) {
            self.node(id).calendar_offset_ms += sign * amount_ms;
            if self.is_serving(id) {
                self.apply_conditions(id);
            }
        }
    }
}

/// How long a crash waits for an idle server.
const CRASH_WAIT: Duration = Duration::from_secs(1);
/// A server that has seen a write fail may need this long to exit.
const SHUTDOWN_TIME: Duration = Duration::from_secs(10);
const LOSSES_SHOWN: usize = 5;
