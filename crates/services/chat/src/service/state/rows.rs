//! Encodes the state as rows (the key-value pairs of an incremental snapshot), and restores it from them.
//!
//! Each key is a prefix followed by ids. Each item below lists a key's prefix and ids and, after the colon,
//! the value:
//! - `A` and 1: the registration mode that an admin has set.
//! - `A` and 2, hash of an invitation code: its remaining uses and its expiry.
//! - `A` and 3, user (as a varint): the user's ban, block list and invitations.
//! - `A` and 4, user (as a varint): the tokens that the user has revoked by logging out.
//! - `F`, source key: the user or conversation created by a file import, and its import progress.
//! - `K`, idempotency key: the number of the record, and the sender, place and time of its message.
//! - `Sc`, conversation: in shards other than the first, the version of that shard's copy of the
//!   conversation.
//! - `Sn`: in the first shard, the number of shards and the version of the directory (the first shard's list
//!   of users and conversations).
//! - `Sr`, conversation: in the first shard, the shard and members of a conversation stored in another shard.
//! - `c`, conversation: its kind, the number and time of its last message, and the stamp of its open page.
//! - `h`, user: a guest's home cluster (tag and identity) and their user id there.
//! - `i`, user, client instance: the next message number, the time of last use, the rejected messages, and
//!   the number up to which results are forgotten.
//! - `k`: the cluster key.
//! - `l`: the limits.
//! - `m`, conversation, first message: a page (a run of consecutive messages).
//! - `n`: the row format, and the total counts of records, users, conversations and opened pages.
//! - `r`, conversation, user: a member's read mark, and the last message before they joined.
//! - `u`, user: the name, email address and password hash.
//! - `x`, user, source conversation, cluster tag, cluster identity: the last imported message, the read
//!   progress, and the places of unread messages.
//!
//! Numbers in keys are eight bytes, big-endian. Restoring relies on the key order: pages come after their
//! conversations, and users after the members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::budget::TURN_COST;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::sorted::SortedSet;
use ovid_agent::{Row, WireError};

use super::changes::DirtyUsers;
use super::conversation::{Conversation, Member};
use super::imports::{ImportKey, Source};
use super::page::{OpenPage, PageStart, page_time};
use super::{ConversationId, IdCounters, Kind, NameOwner, Sequence, State, User, UserId};
use crate::service::is_log_metadata;

/// The keys that have changed since the last snapshot. Their values are looked up when the rows are taken.
#[derive(Clone, Debug, Default)]
pub(super) struct Dirty {
    pub(super) key: bool,
    pub(super) limits: bool,
    /// The number of applied records at the last snapshot.
    records: u64,
    pub(super) users: DirtyUsers,
    pub(super) homes: BTreeSet<UserId>,
    pub(super) imports: SortedSet<ImportKey>,
    pub(super) from_files: SortedSet<super::SourceKey>,
    conversations: Vec<ConversationId>,
    marks: Vec<(ConversationId, UserId)>,
    /// The conversations and members changed since the archive last took the changes. `None` while tracking
    /// is off.
    pub(super) watched: Option<BTreeMap<ConversationId, BTreeSet<UserId>>>,
}

impl Dirty {
    /// Records a change to a conversation or one of its members, if change tracking is on.
    pub(super) fn notify_archive(&mut self, id: ConversationId, member: Option<UserId>) {
        if let Some(watched) = &mut self.watched {
            watched.entry(id).or_default().extend(member);
        }
    }

    /// Marks a conversation dirty. `conversation` is `None` if it was removed.
    pub(super) fn conversation(&mut self, id: ConversationId, conversation: Option<&mut Conversation>) {
        self.notify_archive(id, None);
        if !conversation.is_some_and(|conversation| std::mem::replace(&mut conversation.dirty, true)) {
            self.conversations.push(id);
        }
    }

    /// Marks a member's row dirty. `member` is `None` if the user has left.
    pub(super) fn mark(&mut self, id: ConversationId, user: UserId, member: Option<&mut Member>) {
        self.notify_archive(id, Some(user));
        if !member.is_some_and(|member| std::mem::replace(&mut member.dirty, true)) {
            self.marks.push((id, user));
        }
    }
}

