//! Tests of the web page and the HTTP API.

mod history;
mod retries;
mod sessions;

use ovid_agent::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::super::test_cluster::*;
use crate::service::{AccessCommand, UserId};

const WEB: &str = r#"{"irc": "127.0.0.1:6667", "http": "127.0.0.1:8080"}"#;

/// An HTTP user of one server.
struct User {
    server: usize,
    token: String,
}

impl User {
    fn request(&self, method: &str, target: &str) -> HttpRequest {
        HttpRequest::new(method, target).with_header("authorization", format!("Bearer {}", self.token))
    }

    fn ask(&self, cluster: &mut TestCluster, method: &str, target: &str, body: &Value) -> (u16, Value) {
        let request = self.request(method, target);
        let request = if body.is_null() { request } else { request.with_json(body) };
        let exchange = cluster.send_http(self.server, &request);
        let response = cluster.response(self.server, exchange);
        (response.status, response.read().unwrap_or_default())
    }

    fn get(&self, cluster: &mut TestCluster, target: &str) -> Value {
        let exchange = cluster.send_http(self.server, &self.request("GET", target));
        let response = cluster.response(self.server, exchange);
        assert_eq!(response.status, 200, "{target}: {response:?}");
        response.read().expect("JSON")
    }

    fn texts(&self, cluster: &mut TestCluster, target: &str) -> Vec<String> {
        let answer = self.get(cluster, target);
        let messages = answer["messages"].as_array().expect("messages").iter();
        messages.map(|message| message["text"].as_str().expect("text").to_owned()).collect()
    }
}

fn log_in(cluster: &mut TestCluster, server: usize, body: &Value) -> Result<User, u16> {
    let exchange = cluster.send_http(server, &HttpRequest::new("POST", "/v1/session").with_json(body));
    let response = cluster.response(server, exchange);
    let answer: Value = response.read().expect("JSON");
    let token = answer["token"].as_str().ok_or(response.status)?.to_owned();
    Ok(User { server, token })
}

fn register(cluster: &mut TestCluster, server: usize, name: &str) -> User {
    log_in(cluster, server, &json!({ "nick": name, "password": "sesame", "register": true }))
        .expect("a successful registration")
}

