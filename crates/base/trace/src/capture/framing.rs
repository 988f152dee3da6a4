//! Cuts the bytes of a connection into messages without knowing the protocol.
//!
//! Length prefixes are tried first, then JSON values, then lines. If nothing fits, each write is a message.

#[cfg(test)]
mod tests;

use std::ops::Range;

use ovid_agent::sorted::SortedSet;

use super::json;
use super::message_text::as_text;
use super::protocols::Channel;
use super::scanner::{SPACES, Scanner};

/// One direction of a connection.
#[derive(Default)]
pub(super) struct Stream {
    pub(super) data: Vec<u8>,
    /// Ascending offsets. The last one is the length of the data.
    pub(super) write_ends: Vec<usize>,
}

/// A message in a stream.
#[derive(Clone)]
pub(super) struct Frame {
    /// Its payload.
    pub(super) span: Range<usize>,
    /// Its kind and its text, if its protocol is known.
    pub(super) label: Option<(String, String)>,
    pub(super) channel: Option<Channel>,
}

/// The number of messages that each of a run's streams may have.
pub(super) fn limit(streams: &[&Stream]) -> impl Fn(&Stream) -> usize + use<> {
    let total = streams.iter().map(|stream| stream.data.len()).sum::<usize>().max(1);
    move |stream| 100 + FRAMES_MAX.saturating_mul(stream.data.len()) / total
}

/// Completes the messages in each stream of a run, of which `protocols` has `decoded` some.
pub(super) fn cut(streams: &[&Stream], mut decoded: Vec<Vec<Frame>>) -> Vec<Vec<Frame>> {
    let unknown = streams.iter().zip(&decoded).filter(|(_, frames)| frames.is_empty());
    let mut guessed = guess_spans(&unknown.map(|(&stream, _)| stream).collect::<Vec<_>>()).into_iter();
    let unlabelled = |span| Frame { span, label: None, channel: None };
    for (stream, frames) in streams.iter().zip(&mut decoded) {
        if frames.is_empty() {
            frames.extend(guessed.next().into_iter().flatten().map(unlabelled));
        }
        frames.extend(writes(stream, frames.last().map_or(0, |it| it.span.end)).into_iter().map(unlabelled));
    }
    decoded
}

/// The payloads at the start of each stream.
fn guess_spans(streams: &[&Stream]) -> Vec<Vec<Range<usize>>> {
    let limit = limit(streams);
    let guesses: Vec<_> = streams.iter().map(|stream| guess_prefix(stream, limit(stream))).collect();
    // Text can look length-prefixed by accident, but not in four fifths of all streams of a run.
    let stream_count = streams.iter().filter(|stream| !stream.data.is_empty()).count();
    let votes = |prefix| guesses.iter().flatten().filter(|guess| guess.prefix == prefix).count();
    let common = prefixes().find(|&prefix| 5 * votes(prefix) >= 4 * stream_count);
    let cut_one = |(&stream, guess): (&&Stream, Option<Guess>)| {
        let limit = limit(stream);
        let guess = guess.filter(|guess| guess.is_certain || Some(guess.prefix) == common);
        guess
            .map(|guess| guess.frames)
            .or_else(|| json_values(&stream.data, limit))
            .or_else(|| b"\n\0".iter().find_map(|&terminator| lines(stream, terminator, limit)))
            .unwrap_or_default()
    };
    streams.iter().zip(guesses).map(cut_one).collect()
}

