//! Tests that large jobs are spread over turns, and lose nothing.

use ovid_agent::wire::LengthFrames;
use ovid_agent::{Epoch, Input, Peer, Port, Why};

use super::super::test_cluster::*;
use crate::proto::{Route, WhoRequest, read_route};
use crate::service::{Command, ConversationId, MessengerMessage, State, Target, UserId};

const OTHERS: usize = 500;

fn others() -> impl Iterator<Item = UserId> {
    (2..).take(OTHERS).map(UserId)
}

/// A chat in which ann shares `groups` groups with all the others.
fn crowd(groups: u64) -> (TestCluster, TestClient) {
    let mut cluster = TestCluster::new(1);
    let (ann, by) = (cluster.user(0, "ann"), UserId(1));
    cluster.close(ann);
    let state = &mut cluster.servers[0].messenger.state;
    for UserId(id) in others() {
        state.apply(0, Command::Register { name: format!("other{id}"), email: None, hash: String::new() });
    }
    for group in (1..=groups).map(ConversationId) {
        state.apply(0, Command::CreateGroup { by, name: format!("g{}", group.0) });
        for user in others() {
            state.apply(0, Command::AddMember { group, by, user });
        }
    }
    let ann = cluster.log_in(0, "ann", login("ann"));
    cluster.bytes(ann);
    (cluster, ann)
}

/// Asserts that `text` arrives `total` times, and at most `turn_max` times in one turn.
#[track_caller]
fn assert_paced(turns: &[Vec<u8>], text: &str, total: usize, turn_max: usize) {
    let counts: Vec<_> = turns.iter().map(|it| String::from_utf8_lossy(it).matches(text).count()).collect();
    assert!(counts.iter().sum::<usize>() == total && counts.iter().all(|it| *it <= turn_max), "{counts:?}");
}

#[test]
fn the_users_of_a_server_come_and_go_over_several_turns() {
    let ((mut cluster, ann), peer) = (crowd(1), Peer(1));
    let online = others().map(|user| user.0).collect();
    let message = MessengerMessage::Here { clients: String::new(), sessions: 0, online, answer: true };
    let came = Input::Message { from: peer, port: Port::ANSWERS, message };
    for input in [came, Input::LinkDown { peer, epoch: Epoch(1), why: Why::Broken }] {
        cluster.input(0, input);
        assert_paced(&cluster.turns(ann), "other", OTHERS, 20);
    }
}

#[test]
fn pipelined_queries_take_several_turns_and_are_not_overtaken() {
    let (mut cluster, ann) = crowd(1);
    for id in 1..=100 {
        cluster.send(ann, &Route { id, who: Some(WhoRequest::default()), ..Route::default() });
    }
    cluster.send(ann, &Route { id: 101, ..access("not a name", PASSWORD, None) });
    let turns = cluster.turns(ann);
    assert_paced(&turns, "other500", 100, 20);
    let bytes = turns.concat();
    let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("whole frames");
    assert!(frames.map(|frame| read_route(frame).expect("a Route").0.id).eq(1..=101));
}

#[test]
fn an_irc_client_gets_its_groups_over_several_turns_and_its_whole_backlog() {
    let (mut cluster, _) = crowd(50);
    for from in others().flat_map(|user| [user; 10]) {
        let (to, timestamp, payload) = (Target::User(UserId(1)), String::new(), "hello".into());
        cluster.servers[0]
            .messenger
            .state
            .apply(0, Command::Post { from, to, client: None, timestamp, payload });
    }
    let client = cluster.connect_irc(0);
    cluster.send_irc(client, &format!("PASS :{PASSWORD}\nNICK ann\nUSER ann 0 * ann"));
    let turns = cluster.turns(client);
    assert_paced(&turns, " JOIN ", 50, 20);
    assert_paced(&turns, "hello", 10 * OTHERS, 10 * OTHERS);
}

/// Starts ann's log-in over IRC, followed by `lines`.
fn enter(cluster: &mut TestCluster, lines: &str) -> TestClient {
    let client = cluster.connect_irc(0);
    cluster.send_irc(client, &format!("PASS :{PASSWORD}\nNICK ann\nUSER ann 0 * ann\n{lines}"));
    client
}

/// Sends queries that cost more than one turn's budget.
fn spend_budget(cluster: &mut TestCluster, client: TestClient) {
    for id in 1..=50 {
        cluster.send(client, &Route { id, who: Some(WhoRequest::default()), ..Route::default() });
    }
}

#[test]
fn an_irc_client_s_commands_wait_for_its_greeting() {
    let (mut cluster, _) = crowd(50);
    let client = enter(&mut cluster, "PING early");
    let text = String::from_utf8(cluster.bytes(client)).expect("text");
    let (before, _) = text.split_once(" PONG ").expect("an answer");
    assert_eq!([" 001 ", " JOIN "].map(|word| before.matches(word).count()), [1, 50]);
}

#[test]
fn a_new_message_does_not_overtake_the_unread_ones_of_a_rejoined_channel() {
    let (mut cluster, ann) = crowd(1);
    let bob = cluster.user(0, "bob");
    let state = &mut cluster.servers[0].messenger.state;
    let user = state.find_user("bob").expect("registered");
    state.apply(0, Command::AddMember { group: ConversationId(1), by: UserId(1), user });
    let client = enter(&mut cluster, "PART #g1");
    cluster.bytes(client);
    cluster.ask(bob, post_group("g1", "old"));
    cluster.bytes(client);
    cluster.send(bob, &Route { id: 1000, ..post_group("g1", "new") });
    spend_budget(&mut cluster, ann);
    let lines = cluster.irc(client, "JOIN #g1");
    let texts = lines.iter().filter_map(|line| Some(line.split_once(" PRIVMSG #g1 :")?.1));
    assert_eq!(texts.collect::<Vec<_>>(), ["old", "new"]);
}

#[test]
fn a_post_behind_waiting_queries_is_sent_when_the_connection_closes() {
    let (mut cluster, ann) = crowd(1);
    let bob = cluster.user(0, "bob");
    spend_budget(&mut cluster, ann);
    cluster.send(ann, &Route { id: 1000, ..post("bob", "bye", None) });
    cluster.close(ann);
    assert_eq!(cluster.texts(bob), ["bye"]);
}

#[test]
fn a_summary_is_restored_as_its_parts_arrive_wherever_they_are_cut() {
    let summary = crowd(2).0.servers[0].messenger.state.summary();
    for part_bytes in [1, 7, 1000] {
        let (mut state, mut rest) = (State::new(), bytes::Bytes::new());
        for part in summary.chunks(part_bytes) {
            rest = state.restore_summary([&rest, part].concat().into(), false).expect("valid");
        }
        assert_eq!(state.acquaintances(state.find_user("ann").expect("indexed")).len(), OTHERS);
        state.restore_summary(rest, true).expect("complete");
        assert_eq!(state.summary(), summary);
    }
    assert!(State::new().restore_summary(summary.slice(..summary.len() - 1), true).is_err());
}

#[test]
fn the_rows_of_many_members_are_taken_in_parts() {
    let (mut cluster, mut rows) = (crowd(50).0, Vec::new());
    let state = &mut cluster.servers[0].messenger.state;
    let all = state.clone().take_rows();
    assert_eq!([(); 3].map(|()| state.take_some_rows(&mut rows)), [false, false, true]);
    rows.sort_by(|one, other| one.key.cmp(&other.key));
    assert_eq!(rows, all);
}
