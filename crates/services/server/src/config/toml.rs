//! Parses TOML into the same kind of syntax tree as JSON.

use std::collections::BTreeMap;

use toml::Spanned;
use toml::de::{DeArray, DeFloat, DeInteger, DeTable, DeValue};

use super::finding::{Finding, LineIndex};
use super::tree::{Member, Node, Value, number};

/// Parses a TOML text. Returns all syntax errors at once.
pub(super) fn parse(text: &str, line_index: &LineIndex<'_>) -> Result<Node, Vec<Finding>> {
    let (table, errors) = DeTable::parse_recoverable(text);
    if errors.is_empty() {
        return Ok(Node::new(0, members(table.get_ref())));
    }
    // Cache each line's hint about Unicode look-alikes of ASCII characters, so that a line with many errors
    // is searched only once.
    let mut look_alikes = BTreeMap::new();
    let finding = |error: &toml::de::Error| {
        let at = error.span().map_or(text.len(), |span| span.start);
        let what = error.message().replace('\n', "; ");
        let look_alike = look_alikes.entry(line_index.line(at)).or_insert_with(|| line_index.look_alike(at));
        line_index.finding(at, &[], format!("invalid TOML: {what}{look_alike}"))
    };
    Err(errors.iter().map(finding).collect())
}

fn members(table: &DeTable<'_>) -> Value {
    let mut members: Vec<Member> = table
        .iter()
        .map(|(name, value)| Member {
            at: name.span().start,
            name: name.get_ref().to_string(),
            node: node(value),
        })
        .collect();
    // Restore source order.
    members.sort_by_key(|member| member.at);
    Value::Table(members)
}

fn node(value: &Spanned<DeValue<'_>>) -> Node {
    let at = value.span().start;
    let value = match value.get_ref() {
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Integer(integer) => parse_integer(integer),
        DeValue::Float(float) => parse_float(float),
        DeValue::Boolean(value) => Value::Bool(*value),
        DeValue::Datetime(_) => Value::Unsupported("a date or time"),
        DeValue::Array(list) => Value::List(nodes(list)),
        DeValue::Table(table) => members(table),
    };
    Node::new(at, value)
}

fn nodes(list: &DeArray<'_>) -> Vec<Node> {
    list.iter().map(node).collect()
}

/// Converts an integer in any base to a JSON number.
fn parse_integer(integer: &DeInteger<'_>) -> Value {
    let number = i128::from_str_radix(integer.as_str(), integer.radix());
    number.map_or(Value::Unsupported("a number of this size"), |number| Value::Number(number.to_string()))
}

/// Converts a float to a JSON number.
fn parse_float(float: &DeFloat<'_>) -> Value {
    let text = float.as_str().trim_start_matches('+');
    if number(text).is_some() {
        Value::Number(text.to_owned())
    } else {
        Value::Unsupported("a number that is not finite")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn json(text: &str) -> (serde_json::Value, Vec<Finding>) {
        let line_index = LineIndex::new(text);
        let mut findings = Vec::new();
        let json = parse(text, &line_index).expect("TOML").json(&line_index, &mut Vec::new(), &mut findings);
        (json, findings)
    }

    #[test]
    fn equivalent_toml_and_json_give_the_same_tree() {
        let (value, findings) =
            json("[a]\ntype = 'x'\nn = 0x1_0\nf = +1_0.5\n[a.attrs]\nlist = [true, -3]\n");
        assert_eq!(
            value,
            serde_json::json!({"a": {"type": "x", "n": 16, "f": 10.5, "attrs": {"list": [true, -3]}}})
        );
        assert_eq!(findings, []);
    }

    #[test]
    fn values_that_json_cannot_represent_are_reported() {
        let (_, findings) = json("[a]\nwhen = 1979-05-27\nnever = nan\n");
        let texts: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "2:8: a.when: a date or time is not supported; write it as a string",
                "3:9: a.never: a number that is not finite is not supported; write it as a string",
            ]
        );
    }

    #[test]
    fn all_syntax_errors_are_reported() {
        let text = "[a]\nx = \ny = 1\ny = 2\n";
        let lines: Vec<usize> = parse(text, &LineIndex::new(text))
            .expect_err("invalid")
            .iter()
            .map(|finding| finding.line)
            .collect();
        assert_eq!(lines, [2, 4]);
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in prop_oneof![any::<String>(), "[\\[\\]{}=.,\"'#a1\n -]{0,30}"]) {
            let _ = parse(&text, &LineIndex::new(&text));
        }
    }
}
