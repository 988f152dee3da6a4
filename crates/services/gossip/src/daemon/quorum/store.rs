//! The replicated state: keys, sessions and external nodes, as one [`StateMachine`].
//!
//! **Indexes.** Each command that changes something visible gets the next index. The index of a read is the
//! highest index among the data that it covers, so it rises whenever the result changes. A deleted key leaves
//! a tombstone for that purpose. When there are too many tombstones, all are dropped and `floor` is raised to
//! the current index.
//!
//! **Invariants.**
//! - A key is locked by at most one session, and only by one that exists.
//! - Commands are atomic, even if their `jobs` take several turns of the event loop.
//! - The state machine never expires a session by itself. The leader's [`reaper`](super::reaper) proposes
//!   each expiry as a command.
//!
//! Commands and the state are stored as JSON, so field and variant names are part of the on-disk format.

mod backup;
mod jobs;
mod keys;
mod listing;
mod nodes;
mod sessions;
mod summary;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque, btree_map};
use std::ops::Bound;

use ovid_agent::health::Vitals;
use ovid_service::consul_kv::{self, Entry};
use ovid_service::schemars::{JsonSchema, Schema, SchemaGenerator};
use ovid_service::{Context, Scan, Slice, StateMachine, Table};
use serde::{Deserialize, Serialize};

