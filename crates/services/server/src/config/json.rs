//! Parses JSON into a tree. Comments and trailing commas are accepted and ignored. `serde_json` enforces all
//! other rules of JSON, and `jsonc-parser` provides the position of each value.

use jsonc_parser::common::Ranged;
use jsonc_parser::{CollectOptions, ParseOptions, ast, parse_to_ast};

use super::finding::{Finding, LineIndex};
use super::tree::{Member, Node, Value};

/// Parses a JSON text. Stops at the first syntax error.
pub(super) fn parse(text: &str, line_index: &LineIndex<'_>) -> Result<Node, Finding> {
    let text = &to_strict_json(text);
    serde_json::from_str::<serde_json::Value>(text).map_err(|error| syntax(&error, line_index))?;
    let parsed = parse_to_ast(text, &CollectOptions::default(), &strict());
    match parsed.map(|parsed| parsed.value) {
        Ok(Some(value)) => Ok(node(&value)),
        Ok(None) => Err(line_index.finding(text.len(), &[], "expected an object, found nothing")),
        Err(error) => {
            Err(line_index.finding(error.range().start, &[], format!("invalid JSON: {}", error.kind())))
        }
    }
}

/// Converts a `serde_json` error, removing the position from the end of its message.
fn syntax(error: &serde_json::Error, line_index: &LineIndex<'_>) -> Finding {
    let at = line_index.at(error.line(), error.column());
    let what = error.to_string();
    let what = what.rsplit_once(" at line ").map_or(what.as_str(), |(what, _)| what);
    line_index.finding(at, &[], format!("invalid JSON: {what}{}", line_index.look_alike(at)))
}

/// Replaces comments (`//`, `#` and `/* */`) and trailing commas with spaces, so that all other text keeps
/// its position.
pub(super) fn to_strict_json(text: &str) -> String {
    let (bytes, mut plain) = (text.as_bytes(), text.as_bytes().to_vec());
    // The offset of the last comma, if only whitespace and comments have followed it so far.
    let mut comma = None;
    let mut last = b',';
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let rest = &bytes[at..];
        let comment = match rest {
            [b'#', ..] | [b'/', b'/', ..] => memchr::memchr(b'\n', rest).or(Some(rest.len())),
            // An unterminated comment is left in place and causes a syntax error.
            [b'/', b'*', ..] => memchr::memmem::find(&rest[2..], b"*/").map(|end| end + 4),
            _ => None,
        };
        if let Some(length) = comment {
            for byte in plain[at..at + length].iter_mut().filter(|byte| **byte != b'\n') {
                *byte = b' ';
            }
            at += length;
            continue;
        }
        if let (b'}' | b']', Some(comma)) = (byte, comma) {
            plain[comma] = b' ';
        }
        if !byte.is_ascii_whitespace() {
            comma = (*byte == b',' && !matches!(last, b',' | b'[' | b'{')).then_some(at);
            last = *byte;
        }
        at += if *byte == b'"' { string_bytes(rest) } else { 1 };
    }
    String::from_utf8(plain).expect("whole characters were replaced")
}

