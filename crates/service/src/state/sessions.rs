//! Deduplicates the batches that gateways resend, and keeps each gateway's batches for a key in order. Each
//! incarnation of a gateway has one session (Ongaro's Raft thesis, section 6.3).

use std::collections::BTreeMap;

use ovid_agent::codec::encoded;

use crate::message::{Batch, Response};
use crate::tracked::Tracked;

pub(super) struct Sessions(pub(super) Tracked<u64, Session>);

#[derive(Clone, Default)]
pub(super) struct Session {
    /// Batches with lower numbers are finished, and are never applied from now on.
    floor: u64,
    used_ms: u64,
    /// The responses to the applied batches from `floor` on.
    responses: BTreeMap<u64, Vec<Response>>,
}

encoded! { struct Session { floor, used_ms, responses } }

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
        let is_settled = |number: u64| number < session.floor || session.responses.contains_key(&number);
        match session.responses.get(&batch.number) {
            Some(responses) => Admission::Duplicate(responses.clone()),
            None if !is_settled(batch.number) && batch.after.is_none_or(is_settled) => Admission::New,
            None => Admission::Dropped,
        }
    }

    pub(super) fn finish(&mut self, batch: &Batch, responses: Vec<Response>) {
        self.open(batch.session()).responses.insert(batch.number, responses);
    }

    /// Copies all sessions for another shard. Responses beyond [`EXPORT_BYTES_MAX`] are left out, but their
    /// batches still count as applied.
    pub(super) fn export(&self) -> BTreeMap<u64, Session> {
        let (mut sessions, mut bytes) = (self.0.clone(), 0);
        for responses in sessions.values_mut().flat_map(|session| session.responses.values_mut()) {
            bytes += responses.iter().map(|response| response.body.len() + 4).sum::<usize>();
            if bytes > EXPORT_BYTES_MAX {
                responses.clear();
            }
        }
        sessions
    }

    pub(super) fn import(&mut self, sessions: BTreeMap<u64, Session>) {
        for (id, theirs) in sessions {
            let session = self.open(id);
            session.used_ms = session.used_ms.max(theirs.used_ms);
            for (number, responses) in theirs.responses {
                let own = session.responses.entry(number).or_default();
                if own.is_empty() {
                    *own = responses;
                }
            }
            session.raise_floor(theirs.floor);
        }
    }

    /// Returns a session. A new one may evict the least recently used one.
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
        while let Some(first) = self.responses.first_entry().filter(|first| *first.key() < self.floor) {
            first.remove();
        }
    }
}

/// A session is evicted only after this many other incarnations of gateways have sent commands, which takes
/// far longer than a gateway resends a batch.
const SESSIONS_MAX: usize = 1024;
const EXPORT_BYTES_MAX: usize = 300 * 1024;
