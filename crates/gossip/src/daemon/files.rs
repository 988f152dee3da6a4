//! Service files, which list the services and checks that a host registers at startup. They use Consul's
//! format: `{"service": {..}}`, `{"services": [..]}`, `{"check": {..}}` or `{"checks": [..]}`, in JSON or
//! TOML, with case-insensitive field names.
//!
//! A field that neither this daemon nor Consul knows is an error, because a typo would otherwise go
//! unnoticed.

use std::collections::BTreeMap;

use ovid_server::config::{Document, Finding, Format};
use serde_json::Value;

use super::checks;
use super::consul::definition::{self, ServiceDefinition};
use super::consul::fields::FieldError;
use super::model::{CheckDefinition, Command};

/// The definitions collected from all service files.
#[derive(Debug, Default)]
pub struct ServiceFiles {
    /// Services by id, each with the name of the file that defines it.
    services: BTreeMap<String, (String, ServiceDefinition)>,
    checks: BTreeMap<String, (String, CheckDefinition)>,
}

impl ServiceFiles {
    /// Adds the definitions in the file `name`. On failure, returns every error in the file.
    pub fn add(&mut self, name: &str, text: &str, format: Format) -> Result<(), Vec<Finding>> {
        let document = Document::parse(text, format)?;
        let mut findings = Vec::new();
        for (path, kind, value) in definitions(&document, &mut findings) {
            let known = if kind == Kind::Service { SERVICE_FIELDS } else { CHECK_FIELDS };
            unknown_fields(&path, value, known, &document, &mut findings);
            let added = match kind {
                Kind::Service => self.add_service(name, &path, value),
                Kind::Check => self.add_check(name, &path, value),
            };
            findings.extend(added.err().map(|FieldError { field, why }| document.finding(&field, why)));
        }
        findings.sort();
        if findings.is_empty() { Ok(()) } else { Err(findings) }
    }

    /// The commands that register all definitions. Fails if a check refers to a service that no file defines.
    pub fn into_commands(self) -> Result<Vec<Command>, String> {
        for (file, check) in self.checks.values() {
            if !check.service.is_empty() && !self.services.contains_key(&check.service) {
                return Err(format!(
                    "{file}: the check {:?} is for {:?}, which no file defines",
                    check.id, check.service
                ));
            }
        }
        let services = self.services.into_values().map(|(_, service)| service.register(true));
        // Register standalone checks last, because they may refer to the services.
        let checks = self.checks.into_values().map(|(_, check)| Command::RegisterCheck { check });
        Ok(services.chain(checks).collect())
    }

    fn add_service(&mut self, file: &str, path: &str, value: &Value) -> Result<(), FieldError> {
        let read = definition::service(path, value)?;
        for check in &read.checks {
            valid(path, check)?;
        }
        let id = read.service.id.clone();
        if let Some((other, _)) = self.services.get(&id) {
            return Err(field_error(
                path,
                "ID",
                format!("{other} defines a service with the id {id:?} already"),
            ));
        }
        self.services.insert(id, (file.to_owned(), read));
        Ok(())
    }

    fn add_check(&mut self, file: &str, path: &str, value: &Value) -> Result<(), FieldError> {
        let check = definition::check(path, value)?;
        valid(path, &check)?;
        if let Some((other, _)) = self.checks.get(&check.id) {
            return Err(field_error(
                path,
                "ID",
                format!("{other} defines a check with the id {:?} already", check.id),
            ));
        }
        self.checks.insert(check.id.clone(), (file.to_owned(), check));
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Service,
    Check,
}

/// The definitions in a file, each with its path.
fn definitions<'a>(
    document: &'a Document<'_>,
    findings: &mut Vec<Finding>,
) -> Vec<(String, Kind, &'a Value)> {
    let mut found = Vec::new();
    let Some(fields) = document.value().as_object() else {
        findings.push(document.finding("", "expected an object with `service` or `services`"));
        return found;
    };
    for (name, value) in fields {
        let (kind, is_list) = match &*name.to_ascii_lowercase() {
            "service" => (Kind::Service, false),
            "services" => (Kind::Service, true),
            "check" => (Kind::Check, false),
            "checks" => (Kind::Check, true),
            _ => {
                let what = "a service file may contain only `service`, `services`, `check` and `checks`";
                findings.push(document.finding(name, what));
                continue;
            }
        };
        match value {
            Value::Array(values) if is_list => {
                found.extend(
                    values.iter().enumerate().map(|(at, value)| (format!("{name}[{at}]"), kind, value)),
                );
            }
            _ if is_list => findings.push(document.finding(name, "expected a list")),
            _ => found.push((name.clone(), kind, value)),
        }
    }
    if fields.is_empty() {
        findings.push(document.finding("", "the file defines no service"));
    }
    found
}

/// Reports unknown fields in a definition, suggesting a similar name if there is one.
fn unknown_fields(
    path: &str,
    value: &Value,
    known: [&[&str]; 2],
    document: &Document<'_>,
    findings: &mut Vec<Finding>,
) {
    let plain = |name: &str| name.replace('_', "").to_ascii_lowercase();
    for (name, value) in value.as_object().into_iter().flatten() {
        let (field, written) = (format!("{path}.{name}"), plain(name));
        let known = known.into_iter().flatten();
        let near = known.map(|known| (strsim::damerau_levenshtein(&plain(known), &written), known)).min();
        match near {
            Some((0, _)) => {}
            Some((1 | 2, near)) => {
                findings.push(document.finding(&field, format!("unknown; do you mean `{near}`?")));
            }
            _ => findings.push(document.finding(&field, "unknown")),
        }
        match (&*written, value) {
            ("check", check) => unknown_fields(&field, check, CHECK_FIELDS, document, findings),
            ("checks", Value::Array(checks)) => {
                for (at, check) in checks.iter().enumerate() {
                    unknown_fields(&format!("{field}[{at}]"), check, CHECK_FIELDS, document, findings);
                }
            }
            _ => {}
        }
    }
}

