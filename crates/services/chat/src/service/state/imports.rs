//! Imports messages from other clusters. Each message is imported once, and local read marks are mapped back
//! to places in the source cluster.
//!
//! A message's *place* is its conversation and its sequence number in that conversation. A *read mark* is the
//! last message that a user has read in a conversation.

use std::sync::Arc;

use ovid_agent::codec::encoded;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::conversation::Conversation;
use super::posts::NewMessage;
use super::{
    ConversationId, Effect, ForeignName, Kind, NAME_BYTES_MAX, Place, Refused, RemotePlace, Sequence, State,
    TIMESTAMP_BYTES_MAX, UserId,
};
use crate::service::{ClusterIdentity, Imported, Origin};

/// The local user, the source cluster, and the conversation in that cluster.
pub(super) type ImportKey = (UserId, Source, ConversationId);

/// A source cluster. A re-created cluster with the same tag is a different source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) tag: Arc<str>,
    pub(super) identity: Option<ClusterIdentity>,
}

/// How far a conversation of another cluster has been imported and read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last imported message, or 0 if there is none.
    pub upto: Sequence,
    /// The user has read, or need not read, all messages up to this one. The value may lag slightly behind
    /// what the user has really read, but equals `upto` once everything is read.
    pub read: Sequence,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Imports {
    all: SortedMap<ImportKey, Import>,
    /// The local conversations with unread imported messages, each with its source cluster and conversation.
    waiting: SortedSet<(ConversationId, Source, ConversationId)>,
}

/// One user's import progress for one conversation of another cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Import {
    progress: Progress,
    /// The places of the first few unread messages and of the last unread message, in ascending order.
    unread: Vec<ImportedPlace>,
}

/// An imported message's local place, and its sequence number in the source cluster.
#[derive(Clone, Copy, Debug)]
struct ImportedPlace {
    here: Place,
    there: Sequence,
}

encoded! { struct Import { progress, unread } }
encoded! { struct Progress { upto, read } }
encoded! { struct ImportedPlace { here, there } }

impl Source {
    pub(super) fn of(origin: &Origin) -> Self {
        Self { tag: Arc::from(origin.tag.as_str()), identity: origin.identity }
    }

    fn origin(&self) -> Origin {
        Origin { tag: self.tag.to_string(), identity: self.identity }
    }
}

impl Imports {
    pub(super) fn get(&self, key: &ImportKey) -> Option<&Import> {
        self.all.get(key)
    }

    /// The imports for `user`.
    pub(super) fn of(&self, user: UserId) -> impl Iterator<Item = (&ImportKey, &Import)> {
        let source = Source { tag: Arc::from(""), identity: None };
        let first = (user, source, ConversationId(0));
        self.all.range(first..).take_while(move |((owner, ..), _)| *owner == user)
    }

    /// Adds an import that was restored from its row.
    pub(super) fn restore(&mut self, key: ImportKey, import: Import) {
        for place in &import.unread {
            self.waiting.insert((place.here.conversation, key.1.clone(), key.2));
        }
        self.all.insert(key, import);
    }

    /// Removes the imports of a removed user, and returns their keys.
    pub(super) fn forget(&mut self, user: UserId) -> Vec<ImportKey> {
        let keys: Vec<ImportKey> = self.of(user).map(|(key, _)| key.clone()).collect();
        for key in &keys {
            for place in self.all.remove(key).into_iter().flat_map(|import| import.unread) {
                self.waiting.remove(&(place.here.conversation, key.1.clone(), key.2));
            }
        }
        keys
    }

    /// Notes that the message with the sequence number `there` in the source cluster was imported at the
    /// place `here`, or skipped if `here` is `None`.
    fn note_import(&mut self, key: &ImportKey, there: Sequence, here: Option<Place>) {
        let import = self.all.entry(key.clone()).or_default();
        import.progress.upto = there;
        let Some(here) = here else {
            if import.unread.is_empty() {
                import.progress.read = there;
            }
            return;
        };
        if import.unread.len() >= IMPORTED_PLACES_MAX
            && let Some(last) = import.unread.pop()
            && import.unread.iter().all(|other| other.here.conversation != last.here.conversation)
        {
            self.waiting.remove(&(last.here.conversation, key.1.clone(), key.2));
        }
        import.unread.push(ImportedPlace { here, there });
        self.waiting.insert((here.conversation, key.1.clone(), key.2));
    }

