//! Named hosts in the engine, with their controls and their faults.
//!
//! A [`Blueprint`] describes the servers, and gives the [`hosts`] their numbers. Each host is a [`Machine`]
//! in the [`Cluster`] of one run. The caller spawns tasks on the cluster's [`Executor`], which start the
//! servers, run commands and inject each [`Fault`]. The cluster reports what happens as [`News`], as
//! [`Observations`] with the programs' [`properties`], and as a stream of [`Step`]s.
//!
//! This crate knows no workload, no suite and no search. It never chooses a fault or its moment.

mod blueprint;
mod certificates;
mod cluster;
mod damage;
mod fault;
pub mod hosts;
mod machine;
mod observations;
pub mod properties;
mod recovery;
mod signs;
mod steps;

pub use ovid_images::SECONDS_MAX;

pub use self::blueprint::{
    Attached, Blueprint, CONTROL_PROGRAM, Containers, Custom, Folders, Inheritance, Kind, Layout, Limit,
    Limits, MACHINE_SOCKETS, NodeFiles, Omissions, Room, Server, ServerFolder, TestHosts, main_command,
};
pub use self::cluster::{
    CAPTURE, Cluster, Context, Executor, FOREVER, Finished, Hosts, News, POLL_INTERVAL, Pace, Withheld,
};
pub use self::fault::{Fault, Synced, log_uniform, micros};
pub use self::machine::{Machine, TEMPLATES};
pub use self::observations::{Crashes, Observations};
pub use self::recovery::Recovery;
pub use self::signs::{Sign, Signs};
pub use self::steps::{Action, Activity, Step, Watcher};
