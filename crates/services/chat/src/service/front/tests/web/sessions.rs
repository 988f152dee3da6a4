//! Tests of logging out, of closed pages, and of names that URLs cannot contain.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ovid_agent::{Input, NetworkEvent};

use super::*;
use crate::proto::{ErrorCode, Login, group};
use crate::service::Command;

/// Logs in to server 0, and returns the cookie.
fn cookie_of(cluster: &mut TestCluster, nick: &str) -> String {
    let (body, mut cookie) = (json!({ "nick": nick, "password": PASSWORD }), String::new());
    browse(cluster, &mut cookie, HttpRequest::new("POST", "/v1/session").with_json(&body));
    cookie
}

fn resume(cluster: &mut TestCluster, server: usize, cookie: &str) -> Result<User, u16> {
    let exchange = cluster.send_http(server, &resumption().with_header("cookie", cookie));
    let response = cluster.response(server, exchange);
    let token = response.read::<Value>().expect("JSON")["token"].as_str().ok_or(response.status)?.to_owned();
    Ok(User { server, token })
}

#[test]
fn logging_out_revokes_the_cookie_on_all_servers_and_no_other_login() {
    for has_session in [true, false] {
        let mut cluster = TestCluster::with(2, WEB);
        cluster.user(0, "ann");
        let [copy, phone] = [(); 2].map(|()| cookie_of(&mut cluster, "ann"));
        let thief = resume(&mut cluster, 1, &copy).expect("the cookie is valid");
        if !has_session {
            cluster.restart(0, WEB);
        }
        let logout = HttpRequest::new("DELETE", "/v1/session");
        assert_eq!(browse(&mut cluster, &mut copy.clone(), logout).status, 204);
        assert_eq!(thief.ask(&mut cluster, "GET", "/v1/channels", &Value::Null).0, 401);
        for server in [0, 1, 1] {
            assert_eq!(resume(&mut cluster, server, &copy).err(), Some(401));
            assert_eq!(resume(&mut cluster, server, &phone).err(), None);
            cluster.restart(server, WEB);
        }
        let again = cookie_of(&mut cluster, "ann");
        assert_eq!(resume(&mut cluster, 1, &again).err(), None, "a login in the same millisecond is valid");
    }
}

#[test]
fn a_cookie_cannot_be_traded_for_a_token_that_outlasts_the_logout() {
    let mut cluster = TestCluster::with(1, WEB);
    cluster.user(0, "ann");
    let cookie = cookie_of(&mut cluster, "ann");
    let credential = URL_SAFE_NO_PAD.decode(cookie.split_once('~').expect("a credential").1).expect("base64");
    let (client, token) = (cluster.connect(0), Some(credential["ann:".len()..].to_vec().into()));
    let answer = cluster.ask(client, access("ann", "", Some(Login { token, ..Login::default() })));
    assert_eq!(code(&answer), ErrorCode::WrongPassword);
}

#[test]
fn a_cookie_from_before_the_upgrade_is_resumed_and_can_be_revoked() {
    let mut cluster = TestCluster::with(2, WEB);
    cluster.user(0, "ann");
    ovid_agent::Agent::set_feature_level(&mut cluster.servers[0].messenger, 2);
    let cookie = cookie_of(&mut cluster, "ann");
    let ann = resume(&mut cluster, 1, &cookie).expect("the cookie is valid");
    assert_eq!(ann.ask(&mut cluster, "DELETE", "/v1/session", &Value::Null).0, 204);
    assert_eq!(resume(&mut cluster, 0, &cookie).err(), Some(401));
}

#[test]
fn a_user_goes_offline_within_a_minute_of_closing_the_page_and_can_resume() {
    let mut cluster = TestCluster::with(2, WEB);
    let (ann, bob) = (cluster.user(0, "ann"), register(&mut cluster, 1, "bob"));
    cluster.ask(ann, post("bob", "hello", None));
    cluster.close(ann);
    let cookie = cookie_of(&mut cluster, "ann");
    let exchange =
        cluster.send_http(0, &HttpRequest::new("GET", "/v1/events").with_header("cookie", &cookie));
    cluster.advance(60_000);
    assert_eq!(bob.get(&mut cluster, "/v1/people/ann")["online"], true);
    cluster.input(0, Input::Outside(NetworkEvent::HttpClosed { exchange }));
    cluster.advance(41_000);
    assert_eq!(bob.get(&mut cluster, "/v1/people/ann")["online"], false);
    assert_eq!(resume(&mut cluster, 0, &cookie).err(), None);
}

#[test]
fn a_name_with_a_cluster_tag_is_refused_and_not_cut_short() {
    let mut cluster = TestCluster::with(1, WEB);
    let form = json!({ "nick": "carol@example.com", "password": PASSWORD, "register": true });
    assert_eq!(log_in(&mut cluster, 0, &form).err(), Some(400));
    let irc = cluster.connect_irc(0);
    let lines = cluster.irc(irc, &format!("PASS :register:{PASSWORD}\nNICK carol[m]\nUSER carol 0 * :x"));
    assert!(lines.iter().any(|line| line.contains("a name must have")), "{lines:?}");
    register(&mut cluster, 0, "carol");
}

#[test]
fn new_names_of_dots_are_refused_and_existing_ones_work() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = cluster.user(0, "ann");
    for name in [".", ".."] {
        let form = json!({ "nick": name, "password": PASSWORD, "register": true });
        assert_eq!(log_in(&mut cluster, 0, &form).err(), Some(400));
        assert_eq!(
            code(&cluster.ask(ann, group_change(group::Action::Create, name, ""))),
            ErrorCode::Invalid
        );
    }
    cluster.record(Command::Register { name: "..".into(), email: None, hash: format!("hash of {PASSWORD}") });
    cluster.restart(0, WEB);
    let old = log_in(&mut cluster, 0, &json!({ "nick": "..", "password": PASSWORD })).expect("a log-in");
    let bob = register(&mut cluster, 0, "bob");
    assert_eq!(bob.ask(&mut cluster, "POST", "/v1/people/@../messages", &json!({ "text": "hi" })).0, 201);
    assert_eq!(old.texts(&mut cluster, "/v1/people/bob/messages"), ["hi"]);
}
