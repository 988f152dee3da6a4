//! Provokes races between threads.

#[cfg(feature = "preemption")]
pub(super) mod elf;
#[cfg_attr(not(all(target_arch = "x86_64", feature = "preemption")), path = "races/places/absent.rs")]
pub(super) mod places;
pub(super) mod preemption;
pub(super) mod visits;
