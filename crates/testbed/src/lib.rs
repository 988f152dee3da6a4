//! What the tests and benchmarks of all systems share: process groups and statistics ([`bench`](mod@bench)), fault injection into
//! real servers ([`chaos`]), whole servers in simulation ([`sim`]), and the commands for them ([`cli`]).

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod sim;
