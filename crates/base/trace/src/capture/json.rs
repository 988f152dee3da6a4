//! JSON as servers write it. Python's `json` module writes `NaN` and `Infinity`, and hand-written encoders
//! leave control characters in strings, all of which `serde_json` rejects. Values remain text, so fields keep
//! their order and numbers their digits.

use super::scanner::Scanner;

/// Whether a string may contain control characters without escaping them.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Controls {
    Allowed,
    Rejected,
}

/// The end of the value at an offset, if the value is valid and complete.
pub(super) fn value_end(data: &[u8], offset: usize) -> Option<usize> {
    let mut scanner = Scanner::new(data, offset);
    value(&mut scanner, Controls::Allowed, 0, &mut |_, _| ()).map(|()| scanner.at)
}

/// The decoded keys and the values of an object or an array, whose keys are empty. `None` for invalid JSON.
pub(super) fn members(text: &str, controls: Controls) -> Option<Vec<(String, &str)>> {
    let mut scanner = Scanner::new(text.as_bytes(), 0);
    let mut members = Vec::new();
    let as_str = |bytes| str::from_utf8(bytes).unwrap_or_default();
    value(scanner.skip(SPACES), controls, 0, &mut |key, item| {
        members.push((string(as_str(key)).unwrap_or_default(), as_str(item)));
    })?;
    scanner.skip(SPACES).rest().is_empty().then_some(members)
}

/// Decodes a valid value if it is a string. A lone surrogate becomes a question mark.
pub(super) fn string(value: &str) -> Option<String> {
    let mut rest = value.strip_prefix('"')?.strip_suffix('"')?;
    let mut units = Vec::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let (unit, length) = match ESCAPES.iter().position(|&letter| escape.starts_with(char::from(letter))) {
            Some(index) => (b"\"\\/\x08\x0c\n\r\t"[index].into(), 1),
            None => (u16::from_str_radix(escape.get(1..5)?, 16).ok()?, 5),
        };
        units.push(unit);
        rest = &escape[length..];
    }
    units.extend(rest.encode_utf16());
    Some(char::decode_utf16(units).map(|decoded| decoded.unwrap_or('?')).collect())
}

pub(super) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// A valid value with uniform spaces and escapes, so that equal values have equal texts.
pub(super) fn normalize(value: &str) -> String {
    let mut scanner = Scanner::new(value.as_bytes(), 0);
    let mut text = String::new();
    loop {
        let start = scanner.skip(SPACES).at;
        if let Some(sign) = scanner.one_of(b"{}[],:") {
            text.push(sign.into());
            text.extend(b",:".contains(&sign).then_some(' '));
        } else if scalar(&mut scanner, Controls::Allowed).is_some() {
            let scalar = &value[start..scanner.at];
            text += &string(scalar).map_or_else(|| scalar.to_owned(), |decoded| quote(&decoded));
        } else {
            return text;
        }
    }
}

/// Scans a value, and calls `visit` with the key and the value of each of its members.
fn value<'a>(
    scanner: &mut Scanner<'a>,
    controls: Controls,
    depth: usize,
    visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
) -> Option<()> {
    let close = match scanner.one_of(b"{[") {
        None => return scalar(scanner, controls),
        Some(_) if depth == DEPTH_MAX => return None,
        Some(b'{') => b'}',
        Some(_) => b']',
    };
    let mut is_closed = scanner.skip(SPACES).one_of(&[close]).is_some();
    while !is_closed {
        let mut key: &[u8] = &[];
        if close == b'}' {
            let start = scanner.skip(SPACES).at;
            string_end(scanner.literal("\"")?, controls)?;
            key = scanner.since(start);
            scanner.skip(SPACES).literal(":")?;
        }
        let start = scanner.skip(SPACES).at;
        value(scanner, controls, depth + 1, &mut |_, _| ())?;
        visit(key, scanner.since(start));
        is_closed = scanner.skip(SPACES).one_of(&[b',', close])? == close;
    }
    Some(())
}

fn scalar(scanner: &mut Scanner<'_>, controls: Controls) -> Option<()> {
    if scanner.literal("\"").is_some() {
        return string_end(scanner, controls);
    }
    if CONSTANTS.iter().any(|constant| scanner.literal(constant).is_some()) {
        return Some(());
    }
    let digits = |scanner: &mut Scanner<'_>| scanner.run(1..=usize::MAX, u8::is_ascii_digit).map(drop);
    scanner.literal("-");
    if scanner.literal("0").is_none() {
        digits(scanner)?;
    }
    if scanner.literal(".").is_some() {
        digits(scanner)?;
    }
    if scanner.one_of(b"eE").is_some() {
        scanner.one_of(b"+-");
        digits(scanner)?;
    }
    Some(())
}

/// Scans a string from after its opening quote.
fn string_end(scanner: &mut Scanner<'_>, controls: Controls) -> Option<()> {
    let is_plain =
        |&byte: &u8| byte != b'"' && byte != b'\\' && (byte >= b' ' || controls == Controls::Allowed);
    loop {
        scanner.run(0..=usize::MAX, is_plain);
        if scanner.one_of(b"\"\\")? == b'"' {
            return Some(());
        }
        if scanner.one_of(ESCAPES).is_none() {
            scanner.literal("u")?.number(4..=4, 16)?;
        }
    }
}

/// Bounds the recursion. A value that is nested more deeply counts as invalid.
const DEPTH_MAX: usize = 128;
const SPACES: &[u8] = b" \t\n\r";
const ESCAPES: &[u8] = b"\"\\/bfnrt";
const CONSTANTS: [&str; 6] = ["true", "false", "null", "NaN", "Infinity", "-Infinity"];
