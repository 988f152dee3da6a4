//! HTTP/1.0 and HTTP/1.1. RFC 9112, section 6.3, says where a body ends.

use httparse::{EMPTY_HEADER, Header, Request, Response, Status};

use super::side::{Part, Side};
use super::text::{escaped, is_one_of, joined};
use super::websocket;
use crate::capture::message_text::{KIND_CHARS_MAX, first_chars};
use crate::redaction::{Source, hide_forms};

pub(super) fn is_request(data: &[u8]) -> bool {
    Head::of_request(data).is_some()
}

pub(super) fn decode(client: &mut Side<'_>, server: &mut Side<'_>) {
    let mut is_answering = true;
    while let Some(request) = Head::of_request(client.rest()) {
        let response = if is_answering { take_response(server, request.method) } else { None };
        is_answering = response.is_some();
        take_request(client, &request, response.as_ref().is_some_and(|response| response.status >= 300));
        if let Some(response) = response.filter(|response| response.hands_over(request.method)) {
            if response.has("upgrade", "websocket") {
                websocket::decode(client);
                websocket::decode(server);
            }
            return;
        }
    }
    // A server also answers a malformed request, or the lack of one.
    take_response(server, "");
}

pub(super) fn header_line(name: &[u8], value: &[u8]) -> String {
    format!("{}: {}", escaped(name), escaped(value))
}

/// The kind of a message with this first line: a request loses its query.
pub(super) fn kind_of(line: &str) -> String {
    let target = line.split_once('?').map_or(line, |(target, _)| target);
    first_chars(&hide_forms(target, Source::Message), KIND_CHARS_MAX).to_owned()
}

fn take_request(client: &mut Side<'_>, head: &Head<'_>, is_refused: bool) {
    let body = head.body().unwrap_or(Body::Sized(0));
    if !head.has("expect", "100-continue") {
        return take_message(client, head, body);
    }
    client.push(head.size, head.part(&[]));
    // A client that has been refused may leave the body out.
    if !(is_refused && is_request(client.rest())) {
        take_body(client, body);
    }
}

/// Takes any interim responses and the final one, and returns that.
fn take_response<'a>(server: &mut Side<'a>, method: &str) -> Option<Head<'a>> {
    loop {
        let head = Head::of_response(server.rest())?;
        let hands_over = head.hands_over(method);
        let is_empty = hands_over || method == "HEAD" || matches!(head.status, ..200 | 204 | 304);
        let body = if is_empty { Body::Sized(0) } else { head.body().unwrap_or(Body::UntilClose) };
        take_message(server, &head, body);
        if hands_over || head.status >= 200 {
            return Some(head);
        }
    }
}

fn take_message(sender: &mut Side<'_>, head: &Head<'_>, body: Body) {
    if let Body::Sized(size) = body {
        sender.push(head.size.saturating_add(size), head.part(available(sender, head.size, size)));
    } else {
        sender.push(head.size, head.part(&[]));
        take_body(sender, body);
    }
}

/// A body without a length may stream for the whole run, so each of its writes is a message.
fn take_body(sender: &mut Side<'_>, body: Body) {
    while !sender.rest().is_empty() {
        let part = |start, size| Part::new("HTTP body", escaped(available(sender, start, size)));
        match body {
            Body::Sized(0) => return,
            Body::Sized(size) => return sender.join(size, part(0, size)),
            Body::UntilClose => {
                let size = sender.rest_of_write().len();
                sender.join(size, part(0, size));
            }
            Body::Chunked => match httparse::parse_chunk_size(sender.rest()) {
                Ok(Status::Complete((start, 0))) => return take_trailers(sender, start),
                Ok(Status::Complete((start, size))) => {
                    let size = usize::try_from(size).unwrap_or(usize::MAX);
                    sender.join(size.saturating_add(start + "\r\n".len()), part(start, size));
                }
                Ok(Status::Partial) | Err(_) => return,
            },
        }
    }
}

