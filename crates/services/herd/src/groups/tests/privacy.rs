//! Tests who can read a private group.

use std::sync::{Arc, Mutex};

use ovid_agent::codec::Encoded as _;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::*;
use crate::groups::clock::Moment;
use crate::groups::follower::{Follower, Me, Transmission};
use crate::groups::group::{GroupRef, GroupSecret, Invitation};
use crate::groups::history::{Limits, Run};
use crate::groups::message::{Content, Kind};
use crate::groups::node::NodeEvent;
use crate::groups::packet::{Packet, Signed};
use crate::groups::person::Identity;
use crate::groups::policy::PolicyChange;
use crate::groups::secrets::Secrets;

#[test]
fn removals_and_closed_invitations_outlast_the_moderator() {
    for end in ["remove tea n1", "dismiss tea n1"] {
        let mut nodes = Nodes::new(4, false);
        let old = nodes.tea(0, &[1, 2]);
        nodes.script(&[(0, "say tea first"), (0, "moderator tea n1"), (1, "remove tea n2"), (0, end)]);
        nodes.script(&[(0, "say tea later"), (3, &format!("follow {old}"))]);
        nodes.run(40);
        assert_eq!(nodes.log(2, "tea"), ["n0 first"], "{end}");
        assert_eq!(nodes.log(3, "tea"), [""; 0], "{end}");
        assert!(nodes.done(3, "about tea").ends_with("ask for a new invitation"));
    }
}

#[test]
fn appointing_a_moderator_again_does_not_revive_their_invitation() {
    let mut nodes = Nodes::new(3, false);
    nodes.tea(0, &[1]);
    nodes.script(&[(0, "moderator tea n1")]);
    let old = nodes.done(1, "invite tea");
    nodes.run(1);
    nodes.script(&[(0, "dismiss tea n1"), (0, "moderator tea n1"), (2, &format!("follow {old}"))]);
    assert_eq!(nodes.members(0), ["n0", "n1"]);
}

#[test]
fn appointing_a_moderator_again_revives_neither_a_readmission_nor_a_limited_invitation() {
    let mut nodes = Nodes::new(4, false);
    nodes.tea(0, &[1, 2]);
    nodes.script(&[(0, "moderator tea n1"), (0, "dismiss tea n1"), (0, "moderator tea n1")]);
    let follow = format!("follow {}", nodes.done(1, "invite tea uses 1"));
    nodes.script(&[(0, "dismiss tea n1"), (3, &follow), (0, "moderator tea n1")]);
    nodes.script(&[
        (0, "remove tea n2"),
        (1, "readmit tea n2"),
        (0, "dismiss tea n1"),
        (0, "moderator tea n1"),
    ]);
    assert_eq!(nodes.members(0), ["n0", "n1"]);
}

#[test]
fn an_admission_is_undone_if_the_invitation_turns_out_to_have_been_closed() {
    let mut nodes = Nodes::new(4, false);
    nodes.tea(1, &[2]);
    nodes.script(&[(1, "moderator tea n2")]);
    let follow = format!("follow {}", nodes.done(1, "invite tea uses 1"));
    let cut = nodes.world.partition(&[Peer(2)], &[Peer(0), Peer(1), Peer(3)]);
    nodes.script(&[(2, "close tea"), (3, &follow), (1, "status")]);
    assert_eq!(nodes.members(1).len(), 3);
    for direction in cut {
        nodes.world.heal(direction);
    }
    nodes.run(30);
    assert_eq!(nodes.members(1), ["n1", "n2"]);
}

#[test]
fn a_name_means_a_new_invitation_after_an_old_one_has_failed() {
    let mut nodes = Nodes::new(2, false);
    let old = nodes.tea(0, &[]);
    nodes.script(&[(0, "close tea"), (1, &format!("follow {old}"))]);
    let new = nodes.done(0, "invite tea");
    nodes.script(&[(0, &format!("to n1 {new}")), (1, "follow tea")]);
    assert_eq!(nodes.members(0), ["n0", "n1"]);
}

#[test]
fn a_readmitted_user_is_a_member_but_misses_what_was_said_meanwhile() {
    let mut nodes = Nodes::new(2, false);
    nodes.tea(0, &[1]);
    nodes.script(&[(0, "remove tea n1"), (0, "say tea meanwhile"), (0, "readmit tea n1")]);
    nodes.script(&[(1, "say tea back"), (0, "say tea welcome")]);
    nodes.run(35);
    assert_eq!(nodes.log(0, "tea"), ["n0 meanwhile", "n1 back", "n0 welcome"]);
    assert_eq!(nodes.log(1, "tea"), ["n1 back", "n0 welcome"]);
}

