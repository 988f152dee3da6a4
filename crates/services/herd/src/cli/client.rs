//! The subcommands that send a request to a running node.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _, stderr, stdin};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ovid_agent::health::{Problem, Report};
use ovid_agent::text::{printable, stdout};
use ovid_grid::grid::table;
use ovid_grid::http::{HttpError, PROBE_TIMEOUT, is_untrusted, request, request_with_password};

use super::{HTTP, HTTP_FALLBACK};
use crate::groups::console::{Answer, GroupLine, LEFT, MessageLine, OFFLINE, PersonLine};
use crate::groups::follower::WriteError;
use crate::groups::node::{Connection, Delivery, NOT_ADMITTED};

// Which node to talk to. (A `///` comment here would replace the descriptions of the commands that embed this
// struct.)
#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// The HTTP port of the node [default: 127.0.0.1:8080, or 127.0.0.1:7871 if the node listens there]
    #[arg(long, value_name = "ADDRESS", env = "OVID_HERD")]
    http: Option<SocketAddr>,
}

#[derive(Debug, Args)]
pub(super) struct GroupArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The name of the group
    group: String,
}

#[derive(Debug, Args)]
pub(super) struct FollowArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Follow the public group, even if you have an invitation to a private group of this name
    #[arg(long)]
    public: bool,
    /// The name of the group, or an invitation
    group: String,
}

#[derive(Debug, Args)]
pub(super) struct LeaveArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Leave even if that deletes messages of yours that have not been sent
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(super) struct InviteArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Admit at most this many users. With a limit, users join only when your node is online
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,
    /// Let the invitation expire after this many minutes
    #[arg(long, value_name = "MINUTES", value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
}

#[derive(Debug, Args)]
pub(super) struct CloseArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// The invitation to close [default: all]
    invitation: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct SayArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The group or user to write to
    to: String,
    /// The text. All remaining arguments belong to it, except a final `--http ADDRESS`
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    text: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct WhoArgs {
    #[command(flatten)]
    list: ListArgs,
    /// The name of the group
    group: String,
}

#[derive(Debug, Args)]
pub(super) struct LogArgs {
    #[command(flatten)]
    list: ListArgs,
    /// How many messages to show
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50)]
    last: usize,
    /// The name of the group
    group: String,
}

