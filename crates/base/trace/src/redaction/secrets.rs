//! Decides which values are secrets, and finds them in any text.
//!
//! Hiding `postgres` or `test` everywhere would ruin a report, and give the password away. So the shorter and
//! plainer a value is, the clearer the name of its variable must be, and a plain word counts only as a whole.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use ovid_agent::sorted::SortedSet;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::PLACEHOLDER;
use super::forms::{self, Source};
use super::sieve::Sieve;

pub(super) struct Secrets {
    all: Vec<Secret>,
    /// Each secret in each encoding.
    patterns: Vec<Pattern>,
    /// For the beginning of each pattern, and for the [`FRAGMENT_BYTES`] at the end of a long one.
    sieve: Sieve,
}

/// Where a placeholder is to be used.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Use {
    Name,
    Command,
}

struct Secret {
    /// Unique. That of its variable, perhaps with a dot and a number, or only a number if it is from a text.
    name: String,
    value: String,
}

struct Pattern {
    bytes: Vec<u8>,
    /// Whether it counts only as a whole word.
    is_word: bool,
}

impl Secrets {
    pub(super) fn new<'a>(variables: &[(&str, &str)], texts: impl IntoIterator<Item = &'a str>) -> Self {
        let is_label = |name: &str| LABELS.iter().any(|it| name.to_uppercase().ends_with(it));
        let labels = variables.iter().filter(|(name, _)| is_label(name));
        let words = labels.flat_map(|(_, value)| value.split(|it: char| !it.is_alphanumeric()));
        let public: SortedSet<_> = words.chain(COMMON.split_whitespace()).map(str::to_lowercase).collect();
        let mut all: Vec<Secret> = Vec::new();
        let mut add = |source: &str, value: &str| {
            let least = if value.bytes().all(|it| it.is_ascii_digit()) { DIGITS_MIN } else { BYTES_MIN };
            let is_public = is_word(value) && public.contains(&value.to_lowercase());
            if value.len() >= least && !is_public && all.iter().all(|it| it.value != value) {
                let count = all.iter().filter(|it| it.name.split('.').next() == Some(source)).count();
                let name = if count == 0 { source.to_owned() } else { format!("{source}.{}", count + 1) };
                all.push(Secret { name, value: value.to_owned() });
            }
        };
        for &(name, value) in variables {
            let name: String = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
            let lines = value.lines().map(str::trim).filter(|it| !it.starts_with("-----"));
            lines.filter(|line| is_secret(&name, line)).for_each(|line| add(&name, line));
            credentials(value).for_each(|it| add(&name, it));
        }
        for text in texts {
            credentials(text).filter(|it| !is_word(it)).for_each(|it| add(FROM_TEXT, it));
        }
        // Of two secrets that begin alike, a placeholder stands for the longer one.
        all.sort_by_key(|it| std::cmp::Reverse(it.value.len()));
        let patterns: Vec<_> = all.iter().flat_map(|it| Pattern::all_of(&it.value)).collect();
        let anchors = patterns.iter().flat_map(|it| [Some(&it.bytes[..]), it.ending()]).flatten();
        Self { sieve: Sieve::new(anchors), all, patterns }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn value_of(&self, name: &str) -> Option<&str> {
        self.all.iter().find(|it| it.name == name).map(|it| it.value.as_str())
    }

    /// Their places, which may overlap. A long secret also counts if a report has cut it short.
    pub(super) fn find(&self, data: &[u8]) -> Vec<Range<usize>> {
        let (mut spans, mut start) = (Vec::new(), 0);
        while let Some(at) = (!self.is_empty()).then(|| self.sieve.next(data, start)).flatten() {
            for pattern in &self.patterns {
                spans.extend(pattern.beginning_at(data, at).or_else(|| pattern.ending_at(data, at)));
            }
            start = at + 1;
        }
        spans
    }

    /// The beginning of a secret with which the first bytes of a message end.
    pub(super) fn beginning_at_end(&self, data: &[u8]) -> Option<Range<usize>> {
        let lengths = self.all.iter().filter_map(|it| {
            let value = it.value.as_bytes();
            let mut lengths = (BYTES_MIN..value.len().min(data.len() + 1)).rev();
            lengths.find(|&it| data[data.len() - it] == value[0] && data.ends_with(&value[..it]))
        });
        lengths.max().map(|length| data.len() - length..data.len())
    }

    pub(super) fn with_placeholders<'a>(&self, text: &'a str, purpose: Use) -> Cow<'a, str> {
        let (mut shown, mut end) = (String::new(), 0);
        let is_wanted = |it: &&Secret| match purpose {
            Use::Name => !is_word(&it.value),
            // A command cannot get back a secret whose only source it is.
            Use::Command => !it.name.starts_with(FROM_TEXT),
        };
        let mut spans = self.find(text.as_bytes());
        spans.sort_by_key(|span| (span.start, std::cmp::Reverse(span.end)));
        for span in spans {
            let value = text.get(span.clone()).filter(|_| span.start >= end);
            if let Some(secret) = self.all.iter().filter(is_wanted).find(|it| Some(&*it.value) == value) {
                shown.extend([&text[end..span.start], PLACEHOLDER, &secret.name, "@"]);
                end = span.end;
            }
        }
        if end == 0 { text.into() } else { (shown + &text[end..]).into() }
    }
}