#[test]
fn web_native_and_irc_clients_exchange_messages() {
    let mut cluster = TestCluster::with(2, WEB);
    let ann = register(&mut cluster, 0, "Ann.Lee");
    let bob = cluster.user(1, "bob");
    let stream = cluster.send_http(0, &ann.request("GET", "/v1/events"));
    assert_eq!(ann.texts(&mut cluster, "/v1/people/bob/messages"), [""; 0]);
    let (status, posted) =
        ann.ask(&mut cluster, "POST", "/v1/people/bob/messages", &json!({ "text": "a\nb" }));
    assert_eq!((status, &posted["from"], &posted["id"]), (201, &json!("Ann.Lee"), &json!("1-1")));
    assert_eq!(cluster.texts(bob), ["a\nb"]);
    cluster.ask(bob, post("Ann.Lee", "/me nods", None));
    let events = cluster.response(0, stream).body;
    let events = str::from_utf8(&events).expect("text");
    assert!(
        events.contains(r#""from":"bob""#) && events.contains(r#""kind":"action","text":"nods""#),
        "{events}"
    );

    let irc = cluster.connect_irc(1);
    cluster.irc(irc, "PASS register:sesame\nNICK zoe\nUSER zoe 0 * :x");
    assert_eq!(ann.ask(&mut cluster, "PUT", "/v1/channels/Tea", &Value::Null).0, 200);
    assert_eq!(ann.ask(&mut cluster, "PUT", "/v1/channels/Tea/members/zoe", &Value::Null).0, 204);
    assert!(
        cluster.irc(irc, "").iter().any(|line| line.ends_with("JOIN #^tea")),
        "capitals are escaped in IRC names"
    );
    cluster.irc(irc, "PRIVMSG #^tea :hello");
    assert_eq!(ann.texts(&mut cluster, "/v1/channels/Tea/messages"), ["hello"]);
    let channel = ann.get(&mut cluster, "/v1/channels/Tea");
    let members = channel["members"].as_array().expect("members").iter().map(|member| &member["nick"]);
    assert_eq!(members.collect::<Vec<_>>(), [&json!("Ann.Lee"), &json!("zoe")]);
    assert_eq!(ann.texts(&mut cluster, "/v1/search?q=HELLO"), ["hello"]);
    assert_eq!(ann.ask(&mut cluster, "DELETE", "/v1/channels/Tea", &Value::Null).0, 204);
    assert_eq!(
        ann.ask(&mut cluster, "GET", "/v1/channels/Tea", &Value::Null).0,
        404,
        "she is no longer a member"
    );
}

#[test]
fn messages_stay_unread_until_the_page_marks_them() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = cluster.user(0, "ann");
    let bob = register(&mut cluster, 0, "bob");
    assert_eq!(bob.ask(&mut cluster, "DELETE", "/v1/session", &Value::Null).0, 204);
    for text in ["one", "two", "three"] {
        cluster.ask(ann, post("bob", text, None));
    }
    let bob = log_in(&mut cluster, 0, &json!({ "nick": "bob", "password": "sesame" }))
        .expect("a successful log-in");
    assert_eq!(bob.get(&mut cluster, "/v1/conversations")[0]["unread"], 3);
    let last = bob.get(&mut cluster, "/v1/people/ann/messages")["messages"][1].take();
    for id in [Value::Null, json!("two")] {
        let mark = json!({ "id": id, "time_ms": last["time_ms"] });
        assert_eq!(bob.ask(&mut cluster, "PUT", "/v1/people/ann/read", &mark).0, 400, "{id}");
    }
    let mark = json!({ "id": last["id"], "time_ms": last["time_ms"] });
    assert_eq!(bob.ask(&mut cluster, "PUT", "/v1/people/ann/read", &mark).0, 204);
    cluster.advance(200);
    let conversations = bob.get(&mut cluster, "/v1/conversations");
    assert_eq!((&conversations[0]["name"], &conversations[0]["unread"]), (&json!("ann"), &json!(1)));
    assert_eq!(bob.texts(&mut cluster, "/v1/people/ann/messages"), ["one", "two", "three"]);
}

#[test]
fn a_message_is_posted_once_although_its_outcome_was_unknown() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = register(&mut cluster, 0, "ann");
    let bob = cluster.user(0, "bob");
    let say = |text: &str| ann.request("POST", "/v1/people/bob/messages").with_json(&json!({ "text": text }));
    // The log commits the message, but the leader fails before reporting that.
    let exchange = cluster.send_http(0, &say("one"));
    cluster.lose_answers();
    assert!([200, 201].contains(&cluster.response(0, exchange).status));
    let exchange = cluster.send_http(0, &say("two"));
    assert_eq!(cluster.response(0, exchange).status, 201);
    assert_eq!(cluster.texts(bob), ["one", "two"]);
}

#[test]
fn pending_requests_of_a_session_are_limited() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = register(&mut cluster, 0, "ann");
    cluster.user(0, "bob");
    cluster.is_up = false;
    let say = ann.request("POST", "/v1/people/bob/messages").with_json(&json!({ "text": "hello" }));
    let all: Vec<_> = (0..50).map(|_| cluster.send_http(0, &say)).collect();
    assert_eq!(cluster.response(0, all[49]).status, 429);
    cluster.is_up = true;
    assert_eq!(cluster.response(0, all[20]).status, 201);
}

