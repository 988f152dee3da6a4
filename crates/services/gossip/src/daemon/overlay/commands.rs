//! Executes commands from clients and operators.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::time::Time;
use serde::Serialize;

use super::{CHECK, Overlay, SERVICE, TAGS};
use crate::daemon::checks::{self, CHECKS_MAX};
use crate::daemon::cluster::{ITEM_BYTES_MAX, ITEMS_BYTES_MAX};
use crate::daemon::model::{CheckDefinition, Command, Service};
use crate::daemon::registrations::Registered;
use crate::daemon::tags;

impl Overlay {
    /// Validates a command before it is persisted.
    pub(in crate::daemon) fn validate(&self, command: &Command) -> Result<(), String> {
        let valid = |check: &CheckDefinition| checks::validate(check).map_err(|error| error.to_string());
        match command {
            Command::Register { checks, .. } => checks.iter().try_for_each(valid),
            Command::RegisterCheck { check } => {
                let service = &check.service;
                if !service.is_empty() && self.directory.service(self.directory.own(), service).is_none() {
                    return Err(format!("this member has no service {service:?}"));
                }
                valid(check)
            }
            Command::ChangeTags { changes } => tags::changed(&self.tags, changes).map(drop),
            _ => Ok(()),
        }
    }

    /// Fails if this member could not publish all of `wanted`.
    pub(in crate::daemon) fn has_room_for(&self, wanted: &Registered) -> Result<(), String> {
        if wanted.checks.len() > CHECKS_MAX {
            return Err(format!("there are {} checks, and the limit is {CHECKS_MAX}", wanted.checks.len()));
        }
        let services = wanted.services.iter().map(|(id, service)| (id.as_str(), json(service).len()));
        let checks = wanted
            .checks
            .iter()
            .map(|(id, check)| (id.as_str(), json(&[id, &check.name, &check.notes, &check.service]).len()));
        let is_kept = |key: &str| !key.starts_with(SERVICE) && !key.starts_with(CHECK) && key != TAGS;
        let kept = self.own_items().filter(|(key, _)| is_kept(key));
        let mut total: usize = kept.map(|(key, value)| key.len() + value.len()).sum();
        for (id, bytes) in services.chain(checks).chain([(TAGS, json(&wanted.tags).len())]) {
            let bytes = id.len() + bytes + ITEM_OVERHEAD_BYTES;
            if bytes > ITEM_BYTES_MAX {
                return Err(format!("{id:?} has {bytes} bytes, and the limit is {ITEM_BYTES_MAX}"));
            }
            total += bytes;
        }
        if total > ITEMS_BYTES_MAX {
            return Err(format!(
                "this member would publish {total} bytes, and the limit is {ITEMS_BYTES_MAX}"
            ));
        }
        Ok(())
    }

    /// Makes `wanted` this member's services, checks and tags. An unchanged check keeps its state and its
    /// timers. Returns an error message for each part that could not be published.
    pub(in crate::daemon) fn converge(&mut self, now: Time, wanted: Registered) -> Vec<String> {
        let Registered { services, checks, tags, obsolete, .. } = wanted;
        let is_stale = |key: &&str| key.strip_prefix(SERVICE).is_some_and(|id| !services.contains_key(id));
        let stale: Vec<String> =
            self.own_items().map(|item| item.0).filter(is_stale).map(Into::into).collect();
        for key in stale {
            self.cluster.remove(now, &key);
        }
        let stale = self.checks.definitions().filter(|check| !checks.contains_key(&check.id));
        for id in stale.map(|check| check.id.clone()).collect::<Vec<_>>() {
            self.checks.deregister(&id);
        }
        let mut results = Vec::new();
        for (id, check) in checks {
            if self.checks.definition(&id) != Some(&check) {
                results.push(self.register_check(now, check).map_err(|why| format!("check {id:?}: {why}")));
            }
        }
        for (id, service) in services {
            let result = self.register(now, &service, Vec::new(), false);
            results.push(result.map_err(|why| format!("service {id:?}: {why}")));
        }
        results.push(self.set_tags(now, tags).map_err(|why| format!("tags: {why}")));
        self.to_persist.extend(obsolete);
        results.into_iter().filter_map(Result::err).collect()
    }

    /// Executes a command. The error is a message for the client.
    pub(in crate::daemon) fn execute(&mut self, now: Time, command: Command) -> Result<(), String> {
        match command {
            Command::Register { service, checks, replaces_checks } => {
                self.register(now, &service, checks, replaces_checks)
            }
            Command::RegisterCheck { check } => self.register_check(now, check),
            Command::ChangeTags { changes } => self.set_tags(now, tags::changed(&self.tags, &changes)?),
            Command::Deregister { service } => {
                self.checks.deregister_service(&service, &[]);
                self.publish_item(now, &format!("{SERVICE}{service}"), None)
            }
            Command::DeregisterCheck { check } => {
                self.checks.deregister(&check);
                Ok(())
            }
            Command::Report { check, status, output } => {
                self.checks.report(now, &check, status, &output).map_err(|error| error.to_string())?;
                self.show_output(&check);
                self.unsaved_reports.insert(check);
                Ok(())
            }
            Command::Join { contact } => {
                let address = self
                    .settings
                    .contact(&contact)
                    .ok_or_else(|| format!("{contact:?} is not a host name or address"))?;
                self.cluster.join(now, address);
                Ok(())
            }
            Command::Leave => {
                self.cluster.leave(now);
                Ok(())
            }
            Command::ForceLeave { member, prune } => {
                let found = self.cluster.force_leave(now, &member, prune);
                found.then_some(()).ok_or_else(|| format!("there is no other member {member:?}"))
            }
            Command::Publish { event } => {
                self.events.publish(now, event, &mut self.cluster).map_err(|error| error.to_string())
            }
        }
    }

    fn own_items(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let own = self.cluster.member(self.cluster.own());
        own.into_iter().flat_map(|own| own.items().collect::<Vec<_>>())
    }

    fn set_tags(&mut self, now: Time, tags: BTreeMap<String, String>) -> Result<(), String> {
        self.publish_item(now, TAGS, Some(json(&tags)))?;
        self.handlers.set_own(self.directory.own(), &tags);
        self.handlers.set_overlay(&self.settings.name);
        self.tags = tags;
        Ok(())
    }

    fn register_check(&mut self, now: Time, check: CheckDefinition) -> Result<(), String> {
        self.unsaved_reports.insert(check.id.clone());
        if check.alias.is_some() {
            self.aliases.insert(check.id.clone());
        }
        self.aliases_updated_at = None;
        self.checks.register(now, check).map_err(|error| error.to_string())
    }

    fn register(
        &mut self,
        now: Time,
        service: &Service,
        checks: Vec<CheckDefinition>,
        replaces_checks: bool,
    ) -> Result<(), String> {
        if replaces_checks {
            let kept: Vec<&str> = checks.iter().map(|check| check.id.as_str()).collect();
            self.checks.deregister_service(&service.id, &kept);
        }
        for check in checks {
            self.register_check(now, check)?;
        }
        self.publish_item(now, &format!("{SERVICE}{}", service.id), Some(json(service)))
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers")
}

/// An upper bound on the size of an item's key prefix, plus a check's field names, status and type.
const ITEM_OVERHEAD_BYTES: usize = 96;
