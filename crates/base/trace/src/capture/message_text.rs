//! The text and the kind under which a trace shows a message of an unknown protocol.

use ovid_agent::sorted::SortedMap;

use super::json::{self, Controls};

/// Returns the kind and the text of a message.
pub(super) fn describe(payload: &[u8]) -> (String, String) {
    let Some(text) = as_text(payload) else {
        let hex: Vec<_> = payload.iter().take(HEX_BYTES_MAX).map(|byte| format!("{byte:02x}")).collect();
        return (
            "binary".to_owned(),
            hex.join(" ") + &ellipsis(payload.len() > HEX_BYTES_MAX, payload.len()),
        );
    };
    let text = text.trim_end_matches(['\r', '\n']);
    let kind = kind_of_text(text.trim_start());
    (first_chars(&kind, KIND_CHARS_MAX).to_owned(), shortened(text, payload.len()))
}

/// As much as a trace keeps of the text of a message of `size` bytes.
pub(super) fn shortened(text: &str, size: usize) -> String {
    let shown = first_chars(text, TEXT_CHARS_MAX);
    shown.to_owned() + &ellipsis(shown.len() < text.len(), size)
}

fn ellipsis(is_cut: bool, size: usize) -> String {
    if is_cut { format!(" … ({size} bytes)") } else { String::new() }
}

/// Decodes UTF-8, or the modified UTF-8 of Java's `writeUTF`. Returns `None` for binary data.
pub(super) fn as_text(mut payload: &[u8]) -> Option<String> {
    if payload.iter().copied().any(is_control) {
        return None;
    }
    let unit = |high: u8, low: u8| 0xd000 | u16::from(high & 0x3f) << 6 | u16::from(low & 0x3f);
    let mut text = String::new();
    while let Some(chunk) = payload.utf8_chunks().next() {
        text += chunk.valid();
        payload = match payload[chunk.valid().len()..] {
            [] => break,
            [0xc0, 0x80, ref rest @ ..] => {
                text.push('␀');
                rest
            }
            [0xed, a @ 0xa0..0xb0, b @ 0x80..0xc0, 0xed, c @ 0xb0..0xc0, d @ 0x80..0xc0, ref rest @ ..] => {
                text.extend(char::decode_utf16([unit(a, b), unit(c, d)]).flatten());
                rest
            }
            _ => return None,
        };
    }
    Some(text)
}

pub(super) fn first_chars(text: &str, count: usize) -> &str {
    if text.len() <= count {
        return text;
    }
    text.char_indices().nth(count).map_or(text, |(end, _)| &text[..end])
}

/// Whether a byte is a control character that does not occur in text.
pub(super) fn is_control(byte: u8) -> bool {
    matches!(byte, 0..=8 | 0x0b | 0x0c | 0x0e..=0x1f | 0x7f)
}

fn kind_of_text(text: &str) -> String {
    let is_short = first_chars(text, JSON_CHARS_MAX).len() == text.len();
    if text.starts_with(['{', '[']) && is_short && json::members(text, Controls::Allowed).is_some() {
        return kind_of_json(text, 0).unwrap_or_else(|| "json".to_owned());
    }
    let head = first_chars(text, HEAD_CHARS);
    let Some((word, rest)) = first_word(head) else {
        return if head.starts_with(char::is_numeric) { "number" } else { "text" }.to_owned();
    };
    // The first word is the kind, unless it is the name of a field.
    let is_field =
        head.starts_with('{') || rest.starts_with('=') || TYPE_KEYS.contains(&&*word.to_lowercase());
    is_field.then(|| type_field(head)).flatten().unwrap_or(word).to_owned()
}

/// The first word near the start of a text, such as `P1a` or `vote-request`, and the text after it.
fn first_word(text: &str) -> Option<(&str, &str)> {
    let from_word = first_chars(text, HEAD_CHARS).trim_start_matches(|c: char| !c.is_alphabetic());
    let mut rest = from_word.trim_start_matches(is_word);
    while let Some(part) = rest.strip_prefix('-')
        && let after = part.trim_start_matches(char::is_alphabetic)
        && after.len() < part.len()
        && !after.starts_with(is_word)
    {
        rest = after;
    }
    (!from_word.is_empty()).then(|| from_word.split_at(from_word.len() - rest.len()))
}