#[test]
fn wrong_passwords_are_refused() {
    let mut cluster = TestCluster::with(1, WEB);
    register(&mut cluster, 0, "ann");
    for (name, password, status) in [("ann", "wrong", 403), ("zoe", "sesame", 403), ("ann", "", 400)] {
        let body = json!({ "nick": name, "password": password });
        assert_eq!(log_in(&mut cluster, 0, &body).err(), Some(status), "{name}");
    }
    let again = json!({ "nick": "ann", "password": "sesame", "register": true });
    assert_eq!(log_in(&mut cluster, 0, &again).err(), Some(409), "the name is taken");
}

#[test]
fn a_page_searches_while_the_archive_is_down() {
    let mut cluster =
        TestCluster::with(1, r#"{"http": "127.0.0.1:8080", "archive": "postgres://localhost/down"}"#);
    let ann = register(&mut cluster, 0, "ann");
    for name in ["bob", "eve"] {
        let client = cluster.user(0, name);
        cluster.ask(client, post("ann", &format!("tea with {name}"), None));
    }
    assert_eq!(ann.texts(&mut cluster, "/v1/search?q=TEA"), ["tea with eve", "tea with bob"]);
    assert_eq!(ann.texts(&mut cluster, "/v1/search?q=tea&in=bob"), ["tea with bob"]);
    assert_eq!(ann.ask(&mut cluster, "GET", "/v1/search?q=tea&in=carl", &Value::Null).0, 404);
}

/// Sends a request as a browser does, and stores the cookie that the response sets.
fn browse(cluster: &mut TestCluster, cookie: &mut String, request: HttpRequest) -> HttpResponse {
    let exchange = cluster.send_http(0, &request.with_header("cookie", cookie.clone()));
    let response = cluster.response(0, exchange);
    if let Some(new) = response.header("set-cookie").and_then(|new| new.split(';').next()) {
        new.clone_into(cookie);
    }
    response
}

fn resumption() -> HttpRequest {
    HttpRequest::new("POST", "/v1/session").with_json(&json!({ "resume": true }))
}

/// Returns a cluster whose server has restarted, and ann's log-in cookie from before the restart.
fn restarted() -> (TestCluster, String) {
    let (mut cluster, mut cookie) = (TestCluster::with(1, WEB), String::new());
    let body = json!({ "nick": "Ann.Lee", "password": "sesame", "register": true });
    browse(&mut cluster, &mut cookie, HttpRequest::new("POST", "/v1/session").with_json(&body));
    cluster.restart(0, WEB);
    (cluster, cookie)
}

#[test]
fn a_login_survives_a_restart_and_all_tabs_share_the_new_session() {
    let (mut cluster, mut cookie) = restarted();
    let service: Value =
        browse(&mut cluster, &mut cookie, HttpRequest::new("GET", "/v1/service")).read().expect("JSON");
    assert_eq!((&service["own"], &service["resumable"]), (&Value::Null, &json!(true)));
    let mut forged = format!("{}AAAA", &cookie[..cookie.len() - 4]);
    assert_eq!(browse(&mut cluster, &mut forged, resumption()).status, 401);
    let tabs = [(); 2].map(|()| cluster.send_http(0, &resumption().with_header("cookie", cookie.clone())));
    let [one, other] = tabs.map(|tab| cluster.response(0, tab).read::<Value>().expect("JSON"));
    assert_eq!((&one["own"]["nick"], &one["token"]), (&json!("Ann.Lee"), &other["token"]));
    browse(&mut cluster, &mut cookie, resumption());
    assert_eq!(browse(&mut cluster, &mut cookie, HttpRequest::new("PUT", "/v1/channels/tea")).status, 200);
    cluster.restart(0, WEB);
    assert_eq!(browse(&mut cluster, &mut cookie, resumption()).status, 201, "and a second restart");
}

#[test]
fn a_login_is_kept_while_the_cluster_cannot_verify_it() {
    let (mut cluster, mut cookie) = restarted();
    cluster.is_up = false;
    let exchange = cluster.send_http(0, &resumption().with_header("cookie", cookie.clone()));
    cluster.advance(30_000);
    let response = cluster.response(0, exchange);
    assert_eq!((response.status, response.header("set-cookie")), (503, None));
    cluster.is_up = true;
    assert_eq!(browse(&mut cluster, &mut cookie, resumption()).status, 201);
}

#[test]
fn logging_out_after_a_restart_deletes_the_cookie() {
    let (mut cluster, mut cookie) = restarted();
    browse(&mut cluster, &mut cookie, HttpRequest::new("DELETE", "/v1/session"));
    assert_eq!(browse(&mut cluster, &mut cookie, resumption()).status, 401);
}

#[test]
fn a_ban_a_new_password_or_a_deletion_ends_a_login() {
    let commands: [fn(UserId) -> AccessCommand; 3] = [
        |user| AccessCommand::Ban { user, is_banned: true },
        |user| AccessCommand::ResetPassword { user, hash: "hash of another".to_owned() },
        |user| AccessCommand::Delete { user },
    ];
    for command in commands {
        let (mut cluster, mut cookie) = restarted();
        assert_eq!(browse(&mut cluster, &mut cookie, resumption()).status, 201);
        cluster.admin(command(cluster.user_id("Ann.Lee")));
        assert_eq!(browse(&mut cluster, &mut cookie, HttpRequest::new("GET", "/v1/channels")).status, 401);
        assert_eq!(browse(&mut cluster, &mut cookie, resumption()).status, 401);
        assert!(cookie.ends_with('='), "the cookie is deleted: {cookie}");
    }
}

#[test]
fn a_web_client_registers_with_an_invitation_code() {
    let mut cluster =
        TestCluster::with(1, r#"{"http": "127.0.0.1:8080", "accounts": {"registration": "invitation"}}"#);
    let nobody = User { server: 0, token: String::new() };
    assert_eq!(nobody.get(&mut cluster, "/v1/service")["registration"], "invitation");
    let code = cluster.invitation_code();
    for (invitation, error) in [("", Some(403)), ("wrong", Some(403)), (&code, None)] {
        let body = json!({ "nick": "ann", "password": "sesame", "register": true, "invitation": invitation });
        assert_eq!(log_in(&mut cluster, 0, &body).err(), error, "{invitation}");
    }
}

#[test]
fn web_and_irc_clients_change_a_password_that_an_admin_has_reset() {
    let mut cluster = TestCluster::with(2, WEB);
    register(&mut cluster, 0, "ann");
    cluster
        .admin(AccessCommand::ResetPassword { user: cluster.user_id("ann"), hash: "hash of reset".into() });
    let enter =
        |cluster: &mut _, password| log_in(cluster, 0, &json!({ "nick": "ann", "password": password }));
    let [ann, other] = [(); 2].map(|()| enter(&mut cluster, "reset").expect("a log-in"));
    for (body, status) in [
        (json!({ "password": "my own" }), 400),
        (json!({ "pasword": "my own" }), 400),
        (json!({ "password": "my own", "old_password": "reset", "away": "lunch" }), 400),
        (json!({ "password": "", "old_password": "reset" }), 400),
        (json!({ "password": "my own", "old_password": "wrong" }), 403),
        (json!({ "password": "my own", "old_password": "reset" }), 200),
    ] {
        assert_eq!(ann.ask(&mut cluster, "PATCH", "/v1/session", &body).0, status, "{body}");
    }
    for session in [ann, other] {
        assert_eq!(session.ask(&mut cluster, "GET", "/v1/channels", &Value::Null).0, 401);
    }
    assert_eq!(enter(&mut cluster, "reset").err(), Some(403));

    let irc = cluster.connect_irc(1);
    cluster.irc(irc, "PASS :my own\nNICK ann\nUSER ann 0 * :x");
    for (line, reply) in [
        ("PASSWORD my own new", " 461 "),
        ("PASSWORD wrong :a third", " 464 "),
        (r"PASSWORD my\sown :a third", "Your password is changed"),
    ] {
        let lines = cluster.irc(irc, line);
        assert!(lines.iter().any(|line| line.contains(reply)), "{line}: {lines:?}");
    }
    assert_eq!(
        [enter(&mut cluster, "a third").err(), enter(&mut cluster, "my own").err()],
        [None, Some(403)]
    );
}

#[test]
fn the_conversations_with_a_deleted_user_and_with_the_new_owner_of_the_name_stay_apart() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = register(&mut cluster, 0, "ann");
    let irc = cluster.connect_irc(0);
    cluster.irc(irc, "PASS sesame\nNICK ann\nUSER ann 0 * :x");
    let say = |cluster: &mut _, to: &str| {
        ann.ask(cluster, "POST", &format!("/v1/people/{to}/messages"), &json!({ "text": "hello" })).0
    };
    let old = cluster.user(0, "bob");
    cluster.ask(old, post("ann", "first bob", None));
    assert_eq!(say(&mut cluster, "bob"), 201);
    cluster.admin(AccessCommand::Delete { user: cluster.user_id("bob") });
    assert_eq!(ann.texts(&mut cluster, "/v1/people/bob/messages"), ["first bob", "hello"]);
    let new = cluster.user(0, "bob");
    cluster.ask(new, post("ann", "second bob", None));

    let listed = ann.get(&mut cluster, "/v1/conversations");
    assert_eq!([&listed[0]["name"], &listed[1]["name"]], ["bob", "bob~1"]);
    assert_eq!(ann.texts(&mut cluster, "/v1/people/bob/messages"), ["second bob"]);
    let old = ann.get(&mut cluster, "/v1/people/bob~1/messages")["messages"].take();
    assert_eq!([&old[0]["text"], &old[0]["from"], &old[1]["to"]], ["first bob", "bob~1", "bob~1"]);
    assert_eq!(say(&mut cluster, "bob~1"), 404);
    let lines = cluster.irc(irc, "");
    assert_eq!(
        lines.iter().filter(|line| line.ends_with("the deleted bob is bob~1")).count(),
        1,
        "{lines:?}"
    );
}

#[test]
fn the_first_message_to_the_new_owner_of_a_name_is_refused_once() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = register(&mut cluster, 0, "ann");
    let say = |cluster: &mut _| ann.ask(cluster, "POST", "/v1/people/bob/messages", &json!({ "text": "hi" }));
    cluster.user(0, "bob");
    assert_eq!(say(&mut cluster).0, 201);
    cluster.admin(AccessCommand::Delete { user: cluster.user_id("bob") });
    let new = cluster.user(0, "bob");
    let (status, refusal) = say(&mut cluster);
    assert!(status == 403 && refusal.to_string().contains("bob is a new user"), "{status} {refusal}");
    assert_eq!(cluster.texts(new), [""; 0]);
    assert_eq!((say(&mut cluster).0, cluster.texts(new)), (201, vec!["hi".to_owned()]));
}

#[test]
fn a_message_that_waits_for_a_majority_gets_a_remark_and_then_its_id() {
    let mut cluster = TestCluster::with(1, WEB);
    let ann = register(&mut cluster, 0, "ann");
    cluster.user(0, "bob");
    let stream = cluster.send_http(0, &ann.request("GET", "/v1/events"));
    cluster.is_up = false;
    let request = ann.request("POST", "/v1/people/bob/messages").with_json(&json!({ "text": "hi" }));
    let exchange = cluster.send_http(0, &request);
    cluster.advance(16_000);
    assert!(String::from_utf8_lossy(&cluster.response(0, stream).body).contains("no majority"));
    assert!(cluster.problems(0)[0].starts_with("chat keeps refusing requests"), "{:?}", cluster.problems(0));
    cluster.is_up = true;
    assert_eq!(cluster.response(0, exchange).read::<Value>().expect("JSON")["id"], "1-1");
    cluster.advance(6_000);
    assert_eq!(cluster.problems(0), [""; 0]);
}
