//! Converts between EDN, Clojure's data notation, and JSON values.

use clojure_reader::edn::{self, Edn};
use clojure_reader::error::Code;
use serde_json::{Map, Value};

/// Parses the first form of `text`, and returns it with the remaining text. Keywords become strings, and all
/// collections except maps become arrays. Tags are dropped, so a record becomes a map.
pub(super) fn read(text: &str) -> Result<(Value, &str), String> {
    let (form, rest) = edn::read(text).map_err(|error| match error.code {
        Code::UnexpectedEOF => "the file ends inside this event".to_owned(),
        code => format!("this event is not valid EDN ({code:?})"),
    })?;
    Ok((to_json(&form, DEPTH_MAX).ok_or("this event is nested too deeply")?, rest))
}

fn to_json(form: &Edn<'_>, depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    let convert = |form| to_json(form, depth);
    Some(match form {
        Edn::Nil => Value::Null,
        Edn::Bool(value) => (*value).into(),
        Edn::Int(value) => (*value).into(),
        Edn::Double(value) => value.0.into(),
        Edn::Key(text) | Edn::Symbol(text) | Edn::Str(text) => text.as_ref().into(),
        Edn::Vector(forms) | Edn::List(forms) => forms.iter().map(convert).collect::<Option<_>>()?,
        Edn::Set(forms) => forms.iter().map(convert).collect::<Option<_>>()?,
        Edn::Map(entries) => {
            let mut map = Map::new();
            for (key, value) in entries {
                let key = convert(key)?;
                map.insert(key.as_str().map_or_else(|| key.to_string(), str::to_owned), convert(value)?);
            }
            map.into()
        }
        Edn::Tagged(_, form) => convert(form)?,
        other => other.to_string().into(),
    })
}

/// Converts a value to EDN. `key` converts the keys of maps.
pub fn of_json<'a>(value: &'a Value, key: fn(&'a str) -> Edn<'a>) -> Edn<'a> {
    match value {
        Value::Null => Edn::Nil,
        Value::Bool(value) => Edn::Bool(*value),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => Edn::Int(integer),
            (None, Some(float)) if number.is_f64() => Edn::Double(float.into()),
            // EDN's plain integers are signed 64-bit numbers.
            (None, _) => Edn::Str(number.to_string().into()),
        },
        Value::String(text) => string(text),
        Value::Array(values) => Edn::Vector(values.iter().map(|value| of_json(value, key)).collect()),
        Value::Object(map) => {
            Edn::Map(map.iter().map(|(name, value)| (key(name), of_json(value, key))).collect())
        }
    }
}

pub fn string(text: &str) -> Edn<'_> {
    Edn::Str(text.into())
}

/// Converts a name such as `ok_count` to the keyword `:ok-count`. A numeric name, such as a quantile, becomes
/// a number.
pub fn keyword(name: &str) -> Edn<'_> {
    if name.starts_with(|first: char| first.is_ascii_digit()) {
        return Edn::Symbol(name.into());
    }
    Edn::Key(name.replace(['_', ' '], "-").into())
}

/// The nesting limit, which prevents a stack overflow. `serde_json` has the same limit.
const DEPTH_MAX: usize = 128;
