//! `ovid gossip monitor`: streams cluster changes.

use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::commands::{print, text};

#[derive(Debug, Args)]
pub struct MonitorArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Print each change as a line of JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &MonitorArgs) -> anyhow::Result<()> {
    let (mut received, mut has_begun) = (Vec::new(), false);
    let ended = args.daemon.stream("GET", Target::new(&["ui", "events"]), Bytes::new(), |part| {
        has_begun = true;
        received.extend_from_slice(part);
        // A server-sent event ends with an empty line.
        while let Some(end) = received.windows(2).position(|pair| pair == b"\n\n") {
            let event: Vec<u8> = received.drain(..end + 2).collect();
            show(&String::from_utf8_lossy(&event), args.json)?;
        }
        Ok(())
    });
    match ended {
        Ok(()) => bail!(ENDED),
        Err(error) if has_begun => Err(error.context(ENDED)),
        Err(error) => Err(error),
    }
}

const ENDED: &str = "monitoring has ended, so later changes are not shown";

fn show(event: &str, json: bool) -> anyhow::Result<()> {
    let data: String = event.lines().filter_map(|line| line.strip_prefix("data: ")).collect();
    let Ok(changes) = serde_json::from_str::<Value>(&data) else { return Ok(()) };
    for entry in changes["log"].as_array().into_iter().flatten() {
        if json {
            print(&format!("{entry}\n"))?;
        } else {
            print(&format!("{}\n", line_of(entry)))?;
        }
    }
    Ok(())
}

/// Formats a change as one line: the member, then what happened.
fn line_of(entry: &Value) -> String {
    let field = |name: &str| text(&entry[name]);
    let what = match entry["what"].as_str().unwrap_or_default() {
        "joined" => "has joined".to_owned(),
        "state" => format!("is {}", field("state")),
        "restarted" => "has restarted".to_owned(),
        "moved" => format!("is at {} now", field("address")),
        "forgotten" => "was removed from the member list".to_owned(),
        "registered" => format!("offers {}", field("service")),
        "deregistered" => format!("no longer offers {}", field("service")),
        "check" => {
            let service =
                if entry["service"] == "" { String::new() } else { format!(" of {}", field("service")) };
            format!("check {}{service} is {}: {}", field("check"), field("status"), field("output"))
        }
        "event" => format!("event {} {}", field("name"), field("payload")),
        other => other.to_owned(),
    };
    format!("{}: {}", field("member"), what.trim_end())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_is_one_line_without_control_characters() {
        let check = json!({ "member": "anna", "what": "check", "check": "port", "service": "web", "status": "critical", "output": "no\u{1b}[2J\nanswer" });
        let line = line_of(&check);
        assert!(
            line.starts_with("anna: check port of web is critical: no") && !line.contains(['\u{1b}', '\n']),
            "{line:?}"
        );
        let event =
            json!({ "member": "anna", "what": "event", "name": "deploy", "payload": null, "bytes": 0 });
        assert_eq!(line_of(&event), "anna: event deploy");
    }
}
