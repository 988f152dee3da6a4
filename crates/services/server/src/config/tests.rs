//! Tests that read and write whole configurations.

mod size;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::rng::Probability;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Attrs, Configure, Input, Mistake, Outbox, Port, Registry, Setup, Text};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{AgentId, BoxSettings, Configuration, Entry, Format, LogChoice, RouteTargets, TlsSettings, read};

/// A test agent with two optional attributes: `number`, which has to be a number, and `any`, which may be
/// anything.
struct Open;

impl Configure for Open {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        setup.attr::<u64>("number")?;
        setup.attr::<Value>("any")?;
        Ok(Self)
    }
}

impl Agent for Open {
    type Msg = Text;

    fn handle(&mut self, _: Time, _: Input<'_, Text>, _: &mut Outbox<Text>) {}
}

fn registry() -> Registry {
    crate::stand_ins::registry().with::<Open>("open")
}

fn parse_valid(text: &str, format: Format) -> Configuration {
    read(text, format, &registry()).unwrap_or_else(|findings| panic!("{findings:#?}"))
}

fn errors_of(text: &str) -> Vec<String> {
    let findings = read(text, Format::Json, &registry()).expect_err("invalid");
    findings.iter().map(ToString::to_string).collect()
}

/// Returns the only error for an agent whose entry has `fields`.
fn error_in_fields(fields: &str) -> String {
    let text = format!("{{\"a\": {{\"type\": \"open\", \"box\": \"127.0.0.1:4000\", {fields}}}}}");
    let found_errors = errors_of(&text);
    assert_eq!(found_errors.len(), 1, "{found_errors:?}");
    found_errors[0].split_once(": ").expect("a position").1.to_owned()
}

/// Returns the only error for a box whose settings are `attrs`.
fn error_in_settings(attrs: &str) -> String {
    let text =
        format!("{{\"s\": {{\"type\": \"box\", \"box\": \"127.0.0.1:4000\", \"attrs\": {{{attrs}}}}}}}");
    let found_errors = errors_of(&text);
    assert_eq!(found_errors.len(), 1, "{found_errors:?}");
    found_errors[0].split_once(": ").expect("a position").1.to_owned()
}

fn on(text: &str) -> BoxAddress {
    text.parse().expect("an address")
}

/// Returns the errors for two log members whose `log` attributes are `log` and `other`.
fn errors_in_logs(log: &str, other: &str) -> Vec<String> {
    let member = |id: &str, log: &str| {
        format!(r#""{id}": {{"type": "open", "box": "127.0.0.1:4000", "attrs": {{"log": {log}}}}}"#)
    };
    let found_errors = errors_of(&format!("{{{}, {}}}", member("a", log), member("b", other)));
    found_errors
        .iter()
        .map(|found_errors| found_errors.split_once(": ").expect("a position").1.to_owned())
        .collect()
}

#[test]
fn members_of_a_log_get_implicit_routes_to_each_other() {
    let text = r#"{
        "a": {"type": "open", "box": "127.0.0.1:4000", "attrs": {"log": {"members": ["a", "b", "c"], "voters": ["a", "b"]}}},
        "b": {"type": "open", "box": "127.0.0.1:4001", "attrs": {"log": {"members": ["c", "a", "b"], "voters": ["b", "a"]}},
              "routes": {"x": {"a": 1}}},
        "c": {"type": "open", "box": "127.0.0.1:4002", "attrs": {"log": {"members": ["b", "c", "a"], "voters": ["a", "b"]}}},
        "lone": {"type": "open", "box": "127.0.0.1:4002", "attrs": {"log": {"members": ["lone"]}}}
    }"#;
    let configuration = parse_valid(text, Format::Json);
    let id = |id: &str| -> AgentId { id.parse().expect("valid") };
    let route = &configuration.agents[&id("b")].routes["log"].0;
    assert_eq!(route.iter().collect::<Vec<_>>(), [(&id("a"), &Port::LOG), (&id("c"), &Port::LOG)]);
    let line = configuration.to_line();
    assert!(!line.contains("65535"), "{line}");
    assert_eq!(parse_valid(&line, Format::Json), configuration);
    let LogChoice::Replicated(log) = &configuration.agents[&id("c")].log else { panic!("replicated") };
    assert_eq!((log.members.len(), log.voters.len()), (3, 2));
    assert_eq!(configuration.shared_logs().len(), 2);
}

#[test]
fn overlays_share_an_address_if_they_have_different_names() {
    let with = |others: &str| {
        let agent = |id: &str, fields: &str| {
            format!(
                r#""{id}": {{"type": "open", "box": "127.0.0.1:4000", "attrs": {{"overlay": {{"at": "127.0.0.1:5000", "routes": {{"peers": 1}}{fields}}}}}}}"#
            )
        };
        format!("{{{}, {}}}", agent("a", ""), agent("b", others))
    };
    let found = |others| read(&with(others), Format::Json, &registry()).err().map(|all| all[0].to_string());
    assert_eq!(found(r#", "name": "other""#), None);
    let taken = found("").expect("the same overlay");
    assert!(
        taken.contains(r#"b.attrs.overlay: "a" is already on the overlay "" at 127.0.0.1:5000"#),
        "{taken}"
    );
    let encrypted = found(r#", "name": "other", "tls": true"#).expect("it cannot be both");
    assert!(encrypted.contains(r#"so "tls" has to be the same"#), "{encrypted}");
}

#[test]
fn replicated_log_errors_are_reported_with_advice() {
    let good = r#"{"members": ["a", "b"]}"#;
    let cases = [
        (
            r#""file""#,
            r#"a.attrs.log: expected "local", "memory" or {"members": ["<agent>", ...]}, found "file""#,
        ),
        (
            r#"{"member": ["a"]}"#,
            "a.attrs.log.member: unknown field; expected one of members, voters, election_ms, \
             heartbeat_ms, reads, compact_bytes, keep_after_ms, jetstream",
        ),
        ("{}", "a.attrs.log.members: is required"),
        (
            r#"{"members": ["a", "b"], "compact_bytes": "1 MiB"}"#,
            r#"a.attrs.log.compact_bytes: expected a whole number of bytes, at least 1, found "1 MiB""#,
        ),
        (r#"{"members": []}"#, "a.attrs.log.members: is empty; list the agents that belong to the log"),
        (r#"{"members": ["a", 1]}"#, r#"a.attrs.log.members: expected a list of agent ids, found ["a",1]"#),
        (r#"{"members": ["a", "b", "a"]}"#, "a.attrs.log.members: lists a twice"),
        (
            r#"{"members": ["a"], "voters": ["b"]}"#,
            "a.attrs.log.voters: b is a voter but is not listed in \"members\"",
        ),
        (
            r#"{"members": ["a", "b"], "reads": "now"}"#,
            r#"a.attrs.log.reads: expected "index" or "lease", found "now""#,
        ),
        (
            r#"{"members": ["a", "b"], "heartbeat_ms": 0}"#,
            "a.attrs.log.heartbeat_ms: expected whole milliseconds from 1 to 600000, found 0",
        ),
        (
            r#"{"members": ["a", "b"], "heartbeat_ms": 400}"#,
            "a.attrs.log: the heartbeat interval (400ms) must be at most half of the election timeout (250ms)",
        ),
    ];
    for (log, expected) in cases {
        assert_eq!(errors_in_logs(log, good)[0], expected);
    }
    let same = "has a different \"log\"; it must be the same for all members of a log";
    assert_eq!(
        errors_in_logs(good, r#"{"members": ["a", "b"], "reads": "lease"}"#),
        [format!("a.attrs.log.members: b {same}"), format!("b.attrs.log.members: a {same}")]
    );
    assert_eq!(errors_in_logs(good, r#""local""#), [format!("a.attrs.log.members: b {same}")]);
    assert_eq!(
        errors_in_logs(r#"{"members": ["a", "bb"]}"#, r#"{"members": ["a"]}"#),
        [
            r#"a.attrs.log.members: there is no agent "bb""#.to_owned(),
            format!("b.attrs.log.members: a {same}"),
            "b.attrs.log.members: must include b itself".to_owned(),
        ]
    );
    let text = r#"{
        "a": {"type": "open", "box": "127.0.0.1:1", "attrs": {"log": {"members": ["a", "b"]}},
              "routes": {"log": {"b": 1}, "x": {"b": 65535}}},
        "b": {"type": "dummy", "box": "127.0.0.1:1", "attrs": {"log": {"members": ["a", "b"]}}}
    }"#;
    assert_eq!(
        errors_of(text),
        [
            r#"2:82: a.attrs.log.members: b is of type "dummy", but all members of a log must have the same type, here "open""#,
            "3:26: a.routes.log: is generated automatically for the members of a replicated log; remove it",
            "3:54: a.routes.x.b: port 65535 is reserved for replicated logs; choose another port",
            r#"4:83: b.attrs.log.members: a is of type "open", but all members of a log must have the same type, here "dummy""#,
        ]
    );
}

#[test]
fn an_agent_continues_if_only_the_members_of_its_log_change() {
    let entry = |log: Value| Entry {
        kind: "open".into(),
        on: on("127.0.0.1:1"),
        log: LogChoice::None,
        attrs: Attrs(serde_json::from_value(json!({"log": log})).expect("an object")),
        routes: BTreeMap::new(),
    };
    let before = entry(json!({"members": ["a"]}));
    assert!(before.can_become(&entry(json!({"members": ["a", "b"], "voters": ["a"]}))));
    assert!(!before.can_become(&entry(json!({"members": ["a"], "reads": "lease"}))));
    assert!(!before.can_become(&entry(json!("local"))));
}

const JSON: &str = r#"{
  "a": {"type": "open", "box": "[::ffff:127.0.0.1]:4000", "attrs": {"number": 7, "log": "local"},
        "routes": {"all": {"b": 1, "c": 2}, "self": {"a": 0}}},
  "b": {"type": "dummy", "box": "127.0.0.1:4001"},
  "c": {"type": "dummy", "box": "127.0.0.1:4000"},
  "lossy": {"type": "box", "box": "127.0.0.1:4001",
            "attrs": {"control": false, "data": "d", "loss": 0.01, "duplicate": "0.5", "delay_ms": 20, "seed": 9, "name": "store-1"}}
}"#;

const TOML: &str = r#"
[a]
type = "open"
box = "127.0.0.1:4000"
attrs = { number = 7, log = "local" }
routes.all = { b = 1, c = 2 }
routes.self.a = 0
[b]
type = "dummy"
box = "127.0.0.1:4001"
[c]
type = "dummy"
box = "127.0.0.1:4000"
[lossy]
type = "box"
box = "127.0.0.1:4001"
attrs = { control = false, data = "d", loss = 0.01, duplicate = "0.5", delay_ms = 20, seed = 9, name = "store-1" }
"#;

#[test]
fn all_fields_are_read() {
    let configuration = parse_valid(JSON, Format::Json);
    let a = &configuration.agents[&"a".parse().expect("an id")];
    assert_eq!((a.kind.as_str(), a.on), ("open", on("127.0.0.1:4000")));
    assert_eq!(Value::Object(a.attrs.0.clone()), json!({"number": 7, "log": "local"}));
    let all: Vec<(&str, u16)> = a.routes["all"].0.iter().map(|(id, port)| (id.as_str(), port.0)).collect();
    assert_eq!(all, [("b", 1), ("c", 2)]);
    assert_eq!(
        configuration.settings_of(on("127.0.0.1:4001")),
        BoxSettings {
            control: None,
            data: "d".to_owned(),
            loss: Probability::percent(1),
            duplicate: Probability::percent(50),
            delay: Duration::from_millis(20),
            seed: Some(9),
            name: Some("store-1".to_owned()),
            ..BoxSettings::default_of(on("127.0.0.1:4001"))
        }
    );
    let control = configuration.settings_of(on("127.0.0.1:4000")).control;
    assert_eq!(control, Some("127.0.0.1:14000".parse().expect("an address")));
    assert_eq!(configuration.boxes().len(), 2);
}

#[test]
fn each_tls_error_is_reported() {
    let text = r#"{"s": {"type": "box", "box": "127.0.0.1:1", "attrs": {
        "tls": {"certificate": 1, "key": "k", "link": true, "names": {"here": "a", "10.0.0.1": ["b", 7]}}, "plain": "no"}}}"#;
    let found = errors_of(text);
    assert_eq!(found.len(), 6, "{found:?}");
    for expected in [
        "s.attrs.tls.names.here: the key must be an IP address such as \"10.0.0.1\"",
        "s.attrs.tls.names.10.0.0.1: expected a name, or a list of names",
        "s.attrs.tls.certificate: expected the name of a file as a string, found a number",
        "s.attrs.tls.authority: is missing; expected the name of a file",
        "s.attrs.tls.link: unknown",
        "s.attrs.plain: expected true or false, found a string",
    ] {
        assert!(found.iter().any(|finding| finding.contains(expected)), "{expected}: {found:?}");
    }
    let text = r#"{"s": {"type": "box", "box": "127.0.0.1:1", "attrs": {"tls": true}}}"#;
    assert!(errors_of(text)[0].contains("s.attrs.tls: expected {\"certificate\""), "{:?}", errors_of(text));
}

#[test]
fn equivalent_toml_and_json_give_the_same_configuration() {
    assert_eq!(parse_valid(TOML, Format::Toml), parse_valid(JSON, Format::Json));
    assert_eq!(Format::of_file_name("grid.TOML"), Format::Toml);
    assert_eq!(Format::of_file_name("grid"), Format::Json);
}

#[test]
fn all_errors_are_reported_in_one_run_with_their_positions() {
    let text = r#"{
  "a": {"type": "dumy", "box": "10.0.0:1", "routs": {}},
  "b c": {"type": "dummy"},
  "d": {"type": "open", "box": "127.0.0.1:1", "attrs": {"number": "x", "stray": 1},
        "routes": {"to": {"aa": 1, "s": 1, "a": 70000}, "none": {}}},
  "s": {"type": "box", "box": "127.0.0.1:1", "routes": {}},
  "d": 1
}"#;
    assert_eq!(errors_of(text), [
        "2:17: a.type: unknown type \"dumy\" (do you mean \"dummy\"?); the agent types are TYPES, \
         and \"box\" for the settings of a box"
            .replace("TYPES", &registry().current_names().collect::<Vec<_>>().join(", ")),
        "2:32: a.box: expected an address and a port, such as 127.0.0.1:4000 or [::1]:4000, \
         not \"10.0.0:1\"".to_owned(),
        "2:44: a.routs: unknown field (do you mean \"routes\"?); expected one of type, box, attrs, routes, \
         replicas, shards, boxes".to_owned(),
        "3:3: b c: invalid agent id \"b c\": expected 1 to 64 letters, \
         digits or characters from \"-_.@/\"".to_owned(),
        "3:3: b c.box: is missing; expected the address of a box, such as \"127.0.0.1:4000\"".to_owned(),
        "4:67: d.attrs.number: invalid type: string \"x\", expected u64".to_owned(),
        "5:27: d.routes.to.aa: there is no agent \"aa\"".to_owned(),
        "5:36: d.routes.to.s: \"s\" is not an agent; it holds the settings of a box".to_owned(),
        "5:49: d.routes.to.a: expected a port, a whole number from 0 to 65535, found 70000".to_owned(),
        "5:65: d.routes.none: has no targets; add an agent and its port, or remove the route".to_owned(),
        "6:46: s.routes: an entry of type \"box\" cannot have routes".to_owned(),
        "7:3: d: duplicate key, first defined in line 4; remove one of the two".to_owned(),
    ]);
}

#[test]
fn invalid_values_are_reported() {
    assert_eq!(errors_of("[]"), ["1:1: expected an object with an entry for each agent, found a list"]);
    assert_eq!(errors_of("{\"a\": 1}"), ["1:7: a: expected an object with a type and a box, found a number"]);
    assert_eq!(error_in_fields("\"attrs\": []"), "a.attrs: expected an object, found a list");
    assert_eq!(error_in_fields("\"routes\": 1"), "a.routes: expected an object, found a number");
    assert!(
        error_in_fields("\"routes\": {\"x\": \"a\"}").starts_with("a.routes.x: expected an object such as")
    );
    for port in ["-1", "1.5", "\"1\"", "65536", "null", "1e2"] {
        let found_errors = error_in_fields(&format!("\"routes\": {{\"x\": {{\"a\": {port}}}}}"));
        assert!(found_errors.starts_with("a.routes.x.a: expected a port"), "{found_errors}");
    }
    assert!(
        error_in_fields("\"routes\": {\"a b\": {\"a\": 1}}").starts_with("a.routes.a b: invalid route name")
    );
    assert_eq!(
        error_in_fields("\"attrs\": {\"log\": \"disk\"}"),
        "a.attrs.log: expected \"local\", \"memory\" or {\"members\": [\"<agent>\", ...]}, found \"disk\""
    );
    assert_eq!(
        error_in_fields("\"attrs\": {\"nmber\": 1}"),
        "a.attrs.nmber: unknown attribute; known are any, number"
    );
    assert_eq!(
        error_in_fields("\"attrs\": {\"any\": [{\"x\": 1, \"x\": 2}]}"),
        "a.attrs.any.x: duplicate key, first defined in line 1; remove one of the two"
    );
    assert!(
        errors_of("{\"a\": {\"type\": 3, \"box\": 4}}")[0]
            .contains("a.type: expected a string, found a number")
    );
    assert!(errors_of("{\"a\": {\"type\": 3, \"box\": 4}}")[1].contains("a.box: expected a string such as"));
}

#[test]
fn invalid_settings_are_reported() {
    for (attrs, begin) in [
        ("\"control\": true", "s.attrs.control: expected an address and a port such as"),
        ("\"control\": \"127.0.0.1\"", "s.attrs.control: expected an address and a port such as"),
        ("\"control\": \"127.0.0.1:0\"", "s.attrs.control: port 0 is not allowed"),
        ("\"data\": \"\"", "s.attrs.data: expected the name of a folder"),
        ("\"loss\": 1.5", "s.attrs.loss: expected a probability between 0 and 1"),
        (
            "\"loss\": 0.0000001",
            "s.attrs.loss: expected a probability between 0 and 1 with at most 6 decimals",
        ),
        ("\"duplicate\": null", "s.attrs.duplicate: expected a probability between 0 and 1, found null"),
        ("\"delay_ms\": 3600001", "s.attrs.delay_ms: expected a whole number from 0 to 3600000"),
        ("\"seed\": -1", "s.attrs.seed: expected a whole number"),
        ("\"los\": 0", "s.attrs.los: unknown field (do you mean \"loss\"?)"),
    ] {
        let found_errors = error_in_settings(attrs);
        assert!(found_errors.starts_with(begin), "{found_errors}");
    }
}

#[test]
fn two_boxes_cannot_share_an_address() {
    let twice = r#"{"s": {"type": "box", "box": "127.0.0.1:1"}, "t": {"type": "box", "box": "[::ffff:127.0.0.1]:1"}}"#;
    assert_eq!(
        errors_of(twice),
        ["1:46: t: 127.0.0.1:1 already has settings in \"s\"; merge the two entries"]
    );
    let conflict = |control: &str, other: &str| {
        let text = format!(
            r#"{{"s": {{"type": "box", "box": "127.0.0.1:1", "attrs": {{"control": "{control}"}}}}, "a": {{"type": "dummy", "box": "{other}"}}}}"#
        );
        read(&text, Format::Json, &registry()).map(|_| ()).map_err(|findings| findings[0].to_string())
    };
    assert_eq!(conflict("127.0.0.1:9", "127.0.0.1:2"), Ok(()));
    assert_eq!(conflict("127.0.0.1:2", "127.0.0.2:2"), Ok(()));
    let begin = "1:66: s.attrs.control: the control port 127.0.0.1:2 of box 127.0.0.1:1 is taken by the \
        box 127.0.0.1:2 itself;";
    for control in ["127.0.0.1:2", "0.0.0.0:2", "[::ffff:127.0.0.1]:2"] {
        let found_errors = conflict(control, "127.0.0.1:2").expect_err("a clash");
        assert!(found_errors.starts_with(begin), "{found_errors}");
    }
    let found_errors = conflict("127.0.0.1:1", "127.0.0.1:2").expect_err("a clash");
    assert!(found_errors.contains("taken by the box 127.0.0.1:1 itself"), "{found_errors}");
    let found_errors =
        conflict("127.0.0.1:10002", "127.0.0.1:2").expect_err("the other's control port by default");
    assert!(
        found_errors
            .contains("127.0.0.1:10002 of box 127.0.0.1:2 is taken by the control port of box 127.0.0.1:1"),
        "{found_errors}"
    );
}

#[test]
fn a_byte_order_mark_is_ignored() {
    assert_eq!(parse_valid("\u{feff}{}", Format::Json), Configuration::default());
    assert_eq!(errors_of("\u{feff}[]")[0].split_once(": ").expect("a position").0, "1:1");
}

fn ids() -> impl Strategy<Value = AgentId> {
    "[a-zäé0-9@/._-]{1,8}|box[1-3]".prop_map(|id| id.parse().expect("an id"))
}

/// Arbitrary JSON values, including numbers that are hard to parse exactly.
fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>()
            .prop_map(|number| serde_json::Number::from_f64(number).map_or(Value::Null, Value::Number)),
        any::<String>().prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map(any::<String>(), inner, 0..4)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

fn settings() -> impl Strategy<Value = BoxSettings> {
    let control = proptest::option::of((any::<[u8; 4]>(), 20_000u16..60_000));
    let chances = (0u32..=1_000_000, 0u32..=1_000_000);
    let file = "[a-z/.]{1,9}";
    let names = proptest::collection::btree_set("[a-z.]{1,9}", 1..3);
    let names = proptest::collection::btree_map(any::<[u8; 4]>().prop_map(IpAddr::from), names, 0..3);
    let tls =
        (file, file, file, any::<bool>(), names).prop_map(|(certificate, key, authority, links, names)| {
            TlsSettings { certificate, key, authority, links, names }
        });
    let tls = (proptest::option::of(tls), any::<bool>(), proptest::option::of("[a-z.%-]{3,9}"));
    (control, "[a-z /]{1,9}", chances, 0u64..=3_600_000, any::<Option<u64>>(), tls).prop_map(
        |(control, data, (loss, duplicate), delay_ms, seed, (tls, plain, name))| BoxSettings {
            control: control.map(SocketAddr::from),
            data,
            loss: Probability::millionths(loss),
            duplicate: Probability::millionths(duplicate),
            delay: Duration::from_millis(delay_ms),
            seed,
            tls,
            plain,
            http: None,
            name,
        },
    )
}

/// Any configuration without conflicts between the addresses of its boxes.
fn configurations() -> impl Strategy<Value = Configuration> {
    let boxes =
        proptest::sample::select(vec!["127.0.0.1:4000", "[::1]:4000", "10.0.0.1:70", "[2001:db8::1]:9"]);
    let boxes = boxes.prop_map(on);
    let route = proptest::collection::vec((any::<proptest::sample::Index>(), 0..Port::LOG.0), 1..4);
    let agent =
        (boxes.clone(), any::<u64>(), values(), proptest::collection::btree_map("[a-z]{1,3}", route, 0..3));
    let agents = proptest::collection::btree_map(ids(), agent, 0..5);
    (agents, proptest::collection::btree_map(boxes, settings(), 0..3)).prop_filter_map(
        "boxes with conflicting addresses",
        |(agents, settings)| {
            let names: Vec<AgentId> = agents.keys().cloned().collect();
            let mut configuration = Configuration { settings, ..Configuration::default() };
            for (id, (on, number, any, routes)) in agents {
                let attrs = Attrs(
                    [("number".to_owned(), number.into()), ("any".to_owned(), any)].into_iter().collect(),
                );
                let targets = |targets: Vec<(proptest::sample::Index, u16)>| {
                    RouteTargets(
                        targets
                            .iter()
                            .map(|(index, port)| (index.get(&names).clone(), Port(*port)))
                            .collect(),
                    )
                };
                let routes = routes.into_iter().map(|(name, to)| (name, targets(to))).collect();
                let log = LogChoice::None;
                configuration.agents.insert(id, Entry { kind: "open".to_owned(), on, attrs, log, routes });
            }
            let boxes = configuration.boxes();
            super::control::conflicts(&configuration, boxes.into_iter()).is_empty().then_some(configuration)
        },
    )
}

proptest! {
    #[test]
    fn a_configuration_round_trips_through_its_json_line(configuration in configurations()) {
        let line = configuration.to_line();
        prop_assert!(!line.contains('\n'));
        prop_assert_eq!(read(&line, Format::Json, &registry()), Ok(configuration));
    }

    #[test]
    fn any_text_is_read_without_a_panic(text: String, json in values()) {
        for format in [Format::Json, Format::Toml] {
            let _ = read(&text, format, &registry());
            let _ = read(&json.to_string(), format, &registry());
        }
    }

    #[test]
    fn a_damaged_text_is_read_without_a_panic(
        at: proptest::sample::Index, with in ".{0,3}", drop in 0usize..9,
    ) {
        for (text, format) in [(JSON, Format::Json), (TOML, Format::Toml)] {
            let at = at.index(text.len());
            let end = (at + drop).min(text.len());
            let damaged = format!("{}{with}{}", &text[..at], &text[end..]);
            let _ = read(&damaged, format, &registry());
        }
    }
}
