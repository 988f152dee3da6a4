//! The integration tests. They form one binary, so that it is linked only once and tests that mostly wait can
//! run concurrently.
//!
//! Tests share no ports or folders, and wait for conditions instead of sleeping. [`support`] has the helpers.
//! To run a subset, name a module: `cargo test --test all server::tls`.

mod bench;
mod command_line;
mod configs;
mod core;
mod course;
mod guide;
mod log;
mod maelstrom;
mod python;
mod released;
mod server;
mod service;
mod sim;
mod support;
mod trace;
mod virtual_time;
