//! Parses service and check definitions in Consul's format, from API requests and service files.
//!
//! An unsupported field is not silently ignored, but causes an error that names it.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::super::model::{
    Alias, CheckDefinition, NEVER_EXPIRES, Probe, Service, Status, TaggedAddress, Thresholds, Tls, Weights,
};
use super::fields::{FieldError, Fields};

/// Parses a service with its checks. `path` is its location in the document, used in errors.
pub(in crate::daemon) fn service(
    path: &str,
    value: &Value,
) -> Result<(Service, Vec<CheckDefinition>), FieldError> {
    let fields = Fields::of(path, value)?;
    reject_unsupported(&fields, SERVICE_UNSUPPORTED)?;
    let name = fields.text("Name")?;
    if name.is_empty() {
        return Err(fields.error("Name", "a service needs a name"));
    }
    let id = Some(fields.text("ID")?).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
    let service = Service {
        name,
        tags: fields.texts("Tags")?,
        meta: fields.map("Meta")?,
        address: fields.text("Address")?,
        port: fields.number("Port")?.unwrap_or_default(),
        weights: weights(&fields)?,
        enable_tag_override: fields.flag("EnableTagOverride")?,
        id,
        tagged_addresses: SortedMap::new(),
    };
    let checks = checks_of(&fields, &service)?;
    Ok((Service { tagged_addresses: tagged_addresses(&fields)?, ..service }, checks))
}

/// Parses a standalone check.
pub(in crate::daemon) fn check(path: &str, value: &Value) -> Result<CheckDefinition, FieldError> {
    let fields = Fields::of(path, value)?;
    let name = fields.text("Name")?;
    let id = id_of_check(&fields)?.unwrap_or_else(|| name.clone());
    if id.is_empty() {
        return Err(fields.error("Name", "a check needs a name"));
    }
    let name = if name.is_empty() { id.clone() } else { name };
    check_of(&fields, id, name, fields.text("ServiceID")?)
}

/// Parses a check's `Status` field.
pub(crate) fn status(fields: &Fields<'_>) -> Result<Option<Status>, FieldError> {
    match &*fields.text("Status")?.to_ascii_lowercase() {
        "" => Ok(None),
        "passing" => Ok(Some(Status::Passing)),
        "warning" => Ok(Some(Status::Warning)),
        "critical" => Ok(Some(Status::Critical)),
        other => Err(fields.error("Status", format!("expected passing, warning or critical, not {other:?}"))),
    }
}

fn tagged_addresses(fields: &Fields<'_>) -> Result<SortedMap<String, TaggedAddress>, FieldError> {
    let Some(value) = fields.value("TaggedAddresses") else { return Ok(SortedMap::new()) };
    let all = value.as_object().ok_or_else(|| fields.error("TaggedAddresses", "expected an object"))?;
    let entries = all.iter().map(|(name, value)| {
        let tagged = Fields::of(&fields.path_of(&format!("TaggedAddresses.{name}")), value)?;
        let (address, port) = (tagged.text("Address")?, tagged.number("Port")?.unwrap_or_default());
        Ok((name.clone(), TaggedAddress { address, port }))
    });
    entries.collect()
}

fn weights(fields: &Fields<'_>) -> Result<Weights, FieldError> {
    let Some(value) = fields.value("Weights") else {
        return Ok(Weights::default());
    };
    let weights = Fields::of(&fields.path_of("Weights"), value)?;
    let passing = weights.number("Passing")?.unwrap_or(1);
    if passing == 0 {
        return Err(weights.error("Passing", "the weight of a passing service must be at least 1"));
    }
    Ok(Weights { passing, warning: weights.number("Warning")?.unwrap_or(1) })
}

