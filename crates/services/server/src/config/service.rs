//! Services: configuration entries with `replicas`, `shards` or `boxes`. Each such entry expands into several
//! agents, which are spread over the listed boxes.
//!
//! Expansion happens before any other validation. Later stages never see service entries, and running boxes
//! receive only ordinary agents. For a service named `store`:
//!
//! - `store-2` is the member on the second of its `boxes`, and `store-2.s3` is that box's member of the third
//!   shard. Members are named after their box's position in the list, so a removed box leaves a `null` as a
//!   placeholder.
//! - With `replicas`, every box has an agent for every shard, but only `replicas` of them vote. The
//!   non-voting agents are **standbys** and hold no data. When a new configuration changes the voters, the
//!   old ones keep running as standbys, so they can hand their log over to the new ones.
//! - `store@2` is the **front** on the second box: a proxy that forwards each request to the right shard
//!   ([`ovid_log::front`]). Every box with an agent that sends to the service gets a front, and that agent's
//!   route is redirected to it.
//!
//! An error in the generated entries is reported once, at the service's entry.

mod changes;
mod expand;
mod own_fronts;
mod placement;

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Attrs, Gateway, Mistake, OwnFronts, Registry};
use ovid_log::front::SHARDS_MAX;
use ovid_log::replicated::Goal;
use serde::{Deserialize, Serialize};

pub use self::changes::Reported;
pub(super) use self::expand::expand;
use self::placement::placement;
use super::errors::ErrorList;
use super::tree::{Member, Node, Value};
use super::{AgentId, BOX_TYPE, Configuration, Entry, LOG_ATTR, LogChoice};

/// The attribute that marks an agent as part of a service. Expansion generates the attribute, and the box
/// removes it before creating the agent.
pub const PART_ATTR: &str = "ovid.part";

/// The fields that make an entry a service.
pub(super) const SERVICE_FIELDS: [&str; 4] = ["replicas", "shards", "boxes", "drain"];

/// An agent's role in its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// The id of the service's entry.
    pub service: String,
    /// The agent's shard, starting at 1. `None` for a front.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Whether the agent is the preferred leader of its shard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leads: bool,
}

impl Part {
    /// Parses the role from an agent's attributes.
    pub fn of(attrs: &Attrs) -> Result<Option<Self>, Mistake> {
        let Some(value) = attrs.0.get(PART_ATTR) else { return Ok(None) };
        Self::deserialize(value).map(Some).map_err(|error| Mistake::in_attr(PART_ATTR, error.to_string()))
    }

    /// The zero-based shard index for [`Setup::with_shard`](ovid_agent::Setup::with_shard).
    pub(crate) fn index(&self) -> u32 {
        self.shard.unwrap_or(1).saturating_sub(1)
    }
}

/// The id of the member of `shard` on the box at `position` in the service's `boxes` list. Both numbers start
/// at 1.
pub fn member_name(service: &str, shard: usize, position: usize) -> String {
    if shard == 1 { format!("{service}-{position}") } else { format!("{service}-{position}.s{shard}") }
}

impl Entry {
    /// The agent's role, if it is part of a service.
    pub fn part(&self) -> Option<Part> {
        Part::of(&self.attrs).ok().flatten()
    }

    /// The desired membership of the agent's log, if the agent is a member of a service's replicated log.
    pub fn goal(&self) -> Option<Goal> {
        let LogChoice::Replicated(log) = &self.log else { return None };
        let leads = self.part()?.leads;
        let voters = log.voters.iter().map(ToString::to_string).collect();
        let standbys = log.members.difference(&log.voters).map(ToString::to_string).collect();
        Some(Goal { voters, standbys, leads })
    }

    #[doc(hidden)]
    pub fn is_on_jetstream(&self) -> bool {
        self.attrs.0.get(LOG_ATTR).is_some_and(|log| log.get(super::log::JETSTREAM).is_some())
    }

    /// Whether the agent `id` is a standby: it belongs to a service but should hold none of its data.
    pub fn is_standby(&self, id: &AgentId) -> bool {
        self.goal().is_some_and(|goal| !goal.is_voter(id.as_str()))
    }
}

impl Configuration {
    /// The agents that handle requests to `service`: its fronts or, if it has none, the members of its
    /// shards.
    pub fn parts_of(&self, service: &str) -> Vec<(&AgentId, &Entry)> {
        let part = |entry: &Entry| entry.part().filter(|part| part.service == service);
        let parts = self.agents.iter().filter_map(|(id, entry)| Some((id, entry, part(entry)?)));
        let (fronts, members): (Vec<_>, Vec<_>) = parts.partition(|(_, _, part)| part.shard.is_none());
        let usable = if fronts.is_empty() { members } else { fronts };
        usable
            .into_iter()
            .map(|(id, entry, _)| (id, entry))
            .filter(|(id, entry)| !entry.is_standby(id))
            .collect()
    }
}