/// The value in `type=vote`, or in such a field of a Python dictionary or of incomplete JSON.
fn type_field(text: &str) -> Option<&str> {
    fn unquoted(text: &str) -> &str {
        text.strip_prefix(['"', '\'']).unwrap_or(text)
    }
    text.match_indices([':', '=']).find_map(|(at, _)| {
        let before = text[..at].trim_end();
        let name = before.strip_suffix(['"', '\'']).unwrap_or(before).rsplit(|c| !is_word(c)).next()?;
        let name = name.to_ascii_lowercase();
        let is_type =
            name == "kind" || name.strip_suffix("type").is_some_and(|rest| rest.chars().count() <= 8);
        let value = unquoted(text[at + 1..].trim_start());
        value.split(|c| !is_word(c) && c != '-').next().filter(|value| is_type && value.starts_with(is_word))
    })
}

fn kind_of_json(value: &str, depth: usize) -> Option<String> {
    let word = |text: &str| first_word(text).map(|(word, _)| word.to_owned());
    if depth > ENVELOPE_DEPTH_MAX {
        return None;
    }
    if let Some(text) = json::string(value) {
        return word(&text);
    }
    let members = json::members(value, Controls::Allowed)?;
    if value.starts_with('[') {
        return members.iter().take(3).find_map(|(_, item)| kind_of_json(item, depth + 1));
    }
    let simplified = |key: &str| key.to_lowercase().trim_matches(['_', '@', '$']).replace('_', "");
    let fields: SortedMap<String, &str> =
        members.iter().map(|(key, item)| (simplified(key), *item)).collect();
    for (key, item) in TYPE_KEYS.iter().filter_map(|&key| Some((key, *fields.get(key)?))) {
        let label = match (json::string(item), item) {
            (Some(text), _) if first_word(&text).is_some() => return word(&text),
            (Some(text), _) => text,
            _ if item.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit()) => item.to_owned(),
            _ => continue,
        };
        // A number under a short key such as `t` is more often a time or a term.
        if ["type", "kind", "op"].iter().any(|suffix| key.ends_with(suffix)) {
            return (!label.is_empty() && label.chars().all(char::is_alphanumeric))
                .then(|| format!("{key} {label}"));
        }
    }
    ENVELOPE_KEYS.iter().find_map(|&key| kind_of_json(fields.get(key)?, depth + 1)).or_else(|| {
        // An externally tagged enum: {"P1a": {...}}.
        let (tag, _) = members.first()?;
        word(tag).filter(|_| members.iter().all(|(key, _)| key == tag))
    })
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

pub(super) const TEXT_CHARS_MAX: usize = 2000;
const HEX_BYTES_MAX: usize = 256;
pub(super) const KIND_CHARS_MAX: usize = 24;
/// How much of a text is searched for its kind.
const HEAD_CHARS: usize = 200;
/// Longer messages are not parsed as JSON to find their kind.
const JSON_CHARS_MAX: usize = 1 << 16;
const ENVELOPE_DEPTH_MAX: usize = 3;
/// In order of preference, in lower case and without punctuation.
#[rustfmt::skip]
const TYPE_KEYS: [&str; 15] = [
    "type", "msgtype", "messagetype", "mtype", "kind", "tag", "t",
    "op", "cmd", "command", "action", "method", "verb", "event", "phase",
];
const ENVELOPE_KEYS: [&str; 5] = ["body", "msg", "message", "payload", "data"];

#[cfg(test)]
mod tests {
    use super::describe;

    #[test]
    fn kinds() {
        for (text, kind) in [
            ("P1a 3 4", "P1a"),
            ("2|vote-request|song", "vote-request"),
            ("from=1 type=ack", "ack"),
            ("17", "number"),
            (r#"{"from": 1, "Msg_Type": "PREPARE"}"#, "PREPARE"),
            (r#"{"t": 1.5, "op": "add"}"#, "add"),
            (r#"{"type": 3}"#, "type 3"),
            (r#"{"from": 0, "body": {"P2b": {"slot": 1}}}"#, "P2b"),
            (r#"[1, "commit", Infinity]"#, "commit"),
            (r#"{"a": 1, "b": 2}"#, "json"),
            ("{'sender': 1, 'type': 'ping'}", "ping"),
            (&"[".repeat(5000), "text"),
        ] {
            assert_eq!(describe(text.as_bytes()).0, kind, "{text:.50}");
        }
    }

    #[test]
    fn java_strings_are_text_and_other_bytes_are_hex() {
        assert_eq!(describe(b"say \xed\xa0\xbd\xed\xb8\x80"), ("say".into(), "say 😀".into()));
        assert_eq!(describe(b"\x80\x04a"), ("binary".into(), "80 04 61".into()));
        assert!(describe(&[0; 1000]).1.ends_with("00 … (1000 bytes)"));
    }
}
