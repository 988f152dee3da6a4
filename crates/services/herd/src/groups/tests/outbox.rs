//! Tests that mail stays at a relay until it is delivered, whatever its author does. Node 0 is the relay.

use super::homes::homes;
use super::*;
use crate::groups::person::seed_letters;

const HELD: &str = "held by a relay";
const ANN: u32 = 1;
const BEN: u32 = 2;
const EVE: u32 = 3;

/// Ann has founded `tea`. Ben and Eve have joined it, and are offline. Returns the invitation too.
fn ann_alone() -> (Nodes, String) {
    let mut nodes = homes(4);
    let invitation = nodes.tea(ANN, &[BEN, EVE]);
    nodes.script(&[(ANN, "say tea hello")]);
    nodes.world.crash(Peer(BEN));
    nodes.world.crash(Peer(EVE));
    (nodes, invitation)
}

impl Nodes {
    /// Starts a machine with a copy of Ann's data folder.
    fn start_copy(&mut self, machine: u32, folder: Vec<u8>) {
        let advertise = format!("192.168.{machine}.10:7870");
        self.attrs.insert(
            machine,
            json!({ "identity": seed_letters([2; 32]), "nick": "n1", "advertise": advertise }),
        );
        *self.world.log_mut(Peer(machine)) = folder;
        self.restart(machine);
    }

    fn say_held(&mut self, peer: u32, text: &str) {
        self.script(&[(peer, &format!("say tea {text}"))]);
        assert_eq!(self.states(peer, "tea").pop().as_deref(), Some(HELD), "{text}");
    }
}

#[test]
fn a_removal_reaches_the_members_although_the_founder_leaves_and_returns() {
    let (mut nodes, invitation) = ann_alone();
    nodes.script(&[(ANN, "remove tea n3"), (ANN, "leave tea"), (ANN, &format!("follow {invitation}"))]);
    nodes.take_turns(ANN, BEN);
    nodes.restart(EVE);
    nodes.script(&[(BEN, "say tea later")]);
    assert_eq!(nodes.members(BEN), ["(n1)", "n2"]);
    assert_eq!(nodes.log(EVE, "tea"), ["n1 hello"]);
}

#[test]
fn a_reply_arrives_although_its_author_leaves_the_conversation_and_restarts() {
    let (mut nodes, _) = ann_alone();
    nodes.take_turns(ANN, BEN);
    nodes.script(&[(BEN, "to n1 question")]);
    nodes.take_turns(BEN, ANN);
    nodes.script(&[(ANN, "to n2 answer"), (ANN, "leave n2")]);
    nodes.restart(ANN);
    nodes.take_turns(ANN, BEN);
    assert_eq!(nodes.log(BEN, "n1"), ["n2 question", "n1 answer"]);
}

#[test]
fn a_full_outbox_keeps_the_key_and_the_older_messages_and_new_ones_wait() {
    let (mut nodes, _) = ann_alone();
    nodes.script(&[(ANN, "remove tea n3")]);
    for number in 0..130 {
        nodes.done(ANN, &format!("say tea {number} {}", "x".repeat(15_000)));
    }
    nodes.run(5);
    let Answer::Messages(states) = nodes.ask(ANN, "delivery tea 130") else { panic!("no states") };
    let held = states.iter().take_while(|state| state.text == HELD).count();
    assert!((40..130).contains(&held), "{held} messages are held");
    assert!(states[held..].iter().all(|state| state.text.starts_with("waiting: your outbox is full")));
    let Answer::Error(why) = nodes.ask(ANN, "leave tea") else { panic!("Ann has left") };
    assert!(why.starts_with(&format!("leaving would delete {} of your messages", 130 - held)), "{why}");
    nodes.take_turns(ANN, BEN);
    let read =
        |nodes: &mut Nodes| nodes.log(BEN, "tea 200").iter().filter(|line| line.ends_with('x')).count();
    assert_eq!(read(&mut nodes), held);
    // Ben's receipt makes room for the rest.
    nodes.take_turns(BEN, ANN);
    nodes.take_turns(ANN, BEN);
    assert_eq!(read(&mut nodes), 130);
}

#[test]
fn a_user_can_give_up_the_messages_that_do_not_fit_into_the_outbox() {
    let (mut nodes, _) = ann_alone();
    for number in 0..130 {
        nodes.done(ANN, &format!("say tea {number} {}", "x".repeat(15_000)));
    }
    nodes.run(5);
    assert!(nodes.done(ANN, "leave force tea").ends_with("may never arrive"));
}

#[test]
fn a_silent_member_leaves_room_for_the_others_and_gets_the_latest_mail() {
    let (mut nodes, _) = ann_alone();
    nodes.restart(BEN);
    for number in 0..130 {
        nodes.done(ANN, &format!("say tea {number} {}", "x".repeat(15_000)));
    }
    nodes.run(10);
    nodes.world.crash(Peer(BEN));
    nodes.say_held(ANN, &"y".repeat(15_000));
    nodes.take_turns(ANN, EVE);
    nodes.run(35);
    let read = nodes.log(EVE, "tea 200");
    assert!((50..130).contains(&read.len()) && read[read.len() - 2].starts_with("n1 129 "), "{}", read.len());
}

