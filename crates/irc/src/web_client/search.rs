//! Message search without an index. A search scans the client's conversations from newest to oldest message,
//! one page at a time, until it has enough results or reaches its time limit or page limit.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::HttpResponse;
use ovid_agent::time::Time;

use super::jobs::{Step, messages};
use super::views::MessageView;
use crate::{Event, HistoryRequest, Moment, Part, Place, Request};

#[derive(Debug)]
pub(super) struct Search {
    /// The search words in lower case. Each must occur in a message's text or in its sender's name.
    words: Vec<String>,
    limit: usize,
    is_in_all: bool,
    /// The conversations that remain to be scanned, each with the id of the oldest message scanned so far.
    ahead: VecDeque<(String, Option<String>)>,
    reading: Option<String>,
    found: Vec<MessageView>,
    reads: usize,
    until: Time,
}

/// The number of messages per page. `READS_MAX` limits the number of pages per search.
const PAGE_SIZE: usize = 100;
const READS_MAX: usize = 200;
const TIME_MAX: Duration = Duration::from_secs(5);
const WORDS_MAX: usize = 10;

/// Builds the HTTP response from the service's replies to [`Request::Search`].
pub(super) fn found(replies: &[Event]) -> HttpResponse {
    let found = replies.iter().find_map(|event| match event {
        Event::Found { items, is_complete } => Some((messages(items), *is_complete)),
        _ => None,
    });
    let (messages, is_complete) = found.unwrap_or_default();
    HttpResponse::json(&serde_json::json!({ "messages": messages, "complete": is_complete }))
}

impl Search {
    /// Creates a search in one conversation, or in all if `only` is `None`. Returns `None` if there are no
    /// words.
    pub(super) fn new(now: Time, text: &str, only: Option<String>, limit: usize) -> Option<Self> {
        let words: Vec<String> =
            text.to_lowercase().split_whitespace().take(WORDS_MAX).map(str::to_owned).collect();
        (!words.is_empty()).then(|| Self {
            words,
            limit,
            is_in_all: only.is_none(),
            ahead: only.into_iter().map(|name| (name, None)).collect(),
            reading: None,
            found: Vec::new(),
            reads: 0,
            until: now + TIME_MAX,
        })
    }

    /// Converts the search into a request for a service that has an index.
    pub(super) fn into_request(mut self) -> Request {
        let only = self.ahead.pop_front().map(|(name, _)| name);
        Request::Search { words: self.words.join(" "), only, limit: self.limit }
    }

    pub(super) fn is_in_all(&self) -> bool {
        self.is_in_all
    }

    /// Handles the replies to the most recent request and returns the next step.
    pub(super) fn step(&mut self, at: Moment, replies: Vec<Event>) -> Step {
        for event in replies {
            match event {
                Event::Targets(mut targets) => {
                    targets.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
                    self.ahead = targets.into_iter().map(|(name, _)| (name.to_string(), None)).collect();
                }
                Event::History { items, .. } => self.scan_page(&items),
                _ => {}
            }
        }
        if self.reads == 0 && self.ahead.is_empty() {
            self.reads += 1;
            let all = Request::Targets { after_ms: 0, before_ms: u64::MAX, limit: usize::MAX };
            return Step::Request(all);
        }
        let has_time = self.reads < READS_MAX && at.now < self.until;
        let has_enough = self.found.len() >= self.limit;
        match self.ahead.pop_front() {
            // Even with enough results, read the first page of every conversation, since it may have newer
            // matches.
            Some((target, before)) if has_time && !(has_enough && before.is_some()) => {
                self.reads += 1;
                self.reading = Some(target.clone());
                let part = before.map_or(Part::Latest(None), |id| Part::Before(Place::Id(id)));
                Step::Request(Request::History(HistoryRequest {
                    target,
                    part,
                    limit: PAGE_SIZE,
                    events: false,
                }))
            }
            rest => {
                self.found.sort_by_key(|message| std::cmp::Reverse(message.time_ms));
                self.found.truncate(self.limit);
                let answer = serde_json::json!({ "messages": self.found, "complete": rest.is_none() });
                Step::Respond(HttpResponse::json(&answer))
            }
        }
    }

    fn scan_page(&mut self, items: &[Event]) {
        let all = messages(items);
        // Queue this conversation's next page at the back, so that the conversations are scanned round-robin.
        if let (Some(target), true) = (self.reading.take(), items.len() >= PAGE_SIZE)
            && let Some(first) = all.iter().find_map(|message| message.id.clone())
        {
            self.ahead.push_back((target, Some(first)));
        }
        let has_words = |message: &MessageView| {
            let text = format!("{}\n{}", message.from, message.text).to_lowercase();
            self.words.iter().all(|word| text.contains(word.as_str()))
        };
        self.found.extend(all.into_iter().filter(has_words));
    }
}
