//! The agents' outgoing HTTP requests. They run on the HTTP thread.
//!
//! **Invariants.** Each request has exactly one result. The number of requests in flight is bounded, and
//! further ones are queued. A request's timeout starts when it is sent.

use std::error::Error;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use bytes::{Bytes, BytesMut};
use crossbeam_channel::{Receiver, Sender, bounded};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use mio::Waker;
use ovid_agent::health::Vitals;
use ovid_agent::{Done, Fetch, HttpResponse, ServerCertificate};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::client_tls;
use crate::reactor::descriptors;
use crate::server::WorkId;

/// The least limit of requests in flight. It grows with the process's descriptors.
const IN_FLIGHT_MIN: usize = 256;
/// The maximum number of unfinished requests, including queued ones.
const OPEN_MAX: usize = 8192;

/// The requests of all agents.
#[derive(Debug)]
pub(in crate::reactor) struct Fetches {
    runtime: Handle,
    waker: Arc<Waker>,
    results: (Sender<Fetched>, Receiver<Fetched>),
    open: usize,
    in_flight_max: usize,
    permits: Arc<Semaphore>,
}

type Fetched = (WorkId, Done);

impl Fetches {
    pub(super) fn new(runtime: Handle, waker: Arc<Waker>) -> Self {
        let in_flight_max = descriptors::for_work().clamp(IN_FLIGHT_MIN, OPEN_MAX);
        // The channel has room for the results of all open requests, so the HTTP thread never blocks.
        let (results, permits) = (bounded(OPEN_MAX), Arc::new(Semaphore::new(in_flight_max)));
        Self { runtime, waker, results, open: 0, in_flight_max, permits }
    }

    pub(in crate::reactor) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("outgoing requests", self.open.min(self.in_flight_max), self.in_flight_max);
    }

    /// Sends or queues a request. Returns a failure immediately if too many are open.
    pub(in crate::reactor) fn send(&mut self, id: WorkId, request: Fetch) -> Option<Done> {
        if self.open >= OPEN_MAX {
            return Some(Done::Failed("too many requests are open".into()));
        }
        self.open += 1;
        let (permits, waker, results) =
            (Arc::clone(&self.permits), Arc::clone(&self.waker), self.results.0.clone());
        self.runtime.spawn(async move {
            let permit = permits.acquire_owned().await;
            let result = fetch(request).await;
            drop(permit);
            let done = result.map_or_else(|error| Done::Failed(format!("{error:#}")), Done::Fetched);
            // The event loop may have stopped in the meantime.
            let _ = results.send((id, done));
            let _ = waker.wake();
        });
        None
    }

    /// Returns the next result without blocking.
    pub(in crate::reactor) fn next_result(&mut self) -> Option<Fetched> {
        let result = self.results.1.try_recv().ok()?;
        self.open -= 1;
        Some(result)
    }
}

async fn fetch(request: Fetch) -> anyhow::Result<HttpResponse> {
    let (time_max, until) = (request.time_max, Instant::now() + request.time_max);
    // For plain HTTP, do not load the system's root certificates: that fails if the system has none.
    let is_plain = request.url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:"));
    let certificate = if is_plain { &ServerCertificate::Any } else { &request.certificate };
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    let tls = HttpsConnectorBuilder::new().with_tls_config(client_tls(certificate)?).https_or_http();
    let tls = match &request.certificate {
        ServerCertificate::OfName(name) => {
            let name =
                name.clone().try_into().with_context(|| format!("{name:?} is not a valid server name"))?;
            tls.with_server_name_resolver(FixedServerNameResolver::new(name))
        }
        ServerCertificate::OfHost | ServerCertificate::Any => tls,
    };
    let connector = if request.http2 {
        tls.enable_http2().wrap_connector(connector)
    } else {
        tls.enable_all_versions().wrap_connector(connector)
    };
    let client = Client::builder(TokioExecutor::new())
        .http2_only(request.http2)
        .pool_max_idle_per_host(0)
        .build(connector);
    let body_bytes_max = request.body_bytes_max;
    let mut message = Request::builder().method(request.method.as_str()).uri(request.url);
    for (name, value) in request.headers {
        message = message.header(name, value);
    }
    // Others may choose the request, as with a health check. The header keeps it from counting as the owner's
    // at a port of ours.
    let message = message.header("via", "1.1 ovid").body(Full::new(request.body))?;
    let response = timeout_at(until, client.request(message)).await;
    let response = response.map_err(|_| anyhow!("no answer within {time_max:?}"))?;
    let response = response.map_err(|error| anyhow!("{}", reason(&error)))?;
    Ok(read(response, body_bytes_max, until).await)
}

/// Reads a response including its trailers. Stops early at `body_bytes_max`, at the deadline or on an error.
/// A truncated body is not a failure: the status is what matters, and servers close connections in many
/// different ways.
async fn read(mut response: Response<Incoming>, body_bytes_max: usize, until: Instant) -> HttpResponse {
    let mut body = BytesMut::new();
    let mut headers = response.headers().clone();
    while body.len() < body_bytes_max
        && let Ok(Some(Ok(frame))) = timeout_at(until, response.frame()).await
    {
        match frame.into_data() {
            Ok(data) => body.extend_from_slice(&data[..data.len().min(body_bytes_max - body.len())]),
            Err(frame) => headers.extend(frame.into_trailers().unwrap_or_default()),
        }
    }
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let headers = headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
    HttpResponse { status: response.status().as_u16(), headers, body: Bytes::from(body), open: false }
}

/// The root cause of an error. The outer errors only say which layer of the client failed.
fn reason(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

#[cfg(test)]
mod tests;
