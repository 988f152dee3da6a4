//! Persists the services and checks that clients have registered.
//!
//! Each service and each check is stored under its own key, so that concurrent changes to different ones do
//! not overwrite each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::model::{CheckDefinition, Command, HostSpec, Probe, Service};
use super::storage::Storage;
use super::tags;

/// The services, checks and tags that this host publishes in one cluster. They come from the configuration,
/// and clients' persisted changes override them.
#[derive(Debug, Default)]
pub(super) struct Registered {
    pub(super) services: SortedMap<String, Service>,
    pub(super) checks: SortedMap<String, CheckDefinition>,
    pub(super) tags: BTreeMap<String, String>,
    /// The configured services and checks that a client has overridden, such as `service "web"`.
    overridden: Vec<String>,
    /// The deletions of stored values that no longer apply.
    pub(super) obsolete: Vec<(String, Option<Bytes>)>,
}

/// The changes that a command makes to the persistent state. Empty if its effect need not survive a
/// restart.
pub(super) fn changes(
    storage: &Storage,
    overlay: &str,
    configured: &HostSpec,
    command: &Command,
) -> Vec<(String, Option<Bytes>)> {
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
        Command::ChangeTags { changes } => tags::to_store(overlay, &configured.tags, changes),
        _ => Vec::new(),
    }
}

impl Registered {
    /// Stored script checks are skipped unless `allows_scripts` is set.
    pub(super) fn of(storage: &Storage, overlay: &str, configured: &HostSpec, allows_scripts: bool) -> Self {
        let (tags, obsolete) = tags::current(storage, overlay, &configured.tags);
        let mut all = Self { tags, obsolete, ..Self::default() };
        let services = configured.services.iter().map(|(service, _)| (service.id.clone(), service.clone()));
        all.services.extend(services);
        all.checks.extend(configured.all_checks().map(|check| (check.id.clone(), check.clone())));
        for service in values::<Service>(storage, &service_key(overlay, "")) {
            if all.services.get(&service.id).is_some_and(|configured| *configured != service) {
                all.overridden.push(format!("service {:?}", service.id));
            }
            all.services.insert(service.id.clone(), service);
        }
        for check in values::<CheckDefinition>(storage, &check_key(overlay, "")) {
            let is_orphan = !check.service.is_empty() && !all.services.contains_key(&check.service);
            if is_orphan || !allows_scripts && matches!(check.probe, Probe::Script { .. }) {
                continue;
            }
            if all.checks.get(&check.id).is_some_and(|configured| *configured != check) {
                all.overridden.push(format!("check {:?}", check.id));
            }
            all.checks.insert(check.id.clone(), check);
        }
        all
    }

    /// A warning for each configured service or check that is not in effect.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.overridden.iter().map(|what| {
            format!(
                "a client has registered a different definition of the {what}, which overrides the \
                 configuration: deregister it, then reload"
            )
        })
    }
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

    use super::super::model::{CheckDefinition, Service, Status, Tls};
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
            thresholds: None,
            alias: None,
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
            let values = changes(&storage, "o", &HostSpec::default(), command);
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
            let service = |id: &&str| Service { id: (*id).to_owned(), ..Service::default() };
            let services = from_files.iter().map(|id| (service(id), Vec::new())).collect();
            let all =
                Registered::of(storage, "o", &HostSpec { services, ..HostSpec::default() }, allows_scripts);
            all.services.into_keys().chain(all.checks.into_keys()).collect::<Vec<_>>()
        };
        assert_eq!(ids(&storage, &["db"], true), ["db", "web", "a", "b", "file", "host", "script"]);
        assert_eq!(ids(&storage, &[], false), ["web", "a", "b", "host"]);
        let mut execute = |command: &Command| {
            let values = changes(&storage, "o", &HostSpec::default(), command);
            storage.apply(&Change { token: 0, values }.to_record());
        };
        execute(&web(vec![check("c", "web", ttl())], true));
        execute(&Command::DeregisterCheck { check: "host".to_owned() });
        assert_eq!(ids(&storage, &[], false), ["web", "c"]);
        let deregister = Command::Deregister { service: "web".to_owned() };
        let values = changes(&storage, "o", &HostSpec::default(), &deregister);
        storage.apply(&Change { token: 0, values }.to_record());
        assert_eq!(ids(&storage, &[], false), Vec::<String>::new());
    }
}
