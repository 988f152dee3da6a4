//! Provokes races between threads. [`preemption`] holds a thread between two of its calls, at one of the
//! [`places`] in its code. The probes of coverage use the same knowledge of that code.
//!
//! Nothing here sees the stepper or the kernel's methods. The [`observers`](super::observers) pass events in.

#[cfg(feature = "preemption")]
pub(super) mod elf;
#[cfg_attr(not(all(target_arch = "x86_64", feature = "preemption")), path = "races/places/absent.rs")]
pub(super) mod places;
pub(super) mod preemption;
pub(super) mod visits;
