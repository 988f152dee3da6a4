//! Tests of races between the logs of a sharded chat, which random simulation rarely hits.

mod access;
mod host;
mod imports;

use self::host::{Client, DIRECTORY, FAR, Host, NEAR, ONE, TWO};
use super::super::test_cluster::{messages_of, messages_request, post, post_group, user_route};
use crate::proto::group::Action;
use crate::proto::{self, ErrorCode, Group, History, Route, route, user};

const NOTHING: [&str; 0] = [];

fn change(action: Action, user: &str) -> Route {
    let group = Group { gname: "tea".into(), gid: None, action: action.into(), username: Some(user.into()) };
    Route { payload: Some(route::Payload::Group(group)), ..Route::default() }
}

fn history() -> Route {
    Route {
        history: Some(History::default()),
        ..messages_request(proto::messages_request::Type::Group, "tea")
    }
}

fn chat(limits: &str) -> (Host, [Client; 3]) {
    let mut host = Host::new(limits);
    let users = [(NEAR, "ann"), (FAR, "bob"), (FAR, "cyd")].map(|(front, name)| host.register(front, name));
    (host, users)
}

/// A chat in which ann and bob are in the group `tea`, which is stored in shard `ONE`.
fn group() -> (Host, [Client; 3]) {
    let (mut host, users) = chat("{}");
    host.done(users[0], change(Action::Create, ""));
    host.done(users[0], change(Action::Adduser, "bob"));
    (host, users)
}

#[test]
fn a_message_is_in_the_log_of_its_shard_only_and_is_accepted_once() {
    let (mut host, [ann, bob, _]) = chat("{}");
    let posts =
        [(1, "bob", Some(ONE)), (2, "nobody", None), (3, "cyd", Some(TWO)), (4, "ann", Some(DIRECTORY))];
    let send_all = |host: &mut Host, client| {
        for (number, to, _) in posts {
            host.send(client, post(to, &format!("text {number}"), Some(number)));
        }
        assert_eq!(
            host.codes(client),
            [ErrorCode::None, ErrorCode::NotFound, ErrorCode::None, ErrorCode::None]
        );
    };
    send_all(&mut host, ann);
    let nobody = host.register(FAR, "nobody");
    host.start_front(NEAR, 3);
    let (ann, expected) = host.log_in(NEAR, "ann");
    assert_eq!(expected, 5);
    send_all(&mut host, ann);
    assert_eq!(host.texts(bob), ["text 1"]);
    assert_eq!(host.texts(nobody), NOTHING);
    for (number, _, home) in posts {
        for (shard, log) in &host.logs {
            let count = String::from_utf8_lossy(log).matches(&format!("text {number}")).count();
            assert_eq!(count, usize::from(Some(*shard) == home), "message {number}, shard {shard}");
        }
    }
}

