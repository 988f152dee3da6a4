//! Tests of groups.

use super::super::test_cluster::*;
use crate::proto::{
    ConversationsRequest, ErrorCode, Group, History, Route, group, message, messages_request, route,
};

fn group(action: group::Action, name: &str, user: Option<&str>) -> Route {
    let group =
        Group { gname: name.to_owned(), gid: None, action: action.into(), username: user.map(str::to_owned) };
    Route { path: route::Path::Group.into(), payload: Some(route::Payload::Group(group)), ..Route::default() }
}

#[test]
fn a_group_works_from_creation_to_deletion() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, eve) = (cluster.user(0, "ann"), cluster.user(1, "bob"), cluster.user(0, "eve"));
    assert_eq!(code(&cluster.ask(ann, group(group::Action::Create, "tea", None))), ErrorCode::None);
    assert_eq!(code(&cluster.ask(bob, group(group::Action::Create, "tea", None))), ErrorCode::NameTaken);
    assert_eq!(code(&cluster.ask(eve, post_group("tea", "let me in"))), ErrorCode::Forbidden);
    assert_eq!(
        code(&cluster.ask(eve, group(group::Action::Adduser, "tea", Some("eve")))),
        ErrorCode::Forbidden
    );
    cluster.ask(ann, post_group("tea", "alone"));
    assert_eq!(code(&cluster.ask(ann, group(group::Action::Adduser, "tea", Some("bob")))), ErrorCode::None);
    assert_eq!(
        code(&cluster.ask(ann, group(group::Action::Adduser, "tea", Some("zoe")))),
        ErrorCode::NotFound
    );
    cluster.ask(ann, post_group("tea", "welcome"));
    let message = cluster.messages(bob).pop().expect("a message");
    assert_eq!((message.r#type(), message.receiver_id.as_str()), (message::Type::Group, "tea"));
    assert_eq!((message.payload.as_str(), cluster.texts(eve)), ("welcome", vec![]));
    let history =
        Route { history: Some(History::default()), ..messages_request(messages_request::Type::Group, "tea") };
    assert_eq!(code(&cluster.ask(eve, history.clone())), ErrorCode::NotFound);
    let seen: Vec<_> =
        messages_of(cluster.ask(bob, history)).into_iter().map(|message| message.payload).collect();
    assert_eq!(seen, ["welcome"], "earlier messages are hidden from new members");

    let list = Route { conversations_request: Some(ConversationsRequest {}), ..Route::default() };
    let entry = cluster.ask(bob, list.clone()).conversations.expect("a list").entries.pop().expect("a group");
    assert_eq!((entry.name.as_str(), entry.members), ("tea", vec!["ann".to_owned(), "bob".to_owned()]));
    assert_eq!((entry.last, entry.read), (2, 1));

    assert_eq!(
        code(&cluster.ask(bob, group(group::Action::Removeuser, "tea", Some("ann")))),
        ErrorCode::Forbidden
    );
    assert_eq!(code(&cluster.ask(bob, group(group::Action::Removeuser, "tea", None))), ErrorCode::None);
    cluster.ask(ann, post_group("tea", "without bob"));
    assert_eq!(cluster.texts(bob), [""; 0]);
    assert_eq!(code(&cluster.ask(eve, group(group::Action::Delete, "tea", None))), ErrorCode::Forbidden);
    assert_eq!(code(&cluster.ask(ann, group(group::Action::Delete, "tea", None))), ErrorCode::None);
    assert_eq!(code(&cluster.ask(ann, post_group("tea", "anyone?"))), ErrorCode::NotFound);
    assert_eq!(cluster.ask(ann, list).conversations.expect("a list").entries, []);
}

#[test]
fn read_marks_in_large_groups_go_only_to_their_own_user() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.ask(ann, group(group::Action::Create, "all", None));
    cluster.ask(ann, group(group::Action::Adduser, "all", Some("bob")));
    for number in 0..64 {
        let name = format!("u-{number}");
        let client = cluster.user(0, &name);
        cluster.close(client);
        let added = cluster.ask(ann, group(group::Action::Adduser, "all", Some(&name)));
        assert_eq!(code(&added), ErrorCode::None);
    }
    cluster.ask(ann, post_group("all", "hello"));
    let messages = cluster.messages(bob);
    assert_eq!(messages.len(), 1);
    cluster.acknowledge(bob, &messages);
    cluster.advance(100);
    let mut notified = |client| cluster.routes(client).into_iter().flat_map(|route| route.read_by).count();
    assert_eq!((notified(ann), notified(bob)), (0, 1), "large groups share no read marks");
}

