//! `ovid grid status`: prints the status of the boxes (server processes) of a configuration.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_server::config::{AgentId, Configuration};

use super::control::{self, ControlError, Status};
use super::{file, show, table};

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// The configuration file, or the nodes file of `ovid chat`, in JSON or TOML
    #[arg(default_value = super::FILE)]
    file: PathBuf,
}

pub(super) fn run(args: &StatusArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = file::read_running(&args.file, registry)?;
    let responses = control::status_of_all(&configuration);
    show(&describe(&responses))?;
    let mut notes = control::failure_tolerances(responses.iter().flat_map(|(_, response)| response));
    notes.extend(configuration.pending_moves(&control::reports(&responses)));
    notes.extend(control::warnings(responses.iter().flat_map(|(_, response)| response)));
    if !notes.is_empty() {
        show(&[String::new(), notes.join("\n")])?;
    }
    let problems = problems(&configuration, &responses);
    if problems.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let lines = problems.iter().map(|problem| format!("problem: {problem}"));
    show(&std::iter::once(String::new()).chain(lines).collect::<Vec<_>>())?;
    Ok(ExitCode::FAILURE)
}

/// Lists the grid's problems. If a box cannot be queried from this machine, its health is inferred from what
/// the other boxes report about their links to it.
fn problems(
    configuration: &Configuration,
    responses: &[(BoxAddress, Result<Status, ControlError>)],
) -> Vec<String> {
    let statuses: Vec<&Status> = responses.iter().flat_map(|(_, response)| response).collect();
    if statuses.is_empty() {
        return vec!["no box can be queried from this machine".to_owned()];
    }
    let mut problems = control::problems(statuses.iter().copied());
    for (on, response) in responses {
        match response {
            Ok(status) => {
                let running = |id: &AgentId| status.agents.iter().any(|agent| agent.id == id.as_str());
                let missing = configuration.agents_on(*on).filter(|(id, _)| !running(id));
                problems.extend(
                    missing.map(|(id, _)| format!("{id} is in the file, but box {on} does not run it")),
                );
            }
            Err(ControlError::NoPort | ControlError::Elsewhere) => {}
            Err(_) => {
                problems.push(format!("box {on} does not respond"));
                continue;
            }
        }
        let sees_it =
            |status: &Status| status.boxes.iter().any(|peer| peer.address == *on && peer.state == "alive");
        if let Some(other) = statuses.iter().find(|status| status.on != *on && !sees_it(status)) {
            problems.push(format!("box {} has no live link to box {on}", other.on));
        }
    }
    problems
}

fn describe(responses: &[(BoxAddress, Result<Status, ControlError>)]) -> Vec<String> {
    let head = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
    let mut boxes = vec![head(&["box", "uptime", "peers", "queued", "dropped", "injected losses"])];
    let mut agents = vec![head(&["agent", "type", "box", "counters"])];
    let mut about = vec![head(&["agent", "says"])];
    for (on, response) in responses {
        let mut row = vec![on.to_string()];
        match response {
            Ok(status) => {
                let queued = format!("{} bytes", status.bytes_queued);
                let dropped = format!("{} frames", status.frames_dropped);
                let lost = status.frames_lost_on_purpose.to_string();
                row.extend([table::duration(status.uptime_ms), status.seen(), queued, dropped, lost]);
                for agent in &status.agents {
                    let counters: Vec<String> =
                        agent.counters.iter().map(|(name, count)| format!("{name}={count}")).collect();
                    about.extend(agent.about.clone().map(|about| vec![agent.id.clone(), about]));
                    agents.push(vec![
                        agent.id.clone(),
                        agent.kind.clone(),
                        on.to_string(),
                        counters.join(" "),
                    ]);
                }
            }
            // Keep the error out of the table, so that a long message does not widen a column.
            Err(error) => row[0] = format!("{on}  {error}"),
        }
        boxes.push(row);
    }
    let failed = |row: &Vec<String>| row.len() == 1;
    let (silent, boxes): (Vec<_>, Vec<_>) = boxes.into_iter().partition(failed);
    let mut lines = if boxes.len() > 1 { table::lines(&boxes) } else { Vec::new() };
    lines.extend(silent.into_iter().flatten());
    for table in [agents, about].iter().filter(|table| table.len() > 1) {
        lines.push(String::new());
        lines.extend(table::lines(table));
    }
    lines
}

