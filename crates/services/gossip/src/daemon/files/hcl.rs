//! Parses HCL 1, the syntax of Consul's configuration files.
//!
//! The maintained HCL crates implement HCL 2, which is a different language. It rejects commas between
//! attributes, several attributes on a line, quoted and repeated keys, and strings such as `"${HOST:-a}"` and
//! `"%{http_code}"`, which it takes for templates. HCL 1 has no expressions.
//!
//! As in Consul, a block becomes a list that holds one object, and the lists of a repeated key are joined.

use ovid_agent::sorted::SortedMap;
use ovid_server::config::Finding;
use serde_json::{Map, Number, Value};

/// A parsed file.
#[derive(Debug)]
pub(super) struct Document<'t> {
    text: &'t str,
    pub(super) value: Value,
    /// The byte offset of each field, keyed by [`canonical`] path.
    offsets: SortedMap<String, usize>,
    /// The paths of the attributes whose earlier value was replaced.
    pub(super) replaced: Vec<String>,
}

struct Parser<'t> {
    document: Document<'t>,
    at: usize,
}

type Parsed<T> = Result<T, Finding>;

const DEPTH_MAX: usize = 32;

impl<'t> Document<'t> {
    /// Parses `text`, which must have LF line endings.
    pub(super) fn parse(text: &'t str) -> Parsed<Self> {
        let document = Self { text, value: Value::Null, offsets: SortedMap::new(), replaced: Vec::new() };
        let mut parser = Parser { document, at: 0 };
        let fields = parser.fields("", 0)?;
        if !parser.rest().is_empty() {
            return Err(parser.error("this `}` closes nothing"));
        }
        Ok(Self { value: fields.into(), ..parser.document })
    }

    /// Creates an error at a field such as `services[1].check`, or at its innermost existing parent.
    pub(super) fn finding(&self, field: &str, what: String) -> Finding {
        let path = canonical(field);
        let ends = [path.len()].into_iter().chain(path.rmatch_indices(['.', '[']).map(|(end, _)| end));
        let at = ends.into_iter().find_map(|end| self.offsets.get(&path[..end])).copied();
        let field = field.split('.').filter(|part| !part.is_empty()).map(|part| part.replace("[0]", ""));
        Finding { field: field.collect(), ..self.finding_at(at.unwrap_or(0), what) }
    }

    fn finding_at(&self, at: usize, what: String) -> Finding {
        let before = &self.text[..at];
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        Finding { line: before.matches('\n').count() + 1, column, field: Vec::new(), what }
    }
}

impl<'t> Parser<'t> {
    /// Parses attributes and blocks up to a `}` or the end of the text.
    fn fields(&mut self, path: &str, depth: usize) -> Parsed<Map<String, Value>> {
        let mut fields = Map::new();
        while !matches!(self.peek()?, None | Some('}')) {
            self.field(&mut fields, path, depth, true)?;
            self.take(",")?;
        }
        Ok(fields)
    }

    /// Parses `key = value` or `key [label...] { ... }` into `fields`. A label nests the block.
    fn field(
        &mut self,
        fields: &mut Map<String, Value>,
        parent: &str,
        depth: usize,
        is_first: bool,
    ) -> Parsed<()> {
        let start = self.at;
        let key = if self.peek()? == Some('"') { self.string()? } else { self.name()?.to_owned() };
        let path = if parent.is_empty() { key.clone() } else { format!("{parent}.{key}") };
        let index = fields.get(&key).and_then(Value::as_array).map_or(0, Vec::len);
        let element = format!("{path}[{index}]");
        self.document.offsets.entry(canonical(&element)).or_insert(start);
        let value = if is_first && self.take("=")? || self.peek()? == Some('{') {
            self.value(&path, index, depth + 1)?
        } else if depth < DEPTH_MAX && self.peek()?.is_some_and(|next| next == '"' || next.is_alphabetic()) {
            let mut inner = Map::new();
            self.field(&mut inner, &element, depth + 1, false)?;
            inner.into()
        } else {
            return Err(
                self.error(format!("expected {}`{{` after {key:?}", if is_first { "`=` or " } else { "" }))
            );
        };
        let value = if value.is_object() { Value::Array(vec![value]) } else { value };
        match (fields.get_mut(&key), value) {
            (Some(Value::Array(earlier)), Value::Array(more)) => earlier.extend(more),
            (_, value) => self.document.replaced.extend(fields.insert(key, value).map(|_| path)),
        }
        Ok(())
    }

