//! Recognises the messages of HTTP/1 and of RESP, the protocol of Redis. Both span several lines.

use std::fmt::Write;
use std::ops::Range;

use super::framing::Stream;
use super::json;
use super::message_text::{is_control, is_space};
use super::scanner::Scanner;

/// The messages at the start of a stream. `None` if it has another protocol.
pub(super) fn cut(stream: &Stream, limit: usize) -> Option<Vec<Range<usize>>> {
    Some(cut_http(stream, limit)).filter(|spans| !spans.is_empty()).or_else(|| cut_resp(stream, limit))
}

/// The kind and the text of a message of one of these protocols.
pub(super) fn describe(payload: &[u8]) -> Option<(String, String)> {
    if let Some((kind, _)) = start_line(payload, 0) {
        return Some((
            text(&kind),
            text(payload).replace("\r\n", "\n").trim_end_matches(is_space).to_owned(),
        ));
    }
    let mut words = Vec::new();
    let mut scanner = Scanner::new(payload, 0);
    resp_value(&mut scanner, |word| words.extend((words.len() < SHOWN_MAX).then_some(word)))?;
    if scanner.at != payload.len() {
        return None;
    }
    let kind = match (payload[0], words.first()) {
        (b'*', Some(word)) if !word.is_empty() && word.iter().all(u8::is_ascii_alphabetic) => {
            text(word).to_uppercase()
        }
        (b'-', _) => "error".to_owned(),
        _ => "reply".to_owned(),
    };
    if !AGGREGATES.contains(&payload[0]) {
        return Some((kind, text(words.first()?)));
    }
    let is_plain = |word: &str| !word.is_empty() && !word.contains(|c| c == '"' || is_space(c));
    let quoted =
        words.into_iter().map(text).map(|word| if is_plain(&word) { word } else { json::quote(&word) });
    let shown = quoted.collect::<Vec<_>>().join(" ");
    Some((kind, if shown.is_empty() { "(empty)".to_owned() } else { shown }))
}

/// The kind of the HTTP message at an offset, and its status, which is 0 for a request.
fn start_line(data: &[u8], offset: usize) -> Option<(Vec<u8>, usize)> {
    let mut scanner = Scanner::new(data, offset);
    if scanner.literal("HTTP/1.").is_some() {
        scanner.one_of(b"01")?;
        let status = scanner.literal(" ")?.number(3..=3, 10)?;
        return scanner.line(200).map(|_| (format!("HTTP {status:03}").into_bytes(), status));
    }
    scanner.run(3..=10, u8::is_ascii_uppercase)?;
    scanner.literal(" ")?.word(8000)?;
    let kind = scanner.since(offset).split(|&byte| byte == b'?').next()?;
    scanner.literal(" HTTP/1.")?.one_of(b"01")?;
    scanner.line(0).map(|_| (kind.to_vec(), 0))
}

fn cut_http(stream: &Stream, limit: usize) -> Vec<Range<usize>> {
    let data = &stream.data;
    let mut spans = Vec::new();
    let mut offset = 0;
    while spans.len() < limit
        && let Some((_, status)) = start_line(data, offset)
        && let Some(body) = after_blank_line(data, offset)
    {
        let head = String::from_utf8_lossy(&data[offset..body]).to_ascii_lowercase();
        let values = |name| head.split('\n').filter_map(move |line| line.strip_prefix(name));
        let mut span = offset..body;
        let has_body = start_line(data, body).is_none() && !matches!(status, 100..200 | 204 | 304);
        if has_body && values("transfer-encoding:").any(|value| value.contains("chunked")) {
            // A body may stream for the whole run, so only chunks written together form one message.
            while spans.len() + 1 < limit
                && let Some((end, is_last)) = chunk(data, span.end)
            {
                if stream.write_ends.binary_search(&span.end).is_ok() {
                    spans.push(span.clone());
                    span.start = span.end;
                }
                span.end = end;
                if is_last {
                    break;
                }
            }
        } else if has_body {
            let length = values("content-length:").find_map(|value| {
                let mut scanner = Scanner::new(value.as_bytes(), 0);
                scanner.skip(b" ").number(1..=12, 10).filter(|_| scanner.rest() == b"\r")
            });
            // Without a length, a request has no body, and a response lasts until the connection ends.
            span.end += length.unwrap_or(if status == 0 { 0 } else { usize::MAX }).min(data.len() - body);
        }
        offset = span.end;
        spans.push(span);
    }
    spans
}

