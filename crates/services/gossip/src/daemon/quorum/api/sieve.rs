//! Removes the items that a client may not read from a reply of the store. A reply can be as large as the
//! store, so the work is done in slices.

use bytes::Bytes;
use ovid_agent::HttpResponse;
use ovid_service::Slice;
use ovid_service::consul_kv::error;
use serde::Deserialize;

use crate::daemon::acl::{FILTERED, Level, Resource, Rights};
use crate::daemon::quorum::node_updates::take_value;
use crate::daemon::quorum::store::folder_of;

pub(in crate::daemon) struct Sieve {
    rights: Rights,
    items: Items,
    /// The rest of the reply, from the `[` or `,` before the next item.
    unread: Bytes,
    json: Vec<u8>,
    is_empty: bool,
    has_withheld: bool,
    last_folder: String,
}

/// What a reply lists.
pub(super) enum Items {
    Entries {
        prefix: String,
    },
    /// Whole keys, which the sieve cuts after the separator unless that is empty.
    Names {
        prefix: String,
        separator: String,
    },
    /// The results of a transaction.
    Results,
    Sessions,
}

/// The field of an item to which rules apply.
#[derive(Deserialize)]
struct Named {
    #[serde(rename = "Key", alias = "Node")]
    name: String,
}

#[derive(Deserialize)]
struct OpResult {
    #[serde(rename = "KV")]
    entry: Named,
}

impl Sieve {
    /// `None` if there is nothing to do. The first `[` in `body` begins the list.
    pub(super) fn new(rights: Rights, items: Items, body: &Bytes) -> Option<Self> {
        let sees_all = match &items {
            Items::Names { separator, .. } if !separator.is_empty() => false,
            Items::Entries { prefix } | Items::Names { prefix, .. } => {
                rights.allows_all(Resource::Key, prefix, Level::Read)
            }
            Items::Results => rights.allows_all(Resource::Key, "", Level::Read),
            Items::Sessions => rights.allows_all(Resource::Session, "", Level::Read),
        };
        let start = body.iter().position(|byte| *byte == b'[').filter(|_| !sees_all)?;
        let (json, unread) = (body[..=start].to_vec(), body.slice(start..));
        Some(Self {
            rights,
            items,
            unread,
            json,
            is_empty: true,
            has_withheld: false,
            last_folder: String::new(),
        })
    }

    /// Does one slice. After the last one, it puts the result into `response` and returns true.
    pub(in crate::daemon) fn advance(&mut self, response: &mut HttpResponse) -> Result<bool, HttpResponse> {
        let mut slice = Slice::TURN;
        while !self.unread.starts_with(b"]") && !self.unread.starts_with(b"[]") {
            if slice.is_spent() {
                return Ok(false);
            }
            let before = self.unread.len();
            let kept =
                self.take().map_err(|why| error(500, format!("the store's reply is invalid: {why}")))?;
            if let Some(item) = kept {
                self.json.extend((!std::mem::take(&mut self.is_empty)).then_some(b','));
                self.json.extend_from_slice(&item);
            }
            slice.spend(before - self.unread.len());
        }
        self.json.extend_from_slice(self.unread.strip_prefix(b"[").unwrap_or(&self.unread));
        if self.has_withheld && self.rights.learns_of_filtering() {
            response.headers.push((FILTERED.to_owned(), "true".to_owned()));
        }
        // The status and the body are the same as if the hidden keys did not exist.
        let needs_item = match &self.items {
            Items::Entries { .. } => true,
            Items::Names { prefix, .. } => !prefix.is_empty(),
            Items::Results | Items::Sessions => false,
        };
        if needs_item && self.is_empty {
            (response.status, response.body) = (404, Bytes::new());
        } else {
            response.body = std::mem::take(&mut self.json).into();
        }
        Ok(true)
    }

    /// Reads the next item, and returns its JSON if the client gets it.
    fn take(&mut self) -> serde_json::Result<Option<Bytes>> {
        let unread = &mut self.unread;
        let (name, json) = match self.items {
            Items::Names { .. } => take_value::<String>(unread)?,
            Items::Results => take_value::<OpResult>(unread).map(|(it, json)| (it.entry.name, json))?,
            Items::Entries { .. } | Items::Sessions => {
                take_value::<Named>(unread).map(|(it, json)| (it.name, json))?
            }
        };
        let resource = if matches!(self.items, Items::Sessions) { Resource::Session } else { Resource::Key };
        if !self.rights.reads(resource, &name) {
            self.has_withheld = true;
            return Ok(None);
        }
        let Items::Names { prefix, separator } = &self.items else { return Ok(Some(json)) };
        match folder_of(&name, prefix.len(), separator) {
            None => Ok(Some(json)),
            Some(folder) if folder == self.last_folder => Ok(None),
            Some(folder) => {
                folder.clone_into(&mut self.last_folder);
                Ok(Some(serde_json::to_vec(folder)?.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_takes_several_turns() {
        let keys: Vec<String> =
            (0..100_000).map(|number| format!("a/{}/{number}", number / 50_000)).collect();
        let mut response = HttpResponse::json(&keys);
        let items = Items::Names { prefix: "a/".to_owned(), separator: "/".to_owned() };
        let mut sieve = Sieve::new(Rights::default(), items, &response.body).unwrap();
        let turns = (1..1000).find(|_| sieve.advance(&mut response).unwrap());
        assert!(turns > Some(1), "{turns:?}");
        assert_eq!(response.body.trim_ascii(), br#"["a/0/","a/1/"]"#);
    }
}
