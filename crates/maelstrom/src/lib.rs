//! An implementation of the workloads of Maelstrom, Jepsen's workbench for toy distributed systems. It tests
//! nodes that speak Maelstrom's protocol of one JSON object per line.
//!
//! A [`run`] sends a workload's requests to the nodes, routes their messages through a simulated [`network`],
//! and provides the [`services`] that nodes may use. A [`nemesis`] injects faults. Afterwards the
//! [`checkers`] verify the [`history`]. [`jepsen`] reads and writes histories in Jepsen's format.
//!
//! `ovid test` runs the same workloads against servers that speak any protocol, with clients as the nodes.
//! Both commands give their [`options`] to a [`session`], and write the same [`results`].
//!
//! The `ovid` package at the root of the workspace has scenarios for `ovid sim` in which ovid's own agents
//! serve these workloads.
//!
//! **Invariants.** Only [`cli`], [`session`] and [`results`] start processes, open files or read a clock, and
//! nothing depends on [`cli`]. A run is deterministic, given the seed and the content and timing of the
//! nodes' output.

pub mod checkers;
pub mod cli;
pub mod codes;
pub mod history;
mod jepsen;
pub mod message;
pub mod nemesis;
pub mod network;
pub mod options;
pub mod results;
pub mod run;
pub mod services;
pub mod session;
pub mod workload;
