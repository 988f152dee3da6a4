//! Daemons in a simulated network, some of them behind a firewall.

use std::sync::Mutex;

use ovid_agent::{NetworkEvent, Opening, Peer};
use ovid_sim::{Carrier, World};

use super::*;

/// A daemon behind a firewall that drops incoming traffic.
struct Machine {
    daemon: Gossip,
    blocked: Mutex<Blocked>,
}

#[derive(Clone, Copy, PartialEq)]
enum Blocked {
    Nothing,
    Udp,
    Tcp,
}

impl Agent for Machine {
    type Msg = Local;

    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        match (*self.blocked.lock().expect("no panic"), input) {
            (Blocked::Udp, Input::Outside(NetworkEvent::Datagram { .. })) => {}
            (Blocked::Tcp, Input::Outside(NetworkEvent::Opened { conn, by: Opening::Accepted(_), .. })) => {
                out.outside(NetworkRequest::HangUp { conn });
            }
            (_, input) => self.daemon.handle(now, input, out),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.daemon.deadline()
    }
}

struct Network(World<Machine>);

const FIRST: &str = "10.0.0.1:7946";

impl Network {
    fn new(seed: u64) -> Self {
        Self(World::new(ovid_sim::Settings::new(seed, Carrier::Stream)))
    }

    /// Starts daemons that each have one instance of `web`, and waits until they know each other.
    fn joined(seed: u64, members: u32) -> Self {
        let mut network = Self::new(seed);
        for number in 0..members {
            let mut attrs = attrs(number, &[FIRST]);
            attrs["services"] = instances(1);
            network.add(&attrs, Blocked::Nothing);
        }
        network.wait_ms(5000);
        assert_eq!(network.healthy(0), members as usize);
        network
    }

    fn machine(&mut self, number: u32, attrs: &Value, blocked: Blocked) -> Machine {
        Machine { daemon: configure(attrs, self.0.seed_for(Peer(number))), blocked: blocked.into() }
    }

    fn add(&mut self, attrs: &Value, blocked: Blocked) {
        let machine = self.machine(self.0.peers().count().try_into().expect("few"), attrs, blocked);
        let peer = self.0.add(machine);
        self.0.give_log(peer);
    }

    fn restart(&mut self, number: u32, attrs: &Value) {
        self.0.crash(Peer(number));
        let machine = self.machine(number, attrs, Blocked::Nothing);
        self.0.restart(Peer(number), machine);
    }

    fn open_firewall(&self, number: u32) {
        *self.0.agent(Peer(number)).expect("it runs").blocked.lock().expect("no panic") = Blocked::Nothing;
    }

    fn wait_ms(&mut self, ms: u64) {
        self.0.run_until(self.0.now() + Duration::from_millis(ms));
    }

    fn ask(&mut self, number: u32, method: &str, target: &str) -> HttpResponse {
        self.0
            .fetch(Peer(number), HTTP_PORT, HttpRequest::new(method, target).by_owner())
            .expect("a response")
    }

    fn get(&mut self, number: u32, target: &str) -> Value {
        self.ask(number, "GET", target).read().expect("JSON")
    }

    fn count(&mut self, number: u32, target: &str) -> usize {
        self.get(number, target).as_array().expect("a list").len()
    }

    fn healthy(&mut self, number: u32) -> usize {
        self.count(number, "/v1/health/service/web?passing")
    }

    /// Checks that a daemon reports exactly one problem, in the API, the metrics and the web page.
    #[track_caller]
    fn assert_problem(&mut self, number: u32, kind: &str, parts: &[&str]) {
        let problems = self.get(number, "/api/problems");
        let [problem] = &problems.as_array().expect("a list")[..] else { panic!("{problems}") };
        let text = problem["text"].as_str().expect("a text");
        assert!(problem["kind"] == kind && parts.iter().all(|part| text.contains(part)), "{problem}");
        let metric = format!("ovid_gossip_problems{{overlay=\"default\",state=\"{kind}\"}} 1\n");
        assert!(String::from_utf8_lossy(&self.ask(number, "GET", "/metrics").body).contains(&metric));
        assert_eq!(self.get(number, "/ui/state")["problems"][0]["text"], text);
        assert_eq!(self.get(number, "/ui/overlays")[0]["status"], "warning");
    }
}

