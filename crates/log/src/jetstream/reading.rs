//! Reading the stream: a member examines it, creates a consumer, and applies what that delivers.
//!
//! The consumer lives in the memory of one server and gets no acknowledgements. After a gap, a silence or a new connection, the
//! member begins again with another one. Each consumer starts with the last message that was applied already. If that differs,
//! the stream was replaced, or has lost its end and grown again.

use std::cmp::Ordering;
use std::time::Duration;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::nats::api::{self, ApiError, Delivery, StreamInfo};
use super::nats::{ConnectionEvent, NatsMessage};
use super::state::{self, MESSAGE_BYTES_MAX, Publication};
use super::{JetStream, Obstacle, Phase};

#[derive(Debug, Default)]
pub(super) struct Reading {
    stage: Stage,
    /// When the stage ends without progress.
    until: Time,
    /// The attempts that have failed since the member was last up to date.
    failures: u32,
    /// The subscription to the leader's heartbeats.
    heartbeats: u64,
    /// The last message that the stream is known to have.
    pub(super) last_known: Index,
    pub(super) message_bytes_max: usize,
    pub(super) is_stream_missing: bool,
    /// Whether an operator has asked to make a lost stream again.
    pub(super) may_recreate: bool,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Pausing,
    /// The description of the stream is requested. The stream has to reach to `needed`.
    Examining {
        request: u64,
        needed: Index,
    },
    Consuming(Consumer),
}

#[derive(Debug)]
struct Consumer {
    /// The request that creates it, and the subscription to which it delivers.
    request: u64,
    subscription: u64,
    delivered: u64,
    /// Whether the last applied message has still to be compared with the stream's.
    must_compare: bool,
    /// The end of the stream when it was examined, and whether everything up to there is applied.
    end: Index,
    is_current: bool,
    /// The subject at which the server waits for the permission to deliver more.
    flow_control: Option<String>,
}

impl JetStream {
    /// Whether this member follows the right stream, and has caught up with it.
    pub(super) fn is_current(&self) -> bool {
        let is_current = matches!(self.reading.stage, Stage::Consuming(Consumer { is_current: true, .. }));
        is_current && self.phase == Phase::Running
    }

    pub(super) fn on_connection_event(&mut self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Opened => {
                self.reading.heartbeats = self.connection.subscribe(&self.settings.heartbeat_subject());
                self.reading.until = self.clock;
            }
            ConnectionEvent::Closed(obstacle) => self.pause(obstacle),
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
        if let Err(obstacle) = self.monitors.verdict() {
            return self.pause(obstacle);
        }
        if self.disk.is_busy() {
            self.reading.until = self.clock + SILENCE_MAX;
        }
        match self.reading.stage {
            _ if self.clock < self.reading.until || self.peers.is_fetching() => {}
            Stage::Pausing => self.examine(&api::describe_stream(&self.settings)),
            _ => self.retry(&ApiError::Unanswered),
        }
    }

    /// A server that answers may still be cut off from the others.
    pub(super) fn try_another_server(&mut self) {
        self.stop_consumer();
        self.connection.close(self.clock);
    }

    /// The stream does not have what was applied from it.
    pub(super) fn loss(&self, what: &str) -> Obstacle {
        Obstacle::Defect(format!(
            "the stream {} {what}: check \"servers\" and start all members; if the stream is lost, delete what is left of it \
             and type `log alone <id>` at the member that has applied most",
            self.settings.stream
        ))
    }

    fn stop_consumer(&mut self) {
        if let Stage::Consuming(consumer) = std::mem::take(&mut self.reading.stage) {
            // The servers delete a consumer without a subscriber.
            self.connection.unsubscribe(consumer.subscription);
        }
        self.reading.until = self.clock;
        self.proposals.rewind();
    }

    fn pause(&mut self, obstacle: Obstacle) {
        self.stop_consumer();
        self.reading.until =
            self.clock + if matches!(obstacle, Obstacle::Defect(_)) { 5 * PAUSE } else { PAUSE };
        self.report(obstacle);
    }

    fn retry(&mut self, error: &ApiError) {
        self.pause(Obstacle::Outage(format!("cannot use the stream {}: {error}", self.settings.stream)));
        self.reading.failures = self.reading.failures.wrapping_add(1);
        if self.reading.failures.is_multiple_of(FAILURES_AT_ONE_SERVER) {
            self.try_another_server();
        }
    }

    /// Most requests have a short time limit, since those to a dead server get no answer. Some have a long one, for slow servers.
    fn request(&mut self, request: &api::Request) -> u64 {
        let is_last = self.reading.failures % FAILURES_AT_ONE_SERVER == FAILURES_AT_ONE_SERVER - 1;
        self.reading.until = self.clock + if is_last { 4 * ANSWER_LIMIT } else { ANSWER_LIMIT };
        self.connection.request(&request.subject, request.body.as_bytes())
    }

    fn examine(&mut self, request: &api::Request) {
        self.reading.stage =
            Stage::Examining { request: self.request(request), needed: self.furthest_position() };
    }

