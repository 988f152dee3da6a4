//! Streams a user's data as a download.
//!
//! The HTTP server does not report how fast a client reads, and aborts a response that piles up. The parts
//! are therefore sent at a fixed rate. Each part is a job of its own, so the session's other requests go on.

use std::time::Duration;

use ovid_agent::{Conn, Exchange, HttpResponse, NetworkRequest};

use super::WebFrontEnd;
use super::jobs::{Answer, Job};
use crate::{ExportPart, Moment, Request, Service};

const BYTES_PER_MS: u64 = 1000;

/// The job that prepares a part.
pub(super) fn job(exchange: Exchange, from_start: bool) -> Job {
    Job::new(exchange, [Request::Export { from_start }], Answer::Export)
}

impl WebFrontEnd {
    /// Sends the part that a job has prepared, and schedules the next. `result` is the job's error, if it has
    /// failed.
    pub(super) fn send_export(
        &mut self,
        at: Moment,
        (conn, exchange): (Conn, Exchange),
        result: HttpResponse,
        service: &mut dyn Service,
    ) {
        let is_first = !self.downloads.contains(&exchange);
        let part = service.take_export(conn).filter(|_| result.status < 300);
        if !self.open.contains_key(&exchange) {
            return;
        }
        let Some(ExportPart { bytes, is_last }) = part else { return self.fail(exchange, result) };
        if is_last {
            self.closed(exchange);
        } else {
            self.downloads.insert(exchange);
            let pause = Duration::from_millis(1 + bytes.len() as u64 / BYTES_PER_MS);
            self.exports_due.insert((at.now + pause, exchange));
        }
        self.output.push(if is_first {
            let response = HttpResponse { open: !is_last, ..HttpResponse::new("application/jsonl", bytes) }
                .with_header("content-disposition", "attachment; filename=\"chat.jsonl\"")
                .with_header("cache-control", "no-store");
            NetworkRequest::Respond { to: exchange, response }
        } else {
            NetworkRequest::HttpBody { to: exchange, bytes, last: is_last }
        });
    }

    /// Starts the jobs for the parts that are due.
    pub(super) fn continue_exports(&mut self, at: Moment, service: &mut dyn Service) {
        while let Some(&(_, exchange)) = self.exports_due.first().filter(|(due_at, _)| *due_at <= at.now) {
            self.exports_due.pop_first();
            let Some(session) = self.open.get(&exchange).and_then(|conn| self.sessions.get_mut(conn)) else {
                continue;
            };
            let conn = session.conn;
            session.used_at = at.now;
            session.jobs.push_back(job(exchange, false));
            self.advance(at, conn, service);
        }
    }

    /// Answers a request with an error. A download that has begun gets the error as its last line.
    pub(super) fn fail(&mut self, to: Exchange, error: HttpResponse) {
        let has_begun = self.downloads.contains(&to);
        self.closed(to);
        self.output.push(if has_begun {
            NetworkRequest::HttpBody { to, bytes: error.body, last: true }
        } else {
            NetworkRequest::Respond { to, response: error }
        });
    }
}
