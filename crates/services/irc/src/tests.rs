//! Tests the IRC front end against the in-memory service of `IrcServer`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Attrs, Configure, Conn, Done, Exchange, HttpResponse, Input, NetworkEvent, NetworkRequest,
    Opening, Outbox, Output, PortId, Setup, Why, Work,
};
use proptest::prelude::*;

use super::IrcServer;

/// A server, and the output that its IRC and HTTP clients received.
pub(super) struct Lab {
    pub(super) server: IrcServer,
    now: Time,
    received: SortedMap<Conn, Vec<u8>>,
    closed: SortedSet<Conn>,
    works: Vec<(u64, Work)>,
    pub(super) exchanges: u64,
    pub(super) responses: SortedMap<Exchange, HttpResponse>,
    /// The unread body of each streaming response.
    pub(super) streams: SortedMap<Exchange, String>,
    pub(super) ended: Vec<Exchange>,
}

impl Lab {
    fn new() -> Self {
        Self::with(r#"{"name": "irc.test"}"#)
    }

    pub(super) fn with(attrs: &str) -> Self {
        let attrs: Attrs = serde_json::from_str(attrs).expect("an object");
        let mut setup = Setup::new("irc", &attrs, &[], 7).begun_at_unix_ms(1_700_000_000_000);
        let server = IrcServer::configure(&mut setup).expect("the attributes are valid");
        let now = Time::since_start(Duration::from_secs(1));
        let (received, closed, works, exchanges, responses, streams, ended) = Default::default();
        Self { server, now, received, closed, works, exchanges, responses, streams, ended }
    }

    /// Handles an input, and the timeouts that are due at once.
    pub(super) fn input(&mut self, input: Input<'_, ovid_agent::NoMessage>) {
        self.turn(input);
        while self.server.deadline().is_some_and(|at| at <= self.now) {
            self.turn(Input::Timeout);
        }
    }

    pub(super) fn turn(&mut self, input: Input<'_, ovid_agent::NoMessage>) {
        let mut out = Outbox::default();
        self.server.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Outside(NetworkRequest::Frames { conn, bytes }) => {
                    self.received.entry(conn).or_default().extend_from_slice(&bytes);
                }
                Output::Outside(NetworkRequest::HangUp { conn }) => drop(self.closed.insert(conn)),
                Output::Outside(NetworkRequest::Respond { to, response }) => {
                    assert!(self.responses.insert(to, response).is_none(), "one response per request");
                }
                Output::Outside(NetworkRequest::HttpBody { to, bytes, last }) => {
                    assert!(self.responses[&to].open && !self.ended.contains(&to), "an open response");
                    self.streams.entry(to).or_default().push_str(str::from_utf8(&bytes).expect("text"));
                    if last {
                        self.ended.push(to);
                    }
                }
                Output::Compute { token, work } => self.works.push((token, work)),
                other => panic!("not expected of this server: {other:?}"),
            }
        }
    }

    pub(super) fn connect(&mut self, number: u64) -> Conn {
        let (conn, peer) = (Conn(number), SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 50_000));
        self.input(Input::Outside(NetworkEvent::Opened { conn, by: Opening::Accepted(PortId(1)), peer }));
        conn
    }

    /// Sends lines and returns the replies.
    pub(super) fn say(&mut self, conn: Conn, lines: &str) -> Vec<String> {
        let bytes = lines.replace('\n', "\r\n") + "\r\n";
        self.input(Input::Outside(NetworkEvent::Bytes { conn, bytes: bytes.as_bytes() }));
        self.lines(conn)
    }

    fn lines(&mut self, conn: Conn) -> Vec<String> {
        let bytes = self.received.remove(&conn).unwrap_or_default();
        let text = String::from_utf8(bytes).expect("text");
        assert!(text.is_empty() || text.ends_with("\r\n"));
        text.split_terminator("\r\n").map(str::to_owned).collect()
    }

    fn user(&mut self, number: u64, nick: &str) -> Conn {
        let conn = self.connect(number);
        let lines = self.say(conn, &format!("NICK {nick}\nUSER {nick} 0 * :{nick}"));
        assert!(lines[0].starts_with(&format!(":irc.test 001 {nick} ")), "{lines:?}");
        conn
    }

    /// Completes the pending password computations.
    pub(super) fn compute(&mut self, matches: bool) {
        for (token, work) in std::mem::take(&mut self.works) {
            let done = match work {
                Work::HashPassword { .. } => Done::Hash("hash".to_owned()),
                _ => Done::Matches(matches),
            };
            self.input(Input::Computed { token, done });
        }
    }

    pub(super) fn wait(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while let Some(at) = self.server.deadline().filter(|at| *at <= until) {
            self.now = at;
            self.input(Input::Timeout);
        }
        self.now = until;
    }
}

