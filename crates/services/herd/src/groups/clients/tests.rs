//! Tests Herd nodes together with their IRC clients, in the simulator.

mod status;

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Calendar;
use ovid_agent::{Attrs, Configure as _, Conn, HttpRequest, NetworkRequest, Peer, Setup, Stream};
use ovid_sim::{Carrier, OutsideEvent, Settings, World};
use serde_json::json;

use crate::groups::Herd;

const NOON: u64 = 1_800_000_000_000;
const IRC: u16 = 6667;

/// The nodes, their clients, and the lines that the clients received.
struct Lab {
    world: World<Herd>,
    received: SortedMap<Conn, Vec<String>>,
    closed: SortedSet<Conn>,
    tokens: u64,
    /// Whether clients confirm the messages that they receive.
    confirms: bool,
}

impl Lab {
    fn new(nodes: u32) -> Self {
        let world = World::new(Settings::new(5, Carrier::Stream));
        let mut lab =
            Self { world, received: SortedMap::new(), closed: SortedSet::new(), tokens: 0, confirms: true };
        for number in 0..nodes {
            let agent = lab.make(Peer(number));
            lab.world.add(agent);
            lab.world.give_log(Peer(number));
        }
        lab.run(3_000);
        lab
    }

    fn make(&self, peer: Peer) -> Herd {
        let at = |peer, port| format!("{}:{port}", self.world.address(peer));
        let attrs = json!({
            "at": at(peer, 7870), "join": [at(Peer(0), 7870)], "puzzle_bits": 0, "irc": at(peer, IRC), "password": "x",
            "http": at(peer, 8080),
            "identity": crate::groups::person::to_base32(&[u8::try_from(peer.0).expect("few") + 1; 32]),
        });
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let (id, seed) = (format!("node{peer}"), self.world.seed_for(peer));
        let mut setup = Setup::new(&id, &attrs, &[], seed).with_calendar(Calendar::new(NOON));
        Herd::configure(&mut setup).expect("the attributes are valid")
    }

    fn run(&mut self, ms: u64) {
        let end = self.world.now() + Duration::from_millis(ms);
        self.world.run_until(end);
        for event in self.world.take_happened().outside {
            match event {
                OutsideEvent::Received { conn, bytes } => {
                    let line = String::from_utf8(bytes.to_vec()).expect("text");
                    let line = line.trim_end_matches('\r').to_owned();
                    if let Some((_, token)) = line.split_once("PING :arrived") {
                        // Answer the PING, as every real client does.
                        let bytes = format!("PONG :arrived{token}\r\n").into();
                        if self.confirms {
                            self.world.outside(NetworkRequest::Frames { conn, bytes });
                        }
                    } else {
                        self.received.entry(conn).or_default().push(line);
                    }
                }
                OutsideEvent::Opened { conn, .. } => drop(self.received.insert(conn, Vec::new())),
                OutsideEvent::Closed { conn, .. } => drop(self.closed.insert(conn)),
                _ => {}
            }
        }
    }

    /// Connects and registers a client, and discards the welcome lines.
    fn client(&mut self, node: u32, nick: &str) -> Conn {
        let conn = self.connect(node);
        self.say(
            conn,
            &format!("CAP REQ :server-time message-tags\nPASS x\nNICK {nick}\nUSER u 0 * :u\nCAP END"),
        );
        let lines = self.received.get_mut(&conn).expect("a client");
        let end = lines.iter().position(|line| line.contains(" 376 ")).expect("the end of the greeting");
        lines.drain(..=end);
        conn
    }

    fn connect(&mut self, node: u32) -> Conn {
        self.tokens += 1;
        let to = (self.world.address(Peer(node)), IRC).into();
        let before: SortedSet<Conn> = self.received.keys().copied().collect();
        self.world.outside(NetworkRequest::Connect {
            token: self.tokens,
            to,
            stream: Stream::of_lines(9_000),
        });
        self.run(500);
        *self.received.keys().find(|conn| !before.contains(conn)).expect("a new connection")
    }

    fn say(&mut self, conn: Conn, lines: &str) {
        let bytes = (lines.replace('\n', "\r\n") + "\r\n").into();
        self.world.outside(NetworkRequest::Frames { conn, bytes });
        self.run(1_000);
    }

    fn close(&mut self, conn: Conn) {
        self.world.outside(NetworkRequest::HangUp { conn });
        self.run(500);
    }

