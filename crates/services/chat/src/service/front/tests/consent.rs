//! Tests of invitations to groups, and of blocking.

use super::super::test_cluster::*;
use crate::proto::group::Action::{self, Adduser, Create, Delete, Removeuser};
use crate::proto::{BLOCKED, ErrorCode, INVITATIONS, INVITED, Route, route};
use crate::service::{AccessCommand, Command, ConversationId, Imported, Origin, Place, Sequence};

const ATTRS: &str = r#"{"accounts": {"group_invitations": true}}"#;
const NOTHING: [&str; 0] = [];

/// Creates a chat in which ann has created the group `tea`. Bob and cyd are connected to another server.
fn chat(attrs: &str) -> (TestCluster, [TestClient; 3]) {
    let mut cluster = TestCluster::with(2, attrs);
    let users = [(0, "ann"), (1, "bob"), (1, "cyd")].map(|(server, name)| cluster.user(server, name));
    done(&mut cluster, users[0], Create, "tea", "");
    (cluster, users)
}

#[track_caller]
fn done(cluster: &mut TestCluster, client: TestClient, action: Action, name: &str, user: &str) -> Route {
    let answer = cluster.ask(client, group_change(action, name, user));
    assert_eq!(code(&answer), ErrorCode::None, "{answer:?}");
    answer
}

fn add(cluster: &mut TestCluster, client: TestClient, name: &str, user: &str) -> ErrorCode {
    code(&cluster.ask(client, group_change(Adduser, name, user)))
}

fn list(cluster: &mut TestCluster, client: TestClient, name: &str) -> Vec<String> {
    let entries = done(cluster, client, Adduser, name, "").conversations.expect("a list").entries;
    entries.into_iter().map(|entry| [vec![entry.name], entry.members].concat().join(" by ")).collect()
}

fn is_invited(answer: &Route) -> bool {
    matches!(&answer.payload, Some(route::Payload::Response(response)) if response.message() == INVITED)
}

#[test]
fn a_user_is_in_a_group_only_after_accepting_an_invitation() {
    let (mut cluster, [ann, bob, cyd]) = chat(ATTRS);
    for _ in 0..2 {
        assert!(is_invited(&done(&mut cluster, ann, Adduser, "tea", "bob")));
    }
    cluster.ask(ann, post_group("tea", "before"));
    assert_eq!(cluster.routes(bob), [group_change(Adduser, "tea", "ann")], "one push, and no message");
    assert_eq!(add(&mut cluster, bob, "tea", "cyd"), ErrorCode::Forbidden);
    assert_eq!(add(&mut cluster, cyd, "tea", ""), ErrorCode::Forbidden);
    assert_eq!(add(&mut cluster, cyd, "tea", "bob"), ErrorCode::Forbidden, "nobody accepts for another");
    cluster.restart(1, ATTRS);
    let class_client = cluster.connect(1);
    cluster.ask(class_client, access("bob", PASSWORD, None));
    assert!(cluster.texts(class_client)[0].starts_with("ann invites you to the group tea"));
    let bob = cluster.log_in(1, "bob", login("bob"));
    assert_eq!(invitations_of(cluster.routes(bob)), ["tea by ann"]);
    assert_eq!(list(&mut cluster, bob, INVITATIONS), ["tea by ann"]);
    assert!(!is_invited(&done(&mut cluster, bob, Adduser, "tea", "")));
    assert!(!is_invited(&done(&mut cluster, ann, Adduser, "tea", "bob")));
    cluster.ask(ann, post_group("tea", "after"));
    assert_eq!(cluster.texts(bob), ["after"]);
    done(&mut cluster, ann, Removeuser, "tea", "bob");
    assert_eq!(add(&mut cluster, bob, "tea", ""), ErrorCode::Forbidden, "an invitation works once");
}

