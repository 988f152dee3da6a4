//! Tests the API as clients use it. A fake daemon applies each command to the directory immediately.

use ovid_service::consul_kv::WAIT_MAX;
use serde_json::json;

use super::super::directory::sample::{self, event, member_near};
use super::super::model::{Check, CheckDefinition, Event, Member, Probe, Status};
use super::*;

/// A fake daemon that registers services and checks but runs no checks.
struct Daemon {
    consul: Consul,
    directory: Directory,
    now: Time,
    exchange: u64,
    commands: Vec<Command>,
}

impl Daemon {
    fn new() -> Self {
        let settings = Settings { allows_scripts: false };
        Self {
            consul: Consul::new(settings, Rng::new(1)),
            directory: sample::directory(),
            now: Time::ZERO,
            exchange: 0,
            commands: Vec::new(),
        }
    }

    fn ask(&mut self, request: &HttpRequest) -> Option<HttpResponse> {
        self.exchange += 1;
        let exchange = Exchange(self.exchange);
        match self.consul.request(self.now, &self.directory, exchange, request) {
            Outcome::Respond(response) => Some(response),
            Outcome::Wait => None,
            Outcome::Carry { command, response } => {
                self.carry(&command);
                self.commands.push(*command);
                Some(response)
            }
        }
    }

    fn carry(&mut self, command: &Command) {
        let mut set = |check: &CheckDefinition| {
            let CheckDefinition { id, name, notes, service, status, probe, .. } = check.clone();
            let kind = probe.kind().to_owned();
            let check = Check { id, name, notes, service, status, kind, output: String::new() };
            self.directory.set_check("a", &check.id.clone(), Some(check));
        };
        match command {
            Command::Register { service, checks, .. } => {
                checks.iter().for_each(set);
                self.directory.set_service("a", &service.id, Some(service.clone()));
            }
            Command::RegisterCheck { check } => set(check),
            Command::Deregister { service } => self.directory.set_service("a", service, None),
            Command::DeregisterCheck { check } => self.directory.set_check("a", check, None),
            Command::Report { check, status, output } => {
                let known = self.directory.check("a", check).expect("it was looked up").clone();
                let reported = Check { status: *status, output: output.clone(), ..known };
                self.directory.set_check("a", check, Some(reported));
            }
            Command::Publish { event } => drop(self.directory.add_event(event.clone())),
            Command::ChangeTags { .. }
            | Command::Join { .. }
            | Command::Leave
            | Command::ForceLeave { .. } => {}
        }
    }

    fn get(&mut self, target: &str) -> Value {
        let response = self.ask(&HttpRequest::new("GET", target)).expect("an answer");
        assert_eq!(response.status, 200, "{target}: {:?}", response.body);
        response.read().expect("JSON")
    }

    fn put(&mut self, target: &str, body: &Value) -> HttpResponse {
        // Python's clients send no content type.
        let request = HttpRequest::new("PUT", target).with_body(body.to_string());
        self.ask(&request).expect("an answer")
    }

    /// Sends a request and returns the response's status and body.
    fn refusal(&mut self, method: &str, target: &str, body: &str) -> (u16, String) {
        let request = HttpRequest::new(method, target).with_body(body.to_owned());
        let response = self.ask(&request).expect("an answer");
        (response.status, String::from_utf8(response.body.to_vec()).expect("text"))
    }

    fn nodes(&mut self, target: &str) -> Vec<String> {
        let entries = self.get(target);
        let entries = entries.as_array().expect("a list").iter();
        let name =
            |entry: &Value| entry["Node"]["Node"].as_str().or(entry["Node"].as_str()).map(str::to_owned);
        entries.map(|entry| name(entry).expect("a name")).collect()
    }
}

