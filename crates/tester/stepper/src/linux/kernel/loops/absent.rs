//! Replaces `loops.rs` on aarch64, and without the feature `preemption`. Such loops run as they are.

use libc::user_regs_struct;

use super::Kernel;
use crate::host::tracee::Tracee;

#[derive(Clone, Default)]
pub(crate) struct Loops {}

#[expect(clippy::unused_self, reason = "the real module needs it")]
impl Kernel {
    pub(crate) fn count_go_loops(&self, _: Tracee) {}

    pub(crate) fn ends_go_round(&self, _: Tracee, _: &user_regs_struct) -> bool {
        false
    }

    pub(crate) fn is_near_pause(&self, _: Tracee, _: u64) -> bool {
        false
    }

    pub(crate) fn speed_up_loop(&self, _: Tracee, _: &[u64]) -> bool {
        true
    }

    pub(crate) fn skips_countdown(&self, _: Tracee, _: &mut user_regs_struct, _: bool) -> bool {
        false
    }
}
