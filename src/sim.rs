//! Deterministic simulation: virtual time, network, disks, faults and checkers. Everything is drawn from one
//! seed; there is no thread, clock or socket.
//!
//! There are two hosts. [`World`] runs bare agents, thousands of them if need be; [`servers::ServerWorld`]
//! runs whole servers over simulated byte streams. A [`Scenario`] is a service in such a world together with
//! the rules that it must keep.

mod bayou;
mod boxes;
mod chain;
pub mod chatroom;
mod commit;
mod course;
mod delay;
pub(crate) mod dht;
mod digest;
mod explore;
mod faults;
mod flood;
pub(crate) mod gossip;
pub(crate) mod gossip_daemon;
mod herd;
mod host_work;
pub(crate) mod kvs;
pub(crate) mod layout;
pub mod linear;
mod messenger;
mod moving;
pub(crate) mod overlay;
pub(crate) mod paxos;
mod queue;
mod raft;
mod run;
mod scenario;
pub mod servers;
mod shrink;
pub(crate) mod stepping;
mod world;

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
pub use crate::hash::scramble;

/// The built-in scenarios, in the order in which the command line lists them.
pub fn scenarios() -> Vec<Box<dyn Scenario>> {
    vec![
        Box::new(bayou::BayouScenario),
        Box::new(boxes::BoxesScenario),
        Box::new(boxes::GrowingScenario),
        Box::new(chain::ChainScenario),
        Box::new(chatroom::Chatroom),
        Box::new(chatroom::OverlayChatroom),
        Box::new(commit::CommitScenario),
        Box::new(dht::DhtScenario),
        Box::new(flood::FloodScenario),
        Box::new(gossip::GossipScenario),
        Box::new(gossip_daemon::GossipDaemon),
        Box::new(herd::HerdScenario),
        Box::new(kvs::KvsScenario),
        Box::new(kvs::ReplicatedKvsScenario),
        Box::new(kvs::ShardedKvsScenario),
        Box::new(messenger::MessengerScenario),
        Box::new(messenger::sharded::ShardedScenario),
        Box::new(overlay::OverlayScenario::default()),
        Box::new(paxos::PaxosScenario),
        Box::new(raft::RaftScenario),
        Box::new(explore::two_phase::TwoPhaseScenario),
    ]
}
