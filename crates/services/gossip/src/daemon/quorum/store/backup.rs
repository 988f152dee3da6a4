//! Backups. A backup can be larger than a log record, so a restore stages it in parts and then applies them
//! atomically.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::HttpResponse;
use ovid_service::{Context, Slice, Table};
use serde::{Deserialize, Serialize};

use super::keys::{QUOTA_BYTES, Stored, check_entry, over_quota};
use super::nodes::check_size;
use super::{Body, Command, Job, Node, Refusal, Store};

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
    id: u64,
    parts: u64,
    keys: Table<String, Stored>,
    /// The keys that [`Job::Stage`] has yet to insert. `key_bytes` includes them.
    #[serde(skip)]
    pending: VecDeque<(String, Stored)>,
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

impl Staged {
    pub(super) fn dismantle(&mut self, slice: &mut Slice) {
        self.keys.dismantle(slice);
        self.nodes.dismantle(slice);
    }

    /// Inserts pending keys until the slice is spent.
    pub(super) fn insert_pending(&mut self, slice: &mut Slice) {
        while !slice.is_spent()
            && let Some((key, stored)) = self.pending.pop_front()
        {
            slice.spend(stored.bytes(&key));
            self.key_bytes -= self.keys.insert(key.clone(), stored).map_or(0, |old| old.bytes(&key));
        }
    }

    fn add(&mut self, contents: Backup, slice: &mut Slice) -> Result<(), Refusal> {
        for Exported { key, flags, value } in contents.keys {
            let stored = Stored { value: value.into(), flags, ..Stored::default() };
            // The key has been parsed in this turn.
            slice.spend(stored.bytes(&key));
            self.key_bytes += stored.bytes(&key);
            self.pending.push_back((key, stored));
        }
        // Only in this case does the reply depend on which keys are repeated.
        if self.key_bytes > QUOTA_BYTES {
            let mut unlimited = Slice::UNLIMITED;
            self.insert_pending(&mut unlimited);
        }
        for (name, node) in contents.nodes {
            let bytes = node.bytes(&name);
            slice.spend(bytes);
            self.node_bytes += bytes;
            self.node_bytes -= self.nodes.insert(name.clone(), node).map_or(0, |old| old.bytes(&name));
            check_size(bytes, self.node_bytes)?;
        }
        if self.key_bytes > QUOTA_BYTES {
            return Err(over_quota());
        }
        self.parts += 1;
        Ok(())
    }
}

impl Store {
    pub(super) fn stage(
        &mut self,
        id: u64,
        part: u64,
        contents: Backup,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        if part == 0 {
            let former = self.staged.replace(Staged { id, ..Staged::default() });
            self.discard(former);
            cx.schedule(STAGING_TIME, Command::Abandon { id });
        }
        let mut staged = self.take_staged(id, part)?;
        if let Err(refusal) = staged.add(contents, &mut cx.slice) {
            self.discard(Some(staged));
            return Err(refusal);
        }
        self.staged = Some(staged);
        self.jobs.push_back(Job::Stage);
        Ok(Body::Done(true))
    }

    pub(super) fn restore(
        &mut self,
        id: u64,
        parts: u64,
        index: u64,
        cx: &mut Context<Command>,
    ) -> Result<Body, Refusal> {
        let staged = self.take_staged(id, parts)?;
        self.index = self.index.max(index.min(INDEX_MAX));
        self.start_over(cx);
        self.jobs.push_back(Job::Install(Box::new(staged)));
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
        self.jobs.push_back(Job::RaiseIndexes);
        (self.nodes_index, self.sessions_index) = (self.index, self.index);
        cx.changed("");
    }

    pub(super) fn abandon(&mut self, id: u64) -> Body {
        let staged = self.staged.take_if(|staged| staged.id == id);
        let body = Body::Done(staged.is_some());
        self.discard(staged);
        body
    }

    pub(super) fn swap_with(&mut self, staged: &mut Staged) {
        std::mem::swap(&mut self.keys, &mut staged.keys);
        std::mem::swap(&mut self.nodes, &mut staged.nodes);
        (self.key_bytes, self.node_bytes) = (staged.key_bytes, staged.node_bytes);
        self.summary.forget_keys();
    }

    fn discard(&mut self, staged: Option<Staged>) {
        self.jobs.extend(staged.map(|staged| Job::Discard(Box::new(staged))));
    }

    fn take_staged(&mut self, id: u64, parts: u64) -> Result<Staged, Refusal> {
        let staged = self.staged.take_if(|staged| (staged.id, staged.parts) == (id, parts));
        staged.ok_or_else(|| {
            Refusal::new(409, "nothing was restored, because a part is missing or another restore has begun")
        })
    }
}