/// Parses the checks in `Check` and `Checks`. A check without an id gets one that is built from the service
/// id and the check's position in the list.
fn checks_of(fields: &Fields<'_>, service: &Service) -> Result<Vec<CheckDefinition>, FieldError> {
    let mut values = Vec::new();
    for name in ["Check", "Checks"].into_iter().filter(|name| fields.is_used(name)) {
        values.extend(fields.value(name).into_iter().flat_map(|value| each(&fields.path_of(name), value)));
    }
    if values.len() > CHECKS_MAX {
        return Err(fields.error("Checks", format!("a service is limited to {CHECKS_MAX} checks")));
    }
    let is_only = values.len() == 1;
    let mut checks: Vec<CheckDefinition> = Vec::new();
    for (index, (path, value)) in values.into_iter().enumerate() {
        let fields = Fields::of(&path, value)?;
        let own = id_of_check(&fields)?;
        let id = own.unwrap_or_else(|| {
            let number = if is_only { String::new() } else { format!(":{}", index + 1) };
            format!("service:{}{number}", service.id)
        });
        if checks.iter().any(|check| check.id == id) {
            return Err(fields.error("CheckID", format!("two checks have the id {id:?}")));
        }
        let name = Some(fields.text("Name")?).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| format!("Service '{}' check", service.name));
        checks.push(check_of(&fields, id, name, service.id.clone())?);
    }
    Ok(checks)
}

/// The elements of a list, each with its path. Any other value counts as a list of one.
pub(in crate::daemon) fn each<'v>(path: &str, value: &'v Value) -> Vec<(String, &'v Value)> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(list) => {
            list.iter().enumerate().map(|(at, value)| (format!("{path}[{at}]"), value)).collect()
        }
        _ => vec![(path.to_owned(), value)],
    }
}

/// The maximum number of checks in a service definition.
const CHECKS_MAX: usize = 64;

fn id_of_check(fields: &Fields<'_>) -> Result<Option<String>, FieldError> {
    let id = fields.text("CheckID")?;
    let id = if id.is_empty() { fields.text("ID")? } else { id };
    if id == super::super::directory::LIVENESS {
        return Err(fields.error("CheckID", format!("{id:?} is reserved for the member liveness check")));
    }
    Ok(Some(id).filter(|id| !id.is_empty()))
}

fn check_of(
    fields: &Fields<'_>,
    id: String,
    name: String,
    service: String,
) -> Result<CheckDefinition, FieldError> {
    let alias = Alias { node: fields.text("AliasNode")?, service: fields.text("AliasService")? };
    let alias = Some(alias).filter(|alias| !alias.node.is_empty() || !alias.service.is_empty());
    Ok(CheckDefinition {
        id,
        name,
        notes: fields.text("Notes")?,
        service,
        status: status(fields)?.unwrap_or_default(),
        probe: probe(fields)?,
        deregister_after: fields.duration("DeregisterCriticalServiceAfter")?,
        thresholds: thresholds(fields)?,
        alias,
    })
}

fn thresholds(fields: &Fields<'_>) -> Result<Option<Thresholds>, FieldError> {
    let critical = fields.number("FailuresBeforeCritical")?.unwrap_or_default();
    let warning = fields.number("FailuresBeforeWarning")?.filter(|count| *count > 0).unwrap_or(critical);
    if warning > critical {
        return Err(fields.error("FailuresBeforeWarning", "it must not exceed FailuresBeforeCritical"));
    }
    let thresholds = Thresholds {
        success_before_passing: fields.number("SuccessBeforePassing")?.unwrap_or_default(),
        failures_before_warning: warning,
        failures_before_critical: critical,
    };
    Ok(Some(thresholds).filter(|thresholds| *thresholds != Thresholds::default()))
}

