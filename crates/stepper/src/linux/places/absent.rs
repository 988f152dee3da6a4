//! Replaces `places.rs` on aarch64, and without the feature `preemption`. The user is told.

use std::path::PathBuf;

use libc::user_regs_struct;

use super::threads::ThreadTable;
use super::visits::{Errand, Trap};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::shared::random::Random;
use crate::{Focus, Notice};

#[derive(Clone)]
pub(super) struct Places {
    has_told: bool,
}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Places {
    pub(super) fn of(_: Tracee, _: &View, _: &(PathBuf, PathBuf), _: Option<Focus>) -> Self {
        Self { has_told: false }
    }

    pub(super) fn tend(&mut self, _: ThreadTable<'_>, _: Tracee, _: &Random) -> Option<Errand> {
        let place = if cfg!(target_arch = "aarch64") {
            "on aarch64"
        } else {
            "in a build without the feature `preemption`"
        };
        let has_told = std::mem::replace(&mut self.has_told, true);
        (!has_told).then(|| Errand::Tell(Notice::Unpreempted(format!("runs {place}"))))
    }

    pub(super) fn install(&mut self, _: Tracee, _: bool, _: &Random, _: Option<Focus>) {}

    pub(super) fn arm_focus(&mut self, _: Tracee, _: &Random) {}

    #[cfg(feature = "gdb")]
    pub(super) fn replaced_code(&self) -> Vec<(u64, u8)> {
        Vec::new()
    }

    pub(super) fn exist(&self) -> bool {
        false
    }

    pub(super) fn provoke(&mut self, _: Tracee, _: &Random) {}

    pub(super) fn visit(&mut self, _: Tracee, _: &mut user_regs_struct, _: &Random) -> Trap {
        Trap::Other
    }
}
