//! The algorithms with which both the simulator and the tester judge a history and shrink a failure. They
//! turn data into data, and know nothing of runs.

#![warn(missing_docs)]
pub mod linear;
mod shrink;

pub use self::shrink::shrink_list;
