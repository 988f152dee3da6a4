//! Tests of registration modes, bans, password resets and deletions.

use bytes::Bytes;
use ovid_agent::Agent as _;

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Login, PasswordChange, Route, group, user};
use crate::service::{AccessCommand, CodeHash, Command, Registration, Target};

const INVITATION: &str = r#"{"accounts": {"registration": "invitation"}}"#;

fn with_code(name: &str, code: &str) -> Route {
    registration(name, Some(Login { token: Some(code.to_owned().into()), ..login(name) }))
}

fn by_token(name: &str, token: &Bytes) -> Route {
    Route {
        login: Some(Login { token: Some(token.clone()), ..login(name) }),
        ..user_route(name, None, user::Action::Access)
    }
}

/// The result of a request on a new connection.
fn attempt(cluster: &mut TestCluster, server: usize, route: Route) -> ErrorCode {
    let client = cluster.connect(server);
    code(&cluster.ask(client, route))
}

/// The results of two requests that reach different servers before either is committed.
fn race(cluster: &mut TestCluster, clients: [TestClient; 2], routes: [Route; 2]) -> Vec<ErrorCode> {
    for (client, route) in clients.into_iter().zip(routes) {
        cluster.send(client, &Route { id: 1, ..route });
    }
    clients
        .into_iter()
        .flat_map(|client| cluster.routes(client))
        .filter(|it| it.id == 1)
        .map(|it| code(&it))
        .collect()
}

#[test]
fn a_code_admits_its_number_of_users_until_it_expires_or_is_revoked() {
    let mut cluster = TestCluster::with(2, INVITATION);
    let add = |text: &str, lifetime_ms| AccessCommand::AddCode {
        code: CodeHash::of(text.as_bytes()),
        uses: 2,
        lifetime_ms,
    };
    for text in ["twice", "revoked", "other"] {
        cluster.admin(add(text, u64::MAX));
    }
    cluster.admin(add("expired", 1));
    cluster.admin(AccessCommand::RevokeCode { code: Some(CodeHash::of(b"revoked")) });
    for text in ["", "guessed", "expired", "revoked"] {
        assert_eq!(attempt(&mut cluster, 0, with_code("ann", text)), ErrorCode::Forbidden, "{text}");
    }
    assert_eq!(attempt(&mut cluster, 0, registration("old", None)), ErrorCode::Forbidden, "a 2017 client");
    assert_eq!(attempt(&mut cluster, 0, with_code("ann", " TWICE\n")), ErrorCode::None);
    assert_eq!(attempt(&mut cluster, 0, with_code("ann", "twice")), ErrorCode::NameTaken);
    cluster.admin(add("twice", u64::MAX));
    cluster.restart(1, INVITATION);
    let clients = [cluster.connect(0), cluster.connect(1)];
    let results = race(&mut cluster, clients, [with_code("bob", "twice"), with_code("cyd", "twice")]);
    assert_eq!(results, [ErrorCode::None, ErrorCode::Forbidden]);
    cluster.admin(AccessCommand::RevokeCode { code: None });
    cluster.restart(1, INVITATION);
    assert_eq!(attempt(&mut cluster, 1, with_code("cyd", "other")), ErrorCode::Forbidden);
}

#[test]
fn without_a_code_only_the_owner_of_a_name_learns_that_it_is_taken() {
    let mut cluster = TestCluster::with(1, INVITATION);
    let (valid, ann) = (cluster.invitation_code(), cluster.connect(0));
    assert_eq!(code(&cluster.ask(ann, with_code("ann", &valid))), ErrorCode::None);
    cluster.ask(ann, group_change(group::Action::Create, "tea", ""));
    for name in ["ann", "Ann", "tea", "free"] {
        let guess = user_route(name, Some("a guess"), user::Action::Register);
        assert_eq!(attempt(&mut cluster, 0, guess), ErrorCode::Forbidden, "{name}");
    }
    assert_eq!(attempt(&mut cluster, 0, registration("ann", None)), ErrorCode::NameTaken);
}

