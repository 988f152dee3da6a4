//! The Go templates of `--format`, as far as they consist of fields, `json` and `range`.

use std::str::FromStr;

use serde_json::Value;

#[derive(Clone)]
pub(super) struct Template(Vec<Part>);

#[derive(Clone)]
enum Part {
    Text(String),
    Field(String),
    Json(String),
    Range(String, Template),
}

impl Template {
    /// The error names a field that the value lacks.
    pub(super) fn render(&self, value: &Value) -> Result<String, String> {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(plain) => text += plain,
                Part::Json(path) => text += &select(value, path)?.to_string(),
                Part::Field(path) => match select(value, path)? {
                    Value::String(plain) => text += plain,
                    simple @ (Value::Bool(_) | Value::Number(_)) => text += &simple.to_string(),
                    _ => return Err(format!("the field {path} can be printed only with `json`")),
                },
                Part::Range(path, body) => {
                    let all = select(value, path)?;
                    let values = all.as_object().into_iter().flat_map(|map| map.values());
                    for element in values.chain(all.as_array().into_iter().flatten()) {
                        text += &body.render(element)?;
                    }
                }
            }
        }
        Ok(text)
    }

    /// Takes the text up to its end or, inside a `range`, up to the matching `end`.
    fn parse(rest: &mut &str, depth: usize) -> Result<Self, String> {
        let mut parts = Vec::new();
        while let Some((text, after)) = rest.split_once("{{") {
            let (action, after) = after.split_once("}}").ok_or("an action is not closed")?;
            *rest = after;
            parts.push(Part::Text(text.to_owned()));
            parts.push(match action.split_whitespace().collect::<Vec<_>>()[..] {
                ["end"] if depth > 0 => return Ok(Self(parts)),
                [path] => Part::Field(path.to_owned()),
                ["json", path] => Part::Json(path.to_owned()),
                ["range", path] if depth < DEPTH_MAX => {
                    Part::Range(path.to_owned(), Self::parse(rest, depth + 1)?)
                }
                _ => return Err(format!("`{action}` is not a field, `json FIELD` or `range FIELD`")),
            });
        }
        if depth > 0 {
            return Err("a `range` has no `end`".to_owned());
        }
        parts.push(Part::Text((*rest).to_owned()));
        Ok(Self(parts))
    }
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with("table") {
            return Err("a format cannot be a table".to_owned());
        }
        Self::parse(&mut if text == "json" { "{{json .}}" } else { text }, 0)
    }
}

/// The format of a listing, in which `\t` and `\n` are escapes.
pub(super) fn with_escapes(text: &str) -> Result<Template, String> {
    text.replace("\\t", "\t").replace("\\n", "\n").parse()
}

fn select<'a>(value: &'a Value, path: &str) -> Result<&'a Value, String> {
    let found = value.pointer(&path.trim_end_matches('.').replace('.', "/"));
    found.ok_or_else(|| format!("the field {path} is not known"))
}

const DEPTH_MAX: usize = 4;
