//! Replaces `protocols.rs` in a build without the feature `full`, whose ports serve only HTTP/1.1.

use hyper::server::conn::http1::Builder;
use hyper_util::rt::TokioTimer;

use super::client::{BUFFER_BYTES, HEADER_TIMEOUT};

pub(in crate::reactor) const ALPN: [&[u8]; 1] = [b"http/1.1"];

pub(super) fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(BUFFER_BYTES);
    builder
}
