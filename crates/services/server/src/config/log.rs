//! The `log` attribute of an agent, and the validation of a replicated log's members.

#[cfg(feature = "service")]
mod jetstream;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::{Attrs, LogKeeper, Mistake, Port};
use ovid_log::raft::{Options, Reads};
use ovid_log::replicated::{LOG_ROUTE, MemberId};
use serde_json::{Map, Value};

use super::errors::ErrorList;
use super::tree::{Member, Node};
use super::{AgentId, Configuration, Entry, LOG_ATTR, PART_ATTR, RouteTargets};

/// The kind of log to which an agent proposes its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogChoice {
    /// No log: the agent cannot propose anything.
    None,
    /// A log in memory, lost with the process.
    Memory,
    /// A log on the disk of the agent's box.
    Local,
    /// A log that is replicated among several agents.
    Replicated(SharedLog),
}

/// A replicated log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedLog {
    /// The agents that can be members.
    pub members: BTreeSet<AgentId>,
    /// The initial voters. After bootstrap, the log itself stores its voters.
    pub voters: BTreeSet<AgentId>,
    /// The options of the replication protocol.
    pub options: Options,
}

impl LogChoice {
    /// The log that an agent's attributes select.
    pub fn of(attrs: &Attrs) -> Result<Self, Mistake> {
        match attrs.0.get(LOG_ATTR) {
            None => Ok(Self::None),
            Some(Value::String(text)) if text == "memory" => Ok(Self::Memory),
            Some(Value::String(text)) if text == "local" => Ok(Self::Local),
            Some(Value::String(text)) if text == OWN => Ok(Self::None),
            Some(Value::Object(log)) => parse_shared_log(log).map(Self::Replicated),
            Some(other) => {
                let what = format!(
                    "expected \"local\", \"memory\" or {{\"members\": [\"<agent>\", ...]}}, found {other}"
                );
                Err(Mistake::in_attr(LOG_ATTR, what))
            }
        }
    }

    /// Where the log is kept.
    pub fn keeper(&self) -> LogKeeper {
        match self {
            Self::None => LogKeeper::Nothing,
            Self::Memory => LogKeeper::Memory,
            Self::Local => LogKeeper::Disk,
            Self::Replicated(_) => LogKeeper::Members,
        }
    }
}

impl Entry {
    /// Whether a running agent can switch from this entry to `new` without a restart. Compares the type, the
    /// box and the attributes. The lists of log members may differ, since they only affect routes.
    pub fn can_become(&self, new: &Self) -> bool {
        (self.on, &self.kind) == (new.on, &new.kind) && static_attrs(&self.attrs) == static_attrs(&new.attrs)
    }

    /// Whether the entry has a replicated log.
    pub fn is_replicated(&self) -> bool {
        matches!(self.log, LogChoice::Replicated(_))
    }

    /// Whether the agent implements a log itself, so that it needs only a store from its box.
    #[doc(hidden)]
    pub fn has_own_log(&self) -> bool {
        self.attrs.0.get(LOG_ATTR).is_some_and(|log| log == OWN)
    }

    /// The name of the folder that holds the log of the agent `id`, if the log is on disk.
    #[cfg(feature = "service")]
    #[doc(hidden)]
    pub fn log_folder(&self, id: &AgentId) -> Option<String> {
        let end = match self.log {
            LogChoice::Local => "local",
            LogChoice::Replicated(_) => "store",
            LogChoice::None | LogChoice::Memory => return None,
        };
        Some(format!("{}.{end}", super::file_name_of(id.as_str())))
    }
}

/// The attributes, excluding those that may change at run time: the log's members, its preferred leader and
/// its backup.
fn static_attrs(attrs: &Attrs) -> Attrs {
    let mut attrs = attrs.clone();
    attrs.0.remove(super::BACKUP_ATTR);
    if let Some(Value::Object(log)) = attrs.0.get_mut(LOG_ATTR) {
        log.remove("members");
        log.remove("voters");
    }
    if let Some(Value::Object(part)) = attrs.0.get_mut(PART_ATTR) {
        part.remove("leads");
    }
    attrs
}

const OWN: &str = "own";
pub(super) const JETSTREAM: &str = "jetstream";
const NAMES: [&str; 8] = [
    "members",
    "voters",
    "election_ms",
    "heartbeat_ms",
    "reads",
    "compact_bytes",
    "keep_after_ms",
    JETSTREAM,
];

