//! Shows the values inside messages. Each function stops once it has more text than a trace keeps.

use std::fmt::Write;

use crate::capture::json;
use crate::capture::message_text::{TEXT_CHARS_MAX, first_chars, is_control};

/// Text with escapes for control characters and for bytes that are not UTF-8.
pub(super) fn escaped(data: &[u8]) -> String {
    let mut text = String::new();
    let escape =
        |text: &mut String, byte: u8| write!(text, "\\x{byte:02x}").expect("a String accepts any write");
    for chunk in data[..data.len().min(SHOWN_BYTES_MAX)].utf8_chunks() {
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

/// One of several values, in quotes if its ends would otherwise be unclear.
pub(super) fn word(data: &[u8]) -> String {
    let text = escaped(data);
    let is_unclear = text.is_empty()
        || text.starts_with(['[', '('])
        || text.contains(|c: char| c == '"' || c.is_whitespace());
    if is_unclear { json::quote(&text) } else { text }
}

pub(super) fn beginning(text: &str, chars_max: usize) -> String {
    let kept = first_chars(text, chars_max);
    format!("{kept}{}", if kept.len() < text.len() { " …" } else { "" })
}

pub(super) fn hex(data: &[u8]) -> String {
    joined(data.iter().map(|byte| format!("{byte:02x}")), "")
}

pub(super) fn joined(items: impl IntoIterator<Item = String>, separator: &str) -> String {
    let mut items = items.into_iter();
    let mut text = items.next().unwrap_or_default();
    while text.len() < SHOWN_BYTES_MAX
        && let Some(item) = items.next()
    {
        text.extend([separator, &item]);
    }
    text
}

/// Compares without regard to case.
pub(super) fn is_one_of(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

pub(super) const SHOWN_BYTES_MAX: usize = 4 * (TEXT_CHARS_MAX + 1);