#[derive(Debug, Args)]
pub(super) struct FoundArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Admit only invited users, and encrypt all messages for them
    #[arg(long)]
    private: bool,
    /// The name of the group
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct TellArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The command, such as `topic GROUP TEXT`, `mute GROUP PERSON [MINUTES]` or `nick NAME`
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// The timeout is long because listing all groups takes a while.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How many times, and at what interval, a command polls the node while waiting for other nodes to respond.
const POLLS: u32 = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn status(node: &NodeArgs) -> anyhow::Result<ExitCode> {
    // Ask for the report first, because a full port serves nothing else. Earlier versions have none.
    let report = ask(node.address(), ("GET", "/v1/health"), Bytes::new(), REQUEST_TIMEOUT).ok();
    let report: Report = report.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    for (label, list) in [("warning", &report.warnings), ("problem", &report.problems)] {
        for Problem { text, .. } in list {
            print_note(&format!("{label}: {text}"));
        }
    }
    let is_healthy = report.problems.is_empty();
    match node.send("status") {
        Err(_) if !is_healthy => {}
        answer => show_done(answer?)?,
    }
    node.note("connection");
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn follow(args: &FollowArgs) -> anyhow::Result<()> {
    enter(&args.node, &format!("follow {}{}", if args.public { "public " } else { "" }, args.group))
}

pub(super) fn found(args: &FoundArgs) -> anyhow::Result<()> {
    enter(&args.node, &format!("found {}{}", if args.private { "private " } else { "" }, args.name))
}

/// Sends a command whose response ends in a group's name, then prints who can read that group.
fn enter(node: &NodeArgs, line: &str) -> anyhow::Result<()> {
    let Answer::Done(text) = node.send(line)? else { bail!(NO_NODE) };
    show_done(Answer::Done(text.clone()))?;
    let about = format!("about {}", text.rsplit(' ').next().unwrap_or_default());
    // Wait briefly for the group to admit the user, so that the user can write as soon as this command exits.
    poll(|| !matches!(node.send(&about), Ok(Answer::Done(text)) if text.ends_with(NOT_ADMITTED)));
    node.note(&about);
    Ok(())
}

pub(super) fn leave(LeaveArgs { group: args, force }: &LeaveArgs) -> anyhow::Result<()> {
    show_done(args.node.send(&format!("leave {}{}", if *force { "force " } else { "" }, args.group))?)
}

pub(super) fn invite(args: &InviteArgs) -> anyhow::Result<()> {
    let limit = |name, limit: Option<u32>| limit.map_or_default(|limit| format!(" {name} {limit}"));
    let line =
        format!("invite {}{}{}", args.group.group, limit("uses", args.uses), limit("minutes", args.minutes));
    show_done(args.group.node.send(&line)?)
}

pub(super) fn close(args: &CloseArgs) -> anyhow::Result<()> {
    let invitation = args.invitation.as_deref().unwrap_or_default();
    revoke(&args.group.node, &format!("close {} {invitation}", args.group.group))
}

/// Sends a command that revokes a permission, and prints the node's warning, if there is one.
fn revoke(node: &NodeArgs, line: &str) -> anyhow::Result<()> {
    let Answer::Done(warning) = node.send(line)? else { bail!(NO_NODE) };
    if !warning.is_empty() {
        print_note(&warning);
    }
    Ok(())
}

pub(super) fn tell(args: &TellArgs) -> anyhow::Result<()> {
    let (node, words) = args.node.with_final_option(&args.command)?;
    match words {
        [verb, _, ..] if verb == "follow" || verb == "found" => enter(&node, &words.join(" ")),
        [verb, ..] if ["close", "remove", "mute", "dismiss"].contains(&verb.as_str()) => {
            revoke(&node, &words.join(" "))
        }
        _ => show_done(node.send(&words.join(" "))?),
    }
}

pub(super) fn say(args: &SayArgs, verb: &str) -> anyhow::Result<()> {
    let (node, words) = args.node.with_final_option(&args.text)?;
    let mut text = words.join(" ");
    if text == "-" {
        text.clear();
        stdin().read_to_string(&mut text).context("standard input")?;
        text.truncate(text.trim_end().len());
    }
    if args.to.contains(char::is_whitespace) {
        bail!("{:?} is not a valid name: names cannot contain spaces", args.to);
    }
    let node = NodeArgs { http: Some(node.address()) };
    let answer = node.send(&format!("{verb} {} {text}", args.to)).inspect_err(|error| {
        if error.to_string() == WriteError::Forbidden.to_string() {
            node.note(&format!("about {}", args.to));
        }
    });
    let Answer::Done(id) = answer? else { bail!(NO_NODE) };
    // A group may have the same name as a user. The prefix `@` selects the user.
    let group = if verb == "to" { format!("@{}", args.to) } else { args.to.clone() };
    report_delivery(&node, &group, &id);
    Ok(())
}

/// Prints the delivery state of a new message. First waits briefly for the node to forward the message,
/// unless the node is disconnected or earlier messages are still waiting.
fn report_delivery(node: &NodeArgs, group: &str, id: &str) {
    let is_connected = matches!(node.send("status"), Ok(Answer::Done(line)) if line.contains(" connected=1"));
    let (waiting, mut state) = (Delivery::Waiting.to_string(), None);
    poll(|| {
        let mut states = node.deliveries(group, 20);
        state = states.remove(id);
        let is_waiting = |state: &String| state.starts_with(&waiting);
        !is_connected || !state.as_ref().is_some_and(is_waiting) || states.values().any(is_waiting)
    });
    match state {
        Some(state) if state != waiting => print_note(&state),
        Some(_) if is_connected => {
            print_note("waiting: no other node has confirmed it yet. Keep this node running");
        }
        Some(_) => print_note(&format!("waiting: {}", Connection::default())),
        None => {}
    }
}

/// Waits a short time for a condition.
#[expect(clippy::disallowed_methods, reason = "a command polls the node")]
fn poll(mut holds: impl FnMut() -> bool) {
    for _ in 0..POLLS {
        if holds() {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn groups(args: &ListArgs) -> anyhow::Result<()> {
    let Answer::Groups(groups) = args.node.send("groups")? else { bail!(NO_NODE) };
    if args.json {
        return print_json(&groups);
    }
    let row = |group: &GroupLine| {
        let people =
            group.people.map_or_else(|| "not followed".to_owned(), |people| format!("{people} online"));
        let messages =
            if group.people.is_some() { format!("{} messages", group.messages) } else { String::new() };
        let access = if group.is_private { "private" } else { "public" };
        vec![group.name.clone(), people, messages, access.to_owned(), group.topic.clone()]
    };
    print_lines(&table::lines(&groups.iter().map(row).collect::<Vec<_>>()))
}

pub(super) fn who(args: &WhoArgs, verb: &str) -> anyhow::Result<()> {
    let Answer::People(people) = args.list.node.send(&format!("{verb} {}", args.group))? else {
        bail!(NO_NODE)
    };
    if args.list.json {
        return print_json(&people);
    }
    let row = |person: &PersonLine| {
        let role = if person.role == "member" { "" } else { &person.role };
        let away = match person.away.as_deref() {
            Some(state @ (OFFLINE | LEFT)) if verb == "members" => state.to_owned(),
            away => away.map_or_default(|away| format!("away: {away}")),
        };
        vec![person.name.clone(), role.to_owned(), away]
    };
    print_lines(&table::lines(&people.iter().map(row).collect::<Vec<_>>()))
}

pub(super) fn log(args: &LogArgs) -> anyhow::Result<()> {
    let line = format!("log {} {}", args.group, args.last);
    let Answer::Messages(messages) = args.list.node.send(&line)? else { bail!(NO_NODE) };
    let mut states = args.list.node.deliveries(&args.group, args.last);
    let messages: Vec<LogLine> = messages
        .into_iter()
        .map(|message| LogLine { delivery: states.remove(&message.id), message })
        .collect();
    if args.list.json {
        return print_json(&messages);
    }
    let zone = TimeZone::system();
    let lines: Vec<String> = messages.iter().map(|message| shown(message, &zone)).collect();
    print_lines(&lines)
}

#[derive(serde::Serialize)]
struct LogLine {
    #[serde(flatten)]
    message: MessageLine,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery: Option<String>,
}

/// Formats a message for the terminal. Continuation lines are indented.
fn shown(LogLine { message, delivery }: &LogLine, zone: &TimeZone) -> String {
    let time = i64::try_from(message.time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time.map_or_else(String::new, |time| {
        time.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M").to_string()
    });
    let text = printable(&message.text, "\n\t").replace('\n', "\n    ");
    let time = delivery.as_ref().map_or_else(|| time.clone(), |state| format!("{time} [{state}]"));
    if message.is_action {
        format!("{time} * {} {text}", message.from)
    } else {
        format!("{time} {}: {text}", message.from)
    }
}

impl NodeArgs {
    /// Extracts a trailing `--http ADDRESS` from free text, in which clap does not look for options.
    fn with_final_option<'w>(&self, words: &'w [String]) -> anyhow::Result<(Self, &'w [String])> {
        let all: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
        let (http, words) = final_option(&all[..all.len().saturating_sub(words.len())], words)?;
        Ok((Self { http: http.or(self.http) }, words))
    }

    /// The delivery states of a group's latest messages, by message id. Nodes of older versions report none.
    fn deliveries(&self, group: &str, count: usize) -> BTreeMap<String, String> {
        match self.send(&format!("delivery {group} {count}")) {
            Ok(Answer::Messages(lines)) => lines.into_iter().map(|line| (line.id, line.text)).collect(),
            _ => BTreeMap::new(),
        }
    }

    /// Prints the response to a command to standard error. Prints nothing if the node's version lacks the
    /// command.
    fn note(&self, line: &str) {
        if let Ok(Answer::Done(text)) = self.send(line) {
            print_note(&text);
        }
    }

    fn address(&self) -> SocketAddr {
        let is_node = |at: &SocketAddr| {
            let status = ask(*at, COMMAND, Bytes::from_static(b"status"), PROBE_TIMEOUT);
            status.is_ok_and(|status| serde_json::from_slice::<Answer>(&status).is_ok())
        };
        let first = |fits: &dyn Fn(&SocketAddr) -> bool| [HTTP, HTTP_FALLBACK].into_iter().find(fits);
        self.http.or_else(|| first(&is_node)).or_else(|| first(&is_untrusted)).unwrap_or(HTTP)
    }

    fn send(&self, line: &str) -> anyhow::Result<Answer> {
        let body = Bytes::copy_from_slice(line.as_bytes());
        let at = self.address();
        // The node would refuse the command too, but only after it and the password have crossed the network.
        if !at.ip().to_canonical().is_loopback() && !at.ip().is_unspecified() {
            bail!("{at} is outside loopback: run the command on the node's machine, with a loopback address");
        }
        let answer = match ask(at, COMMAND, body, REQUEST_TIMEOUT) {
            Ok(answer) => answer,
            Err(HttpError::NoConnection(error)) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                bail!("{error}. If your node uses a different port, pass --http")
            }
            Err(HttpError::NoConnection(error)) => {
                let what = format!(
                    "no node at {at}: `ovid herd` starts one. If your node uses a different port, pass --http"
                );
                return Err(anyhow!(error).context(what));
            }
            Err(HttpError::Refused { text, .. }) => Bytes::from(text),
            Err(HttpError::NoAnswer(error)) => return Err(error),
        };
        match serde_json::from_slice(&answer).context(NO_NODE)? {
            Answer::Error(why) => bail!("{why}"),
            answer => Ok(answer),
        }
    }
}

/// Sends a request to a node. If it refuses this user, repeats the request with the password from the
/// environment.
fn ask(at: SocketAddr, route: (&str, &str), body: Bytes, timeout: Duration) -> Result<Bytes, HttpError> {
    match (request(at, route.0, route.1, body.clone(), timeout), std::env::var(PASSWORD_VARIABLE)) {
        (Err(HttpError::Refused { status: 403, text }), Ok(password)) if text.contains(PASSWORD_VARIABLE) => {
            request_with_password(at, route, &password.into(), body, timeout)
        }
        (answer, _) => answer,
    }
}

const COMMAND: (&str, &str) = ("POST", "/v1/command");
const PASSWORD_VARIABLE: &str = "OVID_HERD_PASSWORD";

const NO_NODE: &str = "this port does not belong to a Herd node: `ovid herd` starts one. If your node \
                       uses a different port, pass --http";

/// Splits a final `--http ADDRESS` off `words`. Leaves `words` unchanged if the preceding arguments,
/// `before`, contain `--http` or `--`.
fn final_option<'w>(
    before: &[String],
    words: &'w [String],
) -> anyhow::Result<(Option<SocketAddr>, &'w [String])> {
    let (address, text) = match words {
        _ if before.iter().any(|word| word == "--" || word == "--http" || word.starts_with("--http=")) => {
            return Ok((None, words));
        }
        [text @ .., option, address] if option == "--http" => (address.as_str(), text),
        [text @ .., option] if option.starts_with("--http=") => (&option["--http=".len()..], text),
        _ => return Ok((None, words)),
    };
    match address.parse() {
        Ok(address) => Ok((Some(address), text)),
        // Reject a mistyped address. Treating it as text would send the message through the default node.
        Err(_) if address.rsplit(':').next().is_some_and(|port| port.parse::<u16>().is_ok()) => {
            bail!(
                "--http {address}: expected `IP:port`. To send these words as text, put `--` before the text"
            )
        }
        Err(_) => Ok((None, words)),
    }
}

/// Prints a note to standard error, to keep it out of the output that scripts parse.
fn print_note(text: &str) {
    let _ = writeln!(stderr(), "{}", printable(text, ""));
}

fn show_done(answer: Answer) -> anyhow::Result<()> {
    match answer {
        Answer::Done(text) if text.is_empty() => Ok(()),
        Answer::Done(text) => print_lines(&[printable(&text, "").into_owned()]),
        other => print_json(&other),
    }
}

fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print_lines(&[serde_json::to_string_pretty(value)?])
}

fn print_lines(lines: &[String]) -> anyhow::Result<()> {
    let mut out = stdout();
    for line in lines {
        writeln!(out, "{line}").context("standard output")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(before: &str, text: &str) -> Result<(Option<u16>, String), String> {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let text = words(text);
        let (address, rest) = final_option(&words(before), &text).map_err(|error| error.to_string())?;
        Ok((address.map(|address| address.port()), rest.join(" ")))
    }

    #[test]
    fn an_address_after_the_text_selects_the_node() {
        for text in ["hi ben --http 127.0.0.1:9", "hi ben --http=127.0.0.1:9"] {
            assert_eq!(split("say ben", text), Ok((Some(9), "hi ben".to_owned())));
            for before in ["say ben --", "say --http 127.0.0.1:8 ben", "say --http=127.0.0.1:8 ben"] {
                assert_eq!(split(before, text), Ok((None, text.to_owned())), "{before}");
            }
        }
        for text in ["try --http instead", "try --http", "--http 127.0.0.1:9 is mine", "-"] {
            assert_eq!(split("say ben", text), Ok((None, text.to_owned())));
        }
        assert!(split("say ben", "hi --http localhost:9").is_err_and(|why| why.contains("IP:port")));
    }
}
