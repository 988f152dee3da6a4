//! What happens to a cluster in ordinary operation, and what its operator is told.

use serde_json::Value;

use super::*;

struct Site {
    world: World<Host>,
    cluster: Cluster,
}

impl Site {
    /// Starts `hosts` daemons, of which the first `candidates` run with `--voters size`.
    fn new(hosts: u32, candidates: u32, size: usize) -> Self {
        let plan = plan(hosts, 0, &[]);
        let cluster = Cluster { size, candidates, ..Cluster::new(&plan, |request| request) };
        let mut site = Self { world: World::new(Settings::of(&plan)), cluster };
        site.cluster.build(&mut site.world, &plan);
        site.wait(6000);
        site
    }

    fn wait(&mut self, ms: u64) {
        self.world.run_until(self.world.now() + Duration::from_millis(ms));
    }

    fn ask(&mut self, host: u32, method: &str, target: &str, body: &str) -> (u16, String) {
        let request = HttpRequest::new(method, target).with_body(body.to_owned());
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
    assert_eq!(site.ask(3, "GET", "/v1/kv/a", "").0, 404);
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
        [0, 1].into_iter().for_each(|host| drop(site.world.set_disk_full(Peer(host), is_full)));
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
