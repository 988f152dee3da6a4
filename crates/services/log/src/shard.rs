//! One shard of a service that is partitioned by key. It migrates keys to new shards while clients keep using
//! them.
//!
//! **Problem.** A service grows from `from` shards to `to` shards. Each old shard has to hand some of its
//! keys over to the new shards ([`Key::shard`]). No request may be lost or applied twice, and no key may be
//! served by two shards. Such a migration is called a move.
//!
//! **State.** [`Shard`] wraps the service, and stores its own data in the service's log and snapshot. An old
//! shard works through its keys in order, one batch at a time (`ownership`). Keys before the current batch
//! have moved, and later keys are still served locally. Keys in the batch are frozen: no shard serves them.
//!
//! **Messages.** Shards have no routes to each other, so [fronts](super::front), the proxies between clients
//! and shards, start a move and relay its messages:
//! 1. The old shard commits a record that freezes a batch.
//! 2. Its leader sends each new shard a parcel with that shard's keys from the batch (`transfer`).
//! 3. The new shard commits the parcel and sends a receipt.
//! 4. When all receipts have arrived, the old shard commits a record that deletes the batch and freezes the
//!    next one.
//!
//! Each shard keeps its own log files, so that it can be inspected, moved and repaired separately. In an
//! experiment, one write-ahead log for all shards of a box raised throughput by only about an eighth.
//!
//! **Invariants.**
//! - Whether to serve a request is decided when its record is applied, so all members make the same decision.
//! - A shard redirects to a key's new owner only after the key has been committed there. Fronts route to the
//!   new owner directly only after all old shards have finished. So a new shard has every key for which it
//!   receives a request.
//! - The first shard decides on each move, and only after the previous move has finished. The number of
//!   shards never decreases.
//! - Every step is idempotent. Only records change the state, so any leader and any front can continue a
//!   move.

mod history;
mod message;
mod ownership;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use log::warn;
use ovid_agent::health::Vitals;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Dest, Division, ErasedAgent, Index, Input, Key, LogKeeper, Outbox, Output, Peer, Port,
    Refusal, Routed, Row, Wire, WireError, unknown_data,
};

pub use self::history::{Misfit, MoveHistory};
pub use self::message::{BatchSize, Control, MARK, Parcel, Progress, ShardMessage};
use self::message::{Record, marked, unmarked};
use self::ownership::{KeyLocation, Ownership};
use self::transfer::Transfer;

/// A service that a configuration can partition across `shards`. Its [`Configure::division`] must return
/// [`division`].
///
/// The service must:
/// - propose every request that has a key, even a read, as a record that contains the unchanged message;
/// - respond when that record is committed;
/// - ignore empty records, which replace records that are not meant for the service.
///
/// If a request's key has moved away, the service gets [`Refusal::Busy`] for that record on every member.
pub trait Divisible: Agent {
    /// Classifies a message as a request or a response, and returns its key. The result must depend only on
    /// the message.
    fn route(message: &Self::Msg) -> Routed<&str>;

    /// Like [`route`](Self::route), but for an encoded message. Implement this if it is faster than decoding,
    /// because fronts inspect every request and response.
    fn route_bytes(_bytes: &[u8]) -> Option<Routed<&str>> {
        None
    }

