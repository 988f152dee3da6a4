//! The control port of a server of the chat. If the server fails, another one on this machine takes its place.

#![expect(clippy::disallowed_methods, reason = "a command waits in real time")]

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use ovid_agent::Registry;
use ovid_agent::text::listed;
use ovid_grid::grid::control::{Control, ControlError};
use ovid_grid::grid::read_running;
use ovid_grid::nodes::control_on_loopback;
use ovid_server::config::{AgentId, Configuration};

use super::sending::Sender;
use crate::cli::export::remark;
use crate::messenger::file_import::{Destination, Finding, Part, Step};

pub(super) struct Server {
    configuration: Configuration,
    /// The servers that could be reached at the beginning. The first one is in use.
    agents: VecDeque<AgentId>,
    control: Option<Control>,
}

impl Server {
    pub(super) fn connect(file: &Path, only: Option<&str>, registry: &Registry) -> anyhow::Result<Self> {
        let mut configuration = read_running(file, registry)?;
        for on in configuration.boxes() {
            let mut settings = configuration.settings_of(on);
            settings.control.get_or_insert_with(|| control_on_loopback(on));
            configuration.settings.insert(on, settings);
        }
        let all = configuration.agents.iter().filter(|(id, entry)| {
            [CHAT, CHAT_FRONT].contains(&entry.kind.as_str())
                && !entry.is_standby(id)
                && only.is_none_or(|only| only == id.as_str())
        });
        let tags: BTreeSet<_> =
            all.clone().map(|(_, entry)| entry.attrs.0.get("group_tag").map(ToString::to_string)).collect();
        let file = file.display();
        ensure!(!tags.is_empty(), "{file} has no such server of a chat");
        ensure!(tags.len() == 1, "{file} has several clusters: name a server of one with --agent");
        let agents: VecDeque<AgentId> =
            all.map(|(id, _)| id.clone()).filter(|id| attach(&configuration, id).is_ok()).collect();
        ensure!(
            !agents.is_empty(),
            "no server of {file} can be reached from here: run this on a machine where one of them runs"
        );
        Ok(Self { configuration, agents, control: None })
    }

    /// Describes the chat. From now on only servers of this very chat take the place of the present one.
    pub(super) fn destination(&mut self) -> anyhow::Result<Destination> {
        let front_of = |agent: &AgentId| {
            let entry = &self.configuration.agents[agent];
            Some(entry.part().filter(|_| entry.kind == CHAT_FRONT)?.service)
        };
        match self.agents.front().and_then(front_of) {
            // Versions without imports have no shards either.
            Some(service) => self.agents.retain(|agent| front_of(agent).as_ref() == Some(&service)),
            None => self.await_capable()?,
        }
        // After an empty part the server has applied all earlier records.
        self.apply(&Part::default())?;
        self.status()
    }

    /// Waits until all servers of the log have confirmed that they can import.
    fn await_capable(&mut self) -> anyhow::Result<()> {
        let limit = Instant::now() + CONFIRM_LIMIT;
        loop {
            let Destination { is_alone, capable, .. } = self.status()?;
            let members = if is_alone { String::new() } else { self.ask("log members")? };
            let members: Vec<&str> =
                members.split_whitespace().filter_map(|word| Some(word.split_once('=')?.0)).collect();
            let silent: Vec<_> =
                members.iter().filter(|member| !capable.iter().any(|id| id == **member)).collect();
            if silent.is_empty() {
                self.agents.retain(|agent| capable.iter().any(|id| id == agent.as_str()));
                return Ok(());
            }
            ensure!(
                Instant::now() < limit,
                "all servers have to run a version that can import; these are down or older: {}",
                listed(silent)
            );
            thread::sleep(AGAIN);
        }
    }

    /// What the chat knows of the user or the conversation of each step.
    pub(super) fn check(&mut self, steps: Vec<Step>) -> anyhow::Result<Vec<Finding>> {
        let mut findings = Vec::new();
        let mut sender = Sender::new(|part: Part| {
            let answer = self.ask(&format!("import check {}", part.to_word()))?;
            findings.extend(serde_json::from_str::<Vec<Finding>>(&answer).context(NOT_UNDERSTOOD)?);
            Ok(())
        });
        steps.into_iter().try_for_each(|step| sender.push(step))?;
        sender.flush()?;
        Ok(findings)
    }

    /// Returns when the part is committed and applied.
    pub(super) fn apply(&mut self, part: &Part) -> anyhow::Result<()> {
        self.ask(&format!("import apply {}", part.to_word())).map(drop)
    }

    fn status(&mut self) -> anyhow::Result<Destination> {
        serde_json::from_str(&self.ask("import status")?).context(NOT_UNDERSTOOD)
    }

    /// Sends a command until there is an answer. All commands of an import can be repeated.
    fn ask(&mut self, line: &str) -> anyhow::Result<String> {
        let (limit, mut is_reported) = (Instant::now() + ANSWER_LIMIT, false);
        loop {
            let agent = self.agents.front().context("no server is left")?;
            let control = self.control.take().map_or_else(|| attach(&self.configuration, agent), Ok);
            match control.and_then(|mut control| Ok((control.ask(line)?, control))) {
                Ok((answer, control)) => {
                    self.control = Some(control);
                    return Ok(answer.strip_prefix("ok ").context(NOT_UNDERSTOOD)?.to_owned());
                }
                Err(ControlError::Refused(why)) if why.starts_with("usage ") => {
                    bail!("{agent} runs a version that cannot import")
                }
                Err(ControlError::Refused(why)) if why.starts_with("refused ") => {
                    bail!("{}", why.replacen(' ', ": ", 1))
                }
                Err(error) if Instant::now() >= limit => bail!("{agent} {error}"),
                Err(error) if !is_reported => remark(&format!("note: {agent} {error}; trying again")),
                Err(_) => {}
            }
            is_reported = true;
            self.agents.rotate_left(1);
            thread::sleep(AGAIN);
        }
    }
}

fn attach(configuration: &Configuration, agent: &AgentId) -> Result<Control, ControlError> {
    let mut control = Control::connect(configuration, configuration.agents[agent].on)?;
    // Fails if another box has this port.
    control.status()?;
    control.ask(&format!("attach {agent}"))?;
    Ok(control)
}

const CONFIRM_LIMIT: Duration = Duration::from_secs(10);
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_millis(100);
const NOT_UNDERSTOOD: &str = "the server's answer is not understood";

/// The type of a chat's servers, and that of its fronts if it has shards.
const CHAT: &str = "messenger";
const CHAT_FRONT: &str = "messenger/front";
