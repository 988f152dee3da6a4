//! The replies that can be as large as the store. A listing writes their JSON in slices, from views that show
//! the store as it was when the listing began.

use std::collections::VecDeque;
use std::ops::Bound::{Included, Unbounded};

use ovid_service::{Scan, Slice, View};
use serde::Serialize;

use super::keys::{OpResult, QUOTA_BYTES, Stored, too_large};
use super::{Body, Exported, Node, Op, Query, Read, Refusal, Reply, Session, Store, Verb, after, range_of};

pub(super) struct Listing {
    query: Query,
    index: u64,
    restored: u64,
    json: Json,
    parts: VecDeque<Part>,
    /// The size of a transaction's results, as the quota counts it.
    result_bytes: usize,
}

enum Part {
    Text(&'static str),
    Result(OpResult),
    Keys(View<String, Stored>, Shape),
    Names {
        view: View<String, Stored>,
        prefix_bytes: usize,
        separator: String,
    },
    /// The sessions of one node, or of all nodes.
    Sessions(View<String, Session>, Option<String>),
    Nodes(View<String, Node>),
}

enum Shape {
    Entry,
    Result,
    Exported,
}

struct Json(Vec<u8>);

impl Listing {
    pub(super) fn new(store: &Store, query: Query, index: u64) -> Self {
        let json = Json(format!("[200,{index},").into_bytes());
        let parts = parts_of(store, &query);
        let mut listing =
            Self { query, index, restored: store.restored, json, parts: VecDeque::new(), result_bytes: 0 };
        match parts {
            Ok((opening, parts)) => {
                listing.json.0.extend_from_slice(opening.as_bytes());
                listing.parts.extend(parts.into_iter().chain([Part::Text("]")]));
            }
            Err(refusal) => listing.refuse(refusal),
        }
        listing
    }

    /// The whole reply at once, for a caller without an event loop.
    pub(super) fn into_reply(mut self, store: &Store) -> Reply {
        let mut slice = Slice::UNLIMITED;
        let json = self.advance(store, &mut slice).expect("the slice has no limit");
        let (status, index, body) = serde_json::from_slice(&json).expect("a listing writes a reply");
        Reply(status, index, Body::Listed(body))
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.parts.clear();
        self.json.0.clear();
        self.json.value(&Reply::of(self.index, Err(refusal)));
    }

    /// Whether a restore, a recovery or the leader's snapshot has replaced what is being listed, or a table
    /// has detached a view.
    fn is_outdated(&self, store: &Store) -> bool {
        self.restored != store.restored
            || self.parts.iter().any(|part| match part {
                Part::Text(_) | Part::Result(_) => false,
                Part::Keys(view, _) | Part::Names { view, .. } => !view.is_of(&store.keys),
                Part::Sessions(view, _) => !view.is_of(&store.sessions),
                Part::Nodes(view) => !view.is_of(&store.nodes),
            })
    }

    /// Writes at most one item of the first part. Returns whether that part may have more.
    fn step(&mut self, store: &Store) -> bool {
        let json = &mut self.json;
        match &mut self.parts[0] {
            Part::Text(text) => {
                json.0.extend_from_slice(text.as_bytes());
                false
            }
            Part::Result(result) => {
                json.item(result);
                false
            }
            Part::Keys(view, shape) => view.step(&store.keys, |key, stored| match shape {
                Shape::Entry => json.item(&store.entry(key, stored)),
                Shape::Result => {
                    self.result_bytes += stored.bytes(key);
                    json.item(&OpResult { entry: store.entry(key, stored) });
                }
                Shape::Exported => json.item(&Exported {
                    key: key.clone(),
                    flags: stored.flags,
                    value: stored.value.to_string(),
                }),
            }),
            Part::Names { view, prefix_bytes, separator } => {
                let mut folder = None;
                let has_more = view.step(&store.keys, |key, _| {
                    folder = folder_of(key, *prefix_bytes, separator).map(str::to_owned);
                    json.item(folder.as_ref().unwrap_or(key));
                });
                let Some(folder) = folder else { return has_more };
                let Some(next) = after(&folder) else { return false };
                view.skip_to(next);
                true
            }
            Part::Sessions(view, node) => view.step(&store.sessions, |id, session| {
                if node.as_ref().is_none_or(|node| *node == session.lease.node) {
                    json.item(&session.info(id));
                }
            }),
            Part::Nodes(view) => view.step(&store.nodes, |name, node| {
                json.item(name);
                json.0.push(b':');
                json.value(node);
            }),
        }
    }
}

impl Scan<Store> for Listing {
    fn advance(&mut self, store: &Store, slice: &mut Slice) -> Option<Vec<u8>> {
        // Nothing has been sent yet, so the listing can start again from the newer state.
        if self.is_outdated(store) {
            *self = Self::new(store, self.query.clone(), store.index_of(&self.query));
        }
        while !self.parts.is_empty() {
            if slice.is_spent() {
                return None;
            }
            let before = self.json.0.len();
            if !self.step(store) {
                self.parts.pop_front();
            }
            slice.spend(self.json.0.len() - before);
            if self.result_bytes > QUOTA_BYTES {
                self.refuse(too_large(QUOTA_BYTES));
            }
        }
        Some(std::mem::take(&mut self.json.0))
    }
}

impl Json {
    fn item(&mut self, item: &impl Serialize) {
        if !matches!(self.0.last(), Some(b'[' | b'{')) {
            self.0.push(b',');
        }
        self.value(item);
    }

