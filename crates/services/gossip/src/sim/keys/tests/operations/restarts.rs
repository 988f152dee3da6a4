//! Voters that stop and start in different orders.

use std::assert_matches;

use super::*;

impl Site {
    /// Stops all daemons, starts `hosts` without `--join`, and gives them time to meet.
    fn run_only(&mut self, hosts: &[u32]) {
        self.cluster.contacts.clear();
        self.world.peers().for_each(|peer| self.world.stop(peer));
        for &host in hosts {
            self.start(host);
        }
        self.wait(6000);
    }
}

#[test]
fn daemons_that_forget_their_absent_peers_are_caught() {
    // Only some orders of pairs show the bug, and seed 7 is the first that has one.
    let is_caught = (7..=20).any(|seed| {
        let plan = Plan { seed, ..plan(3, 100, &[Fault::Restarts]) };
        let flaw = Host::forget_absent_members;
        let violation =
            run_service(&mut Cluster { flaw, ..Cluster::new(&plan, |it| it) }, &plan, None).violation;
        violation.is_some_and(|found| found.checker == "restarts")
    });
    assert!(is_caught);
}

#[test]
fn every_pair_of_voters_meets_and_another_daemon_finds_it() {
    let mut site = Site::new(4, 3, 3);
    for hosts in [&[0, 1, 3][..], &[0, 2], &[0, 3], &[1, 2, 3]] {
        site.run_only(hosts);
    }
    assert_eq!([1, 2, 3].map(|host| site.put(host, "/v1/kv/a")), [200; 3]);
}

#[test]
fn a_new_voter_finds_one_that_it_has_never_seen() {
    let mut site = Site::new(3, 4, 3);
    site.run_only(&[0, 1]);
    site.cluster.contacts = vec![Peer(0)];
    site.cluster.calendars.push(site.cluster.calendars[0].clone());
    let host = site.cluster.make(Peer(3), 1);
    let peer = site.world.add(host);
    site.world.give_log(peer);
    site.world.give_store(peer);
    site.wait(3000);
    let change = r#"{"voters": {"add": ["host3"], "remove": ["host0"]}}"#;
    assert_eq!(site.ask(1, "POST", "/api/voters", change).0, 200);
    site.run_only(&[2, 3]);
    assert_eq!(site.put(3, "/v1/kv/a"), 200);
}

#[test]
fn a_stale_read_reports_the_last_contact_of_its_voter_with_a_leader() {
    let mut site = Site::new(4, 3, 3);
    let contacts = |site: &mut Site| {
        [0, 3].map(|host| {
            let request = HttpRequest::new("GET", "/v1/kv/a?stale").by_owner();
            let response = site.world.fetch(Peer(host), HTTP, request).unwrap();
            let age_ms: u64 = response.header("x-consul-lastcontact").unwrap().parse().unwrap();
            (age_ms, response.header("x-consul-knownleader") == Some("true"))
        })
    };
    assert_eq!(contacts(&mut site), [(0, true); 2]);
    site.world.partition(&[Peer(0), Peer(3)], &[Peer(1), Peer(2)]);
    site.wait(10_000);
    assert_matches!(contacts(&mut site), [(9900..10_400, false), (9900..10_400, false)]);
    // After a restart, the state can have any age.
    site.run_only(&[0, 3]);
    assert_eq!(contacts(&mut site), [(ovid_log::replicated::LeaderContact::NEVER_MS, false); 2]);
}
