//! Tests the encryption of links between Herd nodes. The listening node advertises the address of a recording
//! proxy. The dialling node advertises an address at which nothing listens, so connections succeed in only
//! one direction. The dialler also joins through the proxy, so that its connection to the relay is recorded
//! too.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::json;
use tempfile::TempDir;

use crate::support::{Process, Run, connect, loopback_network, ovid, temp_dir, wait_until};

#[test]
fn the_text_of_a_public_group_is_not_on_the_wire() {
    for (dialler, listener) in [(Kind::Agent, Kind::RequireTls), (Kind::Default, Kind::Agent)] {
        let pair = Pair::start(dialler, listener, |_| Treat::Forward);
        wait_until("the relay and the overlay are dialled", || pair.openings().len() >= 2);
        pair.exchange_messages();
        pair.assert_only_tls();
        for (node, kind) in [(&pair.dialler, dialler), (&pair.listener, listener)] {
            assert_eq!(node.log().contains("TLS"), kind == Kind::RequireTls, "{}", node.log());
        }
    }
}

#[test]
fn agents_use_plaintext_if_their_configuration_says_so() {
    let pair = Pair::start(Kind::Plaintext, Kind::Plaintext, |_| Treat::Forward);
    pair.exchange_messages();
    assert!(pair.shows(QUESTION) && pair.shows(ANSWER));
}

#[test]
fn a_peer_without_tls_is_never_dialled_in_plaintext_and_is_named() {
    let pair = Pair::start(Kind::Default, Kind::Plaintext, |_| Treat::Forward);
    let complaint = format!("cannot connect to {}, which does not answer TLS", pair.listener.advertised);
    wait_until("the status has the problem", || {
        let (is_healthy, notes) = pair.dialler.status();
        !is_healthy && notes.contains(&complaint) && notes.contains("not connected")
    });
    wait_until("the node has dialled again", || pair.openings().len() >= 4);
    pair.assert_only_tls();
    assert_eq!(pair.dialler.log().matches(&complaint).count(), 1);
}

#[test]
fn a_peer_without_tls_gets_only_an_alert_and_is_named() {
    let pair = Pair::start(Kind::Plaintext, Kind::Default, |_| Treat::Forward);
    let complaint = "refuses connections from 127.";
    wait_until("the status has the warning", || {
        let (is_healthy, notes) = pair.listener.status();
        is_healthy && notes.contains(complaint)
    });
    wait_until("the peer has dialled again", || pair.openings().len() >= 2);
    assert_eq!(pair.listener.log().matches(complaint).count(), 1);
    let is_alert = |bytes: &[u8]| matches!(bytes, [] | [21, _, _, 0, 2, _, _]);
    assert!(pair.wire.lock().expect("no panic").iter().all(|[_, back]| is_alert(back)));
}