    fn value(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.0, value).expect("texts and numbers");
    }
}

/// The key up to and including the first separator after the prefix, if it has one.
pub(in crate::daemon::quorum) fn folder_of<'k>(
    key: &'k str,
    prefix_bytes: usize,
    separator: &str,
) -> Option<&'k str> {
    let at = key[prefix_bytes..].find(separator).filter(|_| !separator.is_empty())?;
    Some(&key[..prefix_bytes + at + separator.len()])
}

/// The start of a reply's body, and the parts that follow.
fn parts_of(store: &Store, query: &Query) -> Result<(String, Vec<Part>), Refusal> {
    let tree = |prefix: &str| store.keys.view(range_of(prefix));
    let nodes = || Part::Nodes(store.nodes.view((Unbounded, Unbounded)));
    let list = |part| Ok(("[".to_owned(), vec![part, Part::Text("]")]));
    let exists = |prefix: &str| store.first_key_under(prefix).is_some();
    match query {
        Query::Read { read, .. } => match read {
            Read::Tree(prefix) if exists(prefix) => list(Part::Keys(tree(prefix), Shape::Entry)),
            Read::Names { prefix, separator } if prefix.is_empty() || exists(prefix) => list(Part::Names {
                view: tree(prefix),
                prefix_bytes: prefix.len(),
                separator: separator.clone(),
            }),
            Read::Tree(_) | Read::Names { .. } => Err(Refusal(404, Body::Nothing)),
            Read::Sessions(node) => {
                list(Part::Sessions(store.sessions.view((Unbounded, Unbounded)), node.clone()))
            }
            Read::Nodes => Ok(("{".to_owned(), vec![nodes(), Part::Text("}")])),
            Read::Key(_) | Read::Session(_) => unreachable!("one entry needs no listing"),
        },
        Query::Backup => {
            let parts = vec![
                Part::Keys(tree(""), Shape::Exported),
                Part::Text(r#"],"nodes":{"#),
                nodes(),
                Part::Text("}}"),
            ];
            Ok((format!(r#"{{"index":{},"keys":["#, store.index), parts))
        }
        Query::Txn(ops) => {
            store.check_reads(ops)?;
            let parts = ops.iter().filter_map(|Op { verb, key, .. }| match (verb, store.keys.get(key)) {
                (Verb::GetTree, _) => Some(Part::Keys(tree(key), Shape::Result)),
                (Verb::Get | Verb::GetOrEmpty, Some(_)) => Some(Part::Keys(
                    store.keys.view((Included(key.clone()), Included(key.clone()))),
                    Shape::Result,
                )),
                (_, stored) => {
                    store.result_of(*verb, key, stored).map(|entry| Part::Result(OpResult { entry }))
                }
            });
            Ok((r#"{"Results":["#.to_owned(), parts.chain([Part::Text(r#"],"Errors":null}"#)]).collect()))
        }
        Query::Leases => unreachable!("the leases need no listing"),
    }
}
