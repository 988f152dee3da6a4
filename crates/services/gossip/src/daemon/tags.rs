//! Changes to this member's tags at run time.
//!
//! Each change is stored together with the tag's configured value at that time. The change survives restarts
//! and reloads until the configured value changes. So the most recent edit wins, whether it was made at run
//! time or in the configuration.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::storage::Storage;

type Tags = BTreeMap<String, String>;
type Values = Vec<(String, Option<Bytes>)>;

/// A tag's value at run time and in the configuration. `None` means that the tag is absent.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredTag {
    value: Option<String>,
    configured: Option<String>,
}

const TAGS_MAX: usize = 256;
/// Consul's limits for node metadata.
const NAME_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 512;

/// The tags after `changes`. The error is a message for the client.
pub(super) fn changed(tags: &Tags, changes: &SortedMap<String, Option<String>>) -> Result<Tags, String> {
    let mut result = tags.clone();
    for (name, value) in changes {
        let Some(value) = value else {
            result.remove(name);
            continue;
        };
        if name.is_empty()
            || name.len() > NAME_BYTES_MAX
            || name.contains(|c: char| c == '=' || c.is_control())
        {
            return Err(format!(
                "a tag's name must have 1 to {NAME_BYTES_MAX} bytes, without \"=\" and control characters"
            ));
        }
        if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
            return Err(format!(
                "the value of {name:?} must have at most {VALUE_BYTES_MAX} bytes, without control characters"
            ));
        }
        result.insert(name.clone(), value.clone());
    }
    if result.len() > TAGS_MAX.max(tags.len()) {
        return Err(format!("a member is limited to {TAGS_MAX} tags"));
    }
    Ok(result)
}

/// The storage entries to write for `changes`.
pub(super) fn to_store(
    overlay: &str,
    configured: &Tags,
    changes: &SortedMap<String, Option<String>>,
) -> Values {
    let stored = |(name, value): (&String, &Option<String>)| {
        let tag = StoredTag { value: value.clone(), configured: configured.get(name).cloned() };
        let json = || serde_json::to_vec(&tag).expect("texts").into();
        (key(overlay, name), (tag.value != tag.configured).then(json))
    };
    changes.iter().map(stored).collect()
}

/// Returns the configured tags with the stored changes applied. Also returns a storage deletion for each
/// obsolete change.
pub(super) fn current(storage: &Storage, overlay: &str, configured: &Tags) -> (Tags, Values) {
    let (mut tags, mut obsolete) = (configured.clone(), Vec::new());
    for (name, stored) in storage.under(&key(overlay, "")) {
        let Ok(stored) = serde_json::from_slice::<StoredTag>(stored) else { continue };
        match stored.value {
            _ if stored.configured.as_ref() != configured.get(name) => {
                obsolete.push((key(overlay, name), None));
            }
            Some(value) => drop(tags.insert(name.to_owned(), value)),
            None => drop(tags.remove(name)),
        }
    }
    (tags, obsolete)
}

fn key(overlay: &str, name: &str) -> String {
    format!("tag/{overlay}/{name}")
}
