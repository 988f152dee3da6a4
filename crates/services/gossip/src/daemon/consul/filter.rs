//! The `filter` parameter of Consul's list endpoints, for example `Service.Tags contains "v1" and
//! Node.Meta.rack != r2`.
//!
//! The expression is evaluated against the JSON form of each entry in the response. A test on a field of
//! `Checks` holds if it holds for any check, so `Checks.Status != passing` differs from
//! `not Checks.Status == passing`.

use std::sync::LazyLock;

use regex_lite::Regex;
use serde_json::{Value, json};
use thiserror::Error;

/// A parsed filter expression.
#[derive(Debug)]
pub(super) enum Filter {
    And(Box<Self>, Box<Self>),
    Or(Box<Self>, Box<Self>),
    Not(Box<Self>),
    Test { path: Vec<String>, test: Test, is_negated: bool },
}

#[derive(Debug)]
pub(super) enum Test {
    Is(String),
    /// Tests for a list element, a map key or a substring.
    Contains(String),
    IsEmpty,
    Matches(Regex),
}

#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum FilterError {
    #[error("the filter is longer than {TEXT_BYTES_MAX} bytes")]
    TooLong,
    #[error("the filter has more than {DEPTH_MAX} levels of nesting")]
    TooDeep,
    #[error("the filter has an unterminated string")]
    UnterminatedString,
    #[error("the filter ends where {0} is expected")]
    End(&'static str),
    #[error("the filter has {found:?} where {expected} is expected")]
    Unexpected { found: String, expected: &'static str },
    #[error("{0:?} in the filter is not a valid regular expression")]
    NoRegex(String),
    #[error("the filter selects the unknown field {0:?}")]
    NoField(String),
}

const TEXT_BYTES_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;
/// The maps with user-defined keys. It is not an error for a filter to select a key that such a map lacks:
/// the key's value counts as absent.
const MAPS: [&str; 7] = [
    "Meta",
    "NodeMeta",
    "ServiceMeta",
    "Tags",
    "TaggedAddresses",
    "ServiceTaggedAddresses",
    "NodeTaggedAddresses",
];

impl Filter {
    pub(super) fn parse(text: &str) -> Result<Self, FilterError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let mut parser = Parser { tokens: tokens(text)?, next: 0 };
        let filter = parser.alternatives(0)?;
        match parser.take() {
            None => Ok(filter),
            Some(token) => Err(token.instead_of("and, or, or the end")),
        }
    }

    pub(super) fn matches(&self, entry: &Value) -> Result<bool, FilterError> {
        match self {
            Self::And(one, other) => Ok(one.matches(entry)? && other.matches(entry)?),
            Self::Or(one, other) => Ok(one.matches(entry)? || other.matches(entry)?),
            Self::Not(inner) => Ok(!inner.matches(entry)?),
            Self::Test { path, test, is_negated } => {
                any(entry, path, 0, &|value| test.holds(value) != *is_negated)
            }
        }
    }

    /// Fails if any part of the filter selects a field that `sample` lacks.
    pub(super) fn validate(&self, sample: &Value) -> Result<(), FilterError> {
        match self {
            Self::And(one, other) | Self::Or(one, other) => one.validate(sample).and(other.validate(sample)),
            Self::Not(inner) => inner.validate(sample),
            Self::Test { .. } => self.matches(sample).map(drop),
        }
    }
}

impl Test {
    fn holds(&self, value: Option<&Value>) -> bool {
        let Some(value) = value else {
            return matches!(self, Self::IsEmpty);
        };
        match (self, value) {
            (Self::Is(text), value) => text_of(value).is_some_and(|value| value == *text),
            (Self::Contains(text), Value::Array(values)) => {
                values.iter().any(|value| value.as_str() == Some(text))
            }
            (Self::Contains(text), Value::Object(fields)) => fields.contains_key(text),
            (Self::Contains(text), value) => text_of(value).is_some_and(|value| value.contains(text)),
            (Self::IsEmpty, Value::Array(values)) => values.is_empty(),
            (Self::IsEmpty, Value::Object(fields)) => fields.is_empty(),
            (Self::IsEmpty, value) => value.is_null() || value.as_str() == Some(""),
            (Self::Matches(regex), Value::Array(values)) => {
                values.iter().filter_map(Value::as_str).any(|value| regex.is_match(value))
            }
            (Self::Matches(regex), value) => text_of(value).is_some_and(|value| regex.is_match(&value)),
        }
    }
}

