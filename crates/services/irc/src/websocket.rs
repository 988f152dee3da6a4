//! IRC over WebSocket, for browsers (RFC 6455 and the IRCv3 WebSocket specification).
//!
//! A browser connects to the same port as other clients and starts with an HTTP upgrade request. After the
//! handshake, each WebSocket message holds one line without its terminator.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ovid_agent::HttpAccess;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::wire::{LINE_BYTES_MAX, Reply, TAGS_BYTES_MAX};

#[derive(Debug, Default)]
pub(super) struct WebSocket {
    /// The request headers so far, or `None` once the handshake is complete.
    headers: Option<Headers>,
    /// Whether the client connected over loopback.
    on_loopback: bool,
    /// Whether the binary subprotocol was negotiated.
    binary: bool,
    /// The bytes of an incomplete frame.
    read: Vec<u8>,
    /// The fragments of the current message.
    message: Vec<u8>,
}

#[derive(Debug, Default)]
struct Headers {
    count: usize,
    key: String,
    version: String,
    host: String,
    origin: Option<String>,
    /// Whether an ovid server has sent the request, such as a health check that another user has registered.
    is_from_ovid: bool,
    protocols: Vec<String>,
}

/// The result of reading frames.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WebSocketEvent {
    Line(Vec<u8>),
    /// The client has closed the connection or violated the WebSocket protocol.
    Closed,
}

impl WebSocket {
    /// Starts the handshake for a client that has sent an HTTP request line.
    pub(super) fn new(on_loopback: bool) -> Self {
        Self { headers: Some(Headers::default()), on_loopback, ..Self::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        self.headers.is_none()
    }

    /// Handles one line of the upgrade request, and writes the response after the last line. Returns `false`
    /// if the request is not a WebSocket handshake or its origin is not allowed. Cross-origin requests are
    /// allowed only if `any_page` is set.
    pub(super) fn header(&mut self, line: &[u8], any_page: bool, out: &mut Vec<u8>) -> bool {
        let Some(headers) = &mut self.headers else { return false };
        if !line.is_empty() {
            headers.count += 1;
            headers.add(&String::from_utf8_lossy(line));
            return headers.count <= HEADERS_MAX;
        }
        if headers.key.is_empty()
            || headers.version != "13"
            || headers.is_from_ovid
            || !(any_page || headers.is_same_origin(self.on_loopback))
        {
            out.extend_from_slice(
                b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            );
            return false;
        }
        let accept = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{}{GUID}", headers.key).as_bytes());
        let protocol = headers.protocols.iter().find(|name| [TEXT, BINARY].contains(&name.as_str()));
        let accept = BASE64_STANDARD.encode(accept);
        let mut answer = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n"
        );
        if let Some(protocol) = protocol {
            answer += "Sec-WebSocket-Protocol: ";
            answer += protocol;
            answer += "\r\n";
        }
        self.binary = protocol.is_some_and(|name| name == BINARY);
        answer.push_str("\r\n");
        out.extend_from_slice(answer.as_bytes());
        self.headers = None;
        true
    }

