//! Tests of password normalisation and password changes.

use ovid_agent::Refusal;

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Login, PasswordChange, Route, Welcome, user};
use crate::service::Command;

const NEW: &str = "close sesame";

fn change(old: &str, new: &str) -> Route {
    let password_change = Some(PasswordChange { old: old.to_owned(), new: new.to_owned() });
    Route { password_change, ..Route::default() }
}

fn by_token(name: &str, welcome: &Welcome) -> Route {
    let login = Login { token: welcome.token.clone(), ..login(name) };
    Route { login: Some(login), ..user_route(name, None, user::Action::Access) }
}

#[test]
fn a_password_is_the_same_in_each_unicode_form() {
    let mut cluster = TestCluster::new(1);
    let (composed, decomposed) = ("caf\u{e9} \u{1e9b}\u{323}", "cafe\u{301}\u{a0}\u{17f}\u{323}\u{307}");
    for (name, registered) in [("ann", composed), ("bob", decomposed)] {
        let client = cluster.connect(0);
        let answer = cluster.ask(client, user_route(name, Some(registered), user::Action::Register));
        assert_eq!(code(&answer), ErrorCode::None);
        for shown in [composed, decomposed] {
            assert_eq!(
                code(&cluster.ask(client, access(name, shown, None))),
                ErrorCode::None,
                "{name} {shown}"
            );
        }
        assert_eq!(code(&cluster.ask(client, access(name, "cafe", None))), ErrorCode::WrongPassword);
    }
}

#[test]
fn a_password_that_was_hashed_without_normalisation_still_logs_in() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.connect(0);
    for (name, registered) in [("ann", "cafe\u{301}"), ("bob", "caf\u{e9}\u{a0}"), ("carol", "tab\t")] {
        let hash = format!("hash of {registered}");
        cluster.record(Command::Register { name: name.to_owned(), email: None, hash });
        assert_eq!(code(&cluster.ask(client, access(name, registered, None))), ErrorCode::None, "{name}");
    }
    assert_eq!(code(&cluster.ask(client, access("ann", "caf\u{e9}", None))), ErrorCode::None);
}

#[test]
fn a_password_cannot_be_changed_while_a_server_may_not_know_the_record() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.user(0, "ann");
    for (level, changed, logged_in) in
        [(0, ErrorCode::Forbidden, ErrorCode::WrongPassword), (1, ErrorCode::None, ErrorCode::None)]
    {
        ovid_agent::Agent::set_feature_level(&mut cluster.servers[0].messenger, level);
        assert_eq!(code(&cluster.ask(client, change(PASSWORD, NEW))), changed);
        let other = cluster.connect(0);
        assert_eq!(code(&cluster.ask(other, access("ann", NEW, None))), logged_in);
    }
}

#[test]
fn a_changed_password_replaces_the_old_one_on_every_server() {
    let mut cluster = TestCluster::new(2);
    let client = cluster.connect(0);
    let before = cluster.ask(client, registration("ann", Some(login("ann")))).welcome.expect("a welcome");
    let elsewhere = cluster.log_in(1, "ann", login("ann"));
    let bob = cluster.user(1, "bob");
    let answer = cluster.ask(client, change(PASSWORD, NEW));
    assert_eq!(code(&answer), ErrorCode::None);
    let after = answer.welcome.expect("a welcome");
    assert!(cluster.servers[1].closed.contains(&elsewhere.conn), "other sessions end");
    assert!(
        !cluster.servers[0].closed.contains(&client.conn) && !cluster.servers[1].closed.contains(&bob.conn)
    );
    assert_eq!(code(&cluster.ask(client, post("bob", "still here", None))), ErrorCode::None);
    cluster.restart(1, "{}");
    for server in 0..2 {
        let other = cluster.connect(server);
        assert_eq!(code(&cluster.ask(other, access("ann", PASSWORD, None))), ErrorCode::WrongPassword);
        assert_eq!(code(&cluster.ask(other, by_token("ann", &before))), ErrorCode::WrongPassword);
        assert_eq!(code(&cluster.ask(other, by_token("ann", &after))), ErrorCode::None);
        assert_eq!(code(&cluster.ask(other, access("ann", NEW, None))), ErrorCode::None);
    }
}

#[test]
fn a_password_change_needs_a_session_the_old_password_and_a_valid_new_one() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.connect(0);
    assert_eq!(code(&cluster.ask(client, change(PASSWORD, NEW))), ErrorCode::NotLoggedIn);
    let client = cluster.user(0, "ann");
    assert_eq!(code(&cluster.ask(client, change("guess", NEW))), ErrorCode::WrongPassword);
    assert_eq!(code(&cluster.ask(client, change("", NEW))), ErrorCode::WrongPassword);
    for bad in ["", "line\n", &"x".repeat(1_025)] {
        assert_eq!(code(&cluster.ask(client, change(PASSWORD, bad))), ErrorCode::Invalid, "{bad:?}");
    }
    let other = cluster.connect(0);
    assert_eq!(code(&cluster.ask(other, access("ann", PASSWORD, None))), ErrorCode::None);
}

#[test]
fn a_repeated_password_change_succeeds() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.user(0, "ann");
    assert_eq!(code(&cluster.ask(client, change(PASSWORD, NEW))), ErrorCode::None);
    assert_eq!(code(&cluster.ask(client, change(PASSWORD, NEW))), ErrorCode::None);
    assert_eq!(code(&cluster.ask(client, change(PASSWORD, "a third one"))), ErrorCode::WrongPassword);
}

#[test]
fn only_one_of_two_concurrent_password_changes_takes_effect() {
    let mut cluster = TestCluster::new(2);
    let clients = [cluster.user(0, "ann"), cluster.log_in(1, "ann", login("ann"))];
    // Both clients pass the check of the old password before either change is in the log.
    for (client, new) in clients.into_iter().zip([NEW, "a third one"]) {
        cluster.send(client, &change(PASSWORD, new));
        cluster.settle_until_proposed();
    }
    cluster.settle();
    let client = cluster.connect(0);
    let shown = [NEW, "a third one", PASSWORD]
        .map(|password| code(&cluster.ask(client, access("ann", password, None))));
    assert_eq!(shown, [ErrorCode::None, ErrorCode::WrongPassword, ErrorCode::WrongPassword]);
}

#[test]
fn guesses_at_the_old_password_are_throttled_like_log_ins() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.user(0, "ann");
    for _ in 0..7 {
        cluster.send(client, &change("guess", NEW));
        cluster.advance(1_000);
        assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::WrongPassword]);
    }
    cluster.send(client, &change(PASSWORD, NEW));
    assert_eq!(cluster.routes(client), []);
    cluster.advance(1_100);
    assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::None]);
}

#[test]
fn a_password_change_refused_by_the_log_has_no_effect() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.user(0, "ann");
    cluster.send(client, &change(PASSWORD, NEW));
    cluster.settle_until_proposed();
    cluster.refuse_proposals(&Refusal::Busy);
    assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::Busy]);
    let other = cluster.connect(0);
    assert_eq!(code(&cluster.ask(other, access("ann", PASSWORD, None))), ErrorCode::None);
}
