//! Combines the vitals of a box's host with those of its agents, once per second and for each report.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use log::{info, warn};
use ovid_agent::health::{Problem, ProblemKind, Report, Vitals};
use ovid_agent::time::Time;

use super::BoxRole;
use crate::config::LogChoice;
use crate::server::connections::{Destination, Traffic};
use crate::server::core::{Core, Role as _};
use crate::server::{AnyCore, ListenerId, LogId, Server};

#[derive(Debug, Default)]
pub(super) struct Checks {
    due_at: Time,
    of_host: Vitals,
    /// The logs whose disk has not responded for seconds.
    hanging: Vec<LogId>,
    /// The problems and warnings that have been logged.
    logged: Vec<Problem>,
    /// While clients are refused: the other problems, which may be the cause.
    causes: Vec<Problem>,
    /// When one of the `causes` last ended. Refusals then count only if they recur.
    healed_at: Time,
}

const HANGS: &str = "has been waiting for its disk for seconds";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Four times the largest margin at which a disk counts as full.
const DISK_WARNING_MIB: u64 = 256;

/// For the event loop.
impl Server {
    pub(crate) fn is_box(&self) -> bool {
        matches!(self.core, AnyCore::Box(_))
    }

    /// Reports a connection that the host has closed at once, in order to keep descriptors free.
    pub(crate) fn lacks_descriptors(&mut self, peer: SocketAddr) {
        if let Some(core) = self.core.as_box() {
            core.count_refused(peer);
        }
    }

    /// Reports the file that lists a log's losses, or that it is gone.
    pub(crate) fn set_loss_notice(&mut self, log: LogId, notice: Option<PathBuf>) {
        let Some(core) = self.core.as_box() else { return };
        let Some(agent) = core.role.logs.agent_of(log) else { return };
        match notice {
            Some(notice) => core.role.logs.loss_notices.insert(agent, notice),
            None => core.role.logs.loss_notices.remove(&agent),
        };
        core.role.checks.due_at = Time::ZERO;
    }

    pub(crate) fn set_hanging_logs(&mut self, logs: Vec<LogId>) {
        let Some(Core { role, .. }) = self.core.as_box() else { return };
        let new = logs.iter().filter(|log| !role.checks.hanging.contains(log));
        for agent in new.filter_map(|log| role.logs.agent_of(*log)) {
            warn!("server: {} {HANGS}", role.agent_name(agent));
        }
        role.checks.hanging = logs;
    }

    /// Divides the memory of the machine and of the process evenly among the agents that keep data there.
    pub(crate) fn memory_share(&self, of_machine: Option<u64>, of_process: Option<u64>) -> Option<u64> {
        let AnyCore::Box(core) = &self.core else { return None };
        let (own, mut in_machine, mut in_process) = (core.role.address, 0, 0);
        for (id, entry) in &core.role.configuration.agents {
            let (ip, own_ip) = (entry.on.ip(), own.ip());
            let is_near = ip == own_ip || ip.is_loopback() && own_ip.is_loopback();
            if is_near && entry.log != LogChoice::None && !entry.is_standby(id) {
                in_machine += 1;
                in_process += u64::from(entry.on == own);
            }
        }
        let shares = [(of_machine, in_machine), (of_process, in_process)];
        shares.into_iter().filter_map(|(bytes, agents)| Some(bytes? / agents.max(1))).min()
    }

    /// The name of the box, if it is time for [`Self::check_vitals`]. Nobody asks for a lab's.
    pub(crate) fn vitals_due(&self, now: Time) -> Option<String> {
        let AnyCore::Box(core) = &self.core else { return None };
        (core.role.checks.due_at <= now && core.role.lab.is_none()).then(|| core.role.own_name())
    }

    /// The agent or box that a port belongs to.
    pub(crate) fn owner_of(&self, listener: ListenerId) -> Option<String> {
        let AnyCore::Box(core) = &self.core else { return None };
        Some(match core.connections.ports.destination(listener) {
            Some(Destination::At(port)) => core.role.agent_name(port.agent).to_owned(),
            _ => core.role.own_name(),
        })
    }

