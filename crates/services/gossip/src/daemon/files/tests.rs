use std::time::Duration;

use super::*;
use crate::daemon::model::Probe;

fn errors(text: &str) -> Vec<String> {
    let findings =
        ServiceFiles::default().add_document("web.json", text, Format::Json).expect_err("mistakes");
    findings.iter().map(ToString::to_string).collect()
}

#[test]
fn files_of_consul_are_read_in_json_and_toml() {
    let json =
        r#"{"service": {"name": "web", "port": 80, "check": {"args": ["check_web"], "interval": "10s"}}}"#;
    let toml = "[[services]]\nName = \"db\"\n[[services]]\nName = \"cache\"\nenable_tag_override = true\n\
                [check]\nid = \"disk\"\nservice_id = \"db\"\nttl = \"1m\"";
    let mut files = ServiceFiles::default();
    files.add_document("web.json", json, Format::Json).expect("valid");
    files.add_document("others.toml", toml, Format::Toml).expect("valid");
    let host = files.finish().expect("complete").host;
    let services = host.services.iter().map(|(service, _)| &*service.name);
    let names: Vec<&str> = services.chain(host.checks.iter().map(|check| &*check.id)).collect();
    assert_eq!(names, ["cache", "db", "web", "disk"]);
    let (_, checks) = &host.services[2];
    let (interval, timeout) = (Duration::from_secs(10), Duration::from_secs(30));
    assert_eq!(checks[0].probe, Probe::Script { command: vec!["check_web".to_owned()], interval, timeout });
}

#[test]
fn every_error_is_reported_with_its_position() {
    let text = r#"{
"services": [
  {"name": "web", "prot": 80},
  {"name": "db", "port": "x"},
  {"name": "a", "check": {"intervall": "10s", "http": "http://a/"}},
  {"name": "b", "check": {"http": "http://10.0.0/", "interval": "1s"}}],
"node": 1}"#;
    let found = errors(text);
    let expected = [
        "3:19: services[0].prot: unknown; do you mean `Port`?",
        "4:18: services[1].Port: expected a number from 0 to 65535",
        "5:17: services[2].Check.Interval: HTTP checks need an interval",
        "5:27: services[2].check.intervall: unknown; do you mean `Interval`?",
        "6:3: services[3]: the check \"service:b\" is invalid: HTTP: \"10.0.0\" is not a valid host",
        "7:1: node: unknown",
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
        ("{\"services\": {}}", "a service needs a name"),
        ("{\"services\": 1}", "expected an object"),
    ] {
        assert!(errors(wrong)[0].contains(why), "{wrong}");
    }
}

#[test]
fn a_check_for_an_undefined_service_is_an_error() {
    let mut files = ServiceFiles::default();
    let text = r#"{"check": {"name": "disk", "service_id": "db", "ttl": "1s"}}"#;
    files.add_document("disk.json", text, Format::Json).expect("valid");
    let error = files.finish().expect_err("no service");
    assert_eq!(error, "disk.json: the check \"disk\" is for \"db\", which no file defines");
}

fn read(hcl: &str) -> Configured {
    let mut files = ServiceFiles::new(true);
    files.add_hcl("a.hcl", hcl).expect("valid");
    files.finish().expect("complete")
}

#[test]
fn hcl_and_json_give_the_same_definitions() {
    let hcl = read(
        r#"service { name = "web" port = 80.0 meta { a = "1" } meta { b = "2" } weights = { passing = 3 }
            tagged_addresses "wan" { address = "192.0.2.1" port = 81 }
            check { tcp = ":80" interval = "5s" failures_before_critical = 3 } checks { alias_node = "ben" } }"#,
    );
    let json = read(
        r#"{"service": [{"name": "web", "port": 80, "meta": {"a": "1", "b": "2"}, "weights": [{"passing": 3}],
            "tagged_addresses": {"wan": {"address": "192.0.2.1", "port": 81}}, "checks": [{"alias_node": "ben"},
            {"tcp": "127.0.0.1:80", "interval": "5s", "failures_before_critical": 3}]}], "check": null}"#,
    );
    assert_eq!(hcl.host, json.host);
    let (service, checks) = &hcl.host.services[0];
    assert_eq!(
        (service.meta.len(), service.weights.passing, service.tagged_addresses["wan"].port),
        (2, 3, 81)
    );
    assert_eq!(checks.iter().map(CheckDefinition::kind).collect::<Vec<_>>(), ["alias", "tcp"]);
    assert_eq!(checks[1].thresholds.map(|thresholds| thresholds.failures_before_warning), Some(3));
    assert!(hcl.warnings.is_empty() && json.warnings.is_empty());
    assert_eq!(read("{}").host, HostSpec::default());
}

#[test]
fn whatever_has_no_effect_is_named_in_a_warning() {
    for (hcl, expected) in [
        ("\npid_file = \"a\"", "a.hcl:2:1: pid_file: ignored, because ovid has no equivalent"),
        ("ports { http = 1, grpc = 2 }", "1:19: ports.grpc: ignored"),
        ("acl { tokens { master = \"t\" } }", "acl.tokens.master: ignored, because acl.enabled is not true"),
        ("watches = [{ type = \"nodes\" }]", "watches: ignored"),
        ("retry_join = [\"provider=aws secret=x\"]", "retry_join: an entry with cloud auto-join"),
        ("bind_addr = \"{{ GetPrivateIP }}\"", "bind_addr: ignored, because templates"),
        ("service { name = \"a\" connect { sidecar_service {} } }", "service.connect: ignored"),
        ("service { name = \"a\" check { ttl = \"1s\" token = \"t\" } }", "service.check.token: ignored"),
        (
            "service { name = \"a\" port = 1 port = 2 }",
            "1:22: service.port: ignored, because it is set again",
        ),
        (
            "service { name = \"a\" }\nservice { name = \"a\" }",
            "2:1: service[1].ID: a.hcl already defines a service",
        ),
        (
            "service { name = \"a\" check { id = \"c\" ttl = \"1s\" } } check { id = \"c\" ttl = \"2s\" }",
            "two checks",
        ),
    ] {
        let warnings = read(hcl).warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{hcl}: {warnings:?}");
    }
}

#[test]
fn a_mistake_in_hcl_is_an_error_with_its_position() {
    for (hcl, expected) in [
        ("servcie { name = \"a\" }", "1:1: servcie: unknown; do you mean `service`?"),
        ("name = \"web\"", "1:1: name: unknown; a service's fields belong inside"),
        (
            "services { name = \"a\" }\nservices {\n name = \"b\"\n prot = 1 }",
            "4:2: services[1].prot: unknown",
        ),
        ("service { name = \"a\" weights { pasing = 2 } }", "1:32: service.weights.pasing: unknown"),
        (
            "check { name = \"a\" docker_container_id = \"c\" }",
            "1:20: check.DockerContainerID: this field is not",
        ),
        ("encrypt = \"secret\"", "1:1: encrypt: expected 16, 24 or 32 bytes in base64"),
        ("ports { http = 70000 }", "1:9: ports.http: expected a port up to 65535"),
    ] {
        let found = ServiceFiles::default().add_hcl("a.hcl", hcl).expect_err(hcl)[0].to_string();
        assert!(found.starts_with(expected), "{hcl}: {found}");
    }
}