#[test]
fn a_client_finds_what_it_has_just_registered() {
    let mut daemon = Daemon::new();
    let definition = json!({"name": "api", "id": "api/1", "port": 9, "tags": ["x"], "check": {"ttl": "10s"}});
    assert_eq!(daemon.put("/v1/agent/service/register", &definition), HttpResponse::empty(200));
    assert_eq!(daemon.get("/v1/health/service/api?passing=1"), json!([]));
    for (target, status) in [("pass", "passing"), ("warn", "warning"), ("fail", "critical")] {
        let response =
            daemon.put(&format!("/v1/agent/check/{target}/service%3Aapi%2F1?note=all+is+well"), &json!(null));
        assert_eq!(response.status, 200);
        let check = &daemon.get("/v1/agent/checks")["service:api/1"];
        assert_eq!((&check["Status"], &check["Output"]), (&json!(status), &json!("all is well")));
        let found = daemon.nodes("/v1/health/service/api?passing").len();
        assert_eq!(found, usize::from(status == "passing"));
    }
    // Some clients do not encode slashes.
    for target in ["/v1/agent/service/api%2F1", "/v1/agent/service/api/1"] {
        assert_eq!(daemon.get(target)["Port"], 9);
    }
    assert_eq!(daemon.put("/v1/agent/check/pass/service:api/1", &json!(null)).status, 200);
    assert_eq!(daemon.put("/v1/agent/service/deregister/api%2F1", &json!(null)).status, 200);
    assert_eq!(daemon.get("/v1/catalog/service/api"), json!([]));
    // Deregistering is idempotent.
    assert_eq!(daemon.put("/v1/agent/service/deregister/api%2F1", &json!(null)).status, 200);
    assert_eq!(daemon.commands.len(), 6);
}