#[test]
fn a_member_that_cannot_join_names_the_contact_and_the_cause() {
    let mut network = Network::joined(1, 1);
    let mut other_key = attrs(1, &[FIRST]);
    other_key["overlays"][0]["key"] = Key::new([2; 32]).to_text().into();
    network.add(&other_key, Blocked::Nothing);
    network.add(&attrs(2, &[FIRST]), Blocked::Udp);
    network.add(&attrs(3, &["10.0.0.1:7999"]), Blocked::Nothing);
    let mut gossiperl = attrs(4, &[FIRST]);
    gossiperl["overlays"][0]["wire"] = "gossiperl".into();
    network.add(&gossiperl, Blocked::Nothing);
    network.wait_ms(12_000);
    network.assert_problem(1, "join", &[FIRST, "different encryption key"]);
    network.assert_problem(2, "join", &[FIRST, "not over UDP"]);
    network.assert_problem(3, "join", &["10.0.0.1:7999", "does not respond"]);
    network.assert_problem(4, "join", &[FIRST, "Check the key"]);
    network.open_firewall(2);
    network.wait_ms(20_000);
    assert_eq!((network.count(2, "/api/problems"), network.healthy(2)), (0, 1));
}

#[test]
fn a_member_whose_tcp_port_is_blocked_reports_an_incomplete_table() {
    let mut network = Network::new(1);
    let mut first = attrs(0, &[]);
    first["services"] = instances(50);
    network.add(&first, Blocked::Nothing);
    network.add(&attrs(1, &[FIRST]), Blocked::Tcp);
    for _ in 0..5 {
        network.wait_ms(10_000);
        assert_eq!((network.count(1, "/api/members"), network.healthy(1)), (2, 0));
        network.assert_problem(1, "incomplete_table", &["m0 at 10.0.0.1:7946", "TCP", "10.0.0.2:7946"]);
    }
    network.open_firewall(1);
    network.wait_ms(3000);
    assert_eq!((network.count(1, "/api/problems"), network.healthy(1)), (0, 50));
}

#[test]
fn changes_crashes_and_restarts_are_no_problems() {
    // The first member has its own address as a seed, and the third member has stored the address of the
    // fourth.
    let mut network = Network::joined(2, 5);
    for step in 0..150 {
        // Each change is too large for a datagram.
        let service = json!({ "Name": "busy", "Port": step, "Tags": ["x".repeat(2000)] });
        network.0.request(Peer(1), HTTP_PORT, put("/v1/agent/service/register", &service));
        match step {
            20 => network.0.crash(Peer(3)),
            30 => network.restart(2, &attrs(2, &[])),
            40 => network.0.crash(Peer(0)),
            120 => network.restart(0, &attrs(0, &[FIRST])),
            _ => {}
        }
        network.wait_ms(200);
        for peer in network.0.peers() {
            let directory = network.0.agent(peer).and_then(|machine| machine.daemon.directory());
            assert_eq!(directory.map_or(&[][..], Directory::problems), [], "step {step}, member {peer}");
        }
    }
}

#[test]
fn a_member_that_crashes_right_after_joining_rejoins_without_a_contact() {
    let mut network = Network::joined(3, 1);
    network.add(&attrs(1, &[FIRST]), Blocked::Nothing);
    network.wait_ms(300);
    // The first member cannot reconnect, so only the stored address can bring the two together.
    network.0.crash(Peer(0));
    network.restart(1, &attrs(1, &[]));
    let daemon = &network.0.agent(Peer(1)).expect("it runs").daemon;
    assert_eq!(daemon.known_members("default"), [FIRST.parse().expect("an address")]);
    network.restart(0, &attrs(0, &[]));
    network.wait_ms(3000);
    assert_eq!(network.count(1, "/v1/status/peers"), 2);
}

#[test]
fn the_only_survivor_of_a_small_cluster_soon_drops_the_services_of_the_others() {
    for (members, ms) in [(2, 3500), (3, 3500), (5, 10_000)] {
        for seed in 0..5 {
            let mut network = Network::joined(seed, members);
            (1..members).for_each(|number| network.0.crash(Peer(number)));
            network.wait_ms(ms);
            assert_eq!(network.healthy(0), 1, "{members} members, seed {seed}");
            // The return of one member does not make the services of the others healthy.
            network.restart(1, &attrs(1, &[FIRST]));
            for _ in 0..10 {
                network.wait_ms(200);
                let healthy = network.count(0, "/v1/health/service/web?passing&filter=Node.Node!=m1");
                assert_eq!(healthy, 1, "{members} members, seed {seed}");
            }
        }
    }
}

#[test]
fn a_member_that_has_left_is_out_of_the_catalog_until_it_returns() {
    let mut network = Network::joined(4, 3);
    network.0.crash(Peer(2));
    network.wait_ms(5000);
    let lists = ["/v1/catalog/nodes", "/v1/catalog/service/web", "/v1/health/state/any", "/api/services"];
    assert_eq!(lists.map(|list| network.count(0, list)), [3; 4], "a failed member stays");
    network.ask(1, "PUT", "/v1/agent/force-leave/m2");
    network.wait_ms(1000);
    assert_eq!(lists.map(|list| network.count(0, list)), [2; 4]);
    assert_eq!(network.get(0, "/v1/catalog/node/m2"), Value::Null);
    assert_eq!(network.get(0, "/v1/health/node/m2"), json!([]));
    assert_eq!(network.get(0, "/v1/agent/members")[2]["Status"], 3);
    let mut attrs = attrs(2, &[]);
    attrs["services"] = instances(1);
    network.restart(2, &attrs);
    network.wait_ms(3000);
    assert_eq!(lists.map(|list| network.count(0, list)), [3; 4]);
}