    /// Returns the stored keys starting at `first`, in ascending order, each with the size of its data.
    fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)>;

    /// Serializes the data of `keys`, together with the state that another shard needs to deduplicate
    /// requests. The deduplication state may take at most 400 KiB. It is needed even if `keys` is empty,
    /// because a retried request may concern a key that it has already deleted.
    fn export(&self, keys: &[&str]) -> Vec<u8>;

    /// Imports data that another shard has exported.
    fn import(&mut self, exported: &[u8]) -> Result<(), WireError>;

    /// Removes a key that another shard has imported.
    fn remove(&mut self, key: &str);

    /// Returns the client that executes users' text commands at a front. The client may send its requests to
    /// any route, and receives the responses on [`Port::ANSWERS`].
    fn console(_rng: Rng) -> Option<Box<dyn ErasedAgent>> {
        None
    }

    /// Whether the service should apply this record even if its key has moved to another shard. The service
    /// still gets [`Refusal::Busy`] first, so it does not respond to the client.
    #[doc(hidden)]
    fn is_applied_anywhere(_record: &[u8]) -> bool {
        false
    }

    /// If `message` is the response to a read that bypassed the log, returns the read's key and ID. If the
    /// key has moved in the meantime, the shard sends a redirect instead of the response.
    #[doc(hidden)]
    fn answered_read(_message: &Self::Msg) -> Option<Routed<&str>> {
        None
    }

    /// Like `answered_read`, for a service whose responses do not name their keys. Returns the sender, key
    /// and ID of the read that waits for the barrier `token`. If the key has moved in the meantime, the shard
    /// redirects the read, and the service does not get the barrier.
    #[doc(hidden)]
    fn waiting_read(&self, _token: u64) -> Option<(Peer, Routed<&str>)> {
        None
    }

    /// Reports the progress of the shard's latest move to the service, before each input.
    #[doc(hidden)]
    fn set_progress(&mut self, _progress: Progress) {}

    /// Returns the maximum size of a key's data that can be moved. A move pauses when it reaches a key with
    /// more data, and does not freeze that key.
    #[doc(hidden)]
    fn key_bytes_max() -> usize {
        usize::MAX
    }

    /// Whether every version of the service reports the same sizes in [`keys_from`](Self::keys_from). If not,
    /// the log records where each batch ended.
    #[doc(hidden)]
    fn has_stable_sizes() -> bool {
        true
    }

    /// Returns the number of shards before the first move. Only older `kvs` stores started with more than
    /// one.
    #[doc(hidden)]
    fn first_shards(&self) -> u32 {
        1
    }
}

/// Returns the sharding hooks for the service type `A`.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is not generic over the key's lifetime"
)]
pub fn division<A: Divisible + Configure<Msg: Send>>() -> Division {
    Division {
        read: |port, bytes| with_route::<A, _>(port, bytes, |routed| routed.hashed()),
        console: A::console,
        make: |setup| Ok(<dyn ErasedAgent>::of(Shard::new(A::configure(setup)?, setup.shard(), setup.log()))),
    }
}

/// Calls `then` with the routing information of an encoded message.
fn with_route<A: Divisible, T>(
    port: Port,
    bytes: &[u8],
    then: impl FnOnce(Routed<&str>) -> T,
) -> Result<T, WireError> {
    match A::route_bytes(bytes) {
        Some(routed) => Ok(then(routed)),
        None => Ok(then(A::route(&A::Msg::decode(port, bytes)?))),
    }
}

/// A member of one shard.
#[derive(Debug)]
pub struct Shard<A: Divisible> {
    pub service: A,
    service_out: Outbox<A::Msg>,
    /// The zero-based shard number.
    pub number: u32,
    pub ownership: Ownership,
    /// Whether `ownership` has changed since rows were last taken.
    is_changed: bool,
    pub batch_size: BatchSize,
    has_started: bool,
    leads: bool,
    /// The fronts that have probed this member.
    fronts: BTreeSet<Peer>,
    /// The requests for frozen keys, as a map from request ID to key. They are redirected when the batch has
    /// moved.
    held: BTreeMap<u64, Key>,
    transfer: Option<Transfer>,
    /// The index in `fronts` of the front that relays parcels. It advances round-robin.
    relay: usize,
    /// The parcels that this member has proposed, keyed by source shard and batch. The value is the front
    /// that awaits the receipt.
    proposed: BTreeMap<(u32, u64), Peer>,
    halted: Option<String>,
}

type Out<A> = Outbox<ShardMessage<<A as Agent>::Msg>>;

