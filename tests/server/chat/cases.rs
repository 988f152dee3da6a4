//! The test cases of the 2017 system, with real servers that a nodes file describes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::thread;

use ovid_chat::proto::{ErrorCode, Route, user};
use serde_json::json;

use super::client::{Client, Received, is_done, post, refusal, texts, user_route};
use super::nodes::{Nodes, socket_at};
use crate::support::{loopback_network, wait_for, wait_until};

/// The line that a server logs when it becomes the leader.
const BECAME_LEADER: &str = "log: became leader";

fn register(name: &str) -> Route {
    user_route(name, user::Action::Register, Vec::new())
}

fn access(name: &str) -> Route {
    user_route(name, user::Action::Access, Vec::new())
}

/// No election without a majority: two servers of five are connected, and there is no leader. A client's
/// request ends as "unknown" after twenty election timeouts, and discovery gives no answer. With a third
/// server there is a leader, and the same client is served.
#[test]
fn no_leader_is_elected_without_a_majority() {
    let mut nodes = Nodes::new("east", 5);
    nodes.start(0);
    nodes.start(1);
    let mut client = wait_for("the server accepts clients", || Client::connect(&nodes.at(0)));
    let answer = client.ask(register("ann")).expect("the server is running");
    assert_eq!(refusal(&answer), Some(ErrorCode::Unknown));
    let socket = socket_at(Ipv4Addr::LOCALHOST, 0).expect("a port");
    assert_eq!(nodes.ask_for_server(&socket, "127.0.0.1"), None);
    for number in [0, 1] {
        let log = nodes.log_of(number);
        assert!(log.contains("link: up") && !log.contains(BECAME_LEADER), "{log}");
    }
    nodes.start(2);
    nodes.leader();
    // The request with the unknown result is carried out as soon as possible, and before later ones.
    wait_until("the name is taken", || {
        let answer = client.ask(register("ann")).expect("the server is running");
        refusal(&answer) == Some(ErrorCode::NameTaken)
    });
    assert!(is_done(&client.ask(access("ann")).expect("the server is running")));
}

/// Election with a majority: two servers of three are enough, and both report the same leader. The third
/// server finds it when it starts. No server logs a warning during a normal start.
#[test]
fn a_leader_is_elected_with_a_majority() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start(0);
    nodes.start(1);
    let leader = nodes.leader();
    Client::log_in(&nodes.at(1 - leader), "ann", &[]);
    nodes.start(2);
    assert_eq!(nodes.leader(), leader);
    Client::log_in(&nodes.at(2), "ann", &[]);
    for number in 0..3 {
        let log = nodes.log_of(number);
        assert_eq!(log.contains(BECAME_LEADER), number == leader, "{log}");
        assert!(!log.contains("message dropped"), "{log}");
    }
}

/// A new leader after a crash: the other two servers elect one. Their clients stay connected and continue to
/// write, and no accepted message is lost or duplicated.
#[test]
fn a_new_leader_is_elected_after_the_death_of_the_old_one() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    let first = nodes.leader();
    let rest: Vec<usize> = (0..3).filter(|number| *number != first).collect();
    let mut ann = Client::log_in(&nodes.at(rest[0]), "ann", &[]);
    let mut bob = Client::log_in(&nodes.at(rest[1]), "bob", &[]);
    ann.post_all("bob", 1..=20);
    // Some messages are in flight when the leader dies.
    ann.send_all((21..=40).map(|number| post("bob", number)));
    nodes.kill(first);
    let second = nodes.leader();
    assert!(rest.contains(&second));
    ann.post_all("bob", 21..=60);
    let mut received = Received::default();
    bob.receive_upto(&mut received, 60);
    assert_eq!(received.texts(), texts(1..=60));
    // The old leader comes back as a follower, and gets the messages that it missed.
    nodes.start(first);
    assert_eq!(nodes.leader(), second);
    let mut bob = Client::log_in(&nodes.at(first), "bob", &[]);
    let mut received = Received::default();
    bob.receive_upto(&mut received, 60);
    assert_eq!(received.texts(), texts(1..=60));
}

/// Replication to a majority: with one server of three down, messages are accepted. That server catches up
/// when it restarts, after which another one can fail. With two servers down, no message is accepted. A
/// message sent during that outage is accepted exactly once after the majority is restored.
#[test]
fn messages_are_accepted_only_with_a_majority() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    let leader = nodes.leader();
    let [away, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let mut ann = Client::log_in(&nodes.at(leader), "ann", &[]);
    Client::log_in(&nodes.at(leader), "bob", &[]);
    nodes.kill(away);
    ann.post_all("bob", 1..=50);
    nodes.start(away);
    nodes.leader();
    nodes.kill(other);
    // The majority now needs the server that was down.
    ann.post_all("bob", 51..=60);
    let mut received = Received::default();
    Client::log_in(&nodes.at(away), "bob", &[]).receive_upto(&mut received, 60);
    assert_eq!(received.texts(), texts(1..=60));
    nodes.kill(away);
    let answer = ann.ask(post("bob", 61)).expect("the server is running");
    assert!(matches!(refusal(&answer), Some(ErrorCode::Unknown | ErrorCode::Busy)), "{answer:?}");
    nodes.start(other);
    ann.post_all("bob", 61..=62);
    let mut received = Received::default();
    Client::log_in(&nodes.at(other), "bob", &[]).receive_upto(&mut received, 62);
    assert_eq!(received.texts(), texts(1..=62));
}