#[test]
fn a_message_that_waits_for_a_key_is_shown_once_across_restarts() {
    // A newcomer gets "meanwhile" from a readmitted user, who does not have its key.
    let mut nodes = Nodes::new(3, false);
    nodes.tea(2, &[0]);
    nodes.script(&[(2, "remove tea n0"), (2, "say tea meanwhile"), (2, "readmit tea n0")]);
    nodes.done(2, "moderator tea n0");
    let invitation = nodes.done(2, "invite tea");
    nodes.run(5);
    nodes.world.crash(Peer(2));
    nodes.script(&[(1, &format!("follow {invitation}"))]);
    nodes.run(10);
    // A readmission of the newcomer must not end the wait for a key that the newcomer may still get.
    nodes.script(&[(0, "readmit tea n1"), (0, "say tea welcome")]);
    // At the first restart, "welcome" is still waiting for its predecessor's key, so it must be shown
    // afterwards. After the second restart it must not be shown again, although the slow clock makes it seem
    // recent.
    for expected in [&["welcome"][..], &[]] {
        nodes.world.crash(Peer(1));
        let (mut again, shown) = (nodes.make(Peer(1), false), Arc::new(Mutex::new(Vec::new())));
        let texts = Arc::clone(&shown);
        again.watch(move |event| {
            if let NodeEvent::Message { content, .. } = event {
                texts.lock().expect("no panic").push(content.text.clone());
            }
        });
        nodes.clocks[1] = NOON - 3_600_000;
        nodes.world.restart(Peer(1), again);
        nodes.run(35);
        assert_eq!(*shown.lock().expect("no panic"), expected);
    }
}

#[test]
fn a_founder_whose_own_membership_was_lost_still_gets_keys() {
    // Other nodes refuse the settings of a node whose clock is ahead, so only its disk has them.
    let mut nodes = Nodes::with_clocks(vec![NOON, NOON + 3_600_000, NOON], false);
    nodes.script(&[(1, "found private tea")]);
    nodes.world.crash(Peer(1));
    nodes.world.log_mut(Peer(1)).clear();
    nodes.clocks[1] = NOON;
    nodes.restart(1);
    let invitation = nodes.done(1, "invite tea");
    nodes.script(&[(2, &format!("follow {invitation}")), (2, "say tea hello")]);
    assert_eq!(nodes.log(1, "tea"), ["n2 hello"]);
    assert_eq!(nodes.members(2), ["n1", "n2"]);
}

#[test]
fn a_name_means_the_private_group_to_which_the_user_was_invited() {
    let mut nodes = Nodes::new(3, false);
    nodes.script(&[(0, "follow town"), (1, "follow town"), (2, "follow town")]);
    let invitation = nodes.tea(0, &[]);
    nodes.script(&[(0, "to n1 hello"), (0, &format!("to n1 come ({invitation})."))]);
    nodes.restart(1);
    nodes.script(&[(1, "follow Tea"), (1, "say tea 1234"), (2, "follow tea")]);
    assert_eq!(nodes.done(1, "about tea"), "tea is private: only its members can read it. n0 invited you");
    assert!(nodes.done(2, "about tea").starts_with("tea is public"));
    assert_eq!((nodes.log(0, "tea"), nodes.log(2, "tea")), (vec!["n1 1234".to_owned()], vec![]));

    // An invitation to a second group of the same name must not trick the user into joining that group.
    nodes.script(&[(1, "leave tea"), (2, "leave tea")]);
    let other = nodes.tea(2, &[]);
    nodes.script(&[(2, &format!("to n1 {other}"))]);
    assert!(
        matches!(nodes.ask(1, "follow tea"), Answer::Error(why) if why.contains("different private groups"))
    );
    nodes.done(1, "follow public tea");
    assert!(nodes.done(1, "about tea").contains("It is not the private group"));
}

