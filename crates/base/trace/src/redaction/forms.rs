//! Finds credentials by their form or by the name in front of them, whatever the protocol.
//!
//! A scan visits each word of the lines that have a telling stem, and every rule looks only a short way ahead
//! unless it finds a value, so the time is linear. A value that does not end, as in a truncated message,
//! lasts to the end of the text. Hiding twice gives the same text as hiding once.

mod names;
#[cfg(test)]
mod tests;

use std::ops::Range;

use memchr::memmem;

use self::names::{Name, is_any};
use super::{HIDDEN, PLACEHOLDER};

/// What a text is. `AUTH x` is a command on the wire, but may be a sentence in a log.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Source {
    Message,
    /// Lines that stand alone, so that a stray quote hides at most one.
    Output,
    /// The same, but `requirepass x` is a setting.
    Configuration,
}

/// The credentials in order. They do not overlap.
pub(super) fn find(data: &[u8], source: Source) -> Vec<Range<usize>> {
    if source == Source::Message {
        let is_password_message = data.starts_with(b"p\0\0\0") && data.len() > POSTGRES_HEADER_BYTES;
        return match names::next_stem(data, 0) {
            _ if is_password_message => Vec::from_iter(Some(POSTGRES_HEADER_BYTES..data.len())),
            Some(_) => scan(data, source),
            None => Vec::new(),
        };
    }
    let (mut spans, mut end) = (Vec::new(), 0);
    while let Some(stem) = names::next_stem(data, end) {
        let start = memchr::memrchr(b'\n', &data[end..stem]).map_or(end, |it| end + it + 1);
        end = unit_end(data, start);
        spans.extend(scan(&data[start..end], source).into_iter().map(|it| start + it.start..start + it.end));
    }
    spans
}

/// Whether a variable or a field with this name has a credential.
pub(super) fn names_credential(name: &[u8]) -> bool {
    Name::of(name).is_some_and(|it| it != Name::Vague || name.ends_with(b"pass") || name.ends_with(b"pwd"))
}

/// The end of a line with its continuations, or of the private key that begins in it.
fn unit_end(data: &[u8], start: usize) -> usize {
    let mut ends = memchr::memchr_iter(b'\n', &data[start..]).map(|it| start + it);
    let end = ends.find(|&end| !data[..end].ends_with(b"\\")).unwrap_or(data.len());
    let line = data[start..end].trim_ascii_end();
    if !line.ends_with(b"PRIVATE KEY-----") || memmem::find(line, b"-----END").is_some() {
        return end;
    }
    let key = &data[end..data.len().min(end + KEY_BYTES_MAX)];
    end + memmem::find(key, b"-----END").unwrap_or(key.len())
}

fn scan(data: &[u8], source: Source) -> Vec<Range<usize>> {
    let mut scan =
        Scan { data, source, command: &[], flags: &[], is_in_quotes: false, parameters: Vec::new() };
    let (mut spans, mut at) = (Vec::new(), 0);
    while let Some(&byte) = data.get(at) {
        let word = at..scan.skip(at, is_word);
        let found = if word.is_empty() { scan.in_uri(at) } else { scan.at_word(&word) };
        let found = found.filter(|span| !span.is_empty());
        let next = found.as_ref().map_or(word.end.max(at + 1), |span| span.end);
        scan.is_in_quotes ^= memchr::memchr_iter(b'\'', &data[at..next]).count() % 2 == 1;
        if byte == b'\n' {
            scan.command = &[];
        }
        if b"|;\n".contains(&byte) && scan.before(at) != b'\\' {
            scan.flags = &[];
        }
        spans.extend(found.filter(|span| !is_reference(data, span)));
        at = next;
    }
    spans
}

struct Scan<'a> {
    data: &'a [u8],
    source: Source,
    /// The first word of the line, if it may be a command.
    command: &'a [u8],
    /// Those that announce a password to the program that the line has named.
    flags: &'static [&'static str],
    /// Whether an odd number of single quotes precedes.
    is_in_quotes: bool,
    /// The numbers in `password = $1`. The values of a statement's parameters follow its text.
    parameters: Vec<&'a [u8]>,
}

