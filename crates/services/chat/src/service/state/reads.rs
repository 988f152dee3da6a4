//! Reads messages, either directly from memory or from disk with a range scan.
//!
//! On disk, consecutive messages are grouped into *pages*, each stored as one key-value row.

use bytes::Bytes;
use ovid_agent::{RangeScan, Row};

use super::conversation::Conversation;
use super::page::read_page;
use super::rows::{page_first, page_key};
use super::{ConversationId, Sequence, State, Stored, UserId};

/// Which messages of a conversation to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The reader. The result has only messages that this user may see.
    pub reader: UserId,
    pub conversation: ConversationId,
    pub from: Sequence,
    pub upto: Sequence,
    /// Only messages accepted at this time or later, in milliseconds since 1970 (UTC).
    pub since_ms: u64,
    /// Only messages accepted before this time.
    pub until_ms: u64,
    /// Whether to start at the end of the range if it does not fit into one result.
    pub backwards: bool,
    /// The maximum number of messages in one result.
    pub messages_max: usize,
    /// The approximate size limit of one result, in bytes. A single message may exceed it.
    pub bytes_max: usize,
}

/// The result of a read, or the range scan that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    Messages(Messages),
    /// The messages are on the disk.
    Look {
        /// The range scan that loads the messages' pages.
        look: RangeScan,
        /// The request, narrowed to the messages that exist and are visible. Pass it to
        /// [`State::finish_read`] with the rows.
        wanted: ReadRequest,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Messages {
    /// The messages, in sequence order.
    pub messages: Vec<Stored>,
    /// Where to continue: the value for [`ReadRequest::from`] in the next request, or for
    /// [`ReadRequest::upto`] when reading backwards. `None` at the end of the range. More messages may follow
    /// even if `messages` is empty.
    pub next: Option<Sequence>,
}

impl Messages {
    /// The cost of reading the messages and of sending or searching them, for a
    /// [`Budget`](ovid_agent::budget::Budget).
    pub(in crate::service) fn cost(&self) -> usize {
        self.messages.iter().fold(10, |cost, message| cost + 3 + message.payload.len() / 100)
    }
}

impl Stored {
    /// The bytes that the message counts against [`ReadRequest::bytes_max`].
    pub(in crate::service) fn size(&self) -> usize {
        self.payload.len() + self.timestamp.len() + self.sender_name.len()
    }
}

impl ReadRequest {
    /// A request for all messages that `reader` may see, oldest first, in results of up to 1,000 messages or
    /// 1 MiB.
    pub fn all(reader: UserId, conversation: ConversationId) -> Self {
        Self {
            reader,
            conversation,
            from: Sequence(1),
            upto: Sequence(u64::MAX),
            since_ms: 0,
            until_ms: u64::MAX,
            backwards: false,
            messages_max: 1000,
            bytes_max: 1024 * 1024,
        }
    }
}

impl State {
    /// Reads messages. If they are on disk, returns a range scan with this `token`.
    pub fn read(&self, token: u64, wanted: &ReadRequest) -> ReadResult {
        let Some(mut range) = RangeReader::begin(self, wanted) else {
            return ReadResult::Messages(Messages::default());
        };
        if let Some(places) = range.on_disk() {
            let wanted = ReadRequest { from: range.first, upto: range.last, ..*wanted };
            return ReadResult::Look { look: range.range_scan(token, &places), wanted };
        }
        range.read_memory();
        ReadResult::Messages(range.end())
    }

    /// Completes a read from the rows of a range scan, continuing into pages that are in memory. `wanted` is
    /// the request that was returned with the scan. Messages removed since then are skipped.
    pub(crate) fn finish_read(&self, wanted: &ReadRequest, rows: &[Row]) -> Messages {
        let Some(mut range) = RangeReader::begin(self, wanted) else { return Messages::default() };
        let begun_at = if wanted.backwards { wanted.upto } else { wanted.from };
        for row in rows {
            if let (Some(first), Some(bytes)) = (page_first(&row.key), &row.value) {
                range.add_page(first, bytes);
            }
        }
        if range.position == begun_at && range.on_disk().is_some() {
            // The scan did not find the page, so the disk is damaged. Skip the page, so that reading
            // terminates.
            range.skip_page();
        }
        range.read_memory();
        range.end()
    }
}

/// An iteration over the pages of a range, in either direction.
struct RangeReader<'a> {
    state: &'a State,
    conversation: &'a Conversation,
    wanted: &'a ReadRequest,
    first: Sequence,
    last: Sequence,
    /// The next message. At the end of the iteration it is just outside the range.
    position: Sequence,
    /// The messages read so far, in iteration order.
    messages: Vec<Stored>,
    bytes: usize,
    full: bool,
}

