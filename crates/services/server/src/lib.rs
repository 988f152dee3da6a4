//! The server process, which hosts agents (services written as state machines without I/O) and connects them
//! to other servers and to clients.
//!
//! - [`server`] is the server's logic: it keeps the connections to other servers, delivers messages to agents
//!   and executes commands. It is a state machine that uses no sockets and no clock.
//! - [`reactor`] is the event loop. It owns the sockets and the clock, and drives that state machine.
//! - [`config`] parses configuration files, which assign each agent to a server. A server that runs agents
//!   from such a file is called a *box*.
//!
//! **A broadcast in the chat room lab.** The reactor reads up to 64 KiB from the master's connection, and
//! `server/master.rs` splits the bytes into lines. The agent `chatroom` appends each message to its message
//! log and encodes it as `msg <id> <text>`, using one buffer for all messages of that read. The link manager
//! adds a reference to the buffer to every link's queue, and the reactor flushes each queue once. On the
//! receiving server, `server/link.rs` splits the lines and passes them to `chatroom` as one `Input::Lines`.
//!
//! **Between agents.** An agent sends to a route or a peer, and `server/boxes/messages.rs` looks up the
//! receiver's box. A message for the same box goes through a queue. A message for another box becomes a frame
//! that names its sender and receiver.
//!
//! **An HTTP request.** A reactor thread reads the request and authorises it with `HttpSettings::admit`.
//! `server/boxes/http.rs` passes it as one event to the agent that owns the port. The agent sends exactly one
//! response, immediately or later.
//!
//! **On an overlay.** `chatroom` sends the same lines as in the lab, and `server/overlay.rs` turns them into
//! a broadcast. The crate `overlay` numbers the broadcast and pushes it along the Plumtree tree. `hyparview`
//! chooses the neighbours, `mesh.rs` holds the connections to them, and `wire` encodes both ovid's format and
//! that of `gen_hypar` (see `docs/compatibility.md`).

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "a smaller build uses parts of modules")
)]

#[cfg(feature = "service")]
pub mod backup;
mod chatroom;
pub mod cli;
#[cfg(feature = "boxes")]
pub mod config;
#[cfg(feature = "boxes")]
pub mod embed;
#[cfg(feature = "boxes")]
#[warn(missing_docs)]
pub mod member;
#[cfg(feature = "pages")]
pub mod pages;
pub mod reactor;
pub mod server;
#[cfg(test)]
#[path = "../../../../tests/support/stand_ins.rs"]
mod stand_ins;
