//! HTTP/1.1 on the connections of the test's programs, which the engine accepts for us.

use std::collections::VecDeque;

use ovid_agent::sorted::SortedMap;
use ovid_engine::ClientEvent;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::super::request::Process;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, FOREVER, News};

#[derive(Default)]
pub(crate) struct Clients {
    open: SortedMap<u64, Client>,
    /// Those that no task serves yet, with their ports.
    pub(super) waiting: VecDeque<(u64, u16)>,
    pub(super) execs: Vec<Exec>,
}

struct Client {
    host: u32,
    received: Vec<u8>,
    has_finished: bool,
    /// Whether some of its bytes have been dropped. Its input then never counts as complete.
    has_overflowed: bool,
    /// Whether a task waits until it has room for an answer.
    is_behind: bool,
}

/// A command that a client has created in a container.
#[derive(Clone)]
pub(super) struct Exec {
    pub(super) id: String,
    pub(super) place: usize,
    pub(super) process: Process,
    /// Whether the client wants its standard input, output and error.
    pub(super) is_attached: [bool; 3],
    pub(super) has_started: bool,
    pub(super) exit_code: Option<i32>,
}

/// A request.
pub(super) struct Call {
    pub(super) client: u64,
    pub(super) host: u32,
    pub(super) method: String,
    /// The decoded path and query, without the version.
    pub(super) target: String,
    pub(super) segments: Vec<String>,
    query: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
    pub(super) wants_upgrade: bool,
    pub(super) is_last: bool,
}

pub(super) enum Response {
    /// Each line of `headers` has its ending.
    Whole { status: u16, headers: String, body: Vec<u8> },
    /// It has been sent in chunks, but for the last.
    Chunked,
    /// It has been sent, and ends with the connection.
    Hijacked,
}

impl Clients {
    pub(crate) fn are_connected(&self) -> bool {
        !self.open.is_empty()
    }
}

impl Context<'_> {
    /// `None` if the client has left.
    pub(super) async fn read_call(&self, client: u64) -> Result<Option<Call>, String> {
        let Some(head) = self.read_through(client, b"\r\n\r\n").await else { return Ok(None) };
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        request.parse(&head).map_err(|why| format!("it is not plain HTTP/1.1 ({why})"))?;
        let header = |name: &str| {
            let found = request.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
            found.map_or_default(|it| String::from_utf8_lossy(it.value).to_ascii_lowercase())
        };
        if header("expect") == "100-continue" {
            self.cluster().send_to(client, b"HTTP/1.1 100 Continue\r\n\r\n".to_vec());
        }
        let body = if header("transfer-encoding") == "chunked" {
            self.read_chunks(client).await?
        } else {
            let length = header("content-length");
            let length = if length.is_empty() { Some(0) } else { length.parse().ok() };
            self.read_exactly(client, length.filter(|&it| it <= BODY_BYTES_MAX).ok_or(TOO_LONG)?).await
        };
        let target = request.path.unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let mut segments: Vec<_> = path.split('/').filter(|it| !it.is_empty()).map(decoded).collect();
        if segments.first().is_some_and(|it| it.starts_with("v1.")) {
            segments.remove(0);
        }
        let host = self.cluster().clients.open[&client].host;
        Ok(body.map(|body| Call {
            client,
            host,
            method: request.method.unwrap_or_default().to_owned(),
            target: format!("/{}{}", segments.join("/"), decoded(&target[path.len()..])),
            segments,
            query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            body,
            wants_upgrade: !header("upgrade").is_empty(),
            is_last: header("connection") == "close" || request.version == Some(0),
        }))
    }

    /// Without this, answers would pile up for a client that sends requests and does not read.
    pub(super) async fn await_room(&self, client: u64) {
        while self.cluster().engine.call(client, move |engine| engine.has_unsent_answer(client)) {
            self.cluster().clients.open.get_mut(&client).expect("only its task hangs up").is_behind = true;
            self.wait(FOREVER, |cluster| !cluster.clients.open[&client].is_behind).await;
        }
    }

    /// What the client sends next, up to and with `end`.
    pub(super) async fn read_through(&self, client: u64, end: &[u8]) -> Option<Vec<u8>> {
        self.read(client, |bytes| Some(memchr::memmem::find(bytes, end)? + end.len())).await
    }

    async fn read_exactly(&self, client: u64, length: usize) -> Option<Vec<u8>> {
        self.read(client, |bytes| (bytes.len() >= length).then_some(length)).await
    }

    async fn read_chunks(&self, client: u64) -> Result<Option<Vec<u8>>, String> {
        let mut body = Vec::new();
        while let Some(line) = self.read_through(client, b"\r\n").await {
            let Ok(httparse::Status::Complete((_, length))) = httparse::parse_chunk_size(&line) else {
                return Err("one of its chunks has no length".to_owned());
            };
            let length = usize::try_from(length).ok().filter(|&it| it <= BODY_BYTES_MAX - body.len());
            let length = length.ok_or(TOO_LONG)?;
            let Some(chunk) = self.read_exactly(client, length + 2).await else { break };
            if length == 0 {
                return Ok(Some(body));
            }
            body.extend(&chunk[..length]);
        }
        Ok(None)
    }

    /// Waits until `length` finds a whole part at the start of what the client has sent.
    async fn read(&self, client: u64, length: impl Fn(&[u8]) -> Option<usize>) -> Option<Vec<u8>> {
        let length = |cluster: &Cluster<'_>| length(&cluster.clients.open[&client].received);
        self.wait(FOREVER, |cluster| cluster.has_finished(client) || length(cluster).is_some()).await;
        let mut cluster = self.cluster();
        let length = length(&cluster)?;
        Some(cluster.clients.open.get_mut(&client)?.received.drain(..length).collect())
    }
}

