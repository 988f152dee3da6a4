//! `ovid test`: tests the unmodified servers that a TOML file describes, or a plain suite.
//!
//! This crate is a subject of [`ovid_search`]. Each module uses only those above it.
//!
//! | module | job |
//! |---|---|
//! | [`file`](mod@file) | reads the description of a system |
//! | [`schedule`] | the faults of a case, as data |
//! | [`args`] | the command line |
//! | [`run`] | one run: it starts the cluster, carries out the schedule, and judges the result |
//! | [`explanation`] | the experiments that find out why a run has failed |
//! | [`search`] | the runs beside the seeds: the sweep, and the attempts around saved failures |
//! | [`reports`] | the outcome on the terminal and in files |
//! | [`command`] | the order of all this |

mod args;
mod command;
mod explanation;
mod file;
mod reports;
mod run;
mod schedule;
mod search;

pub use self::args::SystemArgs;
pub use self::command::test;

#[cfg(test)]
mod tests;
