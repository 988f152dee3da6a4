//! The integration tests of `cargo test`: every system once, and nothing slow. `system.rs` has the slow ones.
//! Each tier is one binary, so that it is linked only once and tests that mostly wait can run concurrently.
//!
//! Tests share no ports or folders, and wait for conditions instead of sleeping. [`support`] has the helpers.
//! To run a subset, name a module: `cargo test --test all core::links`.

#[cfg(feature = "full")]
mod api;
#[cfg(feature = "full")]
mod command_line;
#[cfg(feature = "full")]
mod configs;
#[cfg(feature = "full")]
mod core;
mod course;
#[cfg(feature = "full")]
mod daemons;
#[cfg(feature = "full")]
mod log;
mod python;
#[cfg(feature = "full")]
mod sim;
#[expect(dead_code, unused_imports, reason = "some helpers are only for the system tests")]
mod support;
