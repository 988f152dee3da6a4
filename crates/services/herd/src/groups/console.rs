//! The text commands that a Herd node accepts from the `ovid herd` subcommands, from terminals and from
//! simulations. The requests of IRC and web clients call the same functions, and so get the same warnings.

mod moderation;

use std::ops::Bound::Unbounded;

use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::group::{Access, GroupRef, InvitationError};
use super::message::{GroupId, Kind, MessageId};
use super::node::{CommandError, Delivery, Node};
use super::person::PersonId;
use super::policy::{GroupPolicy, Role};
use crate::dht::Search;

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Answer {
    /// The command succeeded. The text is meant for the user and may be empty.
    Done(String),
    Error(String),
    Groups(Vec<GroupLine>),
    People(Vec<PersonLine>),
    Messages(Vec<MessageLine>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupLine {
    pub name: String,
    /// The number of online users, if this node follows the group.
    pub people: Option<usize>,
    pub messages: usize,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub topic: String,
    pub is_private: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PersonLine {
    pub name: String,
    pub key: String,
    pub role: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageLine {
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
pub(crate) enum Outcome {
    Answer(Answer),
    /// The response follows once the message has been written to disk.
    Writing,
    /// The response follows once the group directory has been read.
    Listing(Search),
}

/// How many messages `log` shows by default.
const LOG_DEFAULT: usize = 50;
/// The away message of a member who is not online.
pub(crate) const OFFLINE: &str = "offline";
/// The away message of a founder or moderator who has left the group.
pub(crate) const LEFT: &str = "left";

impl Node {
    /// Runs one command. If the command writes a message, the resulting event carries the token `writer`, so
    /// that the caller can match the event to the command.
    pub(crate) fn command(&mut self, now: Time, line: &str, writer: u64) -> Outcome {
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
            self.check_recipient(name)?;
            let person = self.find_person(name).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
            self.follow_person(now, person).map_err(text_of)?
        } else {
            self.find_group(name).map_err(text_of)?
        };
        let kind = if verb == "do" { Kind::Action } else { Kind::Text };
        self.write(now, group, kind, text, writer).map(drop).map_err(text_of)
    }

    fn follow_command(&mut self, now: Time, rest: &str) -> Result<GroupId, String> {
        if let Some(name) = rest.strip_prefix("public ") {
            return self.follow_public(now, name.trim()).map_err(text_of);
        }
        self.follow(now, rest).map_err(|error| {
            match (error, rest.trim().trim_start_matches('#').parse::<GroupRef>()) {
                (CommandError::Invitation(InvitationError::Other), Ok(group)) => {
                    let senders: Vec<String> =
                        self.invitations_named(group.name()).map(|(from, _)| self.name_of(from)).collect();
                    format!(
                        "you have invitations to different private groups of this name, from {}: pass \
                         the full invitation instead of the name",
                        senders.join(" and ")
                    )
                }
                (error, _) => text_of(error),
            }
        })
    }

    /// Fails if leaving a group would delete messages that wait for room in the outbox.
    pub(super) fn check_leave(&mut self, now: Time, id: GroupId) -> Result<(), String> {
        self.post_mail(now, id);
        let all = self.group(id).into_iter().flat_map(|group| group.messages(Unbounded, Unbounded));
        let waiting = all.filter(|(message, _)| self.delivery(id, message.id) == Some(Delivery::OutboxFull));
        match waiting.count() {
            0 => Ok(()),
            count => Err(format!(
                "leaving would delete {count} of your messages that wait for room in the outbox: try again \
                 once they are sent, or give them up with `ovid herd leave --force GROUP`"
            )),
        }
    }

    /// Leaves a group, and returns a warning if the departure or some of the user's messages are undelivered.
    pub(super) fn leave(&mut self, now: Time, id: GroupId) -> Result<String, CommandError> {
        self.post_mail(now, id);
        let has_readers = self.members(id).len() > 1;
        let own = self.group(id).into_iter().flat_map(|group| group.messages(Unbounded, Unbounded));
        let undelivered = own.map(|(message, _)| message.id).filter(|message| {
            has_readers
                && self.group(id).is_some_and(|group| !group.follower().has_receipt(*message))
                && self.delivery(id, *message).is_some_and(|it| !matches!(it, Delivery::Delivered { .. }))
        });
        let (posted, lost): (Vec<_>, Vec<_>) = undelivered.partition(|message| self.is_posted(id, *message));
        let is_private = self.group(id).is_some_and(|group| group.follower().group().is_private());
        self.unfollow(now, id)?;
        Ok(match (posted.len(), lost.len()) {
            (0, 0) if is_private && has_readers => self.revocation_warning(),
            (0, 0) => String::new(),
            (count, 0) => {
                format!("{count} of your messages there are undelivered: this node keeps sending them")
            }
            (_, count) => {
                format!("{count} of your messages there had not been delivered, and may never arrive")
            }
        })
    }

    fn immediate_command(&mut self, now: Time, verb: &str, rest: &str) -> Result<Answer, String> {
        let (first, second) = split(rest);
        let done = |text: String| Ok(Answer::Done(text));
        match verb {
            "follow" => {
                let id = self.follow_command(now, rest)?;
                done(format!("you follow {}", self.label(id)))
            }
            "leave" => {
                let forced = rest.strip_prefix("force ");
                let id = self.find_group(forced.unwrap_or(rest)).map_err(text_of)?;
                if forced.is_none() {
                    self.check_leave(now, id)?;
                }
                done(self.leave(now, id).map_err(text_of)?)
            }
            "found" => {
                let (name, is_private) = if first == "private" { (second, true) } else { (rest, false) };
                let id = self.found(now, name, is_private).map_err(text_of)?;
                done(format!("you have founded {}", self.label(id)))
            }
            "about" => done(self.about(self.find_group(rest).map_err(text_of)?)),
            "connection" => done(self.connection().to_string()),
            "members" => {
                let id = self.find_group(rest).map_err(text_of)?;
                let members = self.members(id).into_iter().map(|member| member.person);
                let absent =
                    self.group(id).into_iter().flat_map(|it| it.follower().policy().absent_leaders());
                Ok(Answer::People(self.lines_of(id, members.chain(absent))))
            }
            "who" => {
                let id = self.find_group(rest).map_err(text_of)?;
                Ok(Answer::People(self.person_lines(id)))
            }
            "log" | "delivery" => {
                let id = self.find_group(first).map_err(text_of)?;
                let count = if second.is_empty() {
                    LOG_DEFAULT
                } else {
                    second.parse().map_err(|_| format!("{second:?} is not a number of messages"))?
                };
                let lines = if verb == "log" { Self::message_lines } else { Self::delivery_lines };
                Ok(Answer::Messages(lines(self, id, count)))
            }
            "nick" if rest.is_empty() => done(self.me().nick.clone()),
            "nick" => self.rename(now, rest).map(|()| Answer::Done(String::new())).map_err(text_of),
            "ignore" | "unignore" => {
                let person = self.find_person(rest).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
                self.ignore(person, verb == "ignore");
                done(String::new())
            }
            "invite" | "close" | "topic" | "mute" | "unmute" | "remove" | "readmit" | "moderator"
            | "dismiss" => {
                let id = self.find_group(first).map_err(text_of)?;
                done(self.policy_command(now, id, verb, second)?)
            }
            "status" => {
                let counters = self.counters().into_iter().map(|(name, value)| format!("{name}={value}"));
                done(counters.collect::<Vec<_>>().join(" "))
            }
            "key" => done(self.me().identity.id().to_string()),
            _ => Err(format!("unknown command {verb:?}; the commands are {COMMANDS}")),
        }
    }
}

/// Builds the output of commands.
impl Node {
    /// The name under which the user sees a group.
    pub(crate) fn label(&self, id: GroupId) -> String {
        let Some(group) = self.group(id) else { return String::new() };
        match group.other(self.me().identity.id()) {
            Some(other) => self.name_of(other),
            None => group.label().to_string(),
        }
    }

    pub(crate) fn group_lines(&self) -> Vec<GroupLine> {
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

    pub(crate) fn person_lines(&self, id: GroupId) -> Vec<PersonLine> {
        let online = self.group(id).into_iter().flat_map(|group| group.follower().people().online());
        self.lines_of(id, online.map(|(person, _)| person))
    }

    fn lines_of(&self, id: GroupId, people: impl Iterator<Item = PersonId>) -> Vec<PersonLine> {
        let Some(group) = self.group(id) else { return Vec::new() };
        let mut lines: Vec<PersonLine> = people
            .map(|person| PersonLine {
                name: self.name_of(person),
                key: person.to_string(),
                role: match shown_role(group.follower().policy(), person) {
                    Role::Founder => "founder",
                    Role::Moderator => "moderator",
                    Role::Member => "member",
                    Role::Outsider => "outsider",
                }
                .to_owned(),
                away: match group.follower().people().get(person).filter(|known| known.is_online) {
                    _ if group.follower().policy().has_left(person) => Some(LEFT.to_owned()),
                    Some(known) => known.away.clone(),
                    None => Some(OFFLINE.to_owned()),
                },
            })
            .collect();
        lines.sort_by(|one, other| one.name.cmp(&other.name));
        lines
    }

    pub(crate) fn message_lines(&self, id: GroupId, count: usize) -> Vec<MessageLine> {
        self.latest_lines(id, count, |_, text| Some(text))
    }

    /// The latest `count` messages, each with its delivery state in place of its text. Omits messages that
    /// have no delivery state.
    fn delivery_lines(&self, id: GroupId, count: usize) -> Vec<MessageLine> {
        self.latest_lines(id, count, |message, _| Some(self.delivery(id, message)?.to_string()))
    }

    fn latest_lines(
        &self,
        id: GroupId,
        count: usize,
        text_of: impl Fn(MessageId, String) -> Option<String>,
    ) -> Vec<MessageLine> {
        let Some(group) = self.group(id) else { return Vec::new() };
        let shown = group
            .messages(Unbounded, Unbounded)
            .rev()
            .filter(|(message, _)| !self.is_ignored(message.id.stream.author));
        let mut lines: Vec<MessageLine> = shown
            .take(count)
            .filter_map(|(message, content)| {
                Some(MessageLine {
                    id: message.id.to_string(),
                    time_ms: message.time_ms,
                    from: self.name_of(message.id.stream.author),
                    is_action: content.kind == Kind::Action,
                    text: text_of(message.id, content.text)?,
                })
            })
            .collect();
        lines.reverse();
        lines
    }
}

const COMMANDS: &str = "follow, leave, found, invite, close, groups, about, who, members, log, delivery, \
    say, do, to, topic, mute, unmute, remove, readmit, moderator, dismiss, ignore, unignore, nick, connection, \
    status and key";

/// The founder and the moderators keep their office when they leave.
fn shown_role(policy: &GroupPolicy, person: PersonId) -> Role {
    if policy.can_moderate(person) { policy.listed_role(person) } else { policy.role(person) }
}

/// Splits a line into its first word and the rest.
fn split(line: &str) -> (&str, &str) {
    let line = line.trim_start();
    line.split_once(' ').unwrap_or((line, ""))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn text_of(error: CommandError) -> String {
    error.to_string()
}
