//! `ovid grid reload`: applies a changed configuration to the running boxes (server processes).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_server::config::Configuration;

use super::control::{self, Control, ControlError};
use super::{file, show};

#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    /// The changed configuration, in JSON or TOML
    #[arg(default_value = super::FILE)]
    file: PathBuf,
    /// Wait until all data has moved to its new shards and boxes, and show the progress; the data also moves
    /// without this option
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(args: &ReloadArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = file::read(&args.file, registry)?;
    let (lines, all_ok) = reload(&configuration, &args.file.display().to_string());
    show(&lines)?;
    let is_done = all_ok && (!args.wait || wait(&configuration)?);
    Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Polls the boxes until all data has moved to its new shards and boxes. Prints each pending move when it
/// first appears. Returns `false` if a shard cannot be observed.
#[expect(clippy::disallowed_methods, reason = "the boxes move their data in real time")]
fn wait(configuration: &Configuration) -> anyhow::Result<bool> {
    let mut shown = Vec::new();
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let responses = control::status_of_all(configuration);
        let answered = responses.iter().filter(|(_, status)| status.is_ok()).count();
        ensure!(answered > 0, "none of the boxes responds");
        let reports = control::reports(&responses);
        let pending = configuration.pending_moves(&reports);
        if pending.is_empty() {
            let mut lines = configuration.unseen_shards(&reports);
            let is_confirmed = lines.is_empty();
            let which = if is_confirmed { "all data" } else { "all other data" };
            lines.push(format!(
                "{which} is where the configuration places it, according to {answered} of {} boxes",
                responses.len()
            ));
            return show(&lines).map(|()| is_confirmed);
        }
        show(&pending.iter().filter(|line| !shown.contains(*line)).cloned().collect::<Vec<_>>())?;
        shown = pending;
    }
}

/// Sends the configuration to every reachable box. Returns one result line per box, and whether the reload
/// succeeded on all boxes. New boxes that are not running yet do not count as failures, nor do remote boxes
/// whose control port is on loopback.
fn reload(configuration: &Configuration, file: &str) -> (Vec<String>, bool) {
    let (mut lines, mut all_ok) = (Vec::new(), true);
    let responses = control::status_of_all(configuration);
    // The running boxes still have the old configuration, so their status lists only the old boxes. That list
    // distinguishes a newly added box from one that should be running but is down.
    let known: BTreeSet<BoxAddress> = responses
        .iter()
        .filter_map(|(_, response)| response.as_ref().ok())
        .flat_map(|status| status.boxes.iter().map(|peer| peer.address).chain([status.on]))
        .collect();
    let line = configuration.to_line();
    let running = responses.iter().filter(|(_, status)| status.is_ok());
    let mut refusals: Vec<String> =
        running.filter_map(|(on, _)| refusal(configuration, *on, &line)).collect();
    if !refusals.is_empty() {
        refusals.push("no box was changed".to_owned());
        return (refusals, false);
    }
    for (on, response) in responses {
        let answer = response.and_then(|_| {
            let mut control = Control::connect(configuration, on)?;
            control.ask(&format!("reload {line}"))
        });
        lines.push(match answer {
            Ok(answer) => format!("{on} {answer}"),
            // The box accepted the configuration in the dry run above (`refusal`), so its state must have
            // changed since then. Stop here, because the remaining boxes may be unaware of that change and
            // would accept the configuration.
            Err(error @ ControlError::Refused(_)) if !configuration.services().is_empty() => {
                lines.push(format!("{on} {error}"));
                return (lines, false);
            }
            Err(ControlError::NoPort) => {
                all_ok = false;
                format!("{on} has no control port; it keeps its old configuration until it is restarted")
            }
            Err(ControlError::Unreachable(..) | ControlError::Elsewhere) if !known.is_empty() && !known.contains(&on) => {
                format!("{on} is new; start it with: ovid grid run {file} {on}")
            }
            Err(ControlError::Elsewhere) => {
                format!("{on} is on another machine, and its control port is on loopback; run the reload on that machine too")
            }
            Err(error) => {
                all_ok = false;
                format!("{on} {error}")
            }
        });
    }
    let boxes = configuration.boxes();
    for on in known.iter().filter(|on| !boxes.contains(on)) {
        lines.push(format!(
            "{on} is no longer in the file; if it is running, it continues unchanged until it is stopped"
        ));
    }
    // `known` is empty if no box responded, and then nothing was reloaded.
    (lines, all_ok && !known.is_empty())
}