#[test]
fn failed_handshakes_cause_no_fallback_to_plaintext() {
    let plans: [fn(usize) -> Treat; 2] = [
        |number| if number < 4 { Treat::Reply(b"") } else { Treat::Forward },
        |number| if number < 2 { Treat::Ignore } else { Treat::Forward },
    ];
    for pair in plans.map(|plan| Pair::start(Kind::Default, Kind::Default, plan)) {
        pair.exchange_messages();
        pair.assert_only_tls();
        wait_until("the peer is no longer named", || !pair.dialler.status().1.contains("TLS"));
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Default,
    RequireTls,
    /// An agent whose configuration says nothing about TLS.
    Agent,
    /// An agent with `"tls_links": false`, which connects like a node of 0.1.0.
    Plaintext,
}

/// What the proxy does with a connection.
enum Treat {
    Forward,
    /// Sends these bytes and closes.
    Reply(&'static [u8]),
    /// Sends nothing and keeps the connection open.
    Ignore,
}

/// For each connection, the bytes from the dialler and the bytes to it.
type Wire = Arc<Mutex<Vec<[Vec<u8>; 2]>>>;

struct Pair {
    dialler: Node,
    listener: Node,
    wire: Wire,
}

impl Pair {
    /// `plan` maps the number of a connection to its treatment.
    fn start(dialler: Kind, listener: Kind, plan: fn(usize) -> Treat) -> Self {
        let [a, b, c] = loopback_network();
        let at = |host| SocketAddr::from(([a, b, c, host], 7870));
        let wire = start_proxy(at(2), at(1), plan);
        forward_datagrams(at(2), [at(1), at(3)]);
        let listener = Node::start(listener, at(1), at(2), at(4));
        Self { dialler: Node::start(dialler, at(3), at(4), at(2)), listener, wire }
    }

    fn exchange_messages(&self) {
        for (from, to, text) in
            [(&self.dialler, &self.listener, QUESTION), (&self.listener, &self.dialler, ANSWER)]
        {
            from.run("say", &["tea", text]);
            wait_until("the message has arrived", || to.run("log", &["tea"]).contains(text));
        }
    }

    fn shows(&self, text: &str) -> bool {
        let wire = self.wire.lock().expect("no panic");
        wire.iter().flatten().any(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
    }

    /// For each connection on which the dialler has sent something, whether it starts with a TLS handshake.
    fn openings(&self) -> Vec<bool> {
        let wire = self.wire.lock().expect("no panic");
        wire.iter()
            .filter(|[there, _]| !there.is_empty())
            .map(|[there, _]| there.starts_with(&[22, 3]))
            .collect()
    }

    #[track_caller]
    fn assert_only_tls(&self) {
        let openings = self.openings();
        assert!(!openings.is_empty() && !openings.contains(&false), "{openings:?}");
        assert!(!self.shows(QUESTION) && !self.shows(ANSWER));
    }
}

struct Node {
    _process: Process,
    folder: TempDir,
    advertised: SocketAddr,
    http: String,
}

impl Node {
    fn start(kind: Kind, at: SocketAddr, advertised: SocketAddr, join: SocketAddr) -> Self {
        let (folder, http) = (temp_dir(), SocketAddr::new(at.ip(), 8080));
        let mut command = if matches!(kind, Kind::Agent | Kind::Plaintext) {
            let on = format!("{}:17870", at.ip());
            let mut attrs = json!({
                "at": at, "advertise": advertised, "join": [join], "http": http, "follow": ["tea"], "log": "local",
            });
            if kind == Kind::Plaintext {
                attrs["tls_links"] = json!(false);
            }
            let configuration = json!({
                "node": {"type": "herd", "box": on, "attrs": attrs},
                "host": {"type": "box", "box": on, "attrs": {"control": false}},
            });
            fs::write(folder.path().join("node.json"), configuration.to_string()).expect("written");
            ovid(&["grid", "run", "node.json", &on])
        } else {
            let line = format!(
                "herd serve --follow tea --data data --irc none --http {http} --listen {at} --join {join} \
                 --advertise {} {}",
                advertised.ip(),
                if kind == Kind::RequireTls { "--require-tls" } else { "" },
            );
            ovid(&line.split_whitespace().collect::<Vec<_>>())
        };
        let log = File::create(folder.path().join("log")).expect("created");
        let process =
            command.current_dir(&folder).env_remove("RUST_LOG").stdout(Stdio::null()).stderr(log).start();
        connect(http);
        Self { _process: process, folder, advertised, http: http.to_string() }
    }

    fn run(&self, verb: &str, words: &[&str]) -> String {
        ovid(&["herd", verb, "--http", &self.http]).args(words).run().ok()
    }

    /// Whether `ovid herd status` succeeds, and its notes.
    fn status(&self) -> (bool, String) {
        let output = ovid(&["herd", "status", "--http", &self.http]).output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).expect("readable")
    }
}

fn start_proxy(at: SocketAddr, target: SocketAddr, plan: fn(usize) -> Treat) -> Wire {
    let (listener, wire) = (TcpListener::bind(at).expect("the address is free"), Wire::default());
    let recorded = Arc::clone(&wire);
    thread::spawn(move || {
        for (number, mut client) in listener.incoming().map_while(Result::ok).enumerate() {
            recorded.lock().expect("no panic").push(Default::default());
            let server = match plan(number) {
                Treat::Forward => Some(connect(target)),
                Treat::Reply(bytes) => {
                    let _ = client.write_all(bytes).and_then(|()| client.shutdown(Shutdown::Write));
                    None
                }
                Treat::Ignore => None,
            };
            let clone = |stream: &TcpStream| stream.try_clone().expect("a socket");
            if let Some(server) = &server {
                start_copy(clone(server), Some(clone(&client)), Arc::clone(&recorded), (number, 1));
            }
            start_copy(client, server, Arc::clone(&recorded), (number, 0));
        }
    });
    wire
}

/// Passes the DHT's datagrams between two nodes.
fn forward_datagrams(at: SocketAddr, [one, other]: [SocketAddr; 2]) {
    let socket = UdpSocket::bind(at).expect("the address is free");
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((count, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..count], if from == one { other } else { one });
        }
    });
}

/// Records one direction of a connection, and forwards it if there is a receiver.
fn start_copy(mut from: TcpStream, mut to: Option<TcpStream>, wire: Wire, (number, way): (usize, usize)) {
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            wire.lock().expect("no panic")[number][way].extend_from_slice(&buffer[..count]);
            let _ = to.as_mut().map(|to| to.write_all(&buffer[..count]));
        }
        let _ = to.map(|to| to.shutdown(Shutdown::Write));
    });
}

const QUESTION: &str = "is the kettle on?";
const ANSWER: &str = "it has just boiled";
