//! The gossip daemon: membership, service discovery, health checks and events. [`daemon`] is the agent.

pub mod bench;
pub mod chaos;
pub mod cli;
pub mod daemon;
pub mod sim;
