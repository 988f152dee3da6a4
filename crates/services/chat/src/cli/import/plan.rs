//! Validates an export and maps its users and conversations to those of the destination chat.
//!
//! In a single-user import the file is untrusted, because the user may have written it. Such an import
//! therefore never adds another user as a member, never attributes a message to another user's account, and
//! never takes up a group name.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use clap::Args;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_irc::wire::parse_time;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::reader::{Errors, Lines};
use crate::export::{ConversationLine, End, FORMAT, Kind, Line, MemberLine, MessageLine, UserLine, VERSION};
use crate::service::file_import::{
    Account, Destination, EMAIL_BYTES_MAX, Form, Header, NUMBER_MAX, SourceKey, TIMESTAMP_BYTES_MAX, Text,
};
use crate::service::{BLOCKED_MAX, DOT_SEGMENT, Refused, Restriction, is_dot_segment, is_name};

#[derive(Clone, Debug, Default, Args)]
pub(super) struct Choices {
    /// Import only this user's data, visible to nobody else. This is safe for a file supplied by that user
    #[arg(long, value_name = "NAME")]
    pub(super) user: Option<String>,
    /// Import all accounts, groups and messages of a file that you trust, such as your own full export
    #[arg(long, conflicts_with = "user")]
    pub(super) all_users: bool,
    /// Rename a user or a group of the file; can be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = renaming)]
    pub(super) rename: Vec<(String, String)>,
    /// Merge this user's conversations into their existing account in the chat; can be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) merge: Vec<String>,
}

/// The contents of an export, except for its messages.
#[derive(Default)]
pub(super) struct Plan {
    /// The identity of the chat that was exported.
    pub(super) source: String,
    pub(super) users: Vec<User>,
    /// The conversations, by their ids in the file.
    pub(super) conversations: SortedMap<u64, Conversation>,
    /// The users' bans and blocks.
    pub(super) restrictions: Vec<Restriction>,
    pub(super) notes: SortedSet<&'static str>,
    choices: Choices,
    /// Indexes into `users`, by the name in the file.
    by_name: SortedMap<String, usize>,
    /// The names that the imported users and groups will have.
    pub(super) names: SortedSet<String>,
    counts: End,
    /// The conversation whose messages are being read.
    current: Option<u64>,
}

pub(super) struct User {
    pub(super) line: u64,
    /// The name in the file.
    pub(super) name: String,
    /// The account to create. Its password hash is empty until a password has been assigned.
    pub(super) account: Account,
    conversations: usize,
}

pub(super) struct Conversation {
    pub(super) line: u64,
    /// The name in the file, if the conversation is a group.
    pub(super) name: Option<String>,
    pub(super) header: Header,
    /// For each member in `header`, the number of the first message that the member may see.
    pub(super) firsts: Vec<u64>,
    people: Vec<String>,
    /// The number of the last message in the file.
    last: u64,
    pub(super) messages: u64,
}

impl Conversation {
    /// Whether one of the first `joined` members left and rejoined after message `upto`, where an earlier
    /// import ended. The destination chat does not know that the member left, so continuing the import would
    /// show them the messages sent while they were away.
    pub(super) fn has_rejoined(&self, upto: u64, joined: usize) -> bool {
        let next = upto.max(self.header.start) + 1;
        self.messages > 0 && self.last >= next && self.firsts.iter().take(joined).any(|first| *first > next)
    }
}

impl Plan {
    /// Reads and validates a whole file. The error lists the invalid lines.
    pub(super) fn read(
        from: impl Read,
        file: &str,
        choices: &Choices,
        to: &Destination,
    ) -> anyhow::Result<Self> {
        let (mut lines, mut errors) = (Lines::new(from), Errors::new(file));
        let mut next = || lines.read().with_context(|| format!("cannot read {file}"));
        let (mut last, head) = next()?.with_context(|| format!("{file} is empty"))?;
        let head = head.map_err(anyhow::Error::msg).and_then(|head| Self::begin(head, choices));
        let mut plan = head.with_context(|| format!("{file}:{last}"))?;
        let mut end = None;
        while let Some((number, line)) = next()? {
            last = number;
            if end.is_some() {
                errors.add(number, "a line follows the `end` line: import each export separately");
                break;
            }
            let checked = match line {
                Err(what) => Err(anyhow::Error::msg(what)),
                Ok(Line::End { counts, .. }) => {
                    end = Some(counts);
                    Ok(())
                }
                Ok(line) => plan.add(number, line, to),
            };
            if let Err(what) = checked {
                errors.add(number, &what.to_string());
            }
        }
        match end {
            None => errors.add(last, "the line `end` is missing, so the export is not complete"),
            Some(_) if lines.is_damaged => {
                errors
                    .add(last, "the file is damaged. If you have edited it, remove `sha256` from this line");
            }
            Some(counts) if counts != plan.counts && errors.is_empty() => {
                errors.add(
                    last,
                    &format!(
                        "the file has {}, which does not match the counts on this line",
                        json!(plan.counts)
                    ),
                );
            }
            Some(_) => {}
        }
        errors.into_result()?;
        plan.check_choices(file).map(|()| plan)
    }

