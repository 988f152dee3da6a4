//! `ovid chat status`, `add`, `replace` and `remove`: show and change which servers belong to a running chat.
//!
//! Every command reads the nodes file, which lists the servers, and queries them through their control ports.
//! Control ports listen on loopback, so a command reaches only the servers on its own machine, and learns
//! about the remote servers from the local ones.

#![expect(clippy::disallowed_methods, reason = "a command waits in real time")]

use std::io::{BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedMap;
use ovid_grid::grid::control::{self, Control, ControlError, Status};
use ovid_grid::grid::{read_as, shell_quote, show, table};
use ovid_grid::nodes::{ServeOptions, configuration_of};
use ovid_server::config::{AgentId, Configuration, Nodes, NodesFile};

use super::serve::serve_also;
use crate::service::{ARCHIVE_STATUS, CLASS_CLIENT_SERVED, IRC_SERVED, PAGE_SERVED};

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The nodes file, which lists the servers of the cluster, in JSON or TOML
    #[arg(long, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
}

#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The id of the server in the nodes file
    id: String,
    /// The nodes file, which lists the servers of the cluster, in JSON or TOML
    #[arg(long, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
}

#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// The id of the server to replace
    old: String,
    /// The id of the new server; repeat the old id if the server has moved or lost its disk
    new: String,
    /// The nodes file, which lists the servers of the cluster, in JSON or TOML
    #[arg(long, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
}

/// The servers of a nodes file, with the status of each reachable server.
struct Cluster {
    file: PathBuf,
    nodes: NodesFile,
    configuration: Configuration,
    asked: SortedMap<BoxAddress, Result<Status, ControlError>>,
    /// The members of the replicated log, as one of the reachable servers reports them.
    members: Vec<Member>,
}

/// A member of the log, as `log members` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    agent: String,
    has_vote: bool,
    is_up: bool,
    leads: bool,
}

