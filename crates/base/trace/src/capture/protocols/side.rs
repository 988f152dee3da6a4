//! One direction of a connection while it is decoded.
//!
//! A single query or call often takes several messages of its protocol, here called parts. Parts that belong
//! together and end in the same write become one arrow on the page.

use std::ops::Range;

use super::text::{SHOWN_BYTES_MAX, beginning};
use super::{Channel, Protocol};
use crate::capture::framing::{Frame, Stream};
use crate::capture::message_text::{TEXT_CHARS_MAX, first_chars, shortened};
use crate::redaction::{Source, hide_forms};

pub(super) struct Side<'a> {
    stream: &'a Stream,
    limit: usize,
    /// The protocol of the next messages.
    pub(super) protocol: Protocol,
    messages: Vec<(Range<usize>, Part)>,
}

pub(super) struct Part {
    rank: Rank,
    kind: String,
    text: String,
    /// Headers and the like. They follow the text, because an arrow has room only for the first words.
    footer: String,
    channel: Channel,
}

/// The first part of the highest rank gives a message its kind.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Rank {
    /// Bookkeeping, which is shown only if its message has nothing else.
    Routine,
    /// Names its message only if no content follows.
    Prelude,
    Content,
    Error,
}

impl<'a> Side<'a> {
    pub(super) fn new(stream: &'a Stream, limit: usize) -> Self {
        Self { stream, limit, protocol: Protocol::Other, messages: Vec::new() }
    }

    /// The bytes that are not decoded yet.
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.stream.data[self.offset()..]
    }

    /// Those of them that belong to the next write.
    pub(super) fn rest_of_write(&self) -> &'a [u8] {
        &self.stream.data[self.offset()..self.write_end(self.offset() + 1)]
    }

    pub(super) fn offset(&self) -> usize {
        self.messages.last().map_or(0, |(span, _)| span.end)
    }

    /// Takes the next `size` bytes as a new message. If there are fewer, it is marked as incomplete.
    pub(super) fn push(&mut self, size: usize, part: Part) {
        self.add(size, part, false);
    }

    /// Like [`Self::push`], but continues the last message if that ends in the same write.
    pub(super) fn join(&mut self, size: usize, part: Part) {
        self.add(size, part, true);
    }

    pub(super) fn add(&mut self, size: usize, mut part: Part, is_related: bool) {
        let span = self.offset()..self.offset() + size.min(self.rest().len());
        assert!(!span.is_empty(), "a decoder must advance");
        part.channel.protocol = self.protocol;
        if span.len() < size {
            append(&mut part.text, "(incomplete)");
        }
        let may_join = is_related || self.messages.len() >= self.limit;
        let joins = may_join && span.end <= self.write_end(span.start);
        match self.messages.last_mut() {
            Some((last_span, last)) if joins => {
                last_span.end = span.end;
                last.absorb(part);
            }
            _ => self.messages.push((span, part)),
        }
    }

    pub(super) fn finish(self) -> Vec<Frame> {
        let frame = |(span, Part { kind, text, footer, channel, .. }): (Range<usize>, Part)| {
            let [text, footer] = [text, footer].map(|it| hide_forms(&it, Source::Message));
            let mut text = shortened(text.trim_end_matches(['\r', '\n', ' ']), span.len());
            if !footer.is_empty() {
                text.extend([if text.is_empty() { "" } else { "\n\n" }, &shortened(&footer, span.len())]);
            }
            Frame { span, label: Some((kind, text)), channel: Some(channel) }
        };
        self.messages.into_iter().map(frame).collect()
    }

    /// The first end of a write from `offset` on.
    pub(super) fn write_end(&self, offset: usize) -> usize {
        let Stream { data, write_ends } = self.stream;
        write_ends.get(write_ends.partition_point(|&end| end < offset)).copied().unwrap_or(data.len())
    }
}

impl Part {
    pub(super) fn new(kind: &str, text: impl Into<String>) -> Self {
        let kind = first_chars(kind, NAME_CHARS_MAX).to_owned();
        let text = text.into();
        Self { rank: Rank::Content, kind, text, footer: String::new(), channel: Channel::default() }
    }

    pub(super) fn with_rank(self, rank: Rank) -> Self {
        Self { rank, ..self }
    }

    pub(super) fn with_footer(self, footer: String) -> Self {
        Self { footer, ..self }
    }

    pub(super) fn on_stream(mut self, stream: usize) -> Self {
        self.channel.stream = stream;
        self
    }

    fn absorb(&mut self, next: Self) {
        if self.rank == Rank::Routine && next.rank > Rank::Routine {
            *self = next;
        } else if next.rank > Rank::Routine || self.rank == Rank::Routine {
            if next.rank == Rank::Error && self.rank < Rank::Error {
                // The rows before an error must not push it beyond the limit on the length.
                self.text = beginning(&self.text, TEXT_CHARS_MAX / 2);
            }
            append(&mut self.text, &next.text);
            if next.rank > self.rank {
                self.rank = next.rank;
                self.kind = next.kind;
            }
        }
    }
}

fn append(text: &mut String, line: &str) {
    if text.len() < SHOWN_BYTES_MAX && !line.is_empty() {
        text.extend([if text.is_empty() || text.ends_with('\n') { "" } else { "\n" }, line]);
    }
}

/// The names of methods are longer than the kinds of other messages.
const NAME_CHARS_MAX: usize = 40;
