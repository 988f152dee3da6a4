//! Serverless group chat: the nodes that follow a group (its *followers*) store and relay its messages.

mod agent;
mod clients;
pub mod clock;
pub mod console;
pub mod follower;
pub mod group;
pub mod history;
pub mod keys;
pub mod lan;
pub mod message;
pub mod names;
pub mod node;
mod original;
pub mod packet;
pub mod person;
pub mod policy;
pub mod presence;
mod relay;
pub mod secrets;
pub mod stored;
#[cfg(test)]
mod tests;

pub use self::agent::{Herd, PORT_DEFAULT};