#[test]
fn a_stranger_is_not_mistaken_for_a_member_with_the_same_nickname() {
    let mut nodes = Nodes::new(3, false);
    nodes.script(&[(2, "nick n1"), (2, "follow town"), (0, "follow town")]);
    nodes.tea(0, &[1]);
    for line in ["remove tea n1", "mute tea n1", "dismiss tea n1", "to N1 secret"] {
        assert!(matches!(nodes.ask(0, line), Answer::Error(_)), "{line}");
    }
    let (member, stranger) = (nodes.members(0).remove(1), Identity::of_seed([3; 32]).id().mark());
    nodes.script(&[
        (0, &format!("to n1^{stranger} one")),
        (0, "to n1 two"),
        (0, &format!("remove tea {member}")),
    ]);
    assert_eq!(nodes.log(2, "n0"), ["n0 one", "n0 two"]);
    assert_eq!(nodes.members(0), ["n0"]);
}

#[test]
fn only_members_see_the_topic() {
    let mut nodes = Nodes::new(4, false);
    nodes.tea(0, &[1, 2]);
    nodes.script(&[(0, "topic tea early"), (0, "remove tea n2"), (0, "topic tea late")]);
    assert!(matches!(nodes.ask(1, "topic tea mine"), Answer::Error(_)));
    let invitation = nodes.done(0, "invite tea");
    nodes.script(&[(3, &format!("follow {invitation}"))]);
    nodes.restart(1);
    for (peer, topic) in [(0, "late"), (1, "late"), (2, "early"), (3, "late")] {
        let Answer::Groups(groups) = nodes.ask(peer, "groups") else { panic!("no groups") };
        assert_eq!((&*groups[0].topic, nodes.log(peer, "tea")), (topic, vec![]), "node {peer}");
    }
    assert!(memchr::memmem::find(nodes.world.log(Peer(2)), b"late").is_none());
}

#[test]
fn an_invitation_ends_when_it_is_closed_used_up_or_expired() {
    for (invite, end) in [
        ("invite tea", "close tea INVITATION"),
        ("invite tea", "close tea"),
        ("invite tea uses 1", "status"),
        ("invite tea minutes 1", "wait"),
        ("invite tea uses 9", "close tea"),
        ("invite tea uses 9", "remove tea n3"),
    ] {
        let mut nodes = Nodes::new(4, false);
        nodes.tea(0, &[3]);
        let invitation = nodes.done(0, invite);
        let follow = format!("follow {invitation}");
        nodes.script(&[(0, "say tea first"), (1, &follow)]);
        nodes.restart(0);
        match end {
            "wait" => nodes.run(60),
            _ => nodes.script(&[(0, &end.replace("INVITATION", &invitation))]),
        }
        nodes.script(&[(2, &follow), (1, "say tea second")]);
        nodes.run(5);
        assert_eq!(nodes.log(0, "tea"), ["n0 first", "n1 second"], "{invite}, {end}");
        assert_eq!(nodes.log(1, "tea").len(), 2, "{invite}, {end}");
        assert_eq!(nodes.log(2, "tea"), [""; 0], "{invite}, {end}");
    }
}

#[test]
fn nobody_joins_with_a_limited_invitation_while_the_inviter_is_offline() {
    let mut nodes = Nodes::new(4, false);
    nodes.tea(1, &[0]);
    let follow = format!("follow {}", nodes.done(1, "invite tea uses 1"));
    nodes.script(&[(1, "say tea first")]);
    nodes.world.crash(Peer(1));
    nodes.script(&[(2, &follow), (3, &follow)]);
    assert_eq!(nodes.members(0).len(), 2);
    nodes.restart(1);
    nodes.run(10);
    assert_eq!((nodes.log(2, "tea").len() + nodes.log(3, "tea").len(), nodes.members(0).len()), (1, 3));
}

/// A follower of Ann's private group. Tests can make it violate the protocol.
struct User {
    follower: Follower,
    me: Me,
}

fn at(seconds: u64) -> Moment {
    let unix_ms = NOON + seconds * 1_000;
    Moment { now: Time::since_start(Duration::from_secs(seconds)), unix_ms, own_ms: unix_ms }
}

