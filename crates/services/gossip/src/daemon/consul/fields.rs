//! Reads JSON objects as Consul does: field names are case-insensitive, and underscores in them are ignored.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

pub(crate) use ovid_service::consul_kv::duration;
use serde_json::Value;
use thiserror::Error;

/// An invalid field in a definition.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {why}")]
pub(crate) struct FieldError {
    /// The path of the field, such as `Check.Interval`.
    pub field: String,
    pub why: String,
}

impl FieldError {
    pub(in crate::daemon) fn new(field: &str, why: impl Into<String>) -> Self {
        Self { field: field.to_owned(), why: why.into() }
    }
}

/// The fields of an object, or of all objects in a list, which is how HCL represents a repeated block.
pub(in crate::daemon) fn blocks<'a>(
    path: &str,
    value: &'a Value,
) -> Result<Vec<(&'a String, &'a Value)>, FieldError> {
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let objects: Option<Vec<_>> = values.iter().map(Value::as_object).collect();
    Ok(objects.ok_or_else(|| FieldError::new(path, "expected an object"))?.into_iter().flatten().collect())
}

/// The fields of one object.
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    /// The path of the object. Empty for the root.
    path: String,
    /// Keyed by normalised name. Null fields are omitted.
    values: BTreeMap<String, &'a Value>,
}

impl<'a> Fields<'a> {
    /// The fields of `value`, which is located at `path`.
    pub(crate) fn of(path: &str, value: &'a Value) -> Result<Self, FieldError> {
        let Value::Object(object) = value else {
            let field = if path.is_empty() { "the definition" } else { path };
            return Err(FieldError { field: field.to_owned(), why: expected("an object", value) });
        };
        let values = object.iter().filter(|(_, value)| !value.is_null());
        Ok(Self {
            path: path.to_owned(),
            values: values.map(|(name, value)| (normalise(name), value)).collect(),
        })
    }

    /// The error for the field `name` of this object.
    pub(crate) fn error(&self, name: &str, why: impl Display) -> FieldError {
        FieldError { field: self.path_of(name), why: why.to_string() }
    }

    pub(crate) fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    pub(crate) fn value(&self, name: &str) -> Option<&'a Value> {
        self.values.get(&normalise(name)).copied()
    }

    /// Whether the field has a non-empty value. Clients send empty values for the fields that they do not
    /// use.
    pub(crate) fn is_used(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| !is_empty(value))
    }

    /// A string field, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> Result<String, FieldError> {
        match self.value(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text.clone()),
            Some(value) => Err(self.error(name, expected("a string", value))),
        }
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, FieldError> {
        match self.value(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(value) => Err(self.error(name, expected("true or false", value))),
        }
    }

    /// A number from 0 to 65535.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u16>, FieldError> {
        let Some(value) = self.value(name) else {
            return Ok(None);
        };
        let number = value.as_u64().and_then(|number| u16::try_from(number).ok());
        number.map(Some).ok_or_else(|| self.error(name, expected("a number from 0 to 65535", value)))
    }

    /// A list of strings, or an empty list if the field is missing.
    pub(crate) fn texts(&self, name: &str) -> Result<Vec<String>, FieldError> {
        self.value(name).map_or(Ok(Vec::new()), |value| {
            texts_of(value).ok_or_else(|| self.error(name, expected("a list of strings", value)))
        })
    }

    /// A map of strings. Its keys are not normalised.
    pub(crate) fn map(&self, name: &str) -> Result<BTreeMap<String, String>, FieldError> {
        self.entries(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    /// A map of string lists. A single string counts as a list of one.
    pub(crate) fn lists(&self, name: &str) -> Result<BTreeMap<String, Vec<String>>, FieldError> {
        self.entries(name, "a list of strings", |value| {
            value.as_str().map(|text| vec![text.to_owned()]).or_else(|| texts_of(value))
        })
    }

    fn entries<T>(
        &self,
        name: &str,
        what: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<BTreeMap<String, T>, FieldError> {
        let Some(value) = self.value(name) else {
            return Ok(BTreeMap::new());
        };
        let object = value.as_object().ok_or_else(|| self.error(name, expected("an object", value)))?;
        let entries = object.iter().map(|(key, value)| {
            let entry =
                read(value).ok_or_else(|| self.error(&format!("{name}.{key}"), expected(what, value)));
            Ok((key.clone(), entry?))
        });
        entries.collect()
    }

    /// A duration, given as a string such as `1m30s` or as a number of nanoseconds. `None` if it is missing
    /// or zero.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>, FieldError> {
        let duration = match self.value(name) {
            None => return Ok(None),
            Some(Value::String(text)) if text.is_empty() => return Ok(None),
            Some(Value::String(text)) => duration(text),
            Some(value) => value.as_u64().map(Duration::from_nanos),
        };
        match duration {
            Some(duration) => Ok(Some(duration).filter(|duration| !duration.is_zero())),
            None => Err(self.error(name, "expected a duration such as \"10s\" or \"1m30s\"")),
        }
    }
}

pub(in crate::daemon) fn normalise(name: &str) -> String {
    name.chars()
        .filter(|character| *character != '_')
        .map(|character| character.to_ascii_lowercase())
        .collect()
}

fn texts_of(value: &Value) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|text| text.as_str().map(str::to_owned)).collect()
}

