//! HTTP requests to agents. The test acts as the clients, and the simulated world acts as the agent's HTTP
//! server: it validates requests, limits their concurrency, and sends an error response if the agent does not
//! answer in time.
//!
//! Each request has its own reliable connection. Pausing the agent delays the request. The effect of a crash
//! depends on the failure model. Normally the connection closes and any response data in flight is lost.
//! Under [`FailureModel::Send`], the crashed machine just goes silent: the data still arrives, and the client
//! then times out.

mod client;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Exchange, HttpRequest, HttpResponse, HttpSettings, NetworkEvent, Peer, PortId, QUEUE_BYTES_MAX,
};
use ovid_trace::What;

pub use self::client::{HttpOutcome, HttpReply, RequestId, SentRequest};
use super::{DIAL_TIMEOUT, OUTSIDE, PendingEvent};
use crate::FailureModel;
use crate::world::{Event, World, mark};

/// The requests that a client is still waiting for or an agent is still answering.
#[derive(Debug, Default)]
pub(in crate::world) struct HttpCalls {
    open: SortedMap<RequestId, Call>,
    made: u32,
}

#[derive(Debug)]
struct Call {
    sent: Arc<SentRequest>,
    stage: Stage,
    /// When the request arrives, unless a fault delays it.
    arrives: Time,
    /// When the request times out if it is still waiting, either for the port to drop below its concurrency
    /// limit or for the agent's response.
    late_at: Option<Time>,
    /// Whether the client has given up.
    given_up: bool,
    /// The response parts in flight to the client, in order.
    parts: VecDeque<Part>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The request is in flight.
    Travelling,
    /// The request has arrived, but the agent is paused or its port is at the concurrency limit.
    Waiting,
    /// The agent has the request and has not answered yet.
    Asked,
    /// The agent has started a streaming response that is still open.
    Answering,
    /// The whole response is in flight.
    Answered,
}

#[derive(Debug)]
struct Part {
    arrives: Time,
    outcome: HttpOutcome,
    /// The message id in traces, or `None` for an outcome that the server did not send, such as a refused
    /// connection.
    id: Option<u64>,
}

impl Call {
    fn is_at(&self, agent: Peer, port: u16) -> bool {
        (self.sent.to, self.sent.port) == (agent, port)
    }

    /// Whether the agent still has to start or finish its response.
    fn is_with_agent(&self) -> bool {
        matches!(self.stage, Stage::Asked | Stage::Answering)
    }
}

impl HttpCalls {
    fn get(&mut self, id: RequestId) -> Option<&mut Call> {
        self.open.get_mut(&id)
    }

    /// The request with this exchange id, if `agent` may still answer it.
    fn of(&mut self, agent: Peer, exchange: Exchange) -> Option<(RequestId, &mut Call)> {
        let id = RequestId(u32::try_from(exchange.0).ok()?);
        let call = self.open.get_mut(&id)?;
        (call.sent.to == agent && call.is_with_agent()).then_some((id, call))
    }

    /// The number of requests on this port that the agent is currently handling.
    fn at_port(&self, agent: Peer, port: u16) -> usize {
        let exists = |call: &&Call| call.is_at(agent, port) && call.is_with_agent();
        self.open.values().filter(exists).count()
    }

    /// The first request queued for this port.
    fn next_at_port(&self, agent: Peer, port: u16) -> Option<RequestId> {
        let waits = |call: &Call| call.is_at(agent, port) && call.stage == Stage::Waiting;
        self.open.iter().find(|(_, call)| waits(call)).map(|(&id, _)| id)
    }
}

impl<A: Agent> World<A> {
    pub(in crate::world) fn http_request_due(&mut self, id: RequestId) {
        let Some(call) = self.outside.calls.get(id) else { return };
        if !matches!(call.stage, Stage::Travelling | Stage::Waiting) {
            return;
        }
        let (sent, arrives) = (call.sent.clone(), call.arrives);
        if !self.is_alive(sent.to) {
            return match self.settings.failure_model {
                FailureModel::Rst => self.answer_client(id, HttpOutcome::Refused),
                // The machine is dead too, so the client retries until it times out.
                FailureModel::Send if self.now < arrives + DIAL_TIMEOUT => {
                    let again = (self.now + RETRY_INTERVAL).min(arrives + DIAL_TIMEOUT);
                    self.push(again, Event::HttpRequest { request: id });
                }
                FailureModel::Send => self.answer_client(id, HttpOutcome::NoAnswer),
            };
        }
        let port = self.outside.endpoints.get(&sent.to).and_then(|endpoint| endpoint.http_port(sent.port));
        let Some((port, settings)) = port.map(|(port, settings)| (port.clone(), settings.clone())) else {
            return self.answer_client(id, HttpOutcome::Refused);
        };
        self.set_stage(id, Stage::Waiting);
        if self.hold(sent.to, Event::HttpRequest { request: id }) {
            return;
        }
        let request = match settings.accept(&sent.request, port.at) {
            Ok(request) => request,
            Err(response) => return self.answer_client(id, HttpOutcome::Response(response)),
        };
        if self.outside.calls.at_port(sent.to, sent.port) < settings.connections_max {
            self.start_request_timeout(id, settings.time_max);
            self.deliver_request(id, port.id, &request);
        } else if self.outside.calls.get(id).is_some_and(|call| call.late_at.is_none()) {
            self.start_request_timeout(id, settings.time_max);
        }
    }

