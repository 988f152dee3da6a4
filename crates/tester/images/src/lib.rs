//! Container images and Compose projects, as data.
//!
//! An [`image`] is verified and unpacked once. A [`container`] says how to run one, and the services of a
//! [`compose`] project are such containers. The user's own [`tools`] save images and read Compose files.
//!
//! This crate uses the engine's descriptions of files, commands and networks, but knows nothing of runs.

pub mod compose;
pub mod container;
pub mod image;
mod tools;

/// The longest time that a setting can have: a day.
pub const SECONDS_MAX: u64 = 86_400;
