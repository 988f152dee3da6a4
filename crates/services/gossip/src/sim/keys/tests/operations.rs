//! What happens to a cluster in ordinary operation, and what its operator is told.

mod bulk;
mod restarts;

use serde_json::Value;

use super::*;

struct Site {
    world: World<Host>,
    cluster: Cluster,
}

impl Site {
    /// Starts `hosts` daemons, of which the first `candidates` run with `--voters voters`.
    fn new(hosts: u32, candidates: u32, voters: usize) -> Self {
        let plan = plan(hosts, 0, &[]);
        let cluster = Cluster { size: voters, candidates, ..Cluster::new(&plan, |request| request) };
        // The tests compare whole reports, which a delay of seconds would change for a moment.
        let settings = Settings { delay: Settings::new(0, plan.carrier).delay, ..Settings::of(&plan) };
        let mut site = Self { world: World::new(settings), cluster };
        site.cluster.build(&mut site.world, &plan);
        site.wait(6000);
        site
    }

    fn wait(&mut self, ms: u64) {
        self.world.run_until(self.world.now() + Duration::from_millis(ms));
    }

    fn ask(&mut self, host: u32, method: &str, target: &str, body: &str) -> (u16, String) {
        let request = HttpRequest::new(method, target).by_owner().with_body(body.to_owned());
        let response = self.world.fetch(Peer(host), HTTP, request).unwrap();
        (response.status, String::from_utf8_lossy(&response.body).into_owned())
    }

    fn get(&mut self, host: u32, target: &str) -> String {
        self.ask(host, "GET", target, "").1
    }

    fn put(&mut self, host: u32, target: &str) -> u16 {
        self.ask(host, "PUT", target, "").0
    }

    fn wipe(&mut self, host: u32) {
        self.cluster.wipe(&mut self.world, Peer(host));
    }

    /// Creates a session on `host` that holds the lock `lock`, and waits until the leader has seen it.
    fn lock(&mut self, host: u32, definition: &str) -> String {
        let created: Value =
            serde_json::from_str(&self.ask(host, "PUT", "/v1/session/create", definition).1).unwrap();
        let id = created["ID"].as_str().unwrap().to_owned();
        assert_eq!(self.ask(host, "PUT", &format!("/v1/kv/lock?acquire={id}"), "").1.trim(), "true");
        self.wait(1500);
        id
    }

    fn holds(&mut self, host: u32, session: &str) -> bool {
        self.get(host, "/v1/kv/lock").contains(session)
    }

    fn start(&mut self, host: u32) {
        let daemon = self.cluster.make(Peer(host), self.world.seed_for(Peer(host)));
        self.world.restart(Peer(host), daemon);
    }
}

#[test]
fn a_daemon_that_cannot_reach_the_hosts_to_join_forms_no_group() {
    let mut site = Site::new(2, 1, 1);
    assert_eq!(site.put(0, "/v1/kv/a"), 200);
    site.world.pause(Peer(1));
    site.wipe(0);
    site.wait(60_000);
    let (status, why) = site.ask(0, "PUT", "/v1/kv/a", "");
    assert!(status == 500 && why.contains("none of the hosts in --join has responded"), "{why}");
}

#[test]
fn a_group_that_replaces_another_is_reported_until_a_backup_is_restored() {
    let mut site = Site::new(4, 3, 3);
    assert_eq!(site.put(3, "/v1/kv/a"), 200);
    let backup = site.get(3, "/api/backup");
    (0..3).for_each(|host| site.world.crash(Peer(host)));
    (0..3).for_each(|host| site.wipe(host));
    site.wait(20_000);
    let (status, why) = site.ask(3, "GET", "/v1/kv/a", "");
    assert!(status == 500 && why.contains("to accept the loss, restart this daemon"), "{why}");
    assert!(site.get(3, "/api/problems").contains("formed a new group"));
    assert_eq!(site.ask(3, "POST", "/api/restore?id=1&part=0", &backup).0, 200);
    assert_eq!(site.ask(3, "POST", "/api/restore?id=1&parts=1", "").0, 200);
    site.wait(2000);
    assert_eq!(site.get(3, "/api/problems"), "[]");
}

