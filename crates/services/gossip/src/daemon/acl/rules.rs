//! Consul's rule language, in which policies are written.
//!
//! A rule for the exact name takes precedence, then the rule with the longest prefix. If several rules have
//! the same name, `deny` wins, and otherwise the highest level.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::daemon::consul::fields::{FieldError, blocks};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rules {
    exact: Table,
    prefixes: Table,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Table(BTreeMap<Resource, BTreeMap<String, Level>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Resource {
    Key,
    Service,
    /// Sessions are named by their node.
    Session,
    Node,
    Agent,
    Event,
    Operator,
    Keyring,
    /// Write access marks a management token.
    Acl,
}

/// Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    Deny,
    Read,
    List,
    Write,
}

/// The rules for parts of Consul that this daemon does not have, so that they guard nothing.
const WITHOUT_EFFECT: [&str; 4] = ["query", "query_prefix", "mesh", "peering"];

impl Resource {
    const ALL: [(Self, &str); 9] = [
        (Self::Key, "key"),
        (Self::Service, "service"),
        (Self::Session, "session"),
        (Self::Node, "node"),
        (Self::Agent, "agent"),
        (Self::Event, "event"),
        (Self::Operator, "operator"),
        (Self::Keyring, "keyring"),
        (Self::Acl, "acl"),
    ];

    pub(super) fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    pub(super) fn has_names(self) -> bool {
        !matches!(self, Self::Operator | Self::Keyring | Self::Acl)
    }
}

impl Level {
    pub(super) const ALL: [Self; 4] = [Self::Deny, Self::Read, Self::List, Self::Write];

    pub(super) fn name(self) -> &'static str {
        ["deny", "read", "list", "write"][self as usize]
    }

    fn parse(resource: Resource, path: &str, value: &Value) -> Result<Self, FieldError> {
        let is_key = resource == Resource::Key;
        let found = Self::ALL.into_iter().find(|level| value == level.name());
        let why = if is_key { "expected read, list, write or deny" } else { "expected read, write or deny" };
        found.filter(|level| is_key || *level != Self::List).ok_or_else(|| FieldError::new(path, why))
    }
}

impl Rules {
    /// The rules of a built-in policy, which has one level for everything.
    pub(crate) fn global(level: Level) -> Self {
        Self::on_all(Resource::ALL.map(|(resource, _)| (resource, level)))
    }

    pub(super) fn grant_anything(&self) -> bool {
        let tables = self.exact.0.values().chain(self.prefixes.0.values());
        tables.flat_map(BTreeMap::values).any(|level| *level > Level::Deny)
    }

    /// Rules that apply to all names of each resource.
    pub(crate) fn on_all(levels: impl IntoIterator<Item = (Resource, Level)>) -> Self {
        let mut rules = Self::default();
        for (resource, level) in levels {
            let table = if resource.has_names() { &mut rules.prefixes } else { &mut rules.exact };
            table.add(resource, "", level);
        }
        rules
    }

    /// Reads a policy. Anything unknown is an error, because it might be meant to deny.
    pub(crate) fn parse(policy: &Value) -> Result<Self, FieldError> {
        let mut rules = Self::default();
        for (kind, value) in blocks("", policy)? {
            let stem = kind.strip_suffix("_prefix");
            let table = if stem.is_some() { &mut rules.prefixes } else { &mut rules.exact };
            let found = Resource::ALL.into_iter().find(|(_, name)| *name == stem.unwrap_or(kind));
            match found {
                Some((resource, _)) if resource.has_names() => {
                    for (name, rule) in blocks(kind, value)? {
                        table.add_rule(resource, name, &format!("{kind}.{name}"), rule)?;
                    }
                }
                Some((resource, _)) if stem.is_none() => {
                    table.add(resource, "", Level::parse(resource, kind, value)?);
                }
                _ if WITHOUT_EFFECT.contains(&&**kind) => {}
                _ => {
                    let why = "unknown; expected key, service, session, node, agent or event, each also with \
                               _prefix, or operator, keyring or acl";
                    return Err(FieldError::new(kind, why));
                }
            }
        }
        Ok(rules)
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (own, other) in [(&mut self.exact, &other.exact), (&mut self.prefixes, &other.prefixes)] {
            for (resource, levels) in &other.0 {
                for (name, level) in levels {
                    own.add(*resource, name, *level);
                }
            }
        }
    }

    pub(super) fn level(&self, resource: Resource, name: &str) -> Option<Level> {
        self.exact.of(resource).get(name).copied().or_else(|| self.prefix_level(resource, name))
    }

    /// The level of the longest prefix of `name` that has a rule.
    pub(super) fn prefix_level(&self, resource: Resource, name: &str) -> Option<Level> {
        let mut earlier = self.prefixes.of(resource).range::<str, _>((Unbounded, Included(name)));
        earlier.rfind(|(prefix, _)| name.starts_with(*prefix)).map(|(_, level)| *level)
    }

    /// The levels of all rules whose names start with `prefix`.
    pub(super) fn levels_under(&self, resource: Resource, prefix: &str) -> impl Iterator<Item = Level> {
        [&self.exact, &self.prefixes].into_iter().flat_map(move |table| {
            let later = table.of(resource).range::<str, _>((Included(prefix), Unbounded));
            later.take_while(move |(name, _)| name.starts_with(prefix)).map(|(_, level)| *level)
        })
    }
}

impl Table {
    fn of(&self, resource: Resource) -> &BTreeMap<String, Level> {
        static EMPTY: BTreeMap<String, Level> = BTreeMap::new();
        self.0.get(&resource).unwrap_or(&EMPTY)
    }

    fn add(&mut self, resource: Resource, name: &str, level: Level) {
        let known = self.0.entry(resource).or_default().entry(name.to_owned()).or_insert(level);
        *known = if level.min(*known) == Level::Deny { Level::Deny } else { level.max(*known) };
    }

    fn add_rule(
        &mut self,
        resource: Resource,
        name: &str,
        path: &str,
        rule: &Value,
    ) -> Result<(), FieldError> {
        let fields = blocks(path, rule)?;
        for (field, value) in &fields {
            let path = format!("{path}.{field}");
            match field.as_str() {
                "policy" => self.add(resource, name, Level::parse(resource, &path, value)?),
                "intentions" if resource == Resource::Service => {}
                _ => return Err(FieldError::new(&path, "unknown; expected `policy`")),
            }
        }
        if fields.iter().all(|(field, _)| *field != "policy") {
            return Err(FieldError::new(path, "the rule needs a `policy`"));
        }
        Ok(())
    }
}
