//! Requests that take many turns of the event loop.

use serde_json::json;

use super::*;

const COUNT: usize = 12_000;

fn filled() -> Site {
    let mut site = Site::new(3, 3, 3);
    let keys: Value = (0..COUNT).map(|number| json!({"key": format!("app/{number}"), "value": ""})).collect();
    let part = json!({"keys": keys, "nodes": {}}).to_string();
    assert_eq!(site.ask(0, "POST", "/api/restore?id=1&part=0", &part).0, 200);
    assert_eq!(site.ask(0, "POST", "/api/restore?id=1&parts=1", "").0, 200);
    site.wait(5000);
    site
}

#[test]
fn restarted_voters_serve_a_large_read_in_full() {
    let mut site = filled();
    for host in 0..3 {
        site.world.crash(Peer(host));
        site.start(host);
    }
    site.wait(6000);
    let entries: Vec<Value> = serde_json::from_str(&site.get(1, "/v1/kv/?recurse&pretty")).unwrap();
    assert_eq!(entries.len(), COUNT);
    let metrics = site.get(1, "/metrics");
    assert!(
        metrics.contains("ovid_log_leader{leader=\"host") && metrics.contains("ovid_log_elections_total ")
    );
}

#[test]
fn a_leader_that_crashes_halfway_through_a_recursive_delete_leaves_no_key_behind() {
    let mut site = filled();
    let leads = |peer: &Peer| site.world.agent(*peer).and_then(Host::status).unwrap().leads;
    let leader = site.world.peers().find(leads).unwrap();
    site.world.request(leader, HTTP, HttpRequest::new("DELETE", "/v1/kv/app/?recurse"));
    let limit = site.world.now() + Duration::from_secs(5);
    while !site.world.agent(leader).unwrap().is_applying() {
        assert!(site.world.step(limit), "the keys were deleted in one turn");
    }
    site.world.crash(leader);
    site.wait(5000);
    site.start(leader.0);
    site.wait(10_000);
    for host in 0..3 {
        assert_eq!(site.get(host, "/v1/kv/?keys&stale"), "[]");
        assert_eq!(site.ask(host, "GET", "/v1/operator/autopilot/health", "").0, 200);
    }
}
