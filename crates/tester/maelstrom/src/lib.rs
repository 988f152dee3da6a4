//! An implementation of the workloads of Maelstrom, Jepsen's workbench for toy distributed systems. It tests
//! nodes that speak Maelstrom's protocol of one JSON object per line.
//!
//! A [`run`] sends a [`workload`]'s requests to the nodes, routes their messages through a simulated
//! [`network`], and provides the [`services`] that nodes may use. A [`nemesis`] injects faults. Afterwards
//! [`ovid_checkers`] verifies the history, and [`results`] presents the verdict. In virtual time, the nodes
//! are a subject of [`ovid_search`].
//!
//! `ovid test` runs the same workloads against servers that speak any protocol, with clients as the nodes.
//! The `ovid` package at the root of the workspace has scenarios for `ovid sim` in which ovid's own agents
//! serve these workloads.
//!
//! **Invariants.** Only [`cli`] and [`results`] start processes, open files or read a clock, and nothing
//! depends on [`cli`]. A run is deterministic, given the seed and the content and timing of the nodes'
//! output.

pub mod cli;
pub mod codes;
pub mod message;
pub mod nemesis;
pub mod network;
pub mod options;
pub mod results;
pub mod run;
pub mod services;
pub mod workload;