impl Scan<'_> {
    /// The password in `scheme://user:password@host`.
    fn in_uri(&self, at: usize) -> Option<Range<usize>> {
        let start = self.after(at, "://")?;
        let end = self.skip(start, |byte| byte > b' ' && !b"/\"<>".contains(&byte));
        let authority = &self.data[start..end];
        let user = &authority[..memchr::memrchr(b'@', authority)?];
        // As in `https://TOKEN@host`.
        if user.len() >= USER_TOKEN_BYTES_MIN
            && user.iter().copied().all(is_word)
            && user.iter().any(u8::is_ascii_digit)
        {
            return Some(start..start + user.len());
        }
        let colon = user.iter().position(|byte| b":?,'".contains(byte)).filter(|&it| user[it] == b':')?;
        let password = start + colon + 1..start + user.len();
        let digits = self.skip(password.start, |byte| byte.is_ascii_digit());
        let is_port = digits > password.start && b"?,'".contains(&self.byte(digits));
        (!is_port).then_some(password)
    }

    fn at_word(&mut self, word: &Range<usize>) -> Option<Range<usize>> {
        let text = &self.data[word.clone()];
        let is_capitals = !text.iter().any(u8::is_ascii_lowercase);
        if self.source == Source::Message && (word.start == 0 || is_capitals && self.begins_line(word.start))
        {
            self.command = text;
        }
        if self.before(word.start) == b'$' && self.parameters.contains(&text) {
            return self.value(self.after(word.end, "=")?);
        }
        self.flags = names::password_flags(text).unwrap_or(self.flags);
        let found = self.by_form(word).or_else(|| self.option(word)).or_else(|| self.argument(word));
        found.or_else(|| self.field(word, Name::of(text)?))
    }

    /// The password in `curl -u name:password`, `redis-cli -a password` or `mysql -ppassword`.
    fn option(&self, word: &Range<usize>) -> Option<Range<usize>> {
        let text = &self.data[word.clone()];
        let is_short = |flag: &str| flag.len() == 2 && text.starts_with(b"-") && !text.starts_with(b"--");
        // As in `curl -sfu`.
        let is_alone = |flag: &&&str| {
            text == flag.as_bytes()
                || **flag == "-u" && is_short(flag) && text.ends_with(b"u") && self.byte(word.end) != b':'
        };
        let (flag, start) = match self.flags.iter().find(is_alone) {
            Some(flag) => (flag, self.next_argument(word.end).or_else(|| self.after(word.end, "="))?),
            None => (
                self.flags.iter().find(|it| is_short(it) && text.starts_with(it.as_bytes()))?,
                word.start + 2,
            ),
        };
        let is_part = |byte| byte > b' ' && !b"\"'`\\".contains(&byte);
        let value = self.quoted(start).unwrap_or_else(|| start..self.skip(start, is_part));
        if !flag.to_lowercase().contains('u') {
            return Some(value).filter(|it| self.byte(it.start) != b'-');
        }
        let password = value.start + memchr::memchr(b':', &self.data[value.clone()])? + 1;
        self.quoted(password).filter(|_| password == value.end).or(Some(password..value.end))
    }

    /// The start of the next word of a command, which may be printed as a list of strings.
    fn next_argument(&self, at: usize) -> Option<usize> {
        let end = ["',", "\",", " "].iter().find_map(|it| self.after(at, it))?;
        Some(self.skip(end, |byte| byte == b' '))
    }

    /// Tokens and keys that need no name.
    fn by_form(&self, word: &Range<usize>) -> Option<Range<usize>> {
        let text = &self.data[word.clone()];
        let token = |start| start..self.skip(start, |byte| is_word(byte) || b".~+/=".contains(&byte));
        if names::is_token(text, self.byte(word.end)) {
            return Some(token(word.start));
        }
        if text.eq_ignore_ascii_case(b"bearer") {
            let token = token(self.after(word.end, " ")?);
            let letters = &self.data[token.clone()];
            let is_prose =
                letters.iter().skip(1).all(|byte| byte.is_ascii_lowercase() || b".=".contains(byte));
            return (!is_prose).then_some(token);
        }
        if text.starts_with(b"KEY-----") && self.data[..word.start].ends_with(b"PRIVATE ") {
            let label = &self.data[word.start.saturating_sub(30)..word.start];
            memmem::find(label, b"BEGIN ")?;
            let start = word.start + "KEY-----".len();
            return Some(start..self.find(start, b"-----END"));
        }
        None
    }

    /// What follows a command, a flag or a keyword after a space.
    fn argument(&self, word: &Range<usize>) -> Option<Range<usize>> {
        let text = &self.data[word.clone()];
        // The words of Redis's protocol, before they are decoded.
        if self.source == Source::Message && is_any(text, &["AUTH"]) && self.before(word.start) == b'\n' {
            let words = self.after(word.end, "\r\n$").map(|start| start..self.find(start, b"\r\n*"));
            if words.is_some() {
                return words;
            }
        }
        let start = self
            .next_argument(word.end)
            .filter(|_| self.byte(word.end) == b' ' || text.starts_with(b"--"))?;
        let is_first = self.begins_line(word.start) && text == self.command;
        if is_first && (is_any(text, &["AUTH"]) || text == b"PASS" || text == b"AUTHENTICATE")
            || is_any(text, &["AUTH", "AUTH2"]) && is_any(self.command, &["HELLO", "MIGRATE"])
            || is_any(text, &["SETUSER"]) && is_any(self.command, &["ACL"])
        {
            let is_prose = is_any(&self.data[start..self.skip(start, is_word)], names::OUTCOMES);
            return (!is_prose).then(|| start..self.line_end(start));
        }
        if is_any(text, &["by"]) && self.byte(start) == b'\'' {
            let verb = &self.data[word.start.saturating_sub("identified ".len())..word.start];
            return self.quoted(start).filter(|_| is_any(verb, &["identified "]));
        }
        let is_flag = text.starts_with(b"--") && !text.starts_with(b"--no-");
        let is_setting = names::is_setting(text) && (is_flag || self.source != Source::Output);
        let is_pair = is_flag || is_any(self.command, &["HSET", "HMSET"]);
        let has_value = is_setting || is_pair && Name::of(text).is_some();
        (has_value && !(is_flag && self.byte(start) == b'-')).then(|| self.value(start))?
    }

    /// The value of a header, of a field in JSON, XML or a form, or of `PASSWORD` in SQL.
    fn field(&mut self, word: &Range<usize>, name: Name) -> Option<Range<usize>> {
        let before = self.before(word.start);
        if before == b'<' {
            let start = self.after(word.end, ">")?;
            let end = self.skip(start, |byte| byte != b'<');
            return self.after(end, "</").map(|_| start..end);
        }
        if let Some(start) = self.after(word.end, "\"\r\n\r\n") {
            return Some(start..self.line_end(start));
        }
        let name_end = self.skip(word.end, |byte| b"\\\"']".contains(&byte));
        let name_end = self.after(name_end, "%5D").unwrap_or(name_end);
        if let Some(value) = self.in_pair(word, name) {
            return Some(value);
        }
        let separator = self.skip(name_end, is_blank);
        let Some(end) = ["=>", "=", ":"].iter().find_map(|sign| self.after(separator, sign)) else {
            return self.in_sql(word);
        };
        let is_quoted_name = name_end > word.end;
        let mut start = self.skip(end, is_blank);
        if is_quoted_name && !b"\"'[._%".contains(&before) {
            return self.in_sql(word);
        }
        if self.byte(start) == b'[' && b"\\\"'".contains(&self.byte(start + 1)) {
            start += 1;
        }
        if self.byte(start) == b'$' && self.byte(start + 1).is_ascii_digit() {
            let number = start + 1..self.skip(start + 1, |byte| byte.is_ascii_digit());
            if !matches!(self.byte(number.end), b'$' | b'a'..=b'z') && self.parameters.len() < PARAMETERS_MAX
            {
                self.parameters.push(&self.data[number]);
                return None;
            }
        }
        let is_colon = self.byte(separator) == b':';
        let is_header = is_colon && !is_quoted_name && self.byte(end) != b':';
        let value = if let Some(value) =
            self.quoted(start).filter(|_| start == end || is_colon || separator > name_end)
        {
            value
        } else if is_header && name != Name::Vague && self.begins_line(word.start) {
            start..self.line_end(start)
        } else if is_header && name.is_header_in_line(&self.data[word.clone()]) {
            start..self.skip(start, |byte| !b"\r\n\\\"'`".contains(&byte))
        } else if is_quoted_name && is_colon
            || !is_colon && (start == end || separator > name_end && self.before(word.start) == b'\n')
            || is_header && start == end && self.data[word.start].is_ascii_uppercase() && name != Name::Vague
        {
            self.value(start)?
        } else if is_header && start > end && name == Name::Password {
            // A word with a digit is no prose.
            self.value(start)
                .filter(|it| self.data[it.clone()].iter().any(u8::is_ascii_digit) && it.len() > 4)?
        } else {
            // As in "invalid token: expired", or in `set password = excluded.password`.
            return None;
        };
        name.is_secret(&self.data[value.clone()]).then_some(value)
    }

    /// A header as Python prints a pair, such as `('x-api-key', 'value')`.
    fn in_pair(&self, word: &Range<usize>, name: Name) -> Option<Range<usize>> {
        let is_header = name == Name::Header || name.is_header_in_line(&self.data[word.clone()]);
        let start = self.after(word.end, "', ").filter(|_| is_header)?;
        self.quoted(self.after(start, "b").unwrap_or(start))
    }

    /// `PASSWORD 'x'`, with or without the space, and with any kind of string.
    fn in_sql(&self, word: &Range<usize>) -> Option<Range<usize>> {
        if !is_any(&self.data[word.clone()], &["password"]) {
            return None;
        }
        let start = self.skip(word.end, |byte| byte.is_ascii_whitespace());
        if let Some(tag) = self.after(start, "$").filter(|&tag| !self.byte(tag).is_ascii_digit()) {
            let end = self.after(self.skip(tag, is_word), "$")?;
            return Some(end..self.find(end, &self.data[start..end]));
        }
        let prefixes = ["", "e", "E", "u&", "U&"].iter();
        let quote = prefixes.filter_map(|it| self.after(start, it)).find(|&at| self.byte(at) == b'\'')?;
        let ends_string = self.is_in_quotes && !self.byte(quote + 1).is_ascii_alphanumeric();
        let is_prose = quote == word.end && (ends_string || self.after(quote, "'s ").is_some());
        self.quoted(quote).filter(|_| !is_prose)
    }

    fn value(&self, start: usize) -> Option<Range<usize>> {
        if self.after(start, HIDDEN).is_some() || b"{[=".contains(&self.byte(start)) {
            return None;
        }
        self.quoted(start).or_else(|| {
            // A number ends at a comma. Other values may contain one.
            let digits = self.skip(start, |byte| byte.is_ascii_digit());
            let is_number = digits > start && self.byte(digits) == b',';
            let is_part = |byte| byte > b' ' && !b"&\"'<\\".contains(&byte);
            let end = if is_number { digits } else { self.skip(start, is_part) };
            let last = self.data[start..end].iter().rposition(|byte| !b",;)}]`".contains(byte))?;
            Some(start..start + last + 1)
        })
    }

    /// The contents of a string. Inside another string, its quotes are escaped or doubled.
    fn quoted(&self, at: usize) -> Option<Range<usize>> {
        let is_doubled = self.is_in_quotes && !b"' ,;)".contains(&self.byte(at + 2));
        if let Some(start) = self.after(at, "\\\"").or(self.after(at, "''").filter(|_| is_doubled)) {
            let mut end = self.find(start, &self.data[at..start]);
            while end < self.data.len() && end > start && self.before(end) == b'\\' {
                end = self.find(end + 2, &self.data[at..start]);
            }
            return Some(start..end);
        }
        let quote = Some(self.byte(at)).filter(|byte| b"\"'".contains(byte))?;
        let mut end = at + 1;
        while let Some(&byte) = self.data.get(end) {
            let is_escape = byte == b'\\' || byte == b'\'' && quote == byte && self.byte(end + 1) == byte;
            if byte == quote && !is_escape {
                break;
            }
            end += 1 + usize::from(is_escape);
        }
        Some(at + 1..end.min(self.data.len()))
    }

    /// Whether only indentation, or the marks of `curl -v` or of quoted output, precede in the line.
    fn begins_line(&self, at: usize) -> bool {
        self.data[..at].iter().rfind(|byte| !b" \t<>|".contains(byte)).is_none_or(|&byte| byte == b'\n')
    }

    fn line_end(&self, at: usize) -> usize {
        self.skip(at, |byte| !b"\r\n".contains(&byte))
    }

    fn skip(&self, at: usize, is_skipped: impl Fn(u8) -> bool) -> usize {
        at + self.data[at..].iter().take_while(|&&byte| is_skipped(byte)).count()
    }

    /// The next occurrence, or else the end.
    fn find(&self, at: usize, wanted: &[u8]) -> usize {
        memmem::find(&self.data[at..], wanted).map_or(self.data.len(), |offset| at + offset)
    }

    fn after(&self, at: usize, literal: &str) -> Option<usize> {
        self.data[at..].starts_with(literal.as_bytes()).then_some(at + literal.len())
    }

    fn byte(&self, at: usize) -> u8 {
        self.data.get(at).copied().unwrap_or(b'\n')
    }

    fn before(&self, at: usize) -> u8 {
        at.checked_sub(1).map_or(b'\n', |at| self.data[at])
    }
}

/// Whether a value only names a variable, as in a command, or is hidden already.
fn is_reference(data: &[u8], span: &Range<usize>) -> bool {
    let value = &data[span.clone()];
    let last = value.rsplit(|&byte| byte == b' ').next().unwrap_or_default();
    let is_in_name =
        |byte: &u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b"_{}\"".contains(byte);
    let name = last.strip_prefix(b"$").filter(|it| it.first().is_some_and(|it| !it.is_ascii_digit()));
    name.is_some_and(|it| it.iter().all(is_in_name) || it.starts_with(b"("))
        || last.starts_with(PLACEHOLDER.as_bytes())
        || data[..span.start].ends_with(PLACEHOLDER.as_bytes())
        || value == HIDDEN.as_bytes()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-'
}

fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

pub(super) const KEY_BYTES_MAX: usize = 16 << 10;
const USER_TOKEN_BYTES_MIN: usize = 16;
const POSTGRES_HEADER_BYTES: usize = 5;
const PARAMETERS_MAX: usize = 16;
