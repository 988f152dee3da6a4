//! Reading the stream: a member requests the stream info, creates a consumer, and applies the delivered
//! messages.
//!
//! The consumer is ephemeral: it lives in one NATS server's memory and uses no acknowledgements. After a gap,
//! a timeout or a reconnect, the member creates a new consumer. Each consumer starts at the last message that
//! the member has already applied, so that the member can compare that message with its own copy. If the two
//! differ, either the stream was replaced, or it lost its tail and grew again.

use std::cmp::Ordering;
use std::time::Duration;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::nats::api::{self, ApiError, Delivery, StreamInfo};
use super::nats::{ConnectionEvent, NatsMessage};
use super::snapshots::{Piece, Search};
use super::state::{self, MESSAGE_BYTES_MAX, Publication};
use super::{JetStream, Phase, Problem};

#[derive(Debug, Default)]
pub(super) struct Reading {
    stage: Stage,
    /// The time at which the current stage times out unless there is progress.
    until: Time,
    /// The number of failed attempts since the member was last up to date.
    failures: u32,
    /// The subscription to the leader's heartbeats.
    heartbeats: u64,
    /// The highest sequence number that the stream is known to contain.
    pub(super) last_known: Index,
    pub(super) message_bytes_max: usize,
    pub(super) is_stream_missing: bool,
    /// Whether an operator has asked to recreate a lost stream.
    pub(super) may_recreate: bool,
    /// Set while the consumer looks for a snapshot instead of applying messages.
    pub(super) search: Option<Search>,
    /// The stream's first and last sequence numbers at the time of the last unsuccessful search for a
    /// snapshot. The same range is not searched again.
    pub(super) searched: (Index, Index),
    /// The time at which the connection was opened.
    opened_at: Time,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Backoff,
    /// Waiting for the stream info. The stream's last sequence number must be at least `needed`.
    AwaitingInfo {
        request: u64,
        needed: Index,
    },
    Consuming(Consumer),
}

#[derive(Debug)]
struct Consumer {
    /// The ID of the request that creates the consumer.
    request: u64,
    subscription: u64,
    delivered: u64,
    /// Whether the last applied message still has to be compared with the stream's copy.
    must_compare: bool,
    /// The stream's last sequence number, according to the stream info. `is_current` is set once the message
    /// with that number is applied.
    end: Index,
    is_current: bool,
    /// The reply subject of an unanswered flow control request.
    flow_control: Option<String>,
}

impl JetStream {
    /// Whether this member is consuming the right stream and has caught up with it.
    pub(super) fn is_current(&self) -> bool {
        let is_current = matches!(self.reading.stage, Stage::Consuming(Consumer { is_current: true, .. }));
        is_current && self.phase == Phase::Running
    }