impl State {
    /// Takes the rows that have changed since the last call, sorted by key and without duplicates.
    pub fn take_rows(&mut self) -> Vec<Row> {
        let mut rows = Vec::new();
        let mut put = |key: Vec<u8>, value: Option<Vec<u8>>| {
            rows.push(Row { key: key.into(), value: value.map(Bytes::from) });
        };
        if self.dirty.records != self.numbers.records {
            self.dirty.records = self.numbers.records;
            put(vec![b'n'], Some(self.numbers_row()));
        }
        if std::mem::take(&mut self.dirty.key) {
            put(vec![b'k'], self.key.as_ref().map(Encoded::encoded));
        }
        if std::mem::take(&mut self.dirty.limits) {
            put(vec![b'l'], Some(self.limits.encoded()));
        }
        for id in std::mem::take(&mut self.dirty.users.rows) {
            put(key(b'u', &[id.0]), self.users.get(&id).map(user_row));
        }
        for id in std::mem::take(&mut self.dirty.homes) {
            put(key(b'h', &[id.0]), self.homes.get(&id).map(Encoded::encoded));
        }
        for import in std::mem::take(&mut self.dirty.imports) {
            put(import_key(&import), self.imports.get(&import).map(Encoded::encoded));
        }
        for source in std::mem::take(&mut self.dirty.from_files) {
            put((b'F', source).encoded(), self.from_files.get(&source).map(Encoded::encoded));
        }
        self.clients.take_dirty(|(user, instance), client| {
            let mut row_key = key(b'i', &[user.0]);
            row_key.extend_from_slice(&instance.0);
            put(row_key, client.map(Encoded::encoded));
        });
        self.access.take_rows(&mut put);
        self.keys.take_rows(&mut put);
        self.sharding.take_rows(&mut put);
        self.take_marks(usize::MAX, &mut put);
        self.take_conversations(&mut put);
        for ((id, first), bytes) in self.pages.take_closed() {
            rows.push(Row { key: page_key(id, first).into(), value: Some(bytes) });
        }
        for (id, first) in self.pages.take_removed() {
            rows.push(Row { key: page_key(id, first).into(), value: None });
        }
        rows.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        rows
    }

