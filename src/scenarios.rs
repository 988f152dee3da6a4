//! The list of built-in scenarios.

use ovid_sim::Scenario;

/// The built-in scenarios, in the order in which the command line lists them.
pub fn scenarios() -> Vec<Box<dyn Scenario>> {
    vec![
        Box::new(ovid_labs::bayou::sim::BayouScenario),
        Box::new(ovid_kvs::sim::boxes::BoxesScenario),
        Box::new(ovid_kvs::sim::boxes::GrowingScenario),
        Box::new(ovid_labs::chain::sim::ChainScenario),
        Box::new(ovid_testbed::sim::chatroom::Chatroom),
        Box::new(ovid_testbed::sim::chatroom::OverlayChatroom),
        Box::new(ovid_labs::commit::sim::CommitScenario),
        Box::new(ovid_herd::dht::sim::DhtScenario),
        Box::new(ovid_sim::flood::FloodScenario),
        Box::new(ovid_overlay::gossip_scenario::GossipScenario),
        Box::new(ovid_gossip::sim::GossipDaemon),
        Box::new(ovid_herd::sim::HerdScenario),
        Box::new(ovid_gossip::sim::keys::KeysScenario),
        Box::new(ovid_kvs::sim::KvsScenario),
        Box::new(ovid_kvs::sim::ReplicatedKvsScenario),
        Box::new(ovid_kvs::sim::ShardedKvsScenario),
        Box::new(ovid_chat::sim::MessengerScenario),
        Box::new(ovid_chat::sim::sharded::ShardedScenario),
        Box::new(ovid_overlay::sim::OverlayScenario::default()),
        Box::new(ovid_labs::paxos::sim::PaxosScenario),
        Box::new(ovid_log::raft::sim::RaftScenario),
        Box::new(ovid_sim::explore::two_phase::TwoPhaseScenario),
    ]
}

#[cfg(test)]
mod tests;