fn take_trailers(sender: &mut Side<'_>, start: usize) {
    let mut room = [EMPTY_HEADER; HEADERS_MAX];
    let (size, trailers) = match httparse::parse_headers(&sender.rest()[start..], &mut room) {
        Ok(Status::Complete((size, trailers))) => (start + size, header_lines(trailers)),
        Ok(Status::Partial) | Err(_) => (usize::MAX, String::new()),
    };
    sender.join(size, Part::new("HTTP body", trailers).with_footer("(end)".to_owned()));
}

/// As many of the `size` bytes from `start` on as there are.
fn available<'a>(sender: &Side<'a>, start: usize, size: usize) -> &'a [u8] {
    let rest = sender.rest().get(start..).unwrap_or_default();
    &rest[..size.min(rest.len())]
}

fn header_lines(headers: &[Header<'_>]) -> String {
    joined(headers.iter().map(|header| header_line(header.name.as_bytes(), header.value)), "\n")
}

#[derive(Clone, Copy)]
enum Body {
    Sized(usize),
    Chunked,
    UntilClose,
}

#[derive(Default)]
struct Head<'a> {
    /// `usize::MAX` if the data ends first.
    size: usize,
    /// Empty in a response.
    method: &'a str,
    /// 0 in a request.
    status: u16,
    kind: String,
    line: String,
    headers: Vec<Header<'a>>,
}

impl<'a> Head<'a> {
    fn of_request(data: &'a [u8]) -> Option<Self> {
        let mut room = [EMPTY_HEADER; HEADERS_MAX];
        let mut request = Request::new(&mut room);
        let parsed = request.parse(data);
        request.version?;
        let method = request.method?;
        let line = format!("{method} {}", request.path?);
        Some(Self { method, kind: kind_of(&line), line, ..Self::new(data, parsed, &room) })
    }

    fn of_response(data: &'a [u8]) -> Option<Self> {
        let mut room = [EMPTY_HEADER; HEADERS_MAX];
        let mut response = Response::new(&mut room);
        let parsed = response.parse(data);
        let status = response.code?;
        let kind = format!("HTTP {status}");
        let line = format!("{kind} {}", response.reason.unwrap_or_default());
        Some(Self { status, kind, line, ..Self::new(data, parsed, &room) })
    }

    /// After a valid first line, a head with a malformed header keeps the headers before that one.
    fn new(data: &[u8], parsed: httparse::Result<usize>, room: &[Header<'a>]) -> Self {
        let size = if let Ok(Status::Complete(size)) = parsed {
            size
        } else {
            let blank = data.len() - data.trim_ascii_start().len();
            memchr::memmem::find(&data[blank..], b"\r\n\r\n").map_or(usize::MAX, |start| blank + start + 4)
        };
        let headers = room.iter().copied().take_while(|header| !header.name.is_empty()).collect();
        Self { size, headers, ..Self::default() }
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let headers = self.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        headers.flat_map(|header| header.value.split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
    }

    fn has(&self, name: &str, token: &str) -> bool {
        self.values(name).any(|value| is_one_of(value, &[token]))
    }

    /// The body that the headers announce.
    fn body(&self) -> Option<Body> {
        if self.has("transfer-encoding", "chunked") {
            return Some(Body::Chunked);
        }
        str::from_utf8(self.values("content-length").next()?).ok()?.parse().ok().map(Body::Sized)
    }

    /// Whether another protocol follows this response to a request with `method`.
    fn hands_over(&self, method: &str) -> bool {
        self.status == 101 || method == "CONNECT" && (200..300).contains(&self.status)
    }

    fn part(&self, body: &[u8]) -> Part {
        Part::new(&self.kind, format!("{}\n{}", self.line.trim_end(), escaped(body)))
            .with_footer(header_lines(&self.headers))
    }
}

const HEADERS_MAX: usize = 128;
