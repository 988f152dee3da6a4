//! Turns a [`StateMachine`] into a replicated, sharded service with an HTTP port.
//!
//! ```text
//! client ── HTTP ──► gateway ──► front ──► replica ──► log ──► `apply` on every replica
//! ```
//!
//! Every box runs a `gateway` inside the service's [front](ovid_log::front), the proxy that routes requests
//! to the shards. The gateway's [`client`] batches commands and retries them until a shard responds. Each
//! member of a shard is a [`Replica`], which proposes the batches and applies the committed ones to its
//! `state`. A [`Simulation`] runs the same agents under fault injection.
//!
//! A replica adds a timestamp to each batch that it proposes, and skips a committed one that its session
//! marks as a duplicate. The proposer responds. A query is not logged; it waits for a read barrier.

pub mod client;
pub mod consul_kv;
pub mod counter;
mod digest;
mod gateway;
mod json;
mod machine;
pub mod message;
pub mod port;
mod replica;
mod schema;
mod sim;
mod slice;
mod state;
mod table;
mod tracked;
mod watchdog;

pub use schemars;

pub use self::machine::{Context, StateMachine};
pub use self::replica::Replica;
pub use self::sim::{Simulation, Step};
pub use self::table::Table;
#[doc(hidden)]
pub use self::{
    slice::{Scan, Slice},
    table::View,
};