/// A parsed service entry.
struct Service<'a> {
    entry: &'a Member,
    kind: &'a str,
    /// `None` marks a removed box.
    boxes: Vec<Option<BoxAddress>>,
    /// For each shard, the positions of its voters in `boxes`. The preferred leader comes first.
    shards: Vec<Vec<usize>>,
    /// Whether the members of a shard share a log.
    is_replicated: bool,
    /// Whether other agents can send to the service.
    has_fronts: bool,
    own_fronts: Option<OwnFronts>,
    gateway: Option<Gateway>,
}

/// The valid services of a configuration by id, and the ids of the invalid ones.
type Services<'a> = (BTreeMap<&'a str, Service<'a>>, BTreeSet<String>);

/// Whether an entry describes a service.
fn is_service(member: &Member) -> bool {
    let is_box = member.node.member("type").is_some_and(|kind| text(&kind.node) == Some(BOX_TYPE));
    !is_box && SERVICE_FIELDS.iter().any(|name| member.node.member(name).is_some())
}

fn text(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

fn read_all<'a>(errors: &mut ErrorList<'_>, registry: &Registry, root: &'a Node) -> Services<'a> {
    let (mut services, mut invalid) = (BTreeMap::new(), BTreeSet::new());
    for entry in root.members().unwrap_or_default().iter().filter(|member| is_service(member)) {
        let before = errors.count();
        let service = read(errors, registry, entry).inspect(|service| service.check_addresses(errors));
        match service.filter(|_| errors.count() == before) {
            Some(service) => drop(services.insert(entry.name.as_str(), service)),
            None => drop(invalid.insert(entry.name.clone())),
        }
    }
    (services, invalid)
}

/// Parses one service. The result is valid only if no new errors were reported.
fn read<'a>(errors: &mut ErrorList<'_>, registry: &Registry, entry: &'a Member) -> Option<Service<'a>> {
    let id = entry.name.as_str();
    let boxes = read_boxes(errors, entry);
    let replicas = read_count(errors, entry, "replicas", u32::MAX);
    let shards = read_count(errors, entry, "shards", SHARDS_MAX);
    // An invalid type is reported later, when the entries are read.
    let kind = entry.node.member("type").and_then(|kind| text(&kind.node));
    let kind = kind.filter(|kind| registry.knows(kind))?;
    let (boxes, replicas, shards) = (boxes?, replicas?, shards?);
    let usable = read_drain(errors, entry, &boxes, replicas.is_some());
    let usable_count = usable.iter().filter(|usable| **usable).count();
    if let Some((at, count)) = replicas.filter(|(_, count)| *count as usize > usable_count) {
        let which = if usable_count < boxes.len() { " that are not drained or removed" } else { "" };
        let what = format!(
            "{count} replicas need {count} boxes, but \"boxes\" has {usable_count}{which}; \
             two replicas on one box would fail together"
        );
        errors.report(at, &[id, "replicas"], what);
    }
    let has_fronts = registry.division(kind).is_some();
    let own_fronts = registry.own_fronts(kind);
    if let Some((at, _)) = shards.filter(|(_, count)| *count > 1 && !has_fronts && own_fronts.is_none()) {
        let what = format!("type {kind:?} cannot be sharded, because its messages have no key");
        errors.report(at, &[id, "shards"], what);
    }
    let before = errors.count();
    check_log(errors, entry, replicas.is_some());
    let members = replicas.map_or(1, |(_, count)| count as usize);
    let shards = shards.map_or(1, |(_, count)| count);
    if replicas.is_none() && boxes.len() != shards as usize {
        // Require exactly one box per shard. Otherwise adding a box could move a shard, which would lose the
        // records in its local log.
        let what = format!(
            "{shards} shards need {shards} boxes, but \"boxes\" has {}; without \"replicas\", \
             each shard needs its own box",
            boxes.len()
        );
        let at = entry.node.member("boxes").map_or(entry.at, |boxes| boxes.node.at);
        errors.report(at, &[id, "boxes"], what);
    }
    if errors.count() > before || members > usable_count {
        return None;
    }
    let shards = placement(shards, members, &usable);
    let (is_replicated, gateway) = (replicas.is_some(), registry.gateway(kind));
    Some(Service { entry, kind, boxes, shards, is_replicated, has_fronts, own_fronts, gateway })
}

/// Parses a count and returns it with its offset: `None` if it is invalid, `Some(None)` if it is missing.
#[expect(clippy::option_option, reason = "a missing count has a default, an invalid one is an error")]
fn read_count(
    errors: &mut ErrorList<'_>,
    entry: &Member,
    name: &str,
    max: u32,
) -> Option<Option<(usize, u32)>> {
    let Some(count) = entry.node.member(name) else { return Some(None) };
    let number = match &count.node.value {
        Value::Number(text) => text.parse().ok().filter(|number| (1..=max).contains(number)),
        _ => None,
    };
    if number.is_none() {
        let found = match &count.node.value {
            Value::Number(text) => text,
            _ => count.node.type_name(),
        };
        let range = if max == u32::MAX { "of at least 1".to_owned() } else { format!("from 1 to {max}") };
        let what = format!("expected a whole number {range}, found {found}");
        errors.report(count.node.at, &[&entry.name, name], what);
    }
    Some(Some((count.node.at, number?)))
}

fn read_boxes(errors: &mut ErrorList<'_>, entry: &Member) -> Option<Vec<Option<BoxAddress>>> {
    let id = entry.name.as_str();
    let before = errors.count();
    let (name, nodes) = match (entry.node.member("boxes"), entry.node.member("box")) {
        (Some(boxes), one) => {
            if let Some(one) = one {
                errors.report(
                    one.at,
                    &[id, "box"],
                    "cannot be combined with \"boxes\"; remove one of the two",
                );
            }
            let Value::List(nodes) = &boxes.node.value else {
                let what =
                    format!("expected a list such as [\"127.0.0.1:4000\"], found {}", boxes.node.type_name());
                errors.report(boxes.node.at, &[id, "boxes"], what);
                return None;
            };
            if nodes.is_empty() {
                errors.report(boxes.node.at, &[id, "boxes"], "is empty; list at least one box");
            }
            ("boxes", nodes.as_slice())
        }
        (None, Some(one)) => ("box", std::slice::from_ref(&one.node)),
        (None, None) => {
            let what =
                "is missing; list the boxes of the service, such as [\"127.0.0.1:4000\", \"127.0.0.1:4001\"]";
            errors.report(entry.at, &[id, "boxes"], what);
            return None;
        }
    };
    let mut boxes = Vec::new();
    for node in nodes {
        // An empty string counts as `null`, because TOML has no null.
        let read = text(node).filter(|text| !text.is_empty()).map(BoxAddress::read);
        match read {
            Some(Ok(on)) if boxes.contains(&Some(on)) => {
                errors.report(node.at, &[id, name], format!("lists {on} twice"));
            }
            Some(Ok(on)) => boxes.push(Some(on)),
            None if matches!(node.value, Value::Null) || text(node) == Some("") => boxes.push(None),
            Some(Err(error)) => errors.report(node.at, &[id, name], error.to_string()),
            None => {
                let what =
                    format!("expected a string such as \"127.0.0.1:4000\", found {}", node.type_name());
                errors.report(node.at, &[id, name], what);
            }
        }
    }
    (errors.count() == before).then_some(boxes)
}

/// Reads `drain`, and returns for each box whether it may hold data.
fn read_drain(
    errors: &mut ErrorList<'_>,
    entry: &Member,
    boxes: &[Option<BoxAddress>],
    is_replicated: bool,
) -> Vec<bool> {
    let mut usable: Vec<bool> = boxes.iter().map(Option::is_some).collect();
    let field = [entry.name.as_str(), "drain"];
    let nodes = match entry.node.member("drain").map(|drain| &drain.node) {
        None => &[],
        Some(Node { value: Value::List(nodes), .. }) => nodes.as_slice(),
        Some(one) => std::slice::from_ref(one),
    };
    for node in nodes {
        let on = text(node).and_then(|text| BoxAddress::read(text).ok());
        match boxes.iter().position(|other| on.is_some() && *other == on) {
            Some(position) => usable[position] = false,
            None => errors.report(
                node.at,
                &field,
                "expected one of the addresses in \"boxes\"; keep a box listed there until it is drained",
            ),
        }
    }
    if !is_replicated && usable.contains(&false) {
        errors.report(entry.at, &field[..1], "only a service with \"replicas\" can drain or remove a box");
    }
    usable
}

/// Validates the `log` attribute. For a replicated service, it may hold the options of the replicated log.
fn check_log(errors: &mut ErrorList<'_>, entry: &Member, is_replicated: bool) {
    let id = entry.name.as_str();
    let log = entry.node.member("attrs").and_then(|attrs| attrs.node.member(LOG_ATTR));
    let field = [id, "attrs", LOG_ATTR];
    match log {
        None if !is_replicated => {
            let what = "a service on several boxes needs a log; set \"replicas\", or set \"log\": \"local\"";
            errors.report(entry.at, &[id], what);
        }
        None => {}
        Some(log) if log.node.members().is_some() != is_replicated => {
            let what = if is_replicated {
                "the replicas share a log; remove this attribute, or set it to options such as \
                 {\"reads\": \"lease\"}"
            } else {
                "a replicated log needs \"replicas\"; add that field, or set this to \"local\""
            };
            errors.report(log.node.at, &field, what);
        }
        Some(log) => {
            for name in ["members", "voters"] {
                if let Some(stray) = log.node.member(name) {
                    let what = "is derived from \"replicas\" and \"boxes\"; remove it";
                    errors.report(stray.at, &[id, "attrs", LOG_ATTR, name], what);
                }
            }
        }
    }
}
