//! The requests of an application with their results, for the page (`page/story`).

use ovid_agent::sorted::{SortedMap, SortedSet};
use serde::Serialize;

use super::message_text::first_chars;
use super::printed::Chunk;
use super::records::Capture;

/// What the page of an application shows besides its trace.
#[derive(Debug, Default, Serialize)]
pub struct Story {
    /// The result of the run for people. Its first line is the headline.
    pub verdict: String,
    /// Why the run has failed, in the same form.
    pub cause: Option<String>,
    /// The string table that `exchanges` index into.
    words: Vec<String>,
    exchanges: Vec<Row>,
    /// The kinds of requests and replies, which the diagram does not fold.
    kinds: Vec<String>,
}

/// An exchange as `readCalls` in `page/story/calls.js` reads it, which names the columns.
#[derive(Debug, Serialize)]
struct Row(usize, usize, usize, usize, usize, u8, u8, u64, Option<u64>, Option<u64>, u64);

/// A request and its reply.
pub(super) struct Exchange {
    /// The client and the server.
    pub(super) ends: (i64, i64),
    pub(super) route: String,
    pub(super) request: String,
    /// The reply, even if it has not arrived.
    pub(super) result: String,
    pub(super) outcome: Outcome,
    /// Whether its server may call others to answer it. A database does not.
    pub(super) can_call: bool,
    pub(super) sent_ns: u64,
    pub(super) received_ns: Option<u64>,
    pub(super) replied_ns: Option<u64>,
    /// When the reply arrived, or when none could arrive any more.
    pub(super) ended_ns: u64,
}

/// In the order of `OUTCOMES` in `page/story/calls.js`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Outcome {
    Success,
    /// A status of HTTP from 400 to 499, which is often the expected result.
    Rejected,
    Error,
    /// The connection was closed without a reply.
    Closed,
    Reset,
    /// The client of HTTP/2 gave up.
    Cancelled,
    /// The run ended first.
    Unanswered,
    /// The recording reached its size limit first.
    Unrecorded,
}

impl Story {
    /// `None` if there is no exchange.
    pub(super) fn of(capture: &Capture, exchanges: &[Exchange], kinds: SortedSet<String>) -> Option<Self> {
        let mut story = Self { kinds: kinds.into_iter().collect(), ..Self::default() };
        let mut numbers = SortedMap::new();
        let mut previous_us = 0;
        for exchange in exchanges {
            let is_brief = exchanges.len() > DETAILED_EXCHANGES_MAX && !exchange.has_failed();
            let mut number = |text: &str| {
                let kept = first_chars(text, if is_brief { BRIEF_CHARS_MAX } else { TEXT_CHARS_MAX });
                let word = format!("{kept}{}", if kept.len() < text.len() { "…" } else { "" });
                *numbers.entry(word.clone()).or_insert_with(|| {
                    story.words.push(word);
                    story.words.len() - 1
                })
            };
            let sent_us = exchange.sent_ns / 1000;
            let since_sent = |at_ns: u64| (at_ns / 1000).saturating_sub(sent_us);
            story.exchanges.push(Row(
                number(&capture.name(exchange.ends.0)),
                number(&capture.name(exchange.ends.1)),
                number(&exchange.route),
                number(&exchange.request),
                number(&exchange.result),
                exchange.outcome as u8,
                exchange.can_call.into(),
                sent_us - std::mem::replace(&mut previous_us, sent_us),
                exchange.received_ns.map(since_sent),
                exchange.replied_ns.map(since_sent),
                since_sent(exchange.ended_ns),
            ));
        }
        (!exchanges.is_empty()).then_some(story)
    }
}

impl Exchange {
    pub(super) fn has_failed(&self) -> bool {
        !matches!(self.outcome, Outcome::Success | Outcome::Rejected | Outcome::Unrecorded)
    }
}

/// What the two ends printed around the end of each failed request. The trace of a long run omits the middle
/// of the output, but must keep this.
pub(super) fn output_of_failures(exchanges: &[Exchange], output: &[Chunk]) -> Vec<Chunk> {
    let mut ends = SortedSet::new();
    for exchange in exchanges.iter().filter(|it| it.has_failed()) {
        ends.insert((exchange.ends.0, exchange.ended_ns));
        ends.insert((exchange.ends.1, exchange.replied_ns.unwrap_or(exchange.ended_ns)));
    }
    let is_near = |&&Chunk { server, at_ns, .. }: &&Chunk| {
        let near = (server, at_ns.saturating_sub(AFTER_NS))..=(server, at_ns.saturating_add(BEFORE_NS));
        ends.range(near).next().is_some()
    };
    output.iter().filter(is_near).cloned().collect()
}

const TEXT_CHARS_MAX: usize = 400;
/// With more exchanges than this, those that succeed keep less of their texts.
const DETAILED_EXCHANGES_MAX: usize = 2000;
const BRIEF_CHARS_MAX: usize = 80;
/// How much output is kept before and after the end of a failed request.
const BEFORE_NS: u64 = 250_000_000;
const AFTER_NS: u64 = 20_000_000;
