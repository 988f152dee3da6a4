//! Tests with two daemons in three clusters, one of which uses gossiperl's protocol.

use std::time::Duration;

use ovid_agent::{Attrs, Configure as _, Peer, Setup};
use ovid_sim::{Carrier, Settings, World};
use serde_json::{Value, json};

use super::*;

const HTTP_PORT: u16 = 8080;
const BOTH: [Peer; 2] = [Peer(0), Peer(1)];

fn world() -> World<Gossip> {
    let mut world = World::new(Settings::new(1, Carrier::Stream));
    for peer in BOTH {
        // The addresses of the simulated machines.
        let at = |peer: Peer, port: u16| format!("10.0.0.{}:{port}", peer.0 + 1);
        let overlay = |name: &str, port: u16, wire: &str, key: &str| json!({ "name": name, "at": at(peer, port), "wire": wire, "key": key, "join": [at(Peer(0), port)] });
        let attrs = json!({
            "name": format!("m{}", peer.0),
            "http": [format!("127.0.0.1:{HTTP_PORT}")],
            "admit_all": true,
            "overlays": [
                overlay("default", 7946, "own", &super::super::Key::new([1; 32]).to_text()),
                overlay("staging", 7956, "own", &super::super::Key::new([2; 32]).to_text()),
                overlay("old", 6666, "gossiperl", "a key"),
            ],
        });
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let seed = world.seed_for(peer);
        let agent =
            Gossip::configure(&mut Setup::new("gossip", &attrs, &[], seed)).expect("nothing is missing");
        assert_eq!(world.add(agent), peer);
        assert_eq!(world.address(peer).to_string(), at(peer, 1).trim_end_matches(":1"));
        world.give_log(peer);
    }
    wait(&mut world, 10);
    world
}

fn wait(world: &mut World<Gossip>, seconds: u64) {
    let end = world.now() + Duration::from_secs(seconds);
    world.run_until(end);
}

fn ask(world: &mut World<Gossip>, peer: Peer, request: HttpRequest) -> (u16, String) {
    let answer = world.fetch(peer, HTTP_PORT, request).expect("an answer");
    (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
}

fn get(world: &mut World<Gossip>, peer: Peer, target: &str) -> Value {
    let (status, body) = ask(world, peer, HttpRequest::new("GET", target));
    assert_eq!(status, 200, "{target}: {body}");
    serde_json::from_str(&body).expect("JSON")
}

fn states(world: &mut World<Gossip>, target: &str) -> Vec<String> {
    let members = get(world, Peer(0), target);
    members
        .as_array()
        .expect("a list")
        .iter()
        .map(|member| format!("{} {}", member["name"], member["state"]))
        .collect()
}

#[test]
fn each_overlay_has_its_own_members_and_services() {
    let mut world = world();
    let both = ["\"m0\" \"alive\"", "\"m1\" \"alive\""];
    for overlay in ["", "?overlay=default", "?overlay=staging", "?overlay=old", "?dc=OLD"] {
        assert_eq!(states(&mut world, &format!("/api/members{overlay}")), both, "{overlay}");
    }
    let register = "/v1/agent/service/register?dc=staging";
    let web = HttpRequest::new("PUT", register).with_json(&json!({ "Name": "web", "Port": 80 }));
    assert_eq!(ask(&mut world, Peer(1), web).0, 200);
    wait(&mut world, 2);
    let found = get(&mut world, Peer(0), "/v1/health/service/web?dc=staging&passing");
    assert_eq!(
        (&found[0]["Node"]["Node"], &found[0]["Node"]["Datacenter"]),
        (&json!("m1"), &json!("staging"))
    );
    for nothing in [
        "/v1/health/service/web",
        "/sd/prometheus",
        "/sd/prometheus?overlay=old",
        "/api/services?overlay=old",
    ] {
        assert_eq!(get(&mut world, Peer(0), nothing), json!([]), "{nothing}");
    }
    assert_eq!(get(&mut world, Peer(0), "/sd/prometheus?overlay=staging")[0]["labels"]["node"], "m1");
    assert_eq!(get(&mut world, Peer(0), "/v1/catalog/datacenters"), json!(["default", "staging", "old"]));
    assert_eq!(get(&mut world, Peer(0), "/ui/overlays")[2], json!({ "name": "old", "status": "passing" }));
}

#[test]
fn an_unknown_cluster_is_reported() {
    let mut world = world();
    for (target, status, text) in [
        ("/v1/catalog/services?dc=nope", 500, "No path to datacenter"),
        ("/api/members?overlay=nope", 404, "unknown cluster \"nope\"; this daemon has default, staging, old"),
        ("/?overlay=nope", 404, "unknown cluster \"nope\"; this daemon has default, staging, old"),
    ] {
        let answer = ask(&mut world, Peer(0), HttpRequest::new("GET", target));
        assert_eq!(answer, (status, text.to_owned()), "{target}");
    }
}

#[test]
fn a_gossiperl_overlay_has_events_and_member_states_but_no_services() {
    let mut world = world();
    for (target, status) in [
        ("/api/event/deploy?overlay=old", 204),
        ("/api/keys/rotate?overlay=old", 501),
        ("/api/query/uptime?overlay=old", 501),
        ("/api/force-leave/m1?overlay=old", 400),
        ("/api/join/10.0.0.9:1?overlay=old", 400),
        ("/api/join/10.0.0.9?overlay=old", 204),
    ] {
        let request = HttpRequest::new("POST", target).by_owner().with_body("v42");
        assert_eq!(ask(&mut world, Peer(0), request).0, status, "{target}");
    }
    for (kind, definition) in [
        ("service", json!({ "Name": "web" })),
        ("check", json!({ "Name": "alias", "AliasNode": "m1" })),
        ("check", json!({ "Name": "thresholds", "TTL": "1s", "FailuresBeforeCritical": 3 })),
    ] {
        let register = HttpRequest::new("PUT", &format!("/v1/agent/{kind}/register?dc=old"));
        let (status, why) = ask(&mut world, Peer(0), register.with_json(&definition));
        assert!(status == 400 && why.contains("no services, checks"), "{why}");
    }
    let log = get(&mut world, Peer(0), "/ui/state?overlay=old")["log"].clone();
    let last = log.as_array().and_then(|log| log.last()).expect("an entry");
    assert_eq!(
        (&last["name"], &last["payload"], &last["member"]),
        (&json!("deploy"), &json!("v42"), &json!("m0"))
    );

    world.crash(Peer(1));
    wait(&mut world, 25);
    assert_eq!(states(&mut world, "/api/members?overlay=old")[1], "\"m1\" \"suspected\"");
    wait(&mut world, 10);
    assert_eq!(states(&mut world, "/api/members?overlay=old")[1], "\"m1\" \"failed\"");
    assert_eq!(get(&mut world, Peer(0), "/ui/overlays")[2]["status"], "critical");
}