    pub(super) fn on_connection_event(&mut self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Opened { server_id } => {
                self.monitors.on_connected(server_id, self.clock);
                self.reading.heartbeats = self.connection.subscribe(&self.settings.heartbeat_subject());
                (self.reading.until, self.reading.opened_at) = (self.clock, self.clock);
            }
            ConnectionEvent::Closed(problem) => self.pause(problem),
            ConnectionEvent::PurgeDenied(why) => self.on_purge_refused(&why),
            ConnectionEvent::UpdateDenied(why) => self.on_update_refused(&why),
            _ if self.phase != Phase::Running => {}
            ConnectionEvent::Reply(request, message) => self.on_reply(request, &message),
            ConnectionEvent::Message(message) if message.subscription == self.reading.heartbeats => {
                self.on_heartbeat(&message.payload);
            }
            ConnectionEvent::Message(message) => self.on_delivery(&message),
        }
    }

    pub(super) fn tick_reading(&mut self) {
        if !self.connection.is_open() {
            return;
        }
        if let Err(problem) = self.monitors.verdict() {
            // If the connected server's monitoring port keeps failing to answer, switch to another server,
            // whose port may be reachable.
            let is_unknown = matches!(problem, Problem::Transient(_)) && !self.monitors.knows_server();
            if is_unknown && self.clock.since(self.reading.opened_at) >= MONITOR_TIMEOUT {
                self.try_another_server();
            }
            return self.pause(problem);
        }
        if self.disk.is_busy() {
            self.reading.until = self.clock + IDLE_TIMEOUT;
        }
        match self.reading.stage {
            _ if self.clock < self.reading.until || self.peers.is_fetching() => {}
            Stage::Backoff => self.request_info(&api::stream_info(&self.settings)),
            _ => self.retry(&ApiError::Unanswered),
        }
    }

    /// Reconnects to the next server. This can help even if the current server responds, because it may be
    /// partitioned from the rest of its cluster.
    pub(super) fn try_another_server(&mut self) {
        self.stop_consumer();
        self.connection.close(self.clock);
    }

    /// Builds the error for a stream that has lost messages which a member has already applied.
    pub(super) fn data_loss(&self, what: &str) -> Problem {
        Problem::Permanent(format!("the stream {} {what}: {LOSS_REMEDY}", self.settings.stream))
    }

    pub(super) fn stop_consumer(&mut self) {
        if let Stage::Consuming(consumer) = std::mem::take(&mut self.reading.stage) {
            // Unsubscribing is enough, because the servers delete a consumer that has no subscriber.
            self.connection.unsubscribe(consumer.subscription);
        }
        (self.reading.until, self.reading.search) = (self.clock, None);
        self.proposals.rewind();
    }

    pub(super) fn pause(&mut self, problem: Problem) {
        self.stop_consumer();
        self.reading.until = self.clock
            + if matches!(problem, Problem::Permanent(_)) { 5 * RETRY_BACKOFF } else { RETRY_BACKOFF };
        self.report(problem);
    }

    fn retry(&mut self, error: &ApiError) {
        self.pause(Problem::Transient(format!("cannot use the stream {}: {error}", self.settings.stream)));
        self.reading.failures = self.reading.failures.wrapping_add(1);
        if self.reading.failures.is_multiple_of(ATTEMPTS_PER_SERVER) {
            self.try_another_server();
        }
    }

    /// Sends an API request. The timeout is normally short, so that a dead server is noticed quickly. The
    /// last attempt on each server gets a longer timeout, in case the server is only slow.
    fn request(&mut self, request: &api::Request) -> u64 {
        let is_last = self.reading.failures % ATTEMPTS_PER_SERVER == ATTEMPTS_PER_SERVER - 1;
        self.reading.until = self.clock + if is_last { 4 * REQUEST_TIMEOUT } else { REQUEST_TIMEOUT };
        self.connection.request(&request.subject, request.body.as_bytes())
    }

    fn request_info(&mut self, request: &api::Request) {
        self.reading.stage =
            Stage::AwaitingInfo { request: self.request(request), needed: self.furthest_position() };
    }

    fn on_reply(&mut self, to: u64, message: &NatsMessage) {
        match (&self.reading.stage, api::response(message)) {
            (_, response) if self.trimming.is_purge(to) => self.on_purged(response.map(drop)),
            (_, response) if self.watch.awaits(to) => self.on_watch_reply(response),
            (&Stage::AwaitingInfo { request, needed }, response) if request == to => {
                self.reading.is_stream_missing = response == Err(ApiError::NoStream);
                match response.map(|response| self.check_stream(&response)) {
                    Ok(Ok(info)) => self.on_stream(&info, needed),
                    Ok(Err(problem)) => self.pause(problem),
                    Err(ApiError::NoStream) => self.on_no_stream(),
                    Err(error) => self.retry(&error),
                }
            }
            (Stage::Consuming(consumer), response) if consumer.request == to => match response {
                Ok(_) => self.on_progress(),
                Err(error) => self.retry(&error),
            },
            // Any other request that was sent after the consumer was created is either a publish or has been
            // superseded.
            (Stage::Consuming(consumer), response) if consumer.request < to => match response {
                Ok(response) => {
                    self.reading.last_known = self.reading.last_known.max(api::stored_at(&response));
                    self.problem = None;
                }
                Err(error) => self.on_rejected(&error),
            },
            _ => {}
        }
    }

    fn on_rejected(&mut self, error: &ApiError) {
        self.proposals.resend_soon(self.clock);
        let stream = &self.settings.stream;
        if let ApiError::Full(why) = error {
            let problem = Problem::Permanent(format!(
                "the stream {stream} is full ({why}): raise `max_file_store` on the NATS servers, or the limit \
                 of the account or the stream"
            ));
            self.full.get_or_insert((problem, self.clock));
        } else {
            self.report(Problem::Transient(format!("cannot write to the stream {stream}: {error}")));
        }
    }

    /// A member whose folder has vanished may read the log from a stream, but must not start it anew.
    fn check_folder(&self) -> Result<(), Problem> {
        self.lost_folder().map_or(Ok(()), |loss| Err(Problem::Permanent(loss.to_owned())))
    }

    fn lost_folder(&self) -> Option<&str> {
        self.disk.loss.as_deref().filter(|_| self.state.position == Index(0) && !self.reading.may_recreate)
    }

    /// The message with the remedy, if this member has nothing to serve or the stream has lost messages.
    pub(super) fn known_loss(&self) -> Option<&str> {
        let of_stream =
            || self.lasting_problem().map(Problem::text).filter(|text| text.ends_with(LOSS_REMEDY));
        self.lost_folder().or_else(of_stream)
    }

    fn on_no_stream(&mut self) {
        let allowed = match self.furthest_position() {
            _ if self.reading.may_recreate => Ok(()),
            Index(0) => self.check_folder().and_then(|()| self.check_log_with_peers()),
            _ => Err(self.data_loss("was deleted")),
        };
        match allowed {
            Ok(()) => self.request_info(&api::create_stream(&self.settings, self.state.position)),
            Err(problem) => self.pause(problem),
        }
    }

    fn on_stream(&mut self, info: &StreamInfo, needed: Index) {
        let (position, end) = (self.state.position, info.last);
        (self.reading.last_known, self.reading.message_bytes_max) = (end, info.message_bytes_max);
        if end < needed {
            return self.pause(
                self.data_loss(&format!(
                    "ends with message {end}, but a member has applied {needed} messages"
                )),
            );
        }
        if end == Index(0)
            && let Err(problem) = self.check_folder()
        {
            return self.pause(problem);
        }
        if info.first.0 > position.0 + 1 {
            if self.fetch_gap(info.first) {
                return;
            }
            if end < info.first || self.reading.searched == (info.first, end) {
                return self.report_gap(info.first);
            }
            self.reading.search = Some(Search::new(info.first, end));
        }
        self.counters.consumers += 1;
        let (inbox, subscription) = self.connection.subscribe_to_new_inbox();
        // A service without rows has no snapshots to look for.
        let audits = self.disk.kept > Index(0) && self.trimming.begin_audit();
        let start = if audits { info.first } else { position.max(info.first) };
        let request = self.request(&api::create_consumer(&self.settings, &inbox, start));
        let must_compare = info.first <= position;
        self.reading.stage = Stage::Consuming(Consumer {
            request,
            subscription,
            delivered: 0,
            must_compare,
            end,
            is_current: false,
            flow_control: None,
        });
    }

    /// Asks a peer for the messages that the stream lacks: those between the last applied message and `next`.
    /// Returns `false` if no peer has any of them.
    fn fetch_gap(&mut self, next: Index) -> bool {
        self.stop_consumer();
        self.abandon_snapshot();
        self.trimming.is_audited = false;
        self.fetch(Index(next.0 - 1))
    }

    fn report_gap(&mut self, next: Index) {
        let (from, upto) = (self.state.position.0 + 1, next.0 - 1);
        self.pause(self.data_loss(&format!(
            "no longer contains messages {from} to {upto}, and no running member has them"
        )));
    }

    fn on_delivery(&mut self, message: &NatsMessage) {
        let Stage::Consuming(consumer) = &mut self.reading.stage else { return };
        if message.subscription != consumer.subscription {
            return;
        }
        match Delivery::of(message) {
            Some(Delivery::Stored { count, sequence }) if count == consumer.delivered + 1 => {
                consumer.delivered = count;
                consumer.must_compare &= sequence < self.state.position;
                match self.reading.search.take() {
                    Some(search) => self.continue_search(search, sequence, &message.payload),
                    None => self.on_stored_message(sequence, message),
                }
            }
            Some(Delivery::Idle { count, flow_control }) if count == consumer.delivered => {
                consumer.flow_control = flow_control;
                // A consumer on a lagging server is idle too, so an idle heartbeat alone is not progress.
                if !consumer.must_compare && self.state.position >= self.reading.last_known {
                    self.on_progress();
                }
            }
            Some(Delivery::FlowControl(subject)) => consumer.flow_control = Some(subject),
            _ => self.stop_consumer(),
        }
        self.allow_deliveries();
    }

    fn on_stored_message(&mut self, sequence: Index, message: &NatsMessage) {
        let payload = &message.payload;
        if state::is_newer(payload) {
            return self.fail_as_outdated(sequence);
        }
        // Snapshot pieces and messages from non-members are applied as empty messages, because they still
        // occupy a sequence number.
        let is_publication =
            payload.len() <= MESSAGE_BYTES_MAX && state::decode::<Publication>(payload).is_ok();
        let payload: &[u8] = if is_publication { payload } else { &[] };
        match sequence.cmp(&self.state.position) {
            Ordering::Equal if crc32fast::hash(payload) != self.state.checksum => {
                return self.pause(self.data_loss(&format!(
                    "was replaced: its message {sequence} differs from the one that this member applied"
                )));
            }
            Ordering::Less | Ordering::Equal => {
                if let Some(piece) =
                    Piece::of_message(&message.payload).filter(|_| self.trimming.lacks_snapshot())
                {
                    self.on_piece(&piece);
                    if !self.trimming.lacks_snapshot() {
                        // The consumer was rereading applied messages only to find a snapshot, and has found
                        // one. Replace it with a consumer that starts at the last applied message.
                        return self.stop_consumer();
                    }
                }
            }
            Ordering::Greater if sequence.0 > self.state.position.0 + 1 => {
                if !self.fetch_gap(sequence) {
                    self.report_gap(sequence);
                }
                return;
            }
            Ordering::Greater => {
                self.problem = None;
                self.append(payload);
                self.trimming.count(sequence, message.payload.len(), self.clock);
                match Piece::of_message(&message.payload) {
                    Some(piece) => self.on_piece(&piece),
                    None => self.counters.foreign += u64::from(!is_publication),
                }
            }
        }
        self.on_progress();
    }

    pub(super) fn on_progress(&mut self) {
        let Stage::Consuming(consumer) = &mut self.reading.stage else { return };
        self.reading.until = self.clock + IDLE_TIMEOUT;
        if !consumer.is_current && !consumer.must_compare && self.state.position >= consumer.end {
            (consumer.is_current, self.reading.failures, self.problem) = (true, 0, None);
            self.trimming.is_audited = true;
        }
    }

    /// Answers a pending flow control request, unless the disk is falling behind.
    pub(super) fn allow_deliveries(&mut self) {
        if let Stage::Consuming(consumer) = &mut self.reading.stage
            && let Some(subject) = consumer.flow_control.take_if(|_| !self.disk.is_busy())
        {
            self.connection.publish(&subject, &[]);
        }
    }
}

const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = api::IDLE_HEARTBEAT.saturating_mul(4);
const MONITOR_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS_PER_SERVER: u32 = 5;
const LOSS_REMEDY: &str = "check \"servers\" and start all members; if the stream is lost, delete what \
                           is left of it and run `log alone <id>` on the member with the highest `applied`";