    /// Takes the host's vitals, logs what has changed, and tells the agents.
    pub(crate) fn check_vitals(&mut self, of_host: Vitals, now: Time) {
        let Some(core) = self.core.as_box() else { return };
        (core.role.checks.of_host, core.role.checks.due_at) = (of_host, now + CHECK_INTERVAL);
        let mut vitals = core.vitals(now);
        let report = vitals.clone().report(Vec::new());
        core.watch_causes(&report, now);
        core.role.checks.log_changes(report);
        vitals.forget_refusals_before(core.role.checks.healed_at);
        for peer in core.agents.peers() {
            if let Some(hosted) = core.agents.get_mut(peer) {
                hosted.agent.set_process_vitals(&vitals);
            }
        }
    }
}

impl Core<BoxRole> {
    pub(super) fn vitals(&self, now: Time) -> Vitals {
        let role = &self.role;
        let mut vitals = role.checks.of_host.clone();
        let (used, max) = self.connections.usage();
        if max > 0 {
            vitals.of(&role.own_name(), now).limit("connections", used, max);
        }
        // A daemon can do without multicast, so only the box's report has the ports for datagrams.
        for (agent, at, _, why) in self.connections.ports.failures().filter(|it| it.2 != Traffic::Datagrams) {
            let what = format!("cannot open its port at {at}: {why}");
            vitals.of(role.agent_name(agent), now).problem(ProblemKind::Port, what);
        }
        for peer in self.agents.peers() {
            vitals.of(role.agent_name(peer), now);
            if let Some(hosted) = self.agents.get(peer).filter(|hosted| hosted.started) {
                hosted.agent.vitals(&mut vitals);
            }
            if let Some(why) = role.logs.trouble(peer) {
                vitals.problem(ProblemKind::Agent, format!("reports trouble: {why}"));
            }
            if let Some(notice) = role.logs.loss_notices.get(&peer) {
                let remedy = "restore that folder from a backup, or delete that file to accept the loss";
                let what = format!("has lost the records listed in {}: {remedy}", notice.display());
                vitals.problem(ProblemKind::Agent, what);
            }
            if role.logs.id_of(peer).is_some_and(|log| role.checks.hanging.contains(&log)) {
                vitals.problem(ProblemKind::Disk, HANGS.to_owned());
            }
            match role.logs.space.get(&peer) {
                Some(space) if space.is_full => {
                    vitals.problem(ProblemKind::Disk, "has a full disk".to_owned());
                }
                Some(space) if space.free_bytes < DISK_WARNING_MIB << 20 => {
                    vitals.warning(
                        ProblemKind::Disk,
                        format!("has under {DISK_WARNING_MIB} MiB of disk space"),
                    );
                }
                _ => {}
            }
        }
        vitals.forget_refusals_before(role.checks.healed_at);
        vitals
    }

    /// The whole report is expensive, so it is built only while clients are refused.
    fn watch_causes(&mut self, report: &Report, now: Time) {
        let is_refusal = |problem: &Problem| problem.kind == ProblemKind::Refusals;
        if !report.problems.iter().any(is_refusal) {
            return self.role.checks.causes.clear();
        }
        let mut causes = self.report(now).health.problems;
        causes.retain(|problem| !is_refusal(problem));
        let checks = &mut self.role.checks;
        if checks.causes.iter().any(|former| !causes.contains(former)) {
            checks.healed_at = now;
        }
        checks.causes = causes;
    }
}

impl Checks {
    /// Problems of the other kinds are logged where they arise.
    fn log_changes(&mut self, Report { mut problems, warnings, .. }: Report) {
        use ProblemKind::{Certificate, Limit, Refusals};
        problems.extend(warnings);
        problems.retain(|problem| matches!(problem.kind, Refusals | Limit | Certificate));
        for problem in self.logged.iter().filter(|problem| !problems.contains(problem)) {
            info!("server: no longer true: {}", problem.text);
        }
        for problem in problems.iter().filter(|problem| !self.logged.contains(problem)) {
            warn!("server: {}", problem.text);
        }
        self.logged = problems;
    }
}

impl BoxRole {
    pub(super) fn own_name(&self) -> String {
        format!("box {}", self.address)
    }
}
