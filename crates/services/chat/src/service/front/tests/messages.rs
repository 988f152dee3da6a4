//! Delivery of messages, acknowledgements, history and presence.

use super::super::test_cluster::*;
use crate::proto::{
    ErrorCode, History, Login, Position, Posted, Route, WhoRequest, messages_request, route, user,
};

fn numbers(texts: &[String]) -> Vec<usize> {
    texts.iter().map(|text| text.trim_end_matches('.').parse().expect("a number")).collect()
}

#[test]
fn a_message_reaches_users_on_this_server_on_others_and_after_a_later_log_in() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, cid) = (cluster.user(0, "ann"), cluster.user(0, "bob"), cluster.user(1, "cid"));
    let dan = cluster.user(1, "dan");
    cluster.close(dan);
    let answer = cluster.ask(ann, post("bob", "hello", Some(1)));
    let Some(Posted { position: Some(position), time_ms: Some(time_ms), .. }) = answer.posted else {
        panic!("no place in {answer:?}");
    };
    assert_eq!(position.sequence, 1);
    assert!(time_ms >= 1_000_000_000_000);
    let message = cluster.messages(bob).pop().expect("a message");
    assert_eq!((message.sender_id.as_str(), message.receiver_id.as_str()), ("ann", "bob"));
    assert_eq!((message.payload.as_str(), message.timestamp.as_str()), ("hello", "noon"));
    for (number, name) in [(2, "cid"), (3, "dan")] {
        assert_eq!(code(&cluster.ask(ann, post(name, "hi", Some(number)))), ErrorCode::None);
    }
    assert_eq!(cluster.texts(cid), ["hi"]);
    let dan = cluster.log_in(0, "dan", login("dan"));
    assert_eq!(cluster.texts(dan), ["hi"]);
    assert_eq!(cluster.texts(ann), [""; 0], "own messages come only on request");
}

#[test]
fn every_session_gets_a_message_and_the_senders_other_sessions_on_request() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    let bob_again = cluster.log_in(1, "bob", login("bob 2"));
    let echo = Login { echo: Some(true), ..login("ann 2") };
    let (ann_again, ann_third) = (cluster.log_in(1, "ann", echo), cluster.log_in(0, "ann", login("ann 3")));
    cluster.ask(ann, post("bob", "hello", None));
    assert_eq!((cluster.texts(bob), cluster.texts(bob_again)), (vec!["hello".into()], vec!["hello".into()]));
    let message = cluster.messages(ann_again).pop().expect("the echo of her own message");
    assert_eq!((message.sender_id.as_str(), message.receiver_id.as_str()), ("ann", "bob"));
    assert_eq!((cluster.texts(ann), cluster.texts(ann_third)), (vec![], vec![]));
    // A message from ann to herself.
    cluster.ask(ann, post("ann", "do not forget", None));
    assert_eq!(cluster.texts(ann_third), ["do not forget"]);
}

#[test]
fn numbered_messages_are_accepted_in_order_and_once_each() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    assert_eq!(code(&cluster.ask(ann, post("bob", "one", Some(1)))), ErrorCode::None);
    let answer = cluster.ask(ann, post("bob", "three", Some(3)));
    assert_eq!(code(&answer), ErrorCode::OutOfOrder);
    assert_eq!(answer.posted.expect("the response has the expected number").expected, Some(2));
    // The same client logs in on another server, which states the next expected number.
    let elsewhere = cluster.connect(1);
    let answer = cluster.ask(elsewhere, access("ann", PASSWORD, Some(login("ann"))));
    assert_eq!(answer.welcome.expect("a welcome").expected, Some(2));
    let again = cluster.ask(elsewhere, post("bob", "one", Some(1)));
    assert_eq!((code(&again), again.posted.map(|posted| posted.position)), (ErrorCode::None, None));
    assert_eq!(code(&cluster.ask(elsewhere, post("bob", "two", Some(2)))), ErrorCode::None);
    assert_eq!(cluster.texts(bob), ["one", "two"]);
    let bare = cluster.log_in(0, "ann", Login::default());
    assert_eq!(code(&cluster.ask(bare, post("bob", "?", Some(1)))), ErrorCode::Invalid);
}

#[test]
fn a_refused_numbered_message_does_not_block_later_ones() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    let long = "x".repeat(65_537);
    for (number, (to, text)) in (1_u32..).zip([("nobody", "?"), ("bob", &long), ("bob", "hello")]) {
        cluster.send(ann, &Route { id: number.into(), ..post(to, text, Some(number.into())) });
    }
    let routes = cluster.routes(ann);
    let answers = routes.iter().filter(|route| route.id != 0);
    let mut answers: Vec<_> = answers.map(|answer| (answer.id, code(answer))).collect();
    answers.sort_by_key(|(id, _)| *id);
    assert_eq!(answers, [(1, ErrorCode::NotFound), (2, ErrorCode::TooLong), (3, ErrorCode::None)]);
    assert_eq!(cluster.texts(bob), ["hello"]);
    assert_eq!(
        code(&cluster.ask(ann, post("nobody", "?", Some(1)))),
        ErrorCode::NotFound,
        "a repetition gets the same answer"
    );
}

