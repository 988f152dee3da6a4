//! `ovid gossip kv`: reads and writes the cluster's key-value store.

mod files;

use std::ffi::OsString;
use std::io::{IsTerminal as _, Read as _, Write as _, stdin};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use bytes::Bytes;
use clap::{Args, Subcommand};
use ovid_agent::text::{print_note, stdout};
use ovid_service::consul_kv::VALUE_BYTES_MAX;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::commands::{head, print, print_json, print_table, text};
use crate::daemon::resolve_path;

#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Print a key's value; the exit status is 1 if the key does not exist
    Get(GetArgs),
    /// Set a key; the exit status is 1 if --cas does not match
    Put(PutArgs),
    /// Delete a key; the exit status is 1 if nothing was deleted
    Delete(DeleteArgs),
    /// List keys with their indexes and locks
    List(ListArgs),
    /// Print keys in the format of `consul kv export`
    Export(ExportArgs),
    /// Import a file written by `export` or `consul kv export`; other keys are kept
    Import(FileArgs),
    /// Save a point-in-time snapshot of all keys and external nodes to a file
    Backup(BackupArgs),
    /// Atomically replace all keys and external nodes with a backup, and end all sessions
    Restore(FileArgs),
}

#[derive(Debug, Args)]
struct ReadArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Read from any voter, even without a quorum; the result may be out of date
    #[arg(long)]
    stale: bool,
}

#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    read: ReadArgs,
    /// The key, such as app/mode
    key: String,
}

#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The key, such as app/mode
    key: String,
    /// The value; `-` reads it from standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Write only if the key has this index, which `list` shows; 0 means that the key must not exist
    #[arg(long, value_name = "INDEX")]
    cas: Option<u64>,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The key, or with --recurse a prefix
    key: String,
    /// Delete all keys that start with KEY
    #[arg(long)]
    recurse: bool,
    /// Delete only if the key has this index, which `list` shows
    #[arg(long, value_name = "INDEX", conflicts_with = "recurse")]
    cas: Option<u64>,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    keys: ExportArgs,
    /// Print JSON, with the values in base64
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    read: ReadArgs,
    /// Only the keys that start with this text
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Debug, Args)]
pub struct FileArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The file; `-` is standard input
    file: PathBuf,
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    read: ReadArgs,
    /// The file; `-` is standard output
    file: PathBuf,
}

pub(super) fn run(command: &KvCommand) -> anyhow::Result<ExitCode> {
    let failure = match command {
        KvCommand::Get(args) => get(args)?,
        KvCommand::Put(args) => put(args)?,
        KvCommand::Delete(args) => delete(args)?,
        KvCommand::List(args) => list(args).map(|()| None)?,
        KvCommand::Export(args) => files::export(args).map(|()| None)?,
        KvCommand::Import(args) => files::import(args).map(|()| None)?,
        KvCommand::Backup(args) => files::backup(args).map(|()| None)?,
        KvCommand::Restore(args) => files::restore(args).map(|()| None)?,
    };
    Ok(failure.map_or(ExitCode::SUCCESS, |why| {
        print_note(&format!("ovid: {why}"));
        ExitCode::FAILURE
    }))
}

/// Like `put` and `delete`, returns `Some(reason)` if the command must exit with status 1.
fn get(GetArgs { read, key }: &GetArgs) -> anyhow::Result<Option<String>> {
    let Some(value) = read.fetch(key, "raw")? else { return Ok(Some(format!("there is no key {key:?}"))) };
    if std::io::stdout().is_terminal() {
        print(&format!("{}\n", String::from_utf8_lossy(&value).trim_end_matches('\n')))?;
    } else {
        let mut out = stdout();
        out.write_all(&value)?;
        out.flush()?;
    }
    Ok(None)
}

fn put(PutArgs { daemon, key, value, cas }: &PutArgs) -> anyhow::Result<Option<String>> {
    ensure!(
        resolve_path(key).as_ref() == Some(key),
        "a key must not have a leading or repeated slash, or . or .. as a part, because Consul's clients \
         cannot read it"
    );
    let mut bytes = value.clone().into_vec();
    if value == "-" {
        bytes.clear();
        // Read at most one byte over the limit, which is enough for the daemon to reject an oversized value.
        stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    }
    write(daemon, "PUT", key, *cas, bytes.into())
}

fn delete(DeleteArgs { daemon, key, recurse, cas }: &DeleteArgs) -> anyhow::Result<Option<String>> {
    // Look the key up first. The API reports success for deleting a missing key, which would hide a typo.
    let found = daemon.find(if *recurse {
        target(key).with("keys", "").with("separator", "/")
    } else {
        target(key)
    })?;
    if found.is_none_or(|found| found == "[]") {
        return Ok(Some(format!(
            "there is no key {}{key:?}",
            if *recurse { "that starts with " } else { "" }
        )));
    }
    if *recurse {
        return daemon.send("DELETE", target(key).with("recurse", ""), Bytes::new()).map(|_| None);
    }
    write(daemon, "DELETE", key, *cas, Bytes::new())
}

fn write(
    daemon: &DaemonArgs,
    method: &str,
    key: &str,
    cas: Option<u64>,
    value: Bytes,
) -> anyhow::Result<Option<String>> {
    let target = cas.into_iter().fold(target(key), |target, index| target.with("cas", &index.to_string()));
    let is_done = daemon.send(method, target, value)? == "true";
    Ok((!is_done).then(|| format!("nothing was changed, because the index of {key:?} does not match --cas")))
}

fn list(ListArgs { keys, json }: &ListArgs) -> anyhow::Result<()> {
    let entries = keys.entries()?;
    if *json {
        return print_json(&entries);
    }
    let mut rows = head(["KEY", "BYTES", "INDEX", "LOCKED BY"]);
    for entry in &entries {
        let bytes = entry["Value"].as_str().map_or(0, |value| value.trim_end_matches('=').len() * 3 / 4);
        rows.push(vec![
            text(&entry["Key"]),
            bytes.to_string(),
            text(&entry["ModifyIndex"]),
            text(&entry["Session"]),
        ]);
    }
    print_table(&rows)
}

impl ReadArgs {
    /// Reads a key or prefix. `shape` is the query parameter `raw` or `recurse`. `None` if nothing matches.
    fn fetch(&self, key: &str, shape: &str) -> anyhow::Result<Option<Bytes>> {
        self.daemon.find(self.with_consistency(target(key.trim_start_matches('/')).with(shape, "")))
    }

    fn with_consistency(&self, target: Target) -> Target {
        if self.stale { target.with("stale", "") } else { target }
    }
}

impl ExportArgs {
    fn entries(&self) -> anyhow::Result<Vec<Value>> {
        let found = self.read.fetch(&self.prefix, "recurse")?;
        Ok(found.map(|json| serde_json::from_slice(&json)).transpose()?.unwrap_or_default())
    }
}

fn target(key: &str) -> Target {
    Target::new(&["v1", "kv", key])
}
