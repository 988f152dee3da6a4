//! Tests delivery to nodes that are behind NAT or offline. Node 0 is the relay.

use super::*;
use crate::groups::person::seed_letters;

/// Creates nodes. All except node 0 advertise an unreachable address, as if they were behind NAT.
pub(super) fn homes(count: u32) -> Nodes {
    let attrs = (1..count).map(|peer| (peer, json!({ "advertise": format!("192.168.{peer}.10:7870") })));
    Nodes::with_attrs(vec![NOON; count as usize], false, attrs.collect())
}

impl Nodes {
    pub(super) fn states(&mut self, peer: u32, group: &str) -> Vec<String> {
        let Answer::Messages(lines) = self.ask(peer, &format!("delivery {group}")) else {
            panic!("no states")
        };
        lines.into_iter().map(|line| line.text).collect()
    }

    /// Stops `last` and then starts `next`, so that the two are not online at the same time.
    pub(super) fn take_turns(&mut self, last: u32, next: u32) {
        self.world.crash(Peer(last));
        self.restart(next);
    }
}

#[test]
fn two_homes_talk_through_a_relay_that_cannot_read_them() {
    let mut nodes = homes(3);
    nodes.script(&[(1, "follow town"), (2, "follow town"), (1, "say town open")]);
    assert_eq!(nodes.log(2, "town"), ["n1 open"], "the relay need not follow a public group");
    nodes.tea(1, &[2]);
    nodes.script(&[(1, "say tea secret-one"), (1, "to n2 secret-two")]);
    assert_eq!([nodes.log(2, "tea"), nodes.log(2, "n1")], [["n1 secret-one"], ["n1 secret-two"]]);
    assert_eq!([nodes.states(1, "tea"), nodes.states(1, "n2")], [["delivered"]; 2]);
    assert!(memchr::memmem::find(nodes.world.log(Peer(0)), b"mail/").is_some());
    assert!(memchr::memmem::find(nodes.world.log(Peer(0)), b"secret-").is_none());
}

#[test]
fn a_first_direct_message_arrives_although_the_two_are_never_online_together() {
    let mut nodes = homes(3);
    nodes.script(&[(1, "follow town"), (2, "follow town"), (1, "leave town")]);
    nodes.world.crash(Peer(0));
    nodes.take_turns(2, 1);
    nodes.script(&[(1, "to n2 hello")]);
    assert_eq!(nodes.states(1, "n2"), ["waiting"]);
    assert!(nodes.done(1, "connection").starts_with("not connected"));
    nodes.restart(0);
    nodes.run(10);
    assert_eq!(nodes.states(1, "n2"), ["held by a relay"]);
    assert_eq!(nodes.done(1, "connection"), "connected, with 1 relay");

    nodes.world.crash(Peer(1));
    nodes.restart(0);
    nodes.restart(2);
    assert_eq!(nodes.log(2, "n1"), ["n1 hello"]);
    nodes.take_turns(2, 1);
    assert_eq!(nodes.states(1, "n2"), ["delivered"]);
    assert!(
        nodes.done(0, "status").contains("relay_items=5 "),
        "each node has a list of groups and a marker, and one receipt remains"
    );
    nodes.world.crash(Peer(0));
    nodes.restart(1);
    assert_eq!(nodes.states(1, "n2"), ["delivered"]);
}

#[test]
fn a_newcomer_gets_the_history_without_ever_meeting_a_member() {
    for invite in ["invite tea", "invite tea uses 1"] {
        let mut nodes = homes(3);
        nodes.world.crash(Peer(2));
        nodes.script(&[(1, "found private tea"), (1, "say tea first")]);
        let invitation = nodes.done(1, invite);
        nodes.run(1);
        nodes.take_turns(1, 2);
        nodes.script(&[(2, &format!("follow {invitation}"))]);
        nodes.take_turns(2, 1);
        assert_eq!(
            (nodes.members(1), nodes.states(1, "tea")),
            (vec!["n1".into(), "(n2)".into()], vec!["held by a relay".into()])
        );
        nodes.take_turns(1, 2);
        assert_eq!(nodes.log(2, "tea"), ["n1 first"], "{invite}");
    }
}

#[test]
fn mail_that_a_relay_has_lost_is_put_again_and_waits_for_every_member() {
    let mut nodes = homes(4);
    nodes.tea(1, &[2, 3]);
    nodes.world.crash(Peer(3));
    nodes.script(&[(1, "say tea hello")]);
    assert_eq!(nodes.states(1, "tea"), ["delivered to 1 of 2"]);
    nodes.world.crash(Peer(2));
    nodes.world.crash(Peer(0));
    nodes.world.log_mut(Peer(0)).clear();
    nodes.restart(0);
    nodes.take_turns(1, 3);
    assert_eq!(nodes.log(3, "tea"), ["n1 hello"]);
}

#[test]
fn undelivered_messages_in_many_groups_leave_room_for_a_new_one() {
    let mut nodes = homes(2);
    for group in 0..9 {
        nodes.done(1, &format!("found private g{group}"));
        for _ in 0..32 {
            nodes.done(1, &format!("say g{group} {}", "x".repeat(16_000)));
        }
    }
    nodes.script(&[(1, "found private tea"), (1, "say tea hello")]);
    assert_eq!(nodes.states(1, "tea"), ["held by a relay"]);
}