impl Cluster<'_> {
    pub(crate) fn handle_client(&mut self, host: u32, number: u64, event: ClientEvent) {
        self.has_changed = true;
        match (event, self.clients.open.get_mut(&number)) {
            (ClientEvent::Connected(port), _) => {
                let client = Client {
                    host,
                    received: Vec::new(),
                    has_finished: false,
                    has_overflowed: false,
                    is_behind: false,
                };
                self.clients.open.insert(number, client);
                self.clients.waiting.push_back((number, port));
            }
            (ClientEvent::Sent(bytes), Some(client))
                if !client.has_overflowed && client.received.len() <= BODY_BYTES_MAX =>
            {
                client.received.extend(bytes);
            }
            (ClientEvent::Sent(_), Some(client)) if !client.has_overflowed => {
                client.has_overflowed = true;
                self.is_abandoned = true;
                self.tell(News::Abandoned(Some(super::super::cannot_carry_out("a request", TOO_MUCH_INPUT))));
            }
            (ClientEvent::Finished, Some(client)) if !client.has_overflowed => client.has_finished = true,
            (ClientEvent::CaughtUp, Some(client)) => client.is_behind = false,
            _ => {}
        }
    }

    pub(super) fn has_finished(&self, client: u64) -> bool {
        self.clients.open[&client].has_finished
    }

    pub(super) fn take_received(&mut self, client: u64) -> Vec<u8> {
        self.clients.open.get_mut(&client).map_or_default(|it| std::mem::take(&mut it.received))
    }

    pub(super) fn respond(&self, client: u64, response: &Response, omits_body: bool) {
        let Response::Whole { status, headers, body } = response else { return self.send_chunk(client, b"") };
        let length =
            if matches!(status, 204 | 304) { String::new() } else { header("Content-Length", body.len()) };
        let body = if omits_body { &[][..] } else { body };
        self.send_to(client, [head(*status, &format!("{headers}{length}")).as_bytes(), body].concat());
    }

    pub(super) fn begin_chunks(&self, client: u64, kind: &str) {
        let headers = header("Content-Type", kind) + &header("Transfer-Encoding", "chunked");
        self.send_to(client, head(200, &headers).into());
    }

    /// An empty one is the last.
    pub(super) fn send_chunk(&self, client: u64, bytes: &[u8]) {
        self.send_to(client, [format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat());
    }

    pub(super) fn send_to(&self, client: u64, bytes: Vec<u8>) {
        self.engine
            .call((client, ovid_engine::hash(&bytes)), move |engine| engine.answer(client, &bytes, false));
    }

    pub(super) fn hang_up(&mut self, client: u64) {
        self.clients.open.remove(&client);
        self.engine.call(client, move |engine| engine.answer(client, &[], true));
    }
}

impl Call {
    /// An empty value counts as none.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, value)| key == name && !value.is_empty()).map(|it| it.1.as_str())
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        let is_false =
            |value: &str| ["0", "no", "false", "none"].iter().any(|it| value.eq_ignore_ascii_case(it));
        self.parameter(name).is_some_and(|value| !is_false(value))
    }
}

impl Response {
    pub(super) fn empty(status: u16) -> Self {
        Self::Whole { status, headers: String::new(), body: Vec::new() }
    }

    pub(super) fn with_body(status: u16, kind: &str, body: Vec<u8>) -> Self {
        Self::Whole { status, headers: header("Content-Type", kind), body }
    }

    pub(super) fn json(status: u16, value: &Value) -> Self {
        Self::with_body(status, "application/json", format!("{value}\n").into())
    }

    pub(super) fn error(status: u16, why: &str) -> Self {
        Self::json(status, &json!({"message": why}))
    }
}

pub(super) fn head(status: u16, headers: &str) -> String {
    let reason = REASONS.iter().find(|it| it.0 == status).map_or("Error", |it| it.1);
    format!("HTTP/1.1 {status} {reason}\r\nApi-Version: {API_VERSION}\r\nOstype: linux\r\n{headers}\r\n")
}

pub(super) fn header(name: &str, value: impl std::fmt::Display) -> String {
    format!("{name}: {value}\r\n")
}

pub(super) const API_VERSION: &str = "1.41";
const HEADERS_MAX: usize = 100;
const BODY_BYTES_MAX: usize = 64 << 20;
const TOO_LONG: &str = "its body must have a length of at most 64 MiB";
const TOO_MUCH_INPUT: &str = "it takes up to 64 MiB of input at a time";
const REASONS: [(u16, &str); 11] = [
    (101, "UPGRADED"),
    (200, "OK"),
    (201, "Created"),
    (204, "No Content"),
    (304, "Not Modified"),
    (400, "Bad Request"),
    (403, "Forbidden"),
    (404, "Not Found"),
    (409, "Conflict"),
    (500, "Internal Server Error"),
    (501, "Not Implemented"),
];
