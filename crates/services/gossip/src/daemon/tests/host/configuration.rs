//! Reloads, tags, and the checks that depend on other checks or on earlier results.

use ovid_agent::wire::{Pieces, StreamCutter};
use ovid_agent::{Opening, Why};

use super::*;
use crate::daemon::Restrictions;
use crate::daemon::files::ServiceFiles;
use crate::daemon::model::HostSpec;
use crate::daemon::reload::Loaded;

const LOADER: Conn = Conn(7);

fn spec(hcl: &str) -> HostSpec {
    let mut files = ServiceFiles::default();
    files.add_hcl("a.hcl", hcl).expect("valid");
    files.finish().expect("complete").host
}

impl Host {
    fn configured(hcl: &str) -> Self {
        let mut host = Self::start(attrs(0, &[]));
        host.attrs["loader"] = json!({ "at": "127.0.0.1:1", "secret": "s" });
        host.restart_with(hcl);
        host
    }

    fn restart_with(&mut self, hcl: &str) {
        let HostSpec { services, checks, tags } = spec(hcl);
        for (name, value) in [("services", json!(services)), ("checks", json!(checks)), ("tags", json!(tags))]
        {
            self.attrs[name] = value;
        }
        self.restart(0);
        let peer = ([127, 0, 0, 1], 1).into();
        self.input(Input::Outside(NetworkEvent::Opened { conn: LOADER, by: Opening::Dialled(1), peer }));
    }

    /// Requests a reload, with `host` as the loader's result. Returns the response's status and text.
    fn reload(&mut self, host: Result<HostSpec, String>) -> (u16, String) {
        let exchange = self.send(&HttpRequest::new("PUT", "/v1/agent/reload"));
        assert!(!self.responses.contains_key(&exchange), "the files have not been read yet");
        let files = host.map(|host| (host, Restrictions::default()));
        let line = format!(
            "{}\n",
            json!(Loaded { request: self.last_line.parse().expect("a number"), files, warnings: Vec::new() })
        );
        let mut cutter = StreamCutter::new(Framing::Lines { line_bytes_max: line.len() });
        let Ok(Some(Pieces::Lines(lines))) = cutter.cut(&mut line.as_bytes()) else { panic!("no line") };
        self.input(Input::Outside(NetworkEvent::Lines { conn: LOADER, lines }));
        self.sync();
        let response = self.responses.remove(&exchange).expect("a response");
        (response.status, String::from_utf8_lossy(&response.body).into_owned())
    }

    fn get(&mut self, target: &str) -> Value {
        self.ask(&HttpRequest::new("GET", target)).read().expect("JSON")
    }

    fn ids(&mut self, kind: &str) -> Vec<String> {
        self.get(&format!("/v1/agent/{kind}")).as_object().expect("a map").keys().cloned().collect()
    }

    fn status(&mut self, check: &str) -> Value {
        self.get("/v1/agent/checks")[check]["Status"].clone()
    }

    fn tags(&mut self) -> Value {
        self.get("/v1/agent/self")["Meta"].clone()
    }

    fn change_tags(&mut self, changes: &Value) {
        self.ask(&HttpRequest::new("POST", "/api/tags").by_owner().with_json(changes));
    }
}

const WEB: &str = r#"service { name = "web" check { ttl = "60s" } }"#;