#[test]
fn many_queries_are_answered_in_order_over_several_turns() {
    let mut lab = Lab::new();
    let (conn, other) = (lab.user(1, "ann"), lab.user(2, "bob"));
    let one = lab.say(conn, "WHOIS bob\nPING next");
    let bytes = b"WHOIS bob\r\nPING next\r\n".repeat(50);
    lab.turn(Input::Outside(NetworkEvent::Bytes { conn, bytes: &bytes }));
    lab.turn(Input::Outside(NetworkEvent::Bytes { conn: other, bytes: b"PING now\r\n" }));
    let mut lines = lab.lines(conn);
    assert!(lines.len() <= 4 * one.len() && lab.lines(other).len() == 1);
    lab.input(Input::Timeout);
    lines.extend(lab.lines(conn));
    assert_eq!(lines, vec![one; 50].concat());
}

#[test]
fn commands_behind_waiting_queries_run_when_the_connection_closes() {
    let mut lab = Lab::new();
    let (conn, bob) = (lab.user(1, "ann"), lab.user(2, "bob"));
    let lines = "NAMES #a\r\n".repeat(50) + "PRIVMSG bob :bye\r\nQUIT\r\n";
    lab.turn(Input::Outside(NetworkEvent::Bytes { conn, bytes: lines.as_bytes() }));
    assert!(lab.lines(bob).is_empty());
    lab.input(Input::Outside(NetworkEvent::Closed { conn, why: Why::Broken }));
    assert!(lab.lines(bob).concat().ends_with("PRIVMSG bob :bye"));
}

#[test]
fn two_clients_talk_in_a_channel() {
    let mut lab = Lab::new();
    let (ann, bob) = (lab.user(1, "ann"), lab.user(2, "bob"));
    let joined = lab.say(ann, "JOIN #tea");
    assert_eq!(
        joined,
        [
            ":ann!ann@127.0.0.1 JOIN #tea",
            ":irc.test 353 ann = #tea :@ann",
            ":irc.test 366 ann #tea :End of NAMES list",
        ]
    );
    lab.say(bob, "JOIN #TEA");
    assert_eq!(lab.lines(ann), [":bob!bob@127.0.0.1 JOIN #tea"]);
    assert_eq!(lab.say(bob, "PRIVMSG #tea :is there any left?"), [""; 0]);
    assert_eq!(lab.lines(ann), [":bob!bob@127.0.0.1 PRIVMSG #tea :is there any left?"]);
    lab.say(bob, "QUIT :bye");
    assert!(lab.closed.contains(&bob));
    assert_eq!(lab.lines(ann), [":bob!bob@127.0.0.1 QUIT :Quit: bye"]);
}

#[test]
fn commands_after_a_login_wait_until_the_password_is_checked() {
    let mut lab = Lab::new();
    let conn = lab.connect(1);
    assert_eq!(lab.say(conn, "NICK ann\nREGISTER ann * :sesame\nPING one"), [""; 0]);
    lab.compute(true);
    let lines = lab.lines(conn);
    assert!(lines[0].contains("REGISTER SUCCESS ann"), "{lines:?}");
    assert_eq!(lines.last().map(String::as_str), Some(":irc.test PONG irc.test :one"));
    for (matches, number) in [(false, " 904 "), (true, " 903 ")] {
        let conn = lab.connect(if matches { 3 } else { 2 });
        assert_eq!(lab.say(conn, "AUTHENTICATE PLAIN"), ["AUTHENTICATE +"]);
        assert_eq!(lab.say(conn, "AUTHENTICATE AGFubgBzZXNhbWU=\nPING two"), [""; 0]);
        lab.compute(matches);
        let lines = lab.lines(conn);
        assert!(lines[lines.len() - 2].contains(number), "{lines:?}");
        assert!(lines.last().is_some_and(|line| line.ends_with(":two")), "{lines:?}");
    }
}