/// Whether `holds` is true for any value at `path[depth..]`. For a missing user-defined key, `holds` is
/// called with `None`.
fn any(
    value: &Value,
    path: &[String],
    depth: usize,
    holds: &dyn Fn(Option<&Value>) -> bool,
) -> Result<bool, FilterError> {
    let Some(name) = path.get(depth) else { return Ok(holds(Some(value))) };
    let parent = depth.checked_sub(1).map_or("", |parent| &path[parent]);
    if let ("Checks", Value::Array(checks)) = (parent, value) {
        return checks.iter().try_fold(false, |found, check| Ok(found || any(check, path, depth, holds)?));
    }
    match value.get(name) {
        Some(inner) => any(inner, path, depth + 1, holds),
        None if MAPS.contains(&parent) && value.is_object() => Ok(holds(None)),
        None => match omitted(value, name) {
            Some(inner) => any(inner, path, depth + 1, holds),
            None => Err(FilterError::NoField(path.join("."))),
        },
    }
}

/// The default value of a service field that responses omit when it is empty.
fn omitted(object: &Value, name: &str) -> Option<&'static Value> {
    static OMITTED: LazyLock<Value> = LazyLock::new(|| {
        let proxy = json!({
            "DestinationServiceName": "", "DestinationServiceID": "", "LocalServiceAddress": "",
            "LocalServicePort": 0, "Upstreams": [],
        });
        json!({ "Kind": "", "TaggedAddresses": {}, "Connect": { "Native": false }, "Proxy": proxy })
    });
    if object.get("ServiceWeights").is_some() {
        return OMITTED.get(name.strip_prefix("Service")?);
    }
    object.get("Weights").and(OMITTED.get(name))
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A selector, a keyword, or a value without quotes.
    Word(String),
    Text(String),
    /// One of `(`, `)`, `[`, `]`, `==` and `!=`.
    Sign(&'static str),
}

impl Token {
    fn instead_of(self, expected: &'static str) -> FilterError {
        let found = match self {
            Self::Word(text) | Self::Text(text) => text,
            Self::Sign(sign) => sign.to_owned(),
        };
        FilterError::Unexpected { found, expected }
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, FilterError> {
    const SIGNS: [&str; 6] = ["(", ")", "[", "]", "==", "!="];
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            tokens.push(Token::Sign(sign));
            sign.len()
        } else if first == '"' || first == '`' {
            let (text, length) = quoted(rest, first)?;
            tokens.push(Token::Text(text));
            length
        } else {
            let is_end = |character: char| character.is_whitespace() || "()[]=!\"`".contains(character);
            let length = rest.find(is_end).unwrap_or(rest.len());
            if length == 0 {
                return Err(Token::Word(first.to_string()).instead_of("a field or a value"));
            }
            tokens.push(Token::Word(rest[..length].to_owned()));
            length
        };
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

/// Parses a quoted string. Returns its contents and its length including the quotes. A backslash escapes the
/// next character, except between backticks.
fn quoted(text: &str, quote: char) -> Result<(String, usize), FilterError> {
    let mut inner = String::new();
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return Ok((inner, at + quote.len_utf8()));
        }
        let is_escape = character == '\\' && quote == '"';
        inner.push(if is_escape {
            characters.next().ok_or(FilterError::UnterminatedString)?.1
        } else {
            character
        });
    }
    Err(FilterError::UnterminatedString)
}

struct Parser {
    tokens: Vec<Token>,
    next: usize,
}

