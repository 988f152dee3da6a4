//! Tests the claims of "Paxos Made Moderately Complex", and the commands of the master (the lab's test
//! driver).

use ovid_agent::sorted::SortedSet;
use ovid_agent::{Commands, Dest, Index, Output, Peer, Port, Request, Session, Taken};

use super::*;

/// A group of servers with instant, in-order message delivery and instant disks.
struct Group {
    servers: Vec<Paxos>,
    /// Each server's on-disk log.
    records: Vec<Vec<Vec<u8>>>,
    /// The messages in flight, each with its receiver.
    messages: VecDeque<(usize, PaxosMessage)>,
    /// The servers that get no messages.
    cut_off: SortedSet<usize>,
    now: Time,
    answers: Vec<String>,
}

impl Group {
    fn of(servers: u32) -> Self {
        let mut group = Self {
            servers: (0..servers).map(|id| Paxos::new(id, servers, None)).collect(),
            records: (0..servers).map(|_| Vec::new()).collect(),
            messages: VecDeque::new(),
            cut_off: SortedSet::new(),
            now: Time::ZERO,
            answers: Vec::new(),
        };
        (0..group.servers.len()).for_each(|id| group.input(id, Input::Start));
        group
    }

    fn input(&mut self, id: usize, input: Input<'_, PaxosMessage>) {
        let mut out = Outbox::default();
        self.servers[id].handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Send { to: Dest::Route(route), message } => {
                    let to = route.strip_prefix("server-").and_then(|to| to.parse().ok());
                    self.messages.push_back((to.expect("a server"), message));
                }
                Output::Propose { record } => {
                    let index = Index(self.records[id].len() as u64 + 1);
                    self.records[id].push(record.clone());
                    self.input(id, Input::Committed { index, record: &record });
                }
                Output::Say { line } => self.answers.push(String::from_utf8(line.to_vec()).expect("text")),
                Output::Reply { parts, .. } => {
                    self.answers.push(String::from_utf8(parts.concat()).expect("text"));
                }
                Output::Stop => {
                    self.cut_off.insert(id);
                }
                other => panic!("unexpected: {other:?}"),
            }
        }
    }

    /// Delivers all messages.
    fn deliver(&mut self) {
        while let Some((to, message)) = self.messages.pop_front() {
            if !self.cut_off.contains(&to) {
                self.input(to, Input::Message { from: Peer(9), port: Port(1), message });
            }
        }
    }

    /// Sends a command to a server, delivers all resulting messages, and returns the replies.
    fn command(&mut self, id: usize, line: &str) -> Vec<String> {
        let (region, taken) = (format!("{line}\n"), Taken::default());
        let request = Request { session: Session(0), number: 0 };
        let commands = Commands::new(region.as_bytes(), true, request, &taken);
        self.input(id, Input::Commands { commands });
        self.deliver();
        std::mem::take(&mut self.answers)
    }

    /// Advances time until all requests have been retransmitted and all missed decisions have arrived.
    fn wait(&mut self) -> Vec<String> {
        for _ in 0..20 {
            self.now = self.now + RETRY_INTERVAL;
            for id in (0..self.servers.len()).filter(|id| !self.cut_off.contains(id)).collect::<Vec<_>>() {
                self.input(id, Input::Timeout);
            }
            self.deliver();
        }
        std::mem::take(&mut self.answers)
    }

    /// Restarts a server from its on-disk log.
    fn restart(&mut self, id: usize) {
        let servers = u32::try_from(self.servers.len()).expect("the server count fits in u32");
        self.servers[id] = Paxos::new(self.servers[id].id, servers, None);
        for (index, record) in (1..).zip(self.records[id].clone()) {
            self.input(id, Input::Committed { index: Index(index), record: &record });
        }
        self.cut_off.remove(&id);
        self.input(id, Input::Start);
    }

    fn log(&mut self, id: usize) -> String {
        self.command(id, "get chatLog").concat()
    }
}

fn chat(id: &str) -> Chat {
    Chat { id: id.to_owned(), text: id.to_owned() }
}

