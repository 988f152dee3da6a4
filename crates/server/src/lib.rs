//! The server process, which hosts agents (services written as state machines without I/O) and connects them
//! to other servers and to clients.
//!
//! - [`server`] is the server's logic: it keeps the connections to other servers, delivers messages to agents
//!   and executes commands. It is a state machine that uses no sockets and no clock.
//! - [`reactor`] is the event loop. It owns the sockets and the clock, and drives that state machine.
//! - [`config`] parses configuration files, which assign each agent to a server. A server that runs agents
//!   from such a file is called a *box*.

#![cfg_attr(
    not(feature = "service"),
    allow(
        dead_code,
        unreachable_pub,
        reason = "the minimal build for the lab uses only parts of some modules"
    )
)]

#[cfg(feature = "service")]
pub mod backup;
pub mod chatroom;
pub mod cli;
pub mod config;
mod deprecated;
pub mod embed;
#[warn(missing_docs)]
pub mod member;
#[cfg(feature = "pages")]
pub mod pages;
pub mod reactor;
pub mod server;
