//! Applies the parts of a file import. A *part* is a piece of an export file that fits into one log record.
//!
//! Import progress is kept forever, so repeating an import does not bring back deleted users and groups, or
//! members who have left.
//!
//! In a sharded chat, imports are accepted only by the *directory*, the first shard, which has an entry for
//! every user and conversation. If two users already have a conversation whose messages are in another shard,
//! the directory cannot add imported messages to it. Instead, each user gets a *closed copy* of the imported
//! conversation, which looks as if the other user had unregistered.

use ovid_agent::codec::encoded;
use ovid_agent::sorted::SortedMap;

use super::posts::NewMessage;
use super::{
    ClusterIdentity, ConversationId, Effect, GroupChange, Kind, Place, Refused, RemotePlace, Sequence, State,
    TIMESTAMP_BYTES_MAX, UserId,
};
use crate::service::Restriction;
use crate::service::file_import::{Account, Finding, Form, Header, NUMBER_MAX, Part, SourceKey, Step, Text};

/// The local counterpart of an imported user or conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FromFile {
    User(UserId),
    Conversation(Cursor),
}

/// The import progress of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    id: ConversationId,
    membership: [u8; 16],
    /// How many of the conversation's members have been imported.
    joined: usize,
    /// The last imported message, by its number in the file.
    upto: u64,
}

encoded! { struct Cursor { id, membership, joined, upto } }

encoded! {
    enum FromFile {
        1 => User(user),
        2 => Conversation(cursor),
    }
}

impl State {
    /// The import status of each step's user or conversation.
    pub(crate) fn check_part(&self, part: &Part) -> Vec<Finding> {
        let of_name = |name: &str| match self.name_in_other_case(name) {
            Some(other) => Finding::OtherCase { name: other.to_owned() },
            None if self.names.contains_key(name) => Finding::NameTaken,
            None => Finding::New,
        };
        let check = |step: &Step| match step {
            Step::User(account) if self.from_files.contains_key(&account.key) => {
                Finding::Known { upto: 0, joined: 0 }
            }
            Step::User(Account { name, hash: Some(_), .. }) => of_name(name),
            Step::User(Account { name, .. }) => {
                self.find_user(name).map_or(Finding::NoUser, |user| self.present_user(user))
            }
            Step::Conversation(header, _) => {
                let last_copy = self.closed_copies(header).pop();
                match (self.cursor(last_copy.as_ref().unwrap_or(header)), &header.form) {
                    (Err(_), _) => Finding::OtherMembers,
                    (Ok(Some(Cursor { upto, joined, .. })), _) => Finding::Known { upto, joined },
                    (Ok(None), Form::Group { name, .. }) => of_name(name),
                    (Ok(None), _) => Finding::New,
                }
            }
        };
        part.0.iter().map(check).collect()
    }

    fn present_user(&self, user: UserId) -> Finding {
        let mut messages = SortedMap::new();
        for conversation in self.conversations_of(user).filter_map(|id| self.conversation(id)) {
            if let Kind::Direct(..) | Kind::Foreign { .. } = conversation.kind()
                && let Some(name) = conversation.name(user, |id| Some(self.user(id)?.name.clone()))
            {
                *messages.entry(name.to_string()).or_default() +=
                    conversation.last().0 + 1 - conversation.first().0;
            }
        }
        Finding::Present { conversations: self.conversations_of(user).count(), messages }
    }

    pub(super) fn import_part(&mut self, part: Part) -> Vec<Effect> {
        let mut effects = Vec::new();
        let result = part.0.into_iter().try_for_each(|step| match step {
            Step::User(account) => self.import_account(account, &mut effects),
            Step::Conversation(header, texts) => match &self.closed_copies(&header)[..] {
                [] => self.import_conversation(&header, texts, &mut effects),
                copies => copies.iter().try_for_each(|copy| {
                    self.import_conversation(copy, texts_of_copy(copy, &texts), &mut effects)
                }),
            },
        });
        effects.extend(result.err().map(Effect::StepRefused));
        effects
    }

    /// Applies bans and blocks in order, until one is rejected.
    pub(super) fn import_restrictions(&mut self, restrictions: Vec<Restriction>) -> Vec<Effect> {
        let mut effects = Vec::new();
        let result = restrictions.into_iter().try_for_each(|Restriction { key, user, blocked }| {
            let is_new = !self.from_files.contains_key(&key);
            let Some(user) = self.user_from_file(user).filter(|_| is_new) else { return Ok(()) };
            match blocked {
                Some(name) => self.block(user, name)?,
                None => effects.extend(self.ban(user, true)?),
            }
            self.note_from_file(key, FromFile::User(user));
            Ok(())
        });
        effects.extend(result.err().map(Effect::StepRefused));
        effects
    }