#[test]
fn an_oversized_frame_is_rejected_with_the_size_limit() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    cluster.begin_frame(ann, 3_000_000, 1_000_000);
    let routes = cluster.routes(ann);
    let Some(route::Payload::Response(response)) = &routes[0].payload else { panic!("{routes:?}") };
    assert_eq!((routes.len(), routes[0].id, code(&routes[0])), (1, 0, ErrorCode::TooLong));
    assert_eq!(response.message.as_deref(), Some("a request is limited to 1000000 bytes"));
    assert!(cluster.is_hung_up(ann));
}

#[test]
fn only_unacknowledged_messages_are_delivered_again() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    for text in ["1", "2", "3"] {
        cluster.ask(ann, post("bob", text, None));
    }
    let messages = cluster.messages(bob);
    cluster.acknowledge(bob, &messages[..2]);
    cluster.advance(100);
    let read_by: Vec<_> = cluster.routes(ann).into_iter().flat_map(|route| route.read_by).collect();
    assert_eq!(read_by.len(), 1, "{read_by:?}");
    assert_eq!((read_by[0].user.as_str(), read_by[0].position.sequence), ("bob", 2));
    cluster.close(bob);
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), ["3"]);
    // A client gets the messages that it lacks, even if its user has read them.
    let have = |sequence| {
        let conversation = messages[0].position.expect("a place").conversation;
        Login { have: vec![Position { conversation, sequence }], ..login("bob 2") }
    };
    let second = cluster.log_in(0, "bob", have(1));
    assert_eq!(cluster.texts(second), ["2", "3"]);
    let third = cluster.log_in(0, "bob", have(3));
    assert_eq!(cluster.texts(third), [""; 0]);
}

#[test]
fn acknowledging_read_messages_again_notifies_only_that_session() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    for text in ["1", "2", "3"] {
        cluster.ask(ann, post("bob", text, None));
    }
    let messages = cluster.messages(bob);
    let conversation = messages[0].position.expect("a place").conversation;
    let again = cluster.log_in(1, "bob", login("bob 2"));
    let class = cluster.connect(1);
    cluster.ask(class, access("bob", PASSWORD, None));
    let all = [ann, bob, again, class];
    let notified = |cluster: &mut TestCluster, client| {
        let read_by = cluster.routes(client).into_iter().flat_map(|route| route.read_by);
        read_by
            .map(|read| (read.user, read.position.conversation, read.position.sequence))
            .collect::<Vec<_>>()
    };
    let read = |sequence| vec![("bob".to_owned(), conversation, sequence)];
    cluster.acknowledge(bob, &messages);
    cluster.advance(100);
    assert_eq!(all.map(|client| notified(&mut cluster, client)), [read(3), read(3), read(3), vec![]]);
    // A repeated acknowledgement is answered with the current read mark immediately, without a proposal to
    // the log.
    cluster.is_up = false;
    cluster.acknowledge(again, &messages[..2]);
    cluster.acknowledge(class, &messages);
    assert_eq!(all.map(|client| notified(&mut cluster, client)), [vec![], vec![], read(3), vec![]]);
    cluster.is_up = true;
    // Acknowledging messages of a conversation that eve is not in yields no notification.
    let eve = cluster.user(1, "eve");
    cluster.acknowledge(eve, &messages);
    cluster.advance(100);
    assert_eq!(notified(&mut cluster, eve), []);
    // An acknowledgement that points past the end of the conversation is clamped to the last message.
    let beyond = vec![Position { conversation, sequence: 99 }];
    cluster.send(again, &Route { acknowledged: beyond, ..Route::default() });
    assert_eq!(notified(&mut cluster, again), read(3));
}

#[test]
fn users_advance_only_their_own_read_marks_in_their_own_conversations() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob, eve) = (cluster.user(0, "ann"), cluster.user(0, "bob"), cluster.user(0, "eve"));
    cluster.ask(ann, post("bob", "secret", None));
    let messages = cluster.messages(bob);
    cluster.acknowledge(eve, &messages);
    cluster.advance(100);
    cluster.close(bob);
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), ["secret"]);
    // A mark does not move beyond the last message.
    let position = messages[0].position.expect("a place");
    let beyond = Position { sequence: 99, ..position };
    cluster.send(bob, &Route { acknowledged: vec![beyond], ..Route::default() });
    cluster.advance(100);
    cluster.ask(ann, post("bob", "another", None));
    cluster.close(bob);
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), ["another"]);
    let history = history(messages_request::Type::User, "ann", History::default());
    assert_eq!(code(&cluster.ask(eve, history)), ErrorCode::NotFound);
}

