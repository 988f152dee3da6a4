//! Changes of running services: which ones would lose data, and what has not happened yet.

use std::collections::{BTreeMap, BTreeSet};

use crate::agent::LogStatus;
use crate::config::{AgentId, Configuration, Entry, LogChoice, Part};

/// What a running agent reports about itself.
#[derive(Clone, Copy, Debug)]
pub struct Reported<'a> {
    pub counters: &'a BTreeMap<String, u64>,
    pub log: Option<&'a LogStatus>,
}

/// The agents of each shard of a service, standbys included, by the shard's number.
pub type Shards<'c> = BTreeMap<u32, Vec<(&'c AgentId, &'c Entry)>>;

impl Configuration {
    /// The shards of each service.
    pub fn services(&self) -> BTreeMap<String, Shards<'_>> {
        let mut services: BTreeMap<String, Shards<'_>> = BTreeMap::new();
        for (id, entry) in &self.agents {
            if let Some(Part { service, shard: Some(shard), .. }) = entry.part() {
                services.entry(service).or_default().entry(shard).or_default().push((id, entry));
            }
        }
        services
    }

    /// Fails if a service would lose sight of its data under the configuration `new`. `log_of` gives the state of a
    /// running member's log, as far as it is known.
    pub fn check_change(
        &self,
        new: &Self,
        log_of: impl Fn(&AgentId) -> Option<LogStatus>,
    ) -> Result<(), String> {
        let before = self.services();
        for (service, after) in new.services() {
            let is_local =
                |(id, entry): (&AgentId, &Entry)| id.as_str() == service && entry.log == LogChoice::Local;
            if self.agents.iter().any(is_local) {
                return Err(format!("{service}: {LOCAL_LOG}"));
            }
            let Some(before) = before.get(&service) else { continue };
            if after.len() < before.len() {
                let count = before.len();
                return Err(format!(
                    "{service} has {count} shards, and cannot have fewer: data moves only to new ones"
                ));
            }
            for ((shard, before), after) in before.iter().zip(after.values()) {
                check_shard(before, after, &log_of)
                    .map_err(|what| format!("{service}, shard {shard}: {what}"))?;
            }
        }
        Ok(())
    }

    /// One line for each thing that the running services still have to do until they are as configured. `reports` has
    /// the agents that could be asked, by id.
    pub fn pending_moves(&self, reports: &BTreeMap<&str, Reported<'_>>) -> Vec<String> {
        let mut lines = Vec::new();
        for (service, shards) in self.services() {
            let counter = |id: &AgentId, name: &str| reports.get(id.as_str())?.counters.get(name).copied();
            let divided =
                self.parts_of(&service).into_iter().filter_map(|(id, _)| counter(id, "shards")).max();
            if let Some(divided) = divided.filter(|divided| *divided < shards.len() as u64) {
                let moved = shards.values().filter_map(|members| {
                    members.iter().filter_map(|(id, _)| counter(id, "keys_moved")).max()
                });
                let (all, moved) = (shards.len(), moved.reduce(u64::saturating_add));
                let moved = moved.map(|keys| format!("; {keys} keys have moved")).unwrap_or_default();
                lines.push(format!("{service}: grows from {divided} to {all} shards{moved}"));
            }
            for (shard, members) in &shards {
                lines.extend(
                    pending_voters(members, reports).map(|what| format!("{service}, shard {shard}: {what}")),
                );
            }
        }
        lines
    }
}

fn check_shard(
    before: &[(&AgentId, &Entry)],
    after: &[(&AgentId, &Entry)],
    log_of: impl Fn(&AgentId) -> Option<LogStatus>,
) -> Result<(), String> {
    for (id, entry) in before {
        if after.iter().any(|(_, new)| new.log.keeper() != entry.log.keeper()) {
            return Err(LOCAL_LOG.to_owned());
        }
        if after.iter().any(|(other, new)| new.on == entry.on && other != id) {
            return Err(format!(
                "{} has another place in \"boxes\", and agents are named after their place; add boxes at the end, and write null for one that is gone",
                entry.on
            ));
        }
        let Some(log) = log_of(id).filter(|log| log.leader.is_some() && entry.goal().is_some()) else {
            continue;
        };
        let voters = voters_of(&log);
        let staying = after.iter().filter(|(id, _)| voters.contains(id.as_str())).count();
        if !voters.is_empty() && staying <= voters.len() / 2 {
            let names = Vec::from_iter(voters).join(", ");
            return Err(format!(
                "its data is at {names}, and no majority of them would be left; \"drain\" their boxes first"
            ));
        }
    }
    Ok(())
}

fn pending_voters(members: &[(&AgentId, &Entry)], reports: &BTreeMap<&str, Reported<'_>>) -> Option<String> {
    let goal = members.first()?.1.goal()?;
    let mut logs = members.iter().filter_map(|(id, _)| Some((id.as_str(), reports.get(id.as_str())?.log?)));
    if logs.clone().any(|(_, log)| log.role == "waiting") && logs.clone().all(|(_, log)| log.term == 0) {
        return Some("its log begins when all boxes of the service run".to_owned());
    }
    let newest = logs.clone().map(|(_, log)| log).max_by_key(|log| (log.committed, log.leader.is_some()))?;
    if newest.leader.is_none() {
        return Some("has no leader".to_owned());
    }
    let voters = voters_of(newest);
    if newest.changing || !voters.iter().eq(&goal.voters) {
        return Some(format!(
            "moves from {} to {}",
            Vec::from_iter(voters).join(", "),
            goal.voters.join(", ")
        ));
    }
    logs.find(|(id, _)| !goal.is_voter(id)).map(|(id, _)| format!("{id} has not deleted its copy yet"))
}

fn voters_of(log: &LogStatus) -> BTreeSet<&str> {
    log.members.iter().filter(|member| member.votes).map(|member| member.name.as_str()).collect()
}

const LOCAL_LOG: &str = "records do not move between a local log and replicas, so the service would begin empty; \
                         stop its boxes and start them with the new file if that is meant";
