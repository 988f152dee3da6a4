//! The clients of keys and sessions, shared by the simulation and the chaos run. They choose requests and
//! check the responses. The caller does the I/O.
//!
//! Each *folder* (a pair of keys) has its own history. The linearizability check is exponential in the number
//! of writes with an unknown outcome, so the clients keep moving on to new folders.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::HttpRequest;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_sim::histories::{Asked, HistoriesOf};
use serde_json::{Value, json};

use super::locks::Locks;
use super::model::{Entry, Folder, INVALID_SESSION, Op, Seen, SessionId};
use super::sessions::{Session, Sessions};

pub(crate) struct Clients {
    /// How long a blocking query waits.
    wait: Duration,
    /// The number of requests and responses so far.
    clock: u64,
    folders: Vec<Usage>,
    /// The folders in use: two for plain keys, then two for locks.
    current: [usize; 4],
    histories: HistoriesOf<Folder>,
    /// The invocation of [`Op::End`] in each folder that a session has used.
    ends: SortedMap<SessionId, SortedMap<usize, Asked>>,
    pub(super) sessions: Sessions,
    locks: Locks,
    pub(crate) counts: Counts,
}

#[derive(Default)]
struct Usage {
    requests: usize,
    /// The number of writes that are in flight or have an unknown outcome.
    open_writes: usize,
    /// The last result that a read has returned for each key.
    seen: [Seen; 2],
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) answered: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    pub(crate) acquired: u64,
    /// The number of sessions that have ended without being destroyed.
    pub(crate) expired: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// An operation on a folder.
    Key(usize, Op),
    Create(Session),
    Renew(SessionId),
    Destroy(SessionId),
    /// Looks a session up after a delay.
    Info(SessionId, Duration),
}

/// A request in flight.
pub(crate) struct Call {
    pub(super) action: Action,
    asked: Option<Asked>,
    start: u64,
    sent_at: Time,
}

pub(crate) enum Reply {
    Response { status: u16, body: String },
    NotSent,
    Lost,
}

const FOLDER_REQUESTS_MAX: usize = 40;
const OPEN_WRITES_MAX: usize = 4;
const LIVE_SESSIONS: usize = 4;

impl Clients {
    pub(crate) fn new(wait: Duration) -> Self {
        let current = [0, 1, 2, 3];
        let folders = current.map(|_| Usage::default()).into();
        let (clock, histories, ends, sessions, locks, counts) = Default::default();
        Self { wait, clock, folders, current, histories, ends, sessions, locks, counts }
    }

    /// Chooses a request for the daemon `node`.
    pub(crate) fn choose(&mut self, now: Time, node: &str, rng: &mut Rng) -> Action {
        let kind = rng.below(100);
        if kind < 50 {
            let (folder, key) = (self.folder(rng.index(2)), rng.index(2));
            let seen = &self.folders[folder].seen;
            let op = match kind {
                0..12 => Op::Get(key),
                12..18 => Op::List,
                18..22 => Op::Watch(key, seen[key].1),
                22..30 => Op::Put(key),
                30..32 => Op::Delete(key),
                32..40 => Op::Cas(key, seen[key].clone()),
                40..43 => Op::DeleteCas(key, seen[key].clone()),
                _ => Op::Txn(seen[0].clone()),
            };
            return Action::Key(folder, op);
        }
        let Some(id) = self.sessions.live.get(rng.index(LIVE_SESSIONS)).cloned() else {
            return Action::Create(self.sessions.draw(now, node, rng));
        };
        let (folder, is_kept) = (self.folder(2 + rng.index(2)), !self.sessions.all[&id].is_abandoned);
        match kind {
            50..64 => Action::Key(folder, Op::Acquire(id)),
            64..74 if is_kept => Action::Key(folder, Op::Release(id)),
            74..80 => Action::Key(folder, Op::Get(0)),
            80..82 => Action::Key(folder, Op::Cas(0, self.folders[folder].seen[0].clone())),
            82..84 if is_kept => Action::Destroy(id),
            84..94 if is_kept => Action::Renew(id),
            _ => Action::Info(id, Duration::ZERO),
        }
    }

    /// The final reads, which reveal whether a write was lost.
    pub(crate) fn last_reads(&self) -> impl Iterator<Item = Action> + use<> {
        (0..self.folders.len()).map(|folder| Action::Key(folder, Op::List))
    }

    /// Adds a folder that no client has used.
    pub(super) fn add_folder(&mut self) -> usize {
        self.folders.push(Usage::default());
        self.folders.len() - 1
    }

