//! A request: from the connection to the loop, and back with the agent's answer.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_LENGTH, COOKIE, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use axum::response::Response;
use bytes::BytesMut;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, HttpSettings};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::client::Client;
use super::feed::FeedReader;
use super::response;

/// How long the body of a request may take. A long one gets more time: a second for each part of this length.
const BODY_MAX: Duration = Duration::from_secs(30);
const BODY_BYTES_EACH_SECOND: usize = 1024;

/// An event for the loop.
#[derive(Debug)]
pub(super) enum Event {
    Request(Box<Passed>),
    /// The client of a request does not wait any longer.
    Closed(Arc<Ticket>),
}

/// A request that waits for an agent.
#[derive(Debug)]
pub(super) struct Passed {
    pub(super) request: HttpRequest,
    pub(super) ticket: Arc<Ticket>,
    /// For the response. Without one the client gets an error.
    pub(super) answer: oneshot::Sender<Answer>,
}

/// A response of an agent.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) response: HttpResponse,
    /// The rest of the body, if the response goes on.
    pub(super) rest: Option<FeedReader>,
}

/// A request that counts as open until the last copy of this is dropped.
#[derive(Debug)]
pub(super) struct Ticket {
    exchange: OnceLock<Exchange>,
    _place: OwnedSemaphorePermit,
}

impl Ticket {
    /// The number that the server has given to the request.
    pub(super) fn exchange(&self) -> Option<Exchange> {
        self.exchange.get().copied()
    }

    pub(super) fn set_exchange(&self, exchange: Exchange) {
        let _ = self.exchange.set(exchange);
    }
}

/// A request and its response, until the response is sent or the client has gone.
#[derive(Debug)]
pub(super) struct Call {
    client: Arc<Client>,
    ticket: Option<Arc<Ticket>>,
    /// Whether an agent has the request and has not finished its response.
    is_owed: bool,
}

/// Answers a request.
pub(super) async fn answer(State(client): State<Arc<Client>>, request: Request) -> Response {
    let mut call = Call::begin(client);
    let answer = call.answer(request).await;
    response::build(answer.unwrap_or_else(|response| Answer { response, rest: None }), call)
}

impl Call {
    fn begin(client: Arc<Client>) -> Self {
        client.begun.fetch_add(1, Ordering::Relaxed);
        Self { client, ticket: None, is_owed: false }
    }

    /// Gets the answer of the agent. An error is a response of the host.
    async fn answer(&mut self, request: Request) -> Result<Answer, HttpResponse> {
        let client = Arc::clone(&self.client);
        let settings = &client.port.settings;
        let (head, body) = request.into_parts();
        client.has_unread.store(!body.is_end_stream(), Ordering::Relaxed);
        let mut request = read_head(&head)?;
        request.peer = Some(client.peer);
        request.user = settings.admit(&request, client.at)?;
        let place = timeout(settings.time_max, Arc::clone(&client.port.requests).acquire_owned()).await;
        let Ok(Ok(place)) = place else { return Err(HttpResponse::error(503, "too many requests")) };
        let ticket = Arc::new(Ticket { exchange: OnceLock::new(), _place: place });
        request.body = read_body(&head.headers, body, settings).await?;
        client.has_unread.store(false, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        let passed = Passed { request, ticket: Arc::clone(&ticket), answer: sender };
        self.ticket = Some(ticket);
        self.is_owed = client.port.report(Event::Request(Box::new(passed)));
        match timeout(settings.time_max, answer).await {
            Ok(Ok(answer)) => {
                self.is_owed = answer.rest.is_some();
                Ok(answer)
            }
            Ok(Err(_)) => Err(HttpResponse::error(503, "the service is stopping")),
            Err(_) => {
                self.close();
                Err(HttpSettings::too_late())
            }
        }
    }

    /// The agent has finished its response.
    pub(super) fn finish(&mut self) {
        self.is_owed = false;
    }

    /// The client does not wait for the agent any longer.
    fn close(&mut self) {
        if let Some(ticket) = self.ticket.take().filter(|_| self.is_owed) {
            self.client.port.report(Event::Closed(ticket));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.close();
        self.client.ended.fetch_add(1, Ordering::Relaxed);
    }
}

/// The request without its body.
fn read_head(head: &Parts) -> Result<HttpRequest, HttpResponse> {
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    if !target.starts_with('/') {
        return Err(HttpResponse::error(400, "the target of a request has to be a path"));
    }
    // The host leaves out the body of the response.
    let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
    let mut request = HttpRequest::new(method.as_str(), target);
    // HTTP/2 has the host here.
    if let Some(authority) = head.uri.authority() {
        request = request.with_header(HOST.as_str(), authority.as_str());
    }
    for (name, value) in &head.headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        if *name == HOST && head.uri.authority().is_some() {
            continue;
        }
        // HTTP/2 may send each cookie in a header of its own.
        if *name == COOKIE
            && let Some((_, cookies)) = request.headers.iter_mut().find(|(name, _)| name == COOKIE.as_str())
        {
            cookies.push_str("; ");
            cookies.push_str(&value);
            continue;
        }
        request.headers.push((name.as_str().to_owned(), value.into_owned()));
    }
    Ok(request)
}

/// Reads the body, as far as the settings permit.
async fn read_body(
    headers: &HeaderMap,
    mut body: Body,
    settings: &HttpSettings,
) -> Result<Bytes, HttpResponse> {
    let bytes_max = settings.body_bytes_max;
    let announced = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if announced.is_some_and(|length| length > bytes_max as u64) {
        return Err(settings.body_too_long());
    }
    let begun = Instant::now();
    let mut received = BytesMut::new();
    loop {
        let seconds = (received.len() / BODY_BYTES_EACH_SECOND) as u64;
        let until = begun + BODY_MAX + Duration::from_secs(seconds);
        let frame = timeout_at(until, poll_fn(|context| Pin::new(&mut body).poll_frame(context))).await;
        match frame {
            Err(_) => return Err(HttpResponse::error(408, "the body takes too long")),
            Ok(None) => return Ok(received.freeze()),
            Ok(Some(Err(error))) => {
                return Err(HttpResponse::error(400, format!("the body cannot be read: {error}")));
            }
            Ok(Some(Ok(frame))) => {
                // Trailers are ignored.
                let Ok(part) = frame.into_data() else { continue };
                if part.len() > bytes_max - received.len() {
                    return Err(settings.body_too_long());
                }
                received.extend_from_slice(&part);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::request::Builder;

    use super::*;

    fn head(request: Builder) -> Result<HttpRequest, HttpResponse> {
        read_head(&request.body(()).expect("valid").into_parts().0)
    }

    #[test]
    fn requests_of_both_versions_look_the_same_to_agents() {
        let first = Request::get("/a?b").header("Host", "here:80").header("Cookie", "a=1; b=2");
        // HTTP/2 has the host in the target, and may split cookies.
        let second = Request::get("http://here:80/a?b").header("cookie", "a=1").header("cookie", "b=2");
        let expected =
            HttpRequest::new("GET", "/a?b").with_header("host", "here:80").with_header("cookie", "a=1; b=2");
        assert_eq!(head(first), Ok(expected.clone()));
        assert_eq!(head(second), Ok(expected));
        assert_eq!(head(Request::head("/")).map(|request| request.method), Ok("GET".to_owned()));
    }

    #[test]
    fn a_target_that_is_no_path_is_refused() {
        for target in ["*", "here:80"] {
            let request = Request::builder().method("CONNECT").uri(target);
            assert_eq!(head(request).map_err(|response| response.status), Err(400), "{target}");
        }
    }
}
