//! `ovid grid attach`: connects a terminal or a pipe to one agent of a running grid.

mod pipe;
#[cfg_attr(not(feature = "full"), path = "attach/terminal/absent.rs")]
mod terminal;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::text::{self, Utf8Reader};
use ovid_server::config::{AgentId, Configuration};

use super::control::Control;
use super::file;

#[derive(Debug, Args)]
pub(super) struct AttachArgs {
    /// The configuration file, or the nodes file of `ovid chat`, in JSON or TOML
    file: PathBuf,
    /// The id of the agent, or of a service on several boxes
    agent: AgentId,
    /// When standard input is not a terminal, exit once the input has ended and no output has arrived for
    /// this many milliseconds
    #[arg(long, default_value_t = 1000, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=3_600_000))]
    linger: u64,
    /// When standard input is not a terminal, fail if responses are missing and no output has arrived for
    /// this many seconds after the end of the input
    #[arg(long, default_value_t = 60, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout: u64,
}

pub(super) fn run(args: &AttachArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = file::read_running(&args.file, registry)?;
    let Attached { agent, control, uptime_ms } = attach_any(&configuration, &args.agent)?;
    let stream = control.into_stream().context("cannot use the connection")?;
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        let opened = terminal::Terminal::open();
        if let Some(terminal) = opened {
            return terminal.run_session(stream, &args.agent);
        }
    }
    let input = Utf8Reader::new(io::stdin());
    let (linger, timeout) = (Duration::from_millis(args.linger), Duration::from_secs(args.timeout));
    let waiting =
        pipe::Waiting { linger, timeout, relays_responses: relays_responses(&configuration, &agent) };
    let failures = pipe::run_session(stream, input, &mut text::stdout(), waiting)?;
    // The connection closes in the same way whether the box has sent all responses or has died. So check that
    // the box is still running and has not restarted.
    let on = configuration.agents[&agent].on;
    ensure!(
        Control::connect_with_status(&configuration, on)
            .is_ok_and(|(_, status)| status.uptime_ms >= uptime_ms),
        "box {on} stopped during the session; {}",
        pipe::MAY_TAKE_EFFECT
    );
    if failures == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    text::print_note(&format!("ovid: commands that failed or whose outcome is unknown: {failures}"));
    Ok(ExitCode::FAILURE)
}

/// A connection that is attached to an agent.
#[derive(Debug)]
struct Attached {
    agent: AgentId,
    control: Control,
    /// The uptime of the agent's box when the connection was opened.
    uptime_ms: u64,
}

/// Whether `agent` is a terminal (`tty`) that is connected to a key-value store's `client` agent. That client
/// responds to every line, but the terminal relays the responses as unsolicited lines, so the box cannot tell
/// whether a response is missing.
fn relays_responses(configuration: &Configuration, agent: &AgentId) -> bool {
    let answers_here = |id: &AgentId| {
        configuration.agents.get(id).is_some_and(|app| {
            app.kind == "client" && app.routes.get("tty").is_none_or(|shown| shown.0.contains_key(agent))
        })
    };
    let entry = &configuration.agents[agent];
    entry.kind == "tty" && entry.routes.get("app").is_some_and(|apps| apps.0.keys().any(answers_here))
}

/// Attaches to `agent`. If `agent` names a service on several boxes, uses the first box that responds.
fn attach_any(configuration: &Configuration, agent: &AgentId) -> anyhow::Result<Attached> {
    let parts = configuration.parts_of(agent.as_str());
    if configuration.agents.contains_key(agent) || parts.is_empty() {
        return attach(configuration, agent);
    }
    let mut errors = Vec::new();
    for (part, _) in parts {
        match attach(configuration, part) {
            Ok(attached) => return Ok(attached),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    bail!("cannot attach to {agent} on any box: {}", errors.join("; "))
}

/// Connects to the box that hosts `agent`, and attaches the connection to the agent.
fn attach(configuration: &Configuration, agent: &AgentId) -> anyhow::Result<Attached> {
    let Some(entry) = configuration.agents.get(agent) else {
        let known: Vec<&str> = configuration.agents.keys().map(AgentId::as_str).collect();
        bail!("the configuration has no agent {agent}; its agents are {}", known.join(", "));
    };
    let on = entry.on;
    let asked = Control::connect_with_status(configuration, on).and_then(|(mut control, status)| {
        let answer = control.ask(&format!("attach {agent}"))?;
        Ok((Attached { agent: agent.clone(), control, uptime_ms: status.uptime_ms }, answer))
    });
    let (attached, answer) = asked.with_context(|| format!("box {on}, which hosts {agent}"))?;
    if answer != format!("attached {agent}") {
        bail!("box {on}, which hosts {agent}, sent an unexpected response: {answer:?}");
    }
    Ok(attached)
}

#[cfg(test)]
mod tests {
    use ovid_server::config::{Format, read};

    use super::super::control::fake;
    use super::*;

    fn configuration(control: std::net::SocketAddr) -> Configuration {
        let text = format!(
            r#"{{"a": {{"type": "dummy", "box": "127.0.0.1:1"}},
                "s": {{"type": "box", "box": "127.0.0.1:1", "attrs": {{"control": "{control}"}}}}}}"#
        );
        read(&text, Format::Json, &crate::stand_ins::registry()).expect("right")
    }

    #[test]
    fn an_agent_that_cannot_be_attached_is_an_error() {
        let control = fake::start(|line| {
            Some(if line == "attach a" {
                "error gone\n".to_owned()
            } else {
                fake::status("127.0.0.1:1", &[])
            })
        });
        let configuration = configuration(control);
        let error = |agent: &str| {
            let agent = agent.parse().expect("an id");
            format!("{:#}", attach(&configuration, &agent).expect_err("refused"))
        };
        assert_eq!(error("a"), "box 127.0.0.1:1, which hosts a: refused: gone");
        assert_eq!(error("b"), "the configuration has no agent b; its agents are a");
    }

    #[test]
    fn attaching_to_a_service_uses_the_first_box_that_responds() {
        let control = fake::start(|line| match line {
            "status" => Some(fake::status("127.0.0.1:2", &[])),
            _ => Some(format!("{}\n", line.replacen("attach", "attached", 1))),
        });
        let unused = std::net::TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
        let unused = unused.expect("a port");
        let text = format!(
            r#"{{"store": {{"type": "kvs", "replicas": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"]}},
                "one": {{"type": "box", "box": "127.0.0.1:1", "attrs": {{"control": "{unused}"}}}},
                "two": {{"type": "box", "box": "127.0.0.1:2", "attrs": {{"control": "{control}"}}}}}}"#
        );
        let configuration = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let attach = |agent: &str| attach_any(&configuration, &agent.parse().expect("an id"));
        assert!(attach("store").is_ok() && attach("store@2").is_ok());
        assert!(format!("{:#}", attach("store@1").expect_err("down")).contains("cannot be reached"));
        assert!(attach("stor").is_err());
    }

    #[test]
    fn another_box_at_the_same_control_address_gets_no_command() {
        let control = fake::start(|line| {
            Some(if line == "status" { fake::status("127.0.0.1:9", &[]) } else { "attached a\n".to_owned() })
        });
        let error = attach(&configuration(control), &"a".parse().expect("an id")).expect_err("another box");
        assert!(format!("{error:#}").ends_with("it identifies as box 127.0.0.1:9"), "{error:#}");
    }
}
