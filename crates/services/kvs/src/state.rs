//! The store's state machine. Its state depends only on the committed records.

mod entries;
mod indexes;
mod migration;
mod rows;
mod writers;

use std::borrow::Cow;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Index, StateDigest, hash};
use serde::{Deserialize, Serialize};

use self::entries::{Chunk, Entries};
use self::indexes::Indexes;
use self::rows::Changed;
use self::writers::Writers;
use super::message::{Answer, Ask, ClientSession, KvsMessage, NOT_TEXT, Operation, VALUE_BYTES_MAX};

/// The number of keys in one part of the digest.
const DIGEST_KEYS_MAX: usize = 2048;

/// The values by key, and the client sessions with their cached responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State {
    entries: Entries,
    /// During a restore, the entries of the former state, which are freed as the new ones arrive.
    replaced: Vec<Chunk>,
    /// `None` until a client port is used.
    indexes: Option<Indexes>,
    writers: Writers,
    /// The client sessions, keyed by the index of the record that opened them.
    clients: SortedMap<u64, SessionState>,
    /// The sessions in least-recently-used order. Each pair holds the index of the session's latest record
    /// and the session's own index.
    by_use: SortedSet<(u64, u64)>,
    clients_max: usize,
    /// The index of the last applied record.
    applied: Index,
    /// The inclusive index ranges of records lost to log corruption.
    missing: Vec<(u64, u64)>,
    /// The initial number of shards, if an older log recorded it.
    divided: Option<u32>,
    /// The highest session index that this shard has evicted. `None` on the first shard, where sessions are
    /// opened.
    evicted_max: Option<u64>,
    /// The rows that have changed since the last call of `take_rows` (see the module `rows`). `None` until
    /// the first call, so that a server that always replays its whole log, and never takes rows, tracks
    /// nothing.
    changed: Option<Changed>,
}

/// The state of one client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SessionState {
    nonce: u64,
    used: u64,
    /// The sequence number and response of the last write. Reads are not cached, because they are safe to
    /// repeat and their results may be large.
    last: Option<(u64, Answer)>,
}

/// The result of checking whether a request is a duplicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// The request is new and must go through the log.
    New,
    /// The request was already applied, with this response.
    Answered(Answer),
    /// The request is older than the client's last write, so it needs no response.
    Superseded,
    /// The session is not known yet or was evicted. The store finds out which when it applies the request's
    /// record.
    UnknownSession,
}

impl State {
    /// Creates an empty store that keeps at most `clients_max` sessions.
    pub(super) fn new(clients_max: usize) -> Self {
        Self {
            entries: Entries::default(),
            replaced: Vec::new(),
            indexes: None,
            writers: Writers::default(),
            clients: SortedMap::new(),
            by_use: SortedSet::new(),
            clients_max,
            applied: Index(0),
            missing: Vec::new(),
            divided: None,
            evicted_max: None,
            changed: None,
        }
    }

    /// Makes the store accept sessions that were opened at another shard.
    pub(super) fn accept_foreign_sessions(&mut self) {
        self.evicted_max.get_or_insert(0);
    }

    pub(super) fn divided(&self) -> Option<u32> {
        self.divided
    }

