//! Tests of who may use which route.

use super::*;
use crate::daemon::files::ServiceFiles;

/// The routes that a stranger may read.
const DISCOVERY: &str = "/ /style.css /script.js /ui/overlays /api/members /api/services /api/problems \
    /sd/prometheus /v1/status/leader /v1/status/peers /v1/catalog/datacenters /v1/catalog/nodes \
    /v1/catalog/services /v1/catalog/service/web /v1/catalog/node/m0 /v1/catalog/node-services/m0 \
    /v1/health/service/web /v1/health/node/m0 /v1/health/checks/web /v1/health/state/any \
    /v1/coordinate/datacenters /v1/coordinate/nodes /v1/coordinate/node/m0 /v1/agent/self /v1/agent/version \
    /v1/agent/members /v1/agent/services /v1/agent/checks /v1/agent/service/web \
    /v1/agent/health/service/id/web /v1/agent/health/service/name/web";
/// All other routes, and some that do not exist.
const PRIVATE: &str = "/ui/state /ui/member /ui/events /metrics /api/register /api/deregister /api/tags \
    /api/event/a /api/query/a /api/join/a /api/leave /api/force-leave/a /api/keys /api/keys/rotate /api/voters \
    /api/backup /api/restore /v1/kv /v1/kv/ /v1/kv/a /v1/txn /v1/session/create /v1/session/list \
    /v1/session/info/a /v1/session/node/a /v1/session/renew/a /v1/session/destroy/a /v1/catalog/register \
    /v1/catalog/deregister /v1/event/list /v1/event/fire/a /v1/coordinate/update /v1/agent/metrics \
    /v1/agent/reload /v1/agent/leave /v1/agent/join/a /v1/agent/force-leave/a /v1/agent/maintenance \
    /v1/agent/check/register /v1/agent/check/deregister/a /v1/agent/check/pass/a /v1/agent/check/update/a \
    /v1/operator/raft/configuration /v1/operator/raft/peer /v1/operator/autopilot/health /v1/snapshot \
    /later /ui/later /api/later /v1/later /v1/agent/later /v1/catalog/later //v1/kv/a";
/// The routes of gossiperl's REST API, which has its own credentials.
const GOSSIPERL: &str = "/overlays /overlays/default /overlays/default/port /tokens /reconfigure \
    /configuration/default /membership/default /subscriptions/default /statistics/default /digest/default";
const METHODS: [&str; 4] = ["GET", "PUT", "POST", "DELETE"];

/// The restrictions of a Consul agent with these settings under `acl`.
fn acl(settings: &str) -> Value {
    let mut files = ServiceFiles::default();
    files.add_hcl("a.hcl", &format!("acl {{ enabled = true {settings} }}")).expect("valid");
    json!(files.finish().expect("complete").restrictions)
}

/// A daemon with these attributes instead of `admit_all`, and a check whose texts are private.
fn start(more: &Value) -> Host {
    let mut attrs = attrs(0, &[]);
    attrs["admit_all"] = false.into();
    let old = json!({ "name": "old", "at": "10.0.0.1:6666", "wire": "gossiperl", "key": "a key" });
    attrs["overlays"].as_array_mut().expect("a list").push(old);
    attrs.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    let mut host = Host::start(attrs);
    let service = json!({ "Name": "web", "Check": { "TTL": "1h", "Notes": "PRIVATE" } });
    host.ask(&put("/v1/agent/service/register", &service).by_owner());
    host.ask(&HttpRequest::new("PUT", "/v1/agent/check/pass/service:web?note=PRIVATE").by_owner());
    host
}

fn answer(host: &mut Host, request: &HttpRequest) -> (u16, String) {
    let exchange = host.send(request);
    host.sync();
    host.wait(0);
    let response = host.responses.remove(&exchange).expect("a response");
    (response.status, String::from_utf8_lossy(&response.body).into_owned())
}

#[test]
fn a_stranger_reads_the_catalog_without_its_private_texts_and_does_nothing_else() {
    let beyond_loopback =
        json!({ "http": ["10.0.0.1:8500"], "plain": true, "token": "t", "admit_all": true });
    for more in [json!({}), json!({ "token": "t" }), json!({ "restrictions": acl("") }), beyond_loopback] {
        let mut host = start(&more);
        for path in DISCOVERY.split(' ') {
            let (status, body) = answer(&mut host, &HttpRequest::new("GET", path));
            assert!(
                status == 200 && !body.contains("PRIVATE") && !body.contains("DNSPort"),
                "{path}: {body}"
            );
        }
        let changes = DISCOVERY.split(' ').flat_map(|path| METHODS[1..].iter().map(move |it| (*it, path)));
        let others = PRIVATE.split(' ').flat_map(|path| METHODS.map(|method| (method, path)));
        for (method, path) in changes.chain(others) {
            for query in ["", "?dc=old", "?token=anonymous"] {
                let (status, why) = answer(&mut host, &HttpRequest::new(method, &format!("{path}{query}")));
                assert!(status == 403 && why.contains("token"), "{more} {method} {path}{query}: {why}");
            }
        }
        for (method, path) in GOSSIPERL.split(' ').flat_map(|path| METHODS.map(|method| (method, path))) {
            let (status, why) = answer(&mut host, &HttpRequest::new(method, path));
            assert!(matches!(status, 401 | 405 | 412), "{method} {path}: {status} {why}");
        }
    }
}

#[test]
fn a_strangers_blocking_query_does_not_share_the_owners_response() {
    let mut host = start(&json!({}));
    let known = index(&host.ask(&HttpRequest::new("GET", "/v1/health/service/web")));
    let request = HttpRequest::new("GET", &format!("/v1/health/service/web?index={known}"));
    let waiting = [request.clone().by_owner(), request].map(|request| host.send(&request));
    host.ask(&HttpRequest::new("PUT", "/v1/agent/check/warn/service:web?note=PRIVATE").by_owner());
    host.wait(1);
    let shown = waiting.map(|it| String::from_utf8_lossy(&host.responses[&it].body).contains("PRIVATE"));
    assert_eq!(shown, [true, false]);
}

#[test]
fn whatever_admits_a_client_without_a_token_does_not_let_it_run_commands() {
    let by_policy = |policy| {
        let settings = format!(r#"default_policy = "{policy}" tokens {{ master = "t" default = "t" }}"#);
        json!({ "restrictions": acl(&settings) })
    };
    for mut more in [json!({ "admit_all": true, "token": "t" }), by_policy("allow"), by_policy("deny")] {
        more["remote_scripts"] = true.into();
        let mut host = start(&more);
        host.ask(&HttpRequest::new("PUT", "/v1/event/fire/a"));
        let script = json!({ "Name": "a", "Args": ["true"], "Interval": "1h" });
        let probe = consul::definition::check("", &script).expect("valid");
        for request in [
            put("/v1/agent/check/register", &script),
            put("/v1/agent/service/register", &json!({ "Name": "b", "Check": script })),
            HttpRequest::new("POST", "/api/register")
                .with_json(&json!([{ "id": "c", "name": "c" }, [probe]])),
        ] {
            let (status, why) = answer(&mut host, &request);
            assert!(status == 403 && why.contains("runs a command"), "{more} {request:?}: {why}");
        }
        host.ask(&put("/v1/agent/check/register", &script).by_owner());
        host.ask(&put("/v1/agent/check/register?token=t", &script));
    }
}