    /// Converts a message line to the form that is sent to the server.
    pub(super) fn text(&self, conversation: &Conversation, line: MessageLine) -> anyhow::Result<Text> {
        let time_ms = parse_time(&line.time);
        let time_ms = time_ms
            .with_context(|| format!("expected a time like 2026-12-22T10:20:08Z, not {:?}", line.time))?;
        let Header { form, members, .. } = &conversation.header;
        let author = self.key_of(&line.from).filter(|key| match form {
            _ if line.deleted => false,
            Form::Direct | Form::Group { .. } => true,
            Form::Former { .. } => members[0].0 == *key,
            Form::Foreign { cluster, .. } => cluster == IMPORTED && members[0].0 == *key,
        });
        Ok(Text {
            number: line.number,
            author,
            author_name: line.from,
            time_ms,
            timestamp: line.client_time.unwrap_or_default(),
            payload: line.text.into(),
        })
    }

    fn begin(first: Line, choices: &Choices) -> anyhow::Result<Self> {
        let Line::Export(head) = first else { bail!("an export must begin with a line of type `export`") };
        ensure!(head.format == FORMAT, "expected the format {FORMAT:?}, not {:?}", head.format);
        ensure!(head.version == VERSION, "this program reads version {VERSION}, not {}", head.version);
        let source = head
            .cluster
            .context("`cluster` is missing: set it to any text that uniquely identifies the source")?;
        // Exports are not signed, so only the operator can say whose data a file may contain.
        ensure!(choices.user.is_some() || choices.all_users, "{WHOSE_FILE}");
        if let Some(owner) = head.user.filter(|_| choices.all_users) {
            bail!("this is an export of the single user {owner:?}: pass --user instead of --all-users");
        }
        Ok(Self { source, choices: choices.clone(), ..Self::default() })
    }

    fn add(&mut self, number: u64, line: Line, to: &Destination) -> anyhow::Result<()> {
        match line {
            Line::User(user) => self.add_user(number, user),
            Line::Conversation(conversation) => self.add_conversation(number, conversation, to),
            Line::Message(message) => self.check_message(message, to),
            Line::Export(_) | Line::End { .. } => {
                bail!("another export begins on this line: import each one separately")
            }
            Line::Unknown => {
                self.notes.insert("lines of unknown types are skipped");
                Ok(())
            }
        }
    }

    fn add_user(&mut self, line: u64, user: UserLine) -> anyhow::Result<()> {
        self.counts.users += 1;
        let UserLine { id, name, email, home, banned, blocked } = user;
        if !self.is_wanted(&name) {
            return Ok(());
        }
        if home.is_some() {
            self.notes.insert("guests from other clusters get accounts and passwords of their own");
        }
        let is_short = email.as_ref().is_none_or(|email| email.len() <= EMAIL_BYTES_MAX);
        // In a single-user import, the key ignores the user's ID. Only exports made by an operator contain
        // that ID, and the key must not depend on who made the export.
        let key = self.key(&json!(["user", name, id.filter(|_| self.choices.user.is_none())]));
        let hash = (!self.choices.merge.contains(&name)).then(String::new);
        let account = Account { key, name: self.new_name(&name), email, hash };
        // Add the user even if the line is invalid, to avoid follow-up errors on lines that mention the user.
        self.by_name.insert(name.clone(), self.users.len());
        self.users.push(User { line, name: name.clone(), account, conversations: 0 });
        ensure!(is_short, "an email address is limited to {EMAIL_BYTES_MAX} bytes");
        let own = self.take_name(&name)?;
        ensure!(blocked.len() <= BLOCKED_MAX, "a user can block at most {BLOCKED_MAX} names");
        for other in blocked.iter().map(Some).chain(banned.then_some(None)) {
            let blocked = other.map(|other| check_label(other).map(|()| self.new_name(other))).transpose()?;
            if blocked.as_ref() != Some(&own) {
                let identity = self.key(&json!(["restriction", key.0, other]));
                self.restrictions.push(Restriction { key: identity, user: key, blocked });
            }
        }
        Ok(())
    }

