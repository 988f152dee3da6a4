//! `ovid grid status`: prints the status of the boxes (server processes) of a configuration.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;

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
    let pending = configuration.pending_moves(&control::reports(&responses));
    if !pending.is_empty() {
        show(&[String::new(), pending.join("\n")])?;
    }
    let all_ok = responses.iter().all(|(_, response)| matches!(response, Ok(_) | Err(ControlError::NoPort)));
    let any_ok = responses.iter().any(|(_, response)| response.is_ok());
    Ok(if all_ok && any_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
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
    use super::super::control::fake;
    use super::*;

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
