//! HTTP/2 (RFC 9113) without TLS, and gRPC on top of it.

mod grpc;
mod hpack;

use ovid_agent::sorted::SortedMap;

use self::hpack::{Decoder, Fields};
use super::http::{header_line, kind_of};
use super::side::{Part, Rank, Side};
use super::text::{escaped, joined};
use crate::capture::message_text::first_chars;
use crate::capture::scanner::Scanner;

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) fn decode<'a>(client: &mut Side<'a>, server: &mut Side<'a>) {
    client.push(PREFACE.len(), routine("preface"));
    let mut calls = SortedMap::new();
    for (side, is_client) in [(client, true), (server, false)] {
        // Each end begins with its settings. A server that does not has refused the protocol.
        if side.rest().get(3) == Some(&SETTINGS) {
            let (decoder, bodies) = (Decoder::new(side.rest().len()), SortedMap::new());
            Reader { is_client, calls: &mut calls, decoder, bodies }.read(side);
        }
    }
}

/// The state of one direction.
struct Reader<'a> {
    is_client: bool,
    /// The path of each stream that is a call of gRPC.
    calls: &'a mut SortedMap<usize, String>,
    decoder: Decoder,
    /// The incomplete message of each call.
    bodies: SortedMap<usize, Vec<u8>>,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: usize,
    /// Without padding and priority.
    payload: Vec<u8>,
}

impl Reader<'_> {
    fn read(&mut self, side: &mut Side<'_>) {
        // The latest stream with contents in the current write, and where that write ends.
        let mut latest = (0, 0);
        while !side.rest().is_empty() {
            let mut scanner = Scanner::new(side.rest(), 0);
            let Some(frame) = Frame::read_continued(&mut scanner) else {
                return side.push(usize::MAX, Part::new(KIND, ""));
            };
            let Some(part) = self.contents(&frame) else {
                let name = FRAME_NAMES.get(usize::from(frame.kind)).unwrap_or(&"unknown frame");
                let is_ack = matches!(frame.kind, SETTINGS | PING) && frame.flags & ACK != 0;
                side.join(scanner.at, routine(&format!("{name}{}", if is_ack { " ack" } else { "" })));
                continue;
            };
            side.add(scanner.at, part, latest.0 == frame.stream || latest.1 <= side.offset());
            latest = (frame.stream, side.write_end(side.offset()));
        }
    }

    /// `None` for a frame that only maintains the connection.
    fn contents(&mut self, frame: &Frame) -> Option<Part> {
        let Frame { stream, ref payload, .. } = *frame;
        let mut headers = Vec::new();
        let part = match frame.kind {
            DATA if payload.is_empty() => {
                Part::new(&self.kind(stream, "reply"), "(end)").with_rank(Rank::Routine)
            }
            DATA if self.calls.contains_key(&stream) => {
                let kind = self.kind(stream, "reply");
                grpc::messages(&kind, self.bodies.entry(stream).or_default(), payload)
            }
            DATA => Part::new(&self.kind(stream, "reply"), escaped(payload)),
            HEADERS | PUSH_PROMISE => match self.decoder.decode(payload) {
                Some(fields) => {
                    headers.extend(fields.regular().map(|(name, value)| header_line(name, value)));
                    self.headers(stream, &fields)
                }
                None => Part::new(KIND, "headers that cannot be decoded"),
            },
            RST_STREAM => Part::new(KIND, format!("RST_STREAM {}", error_name(payload)?)),
            GOAWAY => {
                let (error, remark) = (error_name(payload.get(4..)?)?, escaped(payload.get(8..)?));
                return Some(Part::new(KIND, format!("GOAWAY {error} {remark}")));
            }
            _ => return None,
        };
        let call = self.calls.get(&stream).map_or_default(|path| format!("{path} on "));
        let footer = joined([format!("{call}stream {stream}")].into_iter().chain(headers), "\n");
        Some(part.with_footer(footer).on_stream(stream))
    }

    fn headers(&mut self, stream: usize, fields: &Fields) -> Part {
        let text = |name| fields.value(name).map(escaped);
        let is_grpc = fields.value("content-type").is_some_and(|it| it.starts_with(b"application/grpc"));
        if let Some(status) = text("grpc-status") {
            let text = grpc::status(&status, fields.value("grpc-message"));
            let (noun, rank) = if status == "0" { ("reply", Rank::Content) } else { ("error", Rank::Error) };
            return Part::new(&self.kind(stream, noun), text).with_rank(rank);
        }
        let line = match (text(":path"), text(":status")) {
            (Some(path), _) if is_grpc => {
                self.calls.insert(stream, first_chars(&path, PATH_CHARS_MAX).to_owned());
                None
            }
            (Some(path), _) => Some(format!("{} {path}", text(":method").unwrap_or_default())),
            (None, Some(status)) if !is_grpc => {
                // A proxy can answer a call with a page of its own.
                self.calls.remove(&stream);
                Some(format!("HTTP {status}"))
            }
            (None, _) => None,
        };
        line.map_or_else(|| Part::new(&self.kind(stream, "reply"), ""), |it| Part::new(&kind_of(&it), &it))
    }

    /// For a call, its method. The server's messages add `noun`.
    fn kind(&self, stream: usize, noun: &str) -> String {
        match self.calls.get(&stream).and_then(|path| path.rsplit('/').find(|name| !name.is_empty())) {
            Some(method) if self.is_client => method.to_owned(),
            Some(method) => format!("{method} {noun}"),
            None => "HTTP body".to_owned(),
        }
    }
}

