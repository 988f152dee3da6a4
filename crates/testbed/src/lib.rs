//! Test and benchmark infrastructure shared by all systems: process groups and statistics
//! ([`bench`](mod@bench)), fault injection into real servers ([`chaos`]), simulation of whole servers
//! ([`sim`]), their commands ([`cli`]), and the server of their local web pages ([`pages`]).

pub mod bench;
pub mod chaos;
pub mod cli;
mod deprecated;
pub mod pages;
pub mod sim;
