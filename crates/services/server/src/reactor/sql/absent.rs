//! Replaces `sql.rs` in a build without the feature `full`. Every transaction fails.

#![expect(clippy::unused_self, reason = "called in the same way in all builds")]

use std::sync::Arc;

use anyhow::bail;
use mio::Waker;
use ovid_agent::text::needs_feature;
use ovid_agent::{Done, SqlTransaction};

use crate::server::WorkId;

#[derive(Debug, Default)]
pub(super) struct SqlPools {}

impl SqlPools {
    pub(super) fn send(&mut self, _: WorkId, _: SqlTransaction, _: Arc<Waker>) -> anyhow::Result<()> {
        bail!(needs_feature("Postgres", "full"))
    }

    pub(super) fn next_result(&mut self) -> Option<(WorkId, Done)> {
        None
    }
}