impl User {
    /// Ann, and three users who hold her invitation but have not met her yet.
    fn four() -> [Self; 4] {
        let ann = Identity::of_seed([1; 32]).id();
        let group = GroupRef::private("tea", ann, GroupSecret([7; 32])).expect("a name");
        let invitation = Invitation::new(&group, GroupSecret([8; 32]), Vec::new());
        let mut users = [1, 2, 3, 4].map(|seed| {
            let identity = Identity::of_seed([seed; 32]);
            let me = Me { identity, start: 1, nick: format!("u{seed}"), away: None, calls: Vec::new() };
            let (rng, secrets) = (Rng::new(1), Secrets::new([seed; 32]));
            let mut follower = Follower::new(group.clone(), Limits::default(), rng, secrets, Time::ZERO);
            follower.introduce(at(0), &me, invitation.as_ref().filter(|_| seed > 1)).expect("invited");
            Self { follower, me }
        });
        users[0].rule(0, PolicyChange::Invitation { key: Identity::of_seed([8; 32]).id(), is_open: true });
        users
    }

    fn rule(&mut self, seconds: u64, change: PolicyChange) {
        self.follower.change_policy(at(seconds), &self.me, change).expect("the founder");
    }

    fn say(&mut self, seconds: u64, text: &str) {
        let content = Content { kind: Kind::Text, nick: self.me.nick.clone(), text: text.to_owned() };
        for message in self.follower.write(at(seconds), &self.me, &content).expect("a member") {
            self.follower.publish(at(seconds), &self.me, message);
        }
    }

    /// Runs anti-entropy with another user. Broadcasts are lost.
    fn meet(&mut self, other: &mut Self, seconds: u64) {
        let (address, mut pair) = (([10, 0, 0, 1], 1).into(), [self, other]);
        for user in &mut pair {
            user.follower.link_up(at(seconds), &user.me, address);
        }
        for _ in 0..20 {
            let [from, to] = &mut pair;
            while let Some(sent) = from.follower.next_transmission() {
                if let Transmission::To(_, bytes) = sent {
                    to.follower.received(at(seconds), &to.me, address, &bytes);
                }
            }
            pair.reverse();
        }
        for user in pair {
            user.follower.link_down(address);
        }
    }

    fn texts(&self) -> Vec<String> {
        let messages = self.follower.history().messages();
        messages.filter_map(|message| Some(self.follower.read(message)?.text)).collect()
    }
}

#[test]
fn a_removed_or_muted_member_cannot_backdate_but_their_real_messages_spread() {
    let person = Identity::of_seed([3; 32]).id();
    for change in
        [PolicyChange::Removed { person, yes: true }, PolicyChange::Muted { person, until_ms: u64::MAX }]
    {
        let [mut ann, mut ben, mut eve, mut fay] = User::four();
        ann.meet(&mut ben, 1);
        ann.meet(&mut eve, 1);
        eve.say(2, "real");
        ann.meet(&mut eve, 3);
        ann.rule(10, change);
        ann.rule(10, PolicyChange::Invitation { key: Identity::of_seed([8; 32]).id(), is_open: false });
        ann.meet(&mut ben, 11);
        // Eve's second identity, Fay, joins with the closed invitation. Only Eve's node accepts her as a
        // member.
        eve.meet(&mut fay, 4);
        fay.say(5, "never a member");
        eve.say(5, "backdated");
        eve.meet(&mut fay, 6);
        for member in [&mut ann, &mut ben] {
            member.meet(&mut eve, 20);
            member.meet(&mut fay, 20);
            assert_eq!(member.texts(), ["real"], "{}", member.me.nick);
            assert_eq!(member.follower.history().len(), 2, "a key and a text");
        }
    }
}

#[test]
fn only_a_members_own_signature_confirms_a_message() {
    let [mut ann, mut ben, _, fay] = User::four();
    ann.meet(&mut ben, 1);
    ann.say(2, "hello");
    let id = ann.follower.history().messages().last().expect("a message").id;
    let runs = vec![Run { stream: id.stream, first: 1, last: id.number }];
    let group = ann.follower.id();
    let by = |user: &User| Signed::new(b"ovid herd receipt", group, &user.me.identity, runs.clone());
    let mut forged = by(&fay);
    forged.author = ben.me.identity.id();
    for (receipt, readers) in [(by(&fay), (0, 1)), (forged, (0, 1)), (by(&ann), (0, 1)), (by(&ben), (1, 0))] {
        let item =
            ann.follower.envelope().expect("private").seal(&Packet::Receipt(receipt).encoded(), [0; 32]);
        ann.follower.received_mail(at(3), &ann.me, &item);
        assert_eq!(ann.follower.readers(id), readers);
    }
}
