//! JSON, which Rust's standard library lacks. `body["key"]` reads a field, and `Display` writes JSON.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::ops::Index;

#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    String(String),
    Array(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    pub fn parse(text: &str) -> Option<Json> {
        let mut parser = Parser(text);
        parser.value().filter(|_| parser.0.trim().is_empty())
    }

    /// For example, `Json::object([("type", "read".into()), ("key", 7.into())])`.
    pub fn object<'a>(fields: impl IntoIterator<Item = (&'a str, Json)>) -> Json {
        Json::Object(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    pub fn get(&self, key: &str) -> Option<&Json> {
        self.as_object()?.get(key)
    }

    /// Panics unless this is an object.
    pub fn set(&mut self, key: &str, value: impl Into<Json>) {
        match self {
            Json::Object(fields) => fields.insert(key.to_owned(), value.into()),
            other => panic!("cannot set {key} in {other}, which is not an object"),
        };
    }

    pub fn as_i64(&self) -> Option<i64> {
        match self {
            Json::Int(number) => Some(*number),
            _ => None,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Json::String(string) => Some(string),
            _ => None,
        }
    }

    pub fn as_array(&self) -> Option<&[Json]> {
        match self {
            Json::Array(items) => Some(items),
            _ => None,
        }
    }

    pub fn as_object(&self) -> Option<&BTreeMap<String, Json>> {
        match self {
            Json::Object(fields) => Some(fields),
            _ => None,
        }
    }
}

/// A missing field is `Null`.
impl Index<&str> for Json {
    type Output = Json;

    fn index(&self, key: &str) -> &Json {
        self.get(key).unwrap_or(&Json::Null)
    }
}

impl From<i64> for Json {
    fn from(number: i64) -> Json {
        Json::Int(number)
    }
}

impl From<&str> for Json {
    fn from(string: &str) -> Json {
        Json::String(string.to_owned())
    }
}

impl From<String> for Json {
    fn from(string: String) -> Json {
        Json::String(string)
    }
}

impl<T: Into<Json>> FromIterator<T> for Json {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Json {
        Json::Array(items.into_iter().map(Into::into).collect())
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Json::Null => f.write_str("null"),
            Json::Bool(value) => write!(f, "{value}"),
            Json::Int(number) => write!(f, "{number}"),
            Json::Float(number) => write!(f, "{number:?}"),
            Json::String(string) => {
                f.write_char('"')?;
                for c in string.chars() {
                    match c {
                        '"' | '\\' | '\0'..='\x1f' => write!(f, "\\u{:04x}", u32::from(c))?,
                        _ => f.write_char(c)?,
                    }
                }
                f.write_char('"')
            }
            Json::Array(items) => {
                let items: Vec<_> = items.iter().map(Json::to_string).collect();
                write!(f, "[{}]", items.join(","))
            }
            Json::Object(fields) => {
                let field = |(key, value): (&String, &Json)| format!("{}:{value}", Json::from(key.as_str()));
                write!(f, "{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// The text that remains to be parsed.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn value(&mut self) -> Option<Json> {
        if self.accept("{").is_some() {
            let fields = self.items("}", |parser| {
                parser.accept("\"")?;
                let key = parser.rest_of_string()?;
                parser.accept(":")?;
                Some((key, parser.value()?))
            })?;
            return Some(Json::Object(fields.into_iter().collect()));
        }
        if self.accept("[").is_some() {
            return self.items("]", Self::value).map(Json::Array);
        }
        if self.accept("\"").is_some() {
            return self.rest_of_string().map(Json::String);
        }
        let length = self.0.find([',', ']', '}']).unwrap_or(self.0.len());
        match self.take(length)?.trim() {
            "null" => Some(Json::Null),
            "true" => Some(Json::Bool(true)),
            "false" => Some(Json::Bool(false)),
            number => number.parse().map(Json::Int).or_else(|_| number.parse().map(Json::Float)).ok(),
        }
    }

    fn items<T>(&mut self, end: &str, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while self.accept(end).is_none() {
            if !items.is_empty() {
                self.accept(",")?;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    fn rest_of_string(&mut self) -> Option<String> {
        let mut units = Vec::new(); // UTF-16, because two escapes may form one character
        loop {
            units.extend(self.take(self.0.find(['"', '\\'])?)?.encode_utf16());
            if self.take(1)? == "\"" {
                return Some(String::from_utf16_lossy(&units));
            }
            units.push(match self.take(1)? {
                "u" => u16::from_str_radix(self.take(4)?, 16).ok()?,
                escape => b"\"\\/\x08\x0c\n\r\t"["\"\\/bfnrt".find(escape)?].into(),
            });
        }
    }

    fn accept(&mut self, token: &str) -> Option<()> {
        self.0 = self.0.trim_start().strip_prefix(token)?;
        Some(())
    }

    fn take(&mut self, length: usize) -> Option<&'a str> {
        let taken = self.0.get(..length)?;
        self.0 = &self.0[length..];
        Some(taken)
    }
}