/// The length of the JSON string at the beginning of `text`, including its quotes. An unterminated string
/// ends at the end of the line.
fn string_bytes(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\n' => return at,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

fn strict() -> ParseOptions {
    ParseOptions {
        allow_comments: false,
        allow_loose_object_property_names: false,
        allow_trailing_commas: false,
        allow_missing_commas: false,
        allow_single_quoted_strings: false,
        allow_hexadecimal_numbers: false,
        allow_unary_plus_numbers: false,
        allow_bare_decimal_point_numbers: false,
        allow_non_finite_numbers: false,
        allow_extended_string_escapes: false,
    }
}

fn node(value: &ast::Value<'_>) -> Node {
    let at = value.range().start;
    let value = match value {
        ast::Value::NullKeyword(_) => Value::Null,
        ast::Value::BooleanLit(literal) => Value::Bool(literal.value),
        ast::Value::NumberLit(literal) => Value::Number(literal.value.to_owned()),
        ast::Value::StringLit(literal) => Value::Text(literal.value.to_string()),
        ast::Value::Array(list) => Value::List(list.elements.iter().map(node).collect()),
        ast::Value::Object(object) => Value::Table(
            object
                .properties
                .iter()
                .map(|property| Member {
                    at: property.range().start,
                    name: property.name.as_str().to_owned(),
                    node: node(&property.value),
                })
                .collect(),
        ),
    };
    Node::new(at, value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses `text` and converts the tree back to JSON.
    fn json(text: &str) -> Result<serde_json::Value, Finding> {
        let line_index = LineIndex::new(text);
        Ok(parse(text, &line_index)?.json(&line_index, &mut Vec::new(), &mut Vec::new()))
    }

    #[test]
    fn values_have_their_positions() {
        let text = "{\"a\": [1,\n true], \"b\" : \"x\\u00e4\"}";
        let line_index = LineIndex::new(text);
        let node = parse(text, &line_index).expect("JSON");
        let b = node.member("b").expect("present");
        assert_eq!((line_index.line(b.at), &text[b.at..b.at + 3]), (2, "\"b\""));
        assert_eq!(b.node.value, Value::Text("xä".to_owned()));
        assert!(text[b.node.at..].starts_with("\"x"));
    }

    #[test]
    fn invalid_json_is_rejected_at_its_first_error() {
        for (text, place) in [
            ("{\"a\": 1,,}", "1:9"),
            ("{,}", "1:2"),
            ("{\"a\": [ , ]}", "1:9"),
            ("{\n  a: 1}", "2:3"),
            ("{} /* no", "1:4"),
            ("{// \u{e4}\n/*\n*/ a}", "3:4"),
            ("{\"a\": 01}", "1:8"),
            ("{\"a\": +1}", "1:7"),
            ("{\"a\" 1}", "1:6"),
            ("", "1:1"),
            ("{\"a\": 'x'}", "1:7"),
        ] {
            let error = json(text).expect_err(text).to_string();
            assert!(error.starts_with(place) && error.contains("invalid JSON: "), "{text}: {error}");
        }
        let deep = "[".repeat(100_000);
        assert!(json(&deep).expect_err("deep").what.contains("recursion limit"));
    }

    #[test]
    fn comments_and_trailing_commas_are_ignored() {
        let text = r#"// a grid
            {"a": [1, 2, /* the last */ ], # and more
             "b//": "/* no comment */ // \" # ,]",
             /* "c": 3, */ }"#;
        let expected = serde_json::json!({"a": [1, 2], "b//": "/* no comment */ // \" # ,]"});
        assert_eq!(json(text), Ok(expected));
    }

    #[test]
    fn typographic_quotes_get_a_hint() {
        let error = json("{\n\u{201c}a\u{201d}: 1}").expect_err("invalid JSON").to_string();
        assert!(error.starts_with("2:1: invalid JSON: "), "{error}");
        assert!(
            error.ends_with("; the line has U+201C (“), which looks like an ASCII character but is not"),
            "{error}"
        );
    }

    /// Texts that are almost JSON.
    fn pieces() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            Just("{"),
            Just("}"),
            Just("["),
            Just("]"),
            Just(","),
            Just(":"),
            Just("\"a\""),
            Just("\"\\ud83d\\ude00\""),
            Just("-1.5e3"),
            Just("7"),
            Just("null"),
            Just("true"),
            Just(" "),
            Just("\n"),
            Just("\u{a0}"),
            Just("\"\\ud800\""),
            Just("//x\n"),
            Just("'"),
        ];
        proptest::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn strict_json_is_left_unchanged(text: String, number: u8) {
            let text = serde_json::json!([text, {text.clone(): number}]).to_string();
            prop_assert_eq!(to_strict_json(&text), text);
        }

        #[test]
        fn the_tree_has_the_same_values_as_serde_json(text in prop_oneof![pieces(), any::<String>()]) {
            let strict = serde_json::from_str::<serde_json::Value>(&to_strict_json(&text));
            match json(&text) {
                Ok(value) => prop_assert_eq!(value, strict.expect("strict JSON")),
                Err(_) => prop_assert!(strict.is_err(), "{}", text),
            }
        }
    }
}
