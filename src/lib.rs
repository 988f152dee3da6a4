//! # ovid
//!
//! A grid of servers for teaching, building and running distributed services.
//!
//! The modules are listed from the bottom up; each uses only modules above it in this list.
//!
//! The stable interface for other programs consists of `agent`, `member`, `sim`, `time`, `rng`, `trace` and `cli`.
//! Everything public there is documented.
//!
//! Without the feature `full` the library has only what a server of the chatroom lab needs.

#![cfg_attr(not(feature = "full"), allow(dead_code, reason = "a lab uses only a part of some modules"))]

mod hash;

pub mod grid;
pub mod seldom;
pub mod text;
#[warn(missing_docs)]
pub mod time;

#[cfg(test)]
mod effort;

#[warn(missing_docs)]
pub mod rng;

pub mod wire;

#[warn(missing_docs)]
pub mod agent;
pub mod agents;
#[cfg(feature = "full")]
pub mod compute;
pub mod config;
#[cfg(feature = "full")]
pub mod store;
#[warn(missing_docs)]
pub mod trace;
mod web;

#[cfg(feature = "full")]
mod backup;

pub mod server;

pub mod reactor;

pub mod embed;
#[warn(missing_docs)]
pub mod member;

#[cfg(feature = "full")]
#[warn(missing_docs)]
pub mod sim;

#[cfg(feature = "full")]
pub mod maelstrom;

#[cfg(feature = "full")]
pub mod talk;

#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod chaos;
#[warn(missing_docs)]
pub mod cli;
