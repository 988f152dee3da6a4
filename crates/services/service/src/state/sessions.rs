//! Deduplicates the batches that gateways resend, and keeps each gateway's batches for a key in order. Each
//! incarnation of a gateway has one session (Ongaro's Raft thesis, section 6.3).

use std::collections::BTreeMap;
use std::sync::Arc;

use ovid_agent::codec::encoded;

use crate::message::{Batch, Response};
use crate::tracked::Tracked;

pub(super) struct Sessions(pub(super) Tracked<u64, Session>);

#[derive(Clone, Default)]
pub(super) struct Session {
    /// Batches with lower numbers are finished, and are never applied from now on.
    floor: u64,
    used_ms: u64,
    /// The applied batches from `floor` on, by number.
    applied: BTreeMap<u64, Applied>,
}

#[derive(Clone)]
struct Applied {
    key: Arc<str>,
    responses: Vec<Response>,
}

encoded! { struct Session { floor, used_ms, applied } }
encoded! { struct Applied { key, responses } }

pub(super) enum Admission {
    New,
    Duplicate(Vec<Response>),
    /// The batch is obsolete, or must wait for the batch before it. The gateway resends it if necessary.
    Dropped,
}

impl Sessions {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self(Tracked::new(BTreeMap::new(), keeps_rows))
    }

    pub(super) fn admit(&mut self, batch: &Batch, now_ms: u64) -> Admission {
        let session = self.open(batch.session());
        session.used_ms = now_ms;
        session.raise_floor(batch.floor);
        let is_settled = |number: u64| number < session.floor || session.applied.contains_key(&number);
        match session.applied.get(&batch.number) {
            Some(applied) => Admission::Duplicate(applied.responses.clone()),
            None if !is_settled(batch.number) && batch.after.is_none_or(is_settled) => Admission::New,
            None => Admission::Dropped,
        }
    }

    pub(super) fn finish(&mut self, batch: &Batch, responses: Vec<Response>) -> &[Response] {
        let applied = Applied { key: Arc::clone(&batch.key), responses };
        &self.open(batch.session()).applied.entry(batch.number).or_insert(applied).responses
    }

    /// Copies the sessions for another shard, keeping only the batches whose key satisfies `may_move`.
    /// Responses beyond [`EXPORT_BYTES_MAX`] are left out, but their batches still count as applied.
    pub(super) fn export(&self, may_move: impl Fn(&str) -> bool) -> BTreeMap<u64, Session> {
        let (mut sessions, mut bytes) = (self.0.clone(), 0);
        for session in sessions.values_mut() {
            session.applied.retain(|_, batch| may_move(&batch.key));
            for Applied { key, responses } in session.applied.values_mut() {
                bytes += key.len() + responses.iter().map(|response| response.body.len() + 8).sum::<usize>();
                if bytes > EXPORT_BYTES_MAX {
                    responses.clear();
                }
            }
        }
        sessions
    }

    pub(super) fn import(&mut self, sessions: BTreeMap<u64, Session>) {
        for (id, theirs) in sessions {
            let session = self.open(id);
            session.used_ms = session.used_ms.max(theirs.used_ms);
            for (number, batch) in theirs.applied {
                if session.applied.get(&number).is_none_or(|own| own.responses.is_empty()) {
                    session.applied.insert(number, batch);
                }
            }
            session.raise_floor(theirs.floor);
        }
    }

    /// Returns a session, creating it if needed. Creating a session may evict the least recently used one.
    fn open(&mut self, id: u64) -> &mut Session {
        if self.0.len() >= SESSIONS_MAX
            && !self.0.contains_key(&id)
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, session)| session.used_ms)
        {
            self.0.remove(&oldest);
        }
        self.0.get_or_default(id)
    }
}

impl Session {
    fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        while let Some(first) = self.applied.first_entry().filter(|first| *first.key() < self.floor) {
            first.remove();
        }
    }
}

/// A session is evicted only after this many other gateway incarnations have sent commands. By then, its
/// gateway has long stopped resending batches.
const SESSIONS_MAX: usize = 1024;
const EXPORT_BYTES_MAX: usize = 300 * 1024;