    /// Starts the timeout for a request that is waiting for admission or for its agent.
    fn start_request_timeout(&mut self, id: RequestId, time_max: Duration) {
        let late_at = self.now + time_max;
        if let Some(call) = self.outside.calls.get(id) {
            call.late_at = Some(late_at);
            self.push(late_at, Event::HttpLate { request: id });
        }
    }

    fn deliver_request(&mut self, id: RequestId, port: PortId, request: &HttpRequest) {
        let Some(to) = self.outside.calls.get(id).map(|call| call.sent.to) else { return };
        self.set_stage(id, Stage::Asked);
        self.figures.messages += 1;
        self.digest(mark::HTTP_REQUEST, to, u64::from(id.0));
        self.trace_event(to, |world| What::Receive {
            from: world.name_of(OUTSIDE),
            link: id.to_string(),
            kind: HTTP.to_owned(),
            text: client::text_of(request),
            id: None,
        });
        self.deliver_event(to, NetworkEvent::HttpRequest { port, exchange: id.exchange(), request });
    }

    pub(in crate::world) fn http_late(&mut self, id: RequestId) {
        let now = self.now;
        let is_late = |call: &&mut Call| call.late_at.is_some_and(|late_at| late_at <= now);
        let Some(call) = self.outside.calls.get(id).filter(is_late) else { return };
        let (to, stage) = (call.sent.to, call.stage);
        let response = match stage {
            Stage::Waiting => HttpResponse::error(503, "too many requests"),
            Stage::Asked => HttpSettings::too_late(),
            Stage::Travelling | Stage::Answering | Stage::Answered => return,
        };
        if self.hold(to, Event::HttpLate { request: id }) {
            return;
        }
        self.answer_client(id, HttpOutcome::Response(response));
        if stage == Stage::Asked {
            self.queue_event(to, PendingEvent::HttpClosed { exchange: id.exchange() });
        }
    }

    /// Applies [`NetworkRequest::Respond`](ovid_agent::NetworkRequest::Respond).
    pub(super) fn respond(&mut self, agent: Peer, to: Exchange, mut response: HttpResponse) {
        let call = self.outside.calls.of(agent, to).filter(|(_, call)| call.stage == Stage::Asked);
        let (id, is_head) = call.map(|(id, call)| (id, call.sent.request.method == "HEAD")).unzip();
        if is_head == Some(true) {
            response.body = Bytes::new();
            if std::mem::take(&mut response.open) {
                self.queue_event(agent, PendingEvent::HttpClosed { exchange: to });
            }
        }
        self.continue_exchange(agent, to, id, HttpOutcome::Response(response));
    }

    /// Applies [`NetworkRequest::HttpBody`](ovid_agent::NetworkRequest::HttpBody).
    pub(super) fn continue_response(&mut self, agent: Peer, to: Exchange, bytes: Bytes, last: bool) {
        let id = self.outside.calls.of(agent, to).filter(|(_, call)| call.stage == Stage::Answering);
        let id = id.map(|(id, _)| id);
        self.continue_exchange(agent, to, id, HttpOutcome::Body { bytes, last });
    }

    fn continue_exchange(&mut self, agent: Peer, to: Exchange, id: Option<RequestId>, outcome: HttpOutcome) {
        self.digest(mark::HTTP_RESPOND, agent, to.0);
        outcome.add_to(&mut self.digest);
        match id {
            Some(id) => self.answer_client(id, outcome),
            None => self.trace_event(agent, |_| What::Note {
                text: format!("answers request {}, but no client is waiting", to.0),
            }),
        }
    }

    /// Sends the next part of the response to a request's client.
    fn answer_client(&mut self, id: RequestId, outcome: HttpOutcome) {
        let Some(call) = self.outside.calls.get(id) else { return };
        let (agent, is_last) = (call.sent.to, outcome.is_last());
        let is_sent = matches!(outcome, HttpOutcome::Response(_) | HttpOutcome::Body { .. });
        let message = is_sent.then_some(self.next_message);
        if is_sent {
            self.next_message += 1;
            self.trace_event(agent, |world| What::Send {
                to: world.name_of(OUTSIDE),
                link: id.to_string(),
                kind: HTTP.to_owned(),
                text: outcome.to_string(),
                id: message,
            });
        }
        let queued_bytes = self.put_part(id, outcome, message, Duration::ZERO);
        self.set_stage(id, if is_last { Stage::Answered } else { Stage::Answering });
        if queued_bytes > QUEUE_BYTES_MAX && !is_last {
            self.cut_off(id, "the queue is full");
            self.queue_event(agent, PendingEvent::HttpClosed { exchange: id.exchange() });
        }
    }

