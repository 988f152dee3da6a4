//! `ovid chat export`: writes the contents of a chat as JSON Lines, for use by other programs.

mod folder;
mod output;
mod password;
mod running_server;
mod session;
mod shards;
mod stopped_server;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, ValueEnum};
use indicatif::HumanCount;
use ovid_agent::text::{print_note, printable};
use ovid_server::cli::unix_time;

use self::output::Output;
use crate::export::Line;

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The export format: jsonl is one JSON object per line
    #[arg(long, value_enum, default_value_t = Format::Jsonl, value_name = "FORMAT")]
    format: Format,
    /// Export everything from the data folder of a stopped server, such as ovid-data/east-1; repeat for a
    /// sharded chat
    #[arg(long, value_name = "DIR", required_unless_present = "server", conflicts_with_all = ["server", "ca"])]
    folder: Vec<PathBuf>,
    /// Export the data of --user from this running chat server
    #[arg(long, value_name = "HOST:PORT", requires = "user")]
    server: Option<String>,
    /// Export only this user's data. With --server, the password is prompted for or read from
    /// `OVID_CHAT_PASSWORD`
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The CA certificate with which to verify the servers, if they use TLS
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The file to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long, requires = "output")]
    force: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    Jsonl,
}

pub(super) fn run(args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let Format::Jsonl = args.format;
    match (&args.folder[..], &args.server, &args.user) {
        (folders @ [_, ..], ..) => stopped_server::export(folders, args)?,
        ([], Some(server), Some(user)) => running_server::export(server, user, args)?,
        _ => bail!("pass --folder with the data folder of a stopped server, or pass --server and --user"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the header line. `user` is set if the export contains only that user's data.
fn head(cluster: Option<&[u8]>, user: Option<&str>) -> Line {
    Line::head(u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX), cluster, user)
}

/// Completes the output. Then prints any notes about missing data, and a summary, to standard error.
fn finish(out: Output, args: &ExportArgs, notes: &[String]) -> anyhow::Result<()> {
    let counts = out.finish()?;
    for note in notes {
        remark(&format!("note: {note}"));
    }
    if let Some(path) = &args.output {
        let [users, conversations, messages] =
            [counts.users, counts.conversations, counts.messages].map(HumanCount);
        remark(&format!(
            "wrote {} with users: {users}, conversations: {conversations}, messages: {messages}",
            path.display()
        ));
    }
    Ok(())
}

pub(super) fn remark(text: &str) {
    print_note(&printable(text, ""));
}