impl<A: Divisible> Shard<A> {
    /// Creates a member of the zero-based shard `number`. `log` is the kind of log that it runs on.
    pub fn new(service: A, number: u32, log: LogKeeper) -> Self {
        Self {
            service,
            service_out: Outbox::new(false),
            number,
            ownership: Ownership::default(),
            is_changed: false,
            batch_size: BatchSize { keys: 5_000, bytes: 512 * 1024 },
            has_started: false,
            leads: log != LogKeeper::Members,
            fronts: BTreeSet::new(),
            held: BTreeMap::new(),
            transfer: None,
            relay: 0,
            proposed: BTreeMap::new(),
            halted: None,
        }
    }

    /// Overrides the batch size. Simulations have few keys, so they need small batches.
    #[must_use]
    pub fn with_batch_size(self, batch_size: BatchSize) -> Self {
        Self { batch_size, ..self }
    }

    pub fn progress(&self) -> Progress {
        self.ownership.progress(self.service.first_shards())
    }

    fn pass(&mut self, now: Time, input: Input<'_, A::Msg>, out: &mut Out<A>) {
        if out.tracing() != self.service_out.tracing() {
            self.service_out = Outbox::new(out.tracing());
        }
        self.service.set_progress(self.progress());
        self.service.handle(now, input, &mut self.service_out);
        self.forward_outputs(out);
    }

    fn take_own_row(&mut self) -> Option<Row> {
        std::mem::take(&mut self.is_changed)
            .then(|| Row { key: Bytes::from_static(MARK), value: Some(marked(&self.ownership).into()) })
    }

    fn forward_outputs(&mut self, out: &mut Out<A>) {
        let mut outputs = std::mem::take(&mut self.service_out);
        for output in outputs.drain() {
            if let Output::Send { to: Dest::Peer(front, _), message } = &output
                && self.progress().to > 1
                && A::answered_read(message).is_some_and(|read| !self.admits(read, Some(*front), out))
            {
                continue;
            }
            out.push(output.map(ShardMessage::Service));
        }
        self.service_out = outputs;
    }

    /// Returns whether the service may handle this message. If not, the fronts are told to redirect it to the
    /// key's owner, either now or when the current batch has moved. `from` is the sender of a message that
    /// has just arrived, and is `None` for a message in a committed record.
    fn admits(&mut self, routed: Routed<&str>, from: Option<Peer>, out: &mut Out<A>) -> bool {
        let Routed::Request { key: Some(text), call } = routed else { return true };
        match self.ownership.find(text, self.number, self.progress()) {
            KeyLocation::Here => return true,
            KeyLocation::Frozen if self.leads && self.held.len() < HELD_MAX => {
                self.held.insert(call, Key::of(text));
            }
            // Drop the request. The client will retry it.
            KeyLocation::Frozen => {}
            KeyLocation::Shard(shard) => {
                let moved = Control::Moved { call, key: Key::of(text), shard };
                match from {
                    Some(front) => out.send(front, ShardMessage::Control(moved)),
                    None if self.leads => self.notify_fronts(&moved, out),
                    None => {}
                }
            }
        }
        false
    }

    fn notify_fronts(&self, control: &Control, out: &mut Out<A>) {
        for front in self.fronts.iter().copied() {
            out.send(front, ShardMessage::Control(control.clone()));
        }
    }

    fn status(&self) -> Control {
        Control::Status { shard: self.number, leads: self.leads, progress: self.progress() }
    }

    fn on_control(&mut self, now: Time, front: Peer, control: Control, out: &mut Out<A>) {
        match control {
            Control::Probe => {
                self.fronts.insert(front);
                if self.leads {
                    out.send(front, ShardMessage::Control(self.status()));
                }
            }
            Control::Begin { from, to } if self.progress().may_begin(from, to) => {
                out.propose(marked(&Record::Begin { from, to, size: self.batch_size }));
            }
            Control::Parcel(parcel) if parcel.target == self.number => {
                if self.ownership.has_imported(&parcel) {
                    out.send(front, ShardMessage::Control(parcel.receipt()));
                } else if self.proposed.insert((parcel.source, parcel.batch), front).is_none() {
                    out.propose(marked(&Record::Import(parcel)));
                }
            }
            Control::Receipt { source, target, batch } if source == self.number => {
                self.on_receipt(now, target, batch, out);
            }
            _ => {}
        }
    }