impl<'a> RangeReader<'a> {
    /// Starts an iteration over the requested messages that are stored and visible to the reader; `None` if
    /// there are none.
    fn begin(state: &'a State, wanted: &'a ReadRequest) -> Option<Self> {
        let conversation = state.conversations.get(&wanted.conversation)?;
        let since = if wanted.reader == UserId::ARCHIVE {
            Sequence(0)
        } else {
            conversation.member(wanted.reader)?.since
        };
        let pages = &conversation.pages;
        let mut first = wanted.from.max(Sequence(since.0 + 1)).max(conversation.first());
        let mut last = wanted.upto.min(conversation.last);
        // Narrow the range to the pages that can hold the requested times. The first message at or after
        // `since_ms` may be on the last page that starts before it. Pages are scanned linearly, because a
        // wrong clock can leave them out of time order.
        let later = pages.iter().position(|page| page.time_ms >= wanted.since_ms).unwrap_or(pages.len());
        let begin = pages.iter().take(later).max_by_key(|page| page.time_ms).or(pages.front())?;
        first = first.max(begin.first);
        let earlier = pages.iter().rposition(|page| page.time_ms < wanted.until_ms);
        if let Some(page) = pages.get(earlier.map_or(0, |earlier| earlier + 1)) {
            last = last.min(Sequence(page.first.0 - 1));
        }
        if first > last {
            return None;
        }
        let position = if wanted.backwards { last } else { first };
        let messages = Vec::new();
        Some(Self { state, conversation, wanted, first, last, position, messages, bytes: 0, full: false })
    }

    fn is_done(&self) -> bool {
        self.full || !(self.first..=self.last).contains(&self.position)
    }

    /// The index of the page with the next message.
    fn place(&self) -> Option<usize> {
        self.conversation.pages.partition_point(|page| page.first <= self.position).checked_sub(1)
    }

    /// The pages that must be read from disk before the iteration can continue.
    fn on_disk(&self) -> Option<std::ops::RangeInclusive<usize>> {
        let in_memory =
            |place| self.state.pages.is_in_memory(self.wanted.conversation, self.conversation, place);
        let place = self.place().filter(|place| !self.is_done() && !in_memory(*place))?;
        let pages = &self.conversation.pages;
        let wanted = self.wanted.messages_max.max(1) as u64;
        let (mut low, mut high) = (place, place);
        if self.wanted.backwards {
            while low > 0
                && pages[low].first > self.first
                && self.position.0 + 1 - pages[low].first.0 < wanted
                && !in_memory(low - 1)
            {
                low -= 1;
            }
        } else {
            while let Some(next) = pages.get(high + 1)
                && next.first <= self.last
                && next.first.0 - self.position.0 < wanted
                && !in_memory(high + 1)
            {
                high += 1;
            }
        }
        Some(low..=high)
    }

    fn range_scan(&self, token: u64, places: &std::ops::RangeInclusive<usize>) -> RangeScan {
        let id = self.wanted.conversation;
        let pages = &self.conversation.pages;
        RangeScan {
            token,
            from: page_key(id, pages[*places.start()].first).into(),
            until: page_key(id, Sequence(pages[*places.end()].first.0 + 1)).into(),
            backwards: self.wanted.backwards,
            rows_max: places.end() - places.start() + 1,
            bytes_max: self.wanted.bytes_max,
        }
    }

    /// Reads the next messages as long as their pages are in memory.
    fn read_memory(&mut self) {
        while !self.is_done()
            && let Some(place) = self.place()
            && let Some(bytes) =
                self.state.pages.in_memory(self.wanted.conversation, self.conversation, place)
        {
            let before = self.position;
            self.add_page(self.conversation.pages[place].first, &bytes);
            if self.position == before && !self.full {
                self.skip_page();
            }
        }
    }

    /// Reads a page's messages, starting at `self.position`. If that position is on an earlier page that was
    /// lost, skips ahead to this page.
    fn add_page(&mut self, first: Sequence, bytes: &Bytes) {
        // A page that cannot be decoded is skipped like a missing one.
        let Ok(messages) = read_page(first, bytes) else { return };
        if self.wanted.backwards {
            for message in messages.into_iter().rev() {
                self.add_message(message);
            }
        } else {
            for message in messages {
                self.add_message(message);
            }
        }
    }

    fn add_message(&mut self, message: Stored) {
        let is_behind = if self.wanted.backwards {
            message.sequence > self.position
        } else {
            message.sequence < self.position
        };
        if is_behind || self.is_done() || !(self.first..=self.last).contains(&message.sequence) {
            return;
        }
        if message.sequence != self.position && !self.messages.is_empty() {
            // Stop at a gap, and let the next read handle it.
            self.full = true;
            return;
        }
        let bytes = message.size();
        if !self.messages.is_empty()
            && (self.messages.len() >= self.wanted.messages_max || self.bytes + bytes > self.wanted.bytes_max)
        {
            self.full = true;
            return;
        }
        self.position = message.sequence;
        self.step();
        if (self.wanted.since_ms..self.wanted.until_ms).contains(&message.time_ms) {
            self.bytes += bytes;
            self.messages.push(message);
        }
    }

    fn step(&mut self) {
        let position = self.position.0;
        self.position =
            Sequence(if self.wanted.backwards { position.saturating_sub(1) } else { position + 1 });
    }

    /// Skips a page that is missing on the disk.
    fn skip_page(&mut self) {
        let Some(place) = self.place() else { return };
        let pages = &self.conversation.pages;
        self.position = if self.wanted.backwards {
            Sequence(pages[place].first.0.saturating_sub(1))
        } else {
            pages.get(place + 1).map_or(Sequence(self.last.0 + 1), |page| page.first)
        };
    }

    fn end(mut self) -> Messages {
        if self.wanted.backwards {
            self.messages.reverse();
        }
        let more = (self.first..=self.last).contains(&self.position);
        Messages { messages: self.messages, next: more.then_some(self.position) }
    }
}
