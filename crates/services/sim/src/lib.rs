//! Deterministic simulation testing: virtual time, network and disks, fault injection, checkers, shrinking
//! and bounded model checking. All randomness derives from one seed, and there are no threads, real clocks or
//! sockets.
//!
//! A [`World`] runs agents directly, without the server around them. A [`Scenario`] is a service in such a
//! world together with its invariants. This crate does not depend on any particular service or on the server.

#![warn(missing_docs)]
pub mod address_swaps;
mod delay;
pub mod driver;
pub mod explore;
mod faults;
pub mod flood;
pub mod histories;
pub mod host_work;
pub mod network;
pub mod queue;
mod restarts;
mod rollbacks;
mod run;
mod scenario;
mod shrink;
pub mod stepping;
#[doc(hidden)]
pub mod tiers;
pub mod world;

pub use ovid_agent::digest::Digest;
pub use ovid_agent::hash::scramble;
pub use ovid_checkers::{linear, shrink_list};

pub use self::delay::Delay;
pub use self::driver::{Checker, Service, run_service, run_service_with_rollbacks};
pub use self::explore::{Exploration, Model, ShortestPath, explore};
pub use self::faults::{Faults, Severity};
#[doc(hidden)]
pub use self::restarts::Quorum;
pub use self::run::{PlanError, panic_text, parse_faults, replay_command, run_safely, validate};
pub use self::scenario::{
    Carrier, FailureModel, Fault, Figures, Outcome, Plan, Scenario, UNDECIDED, Violation,
};
pub use self::shrink::{Shrunk, shrink};
pub use self::world::{
    Announcement, Answer, BrokenRule, CommandOutcome, ConnectionId, Contents, Damage, Happened, HttpOutcome,
    HttpReply, LinkState, OUTSIDE, OutsideEvent, PartitionId, ReceivedCommand, RequestId, SentRequest,
    Settings, World,
};