/// Whether this is a zero value, which Go clients send for unset fields.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

fn expected(what: &str, value: &Value) -> String {
    let mut found = value.to_string();
    if let Some((end, _)) = found.char_indices().nth(QUOTED_CHARS_MAX) {
        found.truncate(end);
        found.push_str("...");
    }
    format!("expected {what}, not {found}")
}

/// How many characters of an invalid value an error message quotes.
const QUOTED_CHARS_MAX: usize = 60;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_fields_match_in_any_case_with_or_without_underscores() {
        for name in ["EnableTagOverride", "enable_tag_override", "enabletagoverride"] {
            let value = json!({ name: true });
            assert_eq!(
                Fields::of("", &value).expect("an object").flag("EnableTagOverride"),
                Ok(true),
                "{name}"
            );
        }
    }

    #[test]
    fn names_in_maps_stay_as_they_are() {
        let value = json!({"meta": {"Rack_1": "a"}, "header": {"X-One": ["1"], "x_two": "2"}});
        let fields = Fields::of("", &value).expect("an object");
        assert_eq!(fields.map("Meta"), Ok([("Rack_1".to_owned(), "a".to_owned())].into()));
        let headers = fields.lists("Header").expect("lists");
        assert_eq!(
            headers,
            [("X-One".to_owned(), vec!["1".to_owned()]), ("x_two".to_owned(), vec!["2".to_owned()])].into()
        );
    }

    #[test]
    fn an_error_names_the_field_and_its_value() {
        let value = json!({"Port": "80", "Meta": {"a": 1}, "Tags": [1]});
        let fields = Fields::of("Service", &value).expect("an object");
        let errors = [
            fields.number("Port").expect_err("a string").to_string(),
            fields.map("Meta").expect_err("a number").to_string(),
            fields.texts("Tags").expect_err("a number").to_string(),
        ];
        assert_eq!(
            errors,
            [
                "Service.Port: expected a number from 0 to 65535, not \"80\"",
                "Service.Meta.a: expected a string, not 1",
                "Service.Tags: expected a list of strings, not [1]",
            ]
        );
    }

    #[test]
    fn durations_are_read_as_go_writes_them() {
        for (text, ms) in
            [("10s", 10_000), ("1m30s", 90_000), ("1.5h", 5_400_000), ("250ms", 250), (".5s", 500), ("0", 0)]
        {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "10", "s", "10 s", "-1s", "1.2.3s", "1d", "99999999999999999999h", "1sx", ".s"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
