//! One web session: its queued requests, recent events and open event streams.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Exchange, HttpResponse, Secret};

use super::jobs::Job;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) conn: Conn,
    /// The nickname, once the login has completed.
    pub(super) nick: Option<Arc<str>>,
    /// The service's credential for this login, and its digest.
    pub(super) login: Option<(Secret, [u8; 32])>,
    /// Whether a browser has opened an event stream. Its page keeps a stream open until it is closed.
    pub(super) is_page: bool,
    /// The request of the latest export.
    pub(super) export: Option<Exchange>,
    /// The jobs (one per HTTP request) that are queued behind the current job.
    pub(super) jobs: VecDeque<Job>,
    pub(super) current: Option<Job>,
    /// Whether the service is still executing a request of this session.
    pub(super) waits: bool,
    pub(super) streams: SortedSet<Exchange>,
    /// Recent events, which are replayed to streams that reconnect.
    events: VecDeque<(u64, Bytes)>,
    events_bytes: usize,
    last: u64,
    /// The idempotency keys of recently posted messages, with their responses.
    posted: VecDeque<(String, HttpResponse)>,
    pub(super) used_at: Time,
}

/// The limits of the replay buffer.
pub const EVENTS_MAX: usize = 1000;
const EVENTS_BYTES_MAX: usize = 256 * 1024;
const POSTED_MAX: usize = 100;

impl Session {
    pub(super) fn new(conn: Conn, now: Time) -> Self {
        Self {
            conn,
            nick: None,
            login: None,
            is_page: false,
            export: None,
            jobs: VecDeque::new(),
            current: None,
            waits: false,
            streams: SortedSet::new(),
            events: VecDeque::new(),
            events_bytes: 0,
            last: 0,
            posted: VecDeque::new(),
            used_at: now,
        }
    }

    /// Adds an event to the replay buffer. Returns the event with its id prepended, ready to be sent to the
    /// open streams.
    pub(super) fn push(&mut self, event: Bytes) -> Bytes {
        self.last += 1;
        let bytes = self.with_id(self.last, &event);
        self.events_bytes += event.len();
        self.events.push_back((self.last, event));
        while self.events.len() > EVENTS_MAX || self.events_bytes > EVENTS_BYTES_MAX {
            let Some((_, event)) = self.events.pop_front() else { break };
            self.events_bytes -= event.len();
        }
        bytes
    }

    /// Starts a stream by replaying the events that follow the event id `after`. If those are no longer
    /// buffered, tells the client to reload everything.
    pub(super) fn begin_stream(&self, after: Option<&str>) -> HttpResponse {
        let after = after.and_then(|id| self.number_of(id)).filter(|after| {
            let first = self.events.front().map_or(self.last + 1, |(number, _)| *number);
            (first - 1..=self.last).contains(after)
        });
        let hello = serde_json::json!({ "anew": after.is_none(), "nick": self.nick.as_deref() });
        let mut body = BytesMut::new();
        let from = after.unwrap_or(self.last);
        body.extend_from_slice(&self.with_id(from, &HttpResponse::event("hello", &hello.to_string())));
        for (number, event) in self.events.iter().filter(|(number, _)| *number > from) {
            body.extend_from_slice(&self.with_id(*number, event));
        }
        HttpResponse { body: body.freeze(), ..HttpResponse::events() }
    }

    fn with_id(&self, number: u64, event: &[u8]) -> Bytes {
        let mut bytes = format!("id: {}\n", event_id(self.conn, number)).into_bytes();
        bytes.extend_from_slice(event);
        bytes.into()
    }

    fn number_of(&self, id: &str) -> Option<u64> {
        let (conn, number) = id.split_once('-')?;
        (u64::from_str_radix(conn, 16) == Ok(self.conn.0)).then(|| number.parse().ok())?
    }

    /// The cached response for a message that was already posted with this idempotency key.
    pub(super) fn posted(&self, id: &str) -> Option<HttpResponse> {
        let (_, answer) = self.posted.iter().find(|(known, _)| known == id)?;
        let status = if answer.status == 201 { 200 } else { answer.status };
        Some(answer.clone().with_status(status))
    }

    pub(super) fn note_posted(&mut self, id: String, answer: HttpResponse) {
        if self.posted(&id).is_some() {
            return;
        }
        if self.posted.len() >= POSTED_MAX {
            self.posted.pop_front();
        }
        self.posted.push_back((id, answer));
    }
}

/// Formats the id of a session's event. `number` 0 denotes the start of the session.
pub(super) fn event_id(session: Conn, number: u64) -> String {
    format!("{:x}-{number}", session.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(response: &HttpResponse) -> Vec<String> {
        let text = str::from_utf8(&response.body).expect("text");
        text.lines().filter_map(|line| line.strip_prefix("id: ")).map(str::to_owned).collect()
    }

    #[test]
    fn a_resumed_stream_replays_missed_events_or_requests_a_reload() {
        let mut session = Session::new(Conn(10), Time::ZERO);
        for number in 0..5 {
            session.push(HttpResponse::event("a", &number.to_string()));
        }
        assert_eq!(ids(&session.begin_stream(None)), ["a-5"]);
        let whole = session.begin_stream(Some(&event_id(Conn(10), 0)));
        assert_eq!(ids(&whole), ["a-0", "a-1", "a-2", "a-3", "a-4", "a-5"]);
        let resumed = session.begin_stream(Some("a-3"));
        assert_eq!(ids(&resumed), ["a-3", "a-4", "a-5"]);
        assert!(str::from_utf8(&resumed.body).expect("text").contains("\"anew\":false"));
        for _ in 0..EVENTS_MAX {
            session.push(HttpResponse::event("a", ""));
        }
        for (id, anew) in [("a-4", true), ("a-5", false), ("b-900", true), ("a-9999", true), ("x", true)] {
            let response = session.begin_stream(Some(id));
            let text = str::from_utf8(&response.body).expect("text");
            assert_eq!(text.contains("\"anew\":true"), anew, "{id}");
        }
        session.push(vec![b'x'; EVENTS_BYTES_MAX].into());
        assert_eq!(session.events.len(), 1, "a large event evicts older ones");
    }
}
