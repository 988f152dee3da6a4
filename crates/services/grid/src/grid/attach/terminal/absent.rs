//! Replaces `terminal.rs` in a build without the feature `full`. That build treats a terminal as a pipe.

use std::io::BufReader;
use std::process::ExitCode;

use ovid_agent::text::{needs_feature, print_note};
use ovid_server::config::AgentId;

use crate::grid::control::Connection;

pub(super) enum Terminal {}

impl Terminal {
    pub(super) fn open() -> Option<Self> {
        print_note(&format!("note: {}", needs_feature("line editing", "full")));
        None
    }

    pub(super) fn run_session(self, _: BufReader<Connection>, _: &AgentId) -> anyhow::Result<ExitCode> {
        match self {}
    }
}
