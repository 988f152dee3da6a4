//! A toolkit for teaching, testing and running distributed systems.
//!
//! Write a replicated [`service`] as a state machine, or any other protocol as an [`agent`]. Test it in a
//! deterministic simulation ([`sim`]), and run it with the commands of [`cli`].
//!
//! [`member`] lets a program join an overlay network. [`agents`] has wrappers that shard an agent or run it
//! on an overlay. The modules shown here are the supported interface. The underlying `ovid-*` crates are
//! internal and have no stability guarantees.
//!
//! # Cargo features
//!
//! - `full`, the default, enables everything.
//! - `tester` has the commands for testing and grading, without the services, TLS and S3.
//! - `service` has what a program needs to run and simulate a service of its own, with half the dependencies.
//!   It lacks the built-in agent types and scenarios, simulation of entire servers, HTTP/2, outgoing HTTP
//!   requests, Postgres, password hashing, SRV records, line editing and progress bars.
//! - `s3` adds backups in S3-compatible object stores to `service`, which writes them only to folders.
//!
//! Without any feature, the library contains only the code for a server of the chat room lab.

#[warn(missing_docs)]
pub mod cli;
mod registry;
#[cfg(feature = "full")]
mod scenarios;
#[cfg(feature = "full")]
mod simulated;
#[warn(missing_docs)]
mod supported;

pub use self::supported::{agent, grid, rng, time, trace, wire};
#[cfg(feature = "boxes")]
pub use self::supported::{agents, config, member, server};
#[cfg(feature = "service")]
pub use self::supported::{prelude, service, sim};