struct Guess {
    prefix: Prefix,
    frames: Vec<Range<usize>>,
    is_certain: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Prefix {
    Fixed {
        size: usize,
        is_big_endian: bool,
        counts_itself: bool,
    },
    /// The header that ovid's boxes write (crates/base/agent/src/wire/frames.rs).
    Box,
    /// `12-text`, or a length that is padded with spaces.
    Decimal,
    ZeroPadded,
    Varint,
}

/// Wide prefixes come first, because a narrow one can also match a part of a wide one.
fn prefixes() -> impl Iterator<Item = Prefix> {
    let fixed = [false, true].map(|counts_itself| {
        [8, 4, 2].map(|size| {
            [true, false].map(|is_big_endian| Prefix::Fixed { size, is_big_endian, counts_itself })
        })
    });
    fixed.into_iter().flatten().flatten().chain([
        Prefix::Box,
        Prefix::Decimal,
        Prefix::ZeroPadded,
        Prefix::Varint,
    ])
}

fn guess_prefix(Stream { data, write_ends }: &Stream, limit: usize) -> Option<Guess> {
    let is_text = as_text(data).is_some();
    let mut binary_guess = None;
    for prefix in prefixes().filter(|prefix| !(is_text && matches!(prefix, Prefix::Fixed { .. }))) {
        let Some(frames) = prefixed(data, prefix, limit) else { continue };
        let boundaries: SortedSet<usize> = frames.iter().flat_map(|frame| [frame.start, frame.end]).collect();
        let is_aligned =
            2 * write_ends.iter().filter(|end| boundaries.contains(end)).count() > write_ends.len();
        let is_complete = boundaries.contains(&data.len());
        // Almost any bytes are a sequence of varint frames, so those must also match the writes.
        let is_distinctive = prefix != Prefix::Varint;
        let fits = is_aligned || (is_complete && is_distinctive);
        if is_text {
            if fits {
                let lengths_vary = frames.iter().any(|frame| frame.len() != frames[0].len());
                return Some(Guess {
                    prefix,
                    is_certain: is_complete && frames.len() > 2 && lengths_vary,
                    frames,
                });
            }
        } else if frames.iter().all(|frame| as_text(&data[frame.clone()]).is_some()) {
            if fits || is_complete || is_distinctive {
                return Some(Guess { prefix, frames, is_certain: true });
            }
        } else if fits && binary_guess.is_none() {
            binary_guess = Some(Guess { prefix, is_certain: is_distinctive || frames.len() > 2, frames });
        }
    }
    binary_guess
}

/// The complete frames at the start of the data. `None` if the data has another format.
fn prefixed(data: &[u8], prefix: Prefix, limit: usize) -> Option<Vec<Range<usize>>> {
    let mut frames = Vec::new();
    let mut offset = 0;
    while offset < data.len() && frames.len() < limit {
        let mut scanner = Scanner::new(data, offset);
        match prefix.read(&mut scanner) {
            Some(length) if scanner.at.saturating_add(length) <= data.len() => offset = scanner.at + length,
            None if !data[offset..].iter().all(u8::is_ascii_digit) => return None,
            _ => break,
        }
        frames.push(scanner.at..offset);
    }
    // Runs of zeros, and the upper half of a wider prefix, read as empty frames.
    (2 * frames.iter().filter(|frame| frame.start == frame.end).count() < frames.len()).then_some(frames)
}

impl Prefix {
    /// Advances to the payload and returns its length. `None` if the prefix is invalid.
    fn read(self, scanner: &mut Scanner<'_>) -> Option<usize> {
        let rest = scanner.rest();
        match self {
            Self::Fixed { size, is_big_endian, counts_itself } => {
                let bytes = rest.iter().take(size);
                let push = |length: usize, &byte: &u8| length.saturating_mul(256) | usize::from(byte);
                let length = if is_big_endian { bytes.fold(0, push) } else { bytes.rfold(0, push) };
                scanner.at += size;
                length.checked_sub(if counts_itself { size } else { 0 })
            }
            Self::Box if rest.starts_with(b"ping ") => {
                let mut ping = Scanner::new(rest, "ping ".len());
                ping.word(usize::MAX)?;
                Some(ping.literal("\n")?.at)
            }
            Self::Box => {
                scanner.literal("frame ")?.word(usize::MAX)?;
                scanner.literal(" ")?.word(usize::MAX)?;
                scanner.literal(" ")?.run(1..=usize::MAX, u8::is_ascii_digit)?;
                let length = scanner.literal(" ")?.number(1..=10, 10)?;
                scanner.literal("\n").map(|_| length)
            }
            Self::Decimal => {
                let length = scanner.skip(b" ").number(1..=10, 10)?;
                if scanner.one_of(b"-:|#,;").is_some() {
                    return Some(length);
                }
                if scanner.run(1..=usize::MAX, |&byte| byte == b' ').is_none() {
                    scanner.literal("\r");
                    scanner.literal("\n")?;
                }
                // `5 ping\n` is more likely a line from server 5 than a frame of five bytes.
                let last = (rest.len() - scanner.rest().len() - 1).saturating_add(length);
                (rest.get(last) != Some(&b'\n')).then_some(length)
            }
            Self::ZeroPadded => scanner.literal("0")?.number(2..=9, 10),
            Self::Varint => scanner.varint(5)?.try_into().ok(),
        }
    }
}

/// The objects and arrays at the start of a stream that consists of them.
fn json_values(data: &[u8], limit: usize) -> Option<Vec<Range<usize>>> {
    let mut frames = Vec::new();
    let mut scanner = Scanner::new(data, 0);
    while frames.len() < limit && scanner.skip(SEPARATORS).at < data.len() {
        let start = scanner.at;
        scanner.one_of(b"{[")?;
        match json::value_end(data, start) {
            Some(end) => scanner.at = end,
            None if data.ends_with(b"\n") => return None,
            None => break,
        }
        frames.push(start..scanner.at);
    }
    (!frames.is_empty()).then_some(frames)
}

/// The complete lines of a text stream, which end with a newline or, as C strings do, with a zero byte.
fn lines(Stream { data, write_ends }: &Stream, terminator: u8, limit: usize) -> Option<Vec<Range<usize>>> {
    let ends = || (0..data.len()).filter(|&offset| data[offset] == terminator);
    as_text(&data[..ends().next()?])?;
    // Unframed text can contain a newline now and then, but not in most writes.
    let terminated = write_ends.iter().filter(|&&end| data[end - 1] == terminator).count();
    if 2 * terminated < write_ends.len() && ends().count() < write_ends.len() {
        return None;
    }
    if terminator == 0 {
        as_text(&data.iter().copied().filter(|&byte| byte != 0).collect::<Vec<_>>())?;
    }
    let lines = ends().take(limit).scan(0, |start, end| Some(std::mem::replace(start, end + 1)..end));
    Some(lines.filter(|line| data[line.clone()].iter().any(|byte| !SPACES.contains(byte))).collect())
}

/// One message for each write from an offset on, without the terminator of the message before.
fn writes(Stream { data, write_ends }: &Stream, mut offset: usize) -> Vec<Range<usize>> {
    let mut frames = Vec::new();
    let is_after_message = offset > 0;
    for &end in &write_ends[write_ends.partition_point(|&end| end <= offset)..] {
        if !is_after_message || data[offset..end].iter().any(|byte| !SEPARATORS.contains(byte)) {
            let is_terminated = is_after_message && data[offset] == b'\n' && frames.is_empty();
            frames.push(offset + usize::from(is_terminated)..end);
        }
        offset = end;
    }
    frames
}

/// Bounds the work for a run. Each stream gets a share by its size; the rest of it is cut at its writes.
const FRAMES_MAX: usize = 200_000;
const SEPARATORS: &[u8] = b" \t\r\n\0";