/// Parses the object form of the `log` attribute.
fn parse_shared_log(log: &Map<String, Value>) -> Result<SharedLog, Mistake> {
    if let Some(name) = log.keys().find(|name| !NAMES.contains(&name.as_str())) {
        return Err(in_log(name, format!("unknown field; expected one of {}", NAMES.join(", "))));
    }
    #[cfg(feature = "service")]
    jetstream::JetStreamChoice::of(log)?;
    if log.contains_key(JETSTREAM) && !cfg!(feature = "service") {
        return Err(in_log(JETSTREAM, "is not available in this build; it needs the feature `service`"));
    }
    // For a JetStream log, `members` may be omitted. The members are then inferred once all entries are read.
    let members = ids(log, "members")?.or_else(|| log.contains_key(JETSTREAM).then(BTreeSet::new));
    let members = members.ok_or_else(|| in_log("members", "is required"))?;
    let voters = ids(log, "voters")?.unwrap_or_else(|| members.clone());
    if let Some(stray) = voters.difference(&members).next() {
        return Err(in_log("voters", format!("{stray} is a voter but is not listed in \"members\"")));
    }
    let mut numbers = BTreeMap::new();
    for id in &members {
        if let Some(other) = numbers.insert(MemberId::of(id.as_str()), id) {
            let what = format!("{other} and {id} hash to the same member id; rename one of them");
            return Err(in_log("members", what));
        }
    }
    let default = Options::default();
    let options = Options {
        election: ms(log, "election_ms")?.unwrap_or(default.election),
        heartbeat: ms(log, "heartbeat_ms")?.unwrap_or(default.heartbeat),
        reads: reads(log)?,
        compact_bytes: bytes(log, "compact_bytes")?.unwrap_or(default.compact_bytes),
        keep_after: ms(log, "keep_after_ms")?.unwrap_or(default.keep_after),
        ..default
    };
    options.check().map_err(|error| Mistake::in_attr(LOG_ATTR, error.to_string()))?;
    Ok(SharedLog { members, voters, options })
}

fn in_log(name: &str, what: impl Into<String>) -> Mistake {
    let mut mistake = Mistake::in_attr(LOG_ATTR, what);
    mistake.field.push(name.to_owned());
    mistake
}

fn ids(log: &Map<String, Value>, name: &str) -> Result<Option<BTreeSet<AgentId>>, Mistake> {
    let Some(value) = log.get(name) else { return Ok(None) };
    let invalid = || in_log(name, format!("expected a list of agent ids, found {value}"));
    let list = value.as_array().ok_or_else(invalid)?;
    if list.is_empty() {
        return Err(in_log(name, "is empty; list the agents that belong to the log"));
    }
    let mut ids = BTreeSet::new();
    for id in list {
        let id: AgentId = id.as_str().ok_or_else(invalid)?.parse().map_err(|_| invalid())?;
        if let Some(twice) = ids.replace(id) {
            return Err(in_log(name, format!("lists {twice} twice")));
        }
    }
    Ok(Some(ids))
}

fn ms(log: &Map<String, Value>, name: &str) -> Result<Option<Duration>, Mistake> {
    let Some(value) = log.get(name) else { return Ok(None) };
    match value.as_u64() {
        Some(ms @ 1..=MS_MAX) => Ok(Some(Duration::from_millis(ms))),
        _ => Err(in_log(name, format!("expected whole milliseconds from 1 to {MS_MAX}, found {value}"))),
    }
}

fn bytes(log: &Map<String, Value>, name: &str) -> Result<Option<u64>, Mistake> {
    let Some(value) = log.get(name) else { return Ok(None) };
    match value.as_u64() {
        Some(bytes @ 1..) => Ok(Some(bytes)),
        _ => Err(in_log(name, format!("expected a whole number of bytes, at least 1, found {value}"))),
    }
}

/// A sanity limit for all durations.
const MS_MAX: u64 = 600_000;

fn reads(log: &Map<String, Value>) -> Result<Reads, Mistake> {
    match log.get("reads").map(|reads| reads.as_str()) {
        None | Some(Some("index")) => Ok(Reads::Index),
        Some(Some("lease")) => Ok(Reads::Lease),
        Some(_) => Err(in_log("reads", format!("expected \"index\" or \"lease\", found {}", log["reads"]))),
    }
}