#[test]
fn the_relays_own_user_gets_mail_from_a_node_that_has_gone() {
    let mut nodes = homes(2);
    nodes.script(&[(0, "follow town"), (1, "follow town"), (0, "leave town"), (1, "to n0 hello")]);
    nodes.world.crash(Peer(1));
    assert_eq!(nodes.log(0, "n1"), ["n1 hello"]);
}

#[test]
fn a_second_machine_gets_the_groups_and_conversations() {
    for first in [0, 1] {
        let mut nodes = homes(4);
        nodes.tea(first, &[2]);
        nodes.script(&[(first, "follow town"), (first, "say tea one"), (first, "to n2 two")]);
        let seed = [u8::try_from(first).expect("small") + 1; 32];
        nodes.attrs.insert(3, json!({ "identity": seed_letters(seed), "nick": null, "nick_default": "x" }));
        nodes.world.crash(Peer(3));
        nodes.world.log_mut(Peer(3)).clear();
        nodes.restart(3);
        let nick = format!("n{first}");
        assert_eq!(
            [nodes.log(3, "tea"), nodes.log(3, "n2")],
            [[format!("{nick} one")], [format!("{nick} two")]]
        );
        nodes.script(&[(3, "say tea three"), (3, "leave town"), (first, "follow mars")]);
        assert_eq!(nodes.log(2, "tea").len(), 2);
        nodes.restart(3);
        let Answer::Groups(groups) = nodes.ask(3, "groups") else { panic!("no groups") };
        let followed = groups.iter().filter(|group| group.people.is_some()).map(|group| &*group.name);
        assert_eq!(followed.collect::<Vec<_>>(), ["mars", "n2", "tea"]);
    }
}

#[test]
fn friends_find_each_other_when_the_node_that_they_joined_is_gone() {
    let mut nodes = Nodes::new(3, false);
    nodes.script(&[(1, "follow town"), (2, "follow town")]);
    for peer in 0..3 {
        nodes.world.crash(Peer(peer));
    }
    nodes.restart(1);
    assert!(nodes.done(1, "status").contains("connected=0"));
    nodes.restart(2);
    nodes.script(&[(1, "say town hello")]);
    nodes.run(15);
    assert_eq!(nodes.log(2, "town"), ["n1 hello"]);
    assert_eq!(nodes.done(1, "connection"), "connected, without a relay");
}

#[test]
fn a_node_remembers_its_nickname_its_relay_and_offline_members() {
    let mut nodes = homes(3);
    nodes.tea(1, &[2]);
    nodes.attrs.insert(1, json!({ "nick": null, "nick_default": "x", "join": [] }));
    nodes.take_turns(2, 1);
    assert_eq!(nodes.members(1), ["n1", "(n2)"]);
    nodes.script(&[(1, "to n2 goodbye"), (1, "remove tea n2")]);
    assert_eq!(
        (nodes.members(1), nodes.states(1, "n2")),
        (vec!["n1".into()], vec!["held by a relay".into()])
    );
    nodes.attrs.insert(1, json!({ "nick": "anna" }));
    nodes.restart(1);
    assert_eq!(nodes.done(1, "nick"), "anna", "a later --nick still wins");
}

#[test]
fn names_mean_the_same_groups_and_users_on_a_second_machine() {
    let mut nodes = homes(5);
    nodes.script(&[(1, "follow tea"), (1, "found private tea")]);
    let follow = format!("follow {}", nodes.done(1, "invite tea-2"));
    nodes.script(&[(2, &follow), (3, "nick n2"), (3, "follow tea"), (3, "to n1 hello")]);
    nodes.attrs.insert(4, json!({ "identity": seed_letters([2; 32]), "nick": "n1" }));
    nodes.world.crash(Peer(4));
    nodes.world.log_mut(Peer(4)).clear();
    nodes.restart(4);
    nodes.script(&[(4, "say tea-2 one"), (4, "to n2 two")]);
    assert_eq!((nodes.log(3, "tea").len(), nodes.log(3, "n1").len()), (0, 1), "the stranger gets neither");
    assert_eq!([nodes.log(2, "tea"), nodes.log(2, "n1")], [["n1 one"], ["n1 two"]]);
}

#[test]
fn a_home_whose_relay_is_gone_is_not_connected_although_datagrams_arrive() {
    let mut nodes = homes(3);
    nodes.world.crash(Peer(0));
    nodes.script(&[(2, "follow town")]);
    assert!(nodes.done(1, "connection").starts_with("not connected"));
}

#[test]
fn leaving_warns_of_undelivered_messages() {
    let mut nodes = homes(3);
    nodes.tea(1, &[2]);
    nodes.script(&[(1, "say tea one")]);
    nodes.world.crash(Peer(2));
    nodes.script(&[(1, "to n2 two")]);
    assert_eq!(nodes.done(1, "leave tea"), "");
    assert!(nodes.done(1, "leave n2").starts_with("1 of your messages"));
}