    fn on_committed(&mut self, now: Time, index: Index, record: &[u8], out: &mut Out<A>) {
        if let Some(own) = unmarked::<Record>(record) {
            self.pass(now, Input::Committed { index, record: &[] }, out);
            if let Err(error) = own.and_then(|own| self.apply(now, own, out)) {
                self.halted = Some(unknown_data::error(format_args!("record {index} ({error})")));
            }
            return;
        }
        // A shard that has never given keys away does not need to inspect its records.
        if self.progress().to > 1
            && with_route::<A, _>(Port::ANSWERS, record, |routed| self.admits(routed, None, out)) == Ok(false)
        {
            self.pass(now, Input::NotCommitted { record, why: &Refusal::Busy }, out);
            let record = if A::is_applied_anywhere(record) { record } else { &[] };
            return self.pass(now, Input::Committed { index, record }, out);
        }
        self.pass(now, Input::Committed { index, record }, out);
    }

    fn apply(&mut self, now: Time, record: Record, out: &mut Out<A>) -> Result<(), WireError> {
        let before = self.progress();
        match record {
            Record::Import(parcel) => return self.import(&parcel, out),
            Record::Begin { from, to, size } if before.may_begin(from, to) => {
                self.ownership.begin((from, to), size, &self.service);
            }
            Record::Advance { batch } if self.ownership.batch() == Some(batch) => {
                self.ownership.advance(&mut self.service);
                for (call, key) in std::mem::take(&mut self.held) {
                    self.notify_fronts(&Control::Moved { call, key, shard: key.shard(before.to) }, out);
                }
            }
            Record::AdvanceTo { batch, end } if self.ownership.batch() == Some(batch) => {
                self.ownership.set_end(end);
                return self.apply(now, Record::Advance { batch }, out);
            }
            Record::Begin { .. } | Record::Advance { .. } | Record::AdvanceTo { .. } => return Ok(()),
        }
        self.is_changed = true;
        out.note(|| format!("shard: {:?}, frozen batch {:?}", self.progress(), self.ownership.batch()));
        if self.leads && self.progress() != before {
            self.notify_fronts(&self.status(), out);
        }
        self.restart_transfer(now, out);
        Ok(())
    }

    fn import(&mut self, parcel: &Parcel, out: &mut Out<A>) -> Result<(), WireError> {
        if !self.ownership.has_imported(parcel) {
            self.service.import(&parcel.exported)?;
            self.ownership.imported(parcel);
            self.is_changed = true;
        }
        if let Some(front) = self.proposed.remove(&(parcel.source, parcel.batch)) {
            out.send(front, ShardMessage::Control(parcel.receipt()));
        }
        Ok(())
    }

    fn restore(&mut self, now: Time, rows: &[Row], first: bool, last: Option<Index>, out: &mut Out<A>) {
        if first {
            (self.ownership, self.is_changed, self.transfer) = (Ownership::default(), false, None);
            self.held.clear();
            self.proposed.clear();
        }
        let (own, rows): (Vec<Row>, Vec<Row>) = rows.iter().cloned().partition(|row| row.key == MARK);
        let read =
            |value: &Bytes| unmarked(value).unwrap_or_else(|| Err(WireError::new("an unknown prefix")));
        match own.first().and_then(|row| row.value.as_ref()).map(read) {
            Some(Ok(ownership)) => self.ownership = ownership,
            Some(Err(error)) => {
                self.halted =
                    Some(unknown_data::error(format_args!("the row of the shard's keys ({error})")));
                return;
            }
            None => {}
        }
        self.pass(now, Input::Restore { rows: &rows, first, last }, out);
        if last.is_some() {
            self.restart_transfer(now, out);
        }
    }
}

impl<A: Divisible> Agent for Shard<A> {
    type Msg = ShardMessage<A::Msg>;

