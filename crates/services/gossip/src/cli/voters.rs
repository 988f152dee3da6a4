//! `ovid gossip voters`: shows and changes the Raft group.

use std::process::ExitCode;

use anyhow::ensure;
use clap::{Args, Subcommand};
use ovid_agent::text::{print_note, printable};
use ovid_grid::progress;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::commands::{head, print_json, print_table, text};
use crate::daemon::quorum::packet::Change;

#[derive(Debug, Subcommand)]
pub enum VotersCommand {
    /// List the voters and their leader; the exit status is 1 if the group has a problem
    List(ListArgs),
    /// Promote a daemon that runs with --voters to a voter, once it has caught up
    Add(NameArgs),
    /// Remove a voter, even one that is down
    Remove(NameArgs),
    /// Add one voter and remove another in a single step
    Replace(ReplaceArgs),
    /// Make a voter the leader
    Transfer(NameArgs),
    /// Make this daemon the only voter, after the quorum has been lost permanently
    Recover(RecoverArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct NameArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The member's name
    name: String,
}

#[derive(Debug, Args)]
pub struct ReplaceArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The voter to remove
    old: String,
    /// The daemon to add
    new: String,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Accept the loss of writes that were not replicated to this voter
    #[arg(long)]
    accept_data_loss: bool,
}

pub(super) fn run(command: &VotersCommand) -> anyhow::Result<ExitCode> {
    let voters = |add: Option<&String>, remove: Option<&String>| Change::Voters {
        add: add.into_iter().cloned().collect(),
        remove: remove.into_iter().cloned().collect(),
    };
    let (daemon, change) = match command {
        VotersCommand::List(args) => return list(args),
        VotersCommand::Add(NameArgs { daemon, name }) => (daemon, voters(Some(name), None)),
        VotersCommand::Remove(NameArgs { daemon, name }) => (daemon, voters(None, Some(name))),
        VotersCommand::Replace(ReplaceArgs { daemon, old, new }) => (daemon, voters(Some(new), Some(old))),
        VotersCommand::Transfer(NameArgs { daemon, name }) => (daemon, Change::Transfer(name.clone())),
        VotersCommand::Recover(RecoverArgs { daemon, accept_data_loss }) => {
            ensure!(
                accept_data_loss,
                "recovery loses the writes that only the other voters have, and those voters must never return \
                 with their data: if you are sure, add --accept-data-loss"
            );
            (daemon, Change::Recover)
        }
    };
    let spinner = progress::bar("{spinner} waiting for the voters", None);
    let result = daemon.send("POST", Target::new(&["api", "voters"]), serde_json::to_vec(&change)?.into());
    spinner.finish_and_clear();
    result.map(|_| ExitCode::SUCCESS)
}

fn list(ListArgs { daemon, json }: &ListArgs) -> anyhow::Result<ExitCode> {
    let answer: Value = daemon.get(Target::new(&["api", "voters"]))?;
    if *json {
        print_json(&answer["voters"])?;
    } else {
        let mut rows = head(["NAME", "ADDRESS", "ROLE", "STATE"]);
        let cells =
            |voter: &Value| ["name", "address", "role", "state"].map(|field| text(&voter[field])).into();
        rows.extend(answer["voters"].as_array().into_iter().flatten().map(cells));
        print_table(&rows)?;
    }
    if let Some(problem) = answer["problem"].as_str() {
        print_note(&format!("ovid: there is no leader: {}", printable(problem, "")));
        return Ok(ExitCode::FAILURE);
    }
    if let Some(count) = answer["failure_tolerance"].as_u64().filter(|_| !json) {
        print_note(&format!(
            "the group survives {count} more {}",
            if count == 1 { "failure" } else { "failures" }
        ));
    }
    for warning in answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        print_note(&format!("warning: {}", printable(warning, "")));
    }
    let problems: Vec<&str> =
        answer["problems"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    for problem in &problems {
        print_note(&format!("problem: {}", printable(problem, "")));
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
