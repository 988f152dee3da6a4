//! The gossip daemon: membership, service discovery, health checks and events. [`daemon`] contains the daemon
//! itself, written as an agent (a state machine without I/O).
//!
//! `quorum/api` turns a request for a key into a command or query of the state machine `Store`, and `client`
//! in the crate `service` batches it. The batch goes to a `Voter` agent, either in the same process or in
//! another daemon, over an encrypted link on the gossip port. Raft's messages take the same links.

mod bench;
mod chaos;
pub mod cli;
pub mod daemon;
pub mod sim;
