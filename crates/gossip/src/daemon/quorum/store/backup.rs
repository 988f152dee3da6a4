//! Backups. A backup can be larger than a log record, so a restore stages it in parts and then applies them
//! atomically.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::HttpResponse;
use ovid_service::{Context, Table};
use serde::{Deserialize, Serialize};

use super::keys::{QUOTA_BYTES, Stored, check_entry, over_quota};
use super::nodes::check_size;
use super::{Body, Command, Node, Refusal, Store};

/// All keys and external nodes, or a part of them. Sessions belong to running programs, and are left out.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backup {
    #[serde(default)]
    pub(crate) index: u64,
    pub(crate) keys: Vec<Exported>,
    pub(crate) nodes: BTreeMap<String, Node>,
}

/// A key in the format of `consul kv export`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Exported {
    pub(crate) key: String,
    #[serde(default)]
    pub(crate) flags: u64,
    /// Base64.
    pub(crate) value: String,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Staged {
    pub(super) id: u64,
    parts: u64,
    keys: Table<String, Stored>,
    key_bytes: usize,
    nodes: Table<String, Node>,
    node_bytes: usize,
}

/// How long the parts of an unfinished restore are kept.
const STAGING_TIME: Duration = Duration::from_secs(3600);

/// How far the indexes jump in a restore or recovery.
pub(in crate::daemon::quorum) const LEAP: u64 = 1_000_000_000;
/// Keeps indexes below 2^53, above which JavaScript clients lose integer precision.
const INDEX_MAX: u64 = 1 << 52;

impl Exported {
    pub(crate) fn check(&self) -> Result<(), HttpResponse> {
        check_entry(&self.key, false, &self.value)
    }
}

impl Store {
    pub(super) fn backup(&self) -> Backup {
        let exported = |(key, stored): (&String, &Stored)| Exported {
            key: key.clone(),
            flags: stored.flags,
            value: stored.value.to_string(),
        };
        Backup {
            index: self.index,
            keys: self.keys.iter().map(exported).collect(),
            nodes: BTreeMap::clone(&self.nodes),
        }
    }

    pub(super) fn stage(
        &mut self,
        id: u64,
        part: u64,
        contents: Backup,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        if part == 0 {
            self.staged = Some(Staged { id, ..Staged::default() });
            cx.schedule(STAGING_TIME, Command::Abandon { id });
        }
        let mut staged = self.take_staged(id, part)?;
        for Exported { key, flags, value } in contents.keys {
            let stored = Stored { value: value.into(), flags, ..Stored::default() };
            staged.key_bytes += stored.bytes(&key);
            staged.key_bytes -= staged.keys.insert(key.clone(), stored).map_or(0, |old| old.bytes(&key));
        }
        for (name, node) in contents.nodes {
            let bytes = node.bytes(&name);
            staged.node_bytes += bytes;
            staged.node_bytes -= staged.nodes.insert(name.clone(), node).map_or(0, |old| old.bytes(&name));
            check_size(bytes, staged.node_bytes)?;
        }
        if staged.key_bytes > QUOTA_BYTES {
            return Err(over_quota());
        }
        staged.parts += 1;
        self.staged = Some(staged);
        Ok(Body::Done(true))
    }

    pub(super) fn restore(
        &mut self,
        id: u64,
        parts: u64,
        index: u64,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        let Staged { keys, key_bytes, nodes, node_bytes, .. } = self.take_staged(id, parts)?;
        self.index = self.index.max(index.min(INDEX_MAX));
        self.start_over(cx);
        (self.keys, self.key_bytes, self.nodes, self.node_bytes) = (keys, key_bytes, nodes, node_bytes);
        Ok(Body::Done(true))
    }

    pub(super) fn begin(&mut self, log: u64, cx: &mut Context<Command>) -> Body {
        if self.log.replace(log).is_some_and(|former| former != log) {
            self.start_over(cx);
        }
        Body::Done(true)
    }

    /// Invalidates client state after a restore or recovery has discarded writes. All sessions end, and all
    /// indexes jump past those of the discarded writes. As a result, blocking queries return, and a
    /// check-and-set with an earlier index fails.
    fn start_over(&mut self, cx: &mut Context<Command>) {
        for id in self.sessions.keys().cloned().collect::<Vec<_>>() {
            self.destroy(&id, None, cx);
        }
        self.index += LEAP;
        (self.floor, self.restored, self.tombstones) = (self.index, self.index, Table::default());
        (self.nodes_index, self.sessions_index) = (self.index, self.index);
        cx.changed("");
    }

    fn take_staged(&mut self, id: u64, parts: u64) -> Result<Staged, Refusal> {
        let staged = self.staged.take_if(|staged| (staged.id, staged.parts) == (id, parts));
        staged.ok_or_else(|| {
            Refusal::new(409, "nothing was restored, because a part is missing or another restore has begun")
        })
    }
}