impl Frame {
    /// A frame together with the `CONTINUATION` frames that complete its headers.
    fn read_continued(scanner: &mut Scanner<'_>) -> Option<Self> {
        let mut frame = Self::read(scanner)?;
        while matches!(frame.kind, HEADERS | PUSH_PROMISE) && frame.flags & END_HEADERS == 0 {
            let next = Self::read(scanner).filter(|next| next.kind == CONTINUATION)?;
            frame.flags |= next.flags;
            frame.payload.extend(next.payload);
        }
        Some(frame)
    }

    fn read(scanner: &mut Scanner<'_>) -> Option<Self> {
        let size = scanner.big_endian(3)?;
        let [kind, flags] = scanner.array()?;
        let stream = scanner.big_endian(4)? & 0x7fff_ffff;
        let mut payload = scanner.take(size)?;
        if matches!(kind, DATA | HEADERS | PUSH_PROMISE) && flags & PADDED != 0 {
            payload = payload.get(1..size.checked_sub((*payload.first()?).into())?)?;
        }
        let start = match kind {
            HEADERS if flags & PRIORITY != 0 => 5,
            PUSH_PROMISE => 4,
            _ => 0,
        };
        Some(Self { kind, flags, stream, payload: payload.get(start..)?.to_vec() })
    }
}

fn routine(text: &str) -> Part {
    Part::new(KIND, text).with_rank(Rank::Routine)
}

fn error_name(data: &[u8]) -> Option<String> {
    let code = Scanner::new(data, 0).big_endian(4)?;
    Some(ERROR_NAMES.get(code).map_or_else(|| code.to_string(), ToString::to_string))
}

const KIND: &str = "HTTP/2";
/// Every message of a call repeats its path.
const PATH_CHARS_MAX: usize = 200;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;

const ACK: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

#[rustfmt::skip]
const FRAME_NAMES: [&str; 10] = [
    "DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH_PROMISE", "PING", "GOAWAY",
    "WINDOW_UPDATE", "CONTINUATION",
];
#[rustfmt::skip]
const ERROR_NAMES: [&str; 14] = [
    "NO_ERROR", "PROTOCOL_ERROR", "INTERNAL_ERROR", "FLOW_CONTROL_ERROR", "SETTINGS_TIMEOUT", "STREAM_CLOSED",
    "FRAME_SIZE_ERROR", "REFUSED_STREAM", "CANCEL", "COMPRESSION_ERROR", "CONNECT_ERROR", "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY", "HTTP_1_1_REQUIRED",
];
