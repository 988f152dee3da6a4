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
