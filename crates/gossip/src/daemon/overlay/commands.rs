//! Executes commands from clients and operators.

use ovid_agent::time::Time;

use super::{Overlay, SERVICE};
use crate::daemon::checks;
use crate::daemon::model::{CheckDefinition, Command, Service};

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
            _ => Ok(()),
        }
    }

    /// Executes a command. The error is a message for the client.
    pub(in crate::daemon) fn command(&mut self, now: Time, command: Command) -> Result<(), String> {
        match command {
            Command::Register { service, checks, replaces_checks } => {
                self.register(now, &service, checks, replaces_checks)
            }
            Command::Deregister { service } => {
                self.checks.deregister_service(&service, &[]);
                self.publish_item(now, &format!("{SERVICE}{service}"), None)
            }
            Command::RegisterCheck { check } => self.register_check(now, check),
            Command::DeregisterCheck { check } => {
                self.checks.deregister(&check);
                Ok(())
            }
            Command::Report { check, status, output } => {
                self.checks.report(now, &check, status, &output).map_err(|error| error.to_string())?;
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

    fn register_check(&mut self, now: Time, check: CheckDefinition) -> Result<(), String> {
        self.unsaved_reports.insert(check.id.clone());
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
        let value = serde_json::to_vec(service).expect("texts and numbers");
        self.publish_item(now, &format!("{SERVICE}{}", service.id), Some(value))
    }
}
