//! Replaces `places.rs` on aarch64, and without the feature `preemption`. The user is told.

use std::ops::Range;
use std::path::PathBuf;

use libc::user_regs_struct;

use super::language::Language;
use super::threads::ThreadTable;
use super::visits::{Errand, Interest, Trap};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::shared::random::Random;
use crate::{Focus, Notice};

#[derive(Clone)]
pub(super) struct Places {
    has_told: bool,
}

#[cfg(feature = "gdb")]
#[derive(Clone)]
pub(super) struct Originals;

#[cfg(feature = "gdb")]
#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Originals {
    pub(super) fn show(&self, _: u64, _: &mut [u8]) {}

    pub(super) fn restore(&self, _: Tracee) {}
}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Places {
    pub(super) fn of(
        _: Tracee,
        _: &View,
        _: &(PathBuf, PathBuf),
        _: Option<Focus>,
        _: impl FnOnce(bool) -> Interest,
        _: &Random,
    ) -> Self {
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

    pub(super) fn note_thread(&mut self) {}

    pub(super) fn note_use(&mut self, _: u64, _: bool) {}

    pub(super) fn keep(&mut self, _: Tracee) {}

    pub(super) fn release(&mut self, _: Tracee, _: u64) {}

    #[cfg(feature = "gdb")]
    pub(super) fn originals(&self) -> Originals {
        Originals
    }

    pub(super) fn exist(&self) -> bool {
        false
    }

    pub(super) fn provoke(&mut self, _: Tracee, _: &Random) {}

    pub(super) fn visit(&mut self, _: Tracee, _: &mut user_regs_struct, _: &Random) -> Trap {
        Trap::Other
    }
}

#[derive(Clone, Default)]
pub(super) struct Probes(());

#[expect(dead_code, reason = "the real module needs them")]
pub(super) struct Subject<'a> {
    pub(super) process: i32,
    pub(super) tracee: Tracee,
    pub(super) view: &'a View,
    pub(super) executable: &'a dyn Fn() -> (PathBuf, PathBuf),
    pub(super) folder: &'a dyn Fn() -> PathBuf,
}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Probes {
    pub(super) fn needs(_: Language) -> Option<Range<u64>> {
        crate::coverage::Run::current()?.omit("Lines are measured only on x86-64.");
        None
    }

    pub(super) fn begin(&mut self, _: i32, _: Tracee, _: u64, _: bool) {}

    pub(super) fn inherit(&mut self, _: i32, _: i32) {}

    pub(super) fn forget(&mut self, _: i32) {}

    pub(super) fn may_cause(&self, _: i32, _: libc::c_int) -> bool {
        false
    }

    pub(super) fn visit(&mut self, _: &Subject<'_>) -> bool {
        false
    }

    pub(super) fn awaits(&self, _: i32, _: &[u8]) -> bool {
        false
    }

    pub(super) fn start_java(&mut self, _: &Subject<'_>) {}
}