fn history(kind: messages_request::Type, id: &str, history: History) -> Route {
    Route { history: Some(history), ..messages_request(kind, id) }
}

#[test]
fn history_is_read_by_page_and_by_time_from_memory_and_disk() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    cluster.user(0, "bob");
    for number in 1..=300 {
        cluster.ask(ann, post("bob", &format!("{number}{}", ".".repeat(100)), None));
        cluster.advance(10);
    }
    cluster.restart(0, "{}");
    let ann = cluster.log_in(0, "ann", login("ann"));
    let (mut before, mut pages) = (None, Vec::new());
    loop {
        let wanted = History { before, limit: Some(110), ..History::default() };
        let answer = cluster.ask(ann, history(messages_request::Type::User, "bob", wanted));
        let end = answer.history_end.expect("the response has a history end");
        let texts: Vec<_> = messages_of(answer).into_iter().map(|message| message.payload).collect();
        assert!(!texts.is_empty() && texts.len() <= 110);
        pages.push(numbers(&texts));
        before = end.before;
        if !end.more {
            break;
        }
    }
    assert!(cluster.servers[0].scans > 0, "the history is on disk");
    pages.reverse();
    assert_eq!(pages.concat(), (1..=300).collect::<Vec<_>>());
    // The messages were sent ten milliseconds apart.
    let last =
        messages_of(cluster.ask(ann, history(messages_request::Type::User, "bob", History::default())));
    let at = |number: i64| last.last().expect("the last").time_ms() - (300 - number) * 10;
    let wanted = History { since_ms: Some(at(40)), until_ms: Some(at(45)), ..History::default() };
    let answer = cluster.ask(ann, history(messages_request::Type::User, "bob", wanted));
    let texts: Vec<_> = messages_of(answer).into_iter().map(|message| message.payload).collect();
    assert_eq!(numbers(&texts), [40, 41, 42, 43, 44]);
}

#[test]
fn unread_messages_are_sent_again_on_request() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.ask(ann, post("bob", "1", None));
    assert_eq!(cluster.texts(bob), ["1"]);
    cluster.send(bob, &Route { id: 9, ..messages_request(messages_request::Type::User, "bob") });
    let routes = cluster.routes(bob);
    assert!(routes.iter().any(|route| route.id == 9), "the request is answered, too");
    assert_eq!(routes.into_iter().flat_map(messages_of).count(), 1);
    let nobody = messages_request(messages_request::Type::User, "nobody");
    assert_eq!(code(&cluster.ask(bob, nobody)), ErrorCode::NotFound);
}

#[test]
fn a_request_for_unread_messages_does_not_skip_the_backlog() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    for number in 0..60 {
        cluster.ask(ann, post("bob", &format!("{number}{}", ".".repeat(10_000)), None));
    }
    let read = cluster.messages(bob);
    cluster.acknowledge(bob, &read);
    cluster.advance(100);
    cluster.ask(ann, post("bob", "60", None));
    // Bob's second client has only the first message, and reads slowly.
    cluster.servers[0].is_slow = true;
    let place = read[0].position;
    let other = cluster.log_in(0, "bob", Login { have: place.into_iter().collect(), ..login("other") });
    cluster.send(other, &messages_request(messages_request::Type::User, "bob"));
    let mut seen: Vec<usize> = Vec::new();
    for _ in 0..10 {
        seen.extend(numbers(&cluster.texts(other)));
        cluster.servers[0].drain(other);
    }
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen, (1..61).collect::<Vec<_>>());
}

#[test]
fn a_slow_client_gets_messages_at_its_own_pace_without_loss() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.servers[0].is_slow = true;
    for number in 0..100 {
        cluster.ask(ann, post("bob", &format!("{number}{}", ".".repeat(10_000)), None));
        cluster.servers[0].drain(ann);
    }
    let first = cluster.texts(bob);
    assert!((20..40).contains(&first.len()), "{} in the first batch", first.len());
    let mut texts = first;
    for _ in 0..10 {
        cluster.write_rows(0);
        cluster.servers[0].drain(bob);
        texts.extend(cluster.texts(bob));
    }
    assert_eq!(numbers(&texts), (0..100).collect::<Vec<_>>());
    cluster.ask(ann, post("bob", "100", None));
    assert_eq!(cluster.texts(bob), ["100"], "the conversation is live again");
}

