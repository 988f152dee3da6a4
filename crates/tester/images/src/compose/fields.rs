//! Typed access to an object of the project's JSON. A value that has been read is gone.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use jiff::SignedDuration;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::config::NOT_RESOLVED;
use crate::SECONDS_MAX;

/// A key may have dots, as in `deploy.replicas`.
pub(super) struct Fields<'a>(&'a mut Value);

impl<'a> Fields<'a> {
    pub(super) fn new(value: &'a mut Value) -> Self {
        Self(value)
    }

    pub(super) fn take<T: DeserializeOwned>(&mut self, key: &str) -> anyhow::Result<Option<T>> {
        let value = self.find(key).map_or_default(Value::take);
        serde_json::from_value(value).with_context(|| malformed(key))
    }

    pub(super) fn or_default<T: DeserializeOwned + Default>(&mut self, key: &str) -> anyhow::Result<T> {
        self.take(key).map(Option::unwrap_or_default)
    }

    pub(super) fn require<T: DeserializeOwned>(&mut self, key: &str) -> anyhow::Result<T> {
        self.take(key)?.with_context(|| format!("`{key}` is missing, so {NOT_RESOLVED}"))
    }

    /// A text that is not empty. Versions of Compose differ in which numbers they put in quotes.
    pub(super) fn word(&mut self, key: &str) -> anyhow::Result<Option<String>> {
        match self.take(key)? {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text).filter(|text| !text.is_empty())),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(_) => bail!(malformed(key)),
        }
    }

    /// Permissions, as a number or as octal digits in quotes.
    pub(super) fn mode(&mut self, key: &str) -> anyhow::Result<Option<u32>> {
        let radix = if self.find(key).is_some_and(|it| it.is_string()) { 8 } else { 10 };
        let mode = self.word(key)?.map(|it| u32::from_str_radix(&it, radix)).transpose();
        Ok(mode.with_context(|| malformed(key))?.map(|mode| mode & 0o7777))
    }

    /// As Go writes it, such as `1m30s`.
    pub(super) fn duration(&mut self, key: &str) -> anyhow::Result<Option<Duration>> {
        let Some(text) = self.word(key)? else { return Ok(None) };
        let duration = text.parse::<SignedDuration>().and_then(Duration::try_from);
        Ok(Some(duration.with_context(|| malformed(key))?.min(Duration::from_secs(SECONDS_MAX))))
    }

    /// The objects in an object, by name.
    pub(super) fn entries(&mut self, key: &str) -> anyhow::Result<Vec<(String, Fields<'_>)>> {
        let Some(value) = self.find(key) else { return Ok(Vec::new()) };
        let object = value.as_object_mut().with_context(|| malformed(key))?;
        ensure!(object.values().all(|it| it.is_object() || it.is_null()), malformed(key));
        Ok(object.iter_mut().map(|(name, value)| (name.clone(), Fields(value))).collect())
    }

    /// The objects in an array.
    pub(super) fn list(&mut self, key: &str) -> anyhow::Result<Vec<Fields<'_>>> {
        let Some(value) = self.find(key) else { return Ok(Vec::new()) };
        let array = value.as_array_mut().filter(|all| all.iter().all(Value::is_object));
        Ok(array.with_context(|| malformed(key))?.iter_mut().map(Fields).collect())
    }

    /// Leaves something that ovid cannot do for the [report](super::leftovers). This key has no dots.
    pub(super) fn leave(&mut self, key: &str, value: impl Into<Value>) {
        let earlier = self.0[key].take();
        self.0[key] = vec![earlier, value.into()].into();
    }

    pub(super) fn clear(&mut self) {
        self.0.take();
    }

    pub(super) fn find(&mut self, key: &str) -> Option<&mut Value> {
        key.split('.').try_fold(&mut *self.0, |value, part| value.get_mut(part)).filter(|it| !it.is_null())
    }
}

fn malformed(key: &str) -> String {
    format!("`{key}` does not have the form that `docker compose config --format json` gives it")
}
