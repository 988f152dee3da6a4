//! Tests that the health report follows what clients get, with real servers.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;

use crate::server::gossip::Daemon;
use crate::support::{
    Run, connect, free_ports, http, localhost, loopback_network, ovid, temp_dir, wait_until,
};

fn ask(at: SocketAddr, target: &str, body: &str) -> String {
    let mut response = String::new();
    let rest = format!("content-length: {}\r\n\r\n{body}", body.len());
    let _ = http(at, target, &rest).read_to_string(&mut response);
    response
}

fn port_of(daemon: &Daemon) -> SocketAddr {
    format!("{}:8080", daemon.ip).parse().expect("an address")
}

/// The output of `voters list`, if its exit status says that there is a problem.
fn problems(daemon: &Daemon) -> Option<String> {
    let list = ovid(&["gossip", "voters", "list", "--http", &port_of(daemon).to_string()]).run();
    (!list.is_ok()).then(|| list.to_string())
}

/// A voter, and a daemon without a vote.
fn two_daemons(folder: &std::path::Path) -> [Daemon; 2] {
    let network = loopback_network();
    let (voter, line) = Daemon::start(network, 31, folder, &["--voters", "1"]);
    let join: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--join").collect();
    let (other, _) = Daemon::start(network, 32, folder, &join);
    wait_until("keys can be written", || ask(port_of(&other), "PUT /v1/kv/a", "").ends_with("true"));
    [voter, other]
}

#[test]
fn watchers_take_neither_the_status_nor_the_log_and_the_problem_ends_with_them() {
    let folder = temp_dir();
    let [voter, other] = two_daemons(folder.path());
    voter.process.limit_files(128);
    let watch = |_| {
        let mut stream = connect(port_of(&voter));
        write!(stream, "GET /v1/kv/a?index=9999999 HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
        stream
    };
    let watchers: Vec<_> = (0..150).map(watch).collect();
    for daemon in [&other, &voter] {
        let text = "host31 has reached its limit of 96 open files";
        wait_until(text, || problems(daemon).is_some_and(|list| list.contains(text)));
    }
    assert!(ask(port_of(&voter), "PUT /v1/kv/b", "").starts_with("HTTP/1.1 503"));
    // The log needs a second segment.
    for _ in 0..3 {
        wait_until("a put succeeds", || {
            ask(port_of(&other), "PUT /v1/kv/b", &"x".repeat(400_000)).ends_with("true")
        });
    }
    drop(watchers);
    wait_until("the problem ends", || problems(&other).is_none());
}

#[test]
fn a_log_that_has_run_out_of_descriptors_is_reopened() {
    let folder = temp_dir();
    let [voter, other] = two_daemons(folder.path());
    voter.process.limit_files(1);
    wait_until("the log fails", || {
        let _put = http(
            port_of(&other),
            "PUT /v1/kv/b",
            &format!("content-length: 400000\r\n\r\n{}", "x".repeat(400_000)),
        );
        problems(&other).is_some_and(|list| list.contains("Too many open files"))
    });
    voter.process.limit_files(1024);
    wait_until("a put succeeds", || ask(port_of(&other), "PUT /v1/kv/c", "").ends_with("true"));
    wait_until("the problem ends", || problems(&other).is_none());
}

#[test]
fn a_daemon_without_a_vote_reports_lasting_refusals_but_not_the_mistakes_of_a_client() {
    let folder = temp_dir();
    let [voter, other] = two_daemons(folder.path());
    let at = port_of(&other);
    let mistakes = [
        ("PUT /v1/session/create", r#"{"TTL": "1s"}"#),
        ("GET /v1/catalog/nodes?dc=elsewhere", ""),
        ("GET /v1/operator/autopilot/health", ""),
    ];
    drop(voter);
    let mut list = String::new();
    wait_until("the refusals are reported", || {
        for (target, body) in mistakes {
            ask(at, target, body);
        }
        ask(at, "GET /v1/kv/a", "");
        list = ask(at, "GET /api/problems", "");
        list.contains("host32 keeps refusing GET /v1/kv: status 500")
    });
    assert_eq!(list.matches("keeps refusing").count(), 1, "{list}");
}

#[test]
fn herd_reports_a_limit_that_its_clients_have_reached() {
    // The two ranges of one call are as far apart as a node's port and its box's.
    let (folder, link, port) = (temp_dir(), free_ports(1).0, free_ports(2).1);
    let [link, page, irc] = [link, port, port + 1].map(|port| localhost(port).to_string());
    let mut herd =
        ovid(&["herd", "--nick", "ann", "--listen", &link, "--http", &page, "--irc", &irc, "--data"]);
    let _node = herd.arg(folder.path().join("ann")).stdout(std::process::Stdio::null()).start();
    let status = || ovid(&["herd", "status", "--http", &page]).run();
    let clients: Vec<_> = (0..100).map(|_| connect(localhost(port + 1))).collect();
    wait_until("the limit is a problem", || status().code == Some(1));
    status().fails(1, &["problem: this node has reached its limit of 100 IRC clients"]);
    drop(clients);
    wait_until("the problem ends", || status().is_ok());
}