#[test]
fn instances_have_the_fields_that_typed_clients_read() {
    let mut daemon = Daemon::new();
    let entry = &mut daemon.get("/v1/health/service/web?tag=on-b")[0];
    for object in ["/Node", "/Service", "/Checks/0", "/Checks/1"] {
        let object = entry.pointer_mut(object).and_then(Value::as_object_mut).expect("an object");
        assert!(["CreateIndex", "ModifyIndex"].iter().all(|name| object.remove(*name).is_some()));
    }
    let id = entry["Node"]["ID"].as_str().expect("a text").to_owned();
    assert_eq!(id.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
    let address =
        json!({"lan": "10.0.0.2", "wan": "10.0.0.2", "lan_ipv4": "10.0.0.2", "wan_ipv4": "10.0.0.2"});
    let node = json!({
        "ID": id, "Node": "b", "Address": "10.0.0.2", "Datacenter": "dc1", "TaggedAddresses": address, "Meta": {"team": "blue"},
    });
    let service = json!({
        "ID": "web-1", "Service": "web", "Tags": ["on-b", "v1"], "Meta": {}, "Port": 80, "Address": "",
        "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": false, "Datacenter": "dc1",
    });
    let check = |id: &str, name: &str, status: &str, output: &str| {
        json!({"Node": "b", "CheckID": id, "Name": name, "Status": status, "Notes": "", "Output": output,
            "ServiceID": "", "ServiceName": "", "ServiceTags": [], "Type": ""})
    };
    let mut own = check("service:web-1", "a check", "warning", "");
    for (field, value) in [
        ("ServiceID", json!("web-1")),
        ("ServiceName", json!("web")),
        ("ServiceTags", json!(["on-b", "v1"])),
        ("Type", json!("ttl")),
    ] {
        own[field] = value;
    }
    let alive = check("serfHealth", "Serf Health Status", "passing", "The member answers.");
    assert_eq!(*entry, json!({"Node": node, "Service": service, "Checks": [alive, own]}));
    let flat = &daemon.get("/v1/catalog/service/web?tag=on-b")[0];
    assert_eq!(
        (&flat["ServiceID"], &flat["ServicePort"], &flat["NodeMeta"]["team"]),
        (&json!("web-1"), &json!(80), &json!("blue"))
    );
    assert_eq!(daemon.get("/v1/agent/self")["Config"]["Datacenter"], "dc1");
    let states = daemon.get("/v1/agent/members");
    let states: Vec<&Value> =
        states.as_array().expect("a list").iter().map(|member| &member["Status"]).collect();
    assert_eq!(states, [1, 1, 4]);
}

#[test]
fn lists_are_narrowed_by_parameters() {
    let mut daemon = Daemon::new();
    for (query, expected) in [
        ("", &["a", "b", "c"][..]),
        ("?stale&dc=DC1&tag=&node-meta=", &["a", "b", "c"]),
        ("?passing", &["a"]),
        ("?passing=false", &["a", "b", "c"]),
        ("?tag=V1&tag=on-b", &["b"]),
        ("?node-meta=team:blue", &["a", "b", "c"]),
        ("?node-meta=team:red", &[]),
        ("?near=b", &["b", "c", "a"]),
        ("?near=_agent", &["a", "c", "b"]),
        ("?filter=Service.Tags+contains+%22on-c%22+or+Node.Node+==+a", &["a", "c"]),
    ] {
        assert_eq!(daemon.nodes(&format!("/v1/health/service/web{query}")), expected, "{query}");
        if !query.contains("filter") {
            let expected = if query.contains("passing") {
                daemon.nodes(&format!("/v1/health/service/web{query}"))
            } else {
                expected.iter().map(|&name| name.to_owned()).collect()
            };
            assert_eq!(daemon.nodes(&format!("/v1/catalog/service/web{query}")), expected, "{query}");
        }
    }
    assert_eq!(daemon.nodes("/v1/catalog/nodes?near=c&filter=Node+!=+a"), ["c", "b"]);
    assert_eq!(daemon.get("/v1/catalog/services"), json!({"db": [], "web": ["on-a", "on-b", "on-c", "v1"]}));
    daemon.directory.set_member(Member { rack: "r1".into(), ..member_near("b", "10.0.0.2:7946", 0.2) });
    assert_eq!(
        daemon.get("/v1/catalog/services?node-meta=rack:r1"),
        json!({"db": [], "web": ["on-b", "v1"]})
    );
}

#[test]
fn every_health_endpoint_reports_check_statuses() {
    let mut daemon = Daemon::new();
    let mut ids = |target: &str| {
        let checks = daemon.get(target);
        let id = |check: &Value| {
            format!("{}/{}", check["Node"].as_str().expect("text"), check["CheckID"].as_str().expect("text"))
        };
        checks.as_array().expect("a list").iter().map(id).collect::<Vec<_>>()
    };
    assert_eq!(ids("/v1/health/state/critical"), ["c/serfHealth"]);
    assert_eq!(ids("/v1/health/state/warning"), ["b/service:web-1"]);
    assert_eq!(ids("/v1/health/state/any").len(), 5);
    assert_eq!(ids("/v1/health/node/b"), ["b/serfHealth", "b/service:web-1"]);
    assert_eq!(ids("/v1/health/checks/web"), ["a/service:web-1", "b/service:web-1"]);
    assert_eq!(
        daemon.refusal("GET", "/v1/agent/health/service/name/web?format=text", ""),
        (200, "passing".into())
    );
    daemon.put("/v1/agent/maintenance?enable=True&reason=disk", &json!(null));
    assert_eq!(
        daemon.refusal("GET", "/v1/agent/health/service/id/web-1?format=text", ""),
        (503, "critical".into())
    );
    assert_eq!(daemon.nodes("/v1/health/service/web?passing"), [""; 0]);
    daemon.put("/v1/agent/maintenance?enable=false", &json!(null));
    assert_eq!(daemon.nodes("/v1/health/service/web?passing"), ["a"]);
}

#[test]
fn a_service_stays_in_maintenance_when_it_registers_again() {
    let mut daemon = Daemon::new();
    let ids = |daemon: &mut Daemon| {
        let checks = daemon.get("/v1/agent/checks");
        checks.as_object().expect("a map").keys().cloned().collect::<Vec<_>>()
    };
    daemon.put("/v1/agent/service/maintenance/web-1?enable=true&reason=disk", &json!(null));
    let definition = json!({"Name": "web", "ID": "web-1", "Check": {"TTL": "9s"}});
    daemon.put("/v1/agent/service/register?replace-existing-checks=true", &definition);
    let Some(Command::Register { checks, replaces_checks: true, .. }) = daemon.commands.last() else {
        panic!("{:?}", daemon.commands)
    };
    assert_eq!(checks.iter().map(|check| &*check.notes).collect::<Vec<_>>(), ["", "disk"]);
    assert_eq!(ids(&mut daemon), ["_service_maintenance:web-1", "service:web-1"]);
    for _ in 0..2 {
        assert_eq!(daemon.put("/v1/agent/service/maintenance/web-1?enable=false", &json!(null)).status, 200);
        assert_eq!(ids(&mut daemon), ["service:web-1"]);
    }
}

fn index(response: &HttpResponse) -> u64 {
    response.header("x-consul-index").expect("an index").parse().expect("a number")
}

#[test]
fn a_blocking_query_returns_when_its_topic_changes() {
    let mut daemon = Daemon::new();
    let first = daemon
        .ask(&HttpRequest::new("GET", "/v1/health/service/web?index=0"))
        .expect("an immediate response");
    let target = format!("/v1/health/service/web?index={}&wait=10s", index(&first));
    assert_eq!(daemon.ask(&HttpRequest::new("GET", &target)), None);
    let waiting = Exchange(daemon.exchange);
    assert_eq!(daemon.consul.deadline(), Some(Time::ZERO + Duration::from_secs(10)));
    // Another service changes.
    daemon.directory.set_service("b", "db", None);
    assert_eq!(daemon.consul.due(daemon.now, &daemon.directory), []);
    daemon.directory.set_service("b", "web-1", None);
    let due = daemon.consul.due(daemon.now, &daemon.directory);
    assert_eq!((due.len(), due[0].0), (1, waiting));
    assert!(index(&due[0].1) > index(&first));
    assert_eq!(due[0].1.read::<Vec<Value>>().expect("JSON").len(), 2);
    assert_eq!((daemon.consul.deadline(), daemon.consul.due(daemon.now, &daemon.directory)), (None, vec![]));
}

#[test]
fn a_blocking_query_times_out_or_is_dropped_on_disconnect() {
    let mut daemon = Daemon::new();
    let first = daemon.ask(&HttpRequest::new("GET", "/v1/catalog/nodes")).expect("an immediate response");
    for wait in ["1s", "2s", "1000h"] {
        let target = format!("/v1/catalog/nodes?index={}&wait={wait}", index(&first));
        assert_eq!(daemon.ask(&HttpRequest::new("GET", &target)), None);
    }
    daemon.consul.closed(Exchange(daemon.exchange - 1));
    let due = daemon.consul.due(Time::ZERO + Duration::from_secs(5), &daemon.directory);
    assert_eq!(due, [(Exchange(daemon.exchange - 2), first)]);
    assert_eq!(daemon.consul.deadline(), Some(Time::ZERO + WAIT_MAX));
}

#[test]
fn an_index_from_before_a_restart_is_answered_immediately() {
    let mut daemon = Daemon::new();
    let target = "/v1/catalog/services?index=999999&wait=10s";
    assert!(index(&daemon.ask(&HttpRequest::new("GET", target)).expect("an immediate response")) < 999_999);
}

#[test]
fn the_number_of_blocking_queries_is_limited() {
    let mut daemon = Daemon::new();
    let first = daemon.ask(&HttpRequest::new("GET", "/v1/catalog/nodes")).expect("an immediate response");
    let request = HttpRequest::new("GET", &format!("/v1/catalog/nodes?index={}", index(&first)));
    for _ in 0..WAITING_MAX {
        assert_eq!(daemon.ask(&request), None);
    }
    assert_eq!(daemon.ask(&request).expect("refused").status, 429);
    daemon.directory.forget("c");
    assert_eq!(daemon.consul.due(daemon.now, &daemon.directory).len(), WAITING_MAX);
}

#[test]
fn events_are_published_and_listed_with_their_payload() {
    let mut daemon = Daemon::new();
    let before = daemon.ask(&HttpRequest::new("GET", "/v1/event/list")).expect("an answer");
    assert_eq!(&before.body[..], b"[]");
    // The npm client labels the payload as JSON even when it is not.
    let request = HttpRequest::new("PUT", "/v1/event/fire/deploy?service=web&tag=v1");
    let request = request.with_header("content-type", "application/json").with_body("v42");
    let fired: Value = daemon.ask(&request).expect("an answer").read().expect("JSON");
    assert_eq!(
        (&fired["Name"], &fired["Payload"], &fired["ServiceFilter"]),
        (&json!("deploy"), &json!("djQy"), &json!("web"))
    );
    assert_eq!(daemon.get("/v1/event/list?name=deploy"), json!([fired]));
    assert_eq!(daemon.get("/v1/event/list?name=other"), json!([]));
    let empty = Event { payload: b""[..].into(), node_filter: "^b$".into(), ..event(9, "for b") };
    assert!(!daemon.directory.add_event(empty));
    assert_eq!(daemon.get("/v1/event/list").as_array().map(Vec::len), Some(1));
}

#[test]
fn the_index_of_events_identifies_the_newest_listed_one() {
    let mut daemon = Daemon::new();
    let watch = |index: u64| HttpRequest::new("GET", &format!("/v1/event/list?name=deploy&index={index}"));
    let mut known = index(&daemon.ask(&watch(0)).expect("an immediate response"));
    assert_eq!(known, 1);
    for (id, expected) in [(0xf0_u128 << 64 | 0x0f, 0xff), (0x3 << 64 | 0x1, 0x2)] {
        assert_eq!(daemon.ask(&watch(known)), None);
        daemon.directory.add_event(event(id + 1, "other"));
        assert_eq!(daemon.consul.due(daemon.now, &daemon.directory), []);
        daemon.directory.add_event(event(id, "deploy"));
        known = index(&daemon.consul.due(daemon.now, &daemon.directory)[0].1);
        assert_eq!(known, expected);
    }
}

#[test]
fn the_list_of_services_is_filtered_by_the_fields_of_their_instances() {
    let mut daemon = Daemon::new();
    let target = |filter: &str| format!("/v1/catalog/services?filter={filter}");
    assert_eq!(daemon.get(&target("ServiceName==db")), json!({"db": []}));
    assert_eq!(daemon.get(&target("v1+in+ServiceTags+and+Node==c")), json!({"web": ["on-c", "v1"]}));
    assert_eq!(daemon.refusal("GET", &target("Colour==red"), "").0, 400);
    // A change to a member alone can change the result, so it ends a blocking query.
    let target = target("NodeMeta.rack==r1");
    let none = daemon.ask(&HttpRequest::new("GET", &target)).expect("an immediate response");
    assert_eq!(&none.body[..], b"{}");
    assert_eq!(daemon.ask(&HttpRequest::new("GET", &format!("{target}&index={}", index(&none)))), None);
    daemon.directory.set_member(Member { rack: "r1".into(), ..member_near("b", "10.0.0.2:7946", 0.2) });
    let due = daemon.consul.due(daemon.now, &daemon.directory);
    assert_eq!(due[0].1.read::<Value>().expect("JSON"), json!({"db": [], "web": ["on-b", "v1"]}));
}

#[test]
fn endpoints_that_need_a_quorum_return_501() {
    let mut daemon = Daemon::new();
    for (method, target) in
        [("GET", "/v1/kv/a/b?recurse"), ("PUT", "/v1/session/create"), ("DELETE", "/v1/kv/a")]
    {
        let (status, why) = daemon.refusal(method, target, "x");
        assert_eq!(status, 501, "{target}");
        assert!(why.contains("--voters"), "{why}");
    }
    for target in [
        "/v1/acl/login",
        "/v1/query",
        "/v1/connect/ca/roots",
        "/v1/catalog/register",
        "/v1/coordinate/update",
    ] {
        assert_eq!(daemon.refusal("PUT", target, "{}").0, 501, "{target}");
    }
}

#[test]
fn client_errors_are_explained_and_change_nothing() {
    let mut daemon = Daemon::new();
    let register = "/v1/agent/service/register";
    let foreign = r#"{"Name": "db", "Check": {"CheckID": "service:web-1", "TTL": "1s"}}"#;
    for (method, target, body, status, why) in [
        ("PUT", register, "{", 400, "the body is not valid JSON"),
        ("PUT", register, "[]", 400, "the definition: expected an object, not []"),
        (
            "PUT",
            register,
            r#"{"Name": "a", "Check": {"Args": ["x"], "Interval": "1s"}}"#,
            403,
            "may not register checks that run",
        ),
        ("PUT", register, foreign, 400, "the check \"service:web-1\" belongs to \"web-1\""),
        (
            "PUT",
            "/v1/agent/check/register",
            r#"{"Name": "a", "TTL": "1s", "ServiceID": "x"}"#,
            400,
            "no service \"x\"",
        ),
        ("PUT", "/v1/agent/check/pass/x", "", 404, "this member has no check \"x\""),
        ("PUT", "/v1/agent/force-leave/x", "", 404, "there is no member \"x\""),
        ("PUT", "/v1/agent/force-leave/a", "", 400, "cannot force-leave itself"),
        ("PUT", "/v1/agent/maintenance", "", 400, "enable is missing"),
        ("PUT", "/v1/event/fire/x?service=(", "", 400, "service is not a valid regular expression"),
        ("GET", "/v1/catalog/services?index=x", "", 400, "index must be a number"),
        ("GET", "/v1/health/service/web?passing=maybe", "", 400, "passing must be true or false"),
        ("GET", "/v1/health/service/web?filter=x", "", 400, "the filter ends where"),
        ("GET", "/v1/health/state/fine", "", 400, "the state must be any, passing"),
        ("GET", "/v1/agent/service/register", "", 405, "needs PUT"),
        ("GET", "/v1/agent/leave", "", 405, "needs PUT"),
        ("GET", "/v2/agent/self", "", 404, "no such endpoint: GET"),
        ("POST", register, r#"{"Name": "a"}"#, 405, "only GET and PUT"),
    ] {
        let (found, text) = daemon.refusal(method, target, body);
        assert_eq!(found, status, "{method} {target} {body}: {text}");
        assert!(text.contains(why), "{method} {target} {body}: {text}");
    }
    assert_eq!(daemon.commands, []);
}

#[test]
fn an_operator_joins_and_removes_members() {
    let mut daemon = Daemon::new();
    for target in ["join/10.0.0.7:7946", "force-leave/c?prune", "leave"] {
        assert_eq!(daemon.put(&format!("/v1/agent/{target}"), &json!(null)).status, 200, "{target}");
    }
    let expected = [
        Command::Join { contact: "10.0.0.7:7946".into() },
        Command::ForceLeave { member: "c".into(), prune: true },
        Command::Leave,
    ];
    assert_eq!(daemon.commands, expected);
}

#[test]
fn programs_that_wait_for_a_leader_find_one() {
    let mut daemon = Daemon::new();
    assert_eq!(daemon.get("/v1/status/leader"), "10.0.0.1:7946");
    assert_eq!(daemon.get("/v1/status/peers"), json!(["10.0.0.1:7946", "10.0.0.2:7946"]));
    let metrics = daemon.get("/v1/agent/metrics");
    assert!(
        metrics["Gauges"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|gauge| gauge["Labels"]["state"] == "failed")
    );
}

#[test]
fn script_checks_can_be_registered_if_allowed() {
    let mut daemon = Daemon::new();
    daemon.consul.settings.allows_scripts = true;
    let definition = json!({"Name": "disk", "Args": ["df", "/"], "Interval": "30s"});
    assert_eq!(daemon.put("/v1/agent/check/register", &definition).status, 200);
    let [Command::RegisterCheck { check }] = &daemon.commands[..] else { panic!("{:?}", daemon.commands) };
    assert_eq!((&*check.id, check.status), ("disk", Status::Critical));
    assert!(matches!(&check.probe, Probe::Script { command, .. } if *command == ["df", "/"]));
    // The check belongs to no service, so its critical status applies to all of the member's services.
    assert_eq!(daemon.nodes("/v1/health/service/web?passing"), [""; 0]);
    assert_eq!(daemon.refusal("PUT", "/v1/agent/check/pass/disk", "").0, 400);
}
