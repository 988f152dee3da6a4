//! Keeps secrets out of logs, errors and reports.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{Attrs, Secret};

/// A [`Secret`] that is text, such as a token or a password in a configuration. It cannot be displayed or
/// serialized, and neither its `Debug` output nor an error in reading it contains the text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecretText(Secret);

impl SecretText {
    /// Returns the text, for the code that has to use it.
    pub fn expose(&self) -> &str {
        str::from_utf8(&self.0.0).expect("it was made from a string")
    }

    /// Whether `given` is this secret. The time taken does not depend on how similar they are.
    pub fn matches(&self, given: &str) -> bool {
        Sha256::digest(&self.0.0) == Sha256::digest(given)
    }
}

impl From<String> for SecretText {
    fn from(text: String) -> Self {
        Self(Secret(text.into()))
    }
}

impl From<SecretText> for Secret {
    fn from(text: SecretText) -> Self {
        text.0
    }
}

impl<'de> Deserialize<'de> for SecretText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from).map_err(|_| D::Error::custom("expected a string"))
    }
}

impl Attrs {
    /// Returns a copy that is safe to print. It hides the values whose names suggest a secret, at any depth,
    /// and the credentials in URLs. The decision rests on names so that it also covers agents that read a
    /// secret into a plain string.
    #[must_use]
    pub fn redacted(&self) -> Self {
        Self(self.0.iter().map(|(name, value)| (name.clone(), redacted(name, value))).collect())
    }
}

impl fmt::Debug for Attrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Attrs").field(&self.redacted().0).finish()
    }
}

/// Removes the secrets of the attribute `name` from an error about its `value`. Serde quotes the string or
/// number that it did not expect.
pub(crate) fn scrub(error: String, name: &str, value: &Value) -> String {
    match value {
        Value::Array(items) => items.iter().fold(error, |error, item| scrub(error, name, item)),
        Value::Object(fields) => fields.iter().fold(error, |error, (field, item)| {
            scrub(error, if is_secret(name) { name } else { field }, item)
        }),
        Value::String(text) if redacted(name, value) != *value => error.replace(&format!("{text:?}"), HIDDEN),
        Value::Number(number) if is_secret(name) => error.replace(&format!("`{number}`"), HIDDEN),
        _ => error,
    }
}

fn redacted(name: &str, value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| redacted(name, item)).collect(),
        Value::Object(fields) => {
            let inherited = |field| if is_secret(name) { name } else { field };
            fields.iter().map(|(field, item)| (field.clone(), redacted(inherited(field), item))).collect()
        }
        Value::String(text) if is_secret(name) || text.to_ascii_lowercase().contains("password") => {
            HIDDEN.into()
        }
        Value::String(text) => without_credentials(text).into(),
        _ => value.clone(),
    }
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|letter: char| !letter.is_ascii_alphanumeric());
    SECRET_PARTS.iter().any(|part| name.contains(part))
        || words.any(|word| word.ends_with("key") || matches!(word, "users" | "pass" | "seed" | "jwt"))
}

/// Hides the user, the password and the query of a URL.
fn without_credentials(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    // A password may contain `?` and a query `@`, so a URL with both is hidden as a whole.
    match (rest.rsplit_once('@'), rest.split_once('?')) {
        (Some(_), Some(_)) => format!("{scheme}://{HIDDEN}"),
        (Some((_, place)), None) => format!("{scheme}://{HIDDEN}@{place}"),
        (None, Some((place, _))) => format!("{scheme}://{place}?{HIDDEN}"),
        (None, None) => text.to_owned(),
    }
}

const HIDDEN: &str = "(hidden)";
const SECRET_PARTS: [&str; 7] = ["secret", "token", "passw", "passphrase", "credential", "identity", "auth"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Setup;

    #[test]
    fn attributes_are_printed_without_their_secrets() {
        let attrs: Attrs = serde_json::from_value(json!({
            "tokens": ["SECRET"], "identity": "SECRET", "users": {"ann": "SECRET"}, "apiKey": "SECRET",
            "overlays": [{"key": "SECRET", "at": "127.0.0.1:1"}], "archive": "postgres://chat:SECRET@db/chat",
            "hook": "https://example.org/?code=SECRET", "odd": "nats://a:SE?CRET@b",
            "dsn": "host=db password=SECRET", "password": {"passes": 2}, "backup": "s3://bucket/folder",
        }))
        .unwrap();
        let shown = serde_json::to_string(&attrs.redacted()).unwrap();
        assert!(!format!("{shown} {attrs:?}").contains("CRET"), "{shown} {attrs:?}");
        for kept in
            ["127.0.0.1:1", "postgres://(hidden)@db/chat", "\"passes\":2", "s3://bucket/folder", "ann"]
        {
            assert!(shown.contains(kept), "{shown}");
        }
    }

    #[test]
    fn an_error_does_not_quote_a_secret() {
        let attrs =
            serde_json::from_value(json!({"tokens": "SECRET", "key": 1234, "period": "soon"})).unwrap();
        let mut setup = Setup::new("a", &attrs, &[], 1);
        let errors = ["tokens", "key", "period"].map(|name| setup.attr::<Vec<u8>>(name).unwrap_err().what);
        let quoted = ["SECRET", "1234", "soon"].map(|text| errors.iter().any(|error| error.contains(text)));
        assert_eq!(quoted, [false, false, true], "{errors:?}");
        let token: SecretText = setup.need_attr("tokens").unwrap();
        assert!(token.matches("SECRET") && !token.matches("SECRE") && !format!("{token:?}").contains("CRET"));
    }
}