    /// A blocking query that waits until a folder's first key has changed since it was last read.
    pub(super) fn watch(&self, folder: usize) -> Action {
        Action::Key(folder, Op::Watch(0, self.folders[folder].seen[0].1))
    }

    /// Notes that a node counts as unhealthy until `until`, so that the sessions tied to it may end.
    pub(crate) fn mark_unhealthy(&mut self, node: &str, until: Time) {
        self.sessions.unhealthy.insert(node.to_owned(), until);
    }

    /// Records an invocation. The request must be sent after this call.
    pub(crate) fn start(&mut self, now: Time, action: Action) -> (Call, HttpRequest) {
        self.clock += 1;
        let (start, mut asked) = (self.clock, None);
        let about = |method, path: String| HttpRequest::new(method, &format!("/v1/session/{path}"));
        let request = match &action {
            Action::Key(folder, op) => {
                self.folders[*folder].requests += 1;
                self.folders[*folder].open_writes += usize::from(op.writes());
                match op {
                    Op::Acquire(id) => self.expect_end(*folder, id),
                    Op::Release(id) => self.locks.released(*folder, id, start, u64::MAX),
                    _ => {}
                }
                asked = Some(self.histories.invoke(format!("folder {folder}"), (op.clone(), start)));
                request_for(*folder, op, start, self.wait)
            }
            Action::Create(session) => about("PUT", "create".to_owned()).with_json(&session.request_body()),
            Action::Renew(id) => about("PUT", format!("renew/{id}")),
            Action::Destroy(id) => {
                self.sessions.all.entry(id.clone()).and_modify(|session| session.is_destroyed = true);
                about("PUT", format!("destroy/{id}"))
            }
            Action::Info(id, Duration::ZERO) => about("GET", format!("info/{id}")),
            Action::Info(id, delay) => {
                about("GET", format!("info/{id}?index={}&wait={}ms", u32::MAX, delay.as_millis()))
            }
        };
        (Call { action, asked, start, sent_at: now }, request)
    }

    /// Records a response. Returns whether the store has answered the request.
    pub(crate) fn finish(&mut self, now: Time, call: &Call, reply: &Reply) -> bool {
        self.clock += 1;
        let result = match reply {
            Reply::Response { status, body } => self.result(now, call, *status, body),
            Reply::NotSent | Reply::Lost => None,
        };
        // A failed write may still take effect only if its response was lost or reports an unknown outcome.
        let is_unknown = matches!(reply, Reply::Lost)
            || matches!(reply, Reply::Response { status: 500.., body } if body.contains("may or may not"));
        if is_unknown {
            self.counts.unknown += 1;
            return false;
        }
        *if result.is_some() { &mut self.counts.answered } else { &mut self.counts.refused } += 1;
        if let (Action::Key(folder, op), Some(asked)) = (&call.action, &call.asked) {
            self.folders[*folder].open_writes -= usize::from(op.writes());
            if let Op::Release(id) = op {
                self.locks.released(*folder, id, call.start, self.clock);
            }
            let answer = result.as_ref().map_or("nothing".to_owned(), |result| format!("value {result}"));
            self.histories.answer(asked, &answer);
        }
        result.is_some()
    }

    /// Checks the histories that have grown enough, or all if `is_final`.
    pub(crate) fn check_linearizable(&mut self, is_final: bool) -> Result<(), String> {
        self.histories.check(is_final)
    }

    pub(crate) fn undecided(&self) -> Option<String> {
        self.histories.undecided()
    }

    pub(crate) fn check_exclusion(&self) -> Result<(), String> {
        self.locks.check()
    }

    pub(crate) fn check_ttls(&self) -> Result<(), String> {
        self.sessions.violation.clone().map_or(Ok(()), Err)
    }

    fn folder(&mut self, slot: usize) -> usize {
        let Usage { requests, open_writes, .. } = self.folders[self.current[slot]];
        if requests >= FOLDER_REQUESTS_MAX || open_writes >= OPEN_WRITES_MAX {
            self.current[slot] = self.add_folder();
        }
        self.current[slot]
    }