#[test]
fn events_from_before_a_restart_are_not_listed_again() {
    let mut network = Network::joined(5, 2);
    network.ask(0, "PUT", "/v1/event/fire/old");
    network.wait_ms(1000);
    assert_eq!(network.count(1, "/v1/event/list"), 1);
    network.restart(1, &attrs(1, &[]));
    network.wait_ms(3000);
    network.ask(0, "PUT", "/v1/event/fire/new");
    network.wait_ms(1000);
    let events = network.get(1, "/v1/event/list");
    assert_eq!((&events[0]["Name"], &events[1]), (&json!("new"), &Value::Null));
}

#[test]
fn a_member_adopts_the_address_at_which_its_only_peer_sees_it() {
    let mut network = Network::joined(6, 1);
    let mut attrs = attrs(1, &[FIRST]);
    let overlay = &mut attrs["overlays"][0];
    (overlay["advertise"], overlay["moves"]) = (json!("127.0.0.1:7946"), json!(true));
    network.add(&attrs, Blocked::Nothing);
    network.wait_ms(5000);
    assert_eq!(network.get(0, "/api/members")[1]["address"], "10.0.0.2:7946");
}

#[test]
fn an_alias_follows_a_service_of_another_member() {
    let mut network = Network::joined(1, 3);
    let check = json!({ "Name": "remote", "AliasNode": "m1", "AliasService": "w0" });
    network.0.fetch(Peer(0), HTTP_PORT, put("/v1/agent/check/register", &check)).expect("a response");
    let status = |network: &mut Network| {
        network.wait_ms(10_000);
        network.get(2, "/v1/health/node/m0?filter=Type==alias")[0]["Status"].clone()
    };
    assert_eq!(status(&mut network), "passing");
    for (enable, expected) in [(true, "critical"), (false, "passing")] {
        network.ask(1, "PUT", &format!("/v1/agent/service/maintenance/w0?enable={enable}"));
        assert_eq!(status(&mut network), expected);
    }
    network.0.crash(Peer(1));
    assert_eq!(status(&mut network), "critical");
}

#[test]
fn a_member_stays_known_through_a_long_absence_and_is_forgotten_once_it_is_removed() {
    let mut network = Network::joined(7, 3);
    let known =
        |network: &Network| network.0.agent(Peer(0)).expect("it runs").daemon.known_members("default").len();
    network.0.crash(Peer(2));
    network.0.partition(&[Peer(0)], &[Peer(1)]);
    network.wait_ms(10_000);
    // Paused daemons have no timers, so days pass quickly.
    network.0.pause(Peer(0));
    network.0.crash(Peer(1));
    network.wait_ms(5 * 24 * 3_600_000);
    network.0.resume(Peer(0));
    network.wait_ms(2000);
    assert_eq!((network.count(0, "/api/members"), known(&network)), (1, 2));
    // This member has lost its folder, so it can only be found.
    network.0.log_mut(Peer(2)).clear();
    network.restart(2, &attrs(2, &[]));
    network.wait_ms(20_000);
    assert_eq!(network.count(0, "/v1/status/peers"), 2);
    network.0.stop(Peer(2));
    network.wait_ms(2000);
    assert_eq!(known(&network), 2, "most daemons leave whenever they stop");
    network.ask(0, "PUT", "/v1/agent/force-leave/m2?prune");
    network.wait_ms(80_000);
    assert_eq!(known(&network), 1);
}

#[test]
fn the_catalog_of_an_isolated_member_reports_its_age() {
    let mut network = Network::joined(8, 2);
    let contact = |network: &mut Network| {
        let response = network.ask(0, "GET", "/v1/catalog/nodes?stale");
        let age_ms: u64 = response.header("x-consul-lastcontact").expect("an age").parse().expect("a number");
        (age_ms / 2000, response.header("x-consul-knownleader") == Some("true"))
    };
    assert_eq!(contact(&mut network), (0, true));
    network.0.crash(Peer(1));
    network.wait_ms(10_000);
    assert_eq!(contact(&mut network), (5, false));
    network.ask(0, "PUT", "/v1/agent/force-leave/m1");
    assert_eq!(contact(&mut network), (0, true), "nobody else is left to hear from");
}
