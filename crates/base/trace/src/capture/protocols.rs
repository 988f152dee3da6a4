//! Decodes the connections of well-known protocols. A decoder sees both directions, because a reply often
//! cannot be read without its request. What no decoder takes is left to `framing`.
//!
//! **Invariants.** The messages of a direction cover a prefix of its bytes without gaps. Every text passes
//! through `redaction`, even if its message is incomplete.

mod http;
#[cfg(feature = "tester")]
mod http2;
#[cfg(feature = "tester")]
mod postgres;
mod proxy;
mod redis;
mod side;
#[cfg(test)]
#[cfg(feature = "tester")]
mod tests;
mod text;
mod tls;
mod websocket;

use self::side::Side;
use super::framing::{Frame, Stream};

/// The sequence of requests and replies that a message belongs to within its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Channel {
    pub(super) protocol: Protocol,
    /// The stream of HTTP/2, or else 0.
    pub(super) stream: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Http,
    Http2,
    Postgres,
    Redis,
    /// One without visible requests.
    #[default]
    Other,
}

/// The messages in the two directions of a connection. The end that wrote first comes first. Beyond `limit`
/// messages, those of one write become one.
pub(super) fn decode(streams: [&Stream; 2], limit: impl Fn(&Stream) -> usize) -> [Vec<Frame>; 2] {
    let [mut first, mut second] = streams.map(|stream| Side::new(stream, limit(stream)));
    for _ in 0..LAYERS_MAX {
        if !decode_layer(&mut first, &mut second) && !decode_layer(&mut second, &mut first) {
            break;
        }
    }
    [first, second].map(Side::finish)
}

/// Returns whether the next bytes of a client and a server have a known protocol.
fn decode_layer<'a>(client: &mut Side<'a>, server: &mut Side<'a>) -> bool {
    let (protocol, decode): (_, fn(&mut Side<'a>, &mut Side<'a>)) = match client.rest() {
        #[cfg(feature = "tester")]
        data if data.starts_with(http2::PREFACE) => (Protocol::Http2, http2::decode),
        data if proxy::is_header(data) => (Protocol::Other, proxy::decode),
        data if http::is_request(data) => (Protocol::Http, http::decode),
        #[cfg(feature = "tester")]
        data if postgres::is_startup(data) => (Protocol::Postgres, postgres::decode),
        data if tls::is_client_hello(data) => (Protocol::Other, tls::decode),
        data if redis::is_exchange(data, server.rest()) => (Protocol::Redis, redis::decode),
        _ => return false,
    };
    (client.protocol, server.protocol) = (protocol, protocol);
    decode(client, server);
    true
}

/// One protocol can hand over to another: `PROXY` to HTTP, its `CONNECT` to Postgres, and that to TLS.
const LAYERS_MAX: usize = 4;
