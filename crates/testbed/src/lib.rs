//! Test and benchmark infrastructure shared by all systems: process groups and statistics
//! ([`bench`](mod@bench)), fault injection into real servers ([`chaos`]), simulation of whole servers
//! ([`sim`]), and their commands ([`cli`]).

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod sim;
