//! Test and benchmark infrastructure shared by all systems: process groups and statistics
//! ([`bench`](mod@bench)), fault injection into real servers ([`chaos`]) and simulation of whole servers
//! ([`sim`]). [`cli`] has the commands for these tools.

#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod chaos;
pub mod cli;
#[cfg(feature = "full")]
pub mod sim;