pub(super) fn status(args: &StatusArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::ask(&args.nodes, registry)?;
    let (lines, is_healthy) = cluster.describe();
    show(&lines)?;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn add(args: &ChangeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::ask(&args.nodes, registry)?;
    cluster.ensure_listed(&args.id)?;
    cluster.reload()?;
    let agent = Nodes::agent(&args.id);
    let mut voters = cluster.voters()?;
    if voters.contains(&agent) {
        return succeed(&format!("server {} is a member of the chat already", args.id));
    }
    voters.push(agent);
    cluster.announce_new_server(&args.id)?;
    cluster.change(&voters)?;
    succeed(&format!("server {} is a member of the chat now", args.id))
}

pub(super) fn replace(args: &ReplaceArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::ask(&args.nodes, registry)?;
    cluster.ensure_listed(&args.new)?;
    cluster.reload()?;
    let (old, new) = (Nodes::agent(&args.old), Nodes::agent(&args.new));
    let mut voters = cluster.voters()?;
    ensure!(
        voters.contains(&old),
        "server {} is not a member of the chat; add it with `ovid chat add`",
        args.old
    );
    if old == new {
        return succeed(&format!(
            "the servers know the address of server {}; it will catch up as soon as it is running",
            args.new
        ));
    }
    voters.retain(|voter| *voter != old && *voter != new);
    voters.push(new);
    cluster.announce_new_server(&args.new)?;
    cluster.change(&voters)?;
    succeed(&format!(
        "server {} has replaced server {}; stop the old one if it is still running",
        args.new, args.old
    ))
}

pub(super) fn remove(args: &ChangeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::ask(&args.nodes, registry)?;
    let agent = Nodes::agent(&args.id);
    let mut voters = cluster.voters()?;
    let was_member = voters.contains(&agent);
    if was_member {
        voters.retain(|voter| *voter != agent);
        ensure!(!voters.is_empty(), "server {} is the last one: stop it to end the chat", args.id);
        cluster.change(&voters)?;
    }
    if cluster.nodes.nodes.iter().any(|node| node.id == args.id) {
        print_line(&format!(
            "also remove server {} from {}, and run this command again",
            args.id,
            args.nodes.display()
        ))?;
    } else {
        cluster.reload()?;
    }
    let state = if was_member { "is no longer" } else { "is not" };
    succeed(&format!("server {} {state} a member of the chat; stop it if it is still running", args.id))
}

fn print_line(line: &str) -> anyhow::Result<()> {
    show(&[line.to_owned()])
}

fn succeed(line: &str) -> anyhow::Result<ExitCode> {
    print_line(line).map(|()| ExitCode::SUCCESS)
}

impl Cluster {
    /// Reads the nodes file and queries every server that can be reached.
    fn ask(file: &Path, registry: &Registry) -> anyhow::Result<Self> {
        let nodes = read_as(file, super::nodes_file::read)?;
        let mut configuration = configuration_of(file, &nodes, ServeOptions::default(), registry)?;
        let asked: SortedMap<_, _> = control::status_of_all(&configuration).into_iter().collect();
        super::server::check_admitted(asked.values())?;
        // `Cluster::reload` may later send this configuration to the servers. Build it with the options that
        // they were started with, so that the reload does not change those options.
        let options = options_of(asked.values().flatten());
        if options != ServeOptions::default() {
            configuration = configuration_of(file, &nodes, options, registry)?;
        }
        for agent in asked.values().flatten().flat_map(|status| &status.agents) {
            for (attribute, served) in [("irc", IRC_SERVED), ("http", PAGE_SERVED)] {
                let found = agent.about.as_deref().and_then(|about| about.split_once(served));
                // The web page's address is prefixed with `http://`.
                let at = found
                    .and_then(|(_, rest)| rest.split([',', ' ']).next()?.rsplit('/').next()?.parse().ok());
                if let (Some(at), Ok(id)) = (at, agent.id.parse()) {
                    serve_also(&mut configuration, &id, attribute, at);
                }
            }
        }
        let mut cluster = Self { file: file.to_owned(), nodes, configuration, asked, members: Vec::new() };
        let members = cluster.running().find_map(|(agent, on)| cluster.members_at(&agent, on).ok());
        cluster.members = members.unwrap_or_default();
        Ok(cluster)
    }

    /// The agent id and address of each reachable server. Active members of the replicated log come first.
    fn running(&self) -> impl Iterator<Item = (AgentId, BoxAddress)> {
        let mut running: Vec<(bool, AgentId, BoxAddress)> = Vec::new();
        for (on, asked) in &self.asked {
            let Ok(status) = asked else { continue };
            for agent in &status.agents {
                let takes_part = ["leader", "follower"].contains(&value(agent.about.as_deref(), "standing"));
                if let Ok(id) = agent.id.parse() {
                    running.push((!takes_part, id, *on));
                }
            }
        }
        running.sort();
        running.into_iter().map(|(_, agent, on)| (agent, on))
    }

    fn members_at(&self, agent: &AgentId, on: BoxAddress) -> anyhow::Result<Vec<Member>> {
        let mut control = Control::connect(&self.configuration, on)?;
        control.ask(&format!("attach {agent}"))?;
        let answer = control.ask("log members")?;
        let members = Member::read_all(&answer);
        ensure!(!members.is_empty(), "{agent} reports no members");
        Ok(members)
    }

    fn ensure_listed(&self, id: &str) -> anyhow::Result<()> {
        if self.nodes.nodes.iter().any(|node| node.id == id) {
            return Ok(());
        }
        let known: Vec<&str> = self.nodes.nodes.iter().map(|node| node.id.as_str()).collect();
        let file = self.file.display();
        bail!(
            "{file} names no server {id:?}; it names {}: add the new server to the file first",
            known.join(", ")
        )
    }

    /// Tells the user that the new server is catching up or, if it is not running, how to start it.
    fn announce_new_server(&self, id: &str) -> anyhow::Result<()> {
        let agent = Nodes::agent(id);
        if self.running().any(|(running, _)| running.as_str() == agent) {
            return print_line(&format!("server {id} is copying the data from the other servers"));
        }
        let file = shell_quote(&self.file);
        print_line(&format!(
            "waiting for server {id}; start it on its machine: ovid chat serve --nodes {file} --id {id}"
        ))
    }

    /// The voting members. Fails if no server reports any, because a change based on an empty list would
    /// remove them all.
    fn voters(&self) -> anyhow::Result<Vec<String>> {
        let voters = self.members.iter().filter(|member| member.has_vote);
        let voters: Vec<String> = voters.map(|member| member.agent.clone()).collect();
        ensure!(
            !voters.is_empty(),
            "cannot get the chat's member list from any reachable server; check `ovid chat status`"
        );
        Ok(voters)
    }

    /// Sends the current configuration to the running servers.
    fn reload(&self) -> anyhow::Result<()> {
        ensure!(
            self.running().next().is_some(),
            "no server of {} can be reached from here: run this on a machine where one of them runs",
            self.file.display()
        );
        let mut elsewhere = Vec::new();
        for (on, asked) in &self.asked {
            if asked.is_ok() {
                let mut control = Control::connect(&self.configuration, *on)?;
                let line = self.configuration.to_line();
                control.ask(&format!("reload {line}")).with_context(|| format!("server at {on}"))?;
            } else if !on.ip().is_loopback() {
                elsewhere.push(on.to_string());
            }
        }
        if !elsewhere.is_empty() {
            print_line(&format!(
                "run the same command with the same file on the machines of {}: their servers cannot be reached from here",
                elsewhere.join(", ")
            ))?;
        }
        Ok(())
    }

    /// Makes `voters` the complete set of voting members, and waits until the change is complete.
    fn change(&self, voters: &[String]) -> anyhow::Result<()> {
        let line = format!("log voters {}", voters.join(" "));
        let limit = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let (agent, on) = self.running().next().context("no server can be reached")?;
            let answer = self.request_without_timeout(&agent, on, &line)?;
            let word = answer.split_whitespace().nth(1).unwrap_or_default();
            // Retry these errors: the leader may not know a new server yet, and there may briefly be no
            // leader.
            let is_transient = ["unknown", "busy", "no-leader"].contains(&word);
            match answer.strip_prefix("error ") {
                None => return Ok(()),
                Some(_) if is_transient && Instant::now() < limit => thread::sleep(RETRY_DELAY),
                Some(why) => bail!("{why}"),
            }
        }
    }

    /// Sends a command to an agent and waits for the response without a timeout.
    fn request_without_timeout(&self, agent: &AgentId, on: BoxAddress, line: &str) -> anyhow::Result<String> {
        let mut control = Control::connect(&self.configuration, on)?;
        control.ask(&format!("attach {agent}"))?;
        let mut stream = control.into_stream()?;
        stream.get_mut().write_all(format!("{line}\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_line(&mut answer)?;
        ensure!(
            answer.ends_with('\n'),
            "{agent} stopped before the change was complete; check `ovid chat status`"
        );
        Ok(answer.trim_end().to_owned())
    }

    /// Returns the lines of the status table with hints for the user, and whether all servers are healthy.
    fn describe(&self) -> (Vec<String>, bool) {
        let head = ["server", "address", "vote", "state", "log", "stored", "clients"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        let (mut hints, mut is_healthy) = (Vec::new(), true);
        for node in &self.nodes.nodes {
            let agent = Nodes::agent(&node.id);
            let member = self.members.iter().find(|member| member.agent == agent);
            let on = agent
                .parse()
                .ok()
                .and_then(|id: AgentId| self.configuration.agents.get(&id))
                .map(|entry| entry.on);
            let asked = on.and_then(|on| self.asked.get(&on)).and_then(|asked| asked.as_ref().ok());
            let about = asked.and_then(|status| status.agents.iter().find(|known| known.id == agent));
            let text = about.and_then(|agent| agent.about.as_deref());
            let state = match (value(text, "standing"), member) {
                ("", Some(member)) if member.leads => "leader, seen by others",
                ("", Some(member)) if member.is_up => "up, seen by others",
                ("", _) => "cannot be reached",
                (role, _) => role,
            };
            is_healthy &=
                ["leader", "follower", "leader, seen by others", "up, seen by others"].contains(&state);
            let sessions = about.and_then(|agent| agent.counters.get("sessions"));
            rows.push(vec![
                node.id.clone(),
                on.map_or_else(String::new, |on| on.to_string()),
                if member.is_some_and(|member| member.has_vote) { "yes" } else { "no" }.to_owned(),
                state.to_owned(),
                value(text, "log").to_owned(),
                value(text, "stored").to_owned(),
                sessions.map_or_else(String::new, ToString::to_string),
            ]);
            if member.is_none() && !self.members.is_empty() {
                is_healthy = false;
                hints.push(format!(
                    "server {0} is not a member of the chat: run `ovid chat add {0}`, or remove it from the file",
                    node.id
                ));
            }
        }
        let names: Vec<String> = self.nodes.nodes.iter().map(|node| Nodes::agent(&node.id)).collect();
        for member in self.members.iter().filter(|member| !names.contains(&member.agent)) {
            let id = member.agent.trim_start_matches("chat-");
            hints.push(format!(
                "server {id} is a member of the chat but not in the file: run `ovid chat remove {id}`"
            ));
        }
        hints.extend(control::failure_tolerances(self.asked.values().flatten()));
        hints.extend(control::warnings(self.asked.values().flatten()));
        for problem in control::problems(self.asked.values().flatten()) {
            is_healthy = false;
            hints
                .push(problem.strip_prefix("chat-").map_or(problem.clone(), |rest| format!("server {rest}")));
        }
        for agent in self.asked.values().flatten().flat_map(|status| &status.agents) {
            if let Some((_, state)) =
                agent.about.as_deref().and_then(|about| about.split_once(ARCHIVE_STATUS))
            {
                hints.push(format!("the archive {state}"));
            }
        }
        let mut lines = table::lines(&rows);
        lines.extend(hints);
        (lines, is_healthy)
    }
}

/// The options of `ovid chat serve` with which these servers were started.
fn options_of<'s>(servers: impl Iterator<Item = &'s Status>) -> ServeOptions {
    let mut options = ServeOptions::default();
    for server in servers {
        let about = server.agents.iter().filter_map(|agent| agent.about.as_deref());
        options.quirks |= about.into_iter().any(|about| about.contains(CLASS_CLIENT_SERVED));
        options.plain |= server.plain;
    }
    options
}

impl Member {
    /// Parses the answer to `log members`, such as `ok chat-1=voter,here,leader chat-2=learner,down`.
    fn read_all(answer: &str) -> Vec<Self> {
        let words = answer.strip_prefix("ok ").unwrap_or_default().split_whitespace();
        let read = |word: &str| {
            let (agent, rest) = word.split_once('=')?;
            let facts: Vec<&str> = rest.split(',').collect();
            Some(Self {
                agent: agent.to_owned(),
                has_vote: facts.contains(&"voter"),
                is_up: facts.contains(&"up") || facts.contains(&"here"),
                leads: facts.contains(&"leader"),
            })
        };
        words.filter_map(read).collect()
    }
}

/// The value of `name=` in the status line of an agent; empty if it is missing.
fn value<'t>(about: Option<&'t str>, name: &str) -> &'t str {
    let mut words = about.unwrap_or_default().split_whitespace();
    words.find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}

/// How long a membership change is retried while there is no leader, or the leader does not yet know the new
/// server.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_in_an_answer_are_parsed() {
        let members =
            Member::read_all("ok chat-1=voter,here chat-2=voter,up,leader chat-3=learner,down (changing)");
        let facts: Vec<_> =
            members.iter().map(|it| (it.agent.as_str(), it.has_vote, it.is_up, it.leads)).collect();
        assert_eq!(
            facts,
            [("chat-1", true, true, false), ("chat-2", true, true, true), ("chat-3", false, false, false)]
        );
        assert_eq!(Member::read_all("error restoring"), []);
    }

    #[test]
    fn values_of_a_status_line_are_found_by_name() {
        let about = Some("standing=leader term=3 log=2a clients connect to 127.0.0.1:4201");
        assert_eq!((value(about, "standing"), value(about, "log"), value(about, "lo")), ("leader", "2a", ""));
        assert_eq!(value(None, "standing"), "");
    }
}
