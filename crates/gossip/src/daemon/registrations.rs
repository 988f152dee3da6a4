//! Persists the services and checks that clients have registered.
//!
//! Each service and each check is stored under its own key, so that concurrent changes to different ones do
//! not overwrite each other.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::model::{CheckDefinition, Command, Probe, Service};
use super::storage::Storage;

/// The changes that a command makes to the persistent state. Empty if its effect need not survive a restart.
pub(super) fn changes(storage: &Storage, overlay: &str, command: &Command) -> Vec<(String, Option<Bytes>)> {
    let checks_of = |service: &str| {
        let checks = values::<CheckDefinition>(storage, &check_key(overlay, ""));
        checks.filter(|check| check.service == service).map(|check| check.id).collect::<Vec<_>>()
    };
    match command {
        Command::Register { service, checks, replaces_checks } => {
            let mut changes = vec![(service_key(overlay, &service.id), Some(json(service)))];
            if *replaces_checks {
                changes.extend(checks_of(&service.id).iter().map(|id| (check_key(overlay, id), None)));
            }
            changes.extend(checks.iter().map(|check| (check_key(overlay, &check.id), Some(json(check)))));
            changes
        }
        Command::Deregister { service } => {
            let checks = checks_of(service).into_iter().map(|id| (check_key(overlay, &id), None));
            checks.chain([(service_key(overlay, service), None)]).collect()
        }
        Command::RegisterCheck { check } => vec![(check_key(overlay, &check.id), Some(json(check)))],
        Command::DeregisterCheck { check } => vec![(check_key(overlay, check), None)],
        _ => Vec::new(),
    }
}

/// The commands that restore all persisted registrations. `from_files` lists the services already registered
/// from files. Script checks are skipped unless `allows_scripts` is set.
pub(super) fn commands(
    storage: &Storage,
    overlay: &str,
    from_files: &[&str],
    allows_scripts: bool,
) -> Vec<Command> {
    let services: Vec<Service> = values(storage, &service_key(overlay, "")).collect();
    let is_known = |id: &str| {
        id.is_empty() || from_files.contains(&id) || services.iter().any(|service| service.id == id)
    };
    let is_allowed = |check: &CheckDefinition| {
        is_known(&check.service) && (allows_scripts || !matches!(check.probe, Probe::Script { .. }))
    };
    let checks = values(storage, &check_key(overlay, "")).filter(is_allowed);
    let checks: Vec<Command> = checks.map(|check| Command::RegisterCheck { check }).collect();
    let register = |service| Command::Register { service, checks: Vec::new(), replaces_checks: false };
    services.into_iter().map(register).chain(checks).collect()
}

fn values<'k, T: DeserializeOwned + 'k>(
    storage: &'k Storage,
    prefix: &str,
) -> impl Iterator<Item = T> + use<'k, T> {
    let values: Vec<T> =
        storage.under(prefix).filter_map(|(_, value)| serde_json::from_slice(value).ok()).collect();
    values.into_iter()
}

fn service_key(overlay: &str, id: &str) -> String {
    format!("service/{overlay}/{id}")
}

fn check_key(overlay: &str, id: &str) -> String {
    format!("check/{overlay}/{id}")
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts and numbers").into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid_log::values::Change;

    use super::super::model::{Status, Tls};
    use super::*;

    fn check(id: &str, service: &str, probe: Probe) -> CheckDefinition {
        CheckDefinition {
            id: id.to_owned(),
            name: id.to_owned(),
            notes: String::new(),
            service: service.to_owned(),
            status: Status::Critical,
            probe,
            deregister_after: None,
        }
    }

    fn ttl() -> Probe {
        Probe::Ttl { ttl: Duration::from_secs(10) }
    }

    fn web(checks: Vec<CheckDefinition>, replaces_checks: bool) -> Command {
        let service = Service { id: "web".to_owned(), name: "web".to_owned(), ..Service::default() };
        Command::Register { service, checks, replaces_checks }
    }

    #[test]
    fn a_stored_check_without_tls_fields_can_be_read() {
        let stored = r#"{"http": {"url": "http://a/", "method": "", "headers": {}, "body": "",
            "interval": {"secs": 5, "nanos": 0}, "timeout": {"secs": 1, "nanos": 0}}}"#;
        let probe: Probe = serde_json::from_str(stored).expect("a check");
        assert!(matches!(probe, Probe::Http { no_redirects: false, tls, .. } if tls == Tls::default()));
    }

    #[test]
    fn registrations_survive_a_restart() {
        let mut storage = Storage::new(false);
        let mut execute = |command: &Command| {
            let values = changes(&storage, "o", command);
            storage.apply(&Change { token: 0, values }.to_record());
        };
        execute(&web(vec![check("a", "web", ttl())], true));
        let script = Probe::Script {
            command: vec!["x".to_owned()],
            interval: Duration::ZERO,
            timeout: Duration::ZERO,
        };
        for (id, service, probe) in
            [("b", "web", ttl()), ("host", "", ttl()), ("file", "db", ttl()), ("script", "", script)]
        {
            execute(&Command::RegisterCheck { check: check(id, service, probe) });
        }
        let ids = |storage: &Storage, from_files: &[&str], allows_scripts| {
            let id = |command| match command {
                Command::Register { service, .. } => service.id,
                Command::RegisterCheck { check } => check.id,
                other => panic!("{other:?}"),
            };
            commands(storage, "o", from_files, allows_scripts).into_iter().map(id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&storage, &["db"], true), ["web", "a", "b", "file", "host", "script"]);
        assert_eq!(ids(&storage, &[], false), ["web", "a", "b", "host"]);
        let mut execute = |command: &Command| {
            let values = changes(&storage, "o", command);
            storage.apply(&Change { token: 0, values }.to_record());
        };
        execute(&web(vec![check("c", "web", ttl())], true));
        execute(&Command::DeregisterCheck { check: "host".to_owned() });
        assert_eq!(ids(&storage, &[], false), ["web", "c"]);
        let values = changes(&storage, "o", &Command::Deregister { service: "web".to_owned() });
        storage.apply(&Change { token: 0, values }.to_record());
        assert_eq!(ids(&storage, &[], false), Vec::<String>::new());
    }
}
