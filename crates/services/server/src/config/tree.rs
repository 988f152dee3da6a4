//! The syntax tree shared by JSON and TOML. Each value records its position in the text.

use serde_json::{Map, Number};

use super::finding::{Finding, LineIndex};

/// A value and its offset in the text.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Node {
    pub(super) at: usize,
    pub(super) value: Value,
    /// For a large table, the indexes of its members, sorted by member name. Empty for a small table, which
    /// is searched linearly.
    by_name: Vec<usize>,
}

/// Tables with more members than this get an index by name.
const SMALL_TABLE: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Null,
    Bool(bool),
    /// Kept as JSON text, so that a setting that must be exact, such as a loss probability, is parsed from
    /// its digits and not from a rounded float.
    Number(String),
    Text(String),
    List(Vec<Node>),
    Table(Vec<Member>),
    /// A TOML value that JSON cannot represent, with a description for error messages.
    Unsupported(&'static str),
}

/// A member of a table: its name, the offset of the name, and its value.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Member {
    pub(super) at: usize,
    pub(super) name: String,
    pub(super) node: Node,
}

impl Node {
    /// A value at the offset `at`.
    pub(super) fn new(at: usize, value: Value) -> Self {
        let mut node = Self { at, value, by_name: Vec::new() };
        node.sort_names();
        node
    }

    fn sort_names(&mut self) {
        self.by_name = match &self.value {
            Value::Table(members) if members.len() > SMALL_TABLE => {
                let mut order: Vec<usize> = (0..members.len()).collect();
                // The sort is stable, so a lookup finds the first of several duplicate keys.
                order.sort_by(|one, other| members[*one].name.cmp(&members[*other].name));
                order
            }
            _ => Vec::new(),
        };
    }

    /// The type of the value, for error messages.
    pub(super) fn type_name(&self) -> &'static str {
        match &self.value {
            Value::Null => "null",
            Value::Bool(_) => "true or false",
            Value::Number(_) => "a number",
            Value::Text(_) => "a string",
            Value::List(_) => "a list",
            Value::Table(_) => "an object",
            Value::Unsupported(name) => name,
        }
    }

    /// The members of a table.
    pub(super) fn members(&self) -> Option<&[Member]> {
        match &self.value {
            Value::Table(members) => Some(members),
            _ => None,
        }
    }

    /// The member `name` of a table.
    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        let members = self.members()?;
        if self.by_name.is_empty() {
            return members.iter().find(|member| member.name == name);
        }
        let index = self.by_name.partition_point(|index| members[*index].name.as_str() < name);
        members.get(*self.by_name.get(index)?).filter(|member| member.name == name)
    }

    /// The text of a number or a string, for settings that accept both.
    pub(super) fn scalar(&self) -> Option<&str> {
        match &self.value {
            Value::Number(text) | Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Converts the value to JSON. Values that JSON cannot represent are reported in `findings`.
    pub(super) fn json(
        &self,
        line_index: &LineIndex<'_>,
        field: &mut Vec<String>,
        findings: &mut Vec<Finding>,
    ) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(value) => serde_json::Value::Bool(*value),
            Value::Number(text) => number(text).map_or(serde_json::Value::Null, serde_json::Value::Number),
            Value::Text(text) => serde_json::Value::String(text.clone()),
            Value::List(nodes) => serde_json::Value::Array(
                nodes.iter().map(|node| node.json(line_index, field, findings)).collect(),
            ),
            Value::Table(members) => {
                let mut map = Map::new();
                for member in members {
                    field.push(member.name.clone());
                    map.insert(member.name.clone(), member.node.json(line_index, field, findings));
                    field.pop();
                }
                serde_json::Value::Object(map)
            }
            Value::Unsupported(name) => {
                let field: Vec<&str> = field.iter().map(String::as_str).collect();
                findings.push(line_index.finding(
                    self.at,
                    &field,
                    format!("{name} is not supported; write it as a string"),
                ));
                serde_json::Value::Null
            }
        }
    }

    /// Removes and reports duplicate keys in all tables.
    pub(super) fn remove_duplicate_keys(
        &mut self,
        line_index: &LineIndex<'_>,
        field: &mut Vec<String>,
        findings: &mut Vec<Finding>,
    ) {
        match &mut self.value {
            Value::Table(members) => {
                let mut first = std::collections::BTreeMap::new();
                members.retain_mut(|member| {
                    field.push(member.name.clone());
                    let before = *first.entry(member.name.clone()).or_insert(member.at);
                    if before == member.at {
                        member.node.remove_duplicate_keys(line_index, field, findings);
                    } else {
                        let path: Vec<&str> = field.iter().map(String::as_str).collect();
                        let what = format!(
                            "duplicate key, first defined in line {}; remove one of the two",
                            line_index.line(before)
                        );
                        findings.push(line_index.finding(member.at, &path, what));
                    }
                    field.pop();
                    before == member.at
                });
                self.sort_names();
            }
            Value::List(nodes) => {
                for node in nodes {
                    node.remove_duplicate_keys(line_index, field, findings);
                }
            }
            _ => {}
        }
    }
}

/// Parses a JSON number: as an integer if it fits into 64 bits, else as the nearest floating-point number.
pub(super) fn number(text: &str) -> Option<Number> {
    if let Ok(number) = text.parse::<u64>() {
        return Some(number.into());
    }
    if let Ok(number) = text.parse::<i64>() {
        return Some(number.into());
    }
    // Use the standard library's parser, so that floats round-trip exactly.
    Number::from_f64(text.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_found_in_tables_of_any_size() {
        for count in [1, SMALL_TABLE, SMALL_TABLE + 1, 100] {
            let member = |(at, number): (usize, usize)| Member {
                at,
                name: (number * 7 % count).to_string(),
                node: Node::new(at, Value::Null),
            };
            // All names are unique but one, which is repeated at the end.
            let members: Vec<Member> = (0..count).chain([0]).enumerate().map(member).collect();
            let mut node = Node::new(0, Value::Table(members));
            let mut findings = Vec::new();
            for repeated in [true, false] {
                for number in 0..count {
                    let name = (number * 7 % count).to_string();
                    assert_eq!(node.member(&name).map(|member| member.at), Some(number));
                }
                assert_eq!(node.member("none"), None);
                if repeated {
                    node.remove_duplicate_keys(&LineIndex::new(""), &mut Vec::new(), &mut findings);
                }
            }
            assert_eq!(node.members().map(<[Member]>::len), Some(count));
        }
    }
}