/// Registration: a name that is registered on one server is taken on all, and every server accepts only the
/// registered password. The name and the password survive a crash of all servers.
#[test]
fn a_user_registered_on_one_server_exists_on_all() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    nodes.leader();
    Client::log_in(&nodes.at(0), "ann", &[]);
    let check = |nodes: &Nodes| {
        for number in 0..3 {
            let mut client = Client::connect(&nodes.at(number)).expect("it listens");
            let answer = client.ask(register("ann")).expect("the server is running");
            assert_eq!(refusal(&answer), Some(ErrorCode::NameTaken), "on {number}");
            let mut wrong = access("ann");
            if let Some(ovid_chat::proto::route::Payload::User(user)) = &mut wrong.payload {
                user.password = Some("a guess".into());
            }
            let answer = client.ask(wrong).expect("the server is running");
            assert_eq!(refusal(&answer), Some(ErrorCode::WrongPassword), "on {number}");
            assert!(is_done(&client.ask(access("ann")).expect("the server is running")), "on {number}");
        }
    };
    check(&nodes);
    (0..3).for_each(|number| nodes.kill(number));
    nodes.start_all();
    // A log-in waits until there is a leader and the stored data is loaded.
    Client::log_in(&nodes.at(0), "bob", &[]);
    nodes.leader();
    check(&nodes);
}

/// Distribution of clients: the discovery port assigns servers round-robin. The answer goes to the socket
/// that sent the request. It also goes to port 8888 of the address in the request, where the programs of the
/// 2017 class expect it. A client that loses its server asks again, and gets a live one.
#[test]
fn clients_are_distributed_round_robin_and_find_another_server() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    let socket = socket_at(Ipv4Addr::LOCALHOST, 0).expect("a port");
    let mut known = BTreeSet::new();
    wait_until("the leader knows all servers", || {
        known.extend(nodes.ask_for_server(&socket, "127.0.0.1"));
        known.len() == 3
    });
    let mut servers = Vec::new();
    wait_until("six requests are answered", || {
        servers.extend(nodes.ask_for_server(&socket, "127.0.0.1"));
        servers.len() == 6
    });
    assert_eq!(servers[..3], servers[3..], "in turn");
    assert_eq!(servers[..3].iter().collect::<BTreeSet<_>>().len(), 3);
    let mut clients: Vec<(String, Client)> = servers
        .iter()
        .enumerate()
        .map(|(number, at)| (at.clone(), Client::log_in(at, &format!("user-{number}"), &[])))
        .collect();
    let gone = nodes.leader();
    nodes.kill(gone);
    let lost = nodes.at(gone);
    for (number, (at, client)) in clients.iter_mut().enumerate().filter(|(_, (at, _))| *at == lost) {
        while client.next().is_some() {}
        *at = wait_for("discovery names another server", || {
            nodes.ask_for_server(&socket, "127.0.0.1").filter(|found| *found != lost)
        });
        *client = Client::log_in(at, &format!("user-{number}"), &[]);
    }
    let (_, first) = &mut clients[0];
    for number in 1..6 {
        first.post_all(&format!("user-{number}"), [number]);
    }
    for (number, (_, client)) in (0..6).zip(&mut clients).skip(1) {
        let mut received = Received::default();
        client.receive(&mut received);
        assert_eq!(received.texts(), texts([number]));
    }
}

/// The programs of the 2017 class listen on a fixed port of their own address, whichever socket sent the
/// request. The test needs Linux, which provides many loopback addresses.
#[cfg(target_os = "linux")]
#[test]
fn discovery_also_answers_on_the_fixed_port_of_the_2017_class() {
    let mut nodes = Nodes::new("east", 1);
    nodes.start(0);
    let socket = socket_at(Ipv4Addr::LOCALHOST, 0).expect("a port");
    let [a, b, c] = loopback_network();
    let ip = Ipv4Addr::new(a, b, c, 1);
    let listening = socket_at(ip, 8888).expect("no other test uses this address");
    wait_until("the server answers", || nodes.ask_for_server(&socket, &ip.to_string()) == Some(nodes.at(0)));
    assert_eq!(wait_for("the fixed port gets the answer", || nodes.answer_on(&listening)), nodes.at(0));
}

