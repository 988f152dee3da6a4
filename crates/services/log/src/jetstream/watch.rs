//! Polls the stream's configuration, because an operator can change it at any time. Also raises the size
//! limit of an existing stream to the setting `max_bytes`. The limit is never lowered: an operator may have
//! raised it on purpose, and lowering it could drop messages.

use std::time::Duration;

use ovid_agent::time::Time;
use serde_json::Value;

use super::nats::api::{self, ApiError, StreamInfo};
use super::{JetStream, Problem};
use crate::replicated::LogOutput;

#[derive(Debug, Default)]
pub(super) struct Watch {
    poll_at: Time,
    /// The ID of the latest request that reads or updates the stream's configuration. In both cases, the
    /// response contains the stream info.
    request: Option<u64>,
    is_update: bool,
    has_warned: bool,
}

impl Watch {
    pub(super) fn poll_now(&mut self) {
        (self.poll_at, self.request) = (Time::ZERO, None);
    }

    pub(super) fn awaits(&self, request: u64) -> bool {
        self.request == Some(request)
    }
}

impl JetStream {
    pub(super) fn settle_watch(&mut self) {
        if self.is_current() && self.watch.poll_at <= self.clock {
            self.watch.poll_at = self.clock + POLL_INTERVAL;
            self.send_watch_request(&api::stream_info(&self.settings), false);
        }
    }

    /// Checks that the stream is suitable for a log, and notes its size.
    pub(super) fn check_stream(&mut self, response: &Value) -> Result<StreamInfo, Problem> {
        let info = StreamInfo::of(response, &self.settings)?;
        self.monitors.check_replicas(&info.servers)?;
        self.trimming.on_info(&info);
        Ok(info)
    }

    pub(super) fn on_watch_reply(&mut self, response: Result<Value, ApiError>) {
        match response.map(|response| self.check_stream(&response)) {
            Ok(Ok(info)) if !self.watch.is_update => self.check_limits(&info),
            Ok(Err(problem @ Problem::Permanent(_))) => self.pause(problem),
            Err(error) if self.watch.is_update => self.on_update_refused(&error.to_string()),
            // The consumer notices all other problems by itself.
            _ => {}
        }
    }

    pub(super) fn on_update_refused(&mut self, why: &str) {
        self.out.push(LogOutput::Warning(format!(
            "cannot apply \"max_bytes\" to the stream {} ({why}): change the stream with the NATS tools, or \
             remove the setting",
            self.settings.stream
        )));
    }

    fn check_limits(&mut self, info: &StreamInfo) {
        let stream = &self.settings.stream;
        let warning = match (self.settings.max_bytes, info.max_bytes()) {
            (Some(wanted), Some(found)) if found < wanted => {
                return self.send_watch_request(&api::limit_stream(&self.settings, info, wanted), true);
            }
            (Some(wanted), found) if found != Some(wanted) => format!(
                "the stream {stream} may grow beyond \"max_bytes\", and lowering its limit could drop \
                 messages: run `nats stream edit {stream} --max-bytes {wanted}`, or change the setting"
            ),
            (None, Some(bytes)) if info.discards_old() => format!(
                "the stream {stream} drops its oldest messages above {bytes} bytes, so the log cannot be \
                 recovered if all members lose their disks: give it `discard: new`, or accept this by \
                 setting \"max_bytes\""
            ),
            _ if !info.allows_purge() => {
                format!("the stream {stream} has `deny_purge`, so it is never trimmed and keeps growing")
            }
            _ => return,
        };
        if !std::mem::replace(&mut self.watch.has_warned, true) {
            self.out.push(LogOutput::Warning(warning));
        }
    }

    fn send_watch_request(&mut self, request: &api::Request, is_update: bool) {
        self.watch.request = Some(self.connection.request(&request.subject, request.body.as_bytes()));
        self.watch.is_update = is_update;
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(10);
