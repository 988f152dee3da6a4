//! The replicated chat. [`service`] is the chat server, [`proto`] its client protocol, and [`blocking`] a
//! blocking client.

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod messenger;
pub mod proto;
pub mod sim;
pub mod talk;