    fn add_conversation(
        &mut self,
        number: u64,
        mut line: ConversationLine,
        to: &Destination,
    ) -> anyhow::Result<()> {
        self.counts.conversations += 1;
        self.current = Some(line.id);
        ensure!(!self.conversations.contains_key(&line.id), "conversation {} is already defined", line.id);
        ensure!(!line.members.is_empty(), "a conversation needs a member");
        line.members.retain(|member| self.is_wanted(&member.name));
        if line.members.is_empty() {
            return Ok(());
        }
        line.members.sort_by(|one, other| (one.first, &one.name).cmp(&(other.first, &other.name)));
        let (mut members, mut seen) = (Vec::new(), SortedSet::new());
        for MemberLine { name, read, .. } in &line.members {
            let place = self
                .by_name
                .get(name)
                .with_context(|| format!("no earlier line defines the user {name:?}"))?;
            ensure!(seen.insert(name), "{name:?} is a member twice");
            let user = &mut self.users[*place];
            user.conversations += 1;
            within(user.conversations, to.conversations_max, "conversations_max")?;
            members.push((user.account.key, read.unwrap_or(u64::MAX)));
        }
        let form = self.form(&line, to)?;
        let membership = self.key(&members.iter().map(|(key, _)| json!(key.0)).collect()).0;
        // `start` keeps this value only if the conversation has no messages. Otherwise `check_message`
        // overwrites it at the first message.
        let start = line.members.iter().filter_map(|member| member.read).max().unwrap_or(0).min(NUMBER_MAX);
        let conversation = Conversation {
            line: number,
            header: Header {
                key: self.key(&json!(["conversation", line.id])),
                form,
                membership,
                start,
                members,
            },
            firsts: line.members.iter().map(|member| member.first.unwrap_or(1)).collect(),
            name: line.name,
            people: line.people,
            last: 0,
            messages: 0,
        };
        self.conversations.insert(line.id, conversation);
        Ok(())
    }

    fn form(&mut self, line: &ConversationLine, to: &Destination) -> anyhow::Result<Form> {
        let (first, is_group) = (&line.members[0].name, line.kind == Kind::Group);
        let name = if is_group {
            line.name.clone().context("a group needs a `name`")?
        } else {
            ensure!(
                matches!(line.people.len(), 1 | 2),
                "a direct conversation must have one or two `people`"
            );
            for member in &line.members {
                ensure!(
                    line.people.contains(&member.name),
                    "the member {:?} is not listed in `people`",
                    member.name
                );
                ensure!(
                    member.first.is_none_or(|first| first <= 1),
                    "`first` can be above 1 only in a group"
                );
            }
            line.people.iter().find(|name| *name != first).unwrap_or(first).clone()
        };
        check_label(&name)?;
        let private = (is_group && self.choices.user.is_some()).then(|| IMPORTED.to_owned());
        if let Some(cluster) = line.cluster.clone().or(private) {
            check_label(&cluster)?;
            ensure!(
                line.members.len() == 1,
                "a conversation with another cluster must have exactly one member"
            );
            return Ok(Form::Foreign { cluster, name, is_group });
        }
        if !is_group {
            return Ok(if line.members.len() == 2 || name == *first {
                Form::Direct
            } else {
                Form::Former { name }
            });
        }
        within(line.members.len(), to.members_max, "members_max")?;
        let maker = line.maker.as_ref().unwrap_or(first);
        let key = self.key_of(maker).filter(|_| line.members.iter().any(|member| member.name == *maker));
        let maker = key.with_context(|| format!("the maker {maker:?} is not a member"))?;
        Ok(Form::Group { name: self.take_name(&name)?, maker })
    }

