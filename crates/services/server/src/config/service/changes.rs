//! Reconfiguration of running services: rejects changes that would lose data, and reports the steps still
//! pending.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::LogStatus;
use ovid_agent::grid::BoxAddress;

use crate::config::{AgentId, Configuration, Entry, LogChoice, Part};

/// The status that a running agent reports.
#[derive(Clone, Copy, Debug)]
pub struct Reported<'a> {
    pub counters: &'a BTreeMap<String, u64>,
    pub log: Option<&'a LogStatus>,
}

/// The agents of each shard of a service, by shard number. Includes the standbys, which do not vote and hold
/// no data.
pub(crate) type Shards<'c> = BTreeMap<u32, Vec<(&'c AgentId, &'c Entry)>>;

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

    /// Fails if a service would lose access to its data under the configuration `new`. `log_of` returns the
    /// log status of a running member, if known. `runs` returns whether a box is known to be running.
    pub fn check_change(
        &self,
        new: &Self,
        log_of: impl Fn(&AgentId) -> Option<LogStatus>,
        runs: impl Fn(BoxAddress) -> bool,
    ) -> Result<(), String> {
        self.check_moved_agents(new, &runs)?;
        let mut before = self.services();
        if let Some(service) = before.keys().find(|service| new.has_local_log(service)) {
            return Err(format!("{service}: {OTHER_LOG}"));
        }
        for (service, after) in new.services() {
            if self.has_local_log(&service) {
                return Err(format!("{service}: {LOCAL_LOG}"));
            }
            // If the old configuration listed the members as individual agents instead of as a service, match
            // them by name to the members of the new first shard.
            let by_hand = || {
                let members = after.values().take(1).flatten();
                Shards::from([(1, members.filter_map(|(id, _)| self.agents.get_key_value(*id)).collect())])
            };
            let before = before.remove(&service).unwrap_or_else(by_hand);
            if after.len() < before.len() {
                let count = before.len();
                return Err(format!(
                    "{service} has {count} shards and cannot have fewer, because data moves only to new shards"
                ));
            }
            for ((shard, before), after) in before.iter().zip(after.values()) {
                check_positions(before, after)
                    .and_then(|()| check_holders(before, after, &log_of, &runs))
                    .map_err(|what| format!("{service}, shard {shard}: {what}"))?;
            }
        }
        Ok(())
    }

    /// Fails if so many of a log's separate entries leave their running boxes that its data stays behind.
    fn check_moved_agents(&self, new: &Self, runs: impl Fn(BoxAddress) -> bool) -> Result<(), String> {
        let moves = |id: &&AgentId| match (self.agents.get(*id), new.agents.get(*id)) {
            (Some(old), Some(new)) => new.part().is_none() && old.on != new.on && runs(old.on),
            _ => false,
        };
        for (id, entry) in self.agents.iter().filter(|(id, entry)| entry.part().is_none() && moves(id)) {
            let is_left_behind = match &entry.log {
                LogChoice::Local => true,
                LogChoice::Replicated(_) if entry.is_on_jetstream() => false,
                LogChoice::Replicated(log) => log.voters.iter().filter(moves).count() * 2 >= log.voters.len(),
                LogChoice::None | LogChoice::Memory => false,
            };
            if is_left_behind {
                return Err(format!("{id}: {LEFT_BEHIND}"));
            }
        }
        Ok(())
    }

    fn has_local_log(&self, agent: &str) -> bool {
        self.agents.iter().any(|(id, entry)| id.as_str() == agent && entry.log == LogChoice::Local)
    }

    /// Returns one line for each service in which some shard has none of its voters in `reports`.
    pub fn unseen_shards(&self, reports: &BTreeMap<&str, Reported<'_>>) -> Vec<String> {
        let is_seen =
            |(id, entry): &(&AgentId, &Entry)| !entry.is_standby(id) && reports.contains_key(id.as_str());
        let line = |(service, shards): (String, Shards<'_>)| {
            let unseen = shards.iter().filter(|(_, members)| !members.iter().any(is_seen));
            let unseen: Vec<String> = unseen.map(|(shard, _)| shard.to_string()).collect();
            (!unseen.is_empty())
                .then(|| format!("{service}: no reachable box has shard {}", unseen.join(", ")))
        };
        self.services().into_iter().filter_map(line).collect()
    }

    /// Returns one line for each step that the running services must still complete to match the
    /// configuration. `reports` holds the reachable agents, by id.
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
                let moved = moved.map_or_default(|keys| format!("; {keys} keys have moved"));
                lines.push(format!("{service}: growing from {divided} to {all} shards{moved}"));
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

fn check_positions(before: &[(&AgentId, &Entry)], after: &[(&AgentId, &Entry)]) -> Result<(), String> {
    let kind = |entry: &Entry| (entry.log.keeper(), entry.is_on_jetstream());
    for (id, entry) in before {
        if let Some((_, new)) = after.iter().find(|(_, new)| kind(new) != kind(entry)) {
            let gets_replicas =
                entry.log == LogChoice::Local && new.is_replicated() && !new.is_on_jetstream();
            return Err(if gets_replicas { LOCAL_LOG } else { OTHER_LOG }.to_owned());
        }
        if after.iter().any(|(other, new)| new.on == entry.on && other != id) {
            return Err(format!(
                "{} has changed its position in \"boxes\", but agents are named after that position; \
                 add boxes at the end, and replace a removed box with null",
                entry.on
            ));
        }
    }
    Ok(())
}

