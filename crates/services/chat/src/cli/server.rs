//! Sends import and admin commands to a chat server's control port, and fails over to other servers on this
//! machine.

#![expect(clippy::disallowed_methods, reason = "a command waits in real time")]

use std::collections::VecDeque;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ovid_agent::codec::Encoded as _;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_agent::{LogStatus, Registry};
use ovid_grid::grid::control::{Control, ControlError};
use ovid_grid::grid::read_running;
use ovid_server::config::{AgentId, Configuration};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::export::remark;
use super::nodes_file;
use crate::service::AccessCommand;
use crate::service::file_import::{Destination, Part};

/// The chat has refused a command, for this reason.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("refused: {0}")]
pub(super) struct Refusal(pub(super) String);

pub(super) struct Server {
    configuration: Configuration,
    /// The servers that were reachable at the start. The first one is in use.
    agents: VecDeque<AgentId>,
    control: Option<Control>,
}

/// The part of a box's status that describes its agents' logs.
#[derive(Deserialize)]
struct Logs {
    agents: Vec<AgentLog>,
}

#[derive(Deserialize)]
struct AgentLog {
    id: String,
    log: Option<LogStatus>,
}

impl Server {
    pub(super) fn connect(file: &Path, only: Option<&str>, registry: &Registry) -> anyhow::Result<Self> {
        let configuration =
            read_running(file, registry).map_err(|error| nodes_file::explained(file, error))?;
        let all = configuration.agents.iter().filter(|(id, entry)| {
            [CHAT, CHAT_FRONT].contains(&entry.kind.as_str())
                && !entry.is_standby(id)
                && only.is_none_or(|only| only == id.as_str())
        });
        let tags: SortedSet<_> =
            all.clone().map(|(_, entry)| entry.attrs.0.get("group_tag").map(ToString::to_string)).collect();
        let file = file.display();
        ensure!(!tags.is_empty(), "{file} has no matching chat server");
        ensure!(
            tags.len() == 1,
            "{file} has several clusters: choose one by naming any of its servers with --agent"
        );
        let attempts: Vec<_> = all.map(|(id, _)| (id, attach(&configuration, id).map(drop))).collect();
        check_admitted(attempts.iter().map(|(_, attempt)| attempt))?;
        let agents: VecDeque<AgentId> =
            attempts.into_iter().filter(|(_, attempt)| attempt.is_ok()).map(|(id, _)| id.clone()).collect();
        ensure!(
            !agents.is_empty(),
            "no server of {file} can be reached from here: run this on a machine where one of them runs"
        );
        Ok(Self { configuration, agents, control: None })
    }

    /// Returns the chat's identity and limits. From now on, failover is restricted to servers of that same
    /// chat.
    pub(super) fn destination(&mut self) -> anyhow::Result<Destination> {
        let front_of = |agent: &AgentId| {
            let entry = &self.configuration.agents[agent];
            Some(entry.part().filter(|_| entry.kind == CHAT_FRONT)?.service)
        };
        match self.agents.front().and_then(front_of) {
            // The chat is sharded, so `await_capable` is not needed: every server version that supports
            // shards also supports imports.
            Some(service) => self.agents.retain(|agent| front_of(agent).as_ref() == Some(&service)),
            None => self.await_capable()?,
        }
        // An empty part acts as a barrier: afterwards the server has applied all earlier records.
        self.apply(&Part::default())?;
        self.status()
    }

    /// Waits until all servers that replicate the chat's log have confirmed that they support imports.
    fn await_capable(&mut self) -> anyhow::Result<()> {
        let limit = Instant::now() + CONFIRM_TIMEOUT;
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
                "all servers must run a version that supports imports; these are down or older: {}",
                listed(silent)
            );
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Fails if the reachable servers may belong to different chats.
    pub(super) fn ensure_one_chat(&self) -> anyhow::Result<()> {
        let chat_of = |agent: &AgentId| {
            let entry = &self.configuration.agents[agent];
            match (entry.part(), entry.attrs.0.get("log")) {
                (Some(part), _) => part.service.clone(),
                (None, Some(log)) if log.is_object() => log.to_string(),
                _ => agent.to_string(),
            }
        };
        let chats: SortedSet<String> = self.agents.iter().map(chat_of).collect();
        ensure!(
            chats.len() == 1,
            "the configuration has several chats: choose one by naming any of its servers with --agent"
        );
        Ok(())
    }

    /// Submits an admin's command, and waits until it is committed and applied.
    pub(super) fn administer(&mut self, command: &AccessCommand) -> anyhow::Result<()> {
        let line = format!("admin apply {}", BASE64_STANDARD.encode(command.encoded()));
        self.ask_unless(&line, Self::lacks_majority).map(drop)
    }

    /// Submits a part of the import, and waits until it is committed and applied.
    pub(super) fn apply(&mut self, part: &Part) -> anyhow::Result<()> {
        self.ask(&format!("import apply {}", part.to_word())).map(drop)
    }

