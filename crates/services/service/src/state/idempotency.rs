//! Remembers the replies to commands that have an idempotency key, so that a client can safely retry at any
//! box.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovid_agent::codec::encoded;

use crate::message::Response;
use crate::tracked::Tracked;

pub(super) struct Remembered {
    pub(super) replies: Tracked<ReplyKey, Reply>,
    by_expiry: BTreeSet<(u64, ReplyKey)>,
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplyKey {
    key: Arc<str>,
    idempotency_key: Arc<str>,
}

#[derive(Clone)]
pub(super) struct Reply {
    command_hash: u64,
    expires_ms: u64,
    response: Response,
}

encoded! { struct ReplyKey { key, idempotency_key } }
encoded! { struct Reply { command_hash, expires_ms, response } }

impl Remembered {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self { replies: Tracked::new(BTreeMap::new(), keeps_rows), by_expiry: BTreeSet::new(), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn of<'a>(&'a self, key: &'a Arc<str>) -> impl Iterator<Item = (&'a ReplyKey, &'a Reply)> {
        let first = ReplyKey { key: Arc::clone(key), idempotency_key: Arc::default() };
        self.replies.range(first..).take_while(move |(at, _)| at.key == *key)
    }

    /// Returns a response if the command must not be applied, either because it is a retry or because there
    /// is no room to remember its reply. Evicting an older reply to make room would allow that reply's
    /// command to run twice.
    pub(super) fn intercept(
        &self,
        key: &Arc<str>,
        id: &Arc<str>,
        hash: u64,
        bytes_max: usize,
    ) -> Option<Response> {
        Some(match self.replies.get(&ReplyKey { key: Arc::clone(key), idempotency_key: Arc::clone(id) }) {
            Some(reply) if reply.command_hash != hash => {
                Response::error(422, "this Idempotency-Key was used for another command")
            }
            Some(reply) if reply.response.body.len() > bytes_max => {
                Response::error(503, "too many long replies at once: try again")
            }
            Some(reply) => reply.response.clone(),
            None if self.bytes >= BYTES_MAX => Response::error(
                429,
                "the shard has no room for more idempotency keys: try again later, or lower idempotency_ms",
            ),
            None => return None,
        })
    }

    pub(super) fn add(
        &mut self,
        key: &Arc<str>,
        id: &Arc<str>,
        hash: u64,
        expires_ms: u64,
        response: Response,
    ) {
        let at = ReplyKey { key: Arc::clone(key), idempotency_key: Arc::clone(id) };
        self.insert(at, Reply { command_hash: hash, expires_ms, response });
    }

    pub(super) fn insert(&mut self, at: ReplyKey, reply: Reply) {
        self.index(&at, &reply);
        self.replies.insert(at, reply);
    }

    pub(super) fn load(&mut self, at: ReplyKey, reply: Reply) {
        self.index(&at, &reply);
        self.replies.load(at, reply);
    }

    pub(super) fn remove(&mut self, at: &ReplyKey) {
        if let Some(reply) = self.replies.remove(at) {
            self.bytes -= size(at, &reply);
            self.by_expiry.remove(&(reply.expires_ms, at.clone()));
        }
    }

    /// The key of the reply that expires first, if it has expired at `now_ms`.
    pub(super) fn first_expired(&self, now_ms: u64) -> Option<&Arc<str>> {
        self.by_expiry.first().filter(|(expires_ms, _)| *expires_ms <= now_ms).map(|(_, at)| &at.key)
    }

    /// Forgets some of the expired replies, and returns their keys.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<Arc<str>> {
        let expired = self.by_expiry.iter().take_while(|(expires_ms, _)| *expires_ms <= now_ms);
        let expired: Vec<ReplyKey> = expired.take(EXPIRED_PER_RECORD).map(|(_, at)| at.clone()).collect();
        for at in &expired {
            self.remove(at);
        }
        expired.into_iter().map(|at| at.key).collect()
    }

    fn index(&mut self, at: &ReplyKey, reply: &Reply) {
        self.bytes += size(at, reply);
        self.by_expiry.insert((reply.expires_ms, at.clone()));
    }
}

/// The approximate memory for one reply. All replicas must compute the same value.
pub(super) fn size(at: &ReplyKey, reply: &Reply) -> usize {
    at.key.len() + at.idempotency_key.len() + reply.response.body.len() + 200
}

pub(super) const BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum number of expired replies removed per record. The commands in one record add fewer replies
/// than this, so expiry keeps up. The limit prevents expiry from stalling the event loop.
const EXPIRED_PER_RECORD: usize = 1024;
