//! Replaces `roles.rs` without the feature `boxes`, where every server runs the chat room's complete graph.

#![expect(clippy::unused_self, clippy::unnecessary_wraps, reason = "called in the same way in both builds")]

use anyhow::ensure;
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::Grid;

use super::{CHATROOM, Lab, ServerArgs};
use crate::reactor::Reactor;
use crate::server::{Server, Settings};

#[derive(Debug, Args)]
pub(super) struct RoleArgs {
    #[arg(long, hide = true)]
    pub(super) overlay: bool,
}

impl RoleArgs {
    pub(super) fn peers_stay_open(&self) -> bool {
        true
    }
}

pub(super) struct Role;

impl Role {
    pub(super) fn choose(args: &ServerArgs, _: &[Lab], _: &Registry) -> anyhow::Result<Self> {
        ensure!(!args.role.overlay, "this build of ovid has no overlay; `master/build boxes` adds it");
        ensure!(
            args.lab == CHATROOM && args.mistake.is_none(),
            "this build of ovid has only the chat room; `cargo build --release` builds the other labs"
        );
        Ok(Self)
    }

    pub(super) fn grid(&self, args: &ServerArgs) -> anyhow::Result<Grid> {
        Ok(Grid::new(args.id, args.n, args.link_base)?)
    }

    pub(super) fn prepare(
        self,
        _: &ServerArgs,
        _: Grid,
        _: &mut Settings,
        _: &Registry,
    ) -> anyhow::Result<Self> {
        Ok(self)
    }

    pub(super) fn name(&self) -> Option<String> {
        None
    }

    pub(super) fn start(
        self,
        _: &ServerArgs,
        _: Grid,
        settings: Settings,
        log_bytes_max: usize,
        reactor: &mut Reactor,
    ) -> anyhow::Result<Server> {
        Ok(Server::lab(settings, log_bytes_max, reactor.now()))
    }
}
