//! Tests complete Herd nodes in the simulator.

mod departures;
mod homes;
mod outbox;
mod privacy;

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Calendar;
use ovid_agent::{Attrs, Configure as _, Peer, Session, Setup};
use ovid_sim::{Carrier, Settings, World};
use serde_json::json;

use super::Herd;
use super::console::Answer;

const NOON: u64 = 1_800_000_000_000;

struct Nodes {
    world: World<Herd>,
    /// Each node's initial wall-clock time.
    clocks: Vec<u64>,
    /// The attributes in which nodes differ from the default. `null` removes an attribute.
    attrs: SortedMap<u32, serde_json::Value>,
}

impl Nodes {
    /// Creates nodes that bootstrap from node 0 or discover each other by multicast.
    fn new(count: u32, is_lan: bool) -> Self {
        Self::with_clocks(vec![NOON; count as usize], is_lan)
    }

    fn with_clocks(clocks: Vec<u64>, is_lan: bool) -> Self {
        Self::with_attrs(clocks, is_lan, SortedMap::new())
    }

    fn with_attrs(clocks: Vec<u64>, is_lan: bool, attrs: SortedMap<u32, serde_json::Value>) -> Self {
        let mut nodes = Self { world: World::new(Settings::new(5, Carrier::Stream)), clocks, attrs };
        for number in (0..).take(nodes.clocks.len()) {
            let agent = nodes.make(Peer(number), is_lan);
            nodes.world.add(agent);
            nodes.world.give_log(Peer(number));
        }
        nodes.run(5);
        nodes
    }

    fn make(&self, peer: Peer, is_lan: bool) -> Herd {
        let at = |peer| format!("{}:7870", self.world.address(peer));
        let join = if is_lan { json!([]) } else { json!([at(Peer(0))]) };
        let identity = super::person::seed_letters([u8::try_from(peer.0 + 1).expect("few"); 32]);
        let mut attrs = json!({ "identity": identity, "at": at(peer), "join": join, "lan": is_lan, "nick": format!("n{peer}"), "puzzle_bits": 0 });
        let all = attrs.as_object_mut().expect("an object");
        all.extend(self.attrs.get(&peer.0).and_then(|own| own.as_object().cloned()).unwrap_or_default());
        all.retain(|_, value| !value.is_null());
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let (id, seed) = (peer.to_string(), self.world.seed_for(peer));
        let calendar = Calendar::new(self.clocks[peer.index()]);
        let mut setup = Setup::new(&id, &attrs, &[], seed).with_calendar(calendar);
        Herd::configure(&mut setup).expect("the attributes are valid")
    }

    /// Starts a node again, after crashing it if it is running.
    fn restart(&mut self, peer: u32) {
        if self.world.is_alive(Peer(peer)) {
            self.world.crash(Peer(peer));
        }
        let again = self.make(Peer(peer), false);
        self.world.restart(Peer(peer), again);
        self.run(3);
    }

    /// Runs commands that must succeed, and waits for each to take effect.
    fn script(&mut self, commands: &[(u32, &str)]) {
        for (peer, line) in commands {
            self.done(*peer, line);
            self.run(2);
        }
    }

    /// Makes `founder` create the private group `tea`, and `others` join it. Returns the invitation.
    fn tea(&mut self, founder: u32, others: &[u32]) -> String {
        self.done(founder, "found private tea");
        let invitation = self.done(founder, "invite tea");
        for other in others {
            self.script(&[(*other, &format!("follow {invitation}"))]);
        }
        invitation
    }

    /// The names of the members of `tea`. Those who are offline are in brackets.
    fn members(&mut self, peer: u32) -> Vec<String> {
        let Answer::People(people) = self.ask(peer, "members tea") else { panic!("no members") };
        people
            .into_iter()
            .map(|it| if it.away.is_some() { format!("({})", it.name) } else { it.name })
            .collect()
    }

    fn run(&mut self, seconds: u64) {
        let end = self.world.now() + Duration::from_secs(seconds);
        self.world.run_until(end);
    }

    /// Sends a command and returns its response.
    fn ask(&mut self, peer: u32, line: &str) -> Answer {
        self.world.command(Peer(peer), Session(0), line);
        for _ in 0..100 {
            let replies = &self.world.happened().answers;
            if let Some(reply) = replies.last() {
                let answer = serde_json::from_str(&reply.line).expect("JSON");
                self.world.forget_happened();
                return answer;
            }
            let next = self.world.now() + Duration::from_millis(100);
            self.world.run_until(next);
        }
        panic!("no answer to {line:?}");
    }

