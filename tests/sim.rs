//! Tests of the simulated world's guarantees for networks, disks and faults. They use agents that record all
//! their inputs.

mod boxes;
mod command_line;
mod crashes;
mod datagrams;
mod disks;
mod experiments;
mod links;
mod opened_links;
mod outside;
mod probe;
mod runs;
mod stores;
mod traffic;
