//! Manages pages, the snapshot rows (key-value pairs on disk) that hold messages. Messages are grouped into
//! pages because writing one row per message would cost more than replicating the message.
//!
//! A page holds consecutive messages of one conversation, up to [`PAGE_MESSAGES_MAX`] messages or
//! [`PAGE_BYTES_MAX`] bytes; a longer message gets its own page. A conversation's last page stays *open* in
//! memory, so that messages can be appended. When the open pages together exceed their limit, the oldest is
//! closed, and its conversation starts a new page with its next message.
//!
//! A closed page stays in memory until the next snapshot. Which pages are closed depends only on the records,
//! not on when snapshots are taken, so all servers write the same rows.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;

use super::conversation::Conversation;
use super::page::{OpenPage, PageStart, put_message};
use super::{ConversationId, Limits, Sequence, Stored};

/// The bookkeeping for all pages.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    /// The conversations with an open page, in the order in which the pages were opened.
    open: SortedMap<u64, ConversationId>,
    open_bytes: usize,
    /// The number of pages ever opened.
    pub(super) opened: u64,
    /// Closed pages that are not in a snapshot yet.
    closed: SortedMap<(ConversationId, Sequence), Bytes>,
    closed_bytes: usize,
    /// The number of stored pages, in memory or not.
    pub(super) kept: usize,
    /// The pages of deleted conversations that have yet to be removed. They are removed in order of
    /// conversation id, so that a restored server removes them in the same order as the others.
    to_remove: SortedMap<ConversationId, VecDeque<Sequence>>,
    /// Pages removed since the last snapshot.
    removed: Vec<(ConversationId, Sequence)>,
}

impl Pages {
    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    pub(super) fn closed_bytes(&self) -> usize {
        self.closed_bytes
    }

    /// The number of pages of removed conversations that are still stored.
    pub(super) fn to_remove(&self) -> usize {
        self.to_remove.values().map(VecDeque::len).sum()
    }

    /// Adds a message to the end of its conversation.
    pub(super) fn write(
        &mut self,
        id: ConversationId,
        conversation: &mut Conversation,
        message: &Stored,
        history_max: u64,
    ) {
        let mut page = match conversation.open.take() {
            Some(page) => {
                self.open_bytes -= page.accounted_bytes();
                page
            }
            None => self.begin(id, conversation, message, Vec::new()),
        };
        let end = page.bytes.len();
        put_message(&mut page.bytes, message);
        if end > 0 && page.bytes.len() > PAGE_BYTES_MAX {
            let bytes = page.bytes.split_off(end);
            self.close(id, conversation, page);
            page = self.begin(id, conversation, message, bytes);
        }
        page.messages += 1;
        page.dirty = true;
        if page.messages >= PAGE_MESSAGES_MAX || page.bytes.len() >= PAGE_BYTES_MAX {
            self.close(id, conversation, page);
        } else {
            self.open_bytes += page.accounted_bytes();
            conversation.open = Some(page);
        }
        self.trim(id, conversation, history_max);
    }

    /// Closes a conversation's open page because the clock has jumped. After a jump backwards, this keeps
    /// times from decreasing within a page. After a jump forwards, it keeps correctly timed messages out of a
    /// page whose start time is far in the past.
    pub(super) fn close_open(&mut self, id: ConversationId, conversation: &mut Conversation) {
        if let Some(page) = conversation.open.take() {
            self.open_bytes -= page.accounted_bytes();
            self.close(id, conversation, page);
        }
    }

    /// Closes the oldest open pages until the rest fit within `open_bytes_max`. Calls `evicted` for each
    /// affected conversation.
    pub(super) fn evict(
        &mut self,
        conversations: &mut SortedMap<ConversationId, Conversation>,
        limits: &Limits,
        mut evicted: impl FnMut(ConversationId, &mut Conversation),
    ) {
        while self.open_bytes > limits.open_bytes_max
            && let Some((_, id)) = self.open.first_key_value()
        {
            let id = *id;
            let conversation = conversations.get_mut(&id).expect("every open page belongs to a conversation");
            let page = conversation.open.take().expect("the conversation has an open page");
            self.open_bytes -= page.accounted_bytes();
            self.close(id, conversation, page);
            evicted(id, conversation);
        }
    }

    /// Schedules a deleted conversation's pages for removal, a few per record.
    pub(super) fn remove_later(&mut self, id: ConversationId, conversation: &mut Conversation) {
        if let Some(page) = conversation.open.take() {
            self.open_bytes -= page.accounted_bytes();
            self.open.remove(&page.stamp);
        }
        let pages: VecDeque<Sequence> = conversation.pages.drain(..).map(|page| page.first).collect();
        for first in &pages {
            self.forget_closed(id, *first);
        }
        if !pages.is_empty() {
            self.to_remove.insert(id, pages);
        }
    }