pub(super) use self::backup::LEAP;
use self::backup::Staged;
pub(crate) use self::backup::{Backup, Exported};
use self::jobs::Job;
use self::keys::Stored;
pub(super) use self::keys::{Op, Verb, check_entry};
use self::listing::Listing;
pub(super) use self::listing::folder_of;
pub(crate) use self::nodes::Node;
pub(super) use self::nodes::Registration;
pub(super) use self::sessions::{Lease, Leases, Session};
use self::sessions::{LockDelay, SessionInfo};
use self::summary::Summary;

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Store {
    log: Option<u64>,
    index: u64,
    keys: Table<String, Stored>,
    /// The size of `keys`, as the quota counts it.
    key_bytes: usize,
    tombstones: Table<String, u64>,
    /// A lower bound for the index reported for a prefix or a missing key.
    floor: u64,
    /// The index of the last restore or recovery, which is a lower bound for every key's indexes.
    restored: u64,
    sessions: Table<String, Session>,
    sessions_index: u64,
    /// `SESSION/KEY` for each locked key.
    locks: Table<String, ()>,
    delays: Table<String, LockDelay>,
    nodes: Table<String, Node>,
    node_bytes: usize,
    nodes_index: u64,
    staged: Option<Staged>,
    #[serde(skip)]
    jobs: VecDeque<Job>,
    #[serde(skip)]
    summary: Summary,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Command {
    /// Records the log's id. This also makes the log non-empty, which marks the group as formed. If a later
    /// `Begin` has a different id, the group was recovered from a lost quorum and may have lost writes.
    Begin(u64),
    /// A write to `/v1/kv`. The reply says whether its condition held.
    Write(Op),
    Txn(Vec<Op>),
    CreateSession(String, Session),
    Renew(String),
    Destroy(String),
    /// Destroys a session unless it has been renewed in the meantime.
    Expire {
        id: String,
        renewals: u64,
    },
    /// Ends the lock delays that began at this index.
    EndDelay(u64),
    Register(Box<Registration>),
    /// Removes a service or a check. If neither is named, removes the whole node.
    Deregister {
        node: String,
        service: String,
        check: String,
    },
    /// Adds a part of a backup to the restore `id`. Part 0 starts the restore.
    Stage {
        id: u64,
        part: u64,
        contents: Backup,
    },
    /// Replaces all keys and nodes by the staged ones, and destroys all sessions. `index` is the store's
    /// index at the time of the backup.
    Restore {
        id: u64,
        parts: u64,
        index: u64,
    },
    Abandon {
        id: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Query {
    /// The reply is [`UNCHANGED`] unless the index of the result is above `after`.
    Read {
        read: Read,
        after: u64,
    },
    /// A transaction without writes.
    Txn(Vec<Op>),
    Leases,
    Backup,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Read {
    Key(String),
    Tree(String),
    Names {
        prefix: String,
        separator: String,
    },
    Session(String),
    /// The sessions of one node, or of all nodes if `None`.
    Sessions(Option<String>),
    Nodes,
}

/// An HTTP status, an index and the body of the response.
#[derive(Serialize)]
pub(super) struct Reply(u16, u64, Body);

#[derive(Serialize)]
#[serde(untagged)]
enum Body {
    Nothing,
    Done(bool),
    Error(String),
    Entries(Vec<Entry>),
    Txn(keys::Outcome),
    Sessions(Vec<SessionInfo>),
    Created {
        #[serde(rename = "ID")]
        id: String,
    },
    Leases(Leases),
    Listed(serde_json::Value),
}

pub(super) const UNCHANGED: Reply = Reply(304, 0, Body::Nothing);
/// The names that long polls watch. A key is watched as `KEYS` followed by the key.
const KEYS: &str = "key/";
const SESSIONS: &str = "sessions";
const NODES: &str = "nodes";

impl StateMachine for Store {
    type Command = Command;
    type Query = Query;
    type Reply = Reply;

    fn apply(&mut self, command: Command, cx: &mut Context<Command>) -> Reply {
        assert!(self.jobs.is_empty(), "the last command is unfinished");
        // Clients take the index 1 to mean that nothing has happened yet.
        self.index = self.index.max(1);
        let result = match command {
            Command::Begin(log) => Ok(self.begin(log, cx)),
            Command::Write(op) => self.write(op, cx),
            Command::Txn(ops) => self.transact(ops, cx),
            Command::CreateSession(id, session) => self.create_session(id, session, cx),
            Command::Renew(id) => self.renew(&id),
            Command::Destroy(id) => Ok(self.destroy(&id, None, cx)),
            Command::Expire { id, renewals } => Ok(self.destroy(&id, Some(renewals), cx)),
            Command::EndDelay(since) => {
                self.jobs.push_back(Job::EndDelay(since));
                Ok(Body::Done(true))
            }
            Command::Register(registration) => self.register(*registration, cx),
            Command::Deregister { node, service, check } => self.deregister(&node, &service, &check, cx),
            Command::Stage { id, part, contents } => self.stage(id, part, contents, cx),
            Command::Restore { id, parts, index } => self.restore(id, parts, index, cx),
            Command::Abandon { id } => Ok(self.abandon(id)),
        };
        self.run_jobs(cx);
        Reply::of(self.index, result)
    }

    fn query(&self, query: Query) -> Reply {
        let index = self.index_of(&query);
        let body = match query {
            Query::Read { after, .. } if index <= after => return UNCHANGED,
            Query::Read { read: Read::Key(key), .. } => match self.keys.get(&key) {
                Some(stored) => Body::Entries(vec![self.entry(&key, stored)]),
                None => return Reply(404, index, Body::Nothing),
            },
            Query::Read { read: Read::Session(id), .. } => {
                Body::Sessions(self.sessions.get(&id).map(|it| it.info(&id)).into_iter().collect())
            }
            Query::Leases => Body::Leases(self.leases()),
            query => return Listing::new(self, query, index).into_reply(self),
        };
        Reply(200, index, body)
    }

    fn scan(&self, query: &Query) -> Option<Box<dyn Scan<Self>>> {
        if matches!(query, Query::Leases | Query::Read { read: Read::Key(_) | Read::Session(_), .. }) {
            return None;
        }
        match (query, self.index_of(query)) {
            (Query::Read { after, .. }, index) if index <= *after => None,
            (_, index) => Some(Box::new(Listing::new(self, query.clone(), index))),
        }
    }

    fn is_busy(&self) -> bool {
        !self.jobs.is_empty() || !self.summary.is_complete()
    }

    fn resume(&mut self, cx: &mut Context<Command>) {
        self.run_jobs(cx);
    }

    fn dismantle(&mut self, slice: &mut Slice) {
        self.keys.dismantle(slice);
        self.locks.dismantle(slice);
        self.delays.dismantle(slice);
        self.nodes.dismantle(slice);
        if let Some(staged) = &mut self.staged {
            staged.dismantle(slice);
        }
        while !slice.is_spent() && self.summary.delayed.pop_first().is_some() {
            slice.spend(0);
        }
    }

    /// A full disk must neither end sessions, nor keep locks from being released or keys from being deleted.
    fn vitals(&self, vitals: &mut Vitals) {
        let value_bytes = consul_kv::VALUE_BYTES_MAX as u64;
        vitals.limit_for("bytes of keys", self.key_bytes as u64, keys::QUOTA_BYTES as u64, value_bytes);
        let (used, node_bytes) = (self.node_bytes as u64, nodes::NODE_BYTES_MAX as u64);
        vitals.limit_for("bytes of external nodes", used, nodes::NODES_BYTES_MAX as u64, node_bytes);
        vitals.limit("sessions", self.sessions.len(), sessions::SESSIONS_MAX);
    }

    fn needs_space(command: &Command) -> bool {
        match command {
            Command::Write(op) => op.needs_space(),
            Command::Txn(ops) => ops.iter().any(Op::needs_space),
            Command::CreateSession(..)
            | Command::Register(_)
            | Command::Stage { .. }
            | Command::Restore { .. } => true,
            Command::Begin(_)
            | Command::Renew(_)
            | Command::Destroy(_)
            | Command::Expire { .. }
            | Command::EndDelay(_)
            | Command::Deregister { .. }
            | Command::Abandon { .. } => false,
        }
    }

    fn watches(query: &Query) -> String {
        let Query::Read { read, .. } = query else { return String::new() };
        match read {
            Read::Key(key) | Read::Tree(key) | Read::Names { prefix: key, .. } => format!("{KEYS}{key}"),
            Read::Session(_) | Read::Sessions(_) => SESSIONS.to_owned(),
            Read::Nodes => NODES.to_owned(),
        }
    }
}

/// The status and the body of an error response.
struct Refusal(u16, Body);

impl Refusal {
    fn new(status: u16, why: impl Into<String>) -> Self {
        Self(status, Body::Error(why.into()))
    }
}

impl Reply {
    fn of(index: u64, result: Result<Body, Refusal>) -> Self {
        match result {
            Ok(body) => Self(200, index, body),
            Err(Refusal(status, body)) => Self(status, index, body),
        }
    }
}

impl Store {
    fn next_index(&mut self) -> u64 {
        self.index += 1;
        self.index
    }

    fn index_of(&self, query: &Query) -> u64 {
        let Query::Read { read, .. } = query else { return self.index };
        let index = match read {
            Read::Key(key) => self.key_index(key),
            Read::Tree(prefix) | Read::Names { prefix, .. } => self.tree_index(prefix),
            Read::Session(_) | Read::Sessions(_) => self.sessions_index,
            Read::Nodes => self.nodes_index,
        };
        index.max(1)
    }

    fn first_key_under(&self, prefix: &str) -> Option<&String> {
        let (key, _) = self.keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next()?;
        key.starts_with(prefix).then_some(key)
    }
}

/// The entries of `map` whose keys start with `prefix`.
fn under<'a, V>(map: &'a BTreeMap<String, V>, prefix: &str) -> btree_map::Range<'a, String, V> {
    map.range::<String, _>(range_of(prefix))
}

fn range_of(prefix: &str) -> (Bound<String>, Bound<String>) {
    (Bound::Included(prefix.to_owned()), after(prefix).map_or(Bound::Unbounded, Bound::Excluded))
}

/// The first string after all those that start with `prefix`, if there is one.
fn after(prefix: &str) -> Option<String> {
    let mut next = prefix.trim_end_matches(char::MAX).to_owned();
    let last = next.pop()?;
    next.extend((last..=char::MAX).nth(1));
    Some(next)
}

/// Clients use Consul's API instead of these types, so they need no JSON schema.
macro_rules! without_schema {
    ($($type:ident),*) => {$(
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                true.into()
            }
        }
    )*};
}

without_schema!(Command, Query, Reply);