/// Fails unless enough of the members that hold a shard's data remain in the new configuration.
fn check_holders(
    before: &[(&AgentId, &Entry)],
    after: &[(&AgentId, &Entry)],
    log_of: impl Fn(&AgentId) -> Option<LogStatus>,
    runs: impl Fn(BoxAddress) -> bool,
) -> Result<(), String> {
    let Some((first_id, first)) = before.first() else { return Ok(()) };
    let log = before.iter().find_map(|(id, _)| log_of(id));
    let goal = if let LogChoice::Replicated(log) = &first.log { Some(&log.voters) } else { None };
    let is_on_jetstream = first.is_on_jetstream();
    let holders: BTreeSet<&str> = match (&log, &goal) {
        _ if first.log == LogChoice::Local => BTreeSet::from([first_id.as_str()]),
        (_, Some(goal)) if is_on_jetstream || log.is_none() => goal.iter().map(AgentId::as_str).collect(),
        (Some(log), Some(_)) if log.leader.is_some() => voters_of(log),
        _ => return Ok(()),
    };
    // This box knows the actual voters only if it hosts an active member. If it hosts only a standby,
    // `holders` is a guess from the configured voters. A configured voter whose box is not running may never
    // have received the log, so it may be removed.
    let is_guessed = goal.is_some() && log.is_none() && !is_on_jetstream;
    let box_of = |members: &[(&AgentId, &Entry)], name: &str| {
        members.iter().find(|(id, _)| id.as_str() == name).map(|(_, entry)| entry.on)
    };
    // If this box missed an earlier configuration change, `before` may lack some voters. Such a voter counts
    // as staying if it is in `after`.
    let stays = |name: &&&str| match (box_of(before, name), box_of(after, name)) {
        // A stopped box may have been moved to the new address together with its data folder.
        (old, Some(new)) => old.is_none_or(|old| old == new || !runs(old)),
        (old, None) => is_guessed && !old.is_some_and(&runs),
    };
    let left = holders.iter().filter(stays).count();
    let (needed, what) = match goal {
        _ if is_on_jetstream => (
            1,
            "none of these members would remain, but the stream may have dropped old messages; \
             raise \"replicas\" first",
        ),
        Some(_) => {
            (holders.len() / 2 + 1, "no majority of these members would remain; \"drain\" their boxes first")
        }
        None => (1, LEFT_BEHIND),
    };
    if holders.is_empty() || left >= needed {
        return Ok(());
    }
    Err(format!("its data is held by {}, and {what}", Vec::from_iter(holders).join(", ")))
}

fn pending_voters(members: &[(&AgentId, &Entry)], reports: &BTreeMap<&str, Reported<'_>>) -> Option<String> {
    let goal = members.first()?.1.goal()?;
    let mut logs = members.iter().filter_map(|(id, _)| Some((id.as_str(), reports.get(id.as_str())?.log?)));
    if logs.clone().any(|(_, log)| log.role == "waiting") && logs.clone().all(|(_, log)| log.term == 0) {
        return Some(
            "waiting for all boxes of the service to start, so that the log can bootstrap".to_owned(),
        );
    }
    let newest = logs.clone().map(|(_, log)| log).max_by_key(|log| (log.committed, log.leader.is_some()))?;
    if newest.leader.is_none() {
        return Some("has no leader".to_owned());
    }
    let voters = voters_of(newest);
    if newest.changing || !voters.iter().eq(&goal.voters) {
        return Some(format!(
            "moving from {} to {}",
            Vec::from_iter(voters).join(", "),
            goal.voters.join(", ")
        ));
    }
    // A member of a JetStream log counts as a voter even before it has read the stream, so also check that
    // each voter has the log.
    let is_behind = |log: &LogStatus| ["waiting", "repairing"].contains(&log.role.as_str());
    if let Some((id, _)) = logs.clone().find(|(id, log)| goal.is_voter(id) && is_behind(log)) {
        return Some(format!("{id} does not have the log yet"));
    }
    logs.find(|(id, _)| !goal.is_voter(id)).map(|(id, _)| format!("{id} has not deleted its copy yet"))
}

fn voters_of(log: &LogStatus) -> BTreeSet<&str> {
    log.members.iter().filter(|member| member.votes).map(|member| member.name.as_str()).collect()
}

const LEFT_BEHIND: &str =
    "the data would be left behind; stop that agent's box, and move the data folder to the new box";
const LOCAL_LOG: &str = "a local log can be converted only when its box starts; stop the boxes, \
    and restart them with the new file";
const OTHER_LOG: &str = "records cannot be migrated to this kind of log, so it would begin empty; \
                         if that is intended, stop the boxes, move their data away, and restart them";