fn probe(fields: &Fields<'_>) -> Result<Probe, FieldError> {
    reject_unsupported(fields, CHECK_UNSUPPORTED)?;
    let alias = if fields.is_used("AliasService") { "AliasService" } else { "AliasNode" };
    let kinds = ["TTL", "HTTP", "GRPC", "TCP", "Args", "ScriptArgs", "Script", alias];
    let mut used = kinds.into_iter().filter(|kind| fields.is_used(kind));
    let Some(kind) = used.next() else {
        return Err(fields.error("TTL", "a check needs one of TTL, HTTP, GRPC, TCP, Args and AliasService"));
    };
    if let Some(second) = used.next() {
        return Err(
            fields.error(second, format!("a check can have only one type, and {kind} is already set"))
        );
    }
    if kind == alias {
        return Ok(NEVER_EXPIRES);
    }
    if kind == "TTL" {
        let ttl = fields.duration("TTL")?.ok_or_else(|| fields.error("TTL", "must be greater than 0"))?;
        return Ok(Probe::Ttl { ttl });
    }
    let interval = fields.duration("Interval")?;
    let interval =
        interval.ok_or_else(|| fields.error("Interval", format!("{kind} checks need an interval")))?;
    let interval = interval.max(INTERVAL_MIN);
    let default = if matches!(kind, "HTTP" | "GRPC" | "TCP") { TIMEOUT } else { SCRIPT_TIMEOUT };
    let timeout = fields.duration("Timeout")?.unwrap_or(default);
    Ok(match kind {
        "HTTP" => http(fields, interval, timeout)?,
        "GRPC" => {
            let tls = if fields.flag("GRPCUseTLS")? { Some(tls(fields)?) } else { None };
            Probe::Grpc { target: with_host(fields.text("GRPC")?), interval, timeout, tls }
        }
        "TCP" => Probe::Tcp { address: with_host(fields.text("TCP")?), interval, timeout },
        "Script" => {
            let command = vec!["/bin/sh".to_owned(), "-c".to_owned(), fields.text("Script")?];
            Probe::Script { command, interval, timeout }
        }
        _ => Probe::Script { command: fields.texts(kind)?, interval, timeout },
    })
}

/// As in Go, an address without a host, such as `:80`, refers to this host.
fn with_host(address: String) -> String {
    if address.starts_with(':') && !address.starts_with("::") {
        format!("127.0.0.1{address}")
    } else {
        address
    }
}

fn http(fields: &Fields<'_>, interval: Duration, timeout: Duration) -> Result<Probe, FieldError> {
    let url = fields.text("HTTP")?;
    let scheme = url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    if !matches!(scheme.as_deref(), Some("http" | "https")) {
        return Err(fields.error("HTTP", "expected a URL that starts with http:// or https://"));
    }
    let method = Some(fields.text("Method")?).filter(|method| !method.is_empty());
    let method = method.map_or_else(|| "GET".to_owned(), |method| method.to_ascii_uppercase());
    Ok(Probe::Http {
        url,
        method,
        headers: fields.lists("Header")?,
        body: fields.text("Body")?,
        interval,
        timeout,
        tls: tls(fields)?,
        no_redirects: fields.flag("DisableRedirects")?,
    })
}

fn tls(fields: &Fields<'_>) -> Result<Tls, FieldError> {
    let any_certificate = fields.flag("TLSSkipVerify")?;
    Ok(Tls { server_name: fields.text("TLSServerName")?, any_certificate })
}

/// Consul's limits and defaults for checks.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

/// Consul fields that would change a service's or check's behaviour but are not supported.
pub(in crate::daemon) const SERVICE_UNSUPPORTED: &[&str] =
    &["Kind", "Connect", "Proxy", "SocketPath", "Ports"];
pub(in crate::daemon) const CHECK_UNSUPPORTED: &[&str] =
    &["UDP", "H2PING", "OSService", "DockerContainerID", "TCPUseTLS"];

