//! The server. [`server`] contains the core, the link manager and the links, and uses no sockets or clock.
//! [`reactor`] is the event loop that drives them. [`config`] parses the configurations of boxes.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, reason = "a lab uses only a part of some modules")
)]

#[cfg(feature = "full")]
pub mod backup;
pub mod chatroom;
pub mod cli;
pub mod config;
mod deprecated;
pub mod embed;
#[warn(missing_docs)]
pub mod member;
pub mod reactor;
pub mod server;
