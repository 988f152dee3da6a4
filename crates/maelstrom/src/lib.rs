//! The workloads of Maelstrom, for nodes that speak its protocol: one JSON object a line.
//!
//! A [`run`] sends a workload's requests to nodes, passes their messages on through a simulated [`network`], and plays the
//! [`services`] that nodes may use. A [`nemesis`] injects faults. Afterwards the [`checkers`] judge the [`history`].
//!
//! The root package has scenarios for `ovid sim`, in which agents of this project serve the workloads.
//!
//! **Invariants.** Nothing here starts a process, opens a file or reads a clock: [`cli`] does. The same seed and the
//! same lines of the nodes at the same times give the same run.

pub mod checkers;
pub mod cli;
pub mod codes;
pub mod history;
pub mod message;
pub mod nemesis;
pub mod network;
pub mod run;
pub mod services;
pub mod workload;
