//! Herd: group chat without a server. [`groups`] is the agent, [`dht`] is its distributed hash table, and
//! [`original`] serves clients of the 2012 protocol.

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod dht;
pub mod groups;
pub mod original;
pub mod sim;
#[cfg(test)]
mod web_client_tests;
