//! Follows a session of the Debug Adapter Protocol with debugpy.

use std::path::Path;

use serde_json::{Value, json};

use super::{Pace, Wire};

#[derive(Clone, Default)]
pub(super) struct Dap {
    /// Whether the debugger has set its first breakpoints.
    is_configured: bool,
    /// Whether the debugger shows the program as stopped. After a pause, all its threads may be in calls.
    is_shown_stopped: bool,
}

impl Dap {
    /// `folders` are the user's sources, and the path at which the program sees its copy of them.
    pub(super) fn advance(
        &mut self,
        wire: &mut Wire,
        is_awaited: bool,
        is_any_stopped: bool,
        folders: Option<(&Path, &Path)>,
    ) -> Pace {
        while let Some(body) = take_message(&mut wire.from_agent) {
            // Python's JSON can have lone surrogates, so a message is passed on even if it is not understood.
            let message: Value = serde_json::from_slice(&body).unwrap_or_default();
            match message["event"].as_str().or(message["command"].as_str()) {
                _ if !wire.has_debugger => continue,
                Some("stopped") => self.is_shown_stopped = true,
                Some("continued") => self.is_shown_stopped = false,
                Some("configurationDone") => self.is_configured = true,
                Some("disconnect") => wire.is_closing = true,
                _ => {}
            }
            put_message(&mut wire.to_person, &body);
        }
        while let Some(body) = take_message(&mut wire.from_person) {
            match serde_json::from_slice(&body) {
                Ok(request @ Value::Object(_)) => self.forward(wire, request, folders),
                _ => wire.is_closing = true,
            }
        }
        if wire.is_closing && wire.has_debugger {
            let request = json!({"seq": 0, "type": "request", "command": "disconnect", "arguments": {}});
            put_message(&mut wire.to_agent, request.to_string().as_bytes());
            *self = Self::default();
        }
        let is_starting = (is_awaited || wire.has_debugger) && !self.is_configured;
        if is_starting || is_any_stopped || self.is_shown_stopped { Pace::Held } else { Pace::Free }
    }

    fn forward(&mut self, wire: &mut Wire, mut request: Value, folders: Option<(&Path, &Path)>) {
        wire.has_debugger = true;
        match (request["command"].as_str(), folders) {
            (Some("attach"), Some((local, remote))) if request["arguments"].is_object() => {
                let mappings = &mut request["arguments"]["pathMappings"];
                let mut all = mappings.as_array().cloned().unwrap_or_default();
                // VS Code adds a mapping of its workspace to itself, and the first match counts.
                all.retain(|it| it["localRoot"] != it["remoteRoot"]);
                all.push(
                    json!({"localRoot": local.to_string_lossy(), "remoteRoot": remote.to_string_lossy()}),
                );
                *mappings = all.into();
            }
            (Some("continue" | "next" | "stepIn" | "stepOut"), _) => self.is_shown_stopped = false,
            _ => {}
        }
        put_message(&mut wire.to_agent, request.to_string().as_bytes());
    }
}

/// Returns a body, which is empty if the bytes are something else, such as a web page's HTTP request.
fn take_message(bytes: &mut Vec<u8>) -> Option<Vec<u8>> {
    let end = bytes.windows(4).take(HEADER_BYTES_MAX).position(|it| it == b"\r\n\r\n");
    if end.is_none() && bytes.len() < HEADER_BYTES_MAX && HEADER.bytes().zip(&*bytes).all(|(a, &b)| a == b) {
        return None;
    }
    let length = |end| str::from_utf8(&bytes[..end]).ok()?.strip_prefix(HEADER)?.trim().parse::<u32>().ok();
    let Some((end, length)) = end.zip(end.and_then(length)) else {
        bytes.clear();
        return Some(Vec::new());
    };
    let total = (end + 4).saturating_add(length as usize);
    (bytes.len() >= total).then(|| bytes.drain(..total).skip(end + 4).collect())
}

fn put_message(bytes: &mut Vec<u8>, body: &[u8]) {
    bytes.extend(format!("{HEADER} {}\r\n\r\n", body.len()).as_bytes());
    bytes.extend(body);
}

const HEADER: &str = "Content-Length:";
const HEADER_BYTES_MAX: usize = 100;