    /// Adds a part of [`Self::take_rows`] to `rows`, and returns whether it was the last. Only members can be
    /// many. Pages must be in the last part, because they are unreadable from then until they are written.
    pub(in crate::service) fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        if self.dirty.marks.len() <= TURN_COST {
            rows.append(&mut self.take_rows());
            return true;
        }
        self.take_marks(TURN_COST, &mut |key, value| {
            rows.push(Row { key: key.into(), value: value.map(Bytes::from) });
        });
        false
    }

    /// Replaces the whole state with a snapshot from this server or another. The rows arrive in parts, sorted
    /// by key. An error means that the rows are damaged or have an unknown format, and the state must not be
    /// used.
    pub(crate) fn restore(&mut self, rows: &[Row], first: bool, last: bool) -> Result<(), WireError> {
        if first {
            *self = Self::new();
        }
        for row in rows.iter().filter(|row| !is_log_metadata(&row.key)) {
            if let Some(value) = &row.value {
                self.restore_row(&row.key, value)
                    .map_err(|WireError(why)| WireError(format!("row {:02x?}: {why}", &row.key[..])))?;
            }
        }
        if last { self.restored() } else { Ok(()) }
    }

    /// Serialises the state as a sequence of row keys and values. In a sharded chat, a front (a client-facing
    /// agent) builds its view from these summaries. The messages, their idempotency keys and the
    /// progress of imports from other clusters are omitted.
    pub(in crate::service) fn summary(&self) -> Bytes {
        let mut bytes = Vec::new();
        let mut put = |key: Vec<u8>, value: Vec<u8>| put_row(&key, &value, &mut bytes);
        put(vec![b'n'], self.numbers_row());
        put(vec![b'l'], self.limits.encoded());
        self.access.all_rows(&mut put);
        self.sharding.all_rows(&mut put);
        self.summarise_conversations(&mut bytes);
        let mut put = |key: Vec<u8>, value: Vec<u8>| put_row(&key, &value, &mut bytes);
        for ((user, instance), client) in self.clients.all() {
            put([&key(b'i', &[user.0])[..], &instance.0].concat(), client.encoded());
        }
        for (source, imported) in &self.from_files {
            put((b'F', *source).encoded(), imported.encoded());
        }
        for (id, home) in &self.homes {
            put(key(b'h', &[id.0]), home.encoded());
        }
        for (id, user) in &self.users {
            put(key(b'u', &[id.0]), user_row(user));
        }
        if let Some(cluster_key) = &self.key {
            put(vec![b'k'], cluster_key.encoded());
        }
        bytes.into()
    }

    /// Members are most of a summary's rows, so they reuse two buffers.
    fn summarise_conversations(&self, bytes: &mut Vec<u8>) {
        for (id, conversation) in &self.conversations {
            let mut value =
                (conversation.last, conversation.time_ms, 0_u64, conversation.kind.clone()).encoded();
            put_row(&key(b'c', &[id.0]), &value, bytes);
            if let Some(page) = conversation.pages.front() {
                put_row(&page_key(*id, page.first), &page.time_ms.encoded(), bytes);
            }
            let mut row_key = key(b'r', &[id.0, 0]);
            for member in &conversation.members {
                *row_key.last_chunk_mut().expect("it ends with a user") = member.user.0.to_be_bytes();
                value.clear();
                (member.mark, member.since).put(&mut value);
                put_row(&row_key, &value, bytes);
            }
        }
    }

    /// Restores the whole rows in the next bytes of a summary, and returns the start of the row after them.
    pub(in crate::service) fn restore_summary(
        &mut self,
        mut bytes: Bytes,
        is_last: bool,
    ) -> Result<Bytes, WireError> {
        while !bytes.is_empty() {
            let mut reader = Reader::new(&bytes);
            match reader.read() {
                Ok((key, value)) => self.restore_row(&key, &value)?,
                Err(error) if is_last => return Err(error),
                Err(_) => break,
            }
            bytes = reader.rest();
        }
        if is_last {
            self.restored()?;
        }
        Ok(bytes)
    }

    fn take_marks(&mut self, count_max: usize, put: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>)) {
        let marks = &mut self.dirty.marks;
        marks.sort_unstable();
        marks.dedup();
        for (id, user) in marks.split_off(marks.len().saturating_sub(count_max)) {
            let conversation = self.conversations.get_mut(&id);
            let member = conversation.and_then(|conversation| conversation.member_mut(user));
            let value = member.map(|member| {
                member.dirty = false;
                (member.mark, member.since).encoded()
            });
            put(key(b'r', &[id.0, user.0]), value);
        }
    }

    fn take_conversations(&mut self, put: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>)) {
        let mut conversations = std::mem::take(&mut self.dirty.conversations);
        conversations.sort_unstable();
        conversations.dedup();
        for id in conversations {
            let row_key = key(b'c', &[id.0]);
            let Some(conversation) = self.conversations.get_mut(&id) else {
                put(row_key, None);
                continue;
            };
            conversation.dirty = false;
            put(row_key, Some(conversation_row(conversation)));
            if let Some(page) = conversation.open.as_mut().filter(|page| page.dirty)
                && let Some(start) = conversation.pages.back()
            {
                page.dirty = false;
                put(page_key(id, start.first), Some(page.bytes.clone()));
            }
        }
    }

    fn numbers_row(&self) -> Vec<u8> {
        (FORMAT, self.numbers, self.pages.opened).encoded()
    }

    fn restore_row(&mut self, key: &Bytes, value: &Bytes) -> Result<(), WireError> {
        let (mut key, mut value) = (Reader::copying(key), Reader::new(value));
        match key.byte()? {
            super::access::ROW => self.access.restore_row(&mut key, &mut value)?,
            b'F' => _ = self.from_files.insert(key.read()?, value.read()?),
            super::keys::ROW => self.keys.insert(key.read()?, value.read()?),
            super::sharding::ROW => self.sharding.restore_row(&mut key, &mut value)?,
            b'c' => {
                let (id, conversation) = (ConversationId(key.word()?), read_conversation(&mut value)?);
                self.index_conversation(id, &conversation.kind);
                self.conversations.insert(id, conversation);
            }
            b'h' => {
                self.homes.insert(UserId(key.word()?), value.read()?);
            }
            b'i' => {
                self.clients.restore((UserId(key.word()?), key.read()?), value.read()?);
            }
            b'k' => self.key = Some(value.read()?),
            b'l' => self.limits = value.read()?,
            b'm' => {
                let (id, first) = (ConversationId(key.word()?), Sequence(key.word()?));
                let bytes = value.rest();
                key.end()?;
                return self.restore_page(id, first, &bytes);
            }
            b'n' => self.restore_numbers(&mut value)?,
            b'r' => {
                let (id, user) = (ConversationId(key.word()?), UserId(key.word()?));
                let (mark, since) = value.read()?;
                if let Some(conversation) = self.conversations.get_mut(&id) {
                    // Rows are in the order of their keys, so members stay sorted.
                    conversation.members.push(Member { user, mark, since, dirty: false });
                    // Shards other than the first hold copies of conversations, but no users.
                    if self.sharding.copies.is_empty() {
                        self.memberships.entry(user).or_default().insert(id);
                    }
                }
            }
            b'u' => {
                let (id, (name, email, hash)) = (UserId(key.word()?), value.read()?);
                self.names.insert(Arc::clone(&name), NameOwner::User(id));
                let conversations = self.memberships.remove(&id).unwrap_or_default();
                self.users.insert(id, User { name, email, hash, conversations });
            }
            b'x' => {
                let (user, there) = (UserId(key.word()?), ConversationId(key.word()?));
                let tag = key.read()?;
                let identity = if key.is_empty() { None } else { Some(key.read()?) };
                self.imports.restore((user, Source { tag, identity }, there), value.read()?);
            }
            other => return Err(WireError::new(format!("there are no rows with tag {other}"))),
        }
        key.end()?;
        value.end()
    }

    fn restore_numbers(&mut self, value: &mut Reader<'_>) -> Result<(), WireError> {
        let format = value.number()?;
        if format != FORMAT {
            return Err(WireError::new(format!("rows of format {format}; only {FORMAT} is supported")));
        }
        (self.numbers, self.pages.opened) = value.read()?;
        self.dirty.records = self.numbers.records;
        Ok(())
    }

    fn restore_page(&mut self, id: ConversationId, first: Sequence, bytes: &Bytes) -> Result<(), WireError> {
        let Some(conversation) = self.conversations.get_mut(&id) else {
            self.pages.remove_page_later(id, first);
            return Ok(());
        };
        self.pages.kept += 1;
        conversation.pages.push_back(PageStart { first, time_ms: page_time(bytes)? });
        // Only the last page can be open, but it is not known yet which page is last. Keep each page's bytes
        // until a later page replaces them.
        if let Some(page) = &mut conversation.open {
            page.bytes.clear();
            page.bytes.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Reopens the last pages once all rows have been restored.
    fn restored(&mut self) -> Result<(), WireError> {
        if !self.memberships.is_empty() {
            return Err(WireError::new("a conversation has a member who is not a registered user"));
        }
        for (id, conversation) in &mut self.conversations {
            if let Some(page) = &mut conversation.open {
                let first = conversation.pages.back().map_or(1, |page| page.first.0);
                let messages = (conversation.last.0 + 1).checked_sub(first);
                let messages =
                    messages.ok_or_else(|| WireError::new("a page that begins after the last message"))?;
                page.messages = usize::try_from(messages).unwrap_or(usize::MAX);
                self.pages.reopen(*id, page);
            }
        }
        Ok(())
    }
}

fn user_row(user: &User) -> Vec<u8> {
    let mut row = user.name.encoded();
    user.email.put(&mut row);
    user.hash.put(&mut row);
    row
}

/// Encodes a row of a summary like a pair of `Bytes`.
fn put_row(key: &[u8], value: &[u8], bytes: &mut Vec<u8>) {
    for part in [key, value] {
        part.len().put(bytes);
        bytes.extend_from_slice(part);
    }
}

fn conversation_row(conversation: &Conversation) -> Vec<u8> {
    let stamp = conversation.open.as_ref().map_or(0, |page| page.stamp);
    let mut row = (conversation.last, conversation.time_ms, stamp).encoded();
    conversation.kind.put(&mut row);
    row
}

fn read_conversation(value: &mut Reader<'_>) -> Result<Conversation, WireError> {
    let (last, time_ms, stamp, kind) = value.read()?;
    let open = (stamp > 0).then(|| OpenPage { stamp, messages: 0, bytes: Vec::new(), dirty: false });
    Ok(Conversation { last, time_ms, open, ..Conversation::new(kind) })
}

encoded! { struct IdCounters { records, users, conversations } }

encoded! {
    enum Kind {
        1 => Direct(one, other),
        2 => Former { user, name },
        3 => Group { maker, name },
        4 => Foreign { user, cluster, name, is_group },
    }
}

fn key(tag: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + numbers.len() * 8);
    key.push(tag);
    for number in numbers {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

/// The key of a page.
pub(super) fn page_key(id: ConversationId, first: Sequence) -> Vec<u8> {
    key(b'm', &[id.0, first.0])
}

/// The first sequence number of a page, parsed from its key.
pub(super) fn page_first(key: &Bytes) -> Option<Sequence> {
    let first = key.strip_prefix(b"m")?.last_chunk()?;
    Some(Sequence(u64::from_be_bytes(*first)))
}

fn import_key((user, source, there): &ImportKey) -> Vec<u8> {
    let mut key = key(b'x', &[user.0, there.0]);
    source.tag.put(&mut key);
    key.extend(source.identity.iter().flat_map(|identity| identity.0));
    key
}

/// The format version of all rows.
const FORMAT: u64 = 3;