#[test]
fn nobody_waits_for_a_member_who_has_left_until_that_member_returns() {
    let (mut nodes, invitation) = ann_alone();
    nodes.take_turns(ANN, EVE);
    nodes.script(&[(EVE, "leave tea")]);
    nodes.take_turns(EVE, ANN);
    nodes.restart(ANN);
    nodes.restart(BEN);
    let state = |nodes: &mut Nodes| {
        nodes.script(&[(ANN, "say tea more")]);
        nodes.run(5);
        (nodes.members(ANN).len(), nodes.states(ANN, "tea").pop().unwrap_or_default())
    };
    assert_eq!(state(&mut nodes), (2, "delivered".to_owned()));
    nodes.restart(EVE);
    nodes.script(&[(EVE, &format!("follow {invitation}"))]);
    nodes.run(5);
    nodes.world.crash(Peer(EVE));
    assert_eq!(state(&mut nodes).1, "delivered to 1 of 2");
}

#[test]
fn a_readmitted_member_does_not_wait_for_what_was_written_meanwhile() {
    let mut nodes = homes(3);
    nodes.tea(ANN, &[BEN]);
    nodes.script(&[(ANN, "remove tea n2"), (ANN, "say tea one"), (ANN, "readmit tea n2")]);
    nodes.done(ANN, "say tea two");
    nodes.run(1);
    assert_eq!(nodes.log(BEN, "tea").last().map(String::as_str), Some("n1 two"));
}

#[test]
fn restoring_an_older_folder_withdraws_nothing() {
    for restarts_after_backup in [false, true] {
        let (mut nodes, _) = ann_alone();
        let backup = nodes.world.log(Peer(ANN)).to_vec();
        if restarts_after_backup {
            nodes.restart(ANN);
        }
        nodes.script(&[(ANN, "remove tea n3")]);
        nodes.say_held(ANN, "one");
        nodes.world.crash(Peer(ANN));
        nodes.start_copy(ANN, backup);
        if restarts_after_backup {
            assert_eq!(nodes.members(ANN), ["n1", "(n2)"], "the node reads the mail of its old key");
        }
        nodes.take_turns(ANN, BEN);
        assert_eq!(nodes.log(BEN, "tea"), ["n1 hello", "n1 one"]);
        assert_eq!(nodes.members(BEN), ["(n1)", "n2"]);
    }
}

#[test]
fn a_copy_of_a_folder_withdraws_nothing_and_runs_beside_the_original() {
    let (mut nodes, _) = ann_alone();
    let (copy, folder) = (EVE, nodes.world.log(Peer(ANN)).to_vec());
    nodes.restart(ANN);
    nodes.say_held(ANN, "one");
    nodes.world.crash(Peer(ANN));
    nodes.start_copy(copy, folder);
    nodes.say_held(copy, "two");
    nodes.restart(ANN);
    for _ in 0..20 {
        nodes.world.run_until(nodes.world.now() + Duration::from_millis(300));
        assert_eq!([ANN, copy].map(|peer| nodes.done(peer, "connection")), ["connected, with 1 relay"; 2]);
    }
    nodes.world.crash(Peer(copy));
    nodes.take_turns(ANN, BEN);
    assert_eq!(nodes.log(BEN, "tea"), ["n1 hello", "n1 one", "n1 two"]);
}

#[test]
fn wrongly_dated_mail_of_a_lost_folder_is_not_sent_again_at_each_start() {
    for wrong in [5_000, NOON + 3_600_000] {
        let (mut nodes, _) = ann_alone();
        nodes.restart(BEN);
        nodes.restart(EVE);
        nodes.clocks[ANN as usize] = wrong;
        let backup = nodes.world.log(Peer(ANN)).to_vec();
        nodes.world.crash(Peer(ANN));
        let ann = nodes.make(Peer(ANN), false);
        nodes.world.restart(Peer(ANN), ann);
        // The message reaches the relay before the clock is corrected.
        nodes.done(ANN, "say tea one");
        nodes.world.crash(Peer(ANN));
        nodes.start_copy(ANN, backup);
        nodes.run(40);
        // The lost folder and the restored one may each have signed the message once.
        let before = nodes.log(BEN, "tea");
        assert_eq!(before[..2], ["n1 hello", "n1 one"], "{wrong}");
        nodes.restart(ANN);
        nodes.run(40);
        assert_eq!(nodes.log(BEN, "tea"), before, "{wrong}");
    }
}

#[test]
fn a_message_is_not_held_at_a_relay_that_its_recipient_does_not_use() {
    let mut nodes = Nodes::new(4, false);
    let other_relay = format!("{}:7870", nodes.world.address(Peer(3)));
    nodes.attrs.insert(BEN, json!({ "join": [other_relay] }));
    nodes.restart(BEN);
    nodes.script(&[(ANN, "follow town"), (BEN, "follow town")]);
    nodes.run(10);
    nodes.world.crash(Peer(BEN));
    nodes.script(&[(ANN, "to n2 hello")]);
    assert_eq!(nodes.states(ANN, "n2"), ["waiting: a recipient is not known to use your relay"]);
}