#[test]
fn a_long_backlog_is_delivered_in_order_from_disk() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.close(bob);
    for number in 0..2000 {
        cluster.send(ann, &post("bob", &number.to_string(), None));
        if number % 500 == 0 {
            cluster.settle();
        }
    }
    cluster.settle();
    cluster.restart(0, "{}");
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(numbers(&cluster.texts(bob)), (0..2000).collect::<Vec<_>>());
    assert!(cluster.servers[0].scans > 0);
}

#[test]
fn acquaintances_are_notified_of_each_others_presence() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, eve) = (cluster.user(0, "ann"), cluster.user(1, "bob"), cluster.user(0, "eve"));
    // Both were online before they became acquaintances.
    cluster.advance(100);
    cluster.ask(ann, post("bob", "hello", None));
    cluster.advance(100);
    let who = |users: &[&str]| {
        let users = users.iter().map(|name| (*name).to_owned()).collect();
        Route { who: Some(WhoRequest { users }), ..Route::default() }
    };
    let seen = |route: Route| {
        let entries = route.presence.into_iter().flat_map(|presence| presence.entries);
        entries.map(|entry| (entry.user, entry.online)).collect::<Vec<_>>()
    };
    let notified: Vec<_> = cluster.routes(bob).into_iter().flat_map(seen).collect();
    assert_eq!(notified, [("ann".to_owned(), true)]);
    assert_eq!(seen(cluster.ask(ann, who(&[]))), [("bob".to_owned(), true)]);
    assert_eq!(seen(cluster.ask(eve, who(&["ann", "bob"]))), [], "a stranger sees no presence");
    cluster.routes(ann);
    cluster.close(bob);
    cluster.advance(100);
    let notified: Vec<_> = cluster.routes(ann).into_iter().flat_map(seen).collect();
    assert_eq!(notified, [("bob".to_owned(), false)]);
    assert_eq!(seen(cluster.ask(ann, who(&["bob"]))), [("bob".to_owned(), false)]);
    cluster.log_in(1, "bob", login("bob"));
    cluster.advance(100);
    let notified: Vec<_> = cluster.routes(ann).into_iter().flat_map(seen).collect();
    assert_eq!(notified, [("bob".to_owned(), true)]);
    assert_eq!(cluster.routes(eve), []);
}

#[test]
fn acquaintances_see_a_user_who_is_deleted_while_online_go_offline() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob, cid) = (cluster.user(0, "ann"), cluster.user(0, "bob"), cluster.user(1, "cid"));
    let (eve, dan) = (cluster.user(1, "eve"), cluster.user(1, "dan"));
    cluster.ask(ann, post("bob", "hello", None));
    cluster.ask(ann, post("cid", "hello", None));
    cluster.ask(dan, post("cid", "hello", None));
    cluster.close(dan);
    cluster.advance(100);
    let notified = |cluster: &mut TestCluster, client| {
        let entries = cluster.routes(client).into_iter().filter_map(|route| route.presence);
        let entries = entries.flat_map(|presence| presence.entries);
        entries.map(|entry| (entry.user, entry.online)).collect::<Vec<_>>()
    };
    for client in [ann, bob, cid, eve] {
        notified(&mut cluster, client);
    }
    cluster.send(ann, &user_route("ann", Some(PASSWORD), user::Action::Delete));
    cluster.advance(100);
    assert!(cluster.servers[0].closed.contains(&ann.conn), "ann is deleted");
    for client in [bob, cid] {
        assert_eq!(notified(&mut cluster, client), [("ann".to_owned(), false)]);
    }
    assert_eq!(notified(&mut cluster, eve), [], "a stranger sees no presence");
    // A user who was offline already is not reported as offline again.
    let dan = cluster.log_in(0, "dan", login("dan"));
    cluster.advance(100);
    notified(&mut cluster, cid);
    cluster.is_up = false;
    cluster.send(dan, &user_route("dan", Some(PASSWORD), user::Action::Delete));
    cluster.close(dan);
    cluster.advance(100);
    assert_eq!(notified(&mut cluster, cid), [("dan".to_owned(), false)]);
    cluster.is_up = true;
    cluster.advance(100);
    assert_eq!(notified(&mut cluster, cid), []);
    let answer = cluster.ask(cid, post("dan", "are you there?", None));
    assert_eq!(code(&answer), ErrorCode::NotFound);
}

#[test]
fn messages_of_one_turn_are_batched_into_frames() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    let mut bytes = Vec::new();
    for number in 0..50 {
        super::super::wire::put_route(&post("bob", &number.to_string(), None), false, &mut bytes);
    }
    cluster.send_bytes(ann, &bytes);
    let frames = cluster.routes(bob);
    assert!(frames.len() < 50, "{} frames", frames.len());
    let texts: Vec<_> = frames.into_iter().flat_map(messages_of).map(|message| message.payload).collect();
    assert_eq!(numbers(&texts), (0..50).collect::<Vec<_>>());
}