    /// Schedules the removal of a restored page whose conversation no longer exists.
    pub(super) fn remove_page_later(&mut self, id: ConversationId, first: Sequence) {
        self.to_remove.entry(id).or_default().push_back(first);
        self.kept += 1;
    }

    /// Removes some pages of removed conversations.
    pub(super) fn remove_some(&mut self) {
        for _ in 0..SWEPT_MAX {
            let Some((&id, pages)) = self.to_remove.iter_mut().next() else { return };
            if let Some(first) = pages.pop_front() {
                self.removed.push((id, first));
                self.kept -= 1;
            }
            if pages.is_empty() {
                self.to_remove.pop_first();
            }
        }
    }

    /// The conversation's page at index `place`, if it is in memory.
    pub(super) fn in_memory(
        &self,
        id: ConversationId,
        conversation: &Conversation,
        place: usize,
    ) -> Option<Bytes> {
        let start = conversation.pages.get(place)?;
        if place + 1 == conversation.pages.len()
            && let Some(open) = &conversation.open
        {
            return Some(Bytes::copy_from_slice(&open.bytes));
        }
        self.closed.get(&(id, start.first)).cloned()
    }

    /// Whether the conversation's page at index `place` is in memory.
    pub(super) fn is_in_memory(&self, id: ConversationId, conversation: &Conversation, place: usize) -> bool {
        let Some(start) = conversation.pages.get(place) else { return false };
        (place + 1 == conversation.pages.len() && conversation.open.is_some())
            || self.closed.contains_key(&(id, start.first))
    }

    /// Takes the pages closed since the last snapshot.
    pub(super) fn take_closed(&mut self) -> SortedMap<(ConversationId, Sequence), Bytes> {
        self.closed_bytes = 0;
        std::mem::take(&mut self.closed)
    }

    /// Takes the pages removed since the last snapshot.
    pub(super) fn take_removed(&mut self) -> Vec<(ConversationId, Sequence)> {
        std::mem::take(&mut self.removed)
    }

    /// Registers an open page that was restored from its row.
    pub(super) fn reopen(&mut self, id: ConversationId, page: &OpenPage) {
        self.open.insert(page.stamp, id);
        self.open_bytes += page.accounted_bytes();
    }

    fn begin(
        &mut self,
        id: ConversationId,
        conversation: &mut Conversation,
        message: &Stored,
        bytes: Vec<u8>,
    ) -> OpenPage {
        self.opened += 1;
        self.kept += 1;
        self.open.insert(self.opened, id);
        conversation.pages.push_back(PageStart { first: message.sequence, time_ms: message.time_ms });
        OpenPage { stamp: self.opened, messages: 0, bytes, dirty: true }
    }

    /// Closes a page. The caller has already taken it out of its conversation and subtracted it from
    /// `open_bytes`.
    fn close(&mut self, id: ConversationId, conversation: &Conversation, page: OpenPage) {
        self.open.remove(&page.stamp);
        if page.dirty
            && let Some(start) = conversation.pages.back()
        {
            self.closed_bytes += page.bytes.len();
            self.closed.insert((id, start.first), page.bytes.into());
        }
    }

    /// Removes pages whose messages are all beyond the history limit. Removes only a few per call, because
    /// lowering the limit can make many pages expire at once.
    fn trim(&mut self, id: ConversationId, conversation: &mut Conversation, history_max: u64) {
        let horizon = conversation.last.0.saturating_sub(history_max);
        for _ in 0..TRIMMED_MAX {
            if conversation.pages.get(1).is_none_or(|page| page.first.0 > horizon + 1) {
                return;
            }
            if let Some(page) = conversation.pages.pop_front() {
                self.forget_closed(id, page.first);
                self.removed.push((id, page.first));
                self.kept -= 1;
            }
        }
    }

    fn forget_closed(&mut self, id: ConversationId, first: Sequence) {
        if let Some(bytes) = self.closed.remove(&(id, first)) {
            self.closed_bytes -= bytes.len();
        }
    }
}

const PAGE_MESSAGES_MAX: usize = 64;
/// The size limit of a page. It is just below 16 KiB, so that the row with its key and checksum fills the
/// space that the database allocates for it. Other sizes can waste space: a 4 KiB row fills only half of its
/// allocation.
const PAGE_BYTES_MAX: usize = 16_000;
/// How many pages of deleted conversations are removed per record.
const SWEPT_MAX: usize = 16;
/// How many expired pages of a conversation are removed per new message.
const TRIMMED_MAX: usize = 4;
