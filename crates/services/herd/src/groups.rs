//! Serverless group chat: the nodes that follow a group (its *followers*) store and relay its messages.

mod agent;
mod clients;
mod clock;
pub(crate) mod console;
pub(crate) mod follower;
pub(crate) mod group;
mod history;
mod keys;
mod lan;
pub(crate) mod message;
pub(crate) mod names;
pub(crate) mod node;
mod original;
mod packet;
pub mod person;
pub(crate) mod policy;
mod presence;
mod relay;
mod secrets;
mod stored;
#[cfg(test)]
mod tests;

pub use self::agent::Herd;
pub(crate) use self::agent::PORT_DEFAULT;
