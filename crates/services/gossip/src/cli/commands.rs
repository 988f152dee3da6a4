//! The commands that send requests to a running daemon.

use std::io::{Read as _, Write as _, stdin};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::{Args, Subcommand};
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::{print_note, printable, stdout};
use ovid_grid::grid::table;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::services::{print_warnings, read_files};
use crate::daemon::files::Configured;

#[derive(Debug, Args)]
pub struct MembersArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct ServicesArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Show only services with this name
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct RegisterArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// A service definition file in Consul's format, or a folder of such files
    path: PathBuf,
}

#[derive(Debug, Args)]
pub struct DeregisterArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The service's id, which is its name unless its definition sets one
    id: String,
}

#[derive(Debug, Args)]
pub struct ReloadArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
}

#[derive(Debug, Args)]
pub struct EventArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The name of the event
    name: String,
    /// The payload; `-` reads it from standard input
    payload: Option<String>,
    /// Disable coalescing: run event handlers for every event with this name, not just the last one in a few
    /// seconds
    #[arg(long)]
    each: bool,
}

#[derive(Debug, Args)]
pub struct QueryArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The name of the query: `uptime`, `version`, or a name that an event handler responds to
    name: String,
    /// The payload; `-` reads it from standard input
    payload: Option<String>,
    /// Query only this member; can be repeated
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,
    /// Query only members whose tag matches a regular expression; can be repeated
    #[arg(long, value_name = "TAG=PATTERN")]
    tag: Vec<String>,
    /// How long to wait for responses, in milliseconds [default: 3200 for up to 9 members, longer in larger
    /// clusters]
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Print each response as a line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
pub enum KeysCommand {
    /// List the keys and how many members have each key
    List(KeysArgs),
    /// Replace the primary encryption key without disconnecting any member
    Rotate(KeysArgs),
    /// Remove an old key, locking out anyone who has only that key
    Remove(RemoveKeyArgs),
}

#[derive(Debug, Args)]
pub struct KeysArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct RemoveKeyArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The fingerprint that `keys list` shows
    fingerprint: String,
}

#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
}

#[derive(Debug, Args)]
pub struct ForceLeaveArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// The name of the member
    member: String,
    /// Also remove the member from the list, instead of showing it as left for four days
    #[arg(long)]
    prune: bool,
}

pub(super) fn members(args: &MembersArgs) -> anyhow::Result<()> {
    let members: Vec<Value> = args.daemon.get(Target::new(&["api", "members"]))?;
    warn_of_problems(&args.daemon);
    if args.json {
        return print_json(&members);
    }
    let mut rows = head(["NAME", "ADDRESS", "STATE", "RACK", "TAGS"]);
    for member in &members {
        let tags = member["tags"].as_object().into_iter().flatten();
        let tags: Vec<String> = tags.map(|(tag, value)| format!("{tag}={}", text(value))).collect();
        let cells = ["name", "address", "state", "rack"].map(|field| text(&member[field]));
        rows.push(cells.into_iter().chain([tags.join(",")]).collect());
    }
    print_table(&rows)
}

pub(super) fn services(args: &ServicesArgs) -> anyhow::Result<()> {
    let services: Vec<Value> = args.daemon.get(Target::new(&["api", "services"]))?;
    warn_of_problems(&args.daemon);
    let is_wanted = |service: &&Value| args.name.as_ref().is_none_or(|name| service["name"] == **name);
    let services: Vec<&Value> = services.iter().filter(is_wanted).collect();
    if args.json {
        return print_json(&services);
    }
    let mut rows = head(["NAME", "ID", "MEMBER", "ADDRESS", "HEALTH", "TAGS"]);
    for service in services {
        let tags: Vec<String> = service["tags"].as_array().into_iter().flatten().map(text).collect();
        let cells = ["name", "id", "member", "address", "health"].map(|field| text(&service[field]));
        rows.push(cells.into_iter().chain([tags.join(",")]).collect());
    }
    print_table(&rows)
}