/// Asserts that every view of the group's health on `host` has exactly these problems and this tolerance.
#[track_caller]
fn assert_health(site: &mut Site, host: u32, problems: &[&str], tolerance: u32) {
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let (status, autopilot) = site.ask(host, "GET", "/v1/operator/autopilot/health", "");
    let (autopilot, voters) = (json(autopilot), json(site.get(host, "/api/voters")));
    assert_eq!(voters["problems"], Value::from(problems));
    assert_eq!((status == 200, &autopilot["Healthy"]), (problems.is_empty(), &problems.is_empty().into()));
    assert_eq!([&autopilot["FailureTolerance"], &voters["failure_tolerance"]], [tolerance; 2]);
    let (listed, metrics) = (site.get(host, "/api/problems"), site.get(host, "/metrics"));
    assert!(problems.iter().all(|problem| listed.contains(problem)), "{listed}");
    assert!(metrics.contains(&format!("state=\"quorum\"}} {}\n", problems.len())), "{metrics}");
    assert!(metrics.contains(&format!("\novid_log_failure_tolerance {tolerance}\n")), "{metrics}");
}

#[test]
fn full_disks_and_missing_voters_show_in_every_view() {
    let mut site = Site::new(4, 3, 3);
    assert_health(&mut site, 3, &[], 1);
    for is_full in [true, false] {
        for host in [0, 1] {
            site.world.set_disk_full(Peer(host), is_full);
        }
        site.wait(6000);
        let problems: &[&str] =
            if is_full { &["host0 has a full disk", "host1 has a full disk"] } else { &[] };
        assert_health(&mut site, 3, problems, (!is_full).into());
        let metric = format!("ovid_agent_disk_full{{agent=\"voter\"}} {}", u8::from(is_full));
        assert!(site.get(0, "/metrics").contains(&metric));
    }
    site.world.crash(Peer(2));
    site.wait(12_000);
    assert_health(&mut site, 3, &["host2 is unreachable, so its log survives fewer failures"], 0);
}

#[test]
fn a_standby_replaces_a_voter_that_has_left() {
    let mut site = Site::new(5, 5, 3);
    for host in [0, 1] {
        site.put(host, "/v1/agent/leave");
        site.world.crash(Peer(host));
        site.wait(12_000);
    }
    let mut voters: Vec<String> =
        leader(&site.world).unwrap().seats.into_iter().map(|seat| seat.name).collect();
    voters.sort();
    assert_eq!(voters, ["host2", "host3", "host4"]);
    assert_eq!(site.put(2, "/v1/kv/a"), 200);
    assert_health(&mut site, 2, &[], 1);
}

