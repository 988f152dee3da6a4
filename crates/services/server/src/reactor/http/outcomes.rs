//! Notes which requests a port refuses. Every response passes through here, whether an agent or the port
//! itself has produced it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use http::{Method, Uri};
use ovid_agent::HttpResponse;
use ovid_agent::health::Refusals;
use ovid_agent::time::Time;

#[derive(Debug)]
pub(super) struct Outcomes {
    /// The start of the event loop's clock.
    started: Instant,
    refusals: Mutex<Refusals>,
}

const TEXT_BYTES_MAX: usize = 1024;
const ROUTE_CHARS_MAX: usize = 40;

impl Outcomes {
    pub(super) fn new(started: Instant) -> Self {
        Self { started, refusals: Mutex::default() }
    }

    pub(super) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self, method: &Method, uri: &Uri, response: &HttpResponse) {
        let (mut refusals, is_refusal) = (self.refusals(), response.is_refusal());
        if refusals.is_empty() && !is_refusal {
            return;
        }
        let (now, requests) =
            (Time::since_start(self.started.elapsed()), kind_of(method.as_str(), uri.path()));
        if is_refusal {
            refusals.refused(
                now,
                &requests,
                &format!("status {} ({})", response.status, reason_of(response)),
            );
        } else {
            refusals.served(now, &requests);
        }
    }
}

/// The method and the start of the path, so that working routes do not hide a failing one.
pub(super) fn kind_of(method: &str, path: &str) -> String {
    let segments = if path.starts_with("/v1/") || path.starts_with("/api/") { 2 } else { 1 };
    let end = path.match_indices('/').nth(segments).map_or(path.len(), |(at, _)| at);
    format!("{method} {}", &path[..end]).chars().take(ROUTE_CHARS_MAX).collect()
}

fn reason_of(response: &HttpResponse) -> String {
    let body = &response.body[..response.body.len().min(TEXT_BYTES_MAX)];
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    json["error"].as_str().unwrap_or(&String::from_utf8_lossy(body)).trim().to_owned()
}
