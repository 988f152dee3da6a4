//! What the servers have sent to one start of a command, in a form that can be compared between runs.
//!
//! Nothing here knows what an answer means. It only leaves out the parts that differ from request to request
//! whatever the answer is: numbers, the headers of HTTP, and the ciphertext of TLS.

use std::fmt;

use ovid_agent::text::printable;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Answer(String);

impl Answer {
    /// Takes the bytes of each server that has sent any.
    pub(super) fn of(streams: &[Vec<u8>]) -> Option<Self> {
        let texts: Vec<_> = streams.iter().map(|bytes| comparable(bytes)).collect();
        (!texts.is_empty()).then(|| Self(texts.join(" ")))
    }

    pub(super) fn digest(&self) -> u64 {
        ovid_engine::hash(self)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.0.split_whitespace().collect::<Vec<_>>().join(" ");
        let shown: String = line.chars().take(SHOWN_CHARS_MAX).collect();
        write!(f, "{}", printable(&shown, ""))
    }
}

fn comparable(bytes: &[u8]) -> String {
    if let count @ 1.. = count_tls_records(bytes) {
        return format!("{count} records of TLS");
    }
    let text = String::from_utf8_lossy(bytes);
    let mut responses = text.split("HTTP/1.");
    let mut result = without_numbers(responses.next().unwrap_or_default());
    for response in responses {
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
        let status = head.split_whitespace().nth(1).unwrap_or_default();
        result.extend(["HTTP ", status, " ", &without_numbers(body)]);
    }
    result
}

/// Replaces each word that has a digit, such as a count, a time or a UUID, by `#`.
fn without_numbers(text: &str) -> String {
    let is_separator = |it: char| !it.is_alphanumeric() && it != '-';
    let mut result = String::new();
    for piece in text.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        result.extend([if word.contains(|it: char| it.is_ascii_digit()) { "#" } else { word }, separator]);
    }
    result
}

/// RFC 8446, section 5.1: a record begins with its type, a version and its length.
fn count_tls_records(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while let [20..=23, 3, _, high, low, rest @ ..] = bytes {
        count += 1;
        bytes = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..).unwrap_or_default();
    }
    count
}

const SHOWN_CHARS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parts_that_differ_between_requests_are_left_out() {
        assert_eq!(comparable(b"-ERR job 17 of 3f2a-beef\r\n"), "-ERR job # of #\r\n");
        assert_eq!(
            comparable(b"HTTP/1.1 200 \r\nDate: Mon\r\n\r\nn=7;HTTP/1.1 503 \r\n\r\n"),
            "HTTP 200 n=#;HTTP 503 "
        );
        assert_eq!(comparable(b"\x16\x03\x03\0\x02ab\x17\x03\x03\0\x01c"), "2 records of TLS");
    }
}
