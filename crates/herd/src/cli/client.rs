//! The subcommands that send a request to a running node.

use std::io::{Read as _, Write as _, stdin};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ovid_agent::text::{printable, stdout};
use ovid_grid::grid::table;
use ovid_grid::http::{HttpError, PROBE_TIMEOUT, request};

use super::{HTTP, HTTP_FALLBACK};
use crate::groups::console::{Answer, GroupLine, MessageLine, PersonLine};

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
pub(super) struct SayArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The group or user to write to
    to: String,
    /// The text. Put options before it, because everything from here on is sent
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

pub(super) fn status(node: &NodeArgs) -> anyhow::Result<()> {
    show_done(node.send("status")?, true)
}

pub(super) fn group(args: &GroupArgs, verb: &str) -> anyhow::Result<()> {
    show_done(args.node.send(&format!("{verb} {}", args.group))?, true)
}

pub(super) fn found(args: &FoundArgs) -> anyhow::Result<()> {
    let private = if args.private { "private " } else { "" };
    show_done(args.node.send(&format!("found {private}{}", args.name))?, true)
}

pub(super) fn tell(args: &TellArgs) -> anyhow::Result<()> {
    show_done(args.node.send(&args.command.join(" "))?, true)
}

pub(super) fn say(args: &SayArgs, verb: &str) -> anyhow::Result<()> {
    let mut text = args.text.join(" ");
    if text == "-" {
        text.clear();
        stdin().read_to_string(&mut text).context("standard input")?;
        text.truncate(text.trim_end().len());
    }
    if args.to.contains(char::is_whitespace) {
        bail!("{:?} is not a valid name: names cannot contain spaces", args.to);
    }
    show_done(args.node.send(&format!("{verb} {} {text}", args.to))?, false)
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
        vec![group.name.clone(), people, messages, group.topic.clone()]
    };
    print_lines(&table::lines(&groups.iter().map(row).collect::<Vec<_>>()))
}

pub(super) fn who(args: &WhoArgs) -> anyhow::Result<()> {
    let Answer::People(people) = args.list.node.send(&format!("who {}", args.group))? else { bail!(NO_NODE) };
    if args.list.json {
        return print_json(&people);
    }
    let row = |person: &PersonLine| {
        let role = if person.role == "member" { "" } else { &person.role };
        let away = person.away.as_ref().map_or_else(String::new, |away| format!("away: {away}"));
        vec![person.name.clone(), role.to_owned(), away]
    };
    print_lines(&table::lines(&people.iter().map(row).collect::<Vec<_>>()))
}

pub(super) fn log(args: &LogArgs) -> anyhow::Result<()> {
    let line = format!("log {} {}", args.group, args.last);
    let Answer::Messages(messages) = args.list.node.send(&line)? else { bail!(NO_NODE) };
    if args.list.json {
        return print_json(&messages);
    }
    let zone = TimeZone::system();
    let lines: Vec<String> = messages.iter().map(|message| shown(message, &zone)).collect();
    print_lines(&lines)
}

/// Formats a message for the terminal. Continuation lines are indented.
fn shown(message: &MessageLine, zone: &TimeZone) -> String {
    let time = i64::try_from(message.time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time
        .map_or_else(String::new, |time| time.to_zoned(zone.clone()).strftime("%Y-%m-%d %H:%M").to_string());
    let text = printable(&message.text, "\n\t").replace('\n', "\n    ");
    if message.is_action {
        format!("{time} * {} {text}", message.from)
    } else {
        format!("{time} {}: {text}", message.from)
    }
}

impl NodeArgs {
    fn address(&self) -> SocketAddr {
        let is_node = |at: &SocketAddr| {
            let status = request(*at, "POST", "/v1/command", Bytes::from_static(b"status"), PROBE_TIMEOUT);
            status.is_ok_and(|status| serde_json::from_slice::<Answer>(&status).is_ok())
        };
        self.http.or_else(|| [HTTP, HTTP_FALLBACK].into_iter().find(is_node)).unwrap_or(HTTP)
    }

    fn send(&self, line: &str) -> anyhow::Result<Answer> {
        let body = Bytes::copy_from_slice(line.as_bytes());
        let at = self.address();
        let answer = match request(at, "POST", "/v1/command", body, REQUEST_TIMEOUT) {
            Ok(answer) => answer,
            Err(HttpError::NoConnection(error)) => {
                let what = format!("no node at {at}: `ovid herd` starts one, and --http names another port");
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

const NO_NODE: &str =
    "this port does not belong to a Herd node: `ovid herd` starts one, and --http names another port";

/// Prints the text of a successful response if `is_shown` is set.
fn show_done(answer: Answer, is_shown: bool) -> anyhow::Result<()> {
    match answer {
        Answer::Done(text) if text.is_empty() || !is_shown => Ok(()),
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