#[test]
fn an_invitation_ends_with_its_reason() {
    let ends: [fn(&mut TestCluster, [TestClient; 3]); 7] = [
        |cluster, [_, _, cyd]| drop(done(cluster, cyd, Removeuser, "tea", "")),
        |cluster, [_, bob, _]| drop(done(cluster, bob, Removeuser, "tea", "cyd")),
        |cluster, [ann, ..]| drop(done(cluster, ann, Removeuser, "tea", "cyd")),
        |cluster, [ann, ..]| drop(done(cluster, ann, Removeuser, "tea", "bob")),
        |cluster, [_, _, cyd]| drop(done(cluster, cyd, Adduser, BLOCKED, "bob")),
        |cluster, _| cluster.admin(AccessCommand::Ban { user: cluster.user_id("bob"), is_banned: true }),
        |cluster, [ann, ..]| drop([Delete, Create].map(|action| done(cluster, ann, action, "tea", ""))),
    ];
    for (case, end) in ends.into_iter().enumerate() {
        let (mut cluster, users @ [ann, bob, _]) = chat(ATTRS);
        for (client, user) in [(ann, "bob"), (bob, ""), (bob, "cyd")] {
            done(&mut cluster, client, Adduser, "tea", user);
        }
        cluster.write_rows(1);
        end(&mut cluster, users);
        cluster.restart(1, ATTRS);
        let cyd = cluster.log_in(1, "cyd", login("cyd"));
        assert_eq!(list(&mut cluster, cyd, INVITATIONS), NOTHING, "{case}");
        assert_eq!(add(&mut cluster, cyd, "tea", ""), ErrorCode::Forbidden, "{case}");
    }
}

#[test]
fn open_invitations_are_limited_and_blocking_their_sender_makes_room() {
    let (mut cluster, [ann, bob, cyd]) = chat(ATTRS);
    for name in (0..100).map(|number| format!("spam{number}")) {
        done(&mut cluster, cyd, Create, &name, "");
        done(&mut cluster, cyd, Adduser, &name, "bob");
    }
    assert_eq!(add(&mut cluster, ann, "tea", "bob"), ErrorCode::Busy);
    done(&mut cluster, bob, Adduser, BLOCKED, "cyd");
    assert_eq!(add(&mut cluster, ann, "tea", "bob"), ErrorCode::None);
}

#[test]
fn a_blocked_user_can_neither_write_nor_invite_until_unblocked() {
    for attrs in ["{}", ATTRS] {
        let (mut cluster, [ann, bob, cyd]) = chat(attrs);
        cluster.ask(ann, post("bob", "one", Some(1)));
        assert_eq!(add(&mut cluster, bob, BLOCKED, "nobody"), ErrorCode::NotFound);
        assert_eq!(add(&mut cluster, bob, BLOCKED, "bob"), ErrorCode::Invalid);
        for (client, name) in [(bob, "ann"), (bob, "ann"), (cyd, "ann")] {
            done(&mut cluster, client, Adduser, BLOCKED, name);
        }
        cluster.restart(0, attrs);
        let ann = cluster.log_in(0, "ann", login("ann"));
        for (number, to) in [(2, "bob"), (3, "cyd")] {
            assert_eq!(code(&cluster.ask(ann, post(to, "blocked", Some(number)))), ErrorCode::Forbidden);
        }
        assert_eq!(add(&mut cluster, ann, "tea", "bob"), ErrorCode::Forbidden);
        assert_eq!(list(&mut cluster, bob, BLOCKED), ["ann"]);
        done(&mut cluster, bob, Removeuser, BLOCKED, "ann");
        assert_eq!(list(&mut cluster, bob, BLOCKED), NOTHING);
        cluster.ask(ann, post("bob", "four", Some(4)));
        assert_eq!(cluster.texts(bob), ["one", "four"]);
        assert_eq!(cluster.routes(cyd), []);
    }
}

#[test]
fn a_block_covers_direct_messages_from_other_clusters() {
    let (mut cluster, [_, bob, _]) = chat("{}");
    let fetch = |cluster: &mut TestCluster, sequence: u64, group: Option<&str>| {
        let message = Imported {
            place: Place { conversation: ConversationId(1), sequence: Sequence(sequence) },
            sender: "eve".to_owned(),
            group: group.map(str::to_owned),
            time_ms: 1,
            timestamp: String::new(),
            payload: sequence.to_string().into(),
        };
        let from = Origin { tag: "west".to_owned(), identity: None };
        cluster.record(Command::Import { from, user: cluster.user_id("bob"), messages: vec![message] });
    };
    fetch(&mut cluster, 1, None);
    done(&mut cluster, bob, Adduser, BLOCKED, "eve@west");
    fetch(&mut cluster, 2, None);
    fetch(&mut cluster, 3, Some("shared"));
    assert_eq!(cluster.texts(bob), ["1", "3"]);
}
