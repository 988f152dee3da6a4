//! A search over one user's messages.
//!
//! A search reads ranges of messages backwards, always choosing the range that may hold the newest message.
//! Initially each conversation is one range. If the chat has an archive, its full-text index is queried, and
//! the indexed part of each range is replaced by one single-message range per hit. The index thus only
//! narrows the ranges. Every result is still read from the chat's state with the user's permissions, and
//! messages that are not archived yet are found too.
//!
//! **Order.** Matches are ordered by time and then by place. A message whose time came from a wrong clock
//! counts as no newer than the later messages of its conversation, so the order within a conversation is
//! that of the sequence numbers. A search that stops early returns a [`Cursor`], and has then returned
//! exactly the matches above it.

use std::fmt;

use ovid_agent::sorted::SortedMap;

use super::archive::index::{Candidates, fold, searched_text};
use super::{Conversation, ConversationId, Messages, Place, ReadRequest, Sequence, State, Stored, UserId};
use crate::proto::SearchRequest;

/// A position in the order of the matches. A search that starts here includes the message at this position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cursor {
    pub time_ms: u64,
    pub place: Place,
}

/// Messages of one conversation that have not been read yet.
#[derive(Clone, Copy, Debug)]
struct Range {
    first: Sequence,
    last: Sequence,
}

/// In a cursor, stands for the conversation's last message that is no newer than the cursor's time. A read
/// has yet to find that message.
const BY_TIME: Sequence = Sequence(u64::MAX);

#[derive(Debug)]
pub(super) struct Search {
    pub user: UserId,
    /// The search words, case-folded and normalised. A message matches if every word occurs in its text or
    /// its sender's name.
    words: Vec<String>,
    limit: usize,
    start: Cursor,
    /// The ranges still to read, each keyed by an upper bound of its messages.
    ranges: SortedMap<Cursor, Range>,
    found: SortedMap<Cursor, Stored>,
    found_bytes: usize,
    /// The newest match that the results have no room for. Older messages need not be read.
    dropped: Option<Cursor>,
    /// Whether any read has completed.
    pub has_read: bool,
}

impl Cursor {
    /// Above all messages.
    const NEWEST: Self = Self {
        time_ms: u64::MAX,
        place: Place { conversation: ConversationId(u64::MAX), sequence: BY_TIME },
    };

    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [time_ms, conversation, sequence] = numbers[..] else { return None };
        let place = Place { conversation: ConversationId(conversation), sequence: Sequence(sequence) };
        Some(Self { time_ms, place })
    }

    /// An upper bound of a conversation's messages at or below this cursor.
    fn within(self, id: ConversationId, conversation: &Conversation) -> Option<Self> {
        let at = |time_ms, sequence| Self { time_ms, place: Place { conversation: id, sequence } };
        let last = at(conversation.time_ms(), conversation.last());
        Some(match id.cmp(&self.place.conversation) {
            std::cmp::Ordering::Equal => self,
            _ if last <= self => last,
            std::cmp::Ordering::Less => at(self.time_ms, BY_TIME),
            std::cmp::Ordering::Greater => at(self.time_ms.checked_sub(1)?, BY_TIME),
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.time_ms, self.place.conversation.0, self.place.sequence.0)
    }
}

