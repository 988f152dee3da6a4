//! Herd: group chat without a server. [`groups`] implements a chat node, [`dht`] is the nodes' distributed
//! hash table, and [`original`] serves clients of the original Herd from 2012.

mod bench;
mod chaos;
pub mod cli;
pub mod dht;
pub mod groups;
pub mod original;
pub mod sim;
#[cfg(test)]
mod web_client_tests;