    fn done(&mut self, peer: u32, line: &str) -> String {
        match self.ask(peer, line) {
            Answer::Done(text) => text,
            other => panic!("{line:?}: {other:?}"),
        }
    }

    fn log(&mut self, peer: u32, group: &str) -> Vec<String> {
        match self.ask(peer, &format!("log {group}")) {
            Answer::Messages(lines) => {
                lines.iter().map(|line| format!("{} {}", line.from, line.text)).collect()
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_new_nickname_reaches_many_groups_over_several_turns() {
    use ovid_agent::time::Time;
    use ovid_agent::{Agent as _, Input, Outbox};

    let mut herd = Nodes::new(1, false).make(Peer(0), false);
    herd.handle(Time::ZERO, Input::Start, &mut Outbox::default());
    let node = herd.node_mut();
    for number in 0..250 {
        node.follow(Time::ZERO, &format!("g{number}")).expect("a valid name");
    }
    node.rename(Time::ZERO, "bea").expect("a valid name");
    for expected in [100, 200, 250] {
        let own =
            node.groups().filter_map(|(_, group)| group.follower().people().get(node.me().identity.id()));
        assert_eq!(
            (own.filter(|own| own.nick == "bea").count(), node.deadline()),
            (expected, Some(Time::ZERO))
        );
        node.timeout(Time::ZERO);
    }
}

#[test]
fn an_outdated_nickname_in_a_private_group_is_replaced_at_the_start() {
    let mut nodes = Nodes::new(2, false);
    nodes.tea(0, &[1]);
    nodes.attrs.insert(1, json!({ "nick": "bea" }));
    nodes.restart(1);
    nodes.run(60);
    let groups = nodes.world.agent(Peer(0)).expect("running").node().groups();
    let mut members = groups.flat_map(|(_, group)| group.follower().policy().members().values());
    assert!(members.any(|member| member.nick == "bea"));
}

#[test]
fn a_client_that_is_being_greeted_gets_new_messages_and_loses_no_command() {
    use ovid_agent::time::Time;
    use ovid_agent::{
        Agent as _, Conn, Input, NetworkEvent, NetworkRequest, Opening, Outbox, Output, PortId, Why,
    };

    let mut herd = Nodes::new(1, false).make(Peer(0), false);
    herd.handle(Time::ZERO, Input::Start, &mut Outbox::default());
    let groups = (0..400)
        .map(|number| (herd.node_mut().follow(Time::ZERO, &format!("g{number}")).expect("valid"), number));
    let (_, last) = groups.max().expect("groups");
    // Delivers no timeout, so the greetings never end. Returns what the first client receives.
    let mut turn = |event: NetworkEvent<'_>| {
        let (mut out, mut text) = (Outbox::default(), String::new());
        herd.handle(Time::ZERO, Input::Outside(event), &mut out);
        let mut outputs: std::collections::VecDeque<_> = out.drain().collect();
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Propose { record } => {
                    let index = ovid_agent::Index(1);
                    herd.handle(Time::ZERO, Input::Committed { index, record: &record }, &mut out);
                    outputs.extend(out.drain());
                }
                Output::Outside(NetworkRequest::Frames { conn: Conn(1), bytes }) => {
                    text.push_str(&String::from_utf8_lossy(&bytes));
                }
                _ => {}
            }
        }
        text
    };
    for conn in [Conn(1), Conn(2)] {
        turn(NetworkEvent::Opened {
            conn,
            by: Opening::Accepted(PortId(17)),
            peer: ([127, 0, 0, 1], 1).into(),
        });
        let lines = format!("NICK n0\nUSER u 0 * u\nJOIN #g{last}\nPRIVMSG #g{last} :bye\n");
        let text = turn(NetworkEvent::Bytes { conn, bytes: lines.as_bytes() });
        assert!(text.matches(" JOIN ").count() < 400 && !text.contains(":bye"));
    }
    let text = turn(NetworkEvent::Closed { conn: Conn(2), why: Why::Broken });
    assert!(text.split_once(":bye").is_some_and(|(before, _)| before.contains(" JOIN ")), "{text}");
}

#[test]
fn nodes_that_follow_a_group_find_each_other() {
    for is_lan in [false, true] {
        let mut nodes = Nodes::new(6, is_lan);
        for node in 1..4 {
            nodes.done(node, "follow mercury");
        }
        nodes.run(10);
        nodes.done(1, "say mercury hello");
        nodes.run(2);
        for node in 1..4 {
            assert_eq!(nodes.log(node, "mercury"), ["n1 hello"]);
        }
        nodes.done(5, "follow mercury");
        nodes.run(5);
        assert_eq!(nodes.log(5, "mercury"), ["n1 hello"], "late joiners receive the history");
        let Answer::People(people) = nodes.ask(5, "who mercury") else { panic!("no people") };
        let names: Vec<&str> = people.iter().map(|person| &*person.name).collect();
        assert_eq!(names, ["n1", "n2", "n3", "n5"]);
        assert!(matches!(nodes.ask(0, "log mercury"), Answer::Error(_)), "it does not follow the group");
        let Answer::Groups(groups) = nodes.ask(0, "groups") else { panic!("no groups") };
        assert_eq!(groups.iter().map(|group| &*group.name).collect::<Vec<_>>(), ["mercury"]);
    }
}

#[test]
fn an_idle_group_causes_few_events() {
    let mut nodes = Nodes::new(10, false);
    for node in 0..10 {
        nodes.done(node, "follow mercury");
    }
    nodes.run(60);
    let before = nodes.world.figures().events;
    nodes.run(60);
    let per_second = (nodes.world.figures().events - before) / 60 / 10;
    assert!(per_second < 30, "each node handles {per_second} events per second");
}

#[test]
fn a_user_can_rejoin_a_group_and_keep_writing() {
    let mut nodes = Nodes::new(3, false);
    for node in [1, 2] {
        nodes.done(node, "follow mercury");
    }
    nodes.run(10);
    nodes.done(1, "say mercury one");
    nodes.run(2);
    nodes.done(1, "leave mercury");
    nodes.done(1, "follow mercury");
    nodes.run(10);
    nodes.done(1, "say mercury two");
    nodes.run(2);
    for node in [1, 2] {
        assert_eq!(nodes.log(node, "mercury"), ["n1 one", "n1 two"], "node {node}");
    }
    nodes.world.crash(Peer(2));
    nodes.world.crash(Peer(1));
    let again = nodes.make(Peer(1), false);
    nodes.world.restart(Peer(1), again);
    assert_eq!(nodes.log(1, "mercury"), ["n1 one", "n1 two"], "both messages are on disk");
}

#[test]
fn every_write_gets_a_response() {
    let mut nodes = Nodes::new(1, false);
    for group in ["mercury", "venus", "mars"] {
        nodes.done(0, &format!("follow {group}"));
    }
    for (session, line) in (1..).zip(["say mercury one", "say venus one", "say mars one", "leave mars"]) {
        nodes.world.command(Peer(0), Session(session), line);
    }
    nodes.run(1);
    let answers = nodes.world.happened().answers.iter();
    let mut answers: Vec<(u64, bool)> =
        answers.map(|answer| (answer.to.session.0, answer.line.contains("done"))).collect();
    answers.sort_unstable();
    assert_eq!(answers, [(1, true), (2, true), (3, false), (4, true)]);
}

#[test]
fn messages_written_with_a_wrong_clock_reach_all_followers() {
    for wrong in [5_000, NOON + 3_600_000, NOON + 400 * 86_400_000] {
        let mut nodes = Nodes::with_clocks(vec![NOON, NOON, NOON, wrong], false);
        let answer = nodes.done(3, "found court");
        let court = answer.rsplit(' ').next().expect("the name is the last word").to_owned();
        nodes.done(3, &format!("say {court} hello"));
        nodes.done(3, &format!("topic {court} flowers"));
        for node in 0..3 {
            nodes.done(node, &format!("follow {court}"));
        }
        nodes.run(60);
        for node in 0..4 {
            assert_eq!(nodes.log(node, &court), ["n3 hello"], "node {node}, {wrong}");
            let Answer::Groups(groups) = nodes.ask(node, "groups") else { panic!("no groups") };
            assert_eq!(groups[0].topic, "flowers", "node {node}, {wrong}");
        }
    }
}

#[test]
fn only_invited_people_read_a_private_group() {
    let mut nodes = Nodes::new(4, false);
    nodes.done(1, "found private garden");
    nodes.done(1, "say garden hello");
    let invitation = nodes.done(1, "invite garden");
    assert_eq!(nodes.done(2, &format!("follow {invitation}")), "you follow garden");
    nodes.run(10);
    assert_eq!(nodes.log(2, "garden"), ["n1 hello"], "newcomers can read the history");
    nodes.done(2, "say garden thanks");
    nodes.done(3, &format!("follow {invitation}"));
    nodes.run(10);
    assert_eq!(nodes.log(3, "garden"), ["n1 hello", "n2 thanks"]);
    nodes.done(1, "remove garden n3");
    nodes.run(2);
    nodes.done(2, "say garden he has left");
    nodes.run(10);
    assert_eq!(nodes.log(1, "garden"), ["n1 hello", "n2 thanks", "n2 he has left"]);
    assert_eq!(nodes.log(3, "garden"), ["n1 hello", "n2 thanks"], "removed users cannot read new messages");
    assert!(matches!(nodes.ask(3, "say garden let me in"), Answer::Error(_)));
    let Answer::Groups(groups) = nodes.ask(0, "groups") else { panic!("no groups") };
    assert_eq!(groups, [], "private groups are not listed");
}

#[test]
fn an_invitation_used_without_peers_survives_a_restart() {
    let mut nodes = Nodes::new(3, false);
    nodes.done(1, "found private garden");
    let invitation = nodes.done(1, "invite garden");
    nodes.run(1);
    nodes.world.crash(Peer(1));
    nodes.done(2, &format!("follow {invitation}"));
    nodes.run(1);
    nodes.world.crash(Peer(2));
    for peer in [Peer(1), Peer(2)] {
        let again = nodes.make(peer, false);
        nodes.world.restart(peer, again);
    }
    nodes.run(60);
    nodes.done(2, "say garden hello");
    nodes.run(5);
    assert_eq!(nodes.log(1, "garden"), ["n2 hello"]);
}

#[test]
fn two_users_exchange_direct_messages() {
    let mut nodes = Nodes::new(3, false);
    for node in 0..3 {
        nodes.done(node, "follow mercury");
    }
    nodes.run(10);
    nodes.done(1, "to n2 hello, you alone");
    nodes.run(10);
    let Answer::Groups(groups) = nodes.ask(2, "groups") else { panic!("no groups") };
    let names: Vec<(&str, usize)> = groups.iter().map(|group| (&*group.name, group.messages)).collect();
    assert_eq!(names, [("mercury", 0), ("n1", 1)]);
    assert_eq!(nodes.log(2, "n1"), ["n1 hello, you alone"]);
    nodes.done(2, "to n1 hello");
    nodes.run(1);
    assert_eq!(nodes.log(1, "n2"), ["n1 hello, you alone", "n2 hello"]);
    assert!(matches!(nodes.ask(0, "log n1"), Answer::Error(_)));
}

#[test]
fn a_founder_can_moderate_the_group() {
    let mut nodes = Nodes::new(3, false);
    let name = nodes.done(0, "found mercury").rsplit(' ').next().expect("a name").to_owned();
    for node in 1..3 {
        nodes.done(node, &format!("follow {name}"));
    }
    nodes.run(10);
    nodes.done(2, &format!("say {name} buy my things"));
    nodes.run(1);
    assert!(
        matches!(nodes.ask(1, &format!("mute {name} n2")), Answer::Error(_)),
        "n1 is not a moderator yet"
    );
    nodes.done(0, &format!("moderator {name} n1"));
    nodes.run(1);
    nodes.done(1, &format!("mute {name} n2 10"));
    nodes.run(1);
    assert!(matches!(nodes.ask(2, &format!("say {name} again")), Answer::Error(_)));
    nodes.done(0, &format!("remove {name} n2"));
    nodes.run(1);
    assert_eq!(nodes.log(1, &name), Vec::<String>::new());
}

#[test]
fn a_node_remembers_its_groups_and_loses_nothing_in_a_crash() {
    let mut nodes = Nodes::new(2, false);
    nodes.done(1, "follow mercury");
    nodes.done(1, "nick anna");
    nodes.done(1, "found private garden");
    nodes.done(1, "say mercury hello");
    nodes.done(1, "say garden only for me");
    nodes.world.crash(Peer(1));
    let again = nodes.make(Peer(1), false);
    nodes.world.restart(Peer(1), again);
    nodes.run(5);
    assert_eq!(nodes.log(1, "mercury"), ["anna hello"]);
    assert_eq!(nodes.log(1, "garden"), ["anna only for me"]);
    nodes.done(0, "follow mercury");
    nodes.run(5);
    assert_eq!(nodes.log(0, "mercury"), ["anna hello"]);
}

#[test]
fn a_follower_keeps_working_after_another_leaves() {
    let mut nodes = Nodes::new(3, false);
    for node in 1..3 {
        nodes.done(node, "follow mercury");
    }
    nodes.run(10);
    nodes.done(1, "say mercury hello");
    nodes.run(1);
    assert_eq!(nodes.log(2, "mercury"), ["n1 hello"]);
    nodes.done(1, "leave mercury");
    nodes.done(2, "say mercury alone");
    assert_eq!(nodes.log(2, "mercury"), ["n1 hello", "n2 alone"]);
}