/// Fails if any of the unsupported fields in `names` is set.
fn reject_unsupported(fields: &Fields<'_>, names: &[&str]) -> Result<(), FieldError> {
    match names.iter().find(|name| fields.is_used(name)) {
        Some(name) => Err(fields.error(name, "this field is not supported")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn why(value: &Value) -> String {
        service("", value).expect_err("the definition is invalid").to_string()
    }

    #[test]
    fn a_service_of_a_python_client_is_read() {
        let value = json!({
            "name": "web", "id": "web-1", "address": "10.0.0.1", "port": 80, "tags": ["v1"], "meta": {"Team": "a"},
            "check": {"ttl": "10s", "DeregisterCriticalServiceAfter": "1m"},
        });
        let (read, checks) = service("", &value).expect("a service");
        let expected = Service {
            id: "web-1".into(),
            name: "web".into(),
            tags: vec!["v1".into()],
            meta: [("Team".to_owned(), "a".to_owned())].into(),
            address: "10.0.0.1".into(),
            port: 80,
            ..Service::default()
        };
        assert_eq!(read, expected);
        let check = &checks[0];
        assert_eq!((&*check.id, &*check.service, check.status), ("service:web-1", "web-1", Status::Critical));
        assert_eq!(check.probe, Probe::Ttl { ttl: Duration::from_secs(10) });
        assert_eq!(check.deregister_after, Some(Duration::from_secs(60)));
    }

    #[test]
    fn the_fields_check_and_checks_are_combined_and_numbered() {
        let value = json!({
            "Name": "web", "Check": {"TTL": "1s"},
            "Checks": [{"TCP": "localhost:80", "Interval": "100ms"}, {"CheckID": "own", "Args": ["true"], "Interval": "5s"}],
        });
        let checks = service("", &value).expect("a service").1;
        let ids: Vec<&str> = checks.iter().map(|check| &*check.id).collect();
        assert_eq!(ids, ["service:web:1", "service:web:2", "own"]);
        let second = Duration::from_secs(1);
        assert_eq!(
            checks[1].probe,
            Probe::Tcp { address: "localhost:80".into(), interval: second, timeout: second * 10 }
        );
    }

    #[test]
    fn empty_fields_from_go_clients_are_ignored() {
        let value = json!({
            "Name": "web", "Kind": "", "Connect": {"Native": false}, "Proxy": null, "Check": {}, "Checks": null,
            "Tags": null, "Meta": null, "Weights": null,
        });
        assert_eq!(service("", &value).expect("a service").1, []);
    }

    #[test]
    fn unsupported_fields_are_rejected_by_name() {
        let with = |check: Value| json!({"Name": "web", "Checks": [check]});
        assert_eq!(
            why(&with(json!({"UDP": "localhost:1", "Interval": "1s"}))),
            "Checks[0].UDP: this field is not supported"
        );
        assert_eq!(
            why(&with(json!({"DockerContainerID": "a"}))),
            "Checks[0].DockerContainerID: this field is not supported"
        );
        assert_eq!(
            why(&json!({"Name": "web", "Connect": {"SidecarService": {"Port": 1}}})),
            "Connect: this field is not supported"
        );
    }

    #[test]
    fn tls_settings_of_checks_are_parsed() {
        let probe = |check: Value| {
            let (_, checks) = service("", &json!({"Name": "web", "Check": check})).expect("a service");
            checks[0].probe.clone()
        };
        let (interval, timeout) = (Duration::from_secs(5), Duration::from_secs(10));
        let tls = Tls { server_name: "db.example".to_owned(), any_certificate: false };
        let check =
            json!({"GRPC": "db:1/my", "GRPCUseTLS": true, "TLSServerName": "db.example", "Interval": "5s"});
        assert_eq!(
            probe(check),
            Probe::Grpc { target: "db:1/my".to_owned(), interval, timeout, tls: Some(tls) }
        );
        let plain = probe(json!({"GRPC": "db:1", "Interval": "5s"}));
        assert_eq!(plain, Probe::Grpc { target: "db:1".to_owned(), interval, timeout, tls: None });
        let check =
            json!({"HTTP": "https://a/", "TLSSkipVerify": true, "DisableRedirects": true, "Interval": "5s"});
        let Probe::Http { tls, no_redirects, .. } = probe(check) else { panic!("no HTTP") };
        assert_eq!((tls.any_certificate, no_redirects), (true, true));
    }

    #[test]
    fn errors_name_the_field() {
        let with = |check: Value| json!({"Name": "web", "Check": check});
        assert_eq!(why(&json!({"ID": "web"})), "Name: a service needs a name");
        assert_eq!(why(&with(json!({"HTTP": "http://a/"}))), "Check.Interval: HTTP checks need an interval");
        assert_eq!(
            why(&with(json!({"TTL": "soon"}))),
            "Check.TTL: expected a duration such as \"10s\" or \"1m30s\""
        );
        assert_eq!(
            why(&with(json!({"TTL": "1s", "TCP": "a:1"}))),
            "Check.TCP: a check can have only one type, and TTL is already set"
        );
        assert_eq!(
            why(&with(json!({"Name": "a"}))),
            "Check.TTL: a check needs one of TTL, HTTP, GRPC, TCP, Args and AliasService"
        );
        assert_eq!(
            why(&with(json!({"TTL": "1s", "Status": "fine"}))),
            "Check.Status: expected passing, warning or critical, not \"fine\""
        );
    }
}