    fn check_message(&mut self, line: MessageLine, to: &Destination) -> anyhow::Result<()> {
        self.counts.messages += 1;
        let (id, number) = (line.conversation, line.number);
        ensure!(
            self.current.replace(id) == Some(id),
            "the messages of conversation {id} must directly follow the line that defines it"
        );
        let Some(conversation) = self.conversations.get_mut(&id) else { return Ok(()) };
        ensure!(number <= NUMBER_MAX, "a message number must be at most {NUMBER_MAX}");
        let last = std::mem::replace(&mut conversation.last, number);
        ensure!(number > last, "expected a number above {last}, not {number}");
        if number < conversation.firsts[0] {
            return Ok(());
        }
        conversation.messages += 1;
        if conversation.messages == 1 {
            conversation.header.start = number - 1;
        } else if number > last + 1 {
            self.notes.insert("the message numbers have gaps, so the messages after a gap are renumbered");
        }
        // Allow some slack: the chat deletes old messages only in whole storage pages, so an export may
        // slightly exceed the limit.
        ensure!(
            conversation.messages != to.history_max.saturating_add(HISTORY_SLACK),
            "the chat keeps only {} messages per conversation: raise its limit history_max",
            to.history_max
        );
        check_label(&line.from)?;
        let people = &conversation.people;
        ensure!(
            people.is_empty() || people.contains(&line.from),
            "{:?} is not in this conversation",
            line.from
        );
        let text = self.text(&self.conversations[&id], line)?;
        ensure!(
            text.timestamp.len() <= TIMESTAMP_BYTES_MAX,
            "`client_time` is limited to {TIMESTAMP_BYTES_MAX} bytes"
        );
        within(text.payload.len(), to.payload_bytes_max, "payload_bytes_max")
    }

    /// Fails if an option names a user or group that is not being imported.
    fn check_choices(&self, file: &str) -> anyhow::Result<()> {
        for name in self.choices.user.iter().chain(&self.choices.merge) {
            ensure!(self.by_name.contains_key(name), "{file} has no user {name:?} to import");
        }
        for (old, new) in &self.choices.rename {
            ensure!(self.names.contains(new), "--rename: {file} has no user or group {old:?} to import");
        }
        Ok(())
    }

    fn is_wanted(&self, name: &str) -> bool {
        self.choices.user.as_ref().is_none_or(|only| only == name)
    }

    fn new_name(&self, name: &str) -> String {
        self.choices.rename.iter().find(|(old, _)| old == name).map_or(name, |(_, new)| new).to_owned()
    }

    fn take_name(&mut self, name: &str) -> anyhow::Result<String> {
        let new = self.new_name(name);
        ensure!(is_name(&new), "{new:?}: {}; choose another name with --rename", Refused::BadName);
        let is_merged = self.choices.merge.iter().any(|merged| merged == name);
        ensure!(is_merged || !is_dot_segment(&new), "{DOT_SEGMENT}; choose another name with --rename");
        ensure!(self.names.insert(new.clone()), "an earlier user or group has the name {new}");
        Ok(new)
    }

    fn key_of(&self, name: &str) -> Option<SourceKey> {
        self.by_name.get(name).map(|place| self.users[*place].account.key)
    }

    /// Derives the key by which the chat recognises an imported user or conversation. Keys are stored, so
    /// this derivation must never change. Each single-user import has its own key space.
    fn key(&self, what: &Value) -> SourceKey {
        let only = self.choices.user.as_ref().map(|name| [name.clone(), self.new_name(name)]);
        let hash = Sha256::digest(json!([self.source, only, what]).to_string());
        SourceKey(*hash.first_chunk().expect("32 bytes"))
    }
}

fn within(count: usize, most: usize, limit: &str) -> anyhow::Result<()> {
    ensure!(count <= most, "this needs {limit} to be at least {count}, but the chat's limit is {most}");
    Ok(())
}

/// Validates a name that is only displayed. The check is lenient, because the source chat may have different
/// naming rules.
fn check_label(name: &str) -> anyhow::Result<()> {
    let fits = (1..=LABEL_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    ensure!(fits, "expected a name of 1 to {LABEL_BYTES_MAX} bytes without control characters, not {name:?}");
    Ok(())
}

fn renaming(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.rsplit_once('=').ok_or("expected OLD=NEW")?;
    if is_name(new) { Ok((old.to_owned(), new.to_owned())) } else { Err(Refused::BadName.to_string()) }
}

const WHOSE_FILE: &str = "nothing was imported, because whoever had the file could have added accounts and \
    messages to it: pass --user NAME if that user gave it to you, or --all-users if it is your own full export";
/// The cluster tag under which the groups of a single-user import appear.
const IMPORTED: &str = "imported";
const LABEL_BYTES_MAX: usize = 256;
const HISTORY_SLACK: u64 = 65;
