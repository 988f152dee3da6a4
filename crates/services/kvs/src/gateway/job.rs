//! The progress of one HTTP request. A blocking query alternates between reading its result and watching the
//! shards, until the result's index is higher than the client's.

use std::ops::ControlFlow;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, HttpResponse};
use ovid_log::replicated::LeaderContact;
use ovid_service::consul_kv::{self, Condition, Entry, KvRequest, Operation, Shape, error};

use crate::protocol::{Action, Change, Item, Reply, Request, Verdict};
use crate::quota::FULL;
use crate::reads::HOLD_MAX;

#[derive(Debug)]
pub(super) struct Job {
    key: String,
    is_prefix: bool,
    /// The highest number of shards in any reply.
    shards: u32,
    pub(super) slot: Option<u32>,
    task: Task,
}

#[derive(Debug)]
enum Task {
    Write(Change),
    Read(Read),
}

#[derive(Debug)]
struct Read {
    shape: Shape,
    is_stale: bool,
    /// The worst contact of the replicas that have been read.
    contact: LeaderContact,
    /// The index that the result has to exceed before `wait_until`.
    index: u64,
    wait_until: Time,
    /// The index reported by each shard that has been read. Their sum is the index of the result.
    indexes: Vec<u64>,
    /// The items by the name under which they are listed.
    items: SortedMap<String, Item>,
    bytes: usize,
    /// The JSON of a complete listing, up to the first item that is still in `items`.
    body: Vec<u8>,
}

/// What a job does after a reply.
pub(super) enum Next {
    Respond(HttpResponse),
    /// Encodes its listing with [`Job::encode_next`].
    Encode,
    /// Calls these shards.
    Call(Vec<(u32, Action)>),
    /// Cancels its calls, and reads again.
    Restart,
}

impl Job {
    pub(super) fn parse(now: Time, request: &HttpRequest) -> Result<Self, HttpResponse> {
        // Respond with 501, because clients interpret 404 as a missing key or session.
        if !consul_kv::is_route(request) {
            return Err(error(501, ONLY_KEYS));
        }
        if request.param("dc").is_some_and(|name| !["", "dc1"].contains(&name.as_str())) {
            return Err(error(501, "the store has only the datacenter dc1: remove the parameter dc"));
        }
        let KvRequest { key, operation } = consul_kv::parse(request)?;
        let (is_prefix, task) = match operation {
            Operation::Put { value, flags, condition } => {
                let cas = match condition {
                    None => None,
                    Some(Condition::Cas(index)) => Some(index),
                    Some(_) => return Err(error(501, ONLY_KEYS)),
                };
                (false, Task::Write(Change::Put { value, flags, cas }))
            }
            Operation::Delete { cas } => (false, Task::Write(Change::Delete { cas })),
            Operation::DeleteTree => (true, Task::Write(Change::Delete { cas: None })),
            Operation::Get(shape, options) => {
                let is_prefix = matches!(shape, Shape::Tree | Shape::Names { .. });
                let read = Read {
                    shape,
                    is_stale: options.is_stale,
                    contact: LeaderContact::CURRENT,
                    index: options.index,
                    wait_until: now + options.wait,
                    indexes: Vec::new(),
                    items: SortedMap::new(),
                    bytes: 0,
                    body: Vec::new(),
                };
                (is_prefix, Task::Read(read))
            }
        };
        Ok(Self { key, is_prefix, shards: 1, slot: None, task })
    }

    /// A cheap job that visits every shard: it lists a prefix that is unlikely to match any key.
    pub(super) fn probe() -> Self {
        Self::parse(Time::ZERO, &HttpRequest::new("GET", "/v1/kv/%00?keys")).expect("a valid request")
    }

    pub(super) fn is_write(&self) -> bool {
        matches!(self.task, Task::Write(_))
    }

    /// Whether the job holds a part of a listing.
    pub(super) fn is_listing(&self) -> bool {
        matches!(&self.task, Task::Read(read) if read.bytes > 0)
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.task {
            Task::Write(Change::Put { value, .. }) => value.len(),
            Task::Write(_) => 0,
            Task::Read(read) => read.bytes,
        }
    }

    /// The job's first action in a shard.
    pub(super) fn first_action(&self) -> Action {
        match &self.task {
            Task::Write(change) => {
                Action::Write { number: 0, slot: self.slot.unwrap_or_default(), change: change.clone() }
            }
            Task::Read(read) => read.page(None),
        }
    }

    /// Builds a request. Its sequence number is assigned when it is sent.
    pub(super) fn request(&self, action: Action) -> Request {
        Request { call: 0, is_prefix: self.is_prefix, key: self.key.clone(), action }
    }

    pub(super) fn on_reply(&mut self, now: Time, shard: u32, reply: Reply, shards: u32) -> Next {
        let has_grown = self.is_prefix && shards > self.shards;
        self.shards = if has_grown { shards } else { self.shards };
        match (reply, &mut self.task) {
            (Reply::FoundStale { index, items, next, age_ms, has_leader }, Task::Read(read)) => {
                read.contact = read.contact.worst(LeaderContact { age_ms, has_leader });
                return self.on_reply(now, shard, Reply::Found { index, items, next }, shards);
            }
            (Reply::Found { index, items, next }, Task::Read(read)) => {
                if read.indexes.len() == shard as usize {
                    read.indexes.push(index);
                }
                let next = read.add_page(&self.key, items, next);
                if read.bytes > LISTING_BYTES_MAX {
                    let why = format!("the listing exceeds {LISTING_BYTES_MAX} bytes: use a longer prefix");
                    return Next::Respond(error(413, why));
                } else if next.is_some() {
                    return Next::Call(vec![(shard, read.page(next))]);
                } else if shard + 1 == self.shards {
                    return read.complete(now, &self.key);
                }
            }
            (Reply::Watched { has_changed }, Task::Read(read)) => {
                if has_changed || has_grown || now >= read.wait_until {
                    read.indexes.clear();
                    read.contact = LeaderContact::CURRENT;
                    return Next::Restart;
                }
                return Next::Call(vec![read.watch(now, shard)]);
            }
            (Reply::Written(Verdict::Applied), _) if shard + 1 < self.shards => {}
            (Reply::Written(Verdict::Full), _) => {
                let why = "its quota or its disks have no room for this value; delete keys or add space";
                return Next::Respond(error(507, format!("{FULL}{why}")));
            }
            (Reply::Written(verdict), _) => {
                return Next::Respond(HttpResponse::json(&(verdict == Verdict::Applied)));
            }
            _ => return Next::Respond(error(500, "a shard has sent the wrong kind of reply")),
        }
        Next::Call(vec![(shard + 1, self.first_action())])
    }