impl Parser {
    fn alternatives(&mut self, depth: usize) -> Result<Filter, FilterError> {
        let mut filter = self.conjunction(depth)?;
        while self.take_word("or") {
            filter = Filter::Or(Box::new(filter), Box::new(self.conjunction(depth)?));
        }
        Ok(filter)
    }

    fn conjunction(&mut self, depth: usize) -> Result<Filter, FilterError> {
        let mut filter = self.term(depth)?;
        while self.take_word("and") {
            filter = Filter::And(Box::new(filter), Box::new(self.term(depth)?));
        }
        Ok(filter)
    }

    fn term(&mut self, depth: usize) -> Result<Filter, FilterError> {
        if depth > DEPTH_MAX {
            return Err(FilterError::TooDeep);
        }
        if self.take_word("not") {
            return Ok(Filter::Not(Box::new(self.term(depth + 1)?)));
        }
        if self.take_sign("(") {
            let filter = self.alternatives(depth + 1)?;
            self.expect_sign(")", "a closing parenthesis")?;
            return Ok(filter);
        }
        self.test()
    }

    fn test(&mut self) -> Result<Filter, FilterError> {
        // In `"v1" in Service.Tags` the value comes first.
        let second = self.tokens.get(self.next + 1);
        let third = self.tokens.get(self.next + 2);
        let is_word =
            |token: Option<&Token>, word: &str| matches!(token, Some(Token::Word(found)) if found == word);
        if is_word(second, "in") || is_word(second, "not") && is_word(third, "in") {
            let text = self.value()?;
            let is_negated = self.take_word("not");
            self.next += 1;
            let path = self.selector()?;
            return Ok(Filter::Test { path, test: Test::Contains(text), is_negated });
        }
        let path = self.selector()?;
        let (is_negated, test) = self.operator()?;
        Ok(Filter::Test { path, test, is_negated })
    }

    /// Parses the operator and operand after a selector. Returns whether the test is negated, and the test.
    fn operator(&mut self) -> Result<(bool, Test), FilterError> {
        const EXPECTED: &str = "==, !=, is, in, contains or matches";
        let operator = self.take().ok_or(FilterError::End(EXPECTED))?;
        let is_not = operator == Token::Word("not".to_owned());
        let operator = if is_not { self.take().ok_or(FilterError::End(EXPECTED))? } else { operator };
        let word = match &operator {
            Token::Sign(sign @ ("==" | "!=")) if !is_not => {
                return Ok((*sign == "!=", Test::Is(self.value()?)));
            }
            Token::Word(word) => &**word,
            _ => return Err(operator.instead_of(EXPECTED)),
        };
        match word {
            "is" if !is_not => {
                let is_not = self.take_word("not");
                if self.take_word("empty") {
                    Ok((is_not, Test::IsEmpty))
                } else {
                    Err(self.unexpected("empty"))
                }
            }
            "contains" => Ok((is_not, Test::Contains(self.value()?))),
            "matches" => {
                let text = self.value()?;
                Ok((is_not, Test::Matches(Regex::new(&text).map_err(|_| FilterError::NoRegex(text))?)))
            }
            _ => Err(operator.instead_of(EXPECTED)),
        }
    }

    /// Parses a selector, which names a field, such as `Service.Meta.rack` or `Service.Meta["a.b"]`.
    fn selector(&mut self) -> Result<Vec<String>, FilterError> {
        const EXPECTED: &str = "a field";
        let mut path: Vec<String> = match self.take() {
            Some(Token::Word(word)) => word.split('.').map(str::to_owned).collect(),
            Some(token) => return Err(token.instead_of(EXPECTED)),
            None => return Err(FilterError::End(EXPECTED)),
        };
        while self.take_sign("[") {
            path.push(self.value()?);
            self.expect_sign("]", "a closing bracket")?;
            if let Some(Token::Word(word)) = self.tokens.get(self.next)
                && let Some(inner) = word.strip_prefix('.')
            {
                path.extend(inner.split('.').map(str::to_owned));
                self.next += 1;
            }
        }
        Ok(path)
    }

