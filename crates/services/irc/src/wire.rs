//! The IRC line format (RFC 1459 and 2812) with IRCv3 message tags.
//!
//! [`Line`] parses lines from clients, and [`Reply`] builds lines from the server. For any input, a `Reply`
//! is exactly one line with exactly the given parameters, so user text cannot inject a command.

mod text;

use std::borrow::Cow;

use thiserror::Error;

pub(crate) use self::text::pieces;
pub use self::text::{beginning, fold, matches_mask, parse_time, time_of};

/// The maximum length of a line in bytes, excluding tags and the trailing `\r\n`.
pub(crate) const LINE_BYTES_MAX: usize = 510;
/// The maximum size of a client's tags in bytes, including the leading `@` and the trailing space.
pub(crate) const TAGS_BYTES_MAX: usize = 4096;

/// A parsed line from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line<'a> {
    /// The names and values of the tags, in order. A missing value is empty.
    pub tags: Vec<(&'a str, Cow<'a, str>)>,
    /// The command in upper case.
    pub command: String,
    pub params: Vec<&'a str>,
}

/// Why a line cannot be parsed. The line is ignored, and later lines are unaffected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum LineError {
    #[error("a line is limited to 512 bytes, plus 4096 bytes of tags")]
    TooLong,
    #[error("the line is not valid UTF-8")]
    NotUtf8,
    /// The line has no command.
    #[error("the line is empty")]
    Empty,
}

impl<'a> Line<'a> {
    /// Parses one line without its terminator.
    pub(crate) fn parse(line: &'a [u8]) -> Result<Self, LineError> {
        let end = if line.starts_with(b"@") { line.iter().position(|byte| *byte == b' ') } else { None };
        let (tags, rest) = end.map_or((&[][..], line), |end| line.split_at(end + 1));
        if tags.len() > TAGS_BYTES_MAX || rest.len() > LINE_BYTES_MAX {
            return Err(LineError::TooLong);
        }
        let text = |bytes| std::str::from_utf8(bytes).map_err(|_| LineError::NotUtf8);
        let (tags, mut rest) = (text(tags)?, text(rest)?.trim_start_matches(' '));
        if rest.starts_with(':') {
            // Ignore any source prefix that the client sends, since the connection already identifies the
            // client.
            rest = rest.split_once(' ').map_or("", |(_, rest)| rest.trim_start_matches(' '));
        }
        let (command, mut rest) = rest.split_once(' ').unwrap_or((rest, ""));
        if command.is_empty() {
            return Err(LineError::Empty);
        }
        let mut params = Vec::new();
        loop {
            rest = rest.trim_start_matches(' ');
            if let Some(last) = rest.strip_prefix(':') {
                params.push(last);
                break;
            }
            if rest.is_empty() {
                break;
            }
            let (param, after) = rest.split_once(' ').unwrap_or((rest, ""));
            params.push(param);
            rest = after;
        }
        let tags = tags.trim_start_matches('@').trim_end_matches(' ').split(';');
        let tags = tags.filter(|tag| !tag.is_empty()).map(|tag| {
            let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
            (key, unescaped(value))
        });
        Ok(Self { tags: tags.collect(), command: command.to_ascii_uppercase(), params })
    }

    /// The value of a tag.
    pub(crate) fn tag(&self, key: &str) -> Option<&str> {
        // The message-tags specification says that the last occurrence of a key counts.
        self.tags.iter().rev().find(|(name, _)| *name == key).map(|(_, value)| &**value)
    }
}

/// A builder for one line from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    tags: String,
    rest: String,
}

impl Reply {
    /// Starts a line from `source`, which is a server name or a user's `nick!user@host`. An empty source is
    /// omitted.
    pub fn new(source: &str, command: &str) -> Self {
        let rest =
            if source.is_empty() { command.to_owned() } else { format!(":{} {command}", middle(source)) };
        Self { tags: String::new(), rest }
    }

    /// Adds a middle parameter, meaning any parameter other than the trailing one. Characters that are not
    /// allowed there are replaced.
    #[must_use]
    pub(crate) fn param(mut self, word: &str) -> Self {
        self.rest.push(' ');
        self.rest.push_str(&middle(word));
        self
    }

    /// Adds the trailing parameter, which may be any text. Line breaks become spaces.
    #[must_use]
    pub fn text(mut self, text: &str) -> Self {
        self.rest.push_str(" :");
        self.rest.extend(text.chars().map(|letter| if is_line_break(letter) { ' ' } else { letter }));
        self
    }

    /// Adds a tag before the existing ones.
    pub(crate) fn put_tag(&mut self, key: &str, value: &str) {
        let mut tags = String::with_capacity(key.len() + value.len() + self.tags.len() + 2);
        tags.push_str(key);
        if !value.is_empty() {
            tags.push('=');
            escape(value, &mut tags);
        }
        if !self.tags.is_empty() {
            tags.push(';');
            tags.push_str(&self.tags);
        }
        self.tags = tags;
    }

    /// Whether the line has a tag with this key.
    pub(crate) fn has_tag(&self, key: &str) -> bool {
        self.tags.split(';').any(|tag| tag.split('=').next() == Some(key))
    }

