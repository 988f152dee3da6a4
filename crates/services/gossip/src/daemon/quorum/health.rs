//! The health report of the Raft group. It merges the reports of the voters, and is what `voters list`, the
//! daemon's problems, its metrics and Consul's `autopilot/health` show.

use ovid_agent::health::{ProblemKind, Report, Vitals};
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::metrics::{Kind, Page};
use ovid_agent::{HttpResponse, Term};
use serde_json::{Value, json};

use super::Quorum;
use super::packet::{Seat, Status};
use crate::daemon::consul::{API_VERSION, node_id};
use crate::daemon::directory::Directory;
use crate::daemon::model::MemberState;

impl Quorum {
    /// The problems of the group and of this daemon.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.group_problems();
        let own = self.process.problems.iter().map(|problem| problem.text.clone());
        problems.extend(own.filter(|text| !problems.contains(text)).collect::<Vec<_>>());
        problems
    }

    pub(super) fn warnings(&self) -> SortedSet<&str> {
        let reported = self.reports().flat_map(|status| &status.warnings);
        reported.chain(&self.process.warnings).map(|warning| &*warning.text).collect()
    }

    /// An outage is reported to the host too, so that it forgets the refusals when the outage ends.
    pub(in crate::daemon) fn add_vitals(&self, vitals: &mut Vitals) {
        self.client.add_vitals(vitals);
        if self.has_voters() && !self.has_leader() {
            vitals.problem(ProblemKind::Writes, "cannot reach a leader for keys and sessions".to_owned());
        }
    }

    pub(in crate::daemon) fn set_process_report(&mut self, vitals: Vitals) -> &Report {
        self.process = vitals.report(Vec::new());
        // `group_problems` says more about an outage.
        self.process.problems.retain(|problem| problem.kind != ProblemKind::Writes);
        &self.process
    }

    /// The local voter's status for the other daemons, which would otherwise not learn of its clients'
    /// trouble.
    pub(super) fn announced_status(&self) -> Option<Status> {
        let mut status = self.group.own_status()?.clone();
        status.problems.extend_from_slice(&self.process.problems);
        status.warnings.clone_from(&self.process.warnings);
        status.addresses.clone_from(&self.seat_addresses);
        Some(status)
    }

    /// Empty if writes commit and every voter counts.
    pub(super) fn group_problems(&self) -> Vec<String> {
        if !self.has_voters() {
            return Vec::new();
        }
        if !self.has_leader() {
            return vec![format!("keys and sessions are unavailable: {}", self.group.trouble())];
        }
        let reported: SortedSet<_> = self.reports().flat_map(|status| &status.problems).collect();
        let mut problems: Vec<String> = reported.into_iter().map(|problem| problem.text.clone()).collect();
        // A daemon that never became a member reports no log.
        let own = self
            .group
            .own_status()
            .filter(|own| own.problems.is_empty())
            .and_then(|own| own.trouble.as_ref());
        problems.extend(own.map(|why| format!("this daemon cannot vote: {why}")));
        problems.extend(self.replacement());
        problems.extend(self.witness.problem());
        problems
    }

    /// How many more voters may fail before writes stop.
    pub(super) fn failure_tolerance(&self) -> u32 {
        let leader = self.group.leader().filter(|_| self.has_leader());
        leader.map_or(0, |(.., status)| status.failure_tolerance)
    }

    /// The statuses of the connected voters.
    fn reports(&self) -> impl Iterator<Item = &Status> {
        let voters = self.group.seats().iter().filter(|seat| seat.votes);
        voters.filter_map(|seat| self.group.status_of(&seat.name))
    }

    /// Answers `/v1/operator/autopilot/health`. As in Consul, an unhealthy group has the status 429.
    pub(super) fn autopilot_health(&self, directory: &Directory) -> HttpResponse {
        let problems = self.problems();
        let server = |seat: &Seat| {
            let status = self.group.status_of(&seat.name);
            let is_sound = status.is_some_and(|status| status.is_ready && !status.is_disk_full);
            json!({
                "ID": node_id(directory, &seat.name), "Name": seat.name,
                "Address": self.address_of(&seat.name), "SerfStatus": serf_status(directory, &seat.name),
                "Version": API_VERSION, "Leader": self.leader_name() == Some(&seat.name),
                "LastTerm": status.map_or(0, |status| status.term), "Healthy": seat.is_current && is_sound,
                "Voter": seat.votes,
            })
        };
        let health = json!({
            "Healthy": problems.is_empty(), "FailureTolerance": self.failure_tolerance(),
            "Servers": self.group.seats().iter().map(server).collect::<Value>(), "Problems": problems,
        });
        HttpResponse::json(&health).with_status(if problems.is_empty() { 200 } else { 429 }).not_a_refusal()
    }

    pub(in crate::daemon) fn add_metrics(&self, page: &mut Page) {
        self.process.add_metrics(page);
        if let Some(term) = self.reports().map(|status| Term(status.term)).max() {
            page.leaders(&[(Vec::new(), term, self.leader_name().map(String::as_str))]);
        }
        let tolerance = self.has_voters().then(|| (Vec::new(), self.failure_tolerance()));
        let help = "How many more voters may fail before writes stop.";
        page.family("ovid_log_failure_tolerance", Kind::Gauge, help, tolerance);
        let own = self.group.own_status();
        let full = own.map(|own| (vec![("agent", "voter")], u8::from(own.is_disk_full)));
        page.family("ovid_agent_disk_full", Kind::Gauge, "Whether this voter's disk is full.", full);
        let free = own.and_then(|own| Some((vec![("agent", "voter")], own.disk_free_bytes?)));
        page.family("ovid_agent_disk_free_bytes", Kind::Gauge, "The free space on this voter's disk.", free);
    }
}

fn serf_status(directory: &Directory, name: &str) -> &'static str {
    match directory.member(name).map(|member| member.state) {
        Some(MemberState::Alive | MemberState::Suspected) => "alive",
        Some(MemberState::Failed) => "failed",
        Some(MemberState::Left) => "left",
        None => "none",
    }
}
