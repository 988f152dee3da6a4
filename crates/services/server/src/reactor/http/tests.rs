//! Tests connection timeouts. Each test plays both the event loop and the client. Tokio's clock is paused, so
//! time jumps ahead whenever all tasks are idle.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use mio::{Poll, Token, Waker};
use ovid_agent::{HttpResponse, HttpSettings};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::feed::{self, FeedWriter};
use super::port::Port;
use super::request::{AgentResponse, Event, PendingRequest};

/// The client's end of a connection, and the event loop's end of its port.
struct Connection {
    client: DuplexStream,
    events: Receiver<Event>,
    _closing: watch::Sender<()>,
}

impl Connection {
    fn open() -> Self {
        Self::with(HttpSettings::default())
    }

    fn with(settings: HttpSettings) -> Self {
        let (sender, events) = bounded(Port::events_max(&settings));
        let poll = Poll::new().expect("a poll");
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).expect("a waker"));
        let port = Arc::new(Port::new(settings, None, sender, waker, Instant::now().into_std()));
        let (client, stream) = duplex(1 << 16);
        let closing = watch::Sender::new(());
        let accepted = Client::new(port, ([127, 0, 0, 1], 80).into(), ([127, 0, 0, 1], 1).into(), false);
        tokio::spawn(Arc::new(Client { is_owner: true, ..accepted }).serve(stream, closing.subscribe()));
        Self { client, events, _closing: closing }
    }

    /// Ignores write errors. If the connection has closed, the test notices when it receives nothing.
    async fn send(&mut self, text: &str) {
        let _ = self.client.write_all(text.as_bytes()).await;
    }

    /// Receives text until it ends with `end` or the connection closes.
    async fn receive(&mut self, end: &str) -> String {
        let mut received = Vec::new();
        while !received.ends_with(end.as_bytes()) || end.is_empty() {
            match self.client.read_u8().await {
                Ok(byte) => received.push(byte),
                Err(_) => break,
            }
        }
        String::from_utf8(received).expect("UTF-8")
    }

    async fn next_request(&self) -> PendingRequest {
        loop {
            match self.events.try_recv() {
                Ok(Event::Request(pending)) => return *pending,
                Ok(Event::Closed(_)) => panic!("expected a request, got a close event"),
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        }
    }

    /// Starts a server-sent event stream.
    async fn open_events(&mut self) -> FeedWriter {
        self.send("GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        let (writer, reader) = feed::open();
        let answer = AgentResponse { response: HttpResponse::events(), rest: Some(reader) };
        self.next_request().await.answer.send(answer).expect("the client waits");
        self.receive("\r\n\r\n").await;
        writer
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_finish_its_headers_is_dropped() {
    for part in ["", "GET / HTTP/1.1\r\nhost: local"] {
        let (mut connection, begun) = (Connection::open(), Instant::now());
        connection.send(part).await;
        connection.receive("").await;
        assert_eq!(begun.elapsed().as_secs(), 30, "{part:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_body_timeout_grows_with_the_bytes_received() {
    for (bytes_each_second, is_refused) in [(2000, false), (500, true)] {
        let mut connection = Connection::open();
        connection.send("POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 200000\r\n\r\n").await;
        let part = "x".repeat(bytes_each_second);
        for _ in 0..100 {
            connection.send(&part).await;
            sleep(Duration::from_secs(1)).await;
        }
        if is_refused {
            let response = connection.receive("\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
        } else {
            assert_eq!(connection.next_request().await.request.body.len(), 200_000);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_events_gets_comments_but_never_within_a_line() {
    let mut connection = Connection::open();
    let writer = connection.open_events().await;
    let begun = Instant::now();
    // Each chunk holds one comment line.
    assert_eq!(connection.receive(":\n\r\n").await, "2\r\n:\n\r\n");
    assert_eq!(connection.receive(":\n\r\n").await, "2\r\n:\n\r\n");
    assert_eq!(begun.elapsed().as_secs(), 30);
    writer.push(Bytes::from_static(b"data: half")).expect("there is room");
    sleep(Duration::from_secs(100)).await;
    writer.push(Bytes::from_static(b" a line\n")).expect("there is room");
    writer.finish();
    assert_eq!(connection.receive("0\r\n\r\n").await, "A\r\ndata: half\r\n8\r\n a line\n\r\n0\r\n\r\n");
}

#[tokio::test(start_paused = true)]
async fn an_idle_http_2_connection_is_closed() {
    let (mut connection, begun) = (Connection::open(), Instant::now());
    // The HTTP/2 preface and an empty SETTINGS frame.
    connection.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    let mut got_goaway = false;
    let mut head = [0; 9];
    while connection.client.read_exact(&mut head).await.is_ok() {
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        connection.client.read_exact(&mut payload).await.expect("a whole frame");
        let (kind, flags) = (head[3], head[4]);
        got_goaway |= kind == GOAWAY;
        if kind == PING && flags == 0 {
            head[4] = 1;
            let answer = [&head[..], &payload].concat();
            let _ = connection.client.write_all(&answer).await;
        }
    }
    assert!(got_goaway);
    assert_eq!(begun.elapsed().as_secs(), 60);
}

#[tokio::test(start_paused = true)]
async fn the_response_to_head_has_the_length_but_not_the_body() {
    let mut connection = Connection::open();
    for (method, end) in [("HEAD", "\r\n\r\n"), ("GET", "hello")] {
        connection.send(&format!("{method} / HTTP/1.1\r\nhost: localhost\r\n\r\n")).await;
        let answer = AgentResponse { response: HttpResponse::new("text/plain", "hello"), rest: None };
        connection.next_request().await.answer.send(answer).expect("the client waits");
        let response = connection.receive(end).await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.contains("content-length: 5"),
            "{response}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_preflight_request_is_granted_only_to_a_listed_origin() {
    let mut settings = HttpSettings::default();
    settings.access.origins = vec!["https://friend.example/".to_owned(), "*".to_owned()];
    let mut connection = Connection::with(settings);
    for (origin, is_granted) in [("https://friend.example", true), ("https://friend.example.org", false)] {
        let asks = "access-control-request-method: PUT\r\naccess-control-request-headers: authorization\r\n\
                    access-control-request-private-network: true";
        connection.send(&format!("OPTIONS / HTTP/1.1\r\norigin: {origin}\r\n{asks}\r\n\r\n")).await;
        let response = connection.receive("\r\n\r\n").await;
        assert_eq!(response.contains(&format!("allow-origin: {origin}\r")), is_granted, "{response}");
        for line in [
            "HTTP/1.1 200 ",
            "allow-methods: PUT",
            "allow-headers: authorization",
            "allow-credentials: true",
            "allow-private-network: true",
            "vary: origin",
        ] {
            assert!(response.contains(line), "{line}: {response}");
        }
    }
    assert!(connection.events.is_empty());
}

const PING: u8 = 6;
const GOAWAY: u8 = 7;