impl Pattern {
    /// A value in its [`escaped`] forms, and at each of the three offsets in Base64.
    fn all_of(value: &str) -> Vec<Self> {
        let mut all = escaped(value);
        for offset in 0..3 {
            let text = BASE64_STANDARD_NO_PAD.encode([&[0; 2][..offset], value.as_bytes()].concat());
            // The other characters also depend on the neighbouring bytes.
            let own = &text[(8 * offset).div_ceil(6)..8 * (offset + value.len()) / 6];
            all.extend((own.len() >= FRAGMENT_BYTES).then(|| own.to_owned()));
        }
        let is_whole =
            is_word(value) || value.len() < DIGITS_MIN || value.bytes().all(|it| it.is_ascii_digit());
        all.into_iter().map(|it| Self { is_word: is_whole && it == value, bytes: it.into() }).collect()
    }

    fn ending(&self) -> Option<&[u8]> {
        (!self.is_word && self.bytes.len() > FRAGMENT_BYTES)
            .then(|| &self.bytes[self.bytes.len() - FRAGMENT_BYTES..])
    }

    fn beginning_at(&self, data: &[u8], at: usize) -> Option<Range<usize>> {
        let end = at + self.bytes.iter().zip(&data[at..]).take_while(|(one, other)| one == other).count();
        let is_found = if end - at < self.bytes.len() {
            end - at >= BYTES_MIN.max(self.bytes.len() / 2)
                && ELLIPSES.iter().any(|it| data[end..].starts_with(it))
                || is_fragment(&data[at..end])
                    && (end == data.len() || CUTS.iter().any(|it| data[end..].starts_with(it)))
        } else {
            !self.is_word || begins_word(&data[..at]) && !data.get(end).copied().is_some_and(is_in_word)
        };
        is_found.then_some(at..end)
    }

    fn ending_at(&self, data: &[u8], at: usize) -> Option<Range<usize>> {
        let end = at + self.ending().filter(|it| data[at..].starts_with(it))?.len();
        let pairs = self.bytes.iter().rev().zip(data[..end].iter().rev());
        let start = end - pairs.take_while(|(one, other)| one == other).count();
        let is_cut = start == 0 || CUTS.iter().any(|it| data[..start].ends_with(it));
        (is_cut && is_fragment(&data[start..end])).then_some(start..end)
    }
}

/// A value as it is, and as the usual libraries write it in JSON, in a URL, in a string literal and in HTML.
fn escaped(value: &str) -> SortedSet<String> {
    let quoted = serde_json::Value::from(value).to_string();
    let json = &quoted[1..quoted.len() - 1];
    let with_codes = |is_coded: fn(char) -> bool| {
        let code = |unit: &u16| format!("\\u{unit:04x}");
        let pieces = json.chars().map(|it| {
            let codes: Vec<_> = it.encode_utf16(&mut [0; 2]).iter().map(code).collect();
            if is_coded(it) { codes.concat() } else { it.to_string() }
        });
        pieces.collect::<String>()
    };
    let (python, go) = (with_codes(|it| !it.is_ascii()), with_codes(|it| "&<>".contains(it)));
    let literal = value.replace('\\', "\\\\");
    let html = value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    let mut all = vec![value.to_owned(), json.to_owned(), python.replace('/', "\\/"), python, go];
    all.extend([literal.replace('\'', "\\'"), literal, html]);
    for reserved in [RESERVED, RESERVED_IN_PATH, RESERVED_IN_JAVASCRIPT] {
        let url = utf8_percent_encode(value, reserved).to_string();
        all.extend([url.replace("%20", "+"), url]);
    }
    all.into_iter().collect()
}