    /// Sends a console command to a node. The command may contain newlines.
    fn command(&mut self, node: u32, line: &str) -> String {
        let request = HttpRequest::new("POST", "/v1/command").by_owner().with_body(line.to_owned());
        let response = self.world.fetch(Peer(node), 8080, request).expect("an answer");
        String::from_utf8(response.body.to_vec()).expect("text")
    }

    /// Sets up two users in the group `mercury`.
    fn in_mercury() -> (Self, Conn, Conn) {
        let mut lab = Self::new(3);
        let (ann, bob) = (lab.client(0, "ann"), lab.client(1, "bob"));
        for client in [ann, bob] {
            lab.say(client, "JOIN #mercury");
        }
        lab.run(5_000);
        lab.lines(ann);
        lab.lines(bob);
        (lab, ann, bob)
    }

    /// The lines that a client received since the last call, without tags.
    fn lines(&mut self, conn: Conn) -> Vec<String> {
        let lines = std::mem::take(self.received.get_mut(&conn).expect("a client"));
        let plain = |line: String| match line.strip_prefix('@').and_then(|rest| rest.split_once(' ')) {
            Some((_, rest)) => rest.to_owned(),
            None => line,
        };
        lines.into_iter().map(plain).collect()
    }

    /// Sends lines and returns the replies.
    fn ask(&mut self, conn: Conn, lines: &str) -> Vec<String> {
        self.lines(conn);
        self.say(conn, lines);
        self.lines(conn)
    }

    /// The messages that a client received since the last call, as `sender>target :text`.
    fn messages(&mut self, conn: Conn) -> Vec<String> {
        let lines = self.lines(conn).into_iter();
        let messages = lines.filter_map(|line| {
            let (from, text) = line.strip_prefix(':')?.split_once(" PRIVMSG ")?;
            Some(format!("{}>{}", from.split('!').next()?, text))
        });
        messages.collect()
    }
}

#[test]
fn users_send_group_and_direct_messages() {
    let mut lab = Lab::new(2);
    let (ann, bob) = (lab.client(0, "ann"), lab.client(1, "bob"));
    let lines = lab.ask(ann, "JOIN #Mercury\nPING done");
    assert!(lines[0].starts_with(":ann!ann@") && lines[0].ends_with(" JOIN #mercury"), "{lines:?}");
    assert_eq!(lines[1], ":herd.node 353 ann = #mercury :ann");
    assert!(lines.last().is_some_and(|line| line.contains("PONG")), "{lines:?}");
    lab.say(bob, "JOIN #mercury");
    lab.run(5_000);
    let joined = lab.lines(ann);
    assert!(
        joined.iter().any(|line| line.starts_with(":bob!") && line.ends_with(" JOIN #mercury")),
        "{joined:?}"
    );
    lab.lines(bob);
    lab.say(ann, "PRIVMSG #mercury :hello\nPRIVMSG #mercury :\u{1}ACTION waves\u{1}");
    lab.run(2_000);
    assert_eq!(lab.messages(bob), ["ann>#mercury :hello", "ann>#mercury :\u{1}ACTION waves\u{1}"]);
    lab.say(bob, "PRIVMSG ann :just you");
    lab.run(60_000);
    assert_eq!(lab.messages(ann), ["bob>ann :just you"]);
    lab.say(ann, "PRIVMSG bob :yes?");
    lab.run(2_000);
    assert_eq!(lab.messages(bob), ["ann>bob :yes?"]);
    assert!(!lab.ask(ann, "LIST").iter().any(|line| line.contains("bob")), "LIST omits direct conversations");
}