    fn value(&mut self) -> Result<String, FilterError> {
        match self.take() {
            Some(Token::Word(text) | Token::Text(text)) => Ok(text),
            Some(token) => Err(token.instead_of("a value")),
            None => Err(FilterError::End("a value")),
        }
    }

    fn take(&mut self) -> Option<Token> {
        let token = self.tokens.get(self.next).cloned();
        self.next += 1;
        token
    }

    fn take_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.tokens.get(self.next), Some(Token::Word(found)) if found == word);
        self.next += usize::from(is_next);
        is_next
    }

    fn take_sign(&mut self, sign: &'static str) -> bool {
        let is_next = self.tokens.get(self.next) == Some(&Token::Sign(sign));
        self.next += usize::from(is_next);
        is_next
    }

    fn expect_sign(&mut self, sign: &'static str, what: &'static str) -> Result<(), FilterError> {
        if self.take_sign(sign) { Ok(()) } else { Err(self.unexpected(what)) }
    }

    fn unexpected(&mut self, expected: &'static str) -> FilterError {
        self.take().map_or(FilterError::End(expected), |token| token.instead_of(expected))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn matches(filter: &str) -> Result<bool, FilterError> {
        let entry = json!({
            "Node": {"Node": "a", "Meta": {"rack": "r1"}},
            "Service": {"Tags": ["v1", "x"], "Port": 80, "Meta": {"a.b": "c"}, "Address": "", "EnableTagOverride": false},
        });
        Filter::parse(filter)?.matches(&entry)
    }

    #[test]
    fn expressions_from_consuls_documentation_match() {
        for filter in [
            "Service.Tags contains \"v1\"",
            "\"v1\" in Service.Tags",
            "v2 not in Service.Tags",
            "Service.Tags not contains v2",
            "Service.Port == 80 and Node.Meta.rack == r1",
            "Service.Port==80",
            "Node.Meta.rack != `r2`",
            "Service.Meta[\"a.b\"] == c",
            "Service.Address is empty and Service.Tags is not empty",
            "Node.Node matches \"^[ab]$\"",
            "Node.Node not matches \"^b\"",
            "Service.EnableTagOverride == false",
            "Node.Node == b or Node.Node == a",
            "not (Node.Node == b or Node.Node == c)",
            "Node.Node == a or Node.Node == b and Node.Node == c",
            "Node.Meta.unknown is empty",
            "Node.Meta.unknown != 7",
            "rack in Node.Meta",
        ] {
            assert_eq!(matches(filter), Ok(true), "{filter}");
            assert_eq!(matches(&format!("not ({filter})")), Ok(false), "{filter}");
        }
    }

    #[test]
    fn syntax_errors_are_explained() {
        for (filter, expected) in [
            ("", "the filter ends where a field is expected"),
            ("Service.Port", "the filter ends where ==, !=, is, in, contains or matches is expected"),
            ("Service.Port =", "the filter has \"=\" where a field or a value is expected"),
            ("Service.Port == 80 Node", "the filter has \"Node\" where and, or, or the end is expected"),
            ("(Service.Port == 80", "the filter ends where a closing parenthesis is expected"),
            ("Service.Port == \"80", "the filter has an unterminated string"),
            ("Node.Node matches \"(\"", "\"(\" in the filter is not a valid regular expression"),
            ("Service.Colour == red", "the filter selects the unknown field \"Service.Colour\""),
        ] {
            assert_eq!(matches(filter).expect_err(filter).to_string(), expected);
        }
        assert_eq!(matches(&"not ".repeat(100)), Err(FilterError::TooDeep));
        assert_eq!(matches(&" ".repeat(5000)), Err(FilterError::TooLong));
    }

    proptest! {
        #[test]
        fn any_text_is_a_filter_or_an_error(text in "[a-zA-Z.\" \\\\`()\\[\\]=!é]{0,40}|(not |or |and |in |is |a |== |\\( |\\) ){0,12}") {
            let _ = matches(&text);
        }
    }
}
