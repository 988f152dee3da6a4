//! `ovid chat import`: brings an export into a running chat.
//!
//! The file is read twice. The first time all of it is checked, and the servers are asked about its names. The second
//! time its messages are sent.

mod missing;
mod passwords;
mod plan;
mod reading;
mod sending;
mod server;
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

use self::missing::Missing;
use self::plan::{Choices, Plan};
use self::sending::Sender;
use self::server::Server;
use super::export::{Format, remark};

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The file that `ovid chat export` has written
    file: PathBuf,
    /// The format of the file: jsonl has one JSON object a line
    #[arg(long, value_enum, default_value_t = Format::Jsonl, value_name = "FORMAT")]
    format: Format,
    /// The nodes file or the configuration of the running chat. One of its servers has to be on this machine
    #[arg(long, value_name = "FILE")]
    nodes: PathBuf,
    /// The server to use, by the id of its agent, if a configuration has several clusters
    #[arg(long, value_name = "ID")]
    agent: Option<String>,
    /// The file that gets the first password of each new user. Passwords that it has already are used
    #[arg(long, value_name = "FILE")]
    passwords: Option<PathBuf>,
    #[command(flatten)]
    choices: Choices,
    /// Check the file and its names, and import nothing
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
        "{name} is an export of this very chat: with --merge its messages would be there twice"
    );
    let mut missing = Missing::find(&plan, &name, &destination, |steps| server.check(steps))?;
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
        passwords::give(path, &mut missing.accounts, &destination)?;
    }
    file.rewind().with_context(cannot_read)?;
    let sender = Sender::new(|part| if args.dry_run { Ok(()) } else { server.apply(&part) });
    let messages = sender
        .send(progress("importing", found.len()).wrap_read(&file), &plan, &missing)
        .context("the import is not complete; the same command continues it")?;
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
            "{} has the first passwords: give each user theirs, then delete it",
            path.display()
        ));
    }
    show(&lines).map(|()| ExitCode::SUCCESS)
}

/// A bar that is shown if standard error is a terminal.
fn progress(what: &'static str, length: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{msg} {wide_bar} {percent} %, {eta} left").expect("a valid template");
    ProgressBar::new(length).with_style(style).with_message(what).with_finish(ProgressFinish::AndClear)
}
