//! The configuration entry of a key-value store that spans several boxes (server processes). Tests on
//! simulated and on real boxes edit this entry as an operator would.

use std::net::SocketAddr;

use ovid_agent::rng::Rng;
use ovid_server::config::{Configuration, Reported};
use ovid_server::server::BoxStatus;
use serde_json::{Value, json};

#[derive(Clone, Debug)]
pub struct Layout {
    pub boxes: Vec<SocketAddr>,
    pub drain: Vec<SocketAddr>,
    pub replicas: usize,
    pub shards: u32,
}

impl Layout {
    pub fn entry(&self, attrs: &Value) -> Value {
        let Self { boxes, drain, replicas, shards } = self;
        json!({"type": "kvs", "replicas": replicas, "shards": shards, "boxes": boxes, "drain": drain, "attrs": attrs})
    }

    /// Picks a random replica count and a random set of boxes to drain. The store moves all data off a
    /// drained box.
    pub fn shuffle(&mut self, replicas_min: usize, rng: &mut Rng) {
        self.replicas = replicas_min + rng.index(self.boxes.len() - replicas_min + 1);
        self.drain.clone_from(&self.boxes);
        rng.shuffle(&mut self.drain);
        self.drain.truncate(rng.index(self.boxes.len() - self.replicas + 1));
    }
}

/// Describes the data moves that are still pending, based on all boxes' responses to `status`.
pub fn pending_moves(configuration: &Configuration, statuses: &[BoxStatus]) -> Vec<String> {
    let agents = statuses.iter().flat_map(|status| &status.agents);
    let reports = agents
        .map(|agent| (agent.id.as_str(), Reported { counters: &agent.counters, log: agent.log.as_ref() }));
    configuration.pending_moves(&reports.collect())
}
