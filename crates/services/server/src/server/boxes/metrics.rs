//! The status of a box as Prometheus metrics.
//!
//! Agents define their own counters. Some of these can decrease, so all of them are exported with the
//! Prometheus type `untyped` instead of `counter`.

use ovid_agent::health::ProblemKind;
use ovid_agent::sorted::SortedMap;
pub(super) use ovid_agent::text::metrics::CONTENT_TYPE;
use ovid_agent::text::metrics::{Kind, Labels, Page};
use ovid_agent::{LogStatus, Term};

use super::health::BoxReport;
use crate::server::link_manager::PeerState;
use crate::server::status::{AgentStatus, BoxStatus};

/// Renders the metrics of a box.
pub(super) fn of(BoxReport { status, health }: &BoxReport) -> String {
    let mut page = Page::default();
    let counts = ProblemKind::ALL.iter().map(|(kind, name)| {
        (vec![("kind", *name)], health.problems.iter().filter(|problem| problem.kind == *kind).count())
    });
    page.family(
        "ovid_problems",
        Kind::Gauge,
        "The problems in the health report of this box, by kind.",
        counts,
    );
    health.add_metrics(&mut page);
    boxes(&mut page, status);
    agents(&mut page, &status.agents);
    logs(&mut page, &status.agents);
    counters(&mut page, &status.agents);
    page.finish()
}

fn boxes(page: &mut Page, status: &BoxStatus) {
    use Kind::{Counter, Gauge};
    let info = vec![("box", &*status.address), ("version", env!("CARGO_PKG_VERSION"))];
    page.family("ovid_info", Gauge, "The address and the version of this box.", [(info, 1)]);
    let uptime = seconds(status.uptime_ms);
    page.family("ovid_uptime_seconds", Gauge, "How long this box has been running.", [(vec![], uptime)]);
    let known =
        [(PeerState::Alive, "alive"), (PeerState::Suspected, "suspected"), (PeerState::Absent, "absent")];
    let state = status.boxes.iter().flat_map(|peer| {
        let sample =
            |(state, name)| (vec![("peer", &*peer.address), ("state", name)], u8::from(peer.state == state));
        known.map(sample)
    });
    page.family(
        "ovid_peer_state",
        Gauge,
        "1 for the current state of another box, 0 for the other states.",
        state,
    );
    let silence = status
        .boxes
        .iter()
        .filter_map(|peer| Some((vec![("peer", &*peer.address)], seconds(peer.silent_ms?))));
    page.family(
        "ovid_peer_silence_seconds",
        Gauge,
        "Time since data was last received from another box.",
        silence,
    );
    page.family(
        "ovid_link_queue_bytes",
        Gauge,
        "Bytes queued for other boxes.",
        [(vec![], status.bytes_queued)],
    );
    for (name, help, value) in [
        (
            "ovid_links_dropped_total",
            "Links to other boxes that were closed because their send queue was full.",
            status.links_dropped,
        ),
        ("ovid_messages_dropped_total", "Agent messages that were dropped.", status.frames_dropped),
        (
            "ovid_messages_lost_on_purpose_total",
            "Agent messages that were dropped by fault injection.",
            status.frames_lost_on_purpose,
        ),
    ] {
        page.family(name, Counter, help, [(vec![], value)]);
    }
    let refused = [
        ("too_many", status.connections_refused),
        ("queue_full", status.connections_overloaded),
        ("unreadable", status.connections_unreadable),
        ("no_handshake", status.handshakes_failed),
    ];
    page.family(
        "ovid_connections_refused_total",
        Counter,
        "Client connections that this box has refused or closed, by reason.",
        refused.map(|(reason, count)| (vec![("reason", reason)], count)),
    );
}

fn agents(page: &mut Page, agents: &[AgentStatus]) {
    let started = agents.iter().map(|agent| (labels(agent), u8::from(agent.started)));
    page.family("ovid_started", Kind::Gauge, "Whether an agent has started.", started);
    let failed = agents.iter().map(|agent| (labels(agent), u8::from(is_failed(agent))));
    page.family("ovid_failed", Kind::Gauge, "Whether the log or the disk of an agent has failed.", failed);
    let ports: Vec<(&AgentStatus, String, u64)> = agents
        .iter()
        .flat_map(|agent| agent.ports.iter().map(move |port| (agent, port)))
        .filter_map(|(agent, port)| Some((agent, port.at?.to_string(), port.connections)))
        .collect();
    let open =
        ports.iter().map(|(agent, at, count)| ([labels(agent), vec![("port", &**at)]].concat(), *count));
    page.family("ovid_connections", Kind::Gauge, "Open incoming connections of an agent.", open);
    let dialled = agents.iter().map(|agent| (labels(agent), agent.dialled));
    page.family("ovid_connections_dialled", Kind::Gauge, "Open outgoing connections of an agent.", dialled);
}

fn is_failed(agent: &AgentStatus) -> bool {
    agent.trouble.is_some() || agent.log.as_ref().is_some_and(|log| log.trouble.is_some())
}