/// Asks the box `on` whether it would reject the configuration, and if so returns the reason. Boxes that run
/// an older version do not support this check, and count as accepting.
fn refusal(configuration: &Configuration, on: BoxAddress, line: &str) -> Option<String> {
    match Control::connect(configuration, on).and_then(|mut control| control.ask(&format!("check {line}"))) {
        Err(ControlError::Refused(why)) if why.starts_with("unknown command") => None,
        Err(error @ ControlError::Refused(_)) => Some(format!("{on} {error}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener};
    use std::sync::{Arc, Mutex};

    use ovid_server::config::{Format, read};

    use super::super::control::fake;
    use super::*;

    const ONE: &str = "127.0.0.1:4000";
    const TWO: &str = "127.0.0.1:4001";
    const GONE: &str = "127.0.0.1:4002";

    /// The control port of a fake box, and the `reload` commands that the box has received.
    type Running = (SocketAddr, Arc<Mutex<Vec<String>>>);

    /// Starts a fake box at `ONE` that predates the `check` command. It lists `others` as its peers and
    /// responds to `reload` with `answer`.
    fn running(others: &'static [&str], answer: &'static str) -> Running {
        checking(ONE, others, r#"error unknown command "check"; the commands are status"#, answer)
    }

    fn checking(
        on: &'static str,
        others: &'static [&str],
        checked: &'static str,
        answer: &'static str,
    ) -> Running {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&sent);
        let control = fake::start(move |line| {
            if line == "status" {
                return Some(fake::status(on, others));
            }
            if line.starts_with("check ") {
                return Some(format!("{checked}\n"));
            }
            kept.lock().unwrap().push(line.to_owned());
            Some(format!("{answer}\n"))
        });
        (control, sent)
    }

    fn unused_port() -> SocketAddr {
        TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a port")
    }

    #[test]
    fn running_boxes_get_the_whole_configuration() {
        let (control, sent) = running(&[], "reloaded added=b removed= rerouted=a restarted=");
        let configuration = fake::configuration(&[(ONE, Some(control))]);
        let (lines, all_ok) = reload(&configuration, "f");
        assert_eq!(lines, ["127.0.0.1:4000 reloaded added=b removed= rerouted=a restarted="]);
        assert!(all_ok);
        let sent = sent.lock().unwrap();
        let text = sent[0].strip_prefix("reload ").expect("the command");
        assert_eq!(read(text, Format::Json, &crate::stand_ins::registry()), Ok(configuration));
    }

    #[test]
    fn no_box_changes_if_the_last_one_would_refuse() {
        let (one, first) = checking(ONE, &[TWO], "acceptable", "reloaded");
        let (two, second) = checking(TWO, &[ONE], "error its data would stay", "reloaded");
        let (lines, all_ok) = reload(&fake::configuration(&[(ONE, Some(one)), (TWO, Some(two))]), "f");
        assert_eq!(lines, ["127.0.0.1:4001 refused: its data would stay", "no box was changed"]);
        assert!(!all_ok && first.lock().unwrap().is_empty() && second.lock().unwrap().is_empty());
    }

    #[test]
    fn a_new_box_is_distinguished_from_a_missing_one() {
        let (control, _) = running(&[GONE], "reloaded added= removed= rerouted= restarted=");
        let configuration = fake::configuration(&[(ONE, Some(control)), (TWO, Some(unused_port()))]);
        let (lines, all_ok) = reload(&configuration, "f");
        assert_eq!(lines[1], "127.0.0.1:4001 is new; start it with: ovid grid run f 127.0.0.1:4001");
        assert_eq!(
            lines[2],
            "127.0.0.1:4002 is no longer in the file; if it is running, it continues unchanged until it is \
             stopped"
        );
        assert!(all_ok);
        let (control, _) = running(&[TWO], "reloaded added= removed= rerouted= restarted=");
        let configuration = fake::configuration(&[(ONE, Some(control)), (TWO, Some(unused_port()))]);
        let (lines, all_ok) = reload(&configuration, "f");
        assert!(lines[1].starts_with("127.0.0.1:4001 cannot be reached at "), "{lines:?}");
        assert!(!all_ok);
    }

    #[test]
    fn a_box_on_another_machine_must_be_reloaded_from_that_machine() {
        // This address is reserved for documentation. The test never dials it, only the box's control port,
        // which is on loopback.
        const FAR: &str = "192.0.2.1:4000";
        let (control, _) = running(&[FAR], "reloaded added= removed= rerouted= restarted=");
        let configuration = fake::configuration(&[(ONE, Some(control)), (FAR, Some(unused_port()))]);
        let (lines, all_ok) = reload(&configuration, "f");
        assert!(all_ok && lines[1].ends_with("run the reload on that machine too"), "{lines:?}");
    }

    #[test]
    fn a_reload_that_reaches_no_box_fails() {
        let (lines, all_ok) = reload(&fake::configuration(&[(ONE, None), (TWO, None)]), "f");
        assert!(!all_ok, "{lines:?}");
    }

    #[test]
    fn a_box_without_a_control_port_is_not_reloaded() {
        let (control, _) = running(&[TWO], "reloaded added= removed= rerouted= restarted=");
        let (lines, all_ok) = reload(&fake::configuration(&[(ONE, Some(control)), (TWO, None)]), "f");
        assert!(!all_ok, "{lines:?}");
    }

    #[test]
    fn an_error_of_a_box_is_printed() {
        let (control, _) = running(&[], "error 1:1: a: wrong");
        let configuration = fake::configuration(&[(ONE, Some(control)), (TWO, None)]);
        let (lines, all_ok) = reload(&configuration, "f");
        assert_eq!(lines[0], "127.0.0.1:4000 refused: 1:1: a: wrong");
        assert_eq!(
            lines[1],
            "127.0.0.1:4001 has no control port; it keeps its old configuration until it is restarted"
        );
        assert!(!all_ok);
    }
}
