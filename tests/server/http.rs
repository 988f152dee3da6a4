//! Tests the HTTP ports of agents over real sockets.

mod web;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;

use ovid::agent::Registry;

use self::web::Web;
use crate::server::agent_box::AgentBox;
use crate::server::tls::{certificates, client_of, credentials};
use crate::support::{connect, free_ports, http, in_own_process, localhost, wait_until};

/// A box with one agent `web`.
fn web(attrs: &str) -> AgentBox {
    AgentBox::start(&[("web", "web", attrs)], registry(), None)
}

fn registry() -> Registry {
    Registry::builtin().with::<Web>("web")
}

/// Sends a request line and a `host` header, followed by `more`, which must terminate the headers.
fn send(mut stream: impl Write, first_line: &str, more: &str) {
    let request = format!("{first_line} HTTP/1.1\r\nhost: localhost\r\n{more}");
    stream.write_all(request.as_bytes()).expect("taken");
}

/// Sends a request on a new connection, and returns the response.
fn ask(at: SocketAddr, first_line: &str, more: &str) -> String {
    std::io::read_to_string(http(at, first_line, more)).expect("a response in time")
}

fn get(at: SocketAddr, path: &str) -> String {
    ask(at, &format!("GET {path}"), "\r\n")
}

/// Reads lines until one satisfies `is_last`.
fn lines(stream: &mut impl BufRead, is_last: impl Fn(&str) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        assert_ne!(stream.read_line(&mut line).expect("in time"), 0, "after {lines:?}");
        lines.push(line.trim_end().to_owned());
        if is_last(lines.last().expect("one")) {
            return lines;
        }
    }
}

#[test]
fn each_agent_answers_requests_to_its_port() {
    let users = r#"{"users": {"anna": "secret"}}"#;
    let agents = AgentBox::start(&[("web", "web", "{}"), ("other", "web", users)], registry(), None);
    let (at, other) = (agents.address("web", 0), agents.address("other", 0));
    let response = get(at, "/");
    assert!(
        response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("\r\n\r\nhello you"),
        "{response}"
    );
    // "anna:secret" in Base64.
    let response = ask(other, "GET /", "authorization: Basic YW5uYTpzZWNyZXQ=\r\n\r\n");
    assert!(response.ends_with("hello anna"), "{response}");
    let response = get(other, "/");
    assert!(
        response.starts_with("HTTP/1.1 401 ") && response.contains("www-authenticate: Basic"),
        "{response}"
    );
}

#[test]
fn a_connection_carries_several_requests_and_a_head_has_no_body() {
    let agents = web("{}");
    let stream = connect(agents.address("web", 0));
    send(&stream, "HEAD /", "\r\n");
    send(&stream, "POST /echo", "transfer-encoding: chunked\r\n\r\n3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n");
    let mut stream = BufReader::new(stream);
    let head = lines(&mut stream, str::is_empty);
    assert!(head.contains(&"content-length: 9".to_owned()), "{head:?}");
    assert!(lines(&mut stream, str::is_empty).contains(&"content-length: 6".to_owned()));
    let mut body = [0; 6];
    stream.read_exact(&mut body).expect("in time");
    assert_eq!(&body, b"onetwo");
}