    fn status(&mut self) -> anyhow::Result<Destination> {
        self.query("import status")
    }

    /// Sends a command whose response is JSON.
    pub(super) fn query<T: DeserializeOwned>(&mut self, line: &str) -> anyhow::Result<T> {
        serde_json::from_str(&self.ask(line)?).context(INVALID_RESPONSE)
    }

    /// Whether each server that answers reports a log without a majority, after a command has failed for
    /// `waited`. A server that is frozen still counts as reachable, so a long time without a leader counts
    /// too.
    fn lacks_majority(&self, waited: Duration) -> bool {
        let is_stuck = |log: &LogStatus| {
            let voters = log.members.iter().filter(|member| member.votes);
            let (reachable, all) = (voters.clone().filter(|voter| voter.reachable).count(), voters.count());
            all > 0 && (reachable <= all / 2 || (log.leader.is_none() && waited >= CONFIRM_TIMEOUT))
        };
        let service = |id: &AgentId| Some(self.configuration.agents.get(id)?.part()?.service);
        let is_cut_off = |agent: &AgentId| {
            let mut control =
                Control::connect(&self.configuration, self.configuration.agents[agent].on).ok()?;
            let Logs { agents } = serde_json::from_str(&control.ask("status").ok()?).ok()?;
            let is_own =
                |id: AgentId| id == *agent || service(&id).is_some_and(|it| Some(it) == service(agent));
            let own = agents.iter().filter(|it| it.id.parse().is_ok_and(is_own));
            Some(own.filter_map(|it| it.log.as_ref()).any(is_stuck))
        };
        waited >= MAJORITY_TIMEOUT && self.agents.iter().filter_map(is_cut_off).min() == Some(true)
    }

    fn ask(&mut self, line: &str) -> anyhow::Result<String> {
        self.ask_unless(line, |_, _| false)
    }

    /// Retries a command until a server responds or `lacks_majority` holds. All commands are idempotent.
    fn ask_unless(
        &mut self,
        line: &str,
        lacks_majority: fn(&Self, Duration) -> bool,
    ) -> anyhow::Result<String> {
        let (start, mut is_reported) = (Instant::now(), false);
        loop {
            let agent = self.agents.front().context("no server is left")?;
            let control = self.control.take().map_or_else(|| attach(&self.configuration, agent), Ok);
            match control.and_then(|mut control| Ok((control.ask(line)?, control))) {
                Ok((answer, control)) => {
                    self.control = Some(control);
                    return Ok(answer.strip_prefix("ok ").context(INVALID_RESPONSE)?.to_owned());
                }
                Err(ControlError::Refused(why)) if why.starts_with("usage ") => {
                    bail!("{agent} runs a version that lacks this command: upgrade all servers")
                }
                Err(ControlError::Refused(why)) if why.starts_with("refused ") => {
                    bail!(Refusal(why.replacen("refused ", "", 1)))
                }
                Err(_) if lacks_majority(self, start.elapsed()) => {
                    bail!(
                        "the chat has no majority: start more of its servers, which `ovid chat status` lists"
                    )
                }
                // The log's feature level is too low for the command. Keep retrying, because the level rises
                // about a second after the last server has started.
                Err(ControlError::Refused(why)) if why.starts_with("level ") => {
                    let why = why.replacen("level ", "", 1);
                    ensure!(start.elapsed() < CONFIRM_TIMEOUT, "{why}; `ovid chat status` shows the servers");
                }
                Err(error) if start.elapsed() >= RESPONSE_TIMEOUT => bail!("{agent} {error}"),
                Err(error) if !is_reported => remark(&format!("note: {agent} {error}; trying again")),
                Err(_) => {}
            }
            is_reported = true;
            self.agents.rotate_left(1);
            thread::sleep(RETRY_DELAY);
        }
    }
}

/// Fails with a server's refusal, which names the remedy, if no server has admitted this user.
pub(super) fn check_admitted<'a, T: 'a>(
    attempts: impl Iterator<Item = &'a Result<T, ControlError>>,
) -> anyhow::Result<()> {
    let mut refusal = None;
    for attempt in attempts {
        match attempt {
            Ok(_) => return Ok(()),
            Err(error @ (ControlError::Refused(_) | ControlError::Untrusted(_))) => refusal = Some(error),
            Err(_) => {}
        }
    }
    refusal.map_or(Ok(()), |error| Err(anyhow::anyhow!("the server {error}")))
}

fn attach(configuration: &Configuration, agent: &AgentId) -> Result<Control, ControlError> {
    let mut control = Control::connect(configuration, configuration.agents[agent].on)?;
    control.ask(&format!("attach {agent}"))?;
    Ok(control)
}

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the servers of a chat that has just started may take to connect.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const INVALID_RESPONSE: &str = "cannot parse the server's response";

/// The agent types that accept imports: a chat server, and the front (client-facing agent) of a sharded chat.
const CHAT: &str = "messenger";
const CHAT_FRONT: &str = "messenger/front";