#[test]
fn an_acceptor_ignores_ballots_that_are_lower_than_its_promise() {
    let mut group = Group::of(3);
    let (low, high) = (Ballot { round: 1, leader: 1 }, Ballot { round: 2, leader: 2 });
    let mut ask = |body| group.input(0, Input::Message { from: Peer(9), port: Port(1), message: body });
    ask(PaxosMessage { from: 2, body: Body::P1a { ballot: high, first: 0 } });
    ask(PaxosMessage { from: 1, body: Body::P2a(Proposal { ballot: low, slot: 0, value: Some(chat("a")) }) });
    assert!(group.servers[0].accepted.is_empty());
    let answers: Vec<Body> = group.messages.into_iter().map(|(_, message)| message.body).collect();
    let refusal = Body::P2b { ballot: low, promised: high, slot: 0 };
    assert_eq!(answers, [Body::P1b { promised: high, accepted: vec![] }, refusal]);
}

#[test]
fn a_delayed_rejection_does_not_count_as_an_acceptance() {
    let mut group = Group::of(5);
    group.cut_off = [1, 2, 3, 4].into();
    group.command(0, "msg a a");
    let (old, ballot) = (Ballot { round: 0, leader: 0 }, Ballot { round: 1, leader: 0 });
    for from in 1..5 {
        let promise = Body::P1b { promised: ballot, accepted: vec![] };
        for body in [promise, Body::P2b { ballot: old, promised: ballot, slot: 0 }] {
            group.input(
                0,
                Input::Message { from: Peer(9), port: Port(1), message: PaxosMessage { from, body } },
            );
        }
    }
    group.deliver();
    assert_eq!(group.log(0), "chatLog ");
}

#[test]
fn promises_acceptances_and_decisions_survive_a_crash_of_all_servers() {
    let mut group = Group::of(3);
    assert_eq!(group.command(0, "msg 1 a"), ["ack 1 0"]);
    assert_eq!(group.command(2, "msg 2 b"), ["ack 2 1"]);
    let before: Vec<_> =
        group.servers.iter().map(|server| (server.promised, server.accepted.clone())).collect();
    (0..3).for_each(|id| group.restart(id));
    let after: Vec<_> =
        group.servers.iter().map(|server| (server.promised, server.accepted.clone())).collect();
    assert_eq!(before, after);
    assert!((0..3).all(|id| group.log(id) == "chatLog a,b"));
}

#[test]
fn a_ballot_is_durable_before_other_servers_see_it() {
    let mut group = Group::of(3);
    let mut out = Outbox::default();
    group.servers[0].submit(chat("a"), &mut out);
    assert!(out.is_empty(), "the request goes only to the server's own acceptor");
    let own = group.servers[0].to_self.pop_front().expect("a request");
    group.servers[0].receive(own, &mut out);
    assert!(matches!(out.drain().as_slice(), [Output::Propose { .. }]));
}

#[test]
fn a_value_is_chosen_only_once_a_majority_is_reachable() {
    let mut group = Group::of(4);
    group.cut_off = [2, 3].into();
    assert!(group.command(0, "msg 1 a").is_empty());
    assert!(group.wait().is_empty(), "two of four are not a majority");
    group.cut_off.remove(&2);
    assert_eq!(group.wait(), ["ack 1 0"]);
}

#[test]
fn a_new_leader_reproposes_accepted_values_and_fills_gaps() {
    let mut group = Group::of(3);
    let ballot = Ballot { round: 1, leader: 2 };
    // Server 2 was the leader and has crashed. One server accepted its second proposal, but none accepted its
    // first.
    let message =
        PaxosMessage { from: 2, body: Body::P2a(Proposal { ballot, slot: 1, value: Some(chat("b")) }) };
    group.cut_off.insert(2);
    group.input(1, Input::Message { from: Peer(9), port: Port(1), message });
    assert_eq!(group.command(0, "msg c c"), Vec::<String>::new(), "its first ballot is too low");
    assert_eq!(group.wait(), ["ack c 1"]);
    assert_eq!(
        group.servers[0].decisions.values().cloned().collect::<Vec<_>>(),
        [None, Some(chat("b")), Some(chat("c"))]
    );
    assert_eq!(group.log(1), "chatLog b,c");
}

