//! Translates errors to IRC numerics (numeric reply codes), and runs the commands that users send to the
//! `herd` service bot.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_irc::wire::time_of;
use ovid_irc::{Event, Events, Kind, Progress, Said, Stamp, Tags};

use super::{Chat, Listing};
use crate::dht::Search;
use crate::groups::console::{Answer, Outcome};
use crate::groups::follower::WriteError;
use crate::groups::keys::SealError;
use crate::groups::node::CommandError;
use crate::groups::policy::PolicyError;

/// Replies with the numeric for an error. `about` is the channel or nickname concerned.
pub(super) fn refuse(about: &str, error: &CommandError, events: &mut Events) {
    let code = match error {
        CommandError::Name(_) => 403,
        CommandError::NotFollowed => 442,
        CommandError::NobodyKnown => 401,
        CommandError::TooManyGroups => 405,
        CommandError::Nick => 432,
        CommandError::Busy => 263,
        CommandError::Write(WriteError::Empty) => 412,
        CommandError::Write(WriteError::Long(_) | WriteError::NotSealed(SealError::Long)) => 417,
        CommandError::Write(WriteError::Forbidden | WriteError::NotSealed(SealError::Outsider)) => 404,
        CommandError::Invitation(_) | CommandError::Ruling(PolicyError::Closed | PolicyError::Outsider) => {
            473
        }
        CommandError::Ruling(PolicyError::Removed) => 474,
        CommandError::Ruling(PolicyError::Crowded) => 471,
        CommandError::Ruling(_) => 482,
    };
    events.numeric(code, &[about], &error.to_string());
}

const HELP: [&str; 21] = [
    "follow mercury, leave mercury: same as /join and /part",
    "found tea: create a group that you moderate. found private tea: create it for invited users only",
    "invite tea: show an invitation to a private group. /invite ann #tea sends it to ann",
    "invite tea uses 1 minutes 60: limit the invitation. close tea: close the group's invitations",
    "follow public tea: follow the public group, even if you are invited to a private one of that name",
    "follow herd-invite-...: join a private group. /join #tea herd-invite-... does the same",
    "groups: list all known groups, same as /list",
    "who tea: list the users in a group and their keys",
    "members tea: list the members of a private group, including those who are offline",
    "about tea: show whether a group is public or private",
    "connection: show whether this node is connected. delivery tea: show whether your messages arrived",
    "log tea 20: show the last 20 messages",
    "say tea hello, do tea waves, to ann hello: send a message",
    "topic tea Earl Grey: same as /topic",
    "moderator tea ann, dismiss tea ann: same as /op and /deop",
    "mute tea ann 10: mute ann for 10 minutes (indefinitely without a number). Undo: unmute tea ann",
    "remove tea ann: same as /kick, and ann cannot rejoin. Undo: readmit tea ann",
    "ignore ann: hide ann's messages, only for you. Undo: unignore ann",
    "nick ann: set your nickname in all clients, same as /nick",
    "key: show your public key, with which others can verify your identity",
    "help: show this list",
];

impl Chat<'_> {
    /// Runs a console command for a client.
    pub(super) fn console(&mut self, client: Conn, line: &str, writer: u64, events: &mut Events) -> Progress {
        let line = line.trim();
        if line.is_empty() || line.eq_ignore_ascii_case("help") {
            for line in HELP {
                self.notice(client, line, events);
            }
            return Progress::Done;
        }
        match self.node.command(self.now, line, writer) {
            Outcome::Answer(answer) => {
                self.show_answer(client, &answer, events);
                Progress::Done
            }
            Outcome::Writing => Progress::Later,
            Outcome::Listing(list) => {
                let listing = Listing { conn: client, conditions: None };
                self.state.lists.insert(list, listing);
                Progress::Later
            }
        }
    }

    /// Starts reading the list of all groups from the DHT. If that is not possible, replies immediately with
    /// the groups that the node already knows.
    pub(super) fn look_for_groups(
        &mut self,
        client: Conn,
        conditions: Vec<String>,
        events: &mut Events,
    ) -> Progress {
        let Ok(list) = self.node.list_groups(self.now) else {
            events.reply(Event::Channels { conditions });
            return Progress::Done;
        };
        let listing = Listing { conn: client, conditions: Some(conditions) };
        self.state.lists.insert(list, listing);
        Progress::Later
    }

    /// Sends the result of a completed directory read, and returns the client that requested it.
    pub(super) fn listed(&mut self, list: Search, names: &[String], events: &mut Events) -> Option<Conn> {
        let Listing { conn, conditions } = self.state.lists.remove(&list)?;
        if let Some(conditions) = conditions {
            names.clone_into(&mut self.state.listed);
            events.reply(Event::Channels { conditions });
        } else {
            self.show_answer(conn, &Answer::Groups(self.node.group_lines()), events);
            for name in names {
                self.notice(conn, name, events);
            }
        }
        Some(conn)
    }

    fn show_answer(&self, client: Conn, answer: &Answer, events: &mut Events) {
        match answer {
            Answer::Done(text) => self.notice(client, if text.is_empty() { "done" } else { text }, events),
            Answer::Error(text) => self.notice(client, text, events),
            Answer::Groups(groups) => {
                for group in groups {
                    let people = group.people.map_or_default(|people| format!(", {people} people"));
                    let privacy = if group.is_private { ", private" } else { ", public" };
                    let line = format!("{}: {} messages{people}{privacy}", group.name, group.messages);
                    self.notice(client, &line, events);
                }
            }
            Answer::People(people) => {
                for person in people {
                    let away = person.away.as_ref().map_or_default(|why| format!(", away: {why}"));
                    self.notice(
                        client,
                        &format!("{}: {}, {}{away}", person.name, person.role, person.key),
                        events,
                    );
                }
            }
            Answer::Messages(messages) => {
                for message in messages {
                    let sign = if message.is_action { "* " } else { "" };
                    let time = time_of(message.time_ms);
                    self.notice(client, &format!("{time} {sign}{}: {}", message.from, message.text), events);
                }
            }
        }
    }

    /// Sends a notice from the service bot.
    fn notice(&self, client: Conn, text: &str, events: &mut Events) {
        self.notice_in(client, Arc::clone(&self.state.own.0), text, events);
    }

    /// Sends a notice from the service bot, which the client shows in the conversation `to`.
    pub(super) fn notice_in(&self, client: Conn, to: Arc<str>, text: &str, events: &mut Events) {
        let text = text.replace('\u{1}', "");
        let stamp = Stamp { id: None, time_ms: self.unix_ms() };
        let said = Said { from: self.service(), to, kind: Kind::Notice, text, tags: Tags::new(), stamp };
        // Do not use `reply`, which would treat the notice as the client's own message.
        events.send([client], Event::Said(Arc::new(said)));
    }
}