    /// Puts the next part of the outcome in flight to the client. Returns the total number of bytes in flight
    /// to it.
    fn put_part(
        &mut self,
        id: RequestId,
        outcome: HttpOutcome,
        message: Option<u64>,
        after: Duration,
    ) -> usize {
        let mut arrives = self.now + after + self.settings.delay.draw(&mut self.outside.rng);
        let Some(call) = self.outside.calls.get(id) else { return 0 };
        if let Some(before) = call.parts.back() {
            arrives = arrives.max(before.arrives);
        }
        call.parts.push_back(Part { arrives, outcome, id: message });
        let queued_bytes = call.parts.iter().map(|part| part.outcome.bytes_len()).sum();
        self.push(arrives, Event::HttpPart { request: id });
        queued_bytes
    }

    /// Moves a request to `stage`. If the agent has finished with it, admits the next request queued for the
    /// port.
    fn set_stage(&mut self, id: RequestId, stage: Stage) {
        let Some(call) = self.outside.calls.get(id) else { return };
        let was_with_agent = call.is_with_agent();
        call.stage = stage;
        if was_with_agent && !call.is_with_agent() {
            let sent = call.sent.clone();
            self.admit_next(&sent);
        }
    }

    /// Admits the next request that is queued for the same port as `sent`.
    fn admit_next(&mut self, sent: &SentRequest) {
        if let Some(request) = self.outside.calls.next_at_port(sent.to, sent.port) {
            self.push(self.now, Event::HttpRequest { request });
        }
    }

    pub(in crate::world) fn http_part_due(&mut self, id: RequestId) {
        let now = self.now;
        let Some(call) = self.outside.calls.get(id) else { return };
        // The part that this event was scheduled for may have been dropped and replaced with a later one.
        if call.parts.front().is_none_or(|part| part.arrives > now) {
            return;
        }
        let Some(part) = call.parts.pop_front() else { return };
        let (sent, given_up) = (call.sent.clone(), call.given_up);
        if part.outcome.is_last() {
            self.outside.calls.open.remove(&id);
        }
        if given_up {
            return self.drop_part(sent.to, &part, "the client has given up");
        }
        self.digest(mark::HTTP_REPLY, sent.to, u64::from(id.0));
        self.trace_event(OUTSIDE, |world| match part.id {
            Some(_) => What::Receive {
                from: world.name_of(sent.to),
                link: id.to_string(),
                kind: HTTP.to_owned(),
                text: part.outcome.to_string(),
                id: part.id,
            },
            None => What::Note { text: format!("{id}: {}", part.outcome) },
        });
        self.happened.replies.push(HttpReply { to: sent, outcome: part.outcome });
    }

    /// Called when the agent's host notices that a client has given up and closed its connection.
    pub(in crate::world) fn http_gone(&mut self, id: RequestId) {
        let Some(call) = self.outside.calls.get(id) else { return };
        let sent = call.sent.clone();
        if self.is_alive(sent.to) && self.hold(sent.to, Event::HttpGone { request: id }) {
            return;
        }
        let Some(call) = self.outside.calls.open.remove(&id) else { return };
        for part in &call.parts {
            self.drop_part(sent.to, part, "the client has given up");
        }
        if call.is_with_agent() {
            self.queue_event(sent.to, PendingEvent::HttpClosed { exchange: id.exchange() });
            self.admit_next(&sent);
        }
    }

    /// Terminates the requests to an agent that has crashed.
    pub(super) fn crash_calls(&mut self, agent: Peer) {
        let is_open = |call: &Call| match call.stage {
            Stage::Travelling => false,
            Stage::Answered => call.parts.iter().any(|part| part.id.is_some()),
            Stage::Waiting | Stage::Asked | Stage::Answering => true,
        };
        let theirs = |(_, call): &(&RequestId, &Call)| call.sent.to == agent && is_open(call);
        let ids: Vec<(RequestId, Stage)> =
            self.outside.calls.open.iter().filter(theirs).map(|(&id, call)| (id, call.stage)).collect();
        for (id, stage) in ids {
            match self.settings.failure_model {
                FailureModel::Rst => self.cut_off(id, "the sender crashed"),
                // Data that has left the machine still arrives. After that, the client times out.
                FailureModel::Send if stage != Stage::Answered => {
                    self.set_stage(id, Stage::Answered);
                    self.put_part(id, HttpOutcome::CutOff, None, DIAL_TIMEOUT);
                }
                FailureModel::Send => {}
            }
        }
    }

    /// Breaks a request's connection, losing the response parts in flight.
    fn cut_off(&mut self, id: RequestId, why: &'static str) {
        let Some(call) = self.outside.calls.get(id) else { return };
        let (agent, parts) = (call.sent.to, std::mem::take(&mut call.parts));
        for part in &parts {
            self.drop_part(agent, part, why);
        }
        self.set_stage(id, Stage::Answered);
        self.put_part(id, HttpOutcome::CutOff, None, Duration::ZERO);
    }

    fn drop_part(&mut self, agent: Peer, part: &Part, why: &'static str) {
        if let Some(id) = part.id {
            self.record_drop(agent, OUTSIDE, id, why);
        }
    }
}

/// The message kind shown in traces.
const HTTP: &str = "http";
/// The interval between attempts to connect to an unresponsive machine.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
