//! Deterministic simulation: virtual time, network, disks, faults, checkers, shrinking and exhaustive exploration.
//! Everything is drawn from one seed; there is no thread, clock or socket.
//!
//! A [`World`] runs bare agents, and a [`Scenario`] is a service in a world together with its invariants. This crate
//! knows no service and no server.

#![warn(missing_docs)]
pub mod course;
mod delay;
mod digest;
pub mod explore;
mod faults;
pub mod flood;
pub mod histories;
pub mod host_work;
pub mod linear;
pub mod moving;
pub mod network;
pub mod queue;
mod run;
mod scenario;
mod shrink;
pub mod stepping;
pub mod world;

pub use ovid_agent::hash::scramble;

pub use self::course::{Checker, Service, run_service};
pub use self::delay::Delay;
pub use self::digest::Digest;
pub use self::explore::{Exploration, Model, ShortestPath, explore};
pub use self::faults::{Faults, Severity};
pub use self::run::{PlanError, parse_faults, replay_command, run_safely, validate};
pub use self::scenario::{
    Carrier, FailureModel, Fault, Figures, Outcome, Plan, Scenario, UNDECIDED, Violation,
};
pub use self::shrink::{Shrunk, shrink};
pub use self::world::{
    Announcement, Answer, BrokenRule, CommandOutcome, ConnectionId, Contents, Damage, Happened, HttpOutcome,
    HttpReply, LinkState, OUTSIDE, OutsideEvent, PartitionId, ReceivedCommand, RequestId, SentRequest,
    Settings, World,
};
/// The former names of four types.
#[doc(no_inline)]
pub use self::world::{
    Announcement as Said, BrokenRule as Wrong, CommandOutcome as Heard, ReceivedCommand as Told,
};