fn logs(page: &mut Page, agents: &[AgentStatus]) {
    let logs: Vec<_> = agents.iter().filter_map(|agent| Some((agent, agent.log.as_ref()?))).collect();
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&LogStatus) -> u64| {
        page.family(name, Kind::Gauge, help, logs.iter().map(|(agent, log)| (labels(agent), value(log))));
    };
    gauge("ovid_log_leader_known", "Whether a member of a replicated log knows a leader.", &|log| {
        log.leader.is_some().into()
    });
    gauge("ovid_log_leads", "Whether a member leads its replicated log.", &|log| {
        (log.role == "leader").into()
    });
    gauge("ovid_log_term", "The term of a replicated log.", &|log| log.term);
    gauge("ovid_log_last_entry", "The index of a member's last log entry.", &|log| log.last);
    gauge("ovid_log_stored_entry", "The index of the last entry on a member's disk.", &|log| log.stored);
    gauge("ovid_log_committed_entry", "The commit index that a member knows.", &|log| log.committed);
    gauge("ovid_log_applied_entry", "The index of the last entry that a member has applied.", &|log| {
        log.applied
    });
    let leaders = logs.iter().map(|(agent, log)| (labels(agent), Term(log.term), log.leader.as_deref()));
    page.leaders(&leaders.collect::<Vec<_>>());
    let tolerance = logs.iter().filter_map(|(agent, log)| Some((labels(agent), log.failure_tolerance?)));
    let help = "How many more voters of a replicated log may fail before writes stop.";
    page.family("ovid_log_failure_tolerance", Kind::Gauge, help, tolerance);
    let mut reachable = Vec::new();
    let mut behind = Vec::new();
    for (agent, log) in &logs {
        for member in &log.members {
            let labels = [labels(agent), vec![("member", &*member.name)]].concat();
            reachable.push((labels.clone(), u8::from(member.reachable)));
            behind.extend(member.stored.map(|stored| (labels, log.last.saturating_sub(stored))));
        }
    }
    let help = "Whether messages from another member are arriving.";
    page.family("ovid_log_member_reachable", Kind::Gauge, help, reachable);
    let help = "Entries that a member has not stored yet. Only the leader knows this for other members.";
    page.family("ovid_log_member_behind_entries", Kind::Gauge, help, behind);
}

/// Renders the agents' counters, with one metric family per name.
fn counters(page: &mut Page, agents: &[AgentStatus]) {
    let mut families: SortedMap<String, Vec<(&str, Labels<'_>, u64)>> = SortedMap::new();
    for agent in agents {
        for (name, value) in &agent.counters {
            let mut family =
                format!("ovid_agent_{}", name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"));
            // Two different names may collide after their invalid characters are replaced.
            while families
                .get(&family)
                .and_then(|samples| samples.first())
                .is_some_and(|(known, ..)| known != name)
            {
                family.push('_');
            }
            families.entry(family).or_default().push((name, labels(agent), *value));
        }
    }
    for (family, samples) in families {
        let help = format!("The agent counter {:?}.", samples[0].0);
        page.family(
            &family,
            Kind::Untyped,
            &help,
            samples.into_iter().map(|(_, labels, value)| (labels, value)),
        );
    }
}

fn labels(agent: &AgentStatus) -> Labels<'_> {
    vec![("agent", &agent.id), ("type", &agent.kind)]
}

/// Formats milliseconds as seconds.
fn seconds(ms: u64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use ovid_agent::health::{Report, Vitals};

    use super::*;

    fn agent(id: &str, counters: &[(&str, u64)]) -> AgentStatus {
        let counters: SortedMap<&str, u64> = counters.iter().copied().collect();
        let agent = serde_json::json!({"id": id, "type": "t", "started": true, "counters": counters});
        serde_json::from_value(agent).expect("an agent")
    }

    #[test]
    fn label_values_are_escaped() {
        let status = BoxStatus { agents: vec![agent("a\"} 7\nb\\", &[("n", 1)])], ..BoxStatus::default() };
        let text = of(&BoxReport { status, health: Report::default() });
        assert!(text.contains("\novid_agent_n{agent=\"a\\\"} 7\\nb\\\\\",type=\"t\"} 1\n"), "{text}");
    }

    #[test]
    fn problems_are_counted_by_kind() {
        let problems = ["a", "b"].map(ovid_agent::health::Problem::full_disk).into();
        let text =
            of(&BoxReport { status: BoxStatus::default(), health: Vitals::default().report(problems) });
        assert!(
            text.contains("ovid_problems{kind=\"disk\"} 2\n") && text.contains("{kind=\"port\"} 0\n"),
            "{text}"
        );
    }

    #[test]
    fn each_counter_is_a_metric_of_its_own() {
        let one = agent("one", &[("a b", 1), ("a-b", 2), ("c", 3)]);
        let other = agent("other", &[("a-b", 4), ("c", 5)]);
        let status = BoxStatus { agents: vec![one, other], ..BoxStatus::default() };
        let text = of(&BoxReport { status, health: Report::default() });
        let counters: Vec<&str> = text.lines().filter(|line| line.starts_with("ovid_agent_")).collect();
        let expected = [
            "ovid_agent_a_b{agent=\"one\",type=\"t\"} 1",
            "ovid_agent_a_b_{agent=\"one\",type=\"t\"} 2",
            "ovid_agent_a_b_{agent=\"other\",type=\"t\"} 4",
            "ovid_agent_c{agent=\"one\",type=\"t\"} 3",
            "ovid_agent_c{agent=\"other\",type=\"t\"} 5",
        ];
        assert_eq!(counters, expected);
        assert_eq!(text.matches("# TYPE ovid_agent_c untyped\n").count(), 1);
    }
}
