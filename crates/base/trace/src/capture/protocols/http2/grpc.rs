//! The messages and statuses of gRPC. Without their schema, the fields of Protocol Buffers have only numbers.

use crate::capture::json;
use crate::capture::message_text::as_text;
use crate::capture::protocols::side::{Part, Rank};
use crate::capture::protocols::text::{SHOWN_BYTES_MAX, escaped, hex, joined};
use crate::capture::scanner::Scanner;

/// Appends the data of a frame to a call's `body`, and takes the messages that are then complete.
pub(super) fn messages(kind: &str, body: &mut Vec<u8>, data: &[u8]) -> Part {
    body.extend(data);
    let (mut scanner, mut texts, mut end) = (Scanner::new(body, 0), Vec::new(), 0);
    while let Some([compression]) = scanner.array()
        && let Some(message) = scanner.big_endian(4).and_then(|size| scanner.take(size))
    {
        texts.push(match compression {
            0 => fields(message, 0).unwrap_or_else(|| escaped(message)),
            _ => format!("{} compressed bytes", message.len()),
        });
        end = scanner.at;
    }
    if texts.is_empty() {
        return Part::new(kind, format!("{} bytes of a message so far", body.len())).with_rank(Rank::Routine);
    }
    body.drain(..end);
    Part::new(kind, joined(texts, "\n"))
}

pub(super) fn status(code: &str, message: Option<&[u8]>) -> String {
    let name = code.parse().ok().and_then(|code: usize| STATUS_NAMES.get(code)).unwrap_or(&code);
    let message: Vec<u8> = percent_encoding::percent_decode(message.unwrap_or_default()).collect();
    format!("{name}{}{}", if message.is_empty() { "" } else { ": " }, escaped(&message))
}

/// `None` unless the bytes are a message.
fn fields(message: &[u8], depth: usize) -> Option<String> {
    let (mut scanner, mut text) = (Scanner::new(message, 0), String::new());
    while !scanner.rest().is_empty() && text.len() < SHOWN_BYTES_MAX {
        let tag = scanner.varint(5).filter(|tag| tag >> 3 != 0)?;
        let value = match tag & 7 {
            VARINT => integer(scanner.varint(10)?),
            FIXED_64 => format!("{:#018x}", u64::from_le_bytes(scanner.array()?)),
            FIXED_32 => format!("{:#010x}", u32::from_le_bytes(scanner.array()?)),
            DELIMITED => {
                let size = scanner.varint(5)?.try_into().ok()?;
                delimited(scanner.take(size)?, depth + 1)
            }
            _ => return None,
        };
        text.extend([if text.is_empty() { "" } else { ", " }, &(tag >> 3).to_string(), ": ", &value]);
    }
    Some(format!("{{{text}}}"))
}

/// A number just below 2^64 is most likely negative.
fn integer(value: u64) -> String {
    i32::try_from(value.cast_signed()).map_or_else(|_| value.to_string(), |small| small.to_string())
}

/// Strings, bytes and messages share one wire type. Many strings are valid messages too, so text comes first,
/// unless it begins with a newline, which is also the tag of field 1.
fn delimited(data: &[u8], depth: usize) -> String {
    let text = as_text(data).map(|_| json::quote(&escaped(data)));
    let may_be_message = depth < DEPTH_MAX && (text.is_none() || data.starts_with(b"\n"));
    let message = if may_be_message { fields(data, depth) } else { None };
    message.or(text).unwrap_or_else(|| format!("<{}>", hex(data)))
}

const DEPTH_MAX: usize = 8;
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;
#[rustfmt::skip]
const STATUS_NAMES: [&str; 17] = [
    "OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS",
    "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE",
    "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
];