#[test]
fn a_message_that_was_given_to_two_servers_is_shown_once() {
    let mut group = Group::of(3);
    // Both servers propose the message, since they cannot reach each other.
    group.cut_off = [1, 2].into();
    group.command(0, "msg 1 a");
    group.cut_off = [0].into();
    assert_eq!(group.command(1, "msg 1 a"), ["ack 1 0"]);
    group.cut_off.clear();
    assert_eq!(group.wait(), ["ack 1 0"]);
    assert_eq!(group.command(2, "msg 1 a"), ["ack 1 0"], "it is in the log already");
    assert!((0..3).all(|id| group.log(id) == "chatLog a"));
}

#[test]
fn duelling_leaders_do_not_livelock() {
    let mut group = Group::of(3);
    for (id, server) in group.servers.iter_mut().enumerate() {
        server.submit(chat(&id.to_string()), &mut Outbox::default());
    }
    assert_eq!(group.wait().len(), 3);
    let log = group.log(0);
    assert!((1..3).all(|id| group.log(id) == log) && log.len() == "chatLog 0,1,2".len(), "{log}");
}

/// Sends server 1 the crash command `order` and a chat message, then sends server 2 another chat message.
/// Returns server 2's log before and after that second message.
fn after_crash_of_leader(order: &str) -> [String; 2] {
    let mut group = Group::of(4);
    group.command(0, "msg 0 first");
    assert!(group.command(1, order).is_empty());
    assert!(group.command(1, "msg 1 dead").is_empty(), "{order}: it dies before it can acknowledge");
    assert!(group.cut_off.contains(&1), "{order}");
    group.wait();
    let before = group.log(2);
    group.command(2, "msg 2 last");
    group.wait();
    assert_eq!(group.log(0), group.log(2));
    [before, group.log(2)]
}

#[test]
fn a_leader_crashes_after_reaching_only_the_listed_servers() {
    let lost = ["chatLog first", "chatLog first,last"];
    assert_eq!(after_crash_of_leader("crashP1a"), lost);
    assert_eq!(after_crash_of_leader("crashP1a 0 2 3"), lost);
    assert_eq!(after_crash_of_leader("crashP2a"), lost);
    let found_by_next_leader = ["chatLog first", "chatLog first,dead,last"];
    assert_eq!(after_crash_of_leader("crashP2a 0 2"), found_by_next_leader);
    assert_eq!(after_crash_of_leader("crashDecision"), found_by_next_leader);
    assert_eq!(after_crash_of_leader("crashDecision 0"), ["chatLog first,dead", "chatLog first,dead,last"]);
}

#[test]
fn an_acceptor_crashes_after_responding() {
    for order in ["crashAfterP1b", "crashAfterP2b", "crash"] {
        let mut group = Group::of(4);
        group.command(3, order);
        assert_eq!(group.cut_off.contains(&3), order == "crash");
        assert_eq!(group.command(1, "msg 1 a"), ["ack 1 0"]);
        assert!(group.cut_off.contains(&3), "{order}");
        group.command(2, "crash");
        assert!(group.command(1, "msg 2 b").is_empty(), "two of four are left");
        group.restart(3);
        assert_eq!(group.wait(), ["ack 2 1"]);
        assert_eq!(group.log(3), "chatLog a,b");
    }
}

#[test]
fn invalid_messages_and_commands_are_harmless() {
    let mut group = Group::of(3);
    let ballot = Ballot { round: u64::MAX, leader: u32::MAX };
    for (from, slot) in [(1, u64::MAX), (u32::MAX, WINDOW)] {
        let proposal = Proposal { ballot, slot, value: None };
        for body in [
            Body::P1b { promised: Ballot::default(), accepted: vec![proposal.clone()] },
            Body::P2a(proposal),
            Body::Decision { slot, value: None },
            Body::Missing { first: slot },
            Body::P2b { ballot, promised: ballot, slot },
        ] {
            group.input(
                0,
                Input::Message { from: Peer(9), port: Port(1), message: PaxosMessage { from, body } },
            );
        }
    }
    group.messages.clear();
    for line in ["", "msg", "msg 1", "crashLater", "vote NO"] {
        assert!(group.command(0, line).concat().starts_with("error expected msg ID TEXT"), "{line}");
    }
    group.command(0, "crashP1a x 99");
    assert!(group.servers[0].is_running);
}
