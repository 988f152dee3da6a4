//! Message search for a service without an index. A search reads one page of history at a time, always from
//! the conversation that may have the newest remaining message, until it knows the newest matches.

use std::cmp::Reverse;

use ovid_agent::HttpResponse;
use ovid_agent::sorted::SortedSet;

use super::jobs::{Step, messages};
use super::views::MessageView;
use crate::page::{Page, stamp_of};
use crate::{Event, HistoryRequest, Part, Place, Request};

/// What a client searches for.
#[derive(Debug)]
pub(super) struct Query {
    /// The search words in lower case. Each must occur in a message's text or in its sender's name.
    pub(super) words: Vec<String>,
    /// The conversation to search, or `None` for all.
    pub(super) only: Option<String>,
    pub(super) limit: usize,
}

#[derive(Debug)]
pub(super) struct Search {
    query: Query,
    start: Cursor,
    /// Whether the conversations to scan are known.
    has_targets: bool,
    /// The conversations that remain to be scanned. Each has an upper bound of its remaining messages' times,
    /// its name, and the id of the oldest message scanned so far.
    ahead: SortedSet<(u64, String, Option<String>)>,
    reading: Option<(String, Page)>,
    /// The matches with their conversations, newest first.
    found: Vec<(String, MessageView)>,
}

/// Where a search starts: at the matches of this time, without the first `skip` of them.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    time_ms: u64,
    skip: usize,
}

const PAGE_SIZE: usize = 100;

/// Builds the HTTP response from the service's replies to [`Request::Search`].
pub(super) fn found(replies: &[Event], cursor: Option<&str>) -> HttpResponse {
    let found = replies.iter().find_map(|event| match event {
        Event::Found { items, is_complete } => Some((messages(items), *is_complete)),
        _ => None,
    });
    let (messages, is_complete) = found.unwrap_or_default();
    HttpResponse::json(
        &serde_json::json!({ "messages": messages, "complete": is_complete, "cursor": cursor }),
    )
}

impl Search {
    /// Returns `None` if the cursor is malformed.
    pub(super) fn new(query: Query, cursor: Option<&str>) -> Option<Self> {
        let start = match cursor {
            None => Cursor { time_ms: u64::MAX, skip: 0 },
            Some(cursor) => {
                let (time_ms, skip) = cursor.split_once('-')?;
                Cursor { time_ms: time_ms.parse().ok()?, skip: skip.parse().ok()? }
            }
        };
        let ahead = query.only.iter().map(|name| (start.time_ms, name.clone(), None)).collect();
        Some(Self {
            has_targets: query.only.is_some(),
            query,
            start,
            ahead,
            reading: None,
            found: Vec::new(),
        })
    }

    pub(super) fn is_in_all(&self) -> bool {
        self.query.only.is_none()
    }

    /// Handles the replies to the most recent request and returns the next step.
    pub(super) fn step(&mut self, replies: Vec<Event>) -> Step {
        for event in replies {
            match event {
                Event::Targets(targets) => {
                    let bounded = targets.into_iter().map(|(name, at)| (at.min(self.start.time_ms), name));
                    self.ahead = bounded.map(|(at, name)| (at, name.to_string(), None)).collect();
                }
                Event::History { items, .. } => self.scan_page(&items),
                _ => {}
            }
        }
        if !std::mem::replace(&mut self.has_targets, true) {
            return Step::Request(Request::Targets { after_ms: 0, before_ms: u64::MAX, limit: usize::MAX });
        }
        // The first match beyond the limit shows that there are more, and that older messages do not matter.
        let surplus_ms = self.found.get(self.end()).map(|(_, message)| message.time_ms);
        let Some((_, target, oldest)) = self.ahead.pop_last().filter(|(at, ..)| Some(*at) >= surplus_ms)
        else {
            return Step::Respond(self.response());
        };
        let until = self.start.time_ms.checked_add(1).map(Place::Time);
        let part = oldest.map(Place::Id).or(until).map_or(Part::Latest(None), Part::Before);
        let mut request = HistoryRequest { target: target.clone(), part, limit: PAGE_SIZE, events: false };
        self.reading = Some((target, Page::widen(&mut request)));
        Step::Request(Request::History(request))
    }

    /// The number of matches that earlier responses have returned.
    fn skipped(&self) -> usize {
        let tied = self.found.iter().take_while(|(_, message)| message.time_ms == self.start.time_ms);
        tied.take(self.start.skip).count()
    }

    /// The index of the first match after the results.
    fn end(&self) -> usize {
        self.skipped() + self.query.limit
    }

    fn scan_page(&mut self, items: &[Event]) {
        let Some((target, page)) = self.reading.take() else { return };
        let (items, has_more) = page.select(items);
        if let Some(oldest) = items.first().and_then(stamp_of).filter(|stamp| has_more && stamp.id.is_some())
        {
            self.ahead.insert((oldest.time_ms, target.clone(), oldest.id.as_deref().map(str::to_owned)));
        }
        let has_words = |message: &MessageView| {
            let text = format!("{}\n{}", message.from, message.text).to_lowercase();
            self.query.words.iter().all(|word| text.contains(word.as_str()))
        };
        self.found.extend(messages(items).into_iter().rev().filter(has_words).map(|it| (target.clone(), it)));
        // The sort is stable, so messages with the same time keep the order of their conversation.
        self.found.sort_by_cached_key(|(target, message)| (Reverse(message.time_ms), target.clone()));
        self.found.truncate(self.start.skip.saturating_add(self.query.limit + 1));
    }

    fn response(&self) -> HttpResponse {
        let upto_end = || self.found.iter().take(self.end()).map(|(_, message)| message);
        let cursor = self.found.get(self.end()).map(|(_, next)| {
            format!("{}-{}", next.time_ms, upto_end().filter(|it| it.time_ms == next.time_ms).count())
        });
        let messages: Vec<_> = upto_end().skip(self.skipped()).collect();
        HttpResponse::json(
            &serde_json::json!({ "messages": messages, "complete": cursor.is_none(), "cursor": cursor }),
        )
    }
}
