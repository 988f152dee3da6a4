//! Writes JSON in Python's default format: ASCII only, with a space after each comma and colon.

use std::io::{self, Write};

use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};

/// Serializes a value and appends the terminator `end`.
pub(super) fn written(value: &Value, end: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    value
        .serialize(&mut Serializer::with_formatter(&mut bytes, Python))
        .expect("writing JSON to a buffer cannot fail");
    bytes.extend_from_slice(end.as_bytes());
    bytes
}

struct Python;

impl Formatter for Python {
    fn begin_array_value<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.begin_array_value(writer, first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        for letter in text.chars() {
            if (' '..='~').contains(&letter) {
                write!(writer, "{letter}")?;
                continue;
            }
            for unit in letter.encode_utf16(&mut [0; 2]) {
                write!(writer, "\\u{unit:04x}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected text is the output of `json.dumps` in Python 2.7.
    #[test]
    fn the_output_matches_python() {
        let value =
            json!({"a": [1, "Ärger\u{7f}\n\t\u{1}\"\\/", null, [], {}], "b": "\u{1F411} <é>", "c": true});
        let expected = r#"{"a": [1, "\u00c4rger\u007f\n\t\u0001\"\\/", null, [], {}], "b": "\ud83d\udc11 <\u00e9>", "c": true}"#;
        assert_eq!(String::from_utf8(written(&value, "\n\n")).expect("ASCII"), format!("{expected}\n\n"));
    }
}