#[test]
fn the_mode_of_an_admin_overrides_the_configuration_for_every_kind_of_client() {
    const QUIRKS: &str = r#"{"quirks": true}"#;
    let passwordless = |name| user_route(name, None, user::Action::Register);
    let mut cluster = TestCluster::with(2, QUIRKS);
    assert_eq!(attempt(&mut cluster, 0, passwordless("old")), ErrorCode::None);
    let valid = cluster.invitation_code();
    cluster.admin(AccessCommand::SetRegistration { mode: Some(Registration::Closed) });
    cluster.restart(1, QUIRKS);
    for route in [with_code("ann", &valid), registration("ann", None), passwordless("ann")] {
        assert_eq!(attempt(&mut cluster, 1, route), ErrorCode::Forbidden);
    }
    // A lagging server may still propose the older `Command::Register`.
    cluster.record(Command::Register { name: "ann".to_owned(), email: None, hash: String::new() });
    assert_eq!(attempt(&mut cluster, 1, passwordless("old")), ErrorCode::None);
    cluster.admin(AccessCommand::Ban { user: cluster.user_id("old"), is_banned: true });
    assert_eq!(attempt(&mut cluster, 1, passwordless("old")), ErrorCode::Forbidden);
    cluster.admin(AccessCommand::SetRegistration { mode: None });
    cluster.restart(1, QUIRKS);
    cluster.user(1, "ann");
}

#[test]
fn only_new_passwords_need_the_minimum_length() {
    let mut cluster = TestCluster::with(1, r#"{"quirks": true, "accounts": {"password_length_min": 4}}"#);
    let register = |password| user_route("ann", password, user::Action::Register);
    for short in ["x", "äää", "a\u{308}a\u{308}"] {
        assert_eq!(attempt(&mut cluster, 0, register(Some(short))), ErrorCode::Invalid, "{short}");
    }
    assert_eq!(attempt(&mut cluster, 0, register(None)), ErrorCode::Forbidden);
    assert_eq!(attempt(&mut cluster, 0, register(Some("four"))), ErrorCode::None);
    cluster.record(Command::Register { name: "old".to_owned(), email: None, hash: "hash of x".to_owned() });
    let old = cluster.connect(0);
    assert_eq!(code(&cluster.ask(old, access("old", "x", Some(login("old"))))), ErrorCode::None);
    for (new, result) in [("abc", ErrorCode::Invalid), ("abcd", ErrorCode::None)] {
        let password_change = Some(PasswordChange { old: "x".to_owned(), new: new.to_owned() });
        assert_eq!(code(&cluster.ask(old, Route { password_change, ..Route::default() })), result);
    }
}

#[test]
fn a_new_name_must_differ_by_more_than_case_and_old_ones_keep_working() {
    let mut cluster = TestCluster::new(2);
    let create = |name| group_change(group::Action::Create, name, "");
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(1, "bob"));
    let hash = format!("hash of {PASSWORD}");
    cluster.record(Command::Register { name: "Ann".to_owned(), email: None, hash });
    let won_once = [ErrorCode::None, ErrorCode::NameTaken];
    assert_eq!(race(&mut cluster, [ann, bob], [create("tea"), create("Tea")]), won_once);
    let clients = [cluster.connect(0), cluster.connect(1)];
    assert_eq!(race(&mut cluster, clients, [registration("cyd", None), registration("Cyd", None)]), won_once);
    cluster.restart(1, "{}");
    for level in [1, 2] {
        cluster.servers[1].messenger.set_feature_level(level);
        let twin = cluster.log_in(1, "Ann", login("Ann"));
        for name in ["ANN", "TEA"] {
            assert_eq!(attempt(&mut cluster, 1, registration(name, None)), ErrorCode::NameTaken);
            assert_eq!(code(&cluster.ask(twin, create(name))), ErrorCode::NameTaken);
        }
    }
    cluster.ask(ann, group_change(group::Action::Delete, "tea", ""));
    cluster.admin(AccessCommand::Delete { user: cluster.user_id("bob") });
    for name in ["TEA", "Bob"] {
        cluster.user(1, name);
    }
}