    /// Returns one closed copy of the conversation per member, or an empty list if the conversation can be
    /// imported directly.
    fn closed_copies(&self, header: &Header) -> Vec<Header> {
        let (Form::Direct, Some(first), Some(last)) =
            (&header.form, header.members.first(), header.members.last())
        else {
            return Vec::new();
        };
        let key_of_copy = |number: u8| SourceKey(header.key.0.map(|byte| byte ^ number));
        let people = self.user_from_file(first.0).zip(self.user_from_file(last.0));
        let present = people.and_then(|(one, other)| self.direct(one, other));
        let is_elsewhere =
            present.is_some_and(|id| self.shard_of(id) > 0) && !self.from_files.contains_key(&header.key);
        if !is_elsewhere && !self.from_files.contains_key(&key_of_copy(1)) {
            return Vec::new();
        }
        let copy = |(number, (member, other)): (u8, (&(SourceKey, u64), SourceKey))| {
            let name = self.user_from_file(other).map_or("unknown", |user| &*self.users[&user].name);
            Header {
                key: key_of_copy(number),
                form: Form::Former { name: name.to_owned() },
                members: vec![*member],
                ..*header
            }
        };
        (1..).zip(header.members.iter().zip([last.0, first.0])).map(copy).collect()
    }

    fn import_account(&mut self, account: Account, effects: &mut Vec<Effect>) -> Result<(), Refused> {
        let Account { key, name, email, hash } = account;
        if self.from_files.contains_key(&key) {
            return Ok(());
        }
        if let Some(hash) = hash {
            effects.extend(self.register(&name, email, hash)?);
        }
        let user = self.find_user(&name).ok_or(Refused::NoUser)?;
        self.note_from_file(key, FromFile::User(user));
        Ok(())
    }