/// Whether the name of a variable makes its value a secret.
fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_uppercase();
    let parts: Vec<_> = name.split('_').collect();
    let is_setting = parts.last().is_some_and(|last| SETTINGS.split_whitespace().any(|it| it == *last));
    let is_clear = !is_setting
        && name != "PWD"
        && (1..=parts.len())
            .any(|count| forms::names_credential(parts[..count].join("_").to_lowercase().as_bytes()));
    if name.contains("WEBHOOK") && value.starts_with("https://") {
        return true;
    }
    if value.starts_with('/') {
        // So does one in 64 keys in Base64.
        return is_clear && !Path::new(value).exists() && !value.contains('.');
    }
    let is_unusual = value.len() >= 2 * FRAGMENT_BYTES || value.len() >= FRAGMENT_BYTES && !is_word(value);
    let has_hint = HINTS.iter().any(|it| name.replace("AUTHOR_", "").contains(it));
    let is_key = parts.last() == Some(&"KEY") && value.len() >= DIGITS_MIN && !is_word(value);
    is_clear || !is_setting && (has_hint && is_unusual || is_key)
}

/// The credentials of a usual form in a text, unless they are computed.
fn credentials(text: &str) -> impl Iterator<Item = &str> {
    let spans = forms::find(text.as_bytes(), Source::Configuration).into_iter();
    let values = spans.filter_map(|span| text.get(span)?.split_whitespace().next_back());
    values.filter(|it| !it.contains(['$', '`', '{', '(']))
}

fn is_word(value: &str) -> bool {
    value.len() < 2 * FRAGMENT_BYTES && value.bytes().all(|it| it.is_ascii_alphabetic())
}

fn is_fragment(bytes: &[u8]) -> bool {
    bytes.len() >= FRAGMENT_BYTES && str::from_utf8(bytes).is_ok_and(|it| !is_word(it))
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Whether a word can begin after this text, which may end with an escape such as `\n`, `%3D` or a colour.
fn begins_word(before: &[u8]) -> bool {
    match before {
        [.., b'\\', _] | [.., b'%', _, _] | [.., b'0'..=b'9' | b'[', b'm'] | [] => true,
        [.., last] => !is_in_word(*last),
    }
}

const BYTES_MIN: usize = 4;
/// A shorter number is as likely a port or a count.
const DIGITS_MIN: usize = 6;
const FRAGMENT_BYTES: usize = 8;
const FROM_TEXT: &str = "0";
/// What is beside a text that has been cut short.
const CUTS: [&[u8]; 9] = [b"\"...", b"\n", b"...", "…".as_bytes(), " …".as_bytes(), b"[", b" [", b"]", b"| "];
/// After these, half of a short secret counts too.
const ELLIPSES: [&[u8]; 4] = [b"...", b"\"...", "…".as_bytes(), " …".as_bytes()];
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');
const RESERVED_IN_JAVASCRIPT: &AsciiSet =
    &RESERVED.remove(b'!').remove(b'\'').remove(b'(').remove(b')').remove(b'*');
/// A variable with such a part may have a secret.
const HINTS: [&str; 6] = ["TOKEN", "SECRET", "PASS", "CREDENTIAL", "KEY", "AUTH"];
/// A variable that ends with such a part only says something about a secret.
const SETTINGS: &str = "FILE PATH DIR URL URI ENDPOINT HOST PORT SOCK NAME USER USERNAME METHOD MODE TYPE \
    ALGORITHM HEADER PREFIX TTL TIMEOUT EXPIRY LENGTH COUNT ENABLED REQUIRED";
/// The words in a variable with such an ending appear all over a report, so they cannot be kept secret.
const LABELS: [&str; 7] = ["USER", "NAME", "_DB", "DATABASE", "HOST", "HOME", "PATH"];
/// Nor can the usual defaults, or the words of verdicts and of the commands that repeat a run.
const COMMON: &str = "admin changeme default demo dummy example fake guest local localhost mariadb minio mongo \
    mysql pass passwd password postgres rabbitmq redis root secret server test testing tests token trust user \
    attempt crash date disabled empty enabled error failed failure false faults hash hidden holds invalid kill \
    latest limit none null omit only ovid passed point requests saved seed seeds skipped store system time \
    true unknown valid";