/// Takes a client's notifications: presence changes, and group joins and leaves.
fn notified(cluster: &mut TestCluster, client: TestClient) -> (Vec<(String, bool)>, Vec<String>) {
    let (mut presence, mut members) = (Vec::new(), Vec::new());
    for route in cluster.routes(client) {
        let entries = route.presence.into_iter().flat_map(|presence| presence.entries);
        presence.extend(entries.map(|entry| (entry.user, entry.online)));
        for news in route.group_news {
            members.extend(news.joined.iter().map(|user| format!("{user} joins {}", news.group)));
            members.extend(news.left.iter().map(|user| format!("{user} leaves {}", news.group)));
        }
    }
    (presence, members)
}

#[test]
fn a_new_group_member_and_the_other_members_are_notified() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, eve) = (cluster.user(0, "ann"), cluster.user(1, "bob"), cluster.user(0, "eve"));
    cluster.advance(100);
    cluster.ask(ann, group(group::Action::Create, "tea", None));
    for client in [ann, bob, eve] {
        cluster.routes(client);
    }
    cluster.ask(ann, group(group::Action::Adduser, "tea", Some("bob")));
    let (joins, leaves) = (vec!["bob joins tea".to_owned()], vec!["bob leaves tea".to_owned()]);
    assert_eq!(notified(&mut cluster, bob), (vec![("ann".to_owned(), true)], joins.clone()));
    assert_eq!(notified(&mut cluster, ann), (vec![("bob".to_owned(), true)], joins));
    cluster.ask(ann, group(group::Action::Removeuser, "tea", Some("bob")));
    assert_eq!(notified(&mut cluster, bob), (vec![], leaves.clone()));
    assert_eq!(notified(&mut cluster, ann), (vec![], leaves));
    assert_eq!(notified(&mut cluster, eve), (vec![], vec![]), "non-members are not notified");
}

#[test]
fn a_join_causes_one_notification_for_each_member() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    cluster.ask(ann, group(group::Action::Create, "all", None));
    let mut members = vec![ann];
    for number in 1..60 {
        let name = format!("u-{number}");
        members.push(cluster.user(0, &name));
        for client in &members {
            cluster.routes(*client);
        }
        cluster.ask(ann, group(group::Action::Adduser, "all", Some(&name)));
        let entries = members.iter().map(|client| notified(&mut cluster, *client).0.len()).sum::<usize>();
        assert_eq!(entries, 2 * number, "the new member to all, and all to the new member");
    }
}

#[test]
fn acquaintances_on_every_server_see_a_deleted_user_go_offline() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, eve) = (cluster.user(0, "ann"), cluster.user(1, "bob"), cluster.user(0, "eve"));
    cluster.ask(ann, group(group::Action::Create, "tea", None));
    cluster.ask(ann, group(group::Action::Adduser, "tea", Some("eve")));
    cluster.ask(bob, post("eve", "hello", None));
    cluster.advance(100);
    for client in [ann, bob] {
        cluster.routes(client);
    }
    cluster.send(eve, &user_route("eve", None, crate::proto::user::Action::Delete));
    cluster.advance(100);
    for client in [ann, bob] {
        assert!(notified(&mut cluster, client).0.contains(&("eve".to_owned(), false)), "{client:?}");
    }
}
