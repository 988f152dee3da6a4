//! ovid's own solutions of the labs, and their simulation scenarios.

pub mod bayou;
pub mod chain;
pub mod commit;
pub mod paxos;