    /// Parses a value. If it is an object or a list, its first element will be `path[index]`.
    fn value(&mut self, path: &str, index: usize, depth: usize) -> Parsed<Value> {
        if depth > DEPTH_MAX {
            return Err(self.error(format!("more than {DEPTH_MAX} levels of nesting")));
        }
        let (first, start) = (self.peek()?, self.at);
        match first {
            Some('"') => self.string().map(Value::from),
            Some('<') => self.heredoc().map(Value::from),
            Some('{') => {
                self.at += 1;
                let fields = self.fields(&format!("{path}[{index}]"), depth)?;
                if self.take("}")? {
                    Ok(fields.into())
                } else {
                    Err(self.error_at(start, "this `{` is never closed"))
                }
            }
            Some('[') => self.list(path, index, depth),
            _ => match self.word(|next| next.is_alphanumeric() || "_+-.".contains(next)) {
                "true" => Ok(true.into()),
                "false" => Ok(false.into()),
                word => number(word).map(Value::from).ok_or_else(|| {
                    self.error_at(
                        start,
                        "expected a string in double quotes, a number, true, false, `[` or `{`",
                    )
                }),
            },
        }
    }

    fn list(&mut self, path: &str, first: usize, depth: usize) -> Parsed<Value> {
        self.at += 1;
        let mut values = Vec::new();
        while !self.take("]")? {
            let index = first + values.len();
            self.document.offsets.entry(canonical(&format!("{path}[{index}]"))).or_insert(self.at);
            values.push(self.value(path, index, depth + 1)?);
            if !self.take(",")? && self.peek()? != Some(']') {
                return Err(self.error("expected `,` or `]`"));
            }
        }
        Ok(values.into())
    }

    fn name(&mut self) -> Parsed<&'t str> {
        if !self.rest().starts_with(|first: char| first.is_alphabetic() || first == '_') {
            let found = self.rest().chars().next().unwrap_or_default();
            return Err(self.error(format!("expected the name of a setting, not {found:?}")));
        }
        Ok(self.word(|next| next.is_alphanumeric() || "_-.".contains(next)))
    }

    /// Parses a quoted string. Everything from `${` to the matching `}` is kept as it is, including quotes.
    fn string(&mut self) -> Parsed<String> {
        let start = self.at;
        self.at += 1;
        let (mut bytes, mut braces) = (Vec::new(), 0_usize);
        loop {
            let next = self.rest().chars().next().filter(|next| *next != '\n' || braces > 0);
            let next = next.ok_or_else(|| self.error_at(start, "this string is never closed"))?;
            match next {
                '"' if braces == 0 => break,
                '\\' if braces == 0 => {
                    let length = unescape(&self.rest()[1..], &mut bytes);
                    self.at += 1 + length
                        .ok_or_else(|| self.error("invalid escape; write `\\\\` for a backslash"))?;
                    continue;
                }
                '{' if braces > 0 || self.document.text[..self.at].ends_with('$') => braces += 1,
                '}' => braces = braces.saturating_sub(1),
                _ => {}
            }
            bytes.extend(next.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += next.len_utf8();
        }
        self.at += 1;
        String::from_utf8(bytes).map_err(|_| self.error_at(start, "the escapes in this string are not UTF-8"))
    }

    /// Parses `<<END`, or `<<-END`, which removes the end marker's indentation if all lines have it.
    fn heredoc(&mut self) -> Parsed<String> {
        let start = self.at;
        let opening = self.word(|next| next == '<' || next == '-');
        let marker = self.word(|next| next.is_alphanumeric() || next == '_');
        self.word(|next| next == ' ' || next == '\t');
        if !matches!(opening, "<<" | "<<-") || marker.is_empty() || !self.rest().starts_with('\n') {
            return Err(self.error_at(start, "expected `<<MARKER` at the end of the line"));
        }
        let mut lines: Vec<&str> = Vec::new();
        for line in self.rest()[1..].split('\n') {
            self.at += 1 + line.len();
            if line.trim() == marker {
                let indent = &line[..line.len() - line.trim_start().len()];
                let is_indented = opening == "<<-" && lines.iter().all(|line| line.starts_with(indent));
                let skipped = if is_indented { indent.len() } else { 0 };
                return Ok(lines.iter().flat_map(|line| [&line[skipped..], "\n"]).collect());
            }
            lines.push(line);
        }
        Err(self.error_at(start, format!("this heredoc is never closed: expected a line with only {marker}")))
    }

    fn word(&mut self, is_part: impl Fn(char) -> bool) -> &'t str {
        let rest = self.rest();
        let length = rest.find(|next| !is_part(next)).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    /// Consumes `sign` if it comes next.
    fn take(&mut self, sign: &str) -> Parsed<bool> {
        self.peek()?;
        let is_next = self.rest().starts_with(sign);
        self.at += if is_next { sign.len() } else { 0 };
        Ok(is_next)
    }

    /// Skips white space and comments, and returns the next character.
    fn peek(&mut self) -> Parsed<Option<char>> {
        loop {
            self.word(char::is_whitespace);
            let rest = self.rest();
            if rest.starts_with('#') || rest.starts_with("//") {
                self.word(|next| next != '\n');
            } else if let Some(comment) = rest.strip_prefix("/*") {
                self.at += comment.find("*/").ok_or_else(|| self.error("this comment is never closed"))? + 4;
            } else {
                return Ok(rest.chars().next());
            }
        }
    }

    fn rest(&self) -> &'t str {
        &self.document.text[self.at..]
    }

    fn error(&self, what: impl Into<String>) -> Finding {
        self.error_at(self.at, what)
    }

    fn error_at(&self, at: usize, what: impl Into<String>) -> Finding {
        self.document.finding_at(at, what.into())
    }
}