#[cfg(test)]
mod tests {
    use ovid_server::config::{Format, read};
    use serde_json::{Value, json};

    use super::super::control::fake;
    use super::*;

    /// The problems reported for a grid of two boxes. The first box runs the agent `a`, and `fields`
    /// overrides parts of that agent's status. The second box is on another machine, and `peer` is its state
    /// as seen by the first.
    fn problems_with(peer: &str, fields: &Value) -> Vec<String> {
        let (here, there) = ("10.0.0.1:1", "10.0.0.2:1");
        let text = json!({"a": {"type": "dummy", "box": here}, "b": {"type": "dummy", "box": there}});
        let configuration = read(&text.to_string(), Format::Json, &crate::stand_ins::registry());
        let mut agent = json!({"id": "a", "type": "dummy", "started": true});
        agent.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
        let status = json!({"box": here, "uptime_ms": 1, "agents": [agent], "boxes": [{"address": there, "state": peer}]});
        let responses = [
            (here.parse().expect("an address"), Ok(serde_json::from_value(status).expect("a status"))),
            (there.parse().expect("an address"), Err(ControlError::Elsewhere)),
        ];
        problems(&configuration.expect("valid"), &responses)
    }

    #[test]
    fn a_box_on_another_machine_is_judged_by_its_link() {
        assert_eq!(problems_with("alive", &json!({})), [""; 0]);
        assert_eq!(
            problems_with("absent", &json!({})),
            ["box 10.0.0.1:1 has no live link to box 10.0.0.2:1"]
        );
    }

    #[test]
    fn an_agent_that_does_not_do_its_work_is_a_problem() {
        let log = |role: &str, leader: Option<&str>, reachable: bool, trouble: Option<&str>| {
            let member = |name, reachable| json!({"name": name, "votes": true, "reachable": reachable});
            let members = [member("a", true), member("b", reachable)];
            json!({"log": {"role": role, "term": 1, "leader": leader, "last": 1, "stored": 1, "committed": 1,
                "applied": 1, "changing": false, "members": members, "trouble": trouble,
                "failure_tolerance": 0}})
        };
        assert_eq!(problems_with("alive", &log("leader", Some("a"), true, None)), [""; 0]);
        for (fields, problem) in [
            (json!({"id": "c"}), "a is in the file, but box 10.0.0.1:1 does not run it"),
            (json!({"started": false}), "a has not started yet"),
            (json!({"trouble": "no space"}), "a reports trouble: no space"),
            (json!({"about": "backup=failing backup_trouble=\"gone\""}), "a cannot write its backup"),
            (json!({"counters": {"archive_failing": 1}}), "a cannot write its archive"),
            (json!({"counters": {"port_failing": 1}}), "a cannot open its HTTP port"),
            (log("failed", Some("b"), true, Some("no space")), "a reports trouble: no space"),
            (log("repairing", Some("b"), true, None), "a is repairing its log"),
            (log("follower", None, true, None), "a knows no leader"),
        ] {
            assert_eq!(problems_with("alive", &fields), [problem]);
        }
        let lost = "a has lost the majority of its voters, so writes fail: start or reconnect the unreachable voters";
        for (role, leader) in [("leader", Some("a")), ("follower", Some("b")), ("candidate", None)] {
            assert_eq!(problems_with("alive", &log(role, leader, false, None)), [lost, "b is unreachable"]);
        }
    }

    #[test]
    fn boxes_and_agents_are_listed_in_tables() {
        let (one, other) = ("127.0.0.1:4000", "127.0.0.1:4001");
        let up = fake::start(move |_| Some(fake::status(one, &[other])));
        let configuration = fake::configuration(&[(one, Some(up)), (other, None)]);
        let lines = describe(&control::status_of_all(&configuration));
        assert_eq!(
            lines,
            [
                "box             uptime     peers  queued   dropped   injected losses",
                "127.0.0.1:4000  1 min 1 s  1/1    7 bytes  0 frames  2",
                "127.0.0.1:4001  has no control port",
                "",
                "agent  type  box             counters",
                "a      kvs   127.0.0.1:4000  records=3",
                "",
                "agent  says",
                "a      standing=leader",
            ]
        );
    }
}
