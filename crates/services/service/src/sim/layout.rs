//! Derives the agents of a run from the service's configuration.

use ovid_agent::rng::Rng;
use ovid_server::config::{self, AgentId, Document, Entry, Finding, Format};
use ovid_sim::Plan;
use serde_json::{Map, Value, json};

use super::Simulation;
use crate::StateMachine;

pub(super) struct Layout {
    /// The agents of all shards, including those that the run adds. An agent's position is its peer ID.
    pub(super) agents: Vec<(AgentId, Entry)>,
    /// The number of shards before and after resharding.
    pub(super) shards: (usize, usize),
}

impl Layout {
    /// The number of boxes of the service. It is 1 for an invalid configuration, which a run then reports.
    pub(super) fn boxes<S: StateMachine>(simulation: &Simulation<S>) -> u32 {
        let count = |(_, entry): (String, Value)| u32::try_from(entry.get("boxes")?.as_array()?.len()).ok();
        service_entry(simulation).ok().and_then(count).unwrap_or(1).max(1)
    }

    pub(super) fn new<S: StateMachine>(simulation: &Simulation<S>, plan: &Plan) -> Result<Self, String> {
        let (id, mut entry) = service_entry(simulation)?;
        // The simulator has no NATS server and no object store.
        if let Some(attrs) = entry.get_mut("attrs").and_then(Value::as_object_mut) {
            attrs.remove("backup");
            attrs.get_mut("log").and_then(Value::as_object_mut).map(|log| log.remove("jetstream"));
        }
        if plan.servers < Self::boxes(simulation) {
            truncate(&mut entry, plan.servers as usize);
        }
        let first = agents(simulation, &id, &entry)?;
        let shards = first.iter().filter_map(|(_, agent)| agent.part()?.shard).max().unwrap_or(1) as usize;
        let can_grow = S::KEY.is_some() && entry.get("replicas").is_some() && !plan.faults.is_empty();
        // The number of shards must not change during an upgrade.
        let more = if can_grow && simulation.previous_in(plan).is_none() {
            [0, 0, 1, 2][Rng::new(plan.seed ^ SEED_SALT).index(4)]
        } else {
            0
        };
        if more == 0 || shards + more > ovid_log::front::SHARDS_MAX as usize {
            return Ok(Self { agents: first, shards: (shards, shards) });
        }
        entry["shards"] = json!(shards + more);
        Ok(Self { agents: agents(simulation, &id, &entry)?, shards: (shards, shards + more) })
    }
}

/// Finds the first entry of the service's type.
fn service_entry<S: StateMachine>(simulation: &Simulation<S>) -> Result<(String, Value), String> {
    let text = simulation.configuration.trim_start_matches('\u{feff}');
    let format = if text.trim_start().starts_with(['{', '/']) { Format::Json } else { Format::Toml };
    let document = Document::parse(text, format).map_err(|findings| join(&findings, ToString::to_string))?;
    let mut entries = document.value().as_object().into_iter().flatten();
    let (id, entry) = entries
        .find(|(_, entry)| entry["type"] == simulation.name)
        .ok_or_else(|| format!("no entry has the type {:?}", simulation.name))?;
    Ok((id.clone(), entry.clone()))
}

/// Keeps only the first `count` boxes, so that a failure can be shrunk.
fn truncate(entry: &mut Value, count: usize) {
    for list in ["/boxes", "/attrs/http"] {
        if let Some(Value::Array(items)) = entry.pointer_mut(list) {
            items.truncate(count);
        }
    }
    if let Some(replicas) = entry["replicas"].as_u64() {
        entry["replicas"] = json!(replicas.min(count as u64));
    }
    entry.as_object_mut().map(|fields| fields.remove("drain"));
}

fn agents<S: StateMachine>(
    simulation: &Simulation<S>,
    id: &str,
    entry: &Value,
) -> Result<Vec<(AgentId, Entry)>, String> {
    let mut entries = Map::from_iter([(id.to_owned(), entry.clone())]);
    // Simulated links need no encryption.
    for (number, on) in entry["boxes"].as_array().into_iter().flatten().enumerate() {
        if on.as_str().is_some_and(|on| !on.is_empty()) {
            entries
                .insert(format!("box.{number}"), json!({"type": "box", "box": on, "attrs": {"plain": true}}));
        }
    }
    // Omit line and column from the errors: they refer to the generated text, not to the user's file.
    let configuration =
        config::read(&Value::Object(entries).to_string(), Format::Json, &simulation.registry()).map_err(
            |findings| join(&findings, |finding| format!("{}: {}", finding.field.join("."), finding.what)),
        )?;
    Ok(configuration.agents.into_iter().collect())
}

fn join(findings: &[Finding], show: fn(&Finding) -> String) -> String {
    findings.iter().map(show).collect::<Vec<_>>().join("; ")
}

/// An arbitrary constant that gives resharding its own random stream.
const SEED_SALT: u64 = 0x7368_6172_6473;