    /// Records that the user has read a local conversation up to `upto`. Returns the imports whose read
    /// progress advanced, with the new values.
    fn read(&mut self, user: UserId, upto: Place) -> Vec<(ImportKey, Sequence)> {
        let source = Source { tag: Arc::from(""), identity: None };
        let first = (upto.conversation, source, ConversationId(0));
        let here = self.waiting.range(first..).take_while(|(here, ..)| *here == upto.conversation);
        let here: Vec<ImportKey> = here.map(|(_, source, there)| (user, source.clone(), *there)).collect();
        let mut moved = Vec::new();
        for key in here {
            let Some(import) = self.all.get_mut(&key) else { continue };
            let is_read = |place: &&ImportedPlace| {
                place.here.conversation == upto.conversation && place.here.sequence <= upto.sequence
            };
            let before = import.progress.read;
            let read = import.unread.iter().take_while(is_read).count();
            if let Some(last) = import.unread.drain(..read).next_back() {
                import.progress.read = last.there;
            }
            if import.unread.is_empty() {
                import.progress.read = import.progress.upto;
            }
            if import.unread.iter().all(|place| place.here.conversation != upto.conversation) {
                self.waiting.remove(&(upto.conversation, key.1.clone(), key.2));
            }
            if import.progress.read > before {
                moved.push((key, import.progress.read));
            }
        }
        moved
    }
}

impl Import {
    pub(super) fn progress(&self) -> Progress {
        self.progress
    }
}

impl State {
    /// Returns a function that gives the user's import progress for a conversation of the cluster `from`.
    pub(crate) fn imported(&self, user: UserId, from: &Origin) -> impl Fn(ConversationId) -> Progress {
        let source = Source::of(from);
        move |there| {
            let import = self.imports.get(&(user, source.clone(), there));
            import.map_or_default(Import::progress)
        }
    }

    /// The conversations of another cluster with imported messages that `user` has not read yet.
    pub(crate) fn unread_imports(
        &self,
        user: UserId,
        from: &Origin,
    ) -> impl Iterator<Item = (ConversationId, Progress)> {
        let source = Source::of(from);
        let waits = move |(key, import): (&ImportKey, &Import)| {
            (key.1 == source && !import.unread.is_empty()).then_some((key.2, import.progress))
        };
        self.imports.of(user).filter_map(waits)
    }

    pub(super) fn import(
        &mut self,
        at_ms: u64,
        from: &Origin,
        user: UserId,
        messages: Vec<Imported>,
    ) -> Result<Vec<Effect>, Refused> {
        if !self.users.contains_key(&user) {
            return Err(Refused::NoUser);
        }
        if from.tag.is_empty() || from.tag.len() > NAME_BYTES_MAX {
            return Err(Refused::BadName);
        }
        let source = Source::of(from);
        self.check_import(&source, user, &messages)?;
        let mut effects = Vec::with_capacity(messages.len() + 1);
        // The source conversations, in order of first appearance.
        let mut conversations: Vec<ConversationId> = Vec::new();
        for message in messages {
            let there = message.place.conversation;
            if !conversations.contains(&there) {
                conversations.push(there);
            }
            effects.extend(self.import_one(at_ms, &source, user, message));
        }
        let imported = self.imported(user, from);
        effects.extend(conversations.into_iter().map(|conversation| {
            let progress = imported(conversation);
            Effect::Imported { conversation, progress }
        }));
        Ok(effects)
    }

    /// Records that a user has read imported messages, and returns the effects that notify the source
    /// clusters.
    pub(super) fn read_imports(&mut self, user: UserId, upto: Place) -> impl Iterator<Item = Effect> {
        let moved = self.imports.read(user, upto);
        self.dirty.imports.extend(moved.iter().map(|(key, _)| key.clone()));
        moved.into_iter().map(|((user, source, conversation), sequence)| {
            let (from, upto) = (source.origin(), Place { conversation, sequence });
            Effect::ImportsRead { user, from, upto }
        })
    }