    /// How many more bytes fit into the line.
    pub(crate) fn room(&self) -> usize {
        LINE_BYTES_MAX.saturating_sub(self.rest.len())
    }

    /// Appends the line and its terminator to `out`. An overlong line is truncated at a character boundary.
    pub fn write(&self, out: &mut Vec<u8>) {
        if !self.tags.is_empty() {
            out.push(b'@');
            out.extend_from_slice(self.tags.as_bytes());
            out.push(b' ');
        }
        out.extend_from_slice(beginning(&self.rest, LINE_BYTES_MAX).as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

fn is_line_break(letter: char) -> bool {
    matches!(letter, '\0' | '\r' | '\n')
}

/// Sanitizes a word for use as a middle parameter.
fn middle(word: &str) -> Cow<'_, str> {
    let is_bad = |letter: char| letter == ' ' || is_line_break(letter);
    if word.is_empty() {
        return Cow::Borrowed("*");
    }
    if !word.starts_with(':') && !word.contains(is_bad) {
        return Cow::Borrowed(word);
    }
    let word = word.replace(is_bad, "_");
    Cow::Owned(match word.strip_prefix(':') {
        // A leading colon is not allowed, so prepend a zero. This preserves the meaning of an IPv6 address
        // such as `::1`.
        Some(_) => format!("0{word}"),
        None => word,
    })
}

fn escape(value: &str, out: &mut String) {
    for letter in value.chars() {
        match letter {
            ';' => out.push_str("\\:"),
            ' ' => out.push_str("\\s"),
            '\\' => out.push_str("\\\\"),
            '\r' => out.push_str("\\r"),
            '\n' => out.push_str("\\n"),
            '\0' => {}
            letter => out.push(letter),
        }
    }
}

pub(crate) fn unescaped(value: &str) -> Cow<'_, str> {
    if !value.contains('\\') {
        return Cow::Borrowed(value);
    }
    let (mut text, mut letters) = (String::with_capacity(value.len()), value.chars());
    while let Some(letter) = letters.next() {
        if letter != '\\' {
            text.push(letter);
            continue;
        }
        match letters.next() {
            Some(':') => text.push(';'),
            Some('s') => text.push(' '),
            Some('r') => text.push('\r'),
            Some('n') => text.push('\n'),
            Some(other) => text.push(other),
            None => {}
        }
    }
    Cow::Owned(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(reply: &Reply) -> String {
        let mut bytes = Vec::new();
        reply.write(&mut bytes);
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn a_line_has_tags_a_command_and_parameters() {
        let line = Line::parse(b"@label=a\\sb;+x :me privmsg  #a :hi  there").expect("a line");
        assert_eq!((line.tag("label"), line.tag("+x"), line.tag("y")), (Some("a b"), Some(""), None));
        assert_eq!((line.command.as_str(), line.params), ("PRIVMSG", vec!["#a", "hi  there"]));
        assert_eq!(Line::parse(b"JOIN :").expect("a line").params, [""]);
        for (line, error) in [
            (&b""[..], LineError::Empty),
            (b":me", LineError::Empty),
            (b"@a ", LineError::Empty),
            (b"PRIVMSG a \xff", LineError::NotUtf8),
        ] {
            assert_eq!(Line::parse(line), Err(error));
        }
    }

    #[test]
    fn a_line_and_its_tags_have_separate_limits() {
        let line = |tags: usize, rest: usize| format!("@{} {}", "a".repeat(tags), "b".repeat(rest));
        assert!(Line::parse(line(4094, 510).as_bytes()).is_ok());
        assert_eq!(Line::parse(line(4095, 1).as_bytes()), Err(LineError::TooLong));
        assert_eq!(Line::parse(line(1, 511).as_bytes()), Err(LineError::TooLong));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_line_or_an_error(line in proptest::collection::vec(any::<u8>(), 0..600)) {
            if let Ok(line) = Line::parse(&line) {
                prop_assert!(!line.command.is_empty() && !line.command.contains(' '));
            }
        }

        #[test]
        fn user_text_cannot_inject_lines_or_parameters(
            source in "\\PC{0,9}|[\r\n: a]{0,9}", word in "\\PC{0,9}|[\r\n\0: a]{0,9}", text in "[\r\n\0: a\\PC]{0,700}", value in "[; \\\\\r\n=a]{0,9}",
        ) {
            let mut reply = Reply::new(&source, "NOTICE").param(&word).text(&text);
            reply.put_tag("b", &value);
            reply.put_tag("a", "1");
            let line = written(&reply);
            let line = line.strip_suffix("\r\n").expect("an end");
            prop_assert!(!line.contains(['\r', '\n', '\0']));
            let line = Line::parse(line.as_bytes()).expect("a line");
            prop_assert_eq!(line.command.as_str(), "NOTICE");
            prop_assert_eq!(line.params.len(), 2);
            prop_assert!(text.replace(['\r', '\n', '\0'], " ").starts_with(line.params[1]));
            prop_assert_eq!((line.tag("a"), line.tag("b")), (Some("1"), Some(value.as_str())));
        }
    }
}