/// Prints the reasons why the daemon's lists may be incomplete.
pub(super) fn warn_of_problems(daemon: &DaemonArgs) {
    // Daemons of earlier versions lack this endpoint.
    let problems: Vec<Value> = daemon.get(Target::new(&["api", "problems"])).unwrap_or_default();
    for problem in &problems {
        print_note(&format!("ovid: {}", text(&problem["text"])));
    }
}

pub(super) fn register(args: &RegisterArgs) -> anyhow::Result<()> {
    let Configured { host, settings, warnings, .. } = read_files(std::slice::from_ref(&args.path), false)?;
    print_warnings(&warnings);
    let names = settings.names().chain((!host.tags.is_empty()).then_some("node_meta"));
    print_warnings(names.map(|name| format!("{name} is ignored: only `ovid gossip serve` applies settings")));
    ensure!(
        host.checks.is_empty(),
        "checks outside a service can only be registered with `ovid gossip serve --services`"
    );
    ensure!(
        !host.services.is_empty(),
        "{} defines no service: expected .hcl, .json or .toml files",
        args.path.display()
    );
    for service in host.services {
        args.daemon.send("POST", Target::new(&["api", "register"]), serde_json::to_vec(&service)?.into())?;
    }
    Ok(())
}

pub(super) fn deregister(args: &DeregisterArgs) -> anyhow::Result<()> {
    send_and_warn(&args.daemon, "POST", Target::new(&["api", "deregister"]).with("id", &args.id))
}

pub(super) fn reload(args: &ReloadArgs) -> anyhow::Result<()> {
    send_and_warn(&args.daemon, "PUT", Target::new(&["v1", "agent", "reload"]))
}

/// Sends a request whose response has one warning per line.
fn send_and_warn(daemon: &DaemonArgs, method: &str, target: Target) -> anyhow::Result<()> {
    print_warnings(String::from_utf8_lossy(&daemon.send(method, target, Bytes::new())?).lines());
    Ok(())
}

pub(super) fn event(args: &EventArgs) -> anyhow::Result<()> {
    let mut target = Target::new(&["api", "event", &args.name]);
    if args.each {
        target = target.with("coalesce", "false");
    }
    args.daemon.send("POST", target, payload(args.payload.as_deref())?).map(drop)
}

pub(super) fn query(args: &QueryArgs) -> anyhow::Result<ExitCode> {
    let mut target = Target::new(&["api", "query", &args.name]);
    for node in &args.node {
        target = target.with("node", node);
    }
    for tag in &args.tag {
        target = target.with("tag", tag);
    }
    if let Some(ms) = args.timeout_ms {
        target = target.with("timeout_ms", &ms.to_string());
    }
    let (mut lines, mut reached, mut acknowledged) = (Vec::new(), SortedSet::new(), None);
    args.daemon.stream("POST", target, payload(args.payload.as_deref())?, |part| {
        lines.extend_from_slice(part);
        while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = lines.drain(..=end).collect();
            let answer: Value = serde_json::from_slice(&line)?;
            reached.extend(answer["from"].as_str().map(str::to_owned));
            acknowledged = answer["acknowledged"].as_u64();
            if args.json { print(&String::from_utf8_lossy(&line)) } else { print_answer(&answer) }?;
        }
        Ok(())
    })?;
    acknowledged.context("the daemon ended the query before its deadline")?;
    // A tag filter may exclude a member on purpose.
    let missed = args.node.iter().filter(|name| args.tag.is_empty() && !reached.contains(*name));
    let missed: Vec<&str> = missed.map(String::as_str).collect();
    if !reached.is_empty() && missed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let who = if missed.is_empty() { "any member".to_owned() } else { missed.join(", ") };
    print_note(&format!("ovid: the query was not acknowledged by {who}; see `ovid gossip members`"));
    Ok(ExitCode::FAILURE)
}

fn print_answer(answer: &Value) -> anyhow::Result<()> {
    match (answer["from"].as_str(), answer["payload"].as_str()) {
        (Some(from), Some(payload)) => print(&format!("{from}: {}\n", payload.trim_end())),
        (Some(_), None) => Ok(()),
        (None, _) => {
            let (answered, asked) = (&answer["answered"], &answer["acknowledged"]);
            print(&format!("{answered} of {asked} members that received the query responded\n"))
        }
    }
}

