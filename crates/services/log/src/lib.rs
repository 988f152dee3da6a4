//! Replicated logs and sharding. [`raft`] and `jetstream` each implement a replicated log, [`replicated`]
//! runs any service on such a log, [`shard`] migrates keys between logs, and [`front`] routes requests to the
//! right shard.
//!
//! A service proposes a record (`Output::Propose`). `replicated.rs` passes it to `raft`, which forwards it to
//! the leader. The leader appends it (`raft/proposals.rs`) and replicates it (`raft/replication.rs`). A
//! follower acknowledges the record after its disk thread has synced it. Once a majority has done so, every
//! replica of the service receives the record as `Input::Committed`.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "a smaller build uses parts of modules")
)]

pub mod front;
#[cfg(feature = "service")]
pub mod jetstream;
#[cfg(feature = "full")]
pub mod ledger;
pub mod raft;
pub mod replicated;
pub mod shard;
pub mod types;
#[cfg(feature = "full")]
pub mod values;
