//! Replaces `fetch.rs` in a build without the feature `full`. Every outgoing request fails.

#![expect(clippy::unused_self, clippy::unnecessary_wraps, reason = "called in the same way in all builds")]

use std::sync::Arc;

use mio::Waker;
use ovid_agent::health::Vitals;
use ovid_agent::text::needs_feature;
use ovid_agent::{Done, Fetch};
use tokio::runtime::Handle;

use crate::server::WorkId;

#[derive(Debug)]
pub(in crate::reactor) struct Fetches;

impl Fetches {
    pub(super) fn new(_: Handle, _: Arc<Waker>) -> Self {
        Self
    }

    pub(in crate::reactor) fn send(&mut self, _: WorkId, _: Fetch) -> Option<Done> {
        Some(Done::Failed(needs_feature("outgoing HTTP requests", "full")))
    }

    pub(in crate::reactor) fn add_vitals(&self, _: &mut Vitals) {}

    pub(in crate::reactor) fn next_result(&mut self) -> Option<(WorkId, Done)> {
        None
    }
}