#[test]
fn a_returning_user_gets_each_missed_message_once() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    lab.say(bob, "PRIVMSG #mercury :back soon");
    lab.close(bob);
    lab.say(ann, "PRIVMSG #mercury :one\nPRIVMSG #mercury :two\nPRIVMSG bob :three");
    lab.run(60_000);
    let bob = lab.client(1, "somebody-else");
    let lines = lab.received[&bob].clone();
    assert!(lines.iter().any(|line| line.contains(" JOIN #mercury")), "{lines:?}");
    let one = lines.iter().find(|line| line.ends_with(":one")).expect("a message");
    assert!(one.starts_with("@time=2027-01-15T08:00:") && one.contains("msgid="), "{one}");
    assert_eq!(lab.messages(bob), ["ann>#mercury :one", "ann>#mercury :two", "ann>bob :three"]);
    let other = lab.client(1, "bob");
    assert_eq!(lab.messages(other), [""; 0], "another client of the same person has shown them");
    lab.say(bob, "PRIVMSG #mercury :here");
    assert_eq!(lab.messages(other), ["bob>#mercury :here"]);
    lab.say(ann, "PRIVMSG #mercury :four");
    lab.run(1_000);
    assert_eq!(
        (lab.messages(bob), lab.messages(other)),
        (vec!["ann>#mercury :four".to_owned()], vec!["ann>#mercury :four".to_owned()])
    );
    lab.close(bob);
    lab.close(other);
    lab.say(ann, "PRIVMSG #mercury :five");
    lab.run(2_000);
    lab.world.crash(Peer(1));
    lab.say(ann, "PRIVMSG #mercury :six");
    let agent = lab.make(Peer(1));
    lab.world.restart(Peer(1), agent);
    lab.run(60_000);
    let bob = lab.client(1, "bob");
    assert_eq!(lab.messages(bob), ["ann>#mercury :five", "ann>#mercury :six"]);
    lab.close(bob);
    let bob = lab.client(1, "bob");
    assert_eq!(lab.messages(bob), [""; 0]);
}

#[test]
fn a_long_backlog_arrives_whole_and_in_order() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    lab.close(bob);
    let text = "x".repeat(300);
    for part in 0..20 {
        let lines = (0..25).map(|number| format!("PRIVMSG #mercury :{} {text}", part * 25 + number));
        lab.say(ann, &lines.collect::<Vec<_>>().join("\n"));
    }
    lab.run(10_000);
    let bob = lab.client(1, "bob");
    lab.run(5_000);
    let expected: Vec<String> = (0..500).map(|number| format!("ann>#mercury :{number} {text}")).collect();
    assert_eq!(lab.messages(bob), expected);
}

#[test]
fn a_newcomer_gets_the_end_of_the_history() {
    let (mut lab, ann, _) = Lab::in_mercury();
    let lines: Vec<String> = (0..70).map(|number| format!("PRIVMSG #mercury :{number}")).collect();
    lab.say(ann, &lines.join("\n"));
    let carol = lab.client(2, "carol");
    assert!(lab.ask(carol, "LIST").iter().any(|line| line.contains(" 322 carol #mercury 0 ")));
    lab.say(carol, "JOIN #mercury");
    lab.run(10_000);
    let expected: Vec<String> = (20..70).map(|number| format!("ann>#mercury :{number}")).collect();
    assert_eq!(lab.messages(carol), expected);
}

#[test]
fn a_reply_to_the_backlog_is_shown_after_it() {
    let (mut lab, ann, _) = Lab::in_mercury();
    lab.say(ann, "PRIVMSG #mercury :are you there?");
    let carol = lab.client(2, "carol");
    lab.command(2, "follow mercury");
    while !lab.command(2, "log mercury").contains("are you there?") {
        lab.run(10);
    }
    assert_eq!(lab.messages(carol), [""; 0], "the node is still waiting for more backlog");
    lab.command(2, "say mercury yes");
    lab.run(100);
    assert_eq!(lab.messages(carol), ["ann>#mercury :are you there?", "carol>#mercury :yes"]);
}

#[test]
fn a_nickname_belongs_to_the_first_user_who_takes_it() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    assert!(lab.ask(bob, "NICK Ann")[0].contains(" 433 bob Ann :"));
    assert!(lab.ask(bob, "NICK herd")[0].contains(" 433 "));
    // A second user takes the nickname `ann`, on a node that does not know the first Ann yet.
    let eve = lab.client(2, "ann");
    lab.say(eve, "JOIN #mercury");
    lab.run(5_000);
    let joined = lab.lines(bob);
    let name =
        joined.iter().find_map(|line| line.strip_prefix(":ann^")?.split('!').next()).expect("another ann");
    let name = format!("ann^{name}");
    lab.lines(ann);
    lab.say(bob, &format!("PRIVMSG {name} :who are you?"));
    lab.run(60_000);
    assert_eq!(lab.messages(eve), ["bob>ann :who are you?"]);
    assert_eq!(lab.messages(ann), [""; 0]);
    lab.lines(bob);
    lab.say(eve, "NICK eve");
    lab.run(2_000);
    let lines = lab.lines(bob);
    let renamed = |line: &String| line.starts_with(&format!(":{name}!")) && line.ends_with(" NICK eve");
    assert_eq!(lines.iter().filter(|line| line.contains(" NICK ")).count(), 1, "{lines:?}");
    assert!(lines.iter().any(renamed), "{lines:?}");
    // A user's second client gets the user's existing nickname, and a nickname change affects both clients.
    let other = lab.connect(0);
    let greeting = lab.ask(other, "PASS x\nNICK zoe\nUSER u 0 * :u");
    assert!(greeting[0].starts_with(":herd.node 001 ann "), "{greeting:?}");
    assert!(lab.ask(other, "NICK anna")[0].ends_with(" NICK anna"));
    assert!(lab.lines(ann).iter().any(|line| line.starts_with(":ann!") && line.ends_with(" NICK anna")));
    let wrong = lab.connect(0);
    assert!(
        lab.ask(wrong, "PASS y\nNICK zoe\nUSER u 0 * :u")[0].contains(" 464 ") && lab.closed.contains(&wrong)
    );
}