#[test]
fn a_lock_survives_a_restart_of_each_voter_and_a_pause() {
    for host in 0..3 {
        let mut site = Site::new(4, 3, 3);
        site.ask(
            host,
            "PUT",
            "/v1/agent/check/register",
            r#"{"Name": "app", "TTL": "1h", "Status": "passing"}"#,
        );
        let session = site.lock(host, r#"{"Checks": ["serfHealth", "app"]}"#);
        site.world.stop(Peer(host));
        site.wait(4000);
        site.start(host);
        site.wait(15_000);
        assert!(site.holds(3, &session), "after a restart of host{host}");
        site.world.pause(Peer(host));
        site.wait(5000);
        site.world.resume(Peer(host));
        site.wait(15_000);
        assert!(site.holds(3, &session), "after a pause of host{host}");
    }
}

#[test]
fn a_lock_ends_soon_if_its_daemon_leaves_and_later_if_it_fails() {
    let mut site = Site::new(4, 3, 3);
    let session = site.lock(3, r#"{"LockDelay": "1ms"}"#);
    site.world.stop(Peer(3));
    site.wait(1500);
    assert!(!site.holds(0, &session));
    let session = site.lock(2, "");
    site.world.crash(Peer(2));
    site.wait(10_000);
    assert!(!site.holds(0, &session));
}

#[test]
fn a_check_that_is_critical_for_a_moment_ends_its_sessions() {
    let mut site = Site::new(2, 1, 1);
    for host in [0, 1, 0, 1, 0, 1] {
        site.ask(
            host,
            "PUT",
            "/v1/agent/check/register",
            r#"{"Name": "app", "TTL": "1h", "Status": "passing"}"#,
        );
        let session = site.lock(host, r#"{"Checks": ["app"], "LockDelay": "1ms"}"#);
        site.put(host, "/v1/agent/check/warn/app");
        site.wait(1500);
        assert!(site.holds(0, &session));
        site.put(host, "/v1/agent/check/fail/app");
        site.put(host, "/v1/agent/check/pass/app");
        site.wait(1500);
        assert!(!site.holds(0, &session), "host{host}");
    }
}

#[test]
fn full_disks_refuse_new_data_but_not_renewals_releases_and_deletions() {
    let mut site = Site::new(3, 3, 3);
    assert_eq!(site.put(2, "/v1/kv/a"), 200);
    let session = site.lock(2, r#"{"TTL": "10s"}"#);
    for host in [0, 1] {
        site.world.set_disk_full(Peer(host), true);
    }
    for _ in 0..6 {
        site.wait(5000);
        assert_eq!(
            [site.put(2, "/v1/kv/b"), site.put(2, &format!("/v1/session/renew/{session}"))],
            [507, 200]
        );
    }
    assert!(site.holds(2, &session));
    assert_eq!(site.put(2, &format!("/v1/kv/lock?release={session}")), 200);
    assert!(!site.holds(2, &session));
    assert_eq!([site.ask(2, "DELETE", "/v1/kv/a", "").0, site.ask(2, "GET", "/v1/kv/a", "").0], [200, 404]);
}

#[test]
fn requests_are_read_as_consul_reads_them() {
    let mut site = Site::new(1, 1, 1);
    assert_eq!([site.put(0, "/v1/kv/mode?ns=team"), site.put(0, "/v1/kv/a?ns=default")], [400, 200]);
    assert_eq!(site.get(0, "/v1/kv?keys").trim(), r#"["a"]"#);
    site.lock(0, r#"{"LockDelay": 5.0, "Node": "HOST0"}"#);
    let sessions = site.get(0, "/v1/session/list");
    assert!(sessions.contains(r#""Node":"host0","LockDelay":5000000000,"#), "{sessions}");
    assert!(site.get(0, "/v1/agent/self").contains(r#""build":"1.20.0:ovid-"#));
    site.ask(0, "PUT", "/v1/agent/check/register", r#"{"Name": "app", "TTL": "1h"}"#);
    for note in ["first", "second"] {
        site.put(0, &format!("/v1/agent/check/warn/app?note={note}"));
        assert!(site.get(0, "/v1/agent/checks").contains(&format!(r#""Output":"{note}""#)));
    }
}

/// Host 0 grants a lock with host 1, whose data folder then goes back to an earlier copy. Hosts 1 and 2 grant
/// the lock again, and set `later`, before host 0 returns. Returns the second session.
fn forked() -> (Site, String) {
    let mut site = Site::new(3, 3, 3);
    let copy = site.world.durable(Peer(1)).unwrap().clone();
    site.world.crash(Peer(2));
    site.world.crash(Peer(0));
    site.start(0);
    site.wait(6000);
    site.lock(0, r#"{"NodeChecks": []}"#);
    site.world.crash(Peer(0));
    site.world.crash(Peer(1));
    site.world.roll_back(Peer(1), copy);
    (1..3).for_each(|host| site.start(host));
    site.wait(6000);
    let second = site.lock(1, r#"{"NodeChecks": []}"#);
    assert_eq!(site.put(1, "/v1/kv/later"), 200);
    site.start(0);
    site.wait(15_000);
    (site, second)
}

#[test]
fn a_fork_stops_the_keys_and_names_the_voter_with_the_lost_entries() {
    let (mut site, second) = forked();
    for host in (0..3).cycle().take(30) {
        site.wait(500);
        for (method, path) in [("GET", "/v1/kv/lock?stale"), ("PUT", "/v1/kv/a")] {
            let (status, why) = site.ask(host, method, path, "");
            assert!(status >= 500 && why.contains("choose the history to continue"), "{status} {why}");
        }
        let voters: Value = serde_json::from_str(&site.get(host, "/api/voters")).unwrap();
        let problem = voters["problems"][0].as_str().unwrap();
        assert!(problem.starts_with("host0 has committed entries that its group has lost"), "{voters}");
        assert_health(&mut site, host, &[problem], 0);
    }
    site.wipe(0);
    site.wait(15_000);
    assert!(site.holds(0, &second));
    assert_health(&mut site, 0, &[], 1);
}

#[test]
fn the_voter_with_the_lost_entries_can_replace_its_group() {
    let (mut site, _) = forked();
    assert_eq!(site.ask(0, "POST", "/api/voters", r#""recover""#).0, 409);
    (1..3).for_each(|host| site.world.crash(Peer(host)));
    site.wait(8000);
    assert!(site.get(0, "/v1/kv/lock").contains("host0 has committed entries"));
    assert_eq!(site.ask(0, "POST", "/api/voters", r#""recover""#).0, 200);
    (1..3).for_each(|host| site.wipe(host));
    site.wait(8000);
    let add = r#"{"voters": {"add": ["host1", "host2"], "remove": []}}"#;
    assert_eq!(site.ask(0, "POST", "/api/voters", add).0, 200);
    site.wait(8000);
    assert_eq!(["lock", "later"].map(|key| site.ask(1, "GET", &format!("/v1/kv/{key}"), "").0), [200, 404]);
    assert_health(&mut site, 1, &[], 1);
}

#[test]
fn a_fork_and_an_empty_disk_are_both_reported_and_either_history_can_be_recovered() {
    for (kept, other, later) in [(0, 1, 404), (1, 0, 200)] {
        let (mut site, _) = forked();
        site.world.crash(Peer(2));
        site.wait(5000);
        site.wipe(2);
        site.wait(15_000);
        for host in 0..3 {
            let (status, why) = site.ask(host, "PUT", "/v1/kv/a", "");
            for report in [why, site.get(host, "/api/problems")] {
                let parts = ["host0 has committed entries", "copy of the keys: host2;", "voters recover"];
                assert!(status == 500 && parts.iter().all(|part| report.contains(part)), "{report}");
                assert!(!report.contains("unreachable"), "{report}");
            }
        }
        assert_eq!(site.cluster.reported_empty_voters(&site.world), ["host2"]);
        site.world.crash(Peer(other));
        assert_eq!(site.ask(kept, "POST", "/api/voters", r#""recover""#).0, 200);
        site.wipe(other);
        site.wait(8000);
        let add = format!(r#"{{"voters": {{"add": ["host{other}", "host2"], "remove": []}}}}"#);
        assert_eq!(site.ask(kept, "POST", "/api/voters", &add).0, 200);
        site.wait(8000);
        assert_eq!(site.ask(2, "GET", "/v1/kv/later", "").0, later);
        assert_health(&mut site, 2, &[], 1);
    }
}

#[test]
fn a_daemon_reports_that_the_group_has_gone_back_behind_an_index_that_it_has_seen() {
    let mut site = Site::new(4, 3, 3);
    let copies = [0, 1, 2].map(|host| site.world.durable(Peer(host)).unwrap().clone());
    (0..5).for_each(|_| assert_eq!(site.put(3, "/v1/kv/a"), 200));
    for is_rolled_back in [false, true] {
        (0..3).for_each(|host| site.world.crash(Peer(host)));
        for (host, copy) in (0..).zip(&copies) {
            if is_rolled_back {
                site.world.roll_back(Peer(host), copy.clone());
            }
            site.start(host);
        }
        site.wait(15_000);
        let problems = site.get(3, "/api/problems");
        assert_eq!(problems.contains("the group has lost committed writes"), is_rolled_back, "{problems}");
        assert_eq!(site.put(3, "/v1/kv/b"), if is_rolled_back { 500 } else { 200 });
    }
}
