//! Converts an agent's response into an HTTP response, and streams its body.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use log::warn;
use ovid_agent::{EVENT_STREAM, log_throttle};
use tokio::time::{Instant, Sleep, sleep};

use super::feed::FeedReader;
use super::request::{AgentResponse, Call};

/// An idle server-sent event stream gets a comment line at this interval, so that proxies keep the connection
/// open.
const COMMENT_EVERY: Duration = Duration::from_secs(15);
const COMMENT: &[u8] = b":\n";

/// Headers that the server sets itself. They are ignored in an agent's response.
const HOST_HEADERS: [HeaderName; 4] = [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE];

/// The number of invalid headers and status codes that agents have produced.
static INVALID: AtomicU64 = AtomicU64::new(0);

/// Builds the HTTP response. Invalid headers are omitted, and an invalid status becomes 500.
pub(super) fn build(answer: AgentResponse, call: Call) -> Response<ResponseBody> {
    let AgentResponse { response, rest } = answer;
    let mut headers = HeaderMap::with_capacity(response.headers.len());
    // Pseudo-headers are for the host.
    for (name, value) in response.headers.iter().filter(|(name, _)| !name.starts_with(':')) {
        match (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), _) if HOST_HEADERS.contains(&name) => {}
            (Ok(name), Ok(value)) => drop(headers.append(name, value)),
            _ => warn_invalid(&format!("header {name:?}")),
        }
    }
    // A 1xx status is not a final response.
    let status = StatusCode::from_u16(response.status).ok().filter(|status| !status.is_informational());
    let status = status.unwrap_or_else(|| {
        warn_invalid(&format!("status {}", response.status));
        StatusCode::INTERNAL_SERVER_ERROR
    });
    let is_event_stream = rest.is_some()
        && headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(EVENT_STREAM.as_bytes()));
    let comments = is_event_stream.then(|| Box::pin(sleep(COMMENT_EVERY)));
    let body =
        ResponseBody { first: response.body, rest, comments, is_at_line_start: true, call: Some(call) };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

fn warn_invalid(what: &str) {
    let mut so_far = INVALID.fetch_add(1, Ordering::Relaxed);
    if log_throttle::should_log(&mut so_far) {
        warn!("http: an agent's response has an invalid {what} so_far={so_far}");
    }
}

/// The body of a response. Dropping it ends the request.
#[derive(Debug, Default)]
pub(super) struct ResponseBody {
    first: Bytes,
    rest: Option<FeedReader>,
    /// The timer for the next keep-alive comment in an event stream.
    comments: Option<Pin<Box<Sleep>>>,
    /// Whether the bytes sent so far end with a complete line. A keep-alive comment inserted anywhere else
    /// would corrupt a line.
    is_at_line_start: bool,
    call: Option<Call>,
}

impl ResponseBody {
    fn frame(&mut self, bytes: Bytes) -> Frame<Bytes> {
        if let Some(comments) = &mut self.comments {
            comments.as_mut().reset(Instant::now() + COMMENT_EVERY);
            self.is_at_line_start = bytes.ends_with(b"\n");
        }
        Frame::data(bytes)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if !self.first.is_empty() {
            let first = std::mem::take(&mut self.first);
            return Poll::Ready(Some(Ok(self.frame(first))));
        }
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        if let Poll::Ready(next) = rest.poll_next(context) {
            return Poll::Ready(match next {
                Some(Ok(bytes)) => Some(Ok(self.frame(bytes))),
                end => {
                    if let Some(call) = &mut self.call {
                        call.finish();
                    }
                    end.map(|end| end.map(Frame::data))
                }
            });
        }
        let is_at_line_start = self.is_at_line_start;
        loop {
            let Some(comments) = &mut self.comments else { return Poll::Pending };
            ready!(comments.as_mut().poll(context));
            comments.as_mut().reset(Instant::now() + COMMENT_EVERY);
            if is_at_line_start {
                return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(COMMENT)))));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_empty() && self.rest.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest {
            Some(_) => SizeHint::default(),
            None => SizeHint::with_exact(self.first.len() as u64),
        }
    }
}
