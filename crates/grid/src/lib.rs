//! The commands that operate a grid, which is the set of all servers of one running system: `ovid grid`,
//! `ovid backup`, `ovid log` and `ovid cert`.
//!
//! The crate also contains helpers that the commands of other crates use, and a few small example agents.

pub mod backup;
pub mod cert;
pub mod daemon;
pub mod dummy;
pub mod grid;
pub mod http;
pub mod inspect;
pub mod nodes;
pub mod stream;
pub mod talk_demo;
pub mod tty;