#[test]
fn the_founder_of_a_group_moderates_it() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    let lines = lab.ask(ann, "PRIVMSG herd :found tea");
    let joined = lines.iter().find_map(|line| line.split_once(" JOIN ")).expect("a channel");
    let tea = joined.1.to_owned();
    assert!(lines.iter().any(|line| line.ends_with(":~ann")), "{lines:?}");
    lab.say(bob, &format!("JOIN {tea}"));
    lab.run(5_000);
    lab.say(ann, &format!("TOPIC {tea} :Earl Grey"));
    lab.run(1_000);
    let lines = lab.lines(bob);
    let topic =
        |line: &String| line.starts_with(":ann!") && line.ends_with(&format!(" TOPIC {tea} :Earl Grey"));
    assert!(lines.iter().any(topic), "{lines:?}");
    assert!(lab.ask(bob, &format!("TOPIC {tea} :Coffee"))[0].contains(" 482 "));
    lab.say(ann, &format!("MODE {tea} +q bob"));
    lab.run(1_000);
    assert!(lab.ask(bob, &format!("PRIVMSG {tea} :hello"))[0].contains(" 404 "));
    lab.say(ann, &format!("MODE {tea} -q bob\nMODE {tea} +o bob"));
    lab.run(1_000);
    assert!(lab.lines(bob).iter().any(|line| line.ends_with(&format!(" MODE {tea} +o bob"))));
    lab.lines(ann);
    lab.say(ann, &format!("KICK {tea} bob"));
    lab.run(2_000);
    for client in [ann, bob] {
        let lines = lab.lines(client);
        assert!(lines.iter().any(|line| line.contains(&format!(" KICK {tea} bob "))), "{lines:?}");
    }
    assert!(lab.ask(bob, &format!("JOIN {tea}"))[0].contains(" 474 "));
    let list = lab.ask(ann, &format!("MODE {tea} b"));
    let mask = list[0].split(' ').nth(4).expect("a mask").to_owned();
    assert!(list[0].contains(" 367 ") && mask.starts_with("*!*@"), "{list:?}");
    lab.say(ann, &format!("MODE {tea} -b {mask}"));
    lab.run(2_000);
    let lines = lab.lines(bob);
    assert!(
        lines.iter().any(|line| line.starts_with(":bob!") && line.ends_with(&format!(" JOIN {tea}"))),
        "{lines:?}"
    );
    assert!(
        lab.ask(ann, "TOPIC #mercury :x")[0].contains(" 482 ann #mercury :nobody moderates an open group")
    );
}

#[test]
fn a_late_backlog_does_not_resend_other_messages() {
    let mut lab = Lab::new(3);
    lab.command(2, "follow mercury");
    lab.command(2, "say mercury old");
    lab.world.crash(Peer(2));
    let (ann, bob) = (lab.client(0, "ann"), lab.client(1, "bob"));
    for client in [ann, bob] {
        lab.say(client, "JOIN #mercury");
    }
    lab.run(5_000);
    lab.confirms = false;
    lab.say(ann, "PRIVMSG #mercury :new");
    assert_eq!(lab.messages(bob), ["ann>#mercury :new"]);
    let again = lab.make(Peer(2));
    lab.world.restart(Peer(2), again);
    lab.run(30_000);
    assert_eq!(lab.messages(bob), ["node2>#mercury :old"]);
}

