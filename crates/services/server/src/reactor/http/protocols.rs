//! The versions of HTTP that a port serves: HTTP/1.1 and HTTP/2, told apart by a connection's first bytes.

use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto::Builder;

use super::client::{BUFFER_BYTES, HEADER_TIMEOUT};

/// The protocols to offer in a TLS handshake, the preferred one first.
pub(in crate::reactor) const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

pub(super) fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(HEADER_TIMEOUT)
        .keep_alive_timeout(HEADER_TIMEOUT)
        .max_send_buf_size(BUFFER_BYTES);
    builder
}
