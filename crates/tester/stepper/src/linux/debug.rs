//! Shows a run to a person.
//!
//! [`gdb`] and the embedded [`debuggers`] stop at breakpoints, and [`call_log`] lists the system calls.
//! Between two steps, [`inspection`] describes the threads, [`backtraces`] reads their stacks, also
//! those of [`callers`], and a [`keyboard`] types into a terminal.

#[cfg_attr(not(feature = "preemption"), path = "debug/backtraces/absent.rs")]
mod backtraces;
pub(super) mod call_log;
mod callers;
mod core_file;
pub(super) mod debuggers;
#[cfg_attr(not(feature = "gdb"), path = "debug/gdb/absent.rs")]
pub(super) mod gdb;
mod inspection;
pub(super) mod keyboard;
