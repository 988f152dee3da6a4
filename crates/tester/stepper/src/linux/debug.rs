//! Debuggers.

#[cfg_attr(not(feature = "preemption"), path = "debug/backtraces/absent.rs")]
pub(super) mod backtraces;
pub(super) mod call_log;
pub(super) mod core_file;
pub(super) mod debuggers;
#[cfg_attr(not(feature = "gdb"), path = "debug/gdb/absent.rs")]
pub(super) mod gdb;
pub(super) mod inspection;
pub(super) mod keyboard;
