//! The commands that operate a grid, which is the set of all servers of one running system: `ovid grid`,
//! `ovid backup`, `ovid log` and `ovid cert`.
//!
//! The crate also contains helpers that the commands of other crates use, and a few small example agents.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "a smaller build uses parts of modules")
)]

pub mod backup;
#[cfg(feature = "full")]
pub mod cert;
#[cfg(feature = "full")]
pub mod daemon;
#[cfg(feature = "full")]
pub mod dummy;
pub mod grid;
#[cfg(feature = "full")]
pub mod http;
pub mod inspect;
pub mod nodes;
#[cfg_attr(not(feature = "full"), path = "progress/absent.rs")]
pub mod progress;
#[cfg(test)]
#[path = "../../../../tests/support/stand_ins.rs"]
mod stand_ins;
#[cfg(feature = "full")]
pub mod stream;
#[cfg(feature = "full")]
pub mod talk_demo;
#[cfg(feature = "full")]
pub mod tty;
