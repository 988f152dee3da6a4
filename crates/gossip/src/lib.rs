//! The gossip daemon: membership, service discovery, health checks and events. [`daemon`] contains the daemon
//! itself, written as an agent (a state machine without I/O).

pub mod bench;
pub mod chaos;
pub mod cli;
pub mod daemon;
pub mod sim;
