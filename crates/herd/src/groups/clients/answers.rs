//! Answers and errors as clients of IRC know them, and the commands of the service `herd`.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_irc::wire::time_of;
use ovid_irc::{Event, Events, Kind, Progress, Said, Stamp, Tags};

use super::{Chat, Listing};
use crate::dht::Search;
use crate::groups::charter::RulingError;
use crate::groups::console::{Answer, Outcome};
use crate::groups::follower::WriteError;
use crate::groups::keys::SealError;
use crate::groups::node::CommandError;

/// Answers by an error. `about` is the channel or nickname that it concerns.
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
        CommandError::Invitation(_) | CommandError::Ruling(RulingError::Closed | RulingError::Outsider) => {
            473
        }
        CommandError::Ruling(RulingError::Removed) => 474,
        CommandError::Ruling(RulingError::Crowded) => 471,
        CommandError::Ruling(_) => 482,
    };
    events.numeric(code, &[about], &error.to_string());
}

const HELP: [&str; 16] = [
    "follow mercury, leave mercury: as /join and /part",
    "found tea: a group that you moderate. found private tea: only for people whom you invite",
    "invite tea: a line that lets others into a private group. /invite ann #tea sends it to ann",
    "follow herd-invite-...: come into a private group. /join #tea herd-invite-... does the same",
    "groups: all groups that can be found, as /list",
    "who tea: the people in a group and their keys",
    "log tea 20: the last messages",
    "say tea hello, do tea waves, to ann hello: write",
    "topic tea Earl Grey: as /topic",
    "moderator tea ann, dismiss tea ann: as /op and /deop",
    "mute tea ann 10: ann cannot write for 10 minutes, or for good without a number. unmute tea ann",
    "remove tea ann: as /kick, and ann cannot come back. readmit tea ann",
    "ignore ann: hides what ann writes, for you alone. unignore ann",
    "nick ann: your name in all clients, as /nick",
    "key: your public key, by which others can be sure that it is you",
    "help: this list",
];

impl Chat<'_> {
    /// Carries out a line for the console.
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

    /// Looks for all groups. Without other nodes there is nothing to look for.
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

    /// A list of groups is complete.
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
                    let people = group.people.map(|people| format!(", {people} people")).unwrap_or_default();
                    let privacy = if group.is_private { ", private" } else { "" };
                    let line = format!("{}: {} messages{people}{privacy}", group.name, group.messages);
                    self.notice(client, &line, events);
                }
            }
            Answer::People(people) => {
                for person in people {
                    let away = person.away.as_ref().map(|why| format!(", away: {why}")).unwrap_or_default();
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

    /// A line of the service.
    fn notice(&self, client: Conn, text: &str, events: &mut Events) {
        let text = text.replace('\u{1}', "");
        let (to, stamp) = (Arc::clone(&self.state.own.0), Stamp { id: None, time_ms: self.unix_ms() });
        let said = Said { from: self.service(), to, kind: Kind::Notice, text, tags: Tags::new(), stamp };
        // As an answer it would count as the client's own message.
        events.send([client], Event::Said(Arc::new(said)));
    }
}