/// The end of the complete chunk at an offset, and whether it is the last one of its body.
fn chunk(data: &[u8], offset: usize) -> Option<(usize, bool)> {
    let mut scanner = Scanner::new(data, offset);
    let size = scanner.number(1..=12, 16)?;
    let extension_max = scanner.literal(";").map_or(0, |_| 200);
    scanner.line(extension_max)?;
    let end =
        if size == 0 { after_blank_line(data, scanner.at - 2)? } else { size.checked_add(scanner.at + 2)? };
    (end <= data.len()).then_some((end, size == 0))
}

fn after_blank_line(data: &[u8], offset: usize) -> Option<usize> {
    Some(offset + data[offset..].windows(4).position(|window| window == b"\r\n\r\n")? + 4)
}

fn cut_resp(Stream { data, write_ends }: &Stream, limit: usize) -> Option<Vec<Range<usize>>> {
    let mut spans = Vec::new();
    let (mut offset, mut others) = (0, 0);
    // An incomplete value is scanned again from its next write on, which could take quadratic time.
    let mut rescans_left = data.len().saturating_mul(16);
    while offset < data.len() && spans.len() < limit {
        let mut scanner = Scanner::new(data, offset);
        let mut end = resp_value(&mut scanner, |_| ()).map(|()| scanner.at);
        if end.is_none() {
            // A primary sends its snapshot in the middle of such a stream.
            others += 1;
            rescans_left = rescans_left.checked_sub(scanner.at - offset)?;
            end = write_ends.get(write_ends.partition_point(|&end| end <= offset)).copied();
        }
        if 2 * others > spans.len() + 1 {
            return None;
        }
        spans.push(offset..end?);
        offset = end?;
    }
    (2 * others < spans.len()).then_some(spans)
}

/// Scans a complete value, and calls `visit` with each of its strings and numbers.
fn resp_value<'a>(scanner: &mut Scanner<'a>, mut visit: impl FnMut(&'a [u8])) -> Option<()> {
    let mut left: usize = 1;
    while left > 0 {
        left -= 1;
        let sign = scanner.one_of(b"$=!*~>%-+:,#(_")?;
        if sign == b'_' || (b"$*".contains(&sign) && scanner.rest().starts_with(b"-1\r")) {
            scanner.line(usize::MAX)?;
            visit(b"(nil)");
        } else if b"-+:,#(".contains(&sign) {
            visit(scanner.line(usize::MAX)?);
        } else {
            let count = scanner.number(1..=10, 10)?;
            let rest = scanner.literal("\r\n")?.rest();
            if AGGREGATES.contains(&sign) {
                left = left.saturating_add(count.saturating_mul(if sign == b'%' { 2 } else { 1 }));
            } else {
                Scanner::new(rest, count).literal("\r\n")?;
                scanner.at += count + 2;
                visit(&rest[..count]);
            }
        }
    }
    Some(())
}

/// The beginning of some bytes, with escapes for control characters and for bytes that are not UTF-8.
fn text(data: &[u8]) -> String {
    let mut text = String::new();
    let escape =
        |text: &mut String, byte: u8| write!(text, "\\x{byte:02x}").expect("a String accepts any write");
    for chunk in data[..data.len().min(SHOWN_MAX)].utf8_chunks() {
        for character in chunk.valid().chars() {
            match u8::try_from(character) {
                Ok(byte) if is_control(byte) => escape(&mut text, byte),
                _ => text.push(character),
            }
        }
        chunk.invalid().iter().for_each(|&byte| escape(&mut text, byte));
    }
    text
}

/// The signs of the RESP values that contain other values.
const AGGREGATES: &[u8] = b"*~>%";
/// Limits both the bytes of a word and the words of a message.
const SHOWN_MAX: usize = 4096;
