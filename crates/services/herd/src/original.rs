//! The protocol of the original Herd (2012, Peter Halliday). It is implemented here so that the original's
//! programs work with ovid unmodified.
//!
//! **Roles.** In the original, servers called *managers* track which nodes follow each group, and nodes
//! exchange messages. Clients talk to both.
//!
//! **Ports.** Both ports carry JSON, with one request per connection. Data after the first request is
//! ignored, and an invalid request closes the connection.
//! - On the [`manager`] port (TCP 8338), a request ends with a newline. The response ends when the connection
//!   closes.
//! - On a node's [`control`] port (TCP 8888), requests and responses end with an empty line.
//!
//! **State.** A manager keeps the addresses that clients register with it, and publishes them in the
//! [`dht`](crate::dht). Any manager can therefore answer for any group, and the addresses that were
//! registered with a crashed manager remain known to the others.
//!
//! **Differences.** An address expires unless it is registered again, whereas the original kept it forever.
//! JSON must be UTF-8 without lone surrogates.
//!
//! An ovid node that is configured with managers registers with them, as the original's nodes do: see
//! [`registration`].

mod agent;
mod clients;
pub(crate) mod control;
mod json;
pub(crate) mod manager;
pub(crate) mod registration;
#[cfg(test)]
mod tests;

pub use self::agent::HerdManager;