    /// Checks whether a batch can be imported. A batch is imported completely or not at all. If the user is
    /// below the limit on unread messages, the whole batch is accepted even if it exceeds that limit, unless
    /// it would evict unread messages from the history.
    fn check_import(&self, source: &Source, user: UserId, messages: &[Imported]) -> Result<(), Refused> {
        let (mut begun, mut counted, mut coming) = (SortedSet::new(), SortedSet::new(), SortedMap::new());
        for message in messages {
            let key = (user, source.clone(), message.place.conversation);
            let before = self.imports.get(&key).map(|import| import.progress.upto);
            if before >= Some(message.place.sequence) {
                continue;
            }
            if before.is_none() {
                counted.insert(message.place.conversation);
            }
            let Some(foreign) = foreign_name(&source.tag, user, message) else { continue };
            let Some((id, found)) =
                self.foreign.get(&foreign).and_then(|id| self.conversations.get_key_value(id))
            else {
                begun.insert(foreign);
                continue;
            };
            let count: &mut u64 = coming.entry(*id).or_default();
            *count += 1;
            if self.is_full(found, user, *count) {
                return Err(Refused::InboxFull);
            }
        }
        let conversations_max = self.limits.conversations_max;
        let conversations = self.users.get(&user).map_or(0, |user| user.conversations.len());
        let too_many = |before: usize, more: usize| more > 0 && before + more > conversations_max;
        if too_many(conversations, begun.len())
            || (!counted.is_empty() && too_many(self.imports.of(user).count(), counted.len()))
        {
            return Err(Refused::TooMany);
        }
        Ok(())
    }

    fn import_one(&mut self, at_ms: u64, source: &Source, user: UserId, message: Imported) -> Option<Effect> {
        let there = message.place;
        let key = (user, source.clone(), there.conversation);
        if self.imports.get(&key).is_some_and(|import| import.progress.upto >= there.sequence) {
            return None;
        }
        self.dirty.imports.insert(key.clone());
        let is_blocked = message.group.is_none() && self.has_blocked(user, &message.sender);
        let Some(foreign) = foreign_name(&source.tag, user, &message).filter(|_| !is_blocked) else {
            self.imports.note_import(&key, there.sequence, None);
            return None;
        };
        let conversation = self.foreign.get(&foreign).copied().unwrap_or_else(|| {
            let ForeignName { user, cluster, name, is_group } = foreign;
            self.begin_conversation(Kind::Foreign { user, cluster, name, is_group }, &[user])
        });
        let at_ms = message.time_ms.min(at_ms);
        let there = RemotePlace { cluster: source.identity, place: there };
        let Imported { sender, timestamp, payload, .. } = message;
        let written = NewMessage { at_ms, timestamp, payload, there: Some(there) };
        let message = self.append(conversation, UserId(0), Arc::from(sender), written);
        let here = Place { conversation, sequence: message.sequence };
        self.imports.note_import(&key, there.place.sequence, Some(here));
        Some(Effect::Posted { conversation, message })
    }

    /// Whether `user` has too many unread messages to take `more` new ones, or the new ones would evict
    /// unread messages from the history.
    pub(super) fn is_full(&self, conversation: &Conversation, user: UserId, more: u64) -> bool {
        let unread = conversation.member(user).map_or(0, |member| conversation.last.0 - member.mark.0);
        unread > 0 && (unread >= self.limits.unread_max || unread + more > self.limits.history_max)
    }
}

/// The key of the local conversation for an imported message. Returns `None` if a name or the timestamp is
/// invalid, in which case the message is skipped.
fn foreign_name(cluster: &Arc<str>, user: UserId, message: &Imported) -> Option<ForeignName> {
    let name = message.group.as_deref().unwrap_or(&message.sender);
    let fits = |name: &str| {
        (1..=FOREIGN_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
    };
    if !fits(name) || !fits(&message.sender) || message.timestamp.len() > TIMESTAMP_BYTES_MAX {
        return None;
    }
    let (cluster, name) = (Arc::clone(cluster), Arc::from(name));
    Some(ForeignName { user, cluster, name, is_group: message.group.is_some() })
}

/// The longest remote user or group name. Other clusters may have different naming rules; messages with
/// longer names are skipped.
const FOREIGN_NAME_BYTES_MAX: usize = 256;
/// The maximum number of unread messages per `Import` whose source place is tracked. An untracked message is
/// reported as read only together with the next tracked one.
pub(super) const IMPORTED_PLACES_MAX: usize = 16;