#[test]
fn the_answer_to_a_labelled_command_is_one_line_a_batch_or_an_acknowledgement() {
    let mut lab = Lab::new();
    let ann = lab.user(1, "ann");
    lab.say(ann, "CAP REQ :batch labeled-response");
    assert_eq!(lab.say(ann, "@label=a PING x"), ["@label=a :irc.test PONG irc.test :x"]);
    assert_eq!(lab.say(ann, "@label=b PONG x"), ["@label=b :irc.test ACK"]);
    let lines = lab.say(ann, "@label=c JOIN #tea");
    assert_eq!(lines[0], "@label=c :irc.test BATCH +b1 labeled-response");
    assert!(lines[1..lines.len() - 1].iter().all(|line| line.starts_with("@batch=b1 ")), "{lines:?}");
    assert_eq!(lines.last().map(String::as_str), Some(":irc.test BATCH -b1"));
}

#[test]
fn an_idle_client_is_pinged_and_then_disconnected() {
    let mut lab = Lab::new();
    let (ann, bob, new) = (lab.user(1, "ann"), lab.user(2, "bob"), lab.connect(3));
    lab.wait(70);
    assert!(lab.closed.contains(&new), "the client never registered");
    lab.wait(60);
    assert_eq!(lab.lines(ann), ["PING :irc.test"]);
    lab.say(ann, "PONG :irc.test");
    lab.wait(80);
    assert!(lab.closed.contains(&bob) && !lab.closed.contains(&ann));
}

#[test]
fn a_client_that_overflows_its_receive_queue_is_closed_and_others_are_served() {
    let mut lab = Lab::new();
    let (ann, bob) = (lab.connect(1), lab.user(2, "bob"));
    lab.say(ann, "REGISTER ann * :sesame");
    for _ in 0..3000 {
        lab.say(ann, &"x".repeat(500));
    }
    assert!(lab.closed.contains(&ann));
    lab.compute(true);
    assert_eq!(lab.say(bob, "PING x"), [":irc.test PONG irc.test :x"]);
}

#[test]
fn an_http_post_to_the_irc_port_is_rejected() {
    let mut lab = Lab::new();
    for (number, method) in [(1, "POST"), (2, "PATCH")] {
        let conn = lab.connect(number);
        lab.say(conn, &format!("{method} / HTTP/1.1\nHost: a\n\nNICK ann\nUSER a 0 * :a"));
        assert!(lab.closed.contains(&conn), "{method}");
    }
}

/// Generates a mix of plausible commands and garbage.
fn stream() -> impl Strategy<Value = Vec<u8>> {
    let command = prop_oneof![
        "(JOIN|PART|NAMES|WHO|TOPIC|MODE|LIST|PRIVMSG|NOTICE|KICK|INVITE) #a( [a-z+:]{1,5}){0,2}\r?\n",
        "(NICK|WHOIS|WHOWAS|MONITOR|AWAY|ISON|CHATHISTORY|MARKREAD|REDACT|CAP|TAGMSG)( [a-z*+:#]{1,5}){0,4}\r?\n",
        "@?[ -~]{0,30}\r?\n",
        "[A-Z]{1,9} \\PC{0,30}\n",
    ];
    let command = prop_oneof![9 => command.prop_map(String::into_bytes), 1 => proptest::collection::vec(any::<u8>(), 0..40)];
    proptest::collection::vec(command, 0..12).prop_map(|commands| commands.concat())
}

proptest! {
    #[test]
    fn the_result_does_not_depend_on_how_the_input_is_split(
        stream in stream(), reads in proptest::collection::vec(1usize..60, 1..9), is_new: bool,
    ) {
        let run = |reads: &[usize]| {
            let mut lab = Lab::new();
            let bob = lab.user(2, "bob");
            lab.say(bob, "JOIN #a");
            let conn = if is_new { lab.connect(1) } else { lab.user(1, "ann") };
            let (mut rest, mut lengths) = (&stream[..], reads.iter().cycle());
            while !rest.is_empty() {
                let (bytes, after) = rest.split_at((*lengths.next().expect("a cycle")).min(rest.len()));
                lab.input(Input::Outside(NetworkEvent::Bytes { conn, bytes }));
                rest = after;
            }
            lab.compute(true);
            let result = (lab.lines(conn), lab.lines(bob), lab.closed.clone());
            if !lab.closed.contains(&conn) {
                lab.input(Input::Outside(NetworkEvent::Closed { conn, why: Why::Broken }));
            }
            result
        };
        let whole = run(&[usize::MAX]);
        prop_assert_eq!(run(&reads), whole);
    }
}
