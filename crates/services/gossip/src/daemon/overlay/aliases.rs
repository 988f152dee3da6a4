//! Alias checks, which mirror the health of another service or member.
//!
//! An alias has the worst status among its target's checks, including the member-level checks. If one of
//! those checks is itself an alias on this member, its own target's checks are used instead. A cycle of
//! aliases therefore neither oscillates nor stays critical.

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use super::Overlay;
use crate::daemon::directory::liveness;
use crate::daemon::model::{Alias, Check, Status};

impl Overlay {
    /// Updates the alias checks if the directory has changed. Returns whether it has.
    pub(super) fn update_aliases(&mut self, now: Time) -> bool {
        let index = Some(self.directory.index());
        if self.aliases.is_empty() || std::mem::replace(&mut self.aliases_updated_at, index) == index {
            return false;
        }
        for id in std::mem::take(&mut self.aliases) {
            if let Some(alias) = self.alias(&id) {
                let result = self.resolve(&id, alias);
                self.checks.set_alias_result(now, &id, result);
                self.aliases.insert(id);
            }
        }
        true
    }

    fn alias(&self, check: &str) -> Option<&Alias> {
        self.checks.definition(check)?.alias.as_ref()
    }

    /// The status and output of the alias check `id`.
    fn resolve(&self, id: &str, alias: &Alias) -> (Status, String) {
        let mut worst = (Status::Passing, "all aliased checks are passing".to_owned());
        let (mut seen, mut targets) = (SortedSet::from([id]), vec![alias]);
        while let Some(Alias { node, service }) = targets.pop() {
            let node = if node.is_empty() { self.directory.own() } else { node };
            let Some(member) = self.directory.node(node) else {
                return (Status::Critical, format!("there is no member {node:?}"));
            };
            let checks: Vec<&Check> = match self.directory.service(node, service) {
                Some(instance) => instance.checks().collect(),
                None if service.is_empty() => {
                    self.directory.checks_of(node).filter(|check| check.service.is_empty()).collect()
                }
                None => return (Status::Critical, format!("{node} has no service with the id {service:?}")),
            };
            for check in [liveness(member)].into_iter().chain(checks) {
                match self.alias(&check.id).filter(|_| node == self.directory.own()) {
                    Some(next) => targets.extend(seen.insert(&check.id).then_some(next)),
                    None if check.status > worst.0 => {
                        worst = (check.status, format!("the check {:?} of {node} is not passing", check.id));
                    }
                    None => {}
                }
            }
        }
        worst
    }
}
