use std::collections::BTreeMap;

use ovid_agent::{NoMessage, Output};
use proptest::prelude::*;

use super::super::clusters::SharedSecret;
use super::*;

fn settings() -> ClusterSettings {
    ClusterSettings {
        group_tag: "east".to_owned(),
        secret: Some(SharedSecret::new("sesame")),
        between: Some(SharedSecret::new("sesame")),
        discovery: Some(at("127.0.0.1:8888")),
        clusters: BTreeMap::new(),
        ask: vec![at("10.0.0.9:8888")],
        own: "10.0.0.1:4001".to_owned(),
        tls: false,
    }
}

fn at(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

fn servers() -> Vec<ServerLoad> {
    let load = |(number, sessions)| ServerLoad { client: format!("10.0.0.{number}:400{number}"), sessions };
    [(1, 5), (2, 1), (3, 9)].map(load).to_vec()
}

fn discovery_request(sender: Sender) -> NetworkDiscoveryPacket {
    NetworkDiscoveryPacket {
        mode: Mode::Request.into(),
        sender: sender.into(),
        group_tag: Some("west".to_owned()),
        node_address: "10.9.9.9".to_owned(),
        node_port: 5001,
        secret: "sesame".to_owned(),
        ..NetworkDiscoveryPacket::default()
    }
}

struct Open {
    discovery: Discovery,
    out: Outbox<NoMessage>,
}

impl Open {
    fn new() -> Self {
        let mut open = Self { discovery: Discovery::new(settings()), out: Outbox::default() };
        open.discovery.leads(Time::ZERO, true, &mut open.out);
        assert!(matches!(open.sent()[..], [NetworkRequest::Listen { port: DISCOVERY_PORT, .. }]));
        open.on_event(
            Time::ZERO,
            &NetworkEvent::Listening { port: DISCOVERY_PORT, at: at("127.0.0.1:8888") },
        );
        open
    }

    fn on_event(&mut self, now: Time, event: &NetworkEvent<'_>) -> Option<DiscoveryEvent> {
        self.discovery.outside(now, event, &servers(), &mut self.out)
    }

    fn sent(&mut self) -> Vec<NetworkRequest> {
        let request = |output| match output {
            Output::Outside(request) => request,
            other => panic!("{other:?}"),
        };
        self.out.drain().map(request).collect()
    }

    fn ask(
        &mut self,
        now: Time,
        packet: NetworkDiscoveryPacket,
    ) -> (Option<DiscoveryEvent>, Vec<(SocketAddr, Route)>) {
        let bytes = datagram_of(77, packet);
        let from = at("10.1.1.1:50000");
        let found = self.on_event(now, &NetworkEvent::Datagram { port: DISCOVERY_PORT, from, bytes: &bytes });
        let answer = |request| match request {
            NetworkRequest::Datagram { port: DISCOVERY_PORT, to, bytes } => {
                (to, Route::decode(bytes).expect("a Route"))
            }
            other => panic!("{other:?}"),
        };
        (found, self.sent().into_iter().map(answer).collect())
    }
}

fn named(route: &Route) -> String {
    match &route.payload {
        Some(Payload::NetworkDiscoveryPacket(packet)) => {
            assert_eq!(packet.mode(), Mode::Response);
            assert_eq!(packet.group_tag(), "east");
            format!("{}:{}", packet.node_address, packet.node_port)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_secret_of_clients_is_not_accepted_from_clusters() {
    let mut open = Open::new();
    let between = Some(SharedSecret::new("hush"));
    open.discovery = Discovery::new(ClusterSettings { between, ..settings() });
    open.discovery.leads(Time::ZERO, true, &mut open.out);
    open.on_event(Time::ZERO, &NetworkEvent::Listening { port: DISCOVERY_PORT, at: at("127.0.0.1:8888") });
    open.sent();
    let answers = |open: &mut Open, sender, secret: &str| {
        let packet = NetworkDiscoveryPacket { secret: secret.to_owned(), ..discovery_request(sender) };
        let (found, answers) = open.ask(Time::ZERO, packet);
        let secrets = answers.into_iter().map(|(_, route)| match route.payload {
            Some(Payload::NetworkDiscoveryPacket(packet)) => packet.secret,
            other => panic!("{other:?}"),
        });
        (found.is_some(), secrets.last())
    };
    let client = Sender::EndUserClient;
    assert_eq!(answers(&mut open, client, "sesame"), (false, Some("sesame".to_owned())));
    assert_eq!(answers(&mut open, client, "hush"), (false, None));
    let cluster = Sender::ExternalServerNode;
    assert_eq!(answers(&mut open, cluster, "sesame"), (false, None));
    assert_eq!(answers(&mut open, cluster, "hush"), (true, Some("hush".to_owned())));
}

#[test]
fn clients_are_sent_to_the_servers_round_robin() {
    let mut open = Open::new();
    let mut given = Vec::new();
    for _ in 0..6 {
        let (found, answers) = open.ask(Time::ZERO, discovery_request(Sender::EndUserClient));
        assert_eq!(found, None, "a client is not a cluster");
        // The response goes to the port where the programs of the 2017 chat listen, and to the datagram's
        // source.
        let to: Vec<SocketAddr> = answers.iter().map(|(to, _)| *to).collect();
        assert_eq!(to, [at("10.9.9.9:8888"), at("10.1.1.1:50000")]);
        assert_eq!(answers[0].1, answers[1].1);
        assert_eq!(answers[0].1.id, 77);
        given.push(named(&answers[0].1));
    }
    assert_eq!(given[..3], given[3..]);
    given.sort_unstable();
    given.dedup();
    assert_eq!(given, ["10.0.0.1:4001", "10.0.0.2:4002", "10.0.0.3:4003"]);
}

#[test]
fn a_client_that_asks_for_it_gets_the_least_loaded_server() {
    let mut open = Open::new();
    for _ in 0..3 {
        let packet =
            NetworkDiscoveryPacket { least_loaded: Some(true), ..discovery_request(Sender::EndUserClient) };
        let (_, answers) = open.ask(Time::ZERO, packet);
        assert_eq!(named(&answers[0].1), "10.0.0.2:4002");
    }
}

#[test]
fn only_one_answer_is_sent_if_both_addresses_are_the_same() {
    let mut open = Open::new();
    let bytes = datagram_of(1, discovery_request(Sender::EndUserClient));
    let from = at("10.9.9.9:8888");
    open.on_event(Time::ZERO, &NetworkEvent::Datagram { port: DISCOVERY_PORT, from, bytes: &bytes });
    assert_eq!(open.sent().len(), 1);
    // If the packet's address is a host name or is unusable, only the datagram's source gets a response.
    for name in ["client.example", "0.0.0.0", "224.0.0.1", ""] {
        let packet = NetworkDiscoveryPacket {
            node_address: name.to_owned(),
            ..discovery_request(Sender::EndUserClient)
        };
        let (_, answers) = open.ask(Time::ZERO, packet);
        assert_eq!(answers.len(), 1, "{name}");
    }
}

#[test]
fn another_cluster_is_remembered_and_gets_this_servers_address() {
    let mut open = Open::new();
    let (found, answers) = open.ask(Time::ZERO, discovery_request(Sender::ExternalServerNode));
    let server = at("10.9.9.9:5001");
    assert_eq!(found, Some(DiscoveryEvent::Here { tag: "west".to_owned(), server }));
    assert_eq!(named(&answers[0].1), "10.0.0.1:4001");
    let gone = NetworkDiscoveryPacket {
        mode: Mode::RemoveNode.into(),
        ..discovery_request(Sender::ExternalServerNode)
    };
    let (found, answers) = open.ask(Time::ZERO, gone);
    assert_eq!((found, answers.len()), (Some(DiscoveryEvent::Gone { tag: "west".to_owned(), server }), 0));
    let ours = NetworkDiscoveryPacket {
        group_tag: Some("east".to_owned()),
        ..discovery_request(Sender::ExternalServerNode)
    };
    let (found, answers) = open.ask(Time::ZERO, ours);
    assert_eq!((found, answers.len()), (None, 0), "requests of our own cluster are not answered");
}

#[test]
fn a_sender_without_the_secret_gets_no_answer() {
    let mut open = Open::new();
    for sender in [Sender::EndUserClient, Sender::ExternalServerNode] {
        for mode in [Mode::Request, Mode::Response, Mode::RemoveNode] {
            let packet = NetworkDiscoveryPacket {
                mode: mode.into(),
                secret: "sesam".to_owned(),
                ..discovery_request(sender)
            };
            let (found, answers) = open.ask(Time::ZERO, packet);
            assert_eq!((found, answers.len()), (None, 0));
        }
    }
    assert!(open.discovery.counters().contains(&("discovery_strangers", 6)));
}

#[test]
fn each_source_is_rate_limited() {
    let mut open = Open::new();
    let mut answered = 0;
    for _ in 0..ANSWERS_PER_SOURCE_MAX + 50 {
        answered += u32::from(!open.ask(Time::ZERO, discovery_request(Sender::EndUserClient)).1.is_empty());
    }
    assert_eq!(answered, ANSWERS_PER_SOURCE_MAX);
    let (_, answers) = open.ask(Time::ZERO + WINDOW, discovery_request(Sender::EndUserClient));
    assert_eq!(answers.len(), 2, "the limit is per second");
}

#[test]
fn only_the_leader_opens_the_port_and_it_retries() {
    let mut open = Open::new();
    open.discovery.leads(Time::ZERO, false, &mut open.out);
    assert_eq!(open.sent(), [NetworkRequest::Shut { port: DISCOVERY_PORT }]);
    let (_, answers) = open.ask(Time::ZERO, discovery_request(Sender::EndUserClient));
    assert_eq!(answers.len(), 0, "a datagram that was on its way is not answered");

    open.discovery.leads(Time::ZERO, true, &mut open.out);
    open.sent();
    open.on_event(Time::ZERO, &NetworkEvent::NotListening { port: DISCOVERY_PORT, why: "in use" });
    let again = open.discovery.deadline().expect("a time");
    assert_eq!(again, Time::ZERO + OPEN_RETRY_DELAY);
    open.discovery.timeout(Time::ZERO, &mut open.out);
    assert_eq!(open.sent(), [], "too early");
    open.discovery.timeout(again, &mut open.out);
    assert!(matches!(open.sent()[..], [NetworkRequest::Listen { .. }]));
    // The server loses leadership before the port is open.
    open.discovery.leads(again, false, &mut open.out);
    assert_eq!(open.sent(), [NetworkRequest::Shut { port: DISCOVERY_PORT }]);
    open.on_event(again, &NetworkEvent::Listening { port: DISCOVERY_PORT, at: at("127.0.0.1:8888") });
    assert_eq!(
        open.sent(),
        [NetworkRequest::Shut { port: DISCOVERY_PORT }],
        "closed again, which is harmless"
    );
    assert_eq!(open.discovery.deadline(), None);
}

#[test]
fn other_clusters_are_asked_and_their_answers_remembered() {
    let mut open = Open::new();
    open.discovery.timeout(Time::ZERO, &mut open.out);
    let [NetworkRequest::Datagram { to, bytes, .. }] = &open.sent()[..] else {
        panic!("expected one request")
    };
    assert_eq!(*to, at("10.0.0.9:8888"));
    // The other cluster runs the same code.
    let theirs =
        ClusterSettings { group_tag: "west".to_owned(), own: "10.0.0.9:6001".to_owned(), ..settings() };
    let mut other = Open { discovery: Discovery::new(theirs), out: Outbox::default() };
    other.discovery.leads(Time::ZERO, true, &mut other.out);
    other.sent();
    let found = other.on_event(
        Time::ZERO,
        &NetworkEvent::Datagram { port: DISCOVERY_PORT, from: at("10.0.0.1:8888"), bytes },
    );
    let server = at("10.0.0.1:4001");
    assert_eq!(found, Some(DiscoveryEvent::Here { tag: "east".to_owned(), server }));
    let [NetworkRequest::Datagram { to, bytes, .. }] = &other.sent()[..] else {
        panic!("expected one response")
    };
    assert_eq!(*to, server_port(server));
    let found = open.on_event(
        Time::ZERO,
        &NetworkEvent::Datagram { port: DISCOVERY_PORT, from: at("10.0.0.9:8888"), bytes },
    );
    assert_eq!(found, Some(DiscoveryEvent::Here { tag: "west".to_owned(), server: at("10.0.0.9:6001") }));
    assert_eq!(open.sent(), [], "an answer is not answered");
}

fn server_port(server: SocketAddr) -> SocketAddr {
    SocketAddr::new(server.ip(), CLASS_PORT)
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_a_panic_and_without_an_answer(bytes: Vec<u8>) {
        let mut open = Open::new();
        let event = NetworkEvent::Datagram { port: DISCOVERY_PORT, from: at("10.1.1.1:1"), bytes: &bytes };
        prop_assert_eq!(open.on_event(Time::ZERO, &event), None);
        prop_assert_eq!(open.sent(), []);
    }
}