#[test]
fn a_body_above_the_limit_is_refused_however_it_is_sent() {
    let agents = web(r#"{"body_bytes_max": 1000}"#);
    let at = agents.address("web", 0);
    let body = "x".repeat(1001);
    for more in [
        format!("content-length: 1001\r\n\r\n{body}"),
        format!("transfer-encoding: chunked\r\n\r\n3e9\r\n{body}\r\n0\r\n\r\n"),
        // The client is still sending when the request is rejected, but still receives the response.
        format!("content-length: 4000000\r\n\r\n{}", "x".repeat(4_000_000)),
    ] {
        let response = ask(at, "POST /echo", &more);
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    }
    let response = ask(at, "POST /echo", &format!("content-length: 1000\r\n\r\n{}", &body[1..]));
    assert!(response.ends_with(&body[1..]), "{response}");
}

#[test]
fn a_request_that_is_not_answered_in_time_gets_an_error_and_the_agent_is_notified() {
    let agents = web(r#"{"time_max_ms": 300}"#);
    let mut session = agents.session("web");
    assert!(get(agents.address("web", 0), "/never").starts_with("HTTP/1.1 504 "));
    assert_eq!([session.answer(), session.answer()], ["asked", "closed"]);
}

#[test]
fn the_agent_is_notified_if_a_client_leaves_before_the_answer() {
    let agents = web("{}");
    let mut session = agents.session("web");
    let stream = connect(agents.address("web", 0));
    send(&stream, "GET /never", "\r\n");
    assert_eq!(session.answer(), "asked");
    drop(stream);
    assert_eq!(session.answer(), "closed");
}

#[test]
fn cross_origin_requests_are_rejected_unless_the_agent_permits_them() {
    let attrs = r#"{"origins": ["https://friend.example"], "users": {"anna": "secret"}}"#;
    let agents = web(attrs);
    let at = agents.address("web", 0);
    let response = ask(at, "GET /", "origin: https://foe.example\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 403 "), "{response}");
    let friend = "origin: https://friend.example\r\n";
    // A browser first sends a CORS preflight request, without credentials.
    let more = format!("{friend}access-control-request-method: PUT\r\n\r\n");
    let response = ask(at, "OPTIONS /", &more);
    assert!(response.contains("access-control-allow-methods: PUT"), "{response}");
    // The page can also read errors.
    let response = ask(at, "GET /", &format!("{friend}\r\n"));
    assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
    assert!(response.contains("access-control-allow-origin: https://friend.example"), "{response}");
}

#[test]
fn a_stream_of_events_goes_on_until_the_agent_ends_it_or_the_client_leaves() {
    let agents = web("{}");
    let mut session = agents.session("web");
    let at = agents.address("web", 0);
    let mut clients = [(); 2].map(|()| {
        let stream = connect(at);
        send(&stream, "GET /events", "\r\n");
        let mut stream = BufReader::new(stream);
        assert!(lines(&mut stream, str::is_empty).contains(&"content-type: text/event-stream".to_owned()));
        stream
    });
    session.send("first");
    for client in &mut clients {
        let received = lines(client, |line| line.starts_with("data: "));
        assert_eq!(received.last().expect("one"), "data: first");
    }
    let [left, mut stays] = clients;
    drop(left);
    assert_eq!(session.answer(), "closed");
    session.send("second");
    session.send("end");
    // The final chunk is empty.
    let rest = lines(&mut stays, |line| line == "0");
    assert!(rest.contains(&"data: second".to_owned()), "{rest:?}");
}

#[test]
fn a_client_that_does_not_read_is_cut_off() {
    let agents = web("{}");
    let mut session = agents.session("web");
    let mut stream = connect(agents.address("web", 0));
    send(&stream, "GET /flood", "\r\n");
    assert_eq!(session.answer(), "closed");
    let mut received = Vec::new();
    let _ = stream.read_to_end(&mut received);
    assert!(!received.ends_with(b"0\r\n\r\n"), "a truncated response looks complete");
}

#[test]
fn invalid_responses_of_agents_become_valid_ones() {
    let agents = web("{}");
    let at = agents.address("web", 0);
    for status in [5, 101, 1000] {
        assert!(get(at, &format!("/status/{status}")).starts_with("HTTP/1.1 500 "), "{status}");
    }
    assert!(get(at, "/status/204").starts_with("HTTP/1.1 204 "));
    for header in ["a%20b/c", "x-a/b%0d%0ax-c:%20d", "content-length/7", "transfer-encoding/chunked"] {
        let response = get(at, &format!("/header/{header}"));
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.contains("content-length: 0\r\n"),
            "{response}"
        );
        assert!(!response.contains("x-"), "{response}");
    }
}

#[test]
fn a_port_can_be_reopened_immediately_and_errors_name_the_reason() {
    in_own_process(|| {
        let at = localhost(free_ports(1).0);
        let agents = web(&format!(r#"{{"at": "{at}"}}"#));
        assert_eq!(agents.address("web", 0), at);
        // An idle connection does not prevent reopening, and is closed.
        let stream = connect(at);
        send(&stream, "GET /", "\r\n");
        let mut stream = BufReader::new(stream);
        lines(&mut stream, str::is_empty);
        let mut session = agents.session("web");
        session.send("reopen");
        let mut rest = String::new();
        stream.read_to_string(&mut rest).expect("closed gracefully");
        assert_eq!(rest, "hello you");
        assert_eq!(agents.address("web", 0), at);
        assert!(get(at, "/").ends_with("hello you"));
        let second = web(&format!(r#"{{"at": "{at}"}}"#));
        let mut session = second.session("web");
        session.send("reopen");
        assert!(session.answer().contains("in use"));
    });
}

#[test]
fn clients_above_the_limit_wait_their_turn() {
    let agents = web(r#"{"connections_max": 3}"#);
    let at = agents.address("web", 0);
    let clients = (0..40).map(|_| {
        thread::spawn(move || {
            for _ in 0..5 {
                assert!(get(at, "/").ends_with("hello you"));
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.join().expect("all were served");
    }
}

#[test]
fn encrypted_clients_are_served_while_others_do_not_finish_their_handshake() {
    let folder = certificates();
    let credentials = credentials(folder.path(), folder.path());
    let agents = AgentBox::start(&[("web", "web", r#"{"tls": true}"#)], registry(), Some(credentials));
    let at = agents.address("web", 0);
    let _slow = connect(at);
    let mut client = client_of(at, folder.path());
    send(&mut client, "GET /", "connection: close\r\n\r\n");
    let mut response = String::new();
    client.read_to_string(&mut response).expect("closed gracefully");
    assert!(response.ends_with("hello you"), "{response}");
}

#[test]
fn a_response_is_completed_during_shutdown() {
    const MEGABYTES: usize = 24;
    let agents = web("{}");
    let at = agents.address("web", 0);
    let mut stream = http(at, &format!("GET /long/{MEGABYTES}"), "\r\n");
    stream.peek(&mut [0]).expect("the response has begun");
    let stopping = thread::spawn(move || drop(agents));
    // When the box stops, far more data remains than the socket buffers can hold.
    wait_until("the box has closed its port", || TcpStream::connect(at).is_err());
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("closed gracefully");
    stopping.join().expect("no panic");
    assert!(response.len() > MEGABYTES << 20, "{} bytes", response.len());
}