    /// Records a response. Returns its result in the model's text format, or `None` if the response is an
    /// error.
    fn result(&mut self, now: Time, call: &Call, status: u16, body: &str) -> Option<String> {
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        match (&call.action, status) {
            (Action::Key(folder, op), 200 | 404) if !op.writes() => {
                return Some(self.read(*folder, op, &json));
            }
            (Action::Key(_, Op::Txn(_)), 200 | 409) => return Some((status == 200).to_string()),
            (Action::Key(_, Op::Acquire(id)), 500) if body.starts_with(INVALID_SESSION) => {
                self.ended(now, id);
                return Some(INVALID_SESSION.to_owned());
            }
            (Action::Key(folder, Op::Acquire(id)), 200) if json == true => {
                self.counts.acquired += 1;
                self.locks.acquired(*folder, id, call.start, self.clock);
                self.locks.alive(id, call.start);
            }
            (Action::Key(..), 200) => {}
            (Action::Create(session), 200) => {
                let id = SessionId::from(json["ID"].as_str()?);
                self.sessions.live.push(id.clone());
                self.sessions.all.insert(id, session.clone());
            }
            (Action::Info(id, _), 200) if json[0].is_object() => self.locks.alive(id, call.start),
            (Action::Renew(id), 200) => {
                self.locks.alive(id, call.start);
                let session = self.sessions.all.get_mut(id)?;
                session.renewed_at = session.renewed_at.max(call.sent_at);
            }
            (Action::Destroy(id) | Action::Info(id, _), 200) | (Action::Renew(id), 404) => {
                self.ended(now, id);
            }
            _ => return None,
        }
        Some(json.to_string())
    }

    fn read(&mut self, folder: usize, op: &Op, entries: &Value) -> String {
        let keys = [0, 1].map(|key| {
            let name = format!("{folder}/{key}");
            entries
                .as_array()
                .into_iter()
                .flatten()
                .find(|entry| entry["Key"] == name)
                .map_or((None, 0), seen_in)
        });
        let seen = &mut self.folders[folder].seen;
        if let Op::Get(key) | Op::Watch(key, _) = *op {
            seen[key].clone_from(&keys[key]);
            return format!("{:?}", keys[key].0);
        }
        seen.clone_from(&keys);
        format!("{:?}", keys.map(|(entry, _)| entry))
    }

    fn expect_end(&mut self, folder: usize, id: &SessionId) {
        let Session { deletes, delays, .. } = self.sessions.all[id];
        let end = (Op::End { session: id.clone(), deletes, delays }, 0);
        let ends = self.ends.entry(id.clone()).or_default();
        ends.entry(folder).or_insert_with(|| self.histories.invoke(format!("folder {folder}"), end));
    }

    fn ended(&mut self, now: Time, id: &SessionId) {
        self.counts.expired += u64::from(self.sessions.ended(now, id));
        for asked in self.ends.remove(id).unwrap_or_default().values() {
            self.histories.answer(asked, "value true");
        }
    }
}

fn request_for(folder: usize, op: &Op, value: u64, wait: Duration) -> HttpRequest {
    let (method, rest) = match op {
        Op::Get(key) => ("GET", key.to_string()),
        Op::Watch(key, index) => ("GET", format!("{key}?index={index}&wait={}ms", wait.as_millis())),
        Op::List => ("GET", "?recurse".to_owned()),
        Op::Put(key) => ("PUT", key.to_string()),
        Op::Delete(key) => ("DELETE", key.to_string()),
        Op::Cas(key, (_, index)) => ("PUT", format!("{key}?cas={index}")),
        Op::DeleteCas(key, (_, index)) => ("DELETE", format!("{key}?cas={index}")),
        Op::Acquire(id) => ("PUT", format!("0?acquire={id}")),
        Op::Release(id) => ("PUT", format!("0?release={id}")),
        Op::Txn((_, index)) => {
            let value = STANDARD.encode(value.to_string());
            // Put the condition last, so that a conflict forces the store to roll back the first write.
            return HttpRequest::new("PUT", "/v1/txn").with_json(&json!([
                { "KV": { "Verb": "set", "Key": format!("{folder}/1"), "Value": value } },
                { "KV": { "Verb": "cas", "Key": format!("{folder}/0"), "Value": value, "Index": index } },
            ]));
        }
        Op::End { .. } => unreachable!("the end of a session is no request"),
    };
    let request = HttpRequest::new(method, &format!("/v1/kv/{folder}/{rest}"));
    if method == "PUT" { request.with_body(value.to_string()) } else { request }
}

/// An unreadable value becomes 0, which no client writes.
fn seen_in(entry: &Value) -> Seen {
    let bytes = entry["Value"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
    let value = serde_json::from_slice(&bytes).unwrap_or_default();
    let holder = entry["Session"].as_str().map(SessionId::from);
    (Some(Entry { value, holder }), entry["ModifyIndex"].as_u64().unwrap_or_default())
}
