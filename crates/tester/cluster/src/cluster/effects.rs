//! What each fault does to the cluster at the moment that it begins or ends.

use std::time::Duration;

use ovid_agent::text::listed;
use serde_json::json;

use super::controls::Cause;
use super::{Cluster, FOREVER, News};
use crate::blueprint::Kind;
use crate::fault::Fault;
use crate::steps::Action;
use crate::{hosts, properties};

impl Cluster<'_> {
    pub(super) fn announce(&mut self, fault: &Fault) {
        let is_up = |host: u32| self.is_running(host) && (self.is_serving(host) || !hosts::is_server(host));
        let needs_process = fault.kind.is_crash()
            || fault.kind.hits_clients()
            || matches!(fault.kind, Kind::Pause | Kind::Terminate);
        let down = fault.victims.iter().copied().filter(|&host| needs_process && !is_up(host));
        let down: Vec<_> = down.map(|host| self.blueprint.name(host)).collect();
        let note =
            if down.is_empty() { String::new() } else { format!(" (not running: {})", down.join(", ")) };
        let is_hit = match fault.kind {
            // A skew lasts from the servers' start to the end.
            Kind::ClockSkew => true,
            Kind::Partition | Kind::OneWayPartition => fault
                .cuts
                .iter()
                .flat_map(|&(from, to)| [from, to])
                .any(|host| hosts::is_server(host) && is_up(host)),
            // Only their outcome shows it.
            Kind::Corrupt
            | Kind::Truncate
            | Kind::SyncError
            | Kind::Drop
            | Kind::Duplicate
            | Kind::Custom(_) => false,
            _ => fault.victims.iter().any(|&host| is_up(host)),
        };
        let Fault { number, text, .. } = fault;
        self.seen.hits.extend(is_hit.then_some((*number, fault.kind)));
        self.seen.faults.push((*number, self.engine.now()));
        // The trace page lists the notes that end in this way.
        self.record("fault", &json!({"text": format!("{text}{note} (fault {number})")}));
        self.tell(News::Observed(format!("fault {number}: {text}{note}")));
        self.tell(News::FaultBegan);
        self.show_step(self.engine.now(), hosts::CONTROL, Action::Fault(fault));
    }

    pub(super) fn announce_end(&mut self) {
        if self.is_calm() {
            self.skip_backoffs();
        }
        self.begin_recovery();
        self.tell(News::FaultEnded);
    }

    /// Adds a line about the effect of a fault to the report and to the record.
    pub(crate) fn annotate(&mut self, fault: Option<&Fault>, text: &str) {
        let number = fault.map_or_default(|fault| format!("{}: ", fault.number));
        self.tell(News::Observed(format!("fault {number}{text}")));
        self.record("fault", &json!({"text": text}));
    }

    /// A test in which a custom fault always fails has not tested it.
    pub(super) fn note_outcome(&mut self, fault: &Fault, has_worked: bool) {
        self.seen.hits.extend(has_worked.then_some((fault.number, fault.kind)));
        let name = format!("the fault {} takes effect", self.blueprint.fault_name(fault.kind));
        let (properties, kind) = (&mut self.seen.properties, properties::Kind::Sometimes);
        properties::observe(properties, &name, kind, has_worked.then_some(true));
    }

    /// Begins or ends a fault that stops no process.
    pub(super) fn switch(&mut self, fault: &Fault, is_on: bool) {
        if fault.kind.cuts_links() {
            let cause = Cause::Fault(fault.number);
            if is_on {
                self.cut_links(cause, fault.cuts.clone(), fault.cut);
            } else {
                self.restore_links(cause);
            }
            return;
        }
        for (&host, &amount_ms) in fault.victims.iter().zip(&fault.amounts_ms) {
            match fault.kind {
                Kind::Delay => {
                    self.conditions(host).delay_ms = if is_on { amount_ms.unsigned_abs() } else { 0 };
                    self.apply_delay(host);
                }
                Kind::Reset => self.engine.call((host, is_on), move |engine| {
                    engine.network().reset(|(from, _)| is_on && from == host);
                }),
                Kind::Pause | Kind::ClientPause => self.set_paused(host, is_on),
                Kind::ClockSkew | Kind::ClockJump => {
                    self.conditions(host).calendar_offset_ms += if is_on { amount_ms } else { -amount_ms };
                }
                _ => {
                    match fault.kind {
                        Kind::DiskFull => self.conditions(host).is_disk_full = is_on,
                        Kind::SyncError => self.conditions(host).are_syncs_failing = is_on,
                        _ => {}
                    }
                    self.hold(host, is_on);
                }
            }
            self.apply_conditions(host);
        }
    }

    /// Delays all that a host sends, as a fault or the test asks.
    pub(super) fn apply_delay(&mut self, host: u32) {
        let conditions = self.conditions(host);
        let delay = Duration::from_millis(conditions.delay_ms.max(conditions.ordered_delay_ms));
        let others = self.hosts();
        self.engine.call((host, delay), move |engine| {
            let links = others.iter().filter(|&&other| other != host).map(|&other| (host, other));
            engine.network().change_links(links, |_, faults| faults.delay = delay);
        });
    }

    /// Sets the share of the datagrams from and to its victims that a fault hits. Returns how many the faults
    /// of its kind have hit so far.
    pub(super) fn disturb_datagrams(&mut self, fault: &Fault, percent: u8) -> u64 {
        let (all, drops) = (self.hosts(), fault.kind == Kind::Drop);
        let pairs = fault.victims.iter().flat_map(|&victim| all.iter().map(move |&other| (victim, other)));
        let pairs = pairs.filter(|(victim, other)| victim != other);
        let links: Vec<_> = pairs.flat_map(|(victim, other)| [(victim, other), (other, victim)]).collect();
        self.engine.call((fault.victims.clone(), drops, percent), move |engine| {
            let mut network = engine.network();
            if drops {
                network.change_links(links.iter().copied(), |_, faults| faults.drop_percent = percent);
                network.datagram_hits().dropped
            } else {
                network.change_links(links.iter().copied(), |_, faults| faults.duplicate_percent = percent);
                network.datagram_hits().duplicated
            }
        })
    }

    /// After a long fault, TCP can wait for two minutes before it retransmits. When the faults stop, that
    /// time must not count against the system's recovery.
    pub(crate) fn skip_backoffs(&mut self) {
        self.engine.call((), |engine| engine.network().skip_backoffs());
    }

    /// While a server is held, it may exit and is not restarted. It may still exit a little later.
    pub(crate) fn hold(&mut self, id: u32, is_held: bool) {
        if is_held {
            self.conditions(id).holds += 1;
        } else {
            self.release(id);
            self.excuse(id);
        }
    }

    pub(super) fn release(&mut self, id: u32) {
        let holds = &mut self.conditions(id).holds;
        *holds = holds.checked_sub(1).expect("a server is released once for each time that it is held");
    }

    pub(crate) fn excuse(&mut self, host: u32) {
        let (until, conditions) = (self.engine.now() + SHUTDOWN_TIME, self.conditions(host));
        conditions.excused_until = conditions.excused_until.max(Some(until));
    }

    /// Kills the victims. Returns those that the fault must start again.
    pub(super) fn strike(&mut self, fault: &Fault) -> anyhow::Result<Vec<u32>> {
        let mut victims = fault.victims.clone();
        if fault.kind == Kind::PowerLoss {
            victims.extend(self.extend_power_loss(fault));
        }
        let stopped: Vec<_> = victims.iter().copied().filter(|&host| self.is_serving(host)).collect();
        let (senders, receivers): (Vec<_>, Vec<_>) = self.withheld_links(fault).into_iter().unzip();
        if let Some(&host) = senders.first() {
            self.engine.call((host, receivers.clone()), move |engine| engine.retract(host, &receivers));
        }
        if fault.kind == Kind::PowerLoss {
            self.cut_shared_power(&stopped);
        }
        for host in victims {
            // The script of a server's setup or of a custom fault is spared.
            if hosts::is_server(host) && !stopped.contains(&host) && self.node(host).process.is_some() {
                continue;
            }
            if host > hosts::CHECKER {
                self.kill_command(host);
                continue;
            }
            if fault.kind == Kind::PowerLoss {
                self.cut_power(Some(fault), host)?;
            } else {
                self.stop(host);
            }
            if hosts::is_client(host) {
                // Until the system has recovered, it may have to start while its server is down.
                self.conditions(host).excused_until = Some(FOREVER);
            }
        }
        Ok(stopped)
    }

    /// Containers that share files are on one machine, and while one of them runs, its page cache keeps those
    /// files. Returns the others that lose power with a fault's victims, if the file allows that.
    fn extend_power_loss(&mut self, fault: &Fault) -> Vec<u32> {
        let blueprint = self.blueprint;
        let disk_of = |id: u32| blueprint.binds().disk_of(id);
        let running = blueprint.servers.iter().filter(|it| self.is_serving(it.id) && self.is_running(it.id));
        let (hit, mut others): (Vec<_>, Vec<_>) = running.partition(|it| fault.victims.contains(&it.id));
        others.retain(|other| hit.iter().any(|it| disk_of(it.id) == disk_of(other.id)));
        if others.is_empty() {
            return Vec::new();
        }
        let names = listed(others.iter().map(|it| blueprint.name(it.id)));
        if hit.len() + others.len() <= blueprint.victims_max
            && others.iter().all(|it| it.faults.contains(&Kind::PowerLoss))
        {
            self.annotate(Some(fault), &format!("also hits {names}, because of shared files"));
            return others.iter().map(|it| it.id).collect();
        }
        if hit.iter().all(|it| others.iter().any(|other| disk_of(it.id) == disk_of(other.id))) {
            self.seen.hits.pop_if(|last| *last == (fault.number, fault.kind));
        }
        self.annotate(Some(fault), &format!("spares the files that its victim shares with {names}"));
        let note = format!(
            "A power loss could not take the files that its victim shares with {names}, because `victims` or \
             `faults` keeps the fault from hitting them together."
        );
        if !self.seen.notes.contains(&note) {
            self.seen.notes.push(note);
        }
        Vec::new()
    }

    /// After half of the faults with failing syncs, the victims restart and read what their disks really
    /// have.
    pub(super) fn evict_caches(&mut self, fault: &Fault) -> anyhow::Result<()> {
        for &id in
            fault.victims.iter().filter(|_| fault.kind == Kind::SyncError && fault.seed.is_multiple_of(2))
        {
            if self.is_serving(id) {
                self.stop(id);
                let losses = self.engine.call(id, move |engine| {
                    engine.sync(id);
                    engine.lose_power(id)
                });
                self.annotate(
                    Some(fault),
                    &format!("{} restarts with an empty page cache", self.blueprint.name(id)),
                );
                self.announce_losses(Some(fault), id, &losses);
                self.start_service(id)?;
            }
        }
        Ok(())
    }
}

/// A server that has seen a write fail may need this long to exit.
const SHUTDOWN_TIME: Duration = Duration::from_secs(10);