pub(super) fn keys(command: &KeysCommand) -> anyhow::Result<()> {
    match command {
        KeysCommand::List(args) => list_keys(args),
        KeysCommand::Rotate(args) => rotate(args),
        KeysCommand::Remove(args) => args
            .daemon
            .send("DELETE", Target::new(&["api", "keys", &args.fingerprint]), Bytes::new())
            .map(drop),
    }
}

fn list_keys(args: &KeysArgs) -> anyhow::Result<()> {
    let keys: Vec<Value> = args.daemon.get(Target::new(&["api", "keys"]))?;
    if args.json {
        return print_json(&keys);
    }
    let mut rows = head(["KEY", "MEMBERS", ""]);
    for key in &keys {
        let used = if key["used"] == true { "encrypts" } else { "accepted" };
        rows.push(vec![text(&key["fingerprint"]), text(&key["members"]), used.to_owned()]);
    }
    print_table(&rows)
}

fn rotate(args: &KeysArgs) -> anyhow::Result<()> {
    let answer = args.daemon.send("POST", Target::new(&["api", "keys", "rotate"]), Bytes::new())?;
    let answer: Value = serde_json::from_slice(&answer)?;
    let new = text(&answer["new"]);
    for _ in 0..ROTATION_POLLS_MAX {
        let mut keys: Vec<Value> = args.daemon.get(Target::new(&["api", "keys"]))?;
        if let Some(primary) = keys.iter_mut().find(|key| key["fingerprint"] == *new && key["used"] == true) {
            if args.json {
                primary["key"] = answer["key"].clone();
                return print_json(&keys);
            }
            list_keys(args)?;
            return print(&format!("new members need --key {}\n", text(&answer["key"])));
        }
        wait(ROTATION_POLL_INTERVAL);
    }
    bail!(
        "not all members have the new key {new} yet; it becomes the primary key once they do; see `ovid \
         gossip keys list`"
    )
}

pub(super) fn leave(args: &LeaveArgs) -> anyhow::Result<()> {
    args.daemon.send("POST", Target::new(&["api", "leave"]), Bytes::new()).map(drop)
}

pub(super) fn force_leave(args: &ForceLeaveArgs) -> anyhow::Result<()> {
    let mut target = Target::new(&["api", "force-leave", &args.member]);
    if args.prune {
        target = target.with("prune", "");
    }
    args.daemon.send("POST", target, Bytes::new()).map(drop)
}

fn payload(text: Option<&str>) -> anyhow::Result<Bytes> {
    if text != Some("-") {
        return Ok(text.unwrap_or_default().to_owned().into());
    }
    let mut bytes = Vec::new();
    stdin().take(PAYLOAD_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Formats a value as a table cell: strings are unquoted and terminal control characters are neutralised.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => printable(text, "").into_owned(),
        Value::Null => String::new(),
        value => value.to_string(),
    }
}

pub(super) fn print(text: &str) -> anyhow::Result<()> {
    let mut out = stdout();
    out.write_all(printable(text, "\n").as_bytes())?;
    out.flush()?;
    Ok(())
}

pub(super) fn head<const COLUMNS: usize>(names: [&str; COLUMNS]) -> Vec<Vec<String>> {
    vec![names.map(str::to_owned).into()]
}

pub(super) fn print_table(rows: &[Vec<String>]) -> anyhow::Result<()> {
    print(&(table::lines(rows).join("\n") + "\n"))
}

pub(super) fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print(&(serde_json::to_string_pretty(value)? + "\n"))
}

#[expect(clippy::disallowed_methods, reason = "a command may wait for the daemon")]
pub(super) fn wait(time: Duration) {
    std::thread::sleep(time);
}

const ROTATION_POLLS_MAX: u32 = 50;
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of payload bytes read from standard input. This is more than the daemon accepts, so a
/// payload that gets truncated here is still rejected by the daemon.
const PAYLOAD_BYTES_MAX: u64 = 1 << 20;
