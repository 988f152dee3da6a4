//! Test and benchmark infrastructure shared by all systems: process groups and statistics
//! ([`bench`](mod@bench)), fault injection into real servers ([`chaos`]) and simulation of whole servers
//! ([`sim`]). [`cli`] has the commands for these tools.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "a smaller build uses parts of modules")
)]

#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod chaos;
pub mod cli;
#[cfg(feature = "full")]
pub mod sim;
