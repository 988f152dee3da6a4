//! The integration tests. They are one program, so that it is linked once and tests that wait run concurrently.
//!
//! Tests share no ports and no folders, and wait for conditions instead of sleeping; [`support`] has the helpers. To run
//! some of them, name a module: `cargo test --test all server::tls`.

mod bench;
mod configs;
mod core;
mod course;
mod guide;
mod log;
mod python;
mod released;
mod server;
mod sim;
mod support;
mod trace;
