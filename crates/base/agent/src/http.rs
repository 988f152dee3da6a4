//! HTTP for agents: each request is one event, and the agent sends one response.
//!
//! The host (the server or simulator that runs the agent) parses requests, enforces limits and checks
//! authorization ([`HttpSettings::admit`]). An agent receives only complete, authorized requests, and does
//! not manage connections.
//!
//! ```
//! # mod ovid { pub use ovid_agent::{self as agent, time}; }
//! use ovid::agent::{HttpRequest, HttpResponse};
//!
//! fn answer(request: &HttpRequest) -> HttpResponse {
//!     match (&*request.method, &*request.segments()) {
//!         ("GET", ["notes"]) => HttpResponse::text("all notes"),
//!         ("GET", ["notes", name]) => HttpResponse::text(format!("the note {name}")),
//!         _ => HttpResponse::error(404, "there is no such page"),
//!     }
//! }
//!
//! let request = HttpRequest::new("GET", "/notes/milk");
//! assert_eq!(answer(&request).body, "the note milk");
//! ```

mod access;
mod fetch;
mod log;
#[cfg(feature = "service")]
mod openapi;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::access::HttpAccess;
#[cfg(feature = "service")]
pub use self::access::is_same_secret;
pub use self::fetch::{Fetch, ServerCertificate};
pub use self::log::DueRequest;
use super::Refusal;

/// The ID of an HTTP request, which the agent uses to respond. The host assigns it.
///
/// IDs are unique across servers and restarts. So an agent can store the ID in a log record and respond when
/// the record is committed. The host drops responses to unknown requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Exchange(pub u64);

/// The access control and limits of an HTTP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    /// Whether connections are encrypted (TLS). The host has the certificate and the key.
    pub tls: bool,
    /// Who may send requests.
    pub access: HttpAccess,
    /// The maximum size of a request body, in bytes. A larger body is rejected with status 413.
    pub body_bytes_max: usize,
    /// The maximum number of open connections. Additional connections wait. Once a port has been full for
    /// 5 s, they get status 503, except for a `GET` without a query, such as a request for the status.
    pub connections_max: usize,
    /// How long the agent may take to respond before the client gets status 504.
    pub time_max: Duration,
}

impl Default for HttpSettings {
    /// No TLS, and only the server's owner gets in. The limits are 1 MiB per body, 256 connections and 30 s
    /// per response.
    fn default() -> Self {
        Self {
            tls: false,
            access: HttpAccess::default(),
            body_bytes_max: 1 << 20,
            connections_max: 256,
            time_max: Duration::from_secs(30),
        }
    }
}

/// A complete HTTP request.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpRequest {
    /// The method, such as `GET`. A `HEAD` request arrives as `GET`, and the host omits the response body.
    pub method: String,
    /// The path, which begins with a slash. Percent-encoded characters are decoded, except for slashes, which
    /// stay `%2F`.
    pub path: String,
    /// The raw query string without the question mark, or empty if there is none. [`HttpRequest::param`]
    /// decodes it.
    pub query: String,
    /// The headers in order, with their names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
    /// The name of the authenticated user, if the port is configured with user accounts
    /// ([`HttpAccess::users`]).
    pub user: Option<String>,
    /// The client's address, if the host knows it. It may be a proxy's address.
    pub peer: Option<SocketAddr>,
}

impl HttpRequest {
    /// Creates a request without headers or body. `target` is a percent-encoded path with an optional query.
    pub fn new(method: &str, target: &str) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parts = path.split('/').map(|part| {
            let decoded = percent_decode_str(part).decode_utf8_lossy();
            if decoded.contains('/') { decoded.replace('/', "%2F").into() } else { decoded }
        });
        Self {
            method: method.to_owned(),
            path: parts.collect::<Vec<_>>().join("/"),
            query: query.to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
            user: None,
            peer: None,
        }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Sets the body to `value` as JSON.
    #[must_use]
    pub fn with_json(self, value: &impl Serialize) -> Self {
        self.with_header(CONTENT_TYPE, JSON).with_body(json_of(value))
    }

    /// Returns the value of the first header called `name`, which must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        value_of(&self.headers, name)
    }

    /// Returns the path's segments: `["notes", "a b"]` for `/notes/a%20b`, and `[""]` for `/`.
    pub fn segments(&self) -> Vec<&str> {
        self.path.strip_prefix('/').unwrap_or(&self.path).split('/').collect()
    }

    /// Returns the decoded value of a query parameter. A parameter without a value yields an empty string.
    pub fn param(&self, name: &str) -> Option<String> {
        let mut pairs = form_urlencoded::parse(self.query.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    /// Parses the body as JSON. On failure, returns a ready-made response with status 400 and the reason.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, HttpResponse> {
        serde_json::from_slice(&self.body)
            .map_err(|error| HttpResponse::error(400, format!("the request body is invalid: {error}")))
    }
}

impl fmt::Debug for HttpRequest {
    /// Omits the headers, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, path, query, body, user, .. } = self;
        let mut shown = f.debug_struct("HttpRequest");
        shown.field("method", method).field("path", path).field("query", query);
        shown.field("body", body).field("user", user).finish_non_exhaustive()
    }
}

/// The response to an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers, in order. The host adds connection-level headers such as the content length.
    pub headers: Vec<(String, String)>,
    /// The body, or its first part if `open` is set.
    pub body: Bytes,
    /// Whether more of the body follows ([`super::NetworkRequest::HttpBody`]).
    pub open: bool,
}