    /// Decodes bytes received after the handshake. Writes the replies to ping frames to `out`.
    pub(super) fn read(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Vec<WebSocketEvent> {
        self.read.extend_from_slice(bytes);
        let (mut all, mut at) = (Vec::new(), 0);
        loop {
            match frame(&self.read[at..]) {
                Ok(Some((first, payload, length))) => {
                    at += length;
                    match self.take_frame(first, &payload, out) {
                        Some(WebSocketEvent::Closed) => {
                            all.push(WebSocketEvent::Closed);
                            break;
                        }
                        line => all.extend(line),
                    }
                }
                Ok(None) => break,
                Err(()) => {
                    all.push(WebSocketEvent::Closed);
                    break;
                }
            }
        }
        self.read.drain(..at);
        all
    }

    fn take_frame(&mut self, first: u8, payload: &[u8], out: &mut Vec<u8>) -> Option<WebSocketEvent> {
        match first & 0x0F {
            0..=2 => {
                self.message.extend_from_slice(payload);
                if self.message.len() > MESSAGE_BYTES_MAX {
                    return Some(WebSocketEvent::Closed);
                }
                if first & LAST != 0 {
                    let mut line = std::mem::take(&mut self.message);
                    while line.last().is_some_and(|byte| matches!(byte, b'\r' | b'\n')) {
                        line.pop();
                    }
                    return Some(WebSocketEvent::Line(line));
                }
            }
            PING => put_frame(PONG, payload, out),
            PONG => {}
            _ => return Some(WebSocketEvent::Closed),
        }
        None
    }

    /// Appends a line as one message.
    pub(super) fn put_line(&self, reply: &Reply, out: &mut Vec<u8>) {
        let mut line = Vec::new();
        reply.write(&mut line);
        line.truncate(line.len() - 2);
        put_frame(if self.binary { 2 } else { 1 }, &line, out);
    }
}

impl Headers {
    fn add(&mut self, line: &str) {
        let Some((name, value)) = line.split_once(':') else { return };
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "sec-websocket-key" => value.clone_into(&mut self.key),
            "sec-websocket-version" => value.clone_into(&mut self.version),
            "sec-websocket-protocol" => {
                self.protocols.extend(value.split(',').map(|name| name.trim().to_owned()));
            }
            "host" => value.clone_into(&mut self.host),
            "via" => self.is_from_ovid |= value.split(',').any(|hop| hop.trim() == "1.1 ovid"),
            "origin" => self.origin = Some(value.to_owned()),
            _ => {}
        }
    }

    /// Whether the request's `Origin` matches its `Host`. Clients other than browsers send no `Origin` and
    /// are allowed.
    ///
    /// A malicious site could get a match by pointing its own name at this machine (DNS rebinding). On
    /// loopback, the `Host` header must therefore name this machine, as it must for ordinary HTTP requests.
    fn is_same_origin(&self, on_loopback: bool) -> bool {
        let host =
            |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_ascii_lowercase();
        let Some(origin) = &self.origin else { return true };
        let is_same = origin.split_once("://").is_some_and(|(_, address)| host(address) == host(&self.host));
        is_same && (!on_loopback || HttpAccess::default().names_this_machine(&self.host))
    }
}

type Frame = (u8, Vec<u8>, usize);

/// Decodes the first frame into its first byte, payload and total length. Returns `None` if the frame is
/// incomplete. Fails if it is too long or is unmasked, since clients must mask their frames.
fn frame(bytes: &[u8]) -> Result<Option<Frame>, ()> {
    let &[head, second, ..] = bytes else { return Ok(None) };
    if second & 0x80 == 0 {
        return Err(());
    }
    let (length, start) = match second & 0x7F {
        126 => match bytes.get(2..4) {
            Some(&[high, low]) => (usize::from(u16::from_be_bytes([high, low])), 4),
            _ => return Ok(None),
        },
        127 => return Err(()),
        short => (usize::from(short), 2),
    };
    if length > MESSAGE_BYTES_MAX {
        return Err(());
    }
    let Some(rest) = bytes.get(start..start + 4 + length) else { return Ok(None) };
    let (mask, payload) = rest.split_at(4);
    let payload = payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
    Ok(Some((head, payload, start + 4 + length)))
}

