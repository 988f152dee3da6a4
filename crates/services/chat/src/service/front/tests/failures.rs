//! Tests with servers that are disconnected, lagging or overloaded.

use ovid_agent::{Agent as _, DiskSpace, Index, Refusal};

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Route, WhoRequest};

#[test]
fn requests_that_the_log_does_not_settle_in_time_are_answered_with_unknown() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    cluster.is_up = false;
    let newcomer = cluster.connect(0);
    cluster.send(newcomer, &access("bob", PASSWORD, None));
    cluster.send(newcomer, &post("ann", "behind the log-in", None));
    for number in 1..=3 {
        cluster.send(ann, &Route { id: number, ..post("bob", "hello", Some(number.cast_unsigned())) });
    }
    cluster.send(ann, &Route { id: 4, ..post("nobody", "hello", None) });
    cluster.advance(4_900);
    assert_eq!(cluster.routes(ann), []);
    cluster.advance(200);
    let answers: Vec<_> = cluster.routes(ann).iter().map(|answer| (answer.id, code(answer))).collect();
    assert_eq!(answers, [1, 2, 3, 4].map(|id| (id, ErrorCode::Unknown)));
    let answers: Vec<_> = cluster.routes(newcomer).iter().map(code).collect();
    assert_eq!(answers, [ErrorCode::Unknown, ErrorCode::NotLoggedIn]);
    // A message that commits late is delivered once, however often it was retransmitted.
    cluster.is_up = true;
    for number in 1..=3 {
        assert_eq!(code(&cluster.ask(ann, post("bob", "hello", Some(number)))), ErrorCode::None);
    }
    assert_eq!(cluster.messages(bob).len(), 3);
}

#[test]
fn refusals_of_the_log_map_to_error_codes() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    cluster.is_up = false;
    let cases = [
        (Refusal::Busy, ErrorCode::Busy),
        (Refusal::Failed("disk".into()), ErrorCode::Unknown),
        (Refusal::NoLog, ErrorCode::Invalid),
    ];
    for (why, expected) in cases {
        cluster.send(ann, &post("ann", "hello", None));
        cluster.refuse_proposals(&why);
        assert_eq!(cluster.routes(ann).iter().map(code).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn a_client_of_the_class_is_disconnected_if_no_answer_can_come() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.connect(0);
    assert_eq!(code(&cluster.ask(ann, registration("ann", None))), ErrorCode::None);
    cluster.is_up = false;
    cluster.send(ann, &post("ann", "hello", None));
    cluster.refuse_proposals(&Refusal::Failed("a shard does not answer".into()));
    assert!(cluster.routes(ann).is_empty() && cluster.is_hung_up(ann));
}

#[test]
fn read_marks_survive_a_busy_log() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.ask(ann, post("bob", "1", None));
    let messages = cluster.messages(bob);
    cluster.is_up = false;
    cluster.acknowledge(bob, &messages);
    cluster.advance(100);
    cluster.refuse_proposals(&Refusal::Busy);
    cluster.is_up = true;
    cluster.advance(100);
    cluster.close(bob);
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), [""; 0]);
}

#[test]
fn a_client_with_too_many_requests_in_flight_gets_busy() {
    let mut cluster = TestCluster::with(1, r#"{"limits": {"in_flight_max": 4}}"#);
    let ann = cluster.user(0, "ann");
    cluster.is_up = false;
    for id in 1..=6 {
        cluster.send(ann, &Route { id, ..post("ann", "hello", None) });
    }
    let answers: Vec<_> = cluster.routes(ann).iter().map(|answer| (answer.id, code(answer))).collect();
    assert_eq!(answers, [(5, ErrorCode::Busy), (6, ErrorCode::Busy)]);
    cluster.is_up = true;
    let ids: Vec<_> = cluster.routes(ann).iter().map(|answer| (answer.id, code(answer))).collect();
    assert_eq!(ids, [1, 2, 3, 4].map(|id| (id, ErrorCode::None)));
    assert_eq!(code(&cluster.ask(ann, post("ann", "now", None))), ErrorCode::None);
}

#[test]
fn replacing_the_state_closes_all_connections_without_losing_messages() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    cluster.ask(ann, post("bob", "1", None));
    assert_eq!(cluster.texts(bob), ["1"]);
    cluster.is_up = false;
    cluster.send(bob, &post("ann", "lost?", None));
    cluster.is_up = true;
    cluster.replace(1, 0);
    assert!(cluster.servers[1].closed.contains(&bob.conn));
    assert!(!cluster.servers[0].closed.contains(&ann.conn));
    cluster.ask(ann, post("bob", "2", None));
    let bob = cluster.log_in(1, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), ["1", "2"]);
    assert_eq!(cluster.texts(ann), ["lost?"], "what was proposed is not lost");
    let sessions =
        |server: &Server| server.messenger.counters().into_iter().find(|(name, _)| *name == "sessions");
    assert_eq!(sessions(&cluster.servers[1]), Some(("sessions", 1)));
}

