//! What the programs of Herd (2012, Peter Halliday) speak, so that they work with this project unmodified.
//!
//! **Problem.** There, managers know which nodes follow a group, and nodes exchange messages. Clients talk to both.
//!
//! **Ports.** Both carry JSON, one request a connection. What follows the first request is ignored.
//!
//! | | [`manager`], TCP 8338 | node ([`control`]), TCP 8888 |
//! |---|---|---|
//! | a request ends with | a newline | an empty line |
//! | an answer ends with | the end of the connection | an empty line |
//! | a request that is not understood | ends the connection | ends the connection |
//!
//! **State.** A manager keeps the addresses that clients name to it, and publishes them in the table of [`dht`](crate::dht). So any manager answers
//! for any group, and the others still know the followers that a dead one knew.
//!
//! **Different here.** An address that nobody names any more is forgotten. There it stayed for good. JSON has to be UTF-8 without lone surrogates.
//!
//! A node that is told of managers names itself to them, as the original's nodes do: [`registration`].

mod agent;
mod clients;
pub mod control;
mod json;
pub mod manager;
pub mod registration;
#[cfg(test)]
mod tests;

pub use self::agent::HerdManager;