impl Search {
    pub(super) fn new(
        state: &State,
        user: UserId,
        request: &SearchRequest,
        cursor: Option<&str>,
    ) -> Result<Self, &'static str> {
        let (text, only) = (&request.words, request.conversation.map(ConversationId));
        if text.len() > TEXT_BYTES_MAX || !(1..=WORDS_MAX).contains(&text.split_whitespace().count()) {
            return Err("a search must have 1 to 10 words, and is limited to 1024 bytes");
        }
        let start = cursor.map_or(Some(Cursor::NEWEST), Cursor::parse);
        let start = start.ok_or("the cursor is not one that a search has returned")?;
        let ranges =
            state.conversations_of(user).filter(|id| only.is_none_or(|only| only == *id)).filter_map(|id| {
                let conversation = state.conversation(id)?;
                let first = conversation.first().max(Sequence(conversation.since(user)?.0 + 1));
                let bound = start.within(id, conversation)?;
                let last = conversation.last().min(bound.place.sequence);
                (first <= last).then_some((bound, Range { first, last }))
            });
        Ok(Self {
            user,
            words: fold(text).split_whitespace().map(str::to_owned).collect(),
            start,
            limit: request.limit.unwrap_or(FOUND_DEFAULT).clamp(1, FOUND_MAX) as usize,
            ranges: ranges.collect(),
            found: SortedMap::new(),
            found_bytes: 0,
            dropped: None,
            has_read: false,
        })
    }

    pub(super) fn start(&self) -> Cursor {
        self.start
    }

    /// The first message of each range.
    pub(super) fn firsts(&self) -> impl Iterator<Item = Place> {
        self.ranges.iter().map(|(bound, range)| Place { sequence: range.first, ..bound.place })
    }

    /// Narrows the ranges with the index's result. Must be called before anything is read.
    pub(super) fn narrow(&mut self, candidates: &Candidates) {
        self.ranges.retain(|bound, range| {
            let indexed = candidates.indexed.get(&bound.place.conversation).copied().unwrap_or_default();
            range.first = Sequence(indexed.0.saturating_add(1)).max(range.first);
            range.first <= range.last
        });
        let hits = || candidates.hits.iter().map(|&(place, time_ms)| Cursor { time_ms, place });
        self.ranges
            .extend(hits().map(|hit| (hit, Range { first: hit.place.sequence, last: hit.place.sequence })));
        self.dropped = hits().min().filter(|_| candidates.has_more());
    }

    /// The next read, or `None` when the search is finished. The value does not change until
    /// [`Self::on_read`].
    pub(super) fn next_read(&self) -> Option<ReadRequest> {
        let (bound, range) =
            self.ranges.last_key_value().filter(|(bound, _)| Some(**bound) > self.dropped)?;
        let wanted = ReadRequest {
            from: range.first,
            upto: range.last,
            backwards: true,
            messages_max: PART_MESSAGES,
            bytes_max: PART_BYTES,
            ..ReadRequest::all(self.user, bound.place.conversation)
        };
        let by_time = ReadRequest { until_ms: bound.time_ms.saturating_add(1), messages_max: 1, ..wanted };
        Some(if bound.place.sequence == BY_TIME { by_time } else { wanted })
    }

    pub(super) fn on_read(&mut self, read: Messages) {
        let Some((mut at, range)) = self.ranges.pop_last() else { return };
        self.has_read = true;
        for message in read.messages.into_iter().rev() {
            (at.time_ms, at.place.sequence) = (at.time_ms.min(message.time_ms), message.sequence);
            let text = fold(&searched_text(&message));
            if Some(at) > self.dropped && self.words.iter().all(|word| text.contains(word.as_str())) {
                self.found_bytes += message.payload.len();
                self.found.insert(at, message);
            }
        }
        if let Some(last) = read.next {
            if at.place.sequence != BY_TIME {
                at.place.sequence = last;
            }
            self.ranges.insert(at, Range { last, ..range });
        }
        while (self.found.len() > self.limit || self.found_bytes > FOUND_BYTES_MAX)
            && let Some((key, message)) = self.found.pop_first()
        {
            self.found_bytes -= message.payload.len();
            self.dropped = Some(key);
        }
    }

    /// The matches above [`Self::cursor`] that the user may still read, newest first.
    pub(super) fn results(&self, state: &State) -> impl Iterator<Item = (ConversationId, &Stored)> {
        let cursor = self.cursor();
        let above = self.found.iter().rev().take_while(move |(at, _)| Some(**at) > cursor);
        above.filter_map(move |(Cursor { place, .. }, message)| {
            let since = state.conversation(place.conversation)?.since(self.user)?;
            (since < place.sequence).then_some((place.conversation, message))
        })
    }

    /// Where a further search continues, or `None` if the results include every match.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.ranges.last_key_value().map(|(bound, _)| *bound).max(self.dropped)
    }
}

const WORDS_MAX: usize = 10;
const TEXT_BYTES_MAX: usize = 1024;
const FOUND_DEFAULT: u32 = 50;
const FOUND_MAX: u32 = 100;
/// The size limit of the results. It is large enough for the longest possible message.
const FOUND_BYTES_MAX: usize = 768 * 1024;
const PART_MESSAGES: usize = 100;
const PART_BYTES: usize = 64 * 1024;