    /// The keys with their values.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        self.entries.starting_at("").map(|(key, entry)| (key, String::from_utf8_lossy(&entry.value)))
    }

    /// See [`Agent::state_digest`](ovid_agent::Agent::state_digest). A part starts at a key.
    pub(super) fn digest(&self, from: &[u8]) -> StateDigest {
        let mut entries = self.entries.starting_at(&String::from_utf8_lossy(from));
        let words = entries.by_ref().take(DIGEST_KEYS_MAX).flat_map(|(key, entry)| {
            [hash::fnv(key), hash::sample(&entry.value), entry.flags, entry.created, entry.modified]
        });
        let hash = words.fold(0, hash::chain);
        StateDigest::new(hash, entries.next().map(|(key, _)| key.into()))
    }

    /// The response to the text command `get`.
    pub(super) fn get(&self, key: &str) -> Answer {
        let Some(entry) = self.entries.get(key) else { return Answer::Nothing };
        match str::from_utf8(&entry.value) {
            Ok(text) if text.len() <= VALUE_BYTES_MAX && !text.contains('\n') => {
                Answer::Value(text.to_owned())
            }
            _ => Answer::Refused(NOT_TEXT.to_owned()),
        }
    }

    pub(super) fn keys(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn clients(&self) -> usize {
        self.clients.len()
    }

    /// The index of the last applied record.
    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    /// The number of missing records.
    pub(super) fn missing(&self) -> u64 {
        self.missing.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Checks whether a request has already been applied.
    pub(super) fn known(&self, ask: &Ask) -> Lookup {
        if ask.operation.only_reads() {
            return Lookup::New;
        }
        let Some(client) = self.session_state(ask.session) else {
            return Lookup::UnknownSession;
        };
        match &client.last {
            Some((number, answer)) if *number == ask.number => Lookup::Answered(answer.clone()),
            Some((number, _)) if *number > ask.number => Lookup::Superseded,
            _ => Lookup::New,
        }
    }

    /// Applies the record at `index` and returns the response, or `None` if the record needs no response.
    pub(super) fn apply(&mut self, index: Index, record: &KvsMessage) -> Option<KvsMessage> {
        self.advance(index);
        match record {
            KvsMessage::Open { nonce } => {
                let session = ClientSession { index: index.0, nonce: *nonce };
                self.add_session(session, index);
                Some(KvsMessage::Opened { session })
            }
            KvsMessage::Ask(ask) => {
                let answer = self.answer(index, ask)?;
                Some(KvsMessage::Answer { session: ask.session, number: ask.number, answer })
            }
            KvsMessage::Divide { shards } => {
                self.divided.get_or_insert(if self.entries.is_empty() { *shards } else { 1 });
                self.shards_changed();
                None
            }
            KvsMessage::Opened { .. } | KvsMessage::Answer { .. } => None,
        }
    }

    /// Advances the applied index, recording any gap. Also called for empty records.
    pub(super) fn advance(&mut self, index: Index) {
        if index.0 > self.applied.0 + 1 {
            self.missing.push((self.applied.0 + 1, index.0 - 1));
            self.missing_changed();
        }
        self.applied = self.applied.max(index);
    }

    fn answer(&mut self, index: Index, ask: &Ask) -> Option<Answer> {
        let opened_at = ask.session.index;
        let is_new = match self.evicted_max {
            Some(evicted) => opened_at > evicted,
            // This is the first shard, where a session is registered when it is opened. It can be new here
            // only if the record that opened it was lost. The session's requests were applied before that
            // loss, so a replay must apply them too.
            None => self.missing.iter().any(|(first, last)| (*first..=*last).contains(&opened_at)),
        };
        if is_new && !self.clients.contains_key(&opened_at) {
            self.add_session(ask.session, index);
        }
        // Detect duplicates here as well as when a request arrives, because two copies of a request may both
        // have been proposed.
        let answer = match self.known(ask) {
            Lookup::New => self.perform(&ask.operation),
            Lookup::Answered(answer) => return Some(answer),
            Lookup::Superseded => return None,
            Lookup::UnknownSession => return Some(Answer::Forgotten),
        };
        if let Some(client) = self.clients.get_mut(&ask.session.index) {
            self.by_use.remove(&(client.used, ask.session.index));
            self.by_use.insert((index.0, ask.session.index));
            client.used = index.0;
            if !ask.operation.only_reads() {
                client.last = Some((ask.number, answer.clone()));
            }
            self.client_changed(ask.session.index);
        }
        Some(answer)
    }

    fn perform(&mut self, operation: &Operation) -> Answer {
        match operation {
            Operation::Put { key, value } => {
                self.put(key, value.as_bytes(), 0);
                Answer::Done
            }
            Operation::Get { key } => self.get(key),
            // A delete of a key with a space is the substitute for a refused put (see `quota`). It must not
            // remove anything, because an HTTP client may have created a real key with that name.
            Operation::Delete { key } if !key.contains(' ') && self.remove(key) => Answer::Done,
            Operation::Delete { .. } => Answer::Nothing,
        }
    }

    fn add_session(&mut self, session: ClientSession, used: Index) {
        let client = SessionState { nonce: session.nonce, used: used.0, last: None };
        if let Some(other) = self.clients.insert(session.index, client) {
            self.by_use.remove(&(other.used, session.index));
        }
        self.by_use.insert((used.0, session.index));
        self.client_changed(session.index);
        self.evict_clients();
    }

    fn session_state(&self, session: ClientSession) -> Option<&SessionState> {
        self.clients.get(&session.index).filter(|client| client.nonce == session.nonce)
    }

    /// Evicts the least recently used sessions until the limit is met.
    fn evict_clients(&mut self) {
        while self.clients.len() > self.clients_max {
            let Some((_, client)) = self.by_use.pop_first() else { return };
            self.evict(client);
        }
    }

    fn evict(&mut self, index: u64) {
        if let Some(client) = self.clients.remove(&index) {
            self.by_use.remove(&(client.used, index));
        }
        self.client_changed(index);
        if let Some(evicted) = &mut self.evicted_max {
            *evicted = index.max(*evicted);
            self.shards_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(session: ClientSession, number: u64, operation: Operation) -> KvsMessage {
        KvsMessage::Ask(Ask { session, number, operation })
    }

    fn put(value: &str) -> Operation {
        Operation::Put { key: "k".into(), value: value.into() }
    }

    fn get() -> Operation {
        Operation::Get { key: "k".into() }
    }

    fn open(state: &mut State, index: u64) -> ClientSession {
        let opened = state.apply(Index(index), &KvsMessage::Open { nonce: index * 100 });
        let session = ClientSession { index, nonce: index * 100 };
        assert_eq!(opened, Some(KvsMessage::Opened { session }));
        session
    }

    fn answer(message: Option<KvsMessage>) -> Option<Answer> {
        message.map(|message| match message {
            KvsMessage::Answer { answer, .. } => answer,
            other => panic!("no answer: {other:?}"),
        })
    }

    #[test]
    fn a_repeated_request_is_applied_once() {
        let mut state = State::new(10);
        let (ann, bob) = (open(&mut state, 1), open(&mut state, 2));
        let delete = ask(ann, 2, Operation::Delete { key: "k".into() });
        assert_eq!(answer(state.apply(Index(3), &ask(ann, 1, put("old")))), Some(Answer::Done));
        assert_eq!(answer(state.apply(Index(4), &delete)), Some(Answer::Done));
        assert_eq!(answer(state.apply(Index(5), &ask(bob, 1, put("new")))), Some(Answer::Done));
        // A duplicate of the client's last write gets the original response and leaves the new value intact.
        // A duplicate of an older write gets no response.
        assert_eq!(answer(state.apply(Index(6), &delete)), Some(Answer::Done));
        assert_eq!(state.apply(Index(7), &ask(ann, 1, put("old"))), None);
        assert_eq!(answer(state.apply(Index(8), &ask(ann, 3, get()))), Some(Answer::Value("new".into())));
    }

    #[test]
    fn a_repeated_read_is_executed_again() {
        let mut state = State::new(10);
        let ann = open(&mut state, 1);
        assert_eq!(answer(state.apply(Index(2), &ask(ann, 1, get()))), Some(Answer::Nothing));
        state.apply(Index(3), &ask(ann, 2, put("v")));
        assert_eq!(answer(state.apply(Index(4), &ask(ann, 1, get()))), Some(Answer::Value("v".into())));
    }

    #[test]
    fn the_least_recently_used_client_is_evicted_and_can_change_nothing() {
        let mut state = State::new(2);
        let (ann, bob) = (open(&mut state, 1), open(&mut state, 2));
        state.apply(Index(3), &ask(ann, 1, put("ann")));
        let carol = open(&mut state, 4);
        assert_eq!(state.clients(), 2);
        assert_eq!(answer(state.apply(Index(5), &ask(bob, 1, put("bob")))), Some(Answer::Forgotten));
        assert_eq!(answer(state.apply(Index(6), &ask(ann, 1, put("ann")))), Some(Answer::Done));
        assert_eq!(answer(state.apply(Index(7), &ask(carol, 1, get()))), Some(Answer::Value("ann".into())));
    }

    #[test]
    fn a_session_whose_open_record_is_lost_is_accepted() {
        let mut state = State::new(2);
        let ann = ClientSession { index: 1, nonce: 9 };
        assert_eq!(answer(state.apply(Index(4), &ask(ann, 1, put("v")))), Some(Answer::Done));
        assert_eq!((state.keys(), state.missing(), state.applied()), (1, 3, Index(4)));
        assert_eq!(answer(state.apply(Index(5), &ask(ann, 1, put("w")))), Some(Answer::Done));
        assert_eq!(answer(state.apply(Index(6), &ask(ann, 2, get()))), Some(Answer::Value("v".into())));
    }

    #[test]
    fn a_later_shard_accepts_a_session_once_and_never_again_after_evicting_it() {
        let mut state = State::new(2);
        state.accept_foreign_sessions();
        let guest = |index| ClientSession { index, nonce: index };
        let done = |state: &mut State, at, of, number, value| {
            answer(state.apply(Index(at), &ask(guest(of), number, put(value))))
        };
        assert_eq!(done(&mut state, 1, 20, 5, "first"), Some(Answer::Done));
        assert_eq!(done(&mut state, 2, 30, 1, "second"), Some(Answer::Done));
        assert_eq!(done(&mut state, 3, 20, 5, "first"), Some(Answer::Done), "a duplicate");
        assert_eq!(state.get("k"), Answer::Value("second".into()));
        // A third session evicts the session with the oldest write.
        assert_eq!(done(&mut state, 4, 40, 1, "third"), Some(Answer::Done));
        for evicted in [20, 15] {
            assert_eq!(done(&mut state, 5, evicted, 5, "first"), Some(Answer::Forgotten));
        }
        assert_eq!(state.get("k"), Answer::Value("third".into()));
        assert_eq!(done(&mut state, 6, 21, 1, "fourth"), Some(Answer::Done));
    }

    #[test]
    fn the_first_divide_record_sets_the_shard_count_of_an_empty_store() {
        let divide = |state: &mut State, at, shards| {
            state.apply(Index(at), &KvsMessage::Divide { shards });
            state.divided()
        };
        let mut state = State::new(2);
        assert_eq!(divide(&mut state, 1, 4), Some(4));
        assert_eq!(divide(&mut state, 2, 5), Some(4));
        let mut state = State::new(2);
        let ann = open(&mut state, 1);
        state.apply(Index(2), &ask(ann, 1, put("v")));
        assert_eq!(divide(&mut state, 3, 4), Some(1), "it has keys");
    }

    #[test]
    fn a_client_of_another_store_is_rejected() {
        let mut state = State::new(2);
        let ann = open(&mut state, 1);
        let stranger = ClientSession { nonce: ann.nonce + 1, ..ann };
        assert_eq!(answer(state.apply(Index(2), &ask(stranger, 1, put("x")))), Some(Answer::Forgotten));
        assert_eq!(state.keys(), 0);
    }
}
