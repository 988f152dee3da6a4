//! The system tests: real servers under faults, sandboxes, browsers, benchmarks and other programs. They
//! are too slow for `cargo test`, so run `cargo test --test system`.
//!
//! They follow the rules in `all.rs`. To run a subset, name a module: `cargo test --test system server::tls`.

mod bench;
mod guide;
mod maelstrom;
mod server;
mod service;
mod support;
mod trace;
mod virtual_time;
