//! Replaces `startup` where the stepper has no watchpoints. Every process runs its own start.

#![expect(clippy::unused_self, reason = "the methods are those of the real module")]

#[path = "../../without_startups.rs"]
mod cache;

pub use self::cache::StartupCache;
use super::kernel::Kernel;
use super::kernel::threads::Action;
use crate::host::call::Call;

#[derive(Default)]
pub(super) struct Startup(());

impl Startup {
    pub(super) fn set_cache(&mut self, _: StartupCache) {}

    pub(super) fn duplicate(&self) -> Self {
        Self(())
    }

    pub(super) fn is_recording(&self) -> bool {
        false
    }

    pub(super) fn is_concerned(&self, _: &Kernel, _: &Call) -> bool {
        false
    }

    pub(super) fn note_call(&mut self, _: &mut Kernel, _: &Call) -> Option<Action> {
        None
    }

    pub(super) fn note_stop(&mut self, _: libc::c_int) -> bool {
        false
    }

    pub(super) fn end_step(&mut self) {}
}