#[test]
fn an_invitation_lets_somebody_into_a_private_group() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    lab.say(ann, "PRIVMSG herd :found private tea\nINVITE bob #tea");
    assert!(lab.lines(ann).iter().any(|line| line.contains(" 341 ann bob #tea")));
    lab.run(60_000);
    assert_eq!(lab.messages(bob), ["ann>bob :Come to #tea: /join #tea@ann"]);
    let lines = lab.ask(bob, "JOIN #tea@ann");
    assert!(lines[0].ends_with(" JOIN #tea"), "{lines:?}");
    lab.run(10_000);
    lab.lines(ann);
    lab.say(bob, "PRIVMSG #tea :nice");
    lab.run(2_000);
    assert_eq!(lab.messages(ann), ["bob>#tea :nice"]);
    let lines = lab.ask(bob, "PART #tea");
    assert!(lines[0].contains(" PART #tea") && lines[1].contains("only hidden"), "{lines:?}");
    lab.say(ann, "PRIVMSG #tea :still there?");
    lab.run(2_000);
    assert_eq!(lab.messages(bob), [""; 0]);
    lab.say(bob, "JOIN #tea");
    assert_eq!(lab.messages(bob), ["ann>#tea :still there?"]);
    assert!(lab.ask(bob, "PART #mercury\nPRIVMSG #mercury :x").iter().any(|line| line.contains(" 442 ")));
}

#[test]
fn message_text_cannot_inject_commands() {
    let (mut lab, _, bob) = Lab::in_mercury();
    let answer = lab.command(0, "say mercury one\r\nQUIT :two\n\u{1}DCC SEND three\u{1}");
    assert!(answer.contains("done"), "{answer}");
    lab.run(2_000);
    let lines = lab.lines(bob);
    let texts: Vec<&str> =
        lines.iter().filter_map(|line| line.split_once(" PRIVMSG #mercury :")).map(|it| it.1).collect();
    assert_eq!((texts, lines.len()), (vec!["one", "QUIT :two", "DCC SEND three"], 3), "{lines:?}");
}

#[test]
fn a_client_port_outside_loopback_needs_a_password() {
    let attrs: Attrs = serde_json::from_value(json!({ "irc": "192.0.2.1:6667" })).expect("an object");
    let mistake = Herd::configure(&mut Setup::new("herd", &attrs, &[], 1)).expect_err("a mistake");
    assert!(format!("{mistake:?}").contains("password"), "{mistake:?}");
}

#[test]
fn a_late_backlog_does_not_resend_messages_that_a_web_client_fetched() {
    let mut lab = Lab::new(3);
    lab.command(2, "follow mercury");
    lab.command(2, "say mercury belated");
    lab.world.crash(Peer(2));
    lab.run(1_000);
    for node in [0, 1] {
        lab.command(node, "follow mercury");
    }
    lab.run(7_000);
    lab.command(0, "say mercury question");
    lab.run(3_000);
    let enter =
        HttpRequest::new("POST", "/v1/session").by_owner().with_json(&json!({"server_password": "x"}));
    let session: serde_json::Value =
        lab.world.fetch(Peer(1), 8080, enter).expect("an answer").read().expect("JSON");
    let bearer = format!("Bearer {}", session["token"].as_str().expect("a token"));
    lab.world.request(
        Peer(1),
        8080,
        HttpRequest::new("GET", "/v1/events").by_owner().with_header("authorization", bearer),
    );
    lab.run(500);
    let again = lab.make(Peer(2));
    lab.world.restart(Peer(2), again);
    lab.world.run_until(lab.world.now() + Duration::from_secs(30));
    let shown = format!("{:?}", lab.world.happened().replies);
    assert!(shown.contains("belated") && !shown.contains("question"), "{shown}");
}

#[test]
fn a_greeting_of_several_turns_joins_each_group_once_before_the_unseen_messages() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    lab.close(ann);
    lab.say(bob, "PRIVMSG #mercury :hello");
    lab.world.crash(Peer(1));
    lab.world.crash(Peer(2));
    for number in 0..400 {
        lab.command(0, &format!("follow g{number}"));
    }
    let ann = lab.connect(0);
    let lines = lab.ask(ann, "PASS x\nNICK ann\nUSER u 0 * :u\nPING early");
    let joins_before = |text| {
        let end = lines.iter().position(|line| line.ends_with(text)).expect("it has arrived");
        lines[..end].iter().filter(|line| line.contains(" JOIN ")).count()
    };
    assert_eq!(joins_before("early"), 401);
    assert_eq!(joins_before(":hello"), 401);
}
