//! The replicated chat. [`service`] is the chat server, [`proto`] its client protocol, and [`blocking`] a
//! blocking client.

pub mod bench;
pub mod blocking;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod proto;
pub mod service;
pub mod sim;