/// Decodes the Go escape at the start of `text`, which follows a backslash. Returns its length.
fn unescape(text: &str, bytes: &mut Vec<u8>) -> Option<usize> {
    let first = text.chars().next()?;
    if let Some(at) = "abfnrtv\\\"".find(first) {
        bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[at]);
        return Some(1);
    }
    let (digits, radix) = match first {
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        _ => (0..3, 8),
    };
    let length = digits.end;
    let code =
        text.get(digits)?.chars().try_fold(0, |code, digit| Some(code * radix + digit.to_digit(radix)?))?;
    if length == 3 {
        bytes.push(u8::try_from(code).ok()?);
    } else {
        bytes.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(length)
}

/// Parses a number in Go's syntax, in which a leading zero means octal.
fn number(word: &str) -> Option<Number> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    if !digits.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }
    let whole = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => i64::from_str_radix(&digits[2..], 16),
        _ if digits.contains(['.', 'e', 'E']) => return Number::from_f64(word.parse().ok()?),
        [b'0', ..] => i64::from_str_radix(digits, 8),
        _ => digits.parse(),
    };
    Some(whole.ok()?.checked_mul(sign)?.into())
}

/// Normalises a path for comparison. `[0]` is dropped, because a single block is parsed as a list of one.
fn canonical(path: &str) -> String {
    path.replace("[0]", "").replace('_', "").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_forms_of_hcl_1_are_read() {
        for (text, expected) in [
            ("# a\n// b\n/* c\n*/", json!({})),
            ("a { b = 1 c = true, \"d\" = -2, }", json!({"a": [{"b": 1, "c": true, "d": -2}]})),
            ("a\n{\n}\na = { b.c-d =\n0x50 }", json!({"a": [{}, {"b.c-d": 80}]})),
            ("a \"b\" c { d = 010 }", json!({"a": [{"b": [{"c": [{"d": 8}]}]}]})),
            ("a = [1.5, { b { } },] a = [\"x\"]", json!({"a": [1.5, {"b": [{}]}, "x"]})),
            (r#"a = "\x41\101\u00e9\n\"\\""#, json!({"a": "AAé\n\"\\"})),
            (r#"a = "${b:-"\n"} $${c} %{d} # e""#, json!({"a": r#"${b:-"\n"} $${c} %{d} # e"#})),
            ("a = <<E \n b\nE \nc = <<-E\n  d\n   e\n  E", json!({"a": " b\n", "c": "d\n e\n"})),
        ] {
            assert_eq!(Document::parse(text).expect(text).value, expected, "{text}");
        }
    }

    #[test]
    fn a_syntax_error_has_its_position() {
        for (text, expected) in [
            ("a {\n b = 1", "1:3: this `{` is never closed"),
            ("a = 1\n}", "2:1: this `}` closes nothing"),
            ("a = web", "1:5: expected a string in double quotes"),
            ("a = \"b\nc = \"d\"", "1:5: this string is never closed"),
            ("a = \"C:\\q\"", "1:8: invalid escape"),
            ("a: 1", "1:2: expected `=` or `{` after \"a\""),
            ("a = [1 2]", "1:8: expected `,` or `]`"),
            ("a = <<E\nb", "1:5: this heredoc is never closed: expected a line with only E"),
            ("/* a", "1:1: this comment is never closed"),
            (&format!("a = {}", "[".repeat(100)), "1:37: more than 32 levels"),
        ] {
            let found = Document::parse(text).expect_err(text).to_string();
            assert!(found.starts_with(expected), "{text}: {found}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_document_or_an_error(text in r#"(a|é|"|\\|\$|\{|\}|\[|\]|=|,|<<|-|0|x|u|\n| |/|\*){0,24}"#) {
            for text in [format!("a = {text}"), text] {
                if let Ok(document) = Document::parse(&text) {
                    prop_assert!(document.finding("a[1].é", String::new()).line >= 1);
                }
            }
        }
    }
}
