//! `ovid chat import`: loads an export into a running chat.
//!
//! The file is read twice. The first pass validates it and checks its names against the chat. The second pass
//! sends the messages.

mod diff;
mod passwords;
mod plan;
mod reader;
mod sender;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::Seek as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use data_encoding::HEXLOWER;
use indicatif::{HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use ovid_agent::Registry;
use ovid_grid::grid::show;

use self::diff::Missing;
use self::plan::{Choices, Plan};
use self::sender::Sender;
use super::export::{Format, remark};
use super::server::Server;
use crate::service::AccessCommand;
use crate::service::file_import::{Finding, Part, Step};

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A file written by `ovid chat export`
    file: PathBuf,
    /// The file format: jsonl is one JSON object per line
    #[arg(long, value_enum, default_value_t = Format::Jsonl, value_name = "FORMAT")]
    format: Format,
    /// The nodes file or the configuration of the running chat. One of its servers has to be on this machine
    #[arg(long, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
    /// The agent id of the server to import through; needed if the configuration has several clusters
    #[arg(long, value_name = "ID")]
    agent: Option<String>,
    /// Write each new user's initial password to this file. Passwords already in the file are reused
    #[arg(long, value_name = "FILE")]
    passwords: Option<PathBuf>,
    #[command(flatten)]
    choices: Choices,
    /// Validate the file and check for name conflicts, but import nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &ImportArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let Format::Jsonl = args.format;
    let name = args.file.display().to_string();
    let cannot_read = || format!("cannot read {name}");
    let found = args.file.metadata().with_context(cannot_read)?;
    ensure!(found.is_file(), "{name} is not a file: an import reads it twice, so save the export first");
    let mut file = File::open(&args.file).with_context(cannot_read)?;
    let mut server = Server::connect(&args.nodes, args.agent.as_deref(), registry)?;
    let destination = server.destination()?;
    let plan =
        Plan::read(progress("checking", found.len()).wrap_read(&file), &name, &args.choices, &destination)?;
    ensure!(
        args.choices.merge.is_empty() || plan.source != HEXLOWER.encode(&destination.cluster),
        "{name} is an export of this same chat: --merge would duplicate its messages"
    );
    let mut missing = Missing::find(&plan, &name, &destination, |steps| check(&mut server, steps))?;
    if !plan.restrictions.is_empty() {
        let why = "nothing was imported, because the chat cannot store the file's bans and blocks";
        server.administer(&AccessCommand::Barrier).context(why)?;
    }
    let users = missing.accounts.iter().filter(|account| account.hash.is_some()).count();
    ensure!(
        users <= destination.users_left,
        "{name} has {users} new users, and the chat has room for {}: raise its limit users_max",
        destination.users_left
    );
    for note in &plan.notes {
        remark(&format!("note: {note}"));
    }
    if users > 0 && !args.dry_run {
        let path = args.passwords.as_deref();
        let path = path.context("new users need passwords: name a file to write them to with --passwords")?;
        passwords::assign(path, &mut missing.accounts, &destination)?;
    }
    file.rewind().with_context(cannot_read)?;
    let sender = Sender::new(|part| if args.dry_run { Ok(()) } else { server.apply(&part) });
    let messages = sender
        .send(progress("importing", found.len()).wrap_read(&file), &plan, &missing)
        .context(INCOMPLETE)?;
    for restrictions in plan.restrictions.chunks(RESTRICTIONS_PER_RECORD).filter(|_| !args.dry_run) {
        server
            .administer(&AccessCommand::Import { restrictions: restrictions.to_vec() })
            .context(INCOMPLETE)?;
    }
    let conversations = plan.conversations.len() - missing.known.len();
    let [new_users, conversations, messages] = [users as u64, conversations as u64, messages].map(HumanCount);
    let verb = if args.dry_run { "would import" } else { "imported" };
    let mut lines =
        vec![format!("{verb} users: {new_users}, conversations: {conversations}, messages: {messages}")];
    if missing.accounts.len() < plan.users.len() {
        lines.push("the rest of the file was imported before".to_owned());
    }
    if let Some(path) = args.passwords.as_ref().filter(|path| path.exists() && !args.dry_run) {
        lines.push(format!(
            "{} contains the initial passwords: give each user theirs, then delete it",
            path.display()
        ));
    }
    show(&lines).map(|()| ExitCode::SUCCESS)
}

/// Asks the chat for the import status of each step's user or conversation.
fn check(server: &mut Server, steps: Vec<Step>) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut sender = Sender::new(|part: Part| {
        findings.extend(server.query::<Vec<Finding>>(&format!("import check {}", part.to_word()))?);
        Ok(())
    });
    steps.into_iter().try_for_each(|step| sender.push(step))?;
    sender.flush()?;
    Ok(findings)
}

/// A progress bar, shown only if standard error is a terminal.
fn progress(what: &'static str, length: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{msg} {wide_bar} {percent} %, {eta} left").expect("a valid template");
    ProgressBar::new(length).with_style(style).with_message(what).with_finish(ProgressFinish::AndClear)
}

const INCOMPLETE: &str = "the import is not complete; run the same command again to resume it";
const RESTRICTIONS_PER_RECORD: usize = 400;
