//! The lab protocols, their simulation scenarios, and the commands for running a course.

pub mod bayou;
pub mod chain;
pub mod cli;
pub mod commit;
pub mod paxos;