/// Validates each replicated log once all entries are read, and adds routes between its members.
pub(super) fn check_and_connect(errors: &mut ErrorList<'_>, configuration: &mut Configuration, root: &Node) {
    #[cfg(feature = "service")]
    jetstream::complete(errors, configuration, root);
    let agents = configuration.agents.iter();
    let shared = agents
        .filter_map(|(id, entry)| Some((id.clone(), entry.kind.clone(), shared_log_of(entry)?.clone())));
    let shared: Vec<(AgentId, String, SharedLog)> = shared.collect();
    // Group the agents by log: comparing the long member lists pairwise would be too slow.
    let mut logs: BTreeMap<&SharedLog, Vec<(&AgentId, &str)>> = BTreeMap::new();
    for (id, kind, log) in &shared {
        logs.entry(log).or_default().push((id, kind));
    }
    for (log, agents) in &logs {
        let kind = agents[0].1;
        let complete = agents.iter().map(|(id, _)| *id).eq(&log.members);
        let matching = complete && agents.iter().all(|(_, other)| *other == kind);
        for (id, _) in agents {
            let Some(member) = root.member(id.as_str()) else { continue };
            let before = errors.count();
            check_route(errors, member, id);
            if !matching {
                check_members(errors, configuration, root, member, id, log, agents);
            }
            if errors.count() > before {
                continue;
            }
            if let Some(entry) = configuration.agents.get_mut(id) {
                let others = log.members.iter().filter(|other| other != id);
                let targets = others.map(|other| (other.clone(), Port::LOG)).collect();
                entry.routes.insert(LOG_ROUTE.to_owned(), RouteTargets(targets));
            }
        }
    }
}

fn shared_log_of(entry: &Entry) -> Option<&SharedLog> {
    match &entry.log {
        LogChoice::Replicated(log) => Some(log),
        _ => None,
    }
}

/// Reports a route in the file whose name is reserved for the implicit route between a log's members.
fn check_route(errors: &mut ErrorList<'_>, member: &Member, id: &AgentId) {
    if let Some(route) = member.node.member("routes").and_then(|routes| routes.node.member(LOG_ROUTE)) {
        let what = "is generated automatically for the members of a replicated log; remove it";
        errors.report(route.at, &[id.as_str(), "routes", LOG_ROUTE], what);
    }
}

/// Checks one member's `log` attribute against the other members. `matching` lists the agents with an
/// identical attribute, sorted by id.
fn check_members(
    errors: &mut ErrorList<'_>,
    configuration: &Configuration,
    root: &Node,
    member: &Member,
    id: &AgentId,
    log: &SharedLog,
    matching: &[(&AgentId, &str)],
) {
    let report = |errors: &mut ErrorList<'_>, what: String| {
        errors.report_in(member, &in_log("members", what), true);
    };
    let kind = configuration.agents.get(id).map_or_default(|entry| entry.kind.clone());
    if !log.members.contains(id) {
        report(errors, format!("must include {id} itself"));
    }
    for other in log.members.iter().filter(|other| *other != id) {
        let Some(entry) = configuration.agents.get(other) else {
            // Do not report an agent as missing if its entry exists but is invalid.
            if root.member(other.as_str()).is_none() {
                let suggestion = errors.suggest_agent(other.as_str(), root);
                report(errors, format!("there is no agent \"{other}\"{suggestion}"));
            }
            continue;
        };
        if entry.kind != kind {
            let what = format!(
                "{other} is of type {:?}, but all members of a log must have the same type, here {kind:?}",
                entry.kind
            );
            report(errors, what);
        } else if matching.binary_search_by_key(&other, |(id, _)| id).is_err() {
            report(
                errors,
                format!("{other} has a different \"log\"; it must be the same for all members of a log"),
            );
        }
    }
}

impl Configuration {
    /// The members of each replicated log.
    pub fn shared_logs(&self) -> BTreeSet<BTreeSet<AgentId>> {
        let logs: BTreeSet<_> =
            self.agents.values().filter_map(shared_log_of).map(|log| &log.members).collect();
        logs.into_iter().cloned().collect()
    }
}