    /// Encodes one item of a complete listing and returns its cost, or returns the response after the last.
    pub(super) fn encode_next(&mut self) -> ControlFlow<HttpResponse, usize> {
        let Task::Read(read) = &mut self.task else { unreachable!("only a read has a listing") };
        let Some((name, item)) = read.items.pop_first() else {
            read.body.push(b']');
            let body = std::mem::take(&mut read.body).into();
            return ControlFlow::Break(read.with_index(HttpResponse { body, ..HttpResponse::json(&()) }));
        };
        read.body.push(if read.body.is_empty() { b'[' } else { b',' });
        let cost = item.cost();
        let written = match read.shape {
            Shape::Names { .. } => serde_json::to_writer(&mut read.body, &name),
            _ => serde_json::to_writer(&mut read.body, &entry(item)),
        };
        written.expect("numbers and texts only");
        ControlFlow::Continue(cost)
    }

    pub(super) fn timed_out(&self, why: &str) -> HttpResponse {
        match self.task {
            Task::Read(_) => error(503, format!("the read failed, because {why}")),
            Task::Write(_) => {
                error(504, format!("it is unknown whether the write takes effect, because {why}"))
            }
        }
    }
}

impl Read {
    fn page(&self, from: Option<String>) -> Action {
        Action::Read {
            is_stale: self.is_stale,
            with_values: !matches!(self.shape, Shape::Names { .. }),
            from,
        }
    }

    fn watch(&self, now: Time, shard: u32) -> (u32, Action) {
        let hold = self.wait_until.since(now).min(HOLD_MAX);
        let hold_ms = u64::try_from(hold.as_micros().div_ceil(1000)).unwrap_or_default();
        (shard, Action::Watch { is_stale: self.is_stale, index: self.indexes[shard as usize], hold_ms })
    }

    /// Adds a page, and returns where the shard's next page starts. It skips the rest of a listed folder.
    fn add_page(&mut self, prefix: &str, items: Vec<Item>, next: Option<String>) -> Option<String> {
        let separator = if let Shape::Names { separator } = &self.shape { separator.as_str() } else { "" };
        let mut folder: Option<String> = None;
        for item in items {
            if folder.as_ref().is_some_and(|folder| item.key.starts_with(folder)) {
                continue;
            }
            let found = item
                .key
                .get(prefix.len()..)
                .filter(|_| !separator.is_empty())
                .and_then(|it| it.find(separator));
            folder = found.map(|at| item.key[..prefix.len() + at + separator.len()].to_owned());
            self.bytes += item.key.len() + item.value.len() + ITEM_OVERHEAD_BYTES;
            // A key that migrates during the listing may appear twice. The copy that is read later is newer,
            // so it wins.
            self.items.insert(folder.as_ref().unwrap_or(&item.key).clone(), item);
        }
        Some(next?).max(folder.map(|folder| format!("{folder}{}", char::MAX)))
    }

    /// Responds with the result that has been read, or starts to watch all shards.
    fn complete(&mut self, now: Time, prefix: &str) -> Next {
        if self.indexes.iter().sum::<u64>() <= self.index && now < self.wait_until {
            (self.items, self.bytes) = (SortedMap::new(), 0);
            return Next::Call((0..).take(self.indexes.len()).map(|shard| self.watch(now, shard)).collect());
        }
        let response = match (&self.shape, self.items.values().next()) {
            (Shape::Names { .. }, None) if prefix.is_empty() => HttpResponse::json(&[""; 0]),
            (_, None) => HttpResponse::empty(404),
            (Shape::Raw, Some(item)) => consul_kv::raw(item.value.clone()),
            (Shape::Entry, Some(_)) => {
                HttpResponse::json(&[self.items.pop_first().map(|(_, item)| entry(item))])
            }
            (Shape::Tree | Shape::Names { .. }, Some(_)) => return Next::Encode,
        };
        Next::Respond(self.with_index(response))
    }

    fn with_index(&self, response: HttpResponse) -> HttpResponse {
        consul_kv::with_index(response, self.indexes.iter().sum(), self.contact)
    }
}

fn entry(item: Item) -> Entry {
    Entry {
        lock_index: 0,
        key: item.key,
        flags: item.flags,
        value: consul_kv::encode(&item.value),
        session: None,
        create_index: item.created,
        modify_index: item.modified,
    }
}

const LISTING_BYTES_MAX: usize = 48 * 1024 * 1024;
/// The estimated memory overhead per item in a listing.
const ITEM_OVERHEAD_BYTES: usize = 128;
const ONLY_KEYS: &str = "the store serves only /v1/kv/, without sessions, locks and transactions; `ovid \
                         gossip serve --voters` has those";
