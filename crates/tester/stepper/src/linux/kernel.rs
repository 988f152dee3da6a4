//! The emulated kernel.

pub(super) mod addresses;
#[cfg_attr(target_arch = "x86_64", path = "kernel/arch/x86_64.rs")]
#[cfg_attr(target_arch = "aarch64", path = "kernel/arch/aarch64.rs")]
pub(super) mod arch;
pub(super) mod area;
pub(super) mod bridges;
pub(super) mod cpu_info;
pub(super) mod credentials;
pub(super) mod descriptors;
pub(super) mod environment;
pub(super) mod ids;
pub(super) mod interfaces;
pub(super) mod language;
pub(super) mod lifecycle;
pub(super) mod limits;
#[cfg_attr(not(all(target_arch = "x86_64", feature = "preemption")), path = "kernel/loops/absent.rs")]
pub(super) mod loops;
pub(super) mod mailboxes;
pub(super) mod missing;
pub(super) mod network_stack;
pub(super) mod open_files;
pub(super) mod operands;
pub(super) mod priorities;
pub(super) mod processes;
pub(super) mod redials;
pub(super) mod robust;
pub(super) mod setup;
pub(super) mod shared_words;
pub(super) mod sharing;
pub(super) mod signals;
pub(super) mod slow_start;
pub(super) mod storage;
pub(super) mod streams;
pub(super) mod table;
pub(super) mod terminals;
pub(super) mod threads;
pub(super) mod timers;
pub(super) mod trace_error;
pub(super) mod vdso;
pub(super) mod watchdog;
