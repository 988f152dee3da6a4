//! The replicated chat. [`messenger`] is the service, [`proto`] its client protocol and [`talk`] a blocking client.

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod messenger;
pub mod proto;
pub mod sim;
pub mod talk;