fn put_frame(kind: u8, payload: &[u8], out: &mut Vec<u8>) {
    out.push(LAST | kind);
    match u16::try_from(payload.len()) {
        Ok(length) if length < 126 => out.push(length.to_be_bytes()[1]),
        Ok(length) => {
            out.push(126);
            out.extend_from_slice(&length.to_be_bytes());
        }
        Err(_) => {
            out.push(127);
            out.extend_from_slice(&(payload.len() as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(payload);
}

const TEXT: &str = "text.ircv3.net";
const BINARY: &str = "binary.ircv3.net";
/// RFC 6455, section 1.3.
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const LAST: u8 = 0x80;
const PING: u8 = 9;
const PONG: u8 = 10;
const HEADERS_MAX: usize = 100;
/// The maximum size of a WebSocket message. A longer one closes the connection. The limit is twice the line
/// limit, so that a client that sends a slightly overlong line gets an error reply and stays connected.
const MESSAGE_BYTES_MAX: usize = 2 * (LINE_BYTES_MAX + TAGS_BYTES_MAX);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn opened(headers: &[&str]) -> Option<(WebSocket, String)> {
        opened_at("Host: a.b:6667", false, headers)
    }

    fn opened_at(host: &str, on_loopback: bool, headers: &[&str]) -> Option<(WebSocket, String)> {
        let (mut web, mut out) = (WebSocket::new(on_loopback), Vec::new());
        let all = [host, "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="];
        let mut lines = all.iter().chain(headers).chain(&[""]);
        let is_open = lines.all(|line| web.header(line.as_bytes(), false, &mut out));
        is_open.then(|| (web, String::from_utf8(out).expect("text")))
    }

    #[test]
    fn the_handshake_matches_the_example_in_rfc_6455() {
        let (web, answer) =
            opened(&["Sec-WebSocket-Protocol: x, binary.ircv3.net, text.ircv3.net"]).expect("open");
        assert!(answer.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{answer}");
        assert!(
            answer.contains("Sec-WebSocket-Protocol: binary.ircv3.net\r\n") && web.binary && web.is_open()
        );
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        assert!(opened(&["Origin: https://a.b"]).is_some());
        assert!(opened(&["Origin: https://evil.example"]).is_none());
        assert!(opened(&["Origin: null"]).is_none());
    }

    #[test]
    fn a_request_that_an_ovid_server_sends_for_someone_else_is_rejected() {
        assert!(opened(&["Via: 1.1 proxy"]).is_some());
        assert!(opened(&["via: 1.1 ovid", "Via: 1.1 proxy"]).is_none());
    }

    #[test]
    fn dns_rebinding_is_rejected_on_loopback() {
        let opens = |host: &str, origin: &str| {
            opened_at(&format!("Host: {host}"), true, &[&format!("Origin: {origin}")]).is_some()
        };
        assert!(!opens("site.example:6667", "http://site.example"));
        for host in ["localhost:6667", "127.0.0.1:6667", "[::1]:6667"] {
            assert!(opens(host, &format!("http://{host}")), "{host}");
        }
        assert!(
            opened_at("Host: site.example:6667", true, &[]).is_some(),
            "a client without an Origin is allowed"
        );
    }

    proptest! {
        #[test]
        fn lines_are_the_same_however_the_stream_is_read(
            lines in proptest::collection::vec("[a-z]{0,300}", 0..6), reads in proptest::collection::vec(1usize..90, 1..9),
        ) {
            let mut stream = Vec::new();
            for line in &lines {
                let mut frame = Vec::new();
                put_frame(1, line.as_bytes(), &mut frame);
                frame[1] |= 0x80;
                // An all-zero mask leaves the payload unchanged.
                let start = frame.len() - line.len();
                frame.splice(start..start, [0; 4]);
                stream.extend(frame);
            }
            let (mut web, mut heard, mut rest, mut out) = (WebSocket::default(), Vec::new(), &stream[..], Vec::new());
            for length in reads.iter().cycle() {
                let (read, after) = rest.split_at((*length).min(rest.len()));
                heard.extend(web.read(read, &mut out));
                rest = after;
                if rest.is_empty() { break }
            }
            let expected: Vec<WebSocketEvent> = lines.into_iter().map(|line| WebSocketEvent::Line(line.into_bytes())).collect();
            prop_assert_eq!(heard, expected);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            WebSocket::default().read(&bytes, &mut Vec::new());
        }
    }
}