#[test]
fn a_reload_replaces_what_files_define_and_keeps_the_rest() {
    let mut host = Host::configured(&format!(r#"{WEB} service {{ name = "old" check {{ ttl = "1s" }} }}"#));
    host.ask(&put("/v1/agent/service/register", &json!({ "Name": "api", "Port": 1 })));
    host.ask(&put("/v1/agent/service/maintenance/api?enable=true", &Value::Null));
    host.report("pass");
    host.wait(40);
    let before = host.get("/v1/health/service/web");
    let new = format!(r#"{WEB} service {{ name = "new" }} service {{ name = "api" port = 2 }}"#);
    let (status, warnings) = host.reload(Ok(spec(&new)));
    assert!(
        status == 200 && warnings.contains("a different definition of the service \"api\""),
        "{warnings}"
    );
    assert_eq!(host.get("/v1/health/service/web"), before, "not even the indexes change");
    assert_eq!(host.get("/v1/agent/checks")["_service_maintenance:api"]["Type"], "maintenance");
    host.wait(21);
    assert_eq!(host.status("service:web"), "critical", "a reload does not extend the TTL");
    for _ in 0..2 {
        assert_eq!(host.ids("services"), ["api", "new", "web"]);
        assert_eq!(host.ids("checks"), ["_service_maintenance:api", "service:web"]);
        assert_eq!(host.get("/v1/agent/service/api")["Port"], 1);
        host.restart_with(&new);
    }
}

#[test]
fn a_reload_that_fails_changes_nothing() {
    let mut host = Host::configured(WEB);
    let mut large = spec(r#"service { name = "a" } service { name = "z" } node_meta { a = "b" }"#);
    large.services[1].0.tags.push("x".repeat(cluster::ITEM_BYTES_MAX));
    for (loaded, why) in [(Err("a.hcl:1:1".to_owned()), "a.hcl:1:1"), (Ok(large), "\"z\" has")] {
        let (status, text) = host.reload(loaded);
        assert!(
            status == 500 && text.contains("previous configuration stays") && text.contains(why),
            "{text}"
        );
        assert_eq!((host.ids("services"), host.tags()), (vec!["web".to_owned()], json!({})));
    }
    let waiting = host.send(&HttpRequest::new("PUT", "/v1/agent/reload"));
    host.input(Input::Outside(NetworkEvent::Closed { conn: LOADER, why: Why::Closed }));
    let later = host.send(&HttpRequest::new("PUT", "/v1/agent/reload"));
    assert_eq!([waiting, later].map(|exchange| host.responses[&exchange].status), [500, 501]);
}

#[test]
fn a_changed_tag_holds_until_its_configuration_changes() {
    let first = r#"node_meta { a = "1", b = "1" }"#;
    let mut host = Host::configured(first);
    host.change_tags(&json!({ "a": "2", "b": null, "c": "2" }));
    host.restart_with(first);
    assert_eq!(host.tags(), json!({ "a": "2", "c": "2" }));
    host.reload(Ok(spec(r#"node_meta { a = "3", b = "1" }"#)));
    assert_eq!(host.tags(), json!({ "a": "3", "c": "2" }));
    host.restart_with(first);
    assert_eq!(host.tags(), json!({ "a": "1", "c": "2" }));
    host.change_tags(&json!({ "b": "1", "c": null }));
    assert_eq!(host.stored("tag/"), 0);
    let many: Value = (0..300).map(|number| (number.to_string(), "x")).collect();
    for invalid in [json!({ "": "x" }), json!({ "a": "x\ny" }), many] {
        let exchange = host.send(&HttpRequest::new("POST", "/api/tags").by_owner().with_json(&invalid));
        assert_eq!(host.responses[&exchange].status, 400);
    }
}

#[test]
fn an_alias_follows_its_target_through_chains_and_cycles() {
    let mut host = Host::configured(WEB);
    let alias = |id: &str, target: &str| json!({ "CheckID": id, "AliasService": target });
    for (name, checks) in
        [("a", json!([alias("a1", "web"), alias("a2", "b")])), ("b", json!([alias("b", "a")]))]
    {
        host.ask(&put("/v1/agent/service/register", &json!({ "Name": name, "Checks": checks })));
    }
    for (word, status) in
        [("pass", "passing"), ("fail", "critical"), ("warn", "warning"), ("pass", "passing")]
    {
        host.report(word);
        assert_eq!(["a1", "a2", "b"].map(|check| host.status(check)), [status; 3]);
    }
    host.restart(1);
    assert_eq!(host.status("b"), "passing");
    let exchange = host.send(&HttpRequest::new("PUT", "/v1/agent/check/fail/b"));
    assert_eq!(host.responses[&exchange].status, 400);
    host.ask(&HttpRequest::new("POST", "/api/deregister?id=web"));
    assert_eq!(host.status("b"), "critical");
}

#[test]
fn indexes_tell_when_an_object_appeared_and_when_it_changed() {
    let mut host = Host::start(attrs(0, &[]));
    let mut register = |port: u16, word: &str| {
        let wan = json!({ "wan": { "Address": "192.0.2.1", "Port": port } });
        let service = json!({ "Name": "web", "TaggedAddresses": wan, "Check": { "TTL": "9s" } });
        host.ask(&put("/v1/agent/service/register", &service));
        host.report(word);
        let response = host.ask(&HttpRequest::new("GET", "/v1/health/service/web"));
        let entry = &response.read::<Value>().expect("JSON")[0];
        assert_eq!(entry["Service"]["TaggedAddresses"], wan);
        [&entry["Node"], &entry["Service"], &entry["Checks"][0], &entry["Checks"][1]].map(|object| {
            let [created, modified] =
                ["CreateIndex", "ModifyIndex"].map(|name| object[name].as_u64().expect(name));
            assert!(0 < created && created <= modified && modified <= index(&response));
            (created, modified)
        })
    };
    let mut before = register(1, "pass");
    for (port, word, changed) in [(2, "pass", 1), (2, "fail", 3)] {
        let after = register(port, word);
        assert!(after[changed].1 > before[changed].1);
        before[changed].1 = after[changed].1;
        assert_eq!(after, before);
    }
}