/// The known fields of a service, as two lists: the accepted fields, and those that the parser rejects as
/// unsupported. `CHECK_FIELDS` is the same for a check.
const SERVICE_FIELDS: [&[&str]; 2] = [
    &[
        "ID",
        "Name",
        "Tags",
        "Meta",
        "Address",
        "Port",
        "Weights",
        "EnableTagOverride",
        "Check",
        "Checks",
        "Token",
        "TaggedAddresses",
    ],
    definition::SERVICE_UNSUPPORTED,
];
const CHECK_FIELDS: [&[&str]; 2] = [
    &[
        "ID",
        "CheckID",
        "Name",
        "Notes",
        "ServiceID",
        "Status",
        "TTL",
        "HTTP",
        "GRPC",
        "TCP",
        "Args",
        "ScriptArgs",
        "Script",
        "Interval",
        "Timeout",
        "Method",
        "Header",
        "Body",
        "DeregisterCriticalServiceAfter",
        "Token",
        "OutputMaxSize",
        "GRPCUseTLS",
        "TLSServerName",
        "TLSSkipVerify",
        "H2PingUseTLS",
        "Shell",
        "DisableRedirects",
    ],
    definition::CHECK_UNSUPPORTED,
];

/// Validates a check definition.
fn valid(path: &str, check: &CheckDefinition) -> Result<(), FieldError> {
    checks::validate(check).map_err(|error| FieldError {
        field: path.to_owned(),
        why: format!("the check {:?} is invalid: {error}", check.id),
    })
}

fn field_error(path: &str, field: &str, why: String) -> FieldError {
    FieldError { field: format!("{path}.{field}"), why }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::daemon::model::Probe;

    fn errors(text: &str) -> Vec<String> {
        let findings = ServiceFiles::default().add("web.json", text, Format::Json).expect_err("mistakes");
        findings.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn files_of_consul_are_read_in_json_and_toml() {
        let json = r#"{"service": {"name": "web", "port": 80, "check": {"args": ["check_web"], "interval": "10s"}}}"#;
        let toml = "[[services]]\nName = \"db\"\n[[services]]\nName = \"cache\"\nenable_tag_override = true\n\
                    [check]\nid = \"disk\"\nservice_id = \"db\"\nttl = \"1m\"";
        let mut files = ServiceFiles::default();
        files.add("web.json", json, Format::Json).expect("valid");
        files.add("others.toml", toml, Format::Toml).expect("valid");
        let commands = files.into_commands().expect("complete");
        let names: Vec<&str> = commands
            .iter()
            .map(|command| match command {
                Command::Register { service, replaces_checks: true, .. } => &*service.name,
                Command::RegisterCheck { check } => &*check.id,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(names, ["cache", "db", "web", "disk"]);
        let Command::Register { checks, .. } = &commands[2] else { unreachable!() };
        let (interval, timeout) = (Duration::from_secs(10), Duration::from_secs(30));
        assert_eq!(
            checks[0].probe,
            Probe::Script { command: vec!["check_web".to_owned()], interval, timeout }
        );
    }

    #[test]
    fn every_error_is_reported_with_its_position() {
        let text = r#"{
"services": [
  {"name": "web", "prot": 80},
  {"name": "db", "port": "x"},
  {"name": "a", "check": {"intervall": "10s", "http": "http://a/"}},
  {"name": "b", "check": {"http": "http://10.0.0/", "interval": "1s"}},
  {"name": "web"}],
"node": 1}"#;
        let found = errors(text);
        let expected = [
            "3:19: services[0].prot: unknown; do you mean `Port`?",
            "4:18: services[1].Port: expected a number from 0 to 65535",
            "5:17: services[2].Check.Interval: HTTP checks need an interval",
            "5:27: services[2].check.intervall: unknown; do you mean `Interval`?",
            "6:3: services[3]: the check \"service:b\" is invalid: HTTP: \"10.0.0\" is not a valid host",
            "7:4: services[4].ID: web.json defines a service with the id \"web\" already",
            "8:1: node: a service file may contain only",
        ];
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (found, expected) in found.iter().zip(expected) {
            let (place, rest) = expected.split_once(' ').expect("a place");
            let line = place.split(':').next().expect("a line");
            assert!(
                found.starts_with(&format!("{line}:")) && found.contains(rest),
                "{found} instead of {expected}"
            );
        }
        for (wrong, why) in [
            ("[]", "expected an object"),
            ("{}", "the file defines no service"),
            ("{\"services\": {}}", "a list"),
        ] {
            assert!(errors(wrong)[0].contains(why), "{wrong}");
        }
    }

    #[test]
    fn a_check_for_an_undefined_service_is_an_error() {
        let mut files = ServiceFiles::default();
        let text = r#"{"check": {"name": "disk", "service_id": "db", "ttl": "1s"}}"#;
        files.add("disk.json", text, Format::Json).expect("valid");
        let error = files.into_commands().expect_err("no service");
        assert_eq!(error, "disk.json: the check \"disk\" is for \"db\", which no file defines");
    }
}