    fn handle(&mut self, now: Time, input: Input<'_, Self::Msg>, out: &mut Out<A>) {
        match input {
            Input::Message { from, message: ShardMessage::Control(control), .. } => {
                return self.on_control(now, from, control, out);
            }
            Input::Message { from, port, message: ShardMessage::Service(message) } => {
                if self.progress().to == 1 || self.admits(A::route(&message), Some(from), out) {
                    self.pass(now, Input::Message { from, port, message }, out);
                }
                return;
            }
            Input::Committed { index, record } => return self.on_committed(now, index, record, out),
            Input::Restore { rows, first, last } => return self.restore(now, rows, first, last, out),
            Input::NotCommitted { record, why } if record.starts_with(MARK) => {
                if matches!(why, Refusal::TooLong { .. }) {
                    warn!("shard: keys cannot move why=\"{why}\"");
                }
                return self.proposed.clear();
            }
            Input::Start => {
                self.has_started = true;
                self.restart_transfer(now, out);
            }
            Input::Leads { leads } => {
                self.leads = leads;
                self.notify_fronts(&self.status(), out);
                self.restart_transfer(now, out);
            }
            Input::Timeout => self.retransmit(now, out),
            Input::Barrier { token } if self.progress().to > 1 => {
                if let Some((front, Routed::Request { key: Some(key), call })) =
                    self.service.waiting_read(token)
                {
                    let key = key.to_owned();
                    if !self.admits(Routed::Request { key: Some(&key), call }, Some(front), out) {
                        return;
                    }
                }
            }
            _ => {}
        }
        if let Ok(input) = input.try_map(|_, _| Err(())) {
            self.pass(now, input, out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.transfer
            .as_ref()
            .map(|transfer| transfer.retransmit_at)
            .into_iter()
            .chain(self.service.deadline())
            .min()
    }

    fn keeps_rows(&self) -> bool {
        self.service.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let mut rows = self.service.take_rows();
        rows.extend(self.take_own_row());
        rows
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        let is_done = self.service.take_some_rows(rows);
        rows.extend(self.take_own_row());
        is_done
    }

    fn allow_slices(&mut self) {
        self.service.allow_slices();
    }

    fn is_busy(&self) -> bool {
        self.service.is_busy()
    }

    fn resume(&mut self, now: Time, out: &mut Out<A>) {
        self.service.resume(now, &mut self.service_out);
        self.forward_outputs(out);
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.service.vitals(vitals);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.service.set_process_vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.service.counters();
        counters.push(("keys_moved", self.ownership.keys_moved()));
        counters
    }

    fn about(&self) -> Option<String> {
        let why =
            |key| format!("resharding waits until the key {key:?} has at most {} bytes", A::key_bytes_max());
        self.ownership.oversized().map(why).or_else(|| self.service.about())
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref().or_else(|| self.service.halted())
    }

    fn feature_level(&self) -> u8 {
        self.service.feature_level()
    }

    fn wanted_feature_level(&self) -> u8 {
        self.service.wanted_feature_level()
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.service.set_disk_space(space);
    }

    fn set_feature_level(&mut self, level: u8) {
        self.service.set_feature_level(level);
    }

    fn state_digest(&self, from: &[u8]) -> Option<ovid_agent::StateDigest> {
        self.service.state_digest(from)
    }

    fn take_result_digest(&mut self) -> Option<u32> {
        self.service.take_result_digest()
    }

    fn failure_response(&self, port: Port, request: &Self::Msg, why: &str) -> Option<Self::Msg> {
        let ShardMessage::Service(request) = request else { return None };
        self.service.failure_response(port, request, why).map(ShardMessage::Service)
    }

    fn schema(&self) -> Option<String> {
        self.service.schema()
    }

    fn set_older_schema(&mut self, level: u8, schema: &str) {
        self.service.set_older_schema(level, schema);
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let mut state = self.service.visible_state();
        state.push(("frozen keys", self.ownership.frozen(&self.service).collect::<Vec<_>>().join(", ")));
        state
    }
}

/// The maximum number of requests that wait for a frozen batch to move.
const HELD_MAX: usize = 4096;
