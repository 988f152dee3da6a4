//! One search in the messages of a user.
//!
//! A search reads ranges of messages backwards, always the one that may have the newest message. At first each
//! conversation is one range. The index of the archive replaces the part that it knows by its hits. So every result is
//! read from the state, with the user's rights, and what the archive lacks is found as well.

use std::collections::BTreeMap;

use super::archive::index::{Candidates, searched_text};
use super::{ConversationId, Messages, Place, ReadRequest, Sequence, State, Stored, UserId};

#[derive(Debug)]
pub(super) struct Search {
    pub user: UserId,
    /// In lower case. A message has to have all of them, in its text or in the name of its sender.
    pub words: Vec<String>,
    limit: usize,
    /// The first message of each unread range, by the latest time and the place of its last one.
    ranges: BTreeMap<(u64, Place), Sequence>,
    found: BTreeMap<(u64, Place), Stored>,
    found_bytes: usize,
    /// The newest match that was left out. Older ones are of no use.
    dropped: Option<(u64, Place)>,
    messages_read: usize,
    index_has_more: bool,
}

impl Search {
    pub(super) fn new(
        state: &State,
        user: UserId,
        text: &str,
        only: Option<ConversationId>,
        limit: Option<u32>,
    ) -> Result<Self, &'static str> {
        if text.len() > TEXT_BYTES_MAX || !(1..=WORDS_MAX).contains(&text.split_whitespace().count()) {
            return Err("a search has 1 to 10 words, and at most 1024 bytes");
        }
        let ranges =
            state.conversations_of(user).filter(|id| only.is_none_or(|only| only == *id)).filter_map(|id| {
                let conversation = state.conversation(id)?;
                let first = conversation.first().max(Sequence(conversation.since(user)?.0 + 1));
                let last = Place { conversation: id, sequence: conversation.last() };
                (first <= last.sequence).then_some(((conversation.time_ms(), last), first))
            });
        Ok(Self {
            user,
            words: text.to_lowercase().split_whitespace().map(str::to_owned).collect(),
            limit: limit.unwrap_or(FOUND_DEFAULT).clamp(1, FOUND_MAX) as usize,
            ranges: ranges.collect(),
            found: BTreeMap::new(),
            found_bytes: 0,
            dropped: None,
            messages_read: 0,
            index_has_more: false,
        })
    }

    /// The first message of each range.
    pub(super) fn firsts(&self) -> impl Iterator<Item = Place> {
        self.ranges.iter().map(|((_, last), first)| Place { sequence: *first, ..*last })
    }

    /// Takes the answer of the index, before anything is read.
    pub(super) fn narrow(&mut self, candidates: &Candidates) {
        self.ranges.retain(|(_, last), first| {
            let indexed = candidates.indexed.get(&last.conversation).copied().unwrap_or_default();
            *first = Sequence(indexed.0.saturating_add(1)).max(*first);
            *first <= last.sequence
        });
        self.ranges
            .extend(candidates.hits.iter().map(|&(place, time_ms)| ((time_ms, place), place.sequence)));
        self.index_has_more = candidates.has_more();
    }

    /// What to read next; `None` at the end. It stays the same until [`Self::on_read`].
    pub(super) fn next_read(&self) -> Option<ReadRequest> {
        let (newest, first) = self.ranges.last_key_value()?;
        (self.messages_read < READ_MAX && Some(*newest) > self.dropped).then(|| ReadRequest {
            from: *first,
            upto: newest.1.sequence,
            backwards: true,
            messages_max: PART_MESSAGES,
            bytes_max: PART_BYTES,
            ..ReadRequest::all(self.user, newest.1.conversation)
        })
    }

    pub(super) fn on_read(&mut self, read: Messages) {
        let Some(((time_ms, last), first)) = self.ranges.pop_last() else { return };
        if let Some(sequence) = read.next {
            let time_ms = read.messages.first().map_or(time_ms, |message| message.time_ms);
            self.ranges.insert((time_ms, Place { sequence, ..last }), first);
        }
        self.messages_read += read.messages.len();
        for message in read.messages {
            let key = (message.time_ms, Place { sequence: message.sequence, ..last });
            let text = searched_text(&message);
            if Some(key) > self.dropped && self.words.iter().all(|word| text.contains(word.as_str())) {
                self.found_bytes += message.payload.len();
                self.found.insert(key, message);
            }
        }
        while (self.found.len() > self.limit || self.found_bytes > FOUND_BYTES_MAX)
            && let Some((key, message)) = self.found.pop_first()
        {
            self.found_bytes -= message.payload.len();
            self.dropped = Some(key);
        }
    }

    /// The matches that the user may still read, the newest one first.
    pub(super) fn results(&self, state: &State) -> impl Iterator<Item = (ConversationId, &Stored)> {
        self.found.iter().rev().filter_map(move |((_, place), message)| {
            let since = state.conversation(place.conversation)?.since(self.user)?;
            (since < place.sequence).then_some((place.conversation, message))
        })
    }

    /// Whether there are no other matches than the results.
    pub(super) fn is_complete(&self) -> bool {
        self.ranges.is_empty() && self.dropped.is_none() && !self.index_has_more
    }
}

const WORDS_MAX: usize = 10;
const TEXT_BYTES_MAX: usize = 1024;
const FOUND_DEFAULT: u32 = 50;
const FOUND_MAX: u32 = 100;
/// More than the longest message.
const FOUND_BYTES_MAX: usize = 768 * 1024;
/// How many messages one search reads.
const READ_MAX: usize = 20_000;
const PART_MESSAGES: usize = 100;
const PART_BYTES: usize = 64 * 1024;
