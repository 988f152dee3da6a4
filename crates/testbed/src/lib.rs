//! Test and benchmark infrastructure shared by all systems: process groups and statistics
//! ([`bench`](mod@bench)), fault injection into real servers ([`chaos`]), simulation of whole servers
//! ([`sim`]), their commands ([`cli`]), and the server of their local web pages ([`pages`]).

#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod chaos;
pub mod cli;
#[cfg(feature = "full")]
mod deprecated;
pub mod pages;
#[cfg(feature = "full")]
pub mod sim;