#[test]
fn presence_is_right_after_the_state_was_replaced() {
    let mut cluster = TestCluster::new(2);
    let (ann, _bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    cluster.ask(ann, post("bob", "1", None));
    cluster.advance(100);
    // Ann goes offline, and the state of bob's server is replaced before that server hears that she has left.
    cluster.close(ann);
    cluster.replace(1, 0);
    let bob = cluster.log_in(1, "bob", login("bob"));
    cluster.advance(100);
    let notified = cluster.ask(bob, Route { who: Some(WhoRequest::default()), ..Route::default() });
    let notified = notified.presence.expect("an answer").entries;
    assert_eq!(
        notified.iter().map(|entry| (&*entry.user, entry.online)).collect::<Vec<_>>(),
        [("ann", false)]
    );
}

#[test]
fn a_restarted_server_knows_its_users_and_their_tokens() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.connect(0);
    let welcome = cluster.ask(client, registration("ann", Some(login("ann")))).welcome.expect("a welcome");
    cluster.restart(0, "{}");
    let client = cluster.connect(0);
    let mut by_token = access("ann", "", Some(login("ann")));
    if let Some(login) = &mut by_token.login {
        login.token = welcome.token;
    }
    assert_eq!(code(&cluster.ask(client, by_token)), ErrorCode::None);
}

#[test]
fn a_leader_proposes_its_settings_until_they_are_committed() {
    let attrs = r#"{"limits": {"users_max": 1}}"#;
    let mut cluster = TestCluster::silent(1, attrs);
    cluster.refuse_proposals(&Refusal::Busy);
    cluster.advance(1_500);
    cluster.refuse_proposals(&Refusal::Failed("disk".into()));
    cluster.is_up = true;
    cluster.advance(1_500);
    let client = cluster.connect(0);
    let answer = cluster.ask(client, registration("ann", Some(login("ann"))));
    assert!(answer.welcome.expect("a welcome").token.is_some(), "there is a key");
    let client = cluster.connect(0);
    assert_eq!(code(&cluster.ask(client, registration("bob", None))), ErrorCode::Busy, "there is a limit");
}

#[test]
fn registration_waits_for_the_clusters_key() {
    let mut cluster = TestCluster::silent(2, "{}");
    cluster.refuse_proposals(&Refusal::Busy);
    cluster.is_up = true;
    let client = cluster.connect(1);
    cluster.send(client, &registration("ann", Some(login("ann"))));
    cluster.advance(500);
    assert_eq!(cluster.routes(client), [], "the registration waits");
    cluster.advance(1_500);
    let answers = cluster.routes(client);
    let welcome = answers[0].welcome.as_ref().expect("a welcome");
    assert!(welcome.cluster.is_some() && welcome.token.is_some());
}

#[test]
fn registration_fails_if_the_clusters_key_is_never_committed() {
    let mut cluster = TestCluster::silent(2, "{}");
    cluster.refuse_proposals(&Refusal::Busy);
    let client = cluster.connect(1);
    cluster.send(client, &registration("ann", Some(login("ann"))));
    // The servers answer barriers, but commit nothing new.
    for _ in 0..60 {
        cluster.is_up = true;
        cluster.advance(40);
        cluster.is_up = false;
        cluster.advance(60);
        cluster.refuse_proposals(&Refusal::Busy);
    }
    assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::Unknown]);
}

#[test]
fn a_server_with_damaged_rows_reports_them_and_refuses_clients() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    cluster.restart_with_damage(0);
    let client = cluster.connect(0);
    cluster.settle();
    assert!(cluster.servers[0].closed.contains(&client.conn));
    let why = ovid_agent::Agent::halted(&cluster.servers[0].messenger).expect("it has halted");
    assert!(why.contains("rows of format 99"), "{why}");
}

#[test]
fn with_full_disks_users_log_in_and_read_and_their_messages_wait_for_room() {
    let mut cluster = TestCluster::new(1);
    let (ann, _) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    assert_eq!(code(&cluster.ask(ann, post("bob", "before", Some(1)))), ErrorCode::None);
    let report = |is_full| DiskSpace::new(is_full, 0, Index(0));
    cluster.servers[0].messenger.set_disk_space(report(true));
    let refusal = cluster.ask(ann, post("bob", "after", Some(2)));
    assert_eq!(code(&refusal), ErrorCode::Busy);
    assert!(format!("{refusal:?}").contains("disks are almost out of space"), "{refusal:?}");
    let bob = cluster.log_in(0, "bob", login("bob"));
    assert_eq!(cluster.texts(bob), ["before"]);
    cluster.servers[0].messenger.set_disk_space(report(false));
    assert_eq!(code(&cluster.ask(ann, post("bob", "after", Some(2)))), ErrorCode::None);
    assert_eq!(cluster.texts(bob), ["after"]);
}