#[test]
fn no_message_is_accepted_after_one_that_another_shard_has_deferred() {
    let (mut host, [ann, _, cyd]) = chat(r#"{"unread_max": 1}"#);
    host.done(ann, post("bob", "fills", Some(1)));
    host.stall(ONE);
    for (number, to) in [(2, "bob"), (3, "bob"), (4, "cyd")] {
        host.send(ann, post(to, "more", Some(number)));
    }
    host.release();
    assert_eq!(host.codes(ann), [ErrorCode::Busy, ErrorCode::OutOfOrder, ErrorCode::OutOfOrder]);
    assert_eq!(host.texts(cyd), NOTHING);
}

#[test]
fn a_retransmitted_message_does_not_also_reach_the_next_owner_of_a_name() {
    let (mut host, [ann, bob, _]) = chat("{}");
    host.done(ann, post("bob", "first", Some(1)));
    let (again, _) = host.log_in(FAR, "ann");
    host.stall(ONE);
    host.send(ann, post("bob", "second", Some(2)));
    host.done(bob, user_route("bob", None, user::Action::Delete));
    let next_owner = host.register(FAR, "bob");
    host.send(again, post("bob", "second", Some(2)));
    host.release();
    assert_eq!([host.codes(ann), host.codes(again)], [[ErrorCode::None]; 2]);
    assert_eq!(host.texts(next_owner), NOTHING);
}

#[test]
fn a_late_refusal_does_not_contradict_the_shard_that_has_accepted_the_message() {
    let (mut host, [ann, ..]) = chat("{}");
    let (again, _) = host.log_in(FAR, "ann");
    // The front rejects a message to the unknown user `dan` only once every shard has responded. Hold back
    // one shard's response to delay that rejection.
    host.held.insert((TWO, NEAR));
    host.send(ann, post("dan", "hello", Some(1)));
    host.held = [(NEAR, DIRECTORY)].into();
    assert_eq!(host.codes(ann), []);
    let dan = host.register(FAR, "dan");
    host.done(again, post("dan", "hello", Some(1)));
    host.release();
    assert_eq!(host.codes(ann), [ErrorCode::Busy]);
    host.done(again, post("dan", "hello", Some(1)));
    assert_eq!(host.texts(dan), ["hello"]);
}

#[test]
fn a_client_forgotten_by_one_shard_is_reported_as_forgotten() {
    let (mut host, [ann, _, cyd]) = chat(r#"{"clients_max": 1}"#);
    host.done(ann, post("bob", "one", Some(1)));
    host.done(ann, post("cyd", "two", Some(2)));
    host.done(cyd, post("ann", "takes her place", Some(1)));
    host.send(ann, post("cyd", "two", Some(2)));
    assert_eq!(host.codes(ann), [ErrorCode::ClientForgotten]);
    assert_eq!(host.texts(cyd), ["two"]);
}

#[test]
fn a_new_member_is_acknowledged_when_the_shard_has_it_and_sees_nothing_earlier() {
    let (mut host, [ann, bob, cyd]) = group();
    host.stall(ONE);
    host.send(bob, post_group("tea", "before"));
    host.send(ann, change(Action::Adduser, "cyd"));
    assert_eq!(host.codes(ann), []);
    host.release();
    assert_eq!(host.codes(ann), [ErrorCode::None]);
    host.done(ann, post_group("tea", "after"));
    assert_eq!(host.texts(cyd), ["after"]);
    host.start_front(FAR, 3);
    let (cyd, _) = host.log_in(FAR, "cyd");
    assert_eq!(host.texts(cyd), ["after"]);
    assert_eq!(messages_of(host.done(cyd, history())).len(), 1);
}

#[test]
fn a_member_who_leaves_and_rejoins_between_two_shard_updates_counts_as_new() {
    let (mut host, [ann, ..]) = group();
    host.done(ann, post_group("tea", "earlier"));
    host.stall(ONE);
    for (action, user) in [(Action::Adduser, "cyd"), (Action::Removeuser, "bob"), (Action::Adduser, "bob")] {
        host.send(ann, change(action, user));
    }
    host.release();
    host.start_front(FAR, 3);
    let (bob, _) = host.log_in(FAR, "bob");
    assert_eq!(messages_of(host.done(bob, history())), []);
}

#[test]
fn the_last_message_of_a_group_arrives_before_its_deletion() {
    let (mut host, [ann, bob, _]) = group();
    host.held.insert((ONE, FAR));
    host.done(ann, post_group("tea", "bye"));
    host.done(ann, change(Action::Delete, ""));
    host.release();
    assert_eq!(host.texts(bob), ["bye"]);
}

#[test]
fn requests_for_a_silent_shard_are_answered_and_the_other_shards_keep_working() {
    let (mut host, [ann, bob, cyd]) = group();
    host.done(ann, post_group("tea", "earlier"));
    host.stall(ONE);
    host.send(ann, post_group("tea", "stuck"));
    host.send(bob, history());
    host.done(cyd, post("ann", "elsewhere", Some(1)));
    host.advance(6000);
    assert_eq!([host.codes(ann), host.codes(bob)], [[ErrorCode::Unknown], [ErrorCode::Busy]]);
    assert_eq!(host.texts(ann), ["elsewhere"]);
}

#[test]
fn a_search_reads_all_shards() {
    let (mut host, [ann, ..]) = chat("{}");
    for to in ["bob", "cyd", "ann"] {
        host.done(ann, post(to, "green tea", None));
        host.done(ann, post(to, "coffee", None));
    }
    let search = Some(proto::SearchRequest { words: "tea".into(), conversation: None, limit: None });
    assert_eq!(messages_of(host.done(ann, Route { search, ..Route::default() })).len(), 3);
}

#[test]
fn a_front_with_too_few_shards_says_so() {
    let (mut host, _) = chat("{}");
    host.start_front(NEAR, 2);
    let client = host.connect(NEAR);
    assert!(format!("{:?}", host.take(client, 0)).contains("more shards than the configuration"));
}

#[test]
fn a_shard_with_full_disks_says_so_and_accepts_the_message_later() {
    use ovid_agent::{DiskSpace, Index};

    let (mut host, [ann, bob, _]) = chat("{}");
    host.done(ann, post("bob", "before", Some(1)));
    let report = |is_full| DiskSpace::new(is_full, 0, Index(0));
    host.set_disk_space(ONE, report(true));
    host.send(ann, post("bob", "after", Some(2)));
    let refusal = format!("{:?}", host.take(ann, 1));
    assert!(refusal.contains("disks are almost out of space"), "{refusal}");
    assert_eq!(host.texts(bob), ["before"]);
    host.set_disk_space(ONE, report(false));
    host.done(ann, post("bob", "after", Some(2)));
    assert_eq!(host.texts(bob), ["after"]);
}
