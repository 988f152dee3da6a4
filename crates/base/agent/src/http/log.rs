//! HTTP requests that an agent commits to its durable log before it executes them.

use bytes::Bytes;
use memchr::memchr;
use serde::{Deserialize, Serialize};

use super::{Exchange, HttpRequest};
use crate::{Index, Input, NetworkEvent, Outbox};

/// An HTTP request that the agent must execute and answer now ([`Outbox::due_request`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRequest {
    /// The request's ID, for the response.
    pub exchange: Exchange,
    /// The request. It has no headers if it comes from the log.
    pub request: HttpRequest,
    /// The index of the request's record in the log, or 0 for a read-only request.
    pub index: Index,
}

impl<M> Outbox<M> {
    /// Routes an agent's HTTP requests through its log. Call this with every input. If it returns a
    /// request, execute and answer that request.
    ///
    /// A `GET` is read-only and is returned immediately. Any other request is proposed as a record and
    /// returned when that record is committed, so a crash cannot undo an acknowledged request. After a
    /// restart, all committed requests are returned again in the same order, which rebuilds the agent's
    /// state. Their clients have disconnected by then, so the host drops the responses. If the log refuses a
    /// record, the client gets an error.
    ///
    /// The agent must execute logged requests deterministically, using only its state, the request and the
    /// index. If several servers share the log, each executes every write, and a lagging server may serve
    /// stale reads.
    ///
    /// ```
    /// # mod ovid { pub use ovid_agent::{self as agent, time}; }
    /// use ovid::agent::{Agent, HttpResponse, HttpSettings, Input, NoMessage, Outbox, PortId};
    /// use ovid::time::Time;
    ///
    /// /// Counts all requests other than `GET`. The count survives crashes.
    /// struct Visits(u64);
    ///
    /// impl Agent for Visits {
    ///     type Msg = NoMessage;
    ///
    ///     fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
    ///         if let Input::Start = input {
    ///             let address = "127.0.0.1:8080".parse().expect("an address");
    ///             out.serve(PortId(1), address, HttpSettings::default());
    ///         }
    ///         if let Some(due) = out.due_request(&input) {
    ///             self.0 += u64::from(due.request.method != "GET");
    ///             out.respond(due.exchange, HttpResponse::json(&self.0));
    ///         }
    ///     }
    /// }
    /// ```
    pub fn due_request(&mut self, input: &Input<'_, M>) -> Option<DueRequest> {
        match *input {
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                if request.method == "GET" {
                    return Some(DueRequest { exchange, request: request.clone(), index: Index(0) });
                }
                self.propose(request.to_record(exchange));
                None
            }
            Input::Committed { index, record } => {
                let (exchange, request) = HttpRequest::of_record(record)?;
                Some(DueRequest { exchange, request, index })
            }
            Input::NotCommitted { record, why } => {
                let (exchange, _) = HttpRequest::of_record(record)?;
                self.respond(exchange, why);
                None
            }
            _ => None,
        }
    }
}

/// The first line of a record, encoded as JSON. The raw body follows it.
#[derive(Serialize, Deserialize)]
struct Head {
    http: u64,
    method: String,
    path: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    query: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

impl HttpRequest {
    /// Encodes the request and its ID as a log record. Headers are omitted, because they may contain
    /// passwords. [`Outbox::due_request`] uses this encoding.
    pub fn to_record(&self, exchange: Exchange) -> Vec<u8> {
        let Self { method, path, query, user, .. } = self.clone();
        let mut record = super::json_of(&Head { http: exchange.0, method, path, query, user });
        record.push(b'\n');
        record.extend_from_slice(&self.body);
        record
    }

    /// Decodes a record created by [`HttpRequest::to_record`]. Returns `None` for any other record.
    pub fn of_record(record: &[u8]) -> Option<(Exchange, Self)> {
        let (head, body) = record.split_at(memchr(b'\n', record)?);
        let Head { http, method, path, query, user } = serde_json::from_slice(head).ok()?;
        let body = Bytes::copy_from_slice(&body[1..]);
        Some((Exchange(http), Self { method, path, query, headers: Vec::new(), body, user, peer: None }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{HttpResponse, NetworkRequest, Output, PortId, Refusal};

    proptest! {
        #[test]
        fn a_request_round_trips_through_its_record(
            exchange: u64, path: String, query: String, body: Vec<u8>, user: Option<String>,
        ) {
            let request = HttpRequest { path, query, user, ..HttpRequest::new("PUT", "/").with_body(body) };
            let record = request.clone().with_header("authorization", "Basic abc").to_record(Exchange(exchange));
            prop_assert_eq!(HttpRequest::of_record(&record), Some((Exchange(exchange), request)));
        }

        #[test]
        fn any_record_is_read_without_a_panic(record: Vec<u8>) {
            prop_assert_eq!(HttpRequest::of_record(&record), None);
        }
    }

    #[test]
    fn a_write_is_returned_once_committed_and_a_read_is_returned_immediately() {
        let (mut out, exchange) = (Outbox::<()>::default(), Exchange(7));
        let ask = |method: &str, out: &mut Outbox<()>| {
            let request = HttpRequest::new(method, "/x").with_body("text");
            let event = NetworkEvent::HttpRequest { port: PortId(1), exchange, request: &request };
            out.due_request(&Input::Outside(event))
        };
        assert_eq!(ask("GET", &mut out).map(|due| due.index), Some(Index(0)));
        assert!(out.is_empty());
        assert_eq!(ask("POST", &mut out), None);
        let Some(Output::Propose { record }) = out.drain().next() else { panic!("it is proposed") };
        let due = out.due_request(&Input::Committed { index: Index(3), record: &record }).expect("due");
        assert_eq!((due.exchange, &*due.request.body, due.index), (exchange, &b"text"[..], Index(3)));
        assert!(out.is_empty());
        assert_eq!(out.due_request(&Input::NotCommitted { record: &record, why: &Refusal::Busy }), None);
        let response = HttpResponse::from(&Refusal::Busy);
        assert_eq!(response.status, 503);
        let expected = Output::Outside(NetworkRequest::Respond { to: exchange, response });
        assert_eq!(out.drain().collect::<Vec<_>>(), [expected]);
    }
}
