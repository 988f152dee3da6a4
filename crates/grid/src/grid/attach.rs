//! `ovid grid attach`: connects a terminal or a pipe to one agent of a running grid.

mod pipe;
mod terminal;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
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
}

pub(super) fn run(args: &AttachArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = file::read_running(&args.file, registry)?;
    let control = attach_any(&configuration, &args.agent)?;
    let stream = control.into_stream().context("cannot use the connection")?;
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        let opened = terminal::Terminal::open();
        if let Some(terminal) = opened {
            return terminal.run_session(stream, &args.agent);
        }
    }
    let input = Utf8Reader::new(io::stdin());
    pipe::run_session(stream, input, &mut text::stdout(), Duration::from_millis(args.linger))
}

/// Attaches to `agent`. If `agent` names a service on several boxes, uses the first box that responds.
fn attach_any(configuration: &Configuration, agent: &AgentId) -> anyhow::Result<Control> {
    let parts = configuration.parts_of(agent.as_str());
    if configuration.agents.contains_key(agent) || parts.is_empty() {
        return attach(configuration, agent);
    }
    let mut errors = Vec::new();
    for (part, _) in parts {
        match attach(configuration, part) {
            Ok(control) => return Ok(control),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    bail!("cannot attach to {agent} on any box: {}", errors.join("; "))
}

/// Connects to the box that hosts `agent`, and attaches the connection to the agent.
fn attach(configuration: &Configuration, agent: &AgentId) -> anyhow::Result<Control> {
    let Some(entry) = configuration.agents.get(agent) else {
        let known: Vec<&str> = configuration.agents.keys().map(AgentId::as_str).collect();
        bail!("the configuration has no agent {agent}; its agents are {}", known.join(", "));
    };
    let on = entry.on;
    let asked = Control::connect(configuration, on).and_then(|mut control| {
        let answer = control.ask(&format!("attach {agent}"))?;
        Ok((control, answer))
    });
    let (control, answer) = asked.with_context(|| format!("box {on}, which hosts {agent}"))?;
    if answer != format!("attached {agent}") {
        bail!("box {on}, which hosts {agent}, sent an unexpected response: {answer:?}");
    }
    Ok(control)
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
        read(&text, Format::Json, &ovid::agent::Registry::builtin()).expect("right")
    }

    #[test]
    fn an_agent_that_cannot_be_attached_is_an_error() {
        let control =
            fake::start(|line| Some(if line == "attach a" { "error gone\n" } else { "?\n" }.to_owned()));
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
        let control = fake::start(|line| Some(format!("{}\n", line.replacen("attach", "attached", 1))));
        let unused = std::net::TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
        let unused = unused.expect("a port");
        let text = format!(
            r#"{{"store": {{"type": "kvs", "replicas": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"]}},
                "one": {{"type": "box", "box": "127.0.0.1:1", "attrs": {{"control": "{unused}"}}}},
                "two": {{"type": "box", "box": "127.0.0.1:2", "attrs": {{"control": "{control}"}}}}}}"#
        );
        let configuration = read(&text, Format::Json, &ovid::agent::Registry::builtin()).expect("right");
        let attach = |agent: &str| attach_any(&configuration, &agent.parse().expect("an id"));
        assert!(attach("store").is_ok() && attach("store@2").is_ok());
        assert!(format!("{:#}", attach("store@1").expect_err("down")).contains("cannot be reached"));
        assert!(attach("stor").is_err());
    }

    /// Runs a session and returns its output and result. The agent echoes lines, and closes the connection
    /// when it receives `bye`.
    fn run_session(input: &'static str, linger: Duration) -> (String, anyhow::Result<ExitCode>) {
        let control = fake::start(|line| match line {
            "attach a" => Some("attached a\n".to_owned()),
            "bye" => None,
            _ => Some(format!("<{line}>\n")),
        });
        let attached = attach(&configuration(control), &"a".parse().expect("an id")).expect("attached");
        let mut shown = Vec::new();
        let stream = attached.into_stream().expect("a stream");
        let ended = pipe::run_session(stream, input.as_bytes(), &mut shown, linger);
        (String::from_utf8(shown).expect("UTF-8"), ended)
    }

    #[test]
    fn lines_are_sent_and_answers_are_printed() {
        // The last line has no newline. The end of the input races with the close of the connection, so the
        // session's result is not checked.
        let (shown, _) = run_session("one\ntwo\nbye", Duration::from_secs(60));
        assert_eq!(shown, "<one>\n<two>\n");
    }

    #[test]
    fn the_session_with_a_silent_agent_ends_after_the_time_limit() {
        let (shown, ended) = run_session("", Duration::ZERO);
        assert_eq!((shown.as_str(), ended.expect("a clean exit")), ("", ExitCode::SUCCESS));
    }
}
