//! Replaces `places.rs` on aarch64, and without the feature `preemption`. The user is told.

use std::ops::Range;
use std::path::PathBuf;

use libc::user_regs_struct;

use super::visits::{Interest, Provocation, Request, Tracing, Trap};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::kernel::language::Language;
use crate::linux::kernel::threads::ThreadTable;
use crate::shared::random::Random;
use crate::{Focus, Notice};

#[derive(Clone)]
pub(super) struct Places {
    has_told: bool,
}

#[cfg(feature = "gdb")]
#[derive(Clone)]
pub(crate) struct Originals;

#[cfg(feature = "gdb")]
#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Originals {
    pub(crate) fn show(&self, _: u64, _: &mut [u8]) {}

    pub(crate) fn restore(&self, _: Tracee) {}
}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Places {
    pub(crate) fn of(
        _: Tracee,
        _: &View,
        _: &(PathBuf, PathBuf),
        _: Option<Focus>,
        _: impl FnOnce(bool) -> Interest,
        _: &Random,
    ) -> Self {
        Self { has_told: false }
    }

    pub(crate) fn arm(&mut self, _: ThreadTable<'_>, _: Tracee, _: &Random) -> Option<Request> {
        let place = if cfg!(target_arch = "aarch64") {
            "on aarch64"
        } else {
            "in a build without the feature `preemption`"
        };
        let has_told = std::mem::replace(&mut self.has_told, true);
        (!has_told).then(|| Request::Notice(Notice::Unpreempted(format!("runs {place}"))))
    }

    pub(crate) fn install(&mut self, _: Tracee, _: bool, _: &Random, _: Option<Focus>) {}

    pub(crate) fn arm_focus(&mut self, _: Tracee, _: &Random) {}

    pub(crate) fn set_traced(&mut self, _: Tracee, _: Option<Tracing>) {}

    pub(crate) fn grant(&mut self, _: u64) {}

    pub(crate) fn are_traced(&self) -> bool {
        false
    }

    pub(crate) fn note_thread(&mut self) {}

    pub(crate) fn note_use(&mut self, _: u64, _: bool) {}

    pub(super) fn keep(&mut self, _: Tracee) {}

    pub(crate) fn release(&mut self, _: Tracee, _: u64) {}

    #[cfg(feature = "gdb")]
    pub(crate) fn originals(&self) -> Originals {
        Originals
    }

    pub(super) fn exist(&self) -> bool {
        false
    }

    pub(super) fn are_pending(&self) -> bool {
        !self.has_told
    }

    pub(crate) fn provoke(&mut self, _: Tracee, _: Provocation, _: &Random) {}

    pub(crate) fn visit(&mut self, _: Tracee, _: &mut user_regs_struct, _: &Random) -> Trap {
        Trap::Other
    }
}

#[derive(Clone, Default)]
pub(crate) struct Probes(());

#[expect(dead_code, reason = "the real module needs them")]
pub(crate) struct Subject<'a> {
    pub(crate) process: i32,
    pub(crate) tracee: Tracee,
    pub(crate) view: &'a View,
    pub(crate) executable: &'a dyn Fn() -> (PathBuf, PathBuf),
    pub(crate) folder: &'a dyn Fn() -> PathBuf,
}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Probes {
    pub(crate) fn needs(_: Language) -> Option<Range<u64>> {
        crate::coverage::Run::current()?.omit("Lines are measured only on x86-64.");
        None
    }

    pub(crate) fn begin(&mut self, _: i32, _: Tracee, _: u64, _: bool) {}

    pub(crate) fn inherit(&mut self, _: i32, _: i32) {}

    pub(crate) fn forget(&mut self, _: i32) {}

    pub(crate) fn renew(&mut self, _: i32, _: Tracee) {}

    pub(crate) fn may_cause(&self, _: i32, _: libc::c_int) -> bool {
        false
    }

    pub(crate) fn visit(&mut self, _: &Subject<'_>) -> bool {
        false
    }

    pub(crate) fn awaits(&self, _: i32, _: &[u8]) -> bool {
        false
    }

    pub(crate) fn start_java(&mut self, _: i32, _: Tracee, _: &View, _: &(PathBuf, PathBuf)) {}
}