impl HttpResponse {
    /// Creates a response with status 200 and a body of the given content type.
    pub fn new(content_type: &str, body: impl Into<Bytes>) -> Self {
        let headers = vec![(CONTENT_TYPE.to_owned(), content_type.to_owned())];
        Self { status: 200, headers, body: body.into(), open: false }
    }

    /// Creates a plain text response with status 200.
    pub fn text(body: impl Into<Bytes>) -> Self {
        Self::new("text/plain; charset=utf-8", body)
    }

    /// Creates a JSON response with status 200.
    pub fn json(value: &impl Serialize) -> Self {
        Self::new(JSON, json_of(value))
    }

    /// Creates a JSON response with status 200, or a 404 response if `value` is `None`.
    pub fn found(value: Option<impl Serialize>) -> Self {
        value.map_or_else(
            || Self::error(404, "there is no resource with this name"),
            |value| Self::json(&value),
        )
    }

    /// Creates a response without a body.
    pub fn empty(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Bytes::new(), open: false }
    }

    /// Creates an error response whose JSON body is `{"error": "..."}`.
    pub fn error(status: u16, why: impl Into<String>) -> Self {
        Self::json(&serde_json::json!({ "error": why.into() })).with_status(status)
    }

    /// Starts a stream of Server-Sent Events. Encode each event with [`HttpResponse::event`].
    pub fn events() -> Self {
        let response = Self::new(EVENT_STREAM, Bytes::new()).with_header("cache-control", "no-store");
        Self { open: true, ..response }
    }

    /// Encodes one event for a stream started by [`HttpResponse::events`]. Send it with
    /// [`super::NetworkRequest::HttpBody`]. `name` is the event type, and an empty name means `message`. The
    /// data may span several lines.
    pub fn event(name: &str, data: &str) -> Bytes {
        let mut event = String::new();
        if !name.is_empty() {
            event.push_str("event: ");
            event.extend(name.chars().filter(|character| !['\r', '\n'].contains(character)));
            event.push('\n');
        }
        for line in data.lines().chain(data.is_empty().then_some("")) {
            event.push_str("data: ");
            event.push_str(line);
            event.push('\n');
        }
        event.push('\n');
        event.into()
    }

    /// Returns the value of the first header called `name`, which must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        value_of(&self.headers, name)
    }

    /// Parses the body as JSON, for tests and clients.
    pub fn read<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(&self.body)
    }

    /// Whether the service has failed to serve the request: the status is 429, or 500 and above except for
    /// 501. A server that keeps sending such responses reports a problem.
    pub fn is_refusal(&self) -> bool {
        matches!(self.status, 429 | 500 | 502..) && self.header(NOT_A_REFUSAL).is_none()
    }

    /// Marks a response whose status does not mean that the service is in trouble, such as status 429 for one
    /// client's own rate limit. The mark is not sent to the client.
    #[must_use]
    pub fn not_a_refusal(self) -> Self {
        if self.is_refusal() { self.with_header(NOT_A_REFUSAL, "") } else { self }
    }

    /// Sets the status code.
    #[must_use]
    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }
}

impl From<Result<Self, Self>> for HttpResponse {
    /// Unwraps either variant, so that request handlers can return errors early with `?`.
    fn from(answer: Result<Self, Self>) -> Self {
        answer.unwrap_or_else(|error| error)
    }
}

impl From<&Refusal> for HttpResponse {
    /// Creates the error response for a request whose log record was not committed.
    fn from(why: &Refusal) -> Self {
        match why {
            Refusal::Busy => Self::error(503, why.to_string()).with_header("retry-after", "1"),
            Refusal::NoLog => Self::error(500, why.to_string()),
            Refusal::TooLong { .. } => Self::error(413, why.to_string()),
            Refusal::Failed(_) => {
                Self::error(500, format!("it is unknown whether this request was carried out: {why}"))
            }
        }
    }
}

fn value_of<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

fn json_of(value: &impl Serialize) -> Vec<u8> {
    // Serialization fails only for a map with non-string keys, which is a programming error.
    serde_json::to_vec(value).expect("a value that can be written as JSON")
}

const CONTENT_TYPE: &str = "content-type";
/// A pseudo-header, because a new field would break programs that build a response.
const NOT_A_REFUSAL: &str = ":not-a-refusal";
const JSON: &str = "application/json";
/// The content type of Server-Sent Events.
pub const EVENT_STREAM: &str = "text/event-stream";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_queries_are_decoded() {
        let request = HttpRequest::new("GET", "/notes/a%20b%2Fc/%C3%A9?q=x+%26+y&flag&q=2");
        assert_eq!(request.segments(), ["notes", "a b%2Fc", "é"]);
        assert_eq!(request.param("q").as_deref(), Some("x & y"));
        assert_eq!(request.param("flag").as_deref(), Some(""));
        assert_eq!(request.param("r"), None);
        assert_eq!(HttpRequest::new("GET", "/").segments(), [""]);
    }

    #[test]
    fn an_invalid_json_body_gets_status_400() {
        let request = HttpRequest::new("POST", "/").with_json(&[1, 2]);
        assert_eq!(request.json::<Vec<u8>>(), Ok(vec![1, 2]));
        assert_eq!(request.json::<String>().map_err(|response| response.status), Err(400));
    }

    #[test]
    fn newlines_in_an_event_cannot_terminate_it() {
        assert_eq!(
            HttpResponse::event("say\n\n", "one\n\ntwo"),
            "event: say\ndata: one\ndata: \ndata: two\n\n"
        );
        assert_eq!(HttpResponse::event("", ""), "data: \n\n");
    }
}
