//! The protocols of the labs, each with its scenario, and the commands that run a course.

pub mod bayou;
pub mod chain;
pub mod cli;
pub mod commit;
pub mod paxos;