    fn on_reply(&mut self, to: u64, message: &NatsMessage) {
        match (&self.reading.stage, api::answer(message)) {
            (&Stage::Examining { request, needed }, answer) if request == to => {
                self.reading.is_stream_missing = answer == Err(ApiError::NoStream);
                match answer.map(|answer| StreamInfo::of(&answer, &self.settings)) {
                    Ok(Ok(info)) => self.on_stream(&info, needed),
                    Ok(Err(obstacle)) => self.pause(obstacle),
                    Err(ApiError::NoStream) => self.on_no_stream(),
                    Err(error) => self.retry(&error),
                }
            }
            (Stage::Consuming(consumer), answer) if consumer.request == to => match answer {
                Ok(_) => self.on_progress(),
                Err(error) => self.retry(&error),
            },
            // All later requests are publications.
            (Stage::Consuming(consumer), answer) if consumer.request < to => match answer {
                Ok(answer) => {
                    self.reading.last_known = self.reading.last_known.max(api::stored_at(&answer));
                    self.obstacle = None;
                }
                Err(error) => {
                    self.proposals.resend_soon(self.clock);
                    self.report(Obstacle::Outage(format!(
                        "cannot write to the stream {}: {error}",
                        self.settings.stream
                    )));
                }
            },
            _ => {}
        }
    }

    fn on_no_stream(&mut self) {
        let allowed = match self.furthest_position() {
            _ if self.reading.may_recreate => Ok(()),
            Index(0) => self.check_log_with_peers(),
            _ => Err(self.loss("was deleted")),
        };
        match allowed {
            Ok(()) => self.examine(&api::create_stream(&self.settings, self.state.position)),
            Err(obstacle) => self.pause(obstacle),
        }
    }

    fn on_stream(&mut self, info: &StreamInfo, needed: Index) {
        let (position, end) = (self.state.position, info.last);
        (self.reading.last_known, self.reading.message_bytes_max) = (end, info.message_bytes_max);
        if end < needed {
            return self.pause(self.loss(&format!("ends with message {end}, but {needed} were applied")));
        }
        if info.first.0 > position.0 + 1 {
            return self.on_gap(info.first);
        }
        self.counters.consumers += 1;
        let (inbox, subscription) = self.connection.subscribe_to_new_inbox();
        let request = self.request(&api::create_consumer(&self.settings, &inbox, position.max(info.first)));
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

    /// The stream lacks the messages between the last applied one and `next`.
    fn on_gap(&mut self, next: Index) {
        let (from, upto) = (self.state.position.0 + 1, Index(next.0 - 1));
        self.stop_consumer();
        if !self.fetch(upto) {
            self.pause(
                self.loss(&format!(
                    "was purged of the messages {from} to {upto}, which no running member has"
                )),
            );
        }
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
                self.on_stored_message(sequence, message);
            }
            Some(Delivery::Idle { count, flow_control }) if count == consumer.delivered => {
                consumer.flow_control = flow_control;
                // A consumer on a server that has fallen behind is idle, too.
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
            return self.fail(format!(
                "a later version of ovid has written message {sequence} of the stream: update this one"
            ));
        }
        // The messages of other programs keep only their places.
        let is_own = payload.len() <= MESSAGE_BYTES_MAX && state::decode::<Publication>(payload).is_ok();
        let payload: &[u8] = if is_own { payload } else { &[] };
        match sequence.cmp(&self.state.position) {
            Ordering::Equal if crc32fast::hash(payload) != self.state.checksum => {
                return self.pause(self.loss(&format!(
                    "was replaced, since its message {sequence} is not the one that was applied"
                )));
            }
            Ordering::Less | Ordering::Equal => {}
            Ordering::Greater if sequence.0 > self.state.position.0 + 1 => return self.on_gap(sequence),
            Ordering::Greater => {
                self.counters.foreign += u64::from(!is_own);
                self.obstacle = None;
                self.append(payload);
            }
        }
        self.on_progress();
    }

    fn on_progress(&mut self) {
        let Stage::Consuming(consumer) = &mut self.reading.stage else { return };
        self.reading.until = self.clock + SILENCE_MAX;
        if !consumer.is_current && !consumer.must_compare && self.state.position >= consumer.end {
            (consumer.is_current, self.reading.failures, self.obstacle) = (true, 0, None);
        }
    }

    /// Lets the server deliver more, if it waits for that and the disk keeps up.
    pub(super) fn allow_deliveries(&mut self) {
        if let Stage::Consuming(consumer) = &mut self.reading.stage
            && let Some(subject) = consumer.flow_control.take_if(|_| !self.disk.is_busy())
        {
            self.connection.publish(&subject, &[]);
        }
    }
}

const PAUSE: Duration = Duration::from_millis(200);
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = api::IDLE_HEARTBEAT.saturating_mul(4);
const FAILURES_AT_ONE_SERVER: u32 = 5;
