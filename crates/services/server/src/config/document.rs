//! A JSON or TOML document without a schema, used for file formats that other programs define. Given the path
//! of a field, this module finds the field's position for an error message.

use super::finding::{Finding, LineIndex};
use super::tree::{Node, Value};
use super::{Format, json, toml};

/// A parsed JSON or TOML document.
#[derive(Debug)]
pub struct Document<'a> {
    line_index: LineIndex<'a>,
    root: Node,
    value: serde_json::Value,
}

impl<'a> Document<'a> {
    /// Parses `text`. Fails with all syntax errors and duplicate keys.
    pub fn parse(text: &'a str, format: Format) -> Result<Self, Vec<Finding>> {
        let line_index = LineIndex::new(text);
        let mut root = match format {
            Format::Json => json::parse(text, &line_index).map_err(|finding| vec![finding])?,
            Format::Toml => toml::parse(text, &line_index)?,
        };
        let mut findings = Vec::new();
        root.remove_duplicate_keys(&line_index, &mut Vec::new(), &mut findings);
        let value = root.json(&line_index, &mut Vec::new(), &mut findings);
        if findings.is_empty() { Ok(Self { line_index, root, value }) } else { Err(findings) }
    }

    pub fn value(&self) -> &serde_json::Value {
        &self.value
    }

    /// Creates an error at a field such as `services[1].check.interval`. Names match regardless of case and
    /// underscores. If the field is missing, the error points at its innermost existing parent.
    pub fn finding(&self, field: &str, what: impl Into<String>) -> Finding {
        let parts: Vec<&str> = field.split('.').filter(|part| !part.is_empty()).collect();
        let (mut at, mut node) = (self.root.at, &self.root);
        for step in parts.iter().flat_map(|part| part.split(['[', ']'])).filter(|step| !step.is_empty()) {
            let next = match &node.value {
                Value::Table(members) => {
                    let mut members = members.iter();
                    members.find(|member| is_same(&member.name, step)).map(|member| (member.at, &member.node))
                }
                Value::List(nodes) => {
                    step.parse().ok().and_then(|index: usize| nodes.get(index)).map(|node| (node.at, node))
                }
                _ => None,
            };
            let Some(next) = next else { break };
            (at, node) = next;
        }
        self.line_index.finding(at, &parts, what)
    }
}

fn is_same(one: &str, other: &str) -> bool {
    one.replace('_', "").eq_ignore_ascii_case(&other.replace('_', ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_points_at_its_field_or_at_the_parent_of_a_missing_field() {
        let json = "{\n\"services\": [\n{},\n{\"check\": {\n\"tagged_name\": 1}}]}";
        let toml = "\n[[services]]\n[[services]]\n[services.check]\ntagged_name = 1";
        for (text, format) in [(json, Format::Json), (toml, Format::Toml)] {
            let document = Document::parse(text, format).expect("valid");
            let line = |field| document.finding(field, "wrong").line;
            assert_eq!(line("services[1].Check.TaggedName"), 5);
            assert_eq!(line("services[1].check.interval"), 4);
            assert_eq!(document.value()["services"][1]["check"]["tagged_name"], 1);
        }
        let document = Document::parse(json, Format::Json).expect("valid");
        let finding = document.finding("services[0].Name", "is missing").to_string();
        assert_eq!(finding, "3:1: services[0].Name: is missing");
        let repeated = Document::parse("{\"a\": 1, \"a\": 2}", Format::Json).expect_err("twice");
        assert!(repeated[0].to_string().starts_with("1:10: a: "), "{repeated:?}");
    }
}