#[test]
fn a_ban_a_reset_and_a_deletion_end_sessions_and_tokens_for_good() {
    for (case, with_password) in
        [ErrorCode::Forbidden, ErrorCode::WrongPassword, ErrorCode::WrongPassword].into_iter().enumerate()
    {
        let mut cluster = TestCluster::new(2);
        let (first, bob) = (cluster.connect(0), cluster.user(0, "bob"));
        let welcome = cluster.ask(first, registration("ann", Some(login("ann")))).welcome.expect("a welcome");
        let (token, second) = (welcome.token.expect("a token"), cluster.connect(1));
        assert_eq!(code(&cluster.ask(second, by_token("ann", &token))), ErrorCode::None);
        let user = cluster.user_id("ann");
        let commands = [
            AccessCommand::Ban { user, is_banned: true },
            AccessCommand::ResetPassword { user, hash: "hash of new".to_owned() },
            AccessCommand::Delete { user },
        ];
        cluster.admin(commands[case].clone());
        assert_eq!([first, second, bob].map(|client| cluster.is_hung_up(client)), [true, true, false]);
        cluster.restart(1, "{}");
        assert_eq!(attempt(&mut cluster, 1, by_token("ann", &token)), ErrorCode::WrongPassword, "{case}");
        assert_eq!(attempt(&mut cluster, 1, access("ann", PASSWORD, None)), with_password, "{case}");
        cluster.admin(AccessCommand::Ban { user, is_banned: false });
        cluster.restart(1, "{}");
        let back = [access("ann", PASSWORD, None), access("ann", "new", None), registration("ann", None)];
        assert_eq!(attempt(&mut cluster, 1, back[case].clone()), ErrorCode::None, "{case}");
        assert_eq!(attempt(&mut cluster, 1, by_token("ann", &token)), ErrorCode::WrongPassword, "{case}");
    }
}

#[test]
fn requests_in_flight_do_not_get_past_a_ban() {
    let mut cluster = TestCluster::new(1);
    let (bob, _) = (cluster.user(0, "bob"), cluster.user(0, "ann"));
    let (user, late) = (cluster.user_id("ann"), cluster.connect(0));
    cluster.send(late, &access("ann", PASSWORD, None));
    cluster.admin(AccessCommand::Ban { user, is_banned: true });
    assert_eq!(cluster.routes(late).iter().map(code).collect::<Vec<_>>(), [ErrorCode::Forbidden]);
    let to = Target::User(cluster.user_id("bob"));
    cluster.record(Command::Post {
        from: user,
        to,
        client: None,
        timestamp: String::new(),
        payload: "late".into(),
    });
    cluster.record(Command::Unregister { user });
    assert_eq!(cluster.texts(bob), [""; 0]);
    assert_eq!(attempt(&mut cluster, 0, registration("ann", None)), ErrorCode::NameTaken);
}

#[test]
fn a_log_of_level_1_gets_no_new_records_and_its_restrictions_still_hold() {
    let mut cluster = TestCluster::with(1, r#"{"accounts": {"group_invitations": true}}"#);
    cluster.servers[0].messenger.set_feature_level(1);
    let (ann, _) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    assert_eq!(code(&cluster.ask(ann, group_change(group::Action::Create, "tea", ""))), ErrorCode::None);
    for list in ["tea", "(blocked)"] {
        assert_eq!(
            code(&cluster.ask(ann, group_change(group::Action::Adduser, list, "bob"))),
            ErrorCode::Forbidden
        );
    }
    cluster.restart(0, INVITATION);
    cluster.servers[0].messenger.set_feature_level(1);
    assert_eq!(attempt(&mut cluster, 0, with_code("cyd", "any")), ErrorCode::Forbidden);
}
