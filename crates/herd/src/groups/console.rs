//! The text commands that a Herd node accepts from the `ovid herd` subcommands, from terminals and from
//! simulations.

use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::group::Access;
use super::message::{GroupId, Kind};
use super::node::{CommandError, Node};
use super::policy::{FOR_GOOD, PolicyChange, Role};
use crate::dht::Search;

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// The command succeeded. The text is meant for the user and may be empty.
    Done(String),
    Error(String),
    Groups(Vec<GroupLine>),
    People(Vec<PersonLine>),
    Messages(Vec<MessageLine>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLine {
    pub name: String,
    /// The number of online users, if this node follows the group.
    pub people: Option<usize>,
    pub messages: usize,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub topic: String,
    pub is_private: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonLine {
    pub name: String,
    pub key: String,
    pub role: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageLine {
    pub id: String,
    /// The message's Unix time in milliseconds.
    pub time_ms: u64,
    pub from: String,
    /// Whether the message is an action, as sent by `/me`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_action: bool,
    pub text: String,
}

/// The result of starting a command.
#[derive(Debug)]
pub enum Outcome {
    Answer(Answer),
    /// The response follows once the message has been written to disk.
    Writing,
    /// The response follows once the group directory has been read.
    Listing(Search),
}

/// How many messages `log` shows by default.
const LOG_DEFAULT: usize = 50;

impl Node {
    /// Runs one command. If the command writes a message, the resulting event carries the token `writer`, so
    /// that the caller can match the event to the command.
    pub fn command(&mut self, now: Time, line: &str, writer: u64) -> Outcome {
        let (verb, rest) = split(line);
        let result = match verb {
            "say" | "do" | "to" => self.write_command(now, verb, rest, writer).map(|()| Outcome::Writing),
            "groups" => self.list_groups(now).map_or_else(
                // If the directory cannot be read, list only the followed groups.
                |_| Ok(Outcome::Answer(Answer::Groups(self.group_lines()))),
                |list| Ok(Outcome::Listing(list)),
            ),
            _ => self.immediate_command(now, verb, rest).map(Outcome::Answer),
        };
        result.unwrap_or_else(|error| Outcome::Answer(Answer::Error(error)))
    }

    fn write_command(&mut self, now: Time, verb: &str, rest: &str, writer: u64) -> Result<(), String> {
        let (name, text) = split(rest);
        let group = if verb == "to" {
            let person = self.find_person(name).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
            self.follow_person(now, person).map_err(text_of)?
        } else {
            self.find_group(name).map_err(text_of)?
        };
        let kind = if verb == "do" { Kind::Action } else { Kind::Text };
        self.write(now, group, kind, text, writer).map(drop).map_err(text_of)
    }

    fn immediate_command(&mut self, now: Time, verb: &str, rest: &str) -> Result<Answer, String> {
        let (first, second) = split(rest);
        let done = |text: String| Ok(Answer::Done(text));
        match verb {
            "follow" => {
                let id = self.follow(now, rest).map_err(text_of)?;
                done(format!("you follow {}", self.label(id)))
            }
            "leave" => {
                let id = self.find_group(rest).map_err(text_of)?;
                self.unfollow(now, id).map_err(text_of)?;
                done(String::new())
            }
            "found" => {
                let (name, is_private) = if first == "private" { (second, true) } else { (rest, false) };
                let id = self.found(now, name, is_private).map_err(text_of)?;
                done(format!("you have founded {}", self.label(id)))
            }
            "invite" => {
                let id = self.find_group(rest).map_err(text_of)?;
                done(self.invite(now, id).map_err(text_of)?.to_string())
            }
            "who" => {
                let id = self.find_group(rest).map_err(text_of)?;
                Ok(Answer::People(self.person_lines(id)))
            }
            "log" => {
                let id = self.find_group(first).map_err(text_of)?;
                let count = if second.is_empty() {
                    LOG_DEFAULT
                } else {
                    second.parse().map_err(|_| format!("{second:?} is not a number of messages"))?
                };
                Ok(Answer::Messages(self.message_lines(id, count)))
            }
            "nick" if rest.is_empty() => done(self.me().nick.clone()),
            "nick" => self.rename(now, rest).map(|()| Answer::Done(String::new())).map_err(text_of),
            "ignore" | "unignore" => {
                let person = self.find_person(rest).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
                self.ignore(person, verb == "ignore");
                done(String::new())
            }
            "topic" | "mute" | "unmute" | "remove" | "readmit" | "moderator" | "dismiss" => {
                let id = self.find_group(first).map_err(text_of)?;
                self.policy_command(now, id, verb, second)?;
                done(String::new())
            }
            "status" => {
                let counters = self.counters().into_iter().map(|(name, value)| format!("{name}={value}"));
                done(counters.collect::<Vec<_>>().join(" "))
            }
            "key" => done(self.me().identity.id().to_string()),
            _ => Err(format!("unknown command {verb:?}; the commands are {COMMANDS}")),
        }
    }

    fn policy_command(&mut self, now: Time, id: GroupId, verb: &str, rest: &str) -> Result<(), String> {
        let change = if verb == "topic" {
            PolicyChange::Topic(rest.to_owned())
        } else {
            let (name, minutes) = split(rest);
            let person = self.find_person(name).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
            match verb {
                "mute" if minutes.is_empty() => PolicyChange::Muted { person, until_ms: FOR_GOOD },
                "mute" => {
                    let minutes: u64 =
                        minutes.parse().map_err(|_| format!("{minutes:?} is not a number of minutes"))?;
                    let until_ms = self.at(now).unix_ms.saturating_add(minutes.saturating_mul(60_000));
                    PolicyChange::Muted { person, until_ms }
                }
                "unmute" => PolicyChange::Muted { person, until_ms: 0 },
                "remove" | "readmit" => PolicyChange::Removed { person, yes: verb == "remove" },
                _ => PolicyChange::Moderator { person, yes: verb == "moderator" },
            }
        };
        self.change_policy(now, id, change).map_err(text_of)
    }
}

/// Builds the output of commands.
impl Node {
    /// The name under which the user sees a group.
    pub fn label(&self, id: GroupId) -> String {
        let Some(group) = self.group(id) else { return String::new() };
        match group.other(self.me().identity.id()) {
            Some(other) => self.name_of(other),
            None => group.label().to_string(),
        }
    }

    pub fn group_lines(&self) -> Vec<GroupLine> {
        let line = |(id, group): (GroupId, &super::node::Group)| GroupLine {
            name: self.label(id),
            people: Some(group.follower().people().online().count()),
            messages: group.follower().history().len(),
            topic: group.follower().policy().topic().to_owned(),
            is_private: !matches!(group.follower().group().access(), Access::Open | Access::Founded),
        };
        let mut lines: Vec<GroupLine> = self.groups().map(line).collect();
        lines.sort_by(|one, other| one.name.cmp(&other.name));
        lines
    }

    pub fn person_lines(&self, id: GroupId) -> Vec<PersonLine> {
        let Some(group) = self.group(id) else { return Vec::new() };
        let people = group.follower().people().online();
        let mut lines: Vec<PersonLine> = people
            .map(|(person, known)| PersonLine {
                name: self.name_of(person),
                key: person.to_string(),
                role: match group.role(person) {
                    Role::Founder => "founder",
                    Role::Moderator => "moderator",
                    Role::Member => "member",
                    Role::Outsider => "outsider",
                }
                .to_owned(),
                away: known.away.clone(),
            })
            .collect();
        lines.sort_by(|one, other| one.name.cmp(&other.name));
        lines
    }

    pub fn message_lines(&self, id: GroupId, count: usize) -> Vec<MessageLine> {
        use std::ops::Bound::Unbounded;
        let Some(group) = self.group(id) else { return Vec::new() };
        let shown = group
            .messages(Unbounded, Unbounded)
            .rev()
            .filter(|(message, _)| !self.is_ignored(message.id.stream.author));
        let mut lines: Vec<MessageLine> = shown
            .take(count)
            .map(|(message, content)| MessageLine {
                id: message.id.to_string(),
                time_ms: message.time_ms,
                from: self.name_of(message.id.stream.author),
                is_action: content.kind == Kind::Action,
                text: content.text,
            })
            .collect();
        lines.reverse();
        lines
    }
}

const COMMANDS: &str = "follow, leave, found, invite, groups, who, log, say, do, to, topic, mute, \
    unmute, remove, readmit, moderator, dismiss, ignore, unignore, nick, status and key";

/// Splits a line into its first word and the rest.
fn split(line: &str) -> (&str, &str) {
    let line = line.trim_start();
    line.split_once(' ').unwrap_or((line, ""))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn text_of(error: CommandError) -> String {
    error.to_string()
}
