//! Tests that leaving a private group ends the access. An honest leaver deletes the keys, so the tests bring
//! back a copy of the leaver's data folder.

use super::homes::homes;
use super::*;
use crate::groups::person::seed_letters;

const ANN: u32 = 1;
const BEN: u32 = 2;
const EVE: u32 = 3;

impl Nodes {
    /// Makes Eve leave, and returns her folder from before.
    fn eve_leaves(&mut self) -> Vec<u8> {
        let folder = self.world.log(Peer(EVE)).to_vec();
        self.script(&[(EVE, "leave tea")]);
        folder
    }

    /// What Eve can read with `folder`, once she has had the time to ask for keys.
    fn eve_reads(&mut self, folder: Vec<u8>) -> Vec<String> {
        self.world.crash(Peer(EVE));
        *self.world.log_mut(Peer(EVE)) = folder;
        self.restart(EVE);
        self.run(40);
        self.log(EVE, "tea")
    }
}

#[test]
fn a_leaver_reads_nothing_later_although_no_moderator_is_ever_online() {
    let mut nodes = homes(4);
    nodes.tea(ANN, &[BEN, EVE]);
    nodes.script(&[(BEN, "say tea before")]);
    nodes.world.crash(Peer(ANN));
    nodes.world.crash(Peer(BEN));
    nodes.script(&[(EVE, "say tea bye")]);
    let folder = nodes.eve_leaves();
    nodes.take_turns(EVE, BEN);
    nodes.script(&[(BEN, "say tea after")]);
    assert_eq!(nodes.log(BEN, "tea"), ["n2 before", "n3 bye", "n2 after"]);
    assert_eq!(nodes.eve_reads(folder), ["n2 before", "n3 bye"]);
    assert_eq!(nodes.members(BEN), ["(n1)", "n2"]);
    assert!(nodes.done(EVE, "about tea").contains("You have left it"));
    assert!(matches!(nodes.ask(EVE, "say tea again"), Answer::Error(_)));
}

#[test]
fn a_departure_made_offline_spreads_without_relays_and_outlasts_a_restart() {
    let mut nodes = Nodes::new(4, true);
    nodes.attrs = (0..4).map(|peer| (peer, json!({ "join": [], "lan": true }))).collect();
    nodes.tea(ANN, &[BEN, EVE]);
    nodes.script(&[(ANN, "say tea before")]);
    nodes.world.crash(Peer(ANN));
    nodes.world.crash(Peer(BEN));
    let folder = nodes.eve_leaves();
    nodes.restart(EVE);
    nodes.restart(BEN);
    nodes.run(70);
    assert_eq!(nodes.members(BEN), ["(n1)", "n2"]);
    assert!(nodes.done(EVE, "status").contains("departures=0"));
    // Ann can learn it only from Ben.
    nodes.take_turns(EVE, ANN);
    nodes.run(70);
    nodes.script(&[(ANN, "say tea after")]);
    assert_eq!(nodes.log(BEN, "tea"), ["n1 before", "n1 after"]);
    assert_eq!(nodes.eve_reads(folder), ["n1 before"]);
}

#[test]
fn a_leaver_needs_an_invitation_to_return_and_misses_what_was_said_meanwhile() {
    for invite in ["invite tea", "invite tea uses 1"] {
        let mut nodes = homes(4);
        let old = nodes.tea(ANN, &[BEN, EVE]);
        nodes.eve_leaves();
        // Closing the invitation re-signs Eve's membership, which must not admit her again.
        nodes.script(&[(ANN, "close tea"), (ANN, "say tea meanwhile"), (EVE, &format!("follow {old}"))]);
        assert_eq!(nodes.members(ANN), ["n1", "n2"]);
        assert!(nodes.done(EVE, "about tea").contains("Your invitation is closed"));
        let follow = format!("follow {}", nodes.done(ANN, invite));
        nodes.script(&[(ANN, "status"), (EVE, &follow), (ANN, "close tea"), (BEN, "say tea welcome")]);
        nodes.run(35);
        assert_eq!(nodes.members(BEN), ["n1", "n2", "n3"], "{invite}");
        assert_eq!(nodes.log(EVE, "tea"), ["n2 welcome"], "{invite}");
    }
}

#[test]
fn leaving_ends_the_membership_on_all_machines_of_a_user() {
    let mut nodes = homes(4);
    nodes.tea(ANN, &[BEN]);
    nodes.attrs.insert(EVE, json!({ "identity": seed_letters([3; 32]), "nick": "n2" }));
    nodes.world.crash(Peer(EVE));
    nodes.world.log_mut(Peer(EVE)).clear();
    nodes.restart(EVE);
    nodes.script(&[(ANN, "say tea before"), (BEN, "leave tea"), (EVE, "nick bea"), (ANN, "say tea after")]);
    nodes.run(40);
    assert_eq!(nodes.log(EVE, "tea"), ["n1 before"]);
    assert_eq!(nodes.members(ANN), ["n1"]);
}

#[test]
fn a_moderator_who_leaves_gets_no_keys_and_is_listed_until_dismissed() {
    let mut nodes = homes(4);
    nodes.tea(ANN, &[BEN, EVE]);
    nodes.script(&[(ANN, "moderator tea n3"), (EVE, "remove tea n2"), (ANN, "say tea before")]);
    let folder = nodes.eve_leaves();
    nodes.script(&[(ANN, "say tea after")]);
    assert_eq!(nodes.eve_reads(folder), ["n1 before"]);
    assert_eq!(nodes.members(ANN), ["n1", "(n3)"]);
    nodes.script(&[(ANN, "dismiss tea n3")]);
    assert_eq!(nodes.members(ANN), ["n1"]);
    assert!(matches!(nodes.ask(EVE, "follow tea"), Answer::Error(why) if why.contains("closed")));
}