    fn import_conversation(
        &mut self,
        header: &Header,
        mut texts: Vec<Text>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refused> {
        let known = self.cursor(header)?;
        let joining = header.members.iter().skip(known.map_or(0, |cursor| cursor.joined));
        let joining: Vec<UserId> = joining.filter_map(|(key, _)| self.user_from_file(*key)).collect();
        self.check_room(header, &joining, &texts)?;
        let mut cursor = if let Some(cursor) = known {
            cursor
        } else {
            let Some(id) = self.begin_from_file(header, &joining, effects)? else { return Ok(()) };
            Cursor { id, membership: header.membership, joined: 0, upto: 0 }
        };
        texts.retain(|text| text.number > cursor.upto);
        cursor.upto = texts.last().map_or(cursor.upto, |text| text.number);
        cursor.joined = cursor.joined.max(header.members.len());
        self.note_from_file(header.key, FromFile::Conversation(cursor));
        if let Form::Group { maker, .. } = header.form {
            self.join_from_file(cursor.id, &joining, maker, effects);
        }
        self.append_from_file(cursor.id, header, texts, effects);
        Ok(())
    }

    fn check_room(&self, header: &Header, joining: &[UserId], texts: &[Text]) -> Result<(), Refused> {
        let is_long = |text: &Text| {
            text.payload.len() > self.limits.payload_bytes_max
                || text.timestamp.len() > TIMESTAMP_BYTES_MAX
                || text.time_ms > NUMBER_MAX
        };
        if texts.iter().any(is_long) {
            return Err(Refused::TooLong);
        }
        let is_group = matches!(header.form, Form::Group { .. });
        if header.start > NUMBER_MAX || (is_group && header.members.len() > self.limits.members_max) {
            return Err(Refused::TooMany);
        }
        let is_crowded =
            |user: &UserId| self.users[user].conversations.len() >= self.limits.conversations_max;
        if joining.iter().any(is_crowded) { Err(Refused::Crowded) } else { Ok(()) }
    }

    /// Creates the conversation, or finds the one that these users already have. Returns `None` if the users
    /// that it needs have been deleted.
    fn begin_from_file(
        &mut self,
        header: &Header,
        members: &[UserId],
        effects: &mut Vec<Effect>,
    ) -> Result<Option<ConversationId>, Refused> {
        let (Some(&user), Some(&other)) = (members.first(), members.last()) else { return Ok(None) };
        let id = match &header.form {
            Form::Direct if members.len() < header.members.len() => return Ok(None),
            Form::Direct => match self.direct(user, other) {
                Some(id) => return Ok(Some(id)),
                None => {
                    self.begin_conversation(Kind::Direct(user.min(other), user.max(other)), &[user, other])
                }
            },
            Form::Former { name } => {
                self.begin_conversation(Kind::Former { user, name: name.as_str().into() }, &[user])
            }
            Form::Group { name, .. } if self.names.contains_key(name.as_str()) => {
                return Err(Refused::NameTaken);
            }
            Form::Group { name, .. } => {
                effects.extend(self.create_group(user, name)?);
                self.find_group(name).ok_or(Refused::NoGroup)?
            }
            Form::Foreign { cluster, name, is_group } => {
                if let Some(id) = self.foreign(user, cluster, name, *is_group) {
                    return Ok(Some(id));
                }
                let (cluster, name) = (cluster.as_str().into(), name.as_str().into());
                self.begin_conversation(Kind::Foreign { user, cluster, name, is_group: *is_group }, &[user])
            }
        };
        // Start the numbering where the file does, so that the messages keep their numbers.
        let conversation = self.conversations.get_mut(&id).expect("the conversation was just created");
        conversation.last = Sequence(header.start);
        for member in &mut conversation.members {
            (member.mark, member.since) = (conversation.last, conversation.last);
        }
        Ok(Some(id))
    }

    /// Adds members to a group. The first member counts as the group's creator until the real creator joins.
    fn join_from_file(
        &mut self,
        group: ConversationId,
        joining: &[UserId],
        maker: SourceKey,
        effects: &mut Vec<Effect>,
    ) {
        let wanted = self.user_from_file(maker);
        for &user in joining {
            let conversation = self.conversations.get_mut(&group).filter(|group| !group.is_member(user));
            let Some(Kind::Group { maker, .. }) = conversation.map(|group| &mut group.kind) else { continue };
            if wanted == Some(user) {
                *maker = user;
            }
            self.join(group, user);
            effects.push(Effect::Group { group, change: GroupChange::Joined(user) });
        }
    }

    /// Appends messages. Members who had read all earlier messages have their read marks advanced as far as
    /// the file says.
    fn append_from_file(
        &mut self,
        id: ConversationId,
        header: &Header,
        texts: Vec<Text>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(conversation) = self.conversations.get(&id) else { return };
        let before = conversation.last;
        let marks = header.members.iter().filter_map(|(key, read)| {
            let member =
                conversation.member(self.user_from_file(*key)?).filter(|member| member.mark == before)?;
            Some((
                member.user,
                Sequence(before.0 + texts.partition_point(|text| text.number <= *read) as u64),
            ))
        });
        let marks: Vec<(UserId, Sequence)> = marks.collect();
        for Text { number, author, author_name, time_ms, timestamp, payload } in texts {
            let sender = author.and_then(|key| self.user_from_file(key));
            let name = sender.map_or_else(|| author_name.into(), |user| self.users[&user].name.clone());
            // Clients deduplicate a message from another cluster by its place in that cluster. The file does
            // not give that place, so invent a unique one.
            let there =
                (sender.is_none() && matches!(header.form, Form::Foreign { .. })).then_some(RemotePlace {
                    cluster: Some(ClusterIdentity(header.key.0)),
                    place: Place { conversation: id, sequence: Sequence(number) },
                });
            let written = NewMessage { at_ms: time_ms, timestamp, payload, there };
            let message = self.append(id, sender.unwrap_or(UserId(0)), name, written);
            effects.push(Effect::Posted { conversation: id, message });
        }
        for (user, sequence) in marks {
            let Some(member) = self.conversations.get_mut(&id).and_then(|it| it.member_mut(user)) else {
                continue;
            };
            member.mark = sequence;
            self.dirty.mark(id, user, Some(member));
            if sequence > before {
                effects.push(Effect::Read { user, upto: Place { conversation: id, sequence } });
            }
        }
    }

    /// The conversation's import progress. Fails if it was imported with different members.
    fn cursor(&self, header: &Header) -> Result<Option<Cursor>, Refused> {
        match self.from_files.get(&header.key) {
            None => Ok(None),
            Some(FromFile::Conversation(cursor)) if cursor.membership == header.membership => {
                Ok(Some(*cursor))
            }
            Some(_) => Err(Refused::Forbidden),
        }
    }

    /// The local account of a user in the file, unless it was deleted.
    fn user_from_file(&self, key: SourceKey) -> Option<UserId> {
        match self.from_files.get(&key)? {
            FromFile::User(user) => self.users.contains_key(user).then_some(*user),
            FromFile::Conversation(_) => None,
        }
    }

    fn note_from_file(&mut self, key: SourceKey, what: FromFile) {
        self.from_files.insert(key, what);
        self.dirty.from_files.insert(key);
    }
}

/// The messages for a closed copy. Only those written by the copy's one member keep their link to an account.
fn texts_of_copy(copy: &Header, texts: &[Text]) -> Vec<Text> {
    let is_member = |author: &SourceKey| copy.members.iter().any(|(member, _)| member == author);
    texts.iter().map(|text| Text { author: text.author.filter(is_member), ..text.clone() }).collect()
}