/// 10,000 messages between clients on different servers are accepted, received in order and acknowledged.
/// (`ovid bench chat` measures 100,000.)
#[test]
fn ten_thousand_messages_arrive_in_order() {
    const COUNT: u64 = 10_000;
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    nodes.leader();
    let mut bob = Client::log_in(&nodes.at(1), "bob", &[]);
    let mut ann = Client::log_in(&nodes.at(0), "ann", &[]);
    let to = nodes.at(1);
    let reader = thread::spawn(move || {
        let mut received = Received::default();
        while received.messages.len() < usize::try_from(COUNT).expect("small") {
            bob.receive(&mut received);
            bob.acknowledge(&received);
        }
        received
    });
    ann.post_many("bob", 1..=COUNT);
    let received = reader.join().expect("no panic");
    assert!(received.texts() == texts(1..=COUNT), "lost, duplicated or out of order");
    // Acknowledged messages are not delivered again. The next one is.
    wait_until("all is read", || Client::log_in(&to, "bob", &[]).unread() == 0);
    ann.post_all("bob", [COUNT + 1]);
    let mut received = Received::default();
    Client::log_in(&to, "bob", &[]).receive(&mut received);
    assert_eq!(received.texts(), texts([COUNT + 1]));
}

/// Discovery of clusters: two clusters know only each other's discovery port and a shared secret. They find
/// each other, also after one of them has moved its client port. A cluster without the secret is not
/// accepted.
#[test]
fn clusters_find_each_other_even_after_a_move() {
    let [mut east, mut west, mut thief] = ["east", "west", "thief"].map(|tag| Nodes::new(tag, 1));
    let ask = |clusters: &[&Nodes]| json!({"ask": clusters.iter().map(|cluster| cluster.discovery().to_string()).collect::<Vec<_>>()});
    let mut guess = ask(&[&east]);
    guess["clusterSecret"] = json!("a guess");
    thief.set_more(guess);
    east.set_more(ask(&[&west]));
    west.set_more(ask(&[&east]));
    east.start(0);
    let mut bob = Client::log_in(&east.at(0), "bob", &[]);
    thief.start(0);
    thief.leader();
    let mut received = Received::default();
    for (turn, number) in [(0, 1), (1, 2)] {
        if turn == 1 {
            west.kill(0);
            west.move_clients(0);
        }
        west.start(0);
        Client::log_in_as_guest(&west.at(0), "bob");
        Client::log_in(&west.at(0), "ann", &[]).post_all("bob", [number]);
        bob.receive_upto(&mut received, turn + 1);
        let message = &received.messages[turn];
        assert_eq!((message.cluster.as_deref(), message.sender_id.as_str()), (Some("west"), "ann"));
    }
    assert_eq!(received.texts(), texts([1, 2]));
    let log = east.log_of(0);
    assert!(log.contains("with the wrong secret"), "{log}");
}

/// Messages across clusters: a user who logs in to one cluster gets the messages that wait in the other one,
/// each once. Clusters that are down delay nothing. A message that is read in one cluster counts as read in
/// the other.
#[test]
fn messages_wait_in_one_cluster_and_are_read_in_another() {
    let [mut east, mut west] = ["east", "west"].map(|tag| Nodes::new(tag, 1));
    let (east_at, west_at) = (east.at(0), west.at(0));
    east.set_more(json!({"clusters": {"west": [west_at], "north": ["127.0.0.1:9"]}}));
    west.set_more(json!({"clusters": {"east": [east_at]}}));
    east.start(0);
    west.start(0);
    Client::log_in(&west_at, "bob", &[]);
    Client::log_in_as_guest(&east_at, "bob");
    // A cluster keeps fetching a user's messages for a few seconds after the user disconnects. Restart it to
    // stop that.
    east.kill(0);
    east.start(0);
    Client::log_in(&west_at, "ann", &[]).post_all("bob", 1..=20);
    west.kill(0);
    // A cluster that is down does not delay anything.
    let mut bob = Client::log_in(&east_at, "bob", &[]);
    let mut received = Received::default();
    Client::log_in(&east_at, "cat", &[]).post_all("bob", [1]);
    bob.receive(&mut received);
    assert_eq!((received.texts()[0], received.messages[0].sender_id.as_str()), ("message 1", "cat"));
    west.start(0);
    bob.receive_upto(&mut received, 21);
    assert_eq!(received.texts()[1..], texts(1..=20));
    assert!(received.messages[1..].iter().all(|message| message.cluster.as_deref() == Some("west")));
    bob.acknowledge(&received);
    // No cluster reports unread messages.
    wait_until("all is read here", || Client::log_in(&east_at, "bob", &[]).unread() == 0);
    wait_until("all is read there", || Client::log_in(&west_at, "bob", &[]).unread() == 0);
}
