//! Tests the web front end, together with IRC clients, against the in-memory service of `IrcServer`.

use ovid_agent::{Agent, Conn, Exchange, HttpRequest, Input, NetworkEvent, PortId};
use serde_json::{Value, json};

use super::STREAMS_MAX;
use crate::tests::Lab;

impl Lab {
    fn send(&mut self, request: &HttpRequest) -> Exchange {
        self.exchanges += 1;
        let exchange = Exchange(self.exchanges);
        self.input(Input::Outside(NetworkEvent::HttpRequest { port: PortId(2), exchange, request }));
        exchange
    }

    /// Sends a request and returns the response's status and body.
    fn ask(&mut self, token: &str, method: &str, target: &str, body: &Value) -> (u16, Value) {
        let request =
            HttpRequest::new(method, target).with_header("authorization", format!("Bearer {token}"));
        let request = if body.is_null() { request } else { request.with_json(body) };
        let exchange = self.send(&request);
        let response = &self.responses[&exchange];
        (response.status, response.read().unwrap_or_default())
    }

    fn get(&mut self, token: &str, target: &str) -> Value {
        let (status, body) = self.ask(token, "GET", target, &Value::Null);
        assert_eq!(status, 200, "{target}: {body}");
        body
    }

    fn enter(&mut self, nick: &str) -> String {
        let (status, body) = self.ask("", "POST", "/v1/session", &json!({ "nick": nick }));
        assert_eq!((status, &body["own"]["nick"]), (201, &json!(nick)), "{body}");
        body["token"].as_str().expect("a token").to_owned()
    }

    fn post(&mut self, token: &str, place: &str, text: &str) -> Value {
        let (status, body) =
            self.ask(token, "POST", &format!("/v1/{place}/messages"), &json!({ "text": text }));
        assert_eq!(status, 201, "{body}");
        body
    }

    /// Opens an event stream. `after` is the id of the last event that the client has seen.
    fn listen(&mut self, token: &str, after: &str) -> Exchange {
        let request = HttpRequest::new("GET", "/v1/events")
            .with_header("authorization", format!("Bearer {token}"))
            .with_header("last-event-id", after);
        let exchange = self.send(&request);
        let body = self.responses[&exchange].body.to_vec();
        self.streams.insert(exchange, String::from_utf8(body).expect("text"));
        exchange
    }

    /// The id, type and data of each event received since the last call.
    fn events(&mut self, stream: Exchange) -> Vec<(String, String, Value)> {
        let text = self.streams.insert(stream, String::new()).unwrap_or_default();
        let part = |event: &str, name: &str| {
            event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned()
        };
        let events = text.split_terminator("\n\n").map(|event| {
            let data = serde_json::from_str(&part(event, "data: ")).expect("JSON");
            (part(event, "id: "), part(event, "event: "), data)
        });
        events.collect()
    }

    fn irc_user(&mut self, nick: &str) -> Conn {
        let conn = self.connect(self.exchanges + 100);
        self.say(conn, &format!("NICK {nick}\nUSER {nick} 0 * :{nick}\nJOIN #tea"));
        conn
    }
}

fn texts(answer: &Value) -> Vec<&str> {
    let messages = answer["messages"].as_array().expect("messages");
    messages.iter().filter_map(|message| message["text"].as_str()).collect()
}

#[test]
fn a_web_client_and_an_irc_client_share_a_channel() {
    let mut lab = Lab::with("{}");
    let ann = lab.enter("ann");
    let bob = lab.irc_user("bob");
    let (status, channel) = lab.ask(&ann, "PUT", "/v1/channels/tea", &Value::Null);
    assert_eq!((status, &channel["name"], &channel["size"]), (200, &json!("#tea"), &json!(2)));
    let stream = lab.listen(&ann, "");
    assert_eq!(lab.events(stream)[0].1, "hello");

    assert_eq!(lab.say(bob, "")[0], ":ann!web@0.0.0.0 JOIN #tea");
    lab.say(bob, "PRIVMSG #tea :hello\nPRIVMSG #tea :\u{1}ACTION waves\u{1}");
    let events = lab.events(stream);
    let said: Vec<_> =
        events.iter().map(|(_, name, data)| (name.as_str(), &data["kind"], &data["text"])).collect();
    assert_eq!(
        said,
        [("message", &json!("message"), &json!("hello")), ("message", &json!("action"), &json!("waves"))]
    );

    lab.post(&ann, "channels/%23tea", "one\ntwo");
    lab.post(&ann, "people/bob", "psst");
    let lines = lab.say(bob, "PING x");
    let from = ":ann!web@0.0.0.0 PRIVMSG";
    let expected = [format!("{from} #tea :one"), format!("{from} #tea :two"), format!("{from} bob :psst")];
    assert_eq!(lines[lines.len() - 4..lines.len() - 1], expected, "{lines:?}");
    assert_eq!(lab.events(stream).len(), 2, "the session's other browser tabs get the messages too");

    lab.ask(&ann, "DELETE", "/v1/session", &Value::Null);
    assert!(lab.say(bob, "PING x")[0].starts_with(":ann!web@0.0.0.0 QUIT"));
    assert_eq!((lab.events(stream)[0].1.as_str(), lab.ended.as_slice()), ("ended", [stream].as_slice()));
    assert_eq!(lab.ask(&ann, "GET", "/v1/channels", &Value::Null).0, 401);
}

#[test]
fn messages_can_be_paginated_and_searched() {
    let mut lab = Lab::with("{}");
    let (ann, bob) = (lab.enter("ann"), lab.enter("bob"));
    for token in [&ann, &bob] {
        lab.ask(token, "PUT", "/v1/channels/tea", &Value::Null);
    }
    for number in 1..=9 {
        lab.wait(1);
        lab.post(&ann, "channels/tea", &format!("number {number}"));
    }
    lab.wait(1);
    lab.post(&bob, "people/ann", "Number ten");
    let last = lab.get(&bob, "/v1/channels/tea/messages?limit=3");
    assert_eq!(texts(&last), ["number 7", "number 8", "number 9"]);
    let id = last["messages"][0]["id"].as_str().expect("an id").to_owned();
    for (query, expected) in [
        (format!("before={id}&limit=2"), vec!["number 5", "number 6"]),
        (format!("after={id}"), vec!["number 8", "number 9"]),
        (format!("around={id}&limit=3"), vec!["number 6", "number 7", "number 8"]),
    ] {
        assert_eq!(texts(&lab.get(&bob, &format!("/v1/channels/tea/messages?{query}"))), expected);
    }

    let found = lab.get(&bob, "/v1/search?q=NUMBER+ann&limit=2");
    assert_eq!((texts(&found), &found["complete"]), (vec!["number 9", "number 8"], &json!(false)));
    assert_eq!(texts(&lab.get(&ann, "/v1/search?q=number&in=bob")), ["Number ten"]);
    let carl = lab.enter("carl");
    assert_eq!(texts(&lab.get(&carl, "/v1/people/ann/messages")), [""; 0]);
    assert_eq!(lab.ask(&carl, "GET", "/v1/search?q=number&in=%23tea", &Value::Null).0, 404);
    assert_eq!(
        texts(&lab.get(&carl, "/v1/search?q=number")),
        [""; 0],
        "a search finds only readable messages"
    );
    assert_eq!(lab.ask(&carl, "GET", "/v1/channels/tea/messages", &Value::Null).0, 404);

    let all = lab.get(&bob, "/v1/conversations");
    let names: Vec<_> =
        all.as_array().expect("a list").iter().map(|it| (&it["name"], &it["unread"])).collect();
    assert_eq!(names, [(&json!("ann"), &json!(0)), (&json!("#tea"), &json!(9))]);
    let mark = json!({ "id": id, "time_ms": last["messages"][0]["time_ms"] });
    assert_eq!(lab.ask(&bob, "PUT", "/v1/channels/tea/read", &mark).0, 204);
    assert_eq!(lab.get(&bob, "/v1/conversations")[1]["unread"], 2);
}

#[test]
fn a_page_says_whether_there_is_more() {
    let mut lab = Lab::with("{}");
    let (ann, _) = (lab.enter("ann"), lab.enter("bob"));
    let ids: Vec<Value> =
        (0..6).map(|number| lab.post(&ann, "people/bob", &number.to_string())["id"].take()).collect();
    let id = |number: usize| ids[number].as_str().expect("an id");
    for (query, expected, more) in [
        ("limit=6".to_owned(), "012345", false),
        ("limit=5".to_owned(), "12345", true),
        (format!("limit=2&before={}", id(2)), "01", false),
        (format!("limit=2&before={}", id(3)), "12", true),
        (format!("limit=2&after={}", id(3)), "45", false),
        (format!("limit=2&after={}", id(2)), "34", true),
        (format!("limit=4&around={}", id(5)), "2345", true),
        (format!("limit=6&around={}", id(0)), "012345", false),
    ] {
        let page = lab.get(&ann, &format!("/v1/people/bob/messages?{query}"));
        assert_eq!((texts(&page).concat().as_str(), &page["more"]), (expected, &json!(more)), "{query}");
    }
}

#[test]
fn the_cursors_of_a_search_lead_to_every_match_once() {
    let mut lab = Lab::with("{}");
    let ann = lab.enter("ann");
    let others = ["bob", "cyd", "eve"];
    for nick in others {
        lab.enter(nick);
    }
    let mut sent = Vec::new();
    for number in 0..40 {
        // Many messages share their time.
        lab.wait(u64::from(number % 7 == 0));
        sent.push(format!("tea {number:02}"));
        lab.post(&ann, &format!("people/{}", others[number % others.len()]), &sent[number]);
    }
    for limit in [1, 4, 40] {
        let (mut found, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(from) = cursor {
            let page = lab.get(&ann, &format!("/v1/search?q=tea&limit={limit}&cursor={from}"));
            cursor = page["cursor"].as_str().map(str::to_owned);
            assert_eq!((texts(&page).len(), &page["complete"]), (limit, &json!(cursor.is_none())));
            found.extend(texts(&page).into_iter().map(str::to_owned));
        }
        found.sort();
        assert_eq!(found, sent);
    }
    for query in ["q=tea&cursor=x", "q=a+b+c+d+e+f+g+h+i+j+k"] {
        assert_eq!(lab.ask(&ann, "GET", &format!("/v1/search?{query}"), &Value::Null).0, 400);
    }
}

#[test]
fn a_message_that_is_sent_again_is_posted_once() {
    let mut lab = Lab::with("{}");
    let ann = lab.enter("ann");
    lab.ask(&ann, "PUT", "/v1/channels/tea", &Value::Null);
    let message = json!({ "text": "hello", "id": "a1" });
    let (first, posted) = lab.ask(&ann, "POST", "/v1/channels/tea/messages", &message);
    let (second, again) = lab.ask(&ann, "POST", "/v1/channels/tea/messages", &message);
    assert_eq!((first, second, &posted), (201, 200, &again));
    assert_eq!(texts(&lab.get(&ann, "/v1/channels/tea/messages")), ["hello"]);
}

#[test]
fn a_stream_that_reconnects_gets_what_it_has_missed() {
    let mut lab = Lab::with("{}");
    let (ann, bob) = (lab.enter("ann"), lab.enter("bob"));
    let stream = lab.listen(&ann, "");
    lab.post(&bob, "people/ann", "one");
    let last = lab.events(stream).pop().expect("a message").0;
    lab.input(Input::Outside(NetworkEvent::HttpClosed { exchange: stream }));
    lab.post(&bob, "people/ann", "two");
    assert_eq!(lab.events(stream), [], "a closed stream receives nothing");
    let stream = lab.listen(&ann, &last);
    let events = lab.events(stream);
    assert_eq!((events[0].2["anew"].as_bool(), &events[1].2["text"]), (Some(false), &json!("two")));
    let other = lab.listen(&bob, &last);
    assert_eq!(lab.events(other)[0].2["anew"], true, "the id belongs to another session");
    lab.wait(20);
    assert!(lab.events(stream).iter().all(|(_, name, _)| name == "beat"));
}

#[test]
fn a_session_starts_after_the_password_is_checked() {
    let mut lab = Lab::with("{}");
    for (register, matches, status) in [(true, true, 201), (false, false, 403), (false, true, 201)] {
        let body = json!({ "nick": "ann", "password": "sesame", "register": register });
        let exchange = lab.send(&HttpRequest::new("POST", "/v1/session").with_json(&body));
        assert!(!lab.responses.contains_key(&exchange), "the password is being checked");
        lab.compute(matches);
        let response = lab.responses[&exchange].clone();
        assert_eq!(response.status, status);
        if status == 201 {
            assert_eq!(response.read::<Value>().expect("JSON")["own"]["account"], "ann");
            // Browsers send the cookie instead of the token.
            let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
            let request =
                HttpRequest::new("DELETE", "/v1/session").with_header("cookie", cookie.expect("one"));
            let exchange = lab.send(&request);
            assert_eq!(lab.responses[&exchange].status, 204);
        }
    }
    assert!(lab.server.about().is_some());
    let closed = &mut Lab::with(r#"{"password": "letmein"}"#);
    assert_eq!(closed.get("", "/v1/service")["password"], true);
    assert_eq!(closed.ask("", "POST", "/v1/session", &json!({ "nick": "ann" })).0, 403);
    let right = json!({ "nick": "ann", "server_password": "letmein" });
    assert_eq!(closed.ask("", "POST", "/v1/session", &right).0, 201);
}

#[test]
fn errors_are_json_with_their_status() {
    let mut lab = Lab::with("{}");
    let (ann, _) = (lab.enter("ann"), lab.irc_user("bob"));
    let none = Value::Null;
    for (method, target, body, status) in [
        ("POST", "/v1/session", json!({ "nick": "BOB" }), 409),
        ("POST", "/v1/session", json!({ "nick": "4 you" }), 400),
        ("POST", "/v1/session", json!([]), 400),
        ("GET", "/v1/channels/none", none.clone(), 404),
        ("GET", "/v1/people/zoe", none.clone(), 404),
        ("PUT", "/v1/channels/a%20b", none.clone(), 400),
        ("DELETE", "/v1/channels/tea", none.clone(), 403),
        ("POST", "/v1/channels/tea/messages", json!({ "text": "not a member" }), 403),
        ("POST", "/v1/people/zoe/messages", json!({ "text": "?" }), 404),
        ("POST", "/v1/people/bob/messages", json!({ "text": " \n" }), 400),
        ("POST", "/v1/people/bob/messages", json!({ "text": "x".repeat(5000) }), 413),
        ("GET", "/v1/people/bob/messages?before=1&after=2", none.clone(), 400),
        ("GET", "/v1/people/bob/messages?limit=0", none.clone(), 400),
        ("GET", "/v1/search?q=+", none.clone(), 400),
        ("PATCH", "/v1/session", json!({ "nick": "bob" }), 409),
        ("POST", "/v1/events", none.clone(), 405),
        ("PUT", "/", none.clone(), 405),
        ("GET", "/v1/none", none.clone(), 404),
        ("GET", "/none", none, 404),
    ] {
        let token = if target == "/v1/session" && method == "POST" { "" } else { &ann };
        let (found, answer) = lab.ask(token, method, target, &body);
        assert_eq!(found, status, "{method} {target}: {answer}");
        assert!(answer["error"].is_string(), "{method} {target}");
    }
}

#[test]
fn message_text_cannot_inject_irc_commands() {
    let mut lab = Lab::with("{}");
    let (ann, bob) = (lab.enter("ann"), lab.irc_user("bob"));
    lab.post(&ann, "people/bob", "\u{1}VERSION\u{1}\r\nQUIT :me\rPART #tea");
    let lines = lab.say(bob, "PING x");
    let texts: Vec<_> =
        lines.iter().filter_map(|line| line.split_once(" PRIVMSG bob :")).map(|it| it.1).collect();
    assert_eq!(texts, [" VERSION ", "QUIT :me PART #tea"]);
}

#[test]
fn sessions_are_limited_and_expire_when_idle() {
    let mut lab = Lab::with("{}");
    let (ann, bob) = (lab.enter("ann"), lab.enter("bob"));
    for _ in 0..STREAMS_MAX {
        lab.listen(&ann, "");
    }
    assert_eq!(lab.ask(&ann, "GET", "/v1/events", &Value::Null).0, 429);
    lab.wait(4000);
    assert_eq!(lab.ask(&bob, "GET", "/v1/channels", &Value::Null).0, 401);
    assert_eq!(
        lab.ask(&ann, "GET", "/v1/channels", &Value::Null).0,
        200,
        "an open stream keeps the session alive"
    );

    // The client abandons the login, so the server must end the session, which no one could use.
    let log_in = HttpRequest::new("POST", "/v1/session")
        .with_json(&json!({ "nick": "eve", "password": "sesame", "register": true }));
    let exchange = lab.send(&log_in);
    lab.input(Input::Outside(NetworkEvent::HttpClosed { exchange }));
    lab.compute(true);
    assert_eq!(lab.ask(&ann, "GET", "/v1/people/eve", &Value::Null).0, 404);
}

#[test]
fn the_interface_describes_itself() {
    let mut lab = Lab::with("{}");
    let document = lab.get("", "/v1/openapi.json");
    let paths = document["paths"].as_object().expect("paths");
    assert!(paths.len() > 15 && paths.contains_key("/v1/events"));
    let page = lab.send(&HttpRequest::new("GET", "/"));
    assert!(lab.responses[&page].header("content-security-policy").is_some());
}

#[test]
fn a_service_without_the_optional_actions_refuses_them() {
    let mut lab = Lab::with("{}");
    let (ann, bob) = (lab.enter("ann"), lab.irc_user("bob"));
    let overview = lab.get(&ann, "/v1/overview");
    assert_eq!((&overview["blocked"], &overview["founds"]), (&Value::Null, &json!(false)));
    for (method, target, body) in [
        ("PUT", "/v1/people/bob/block", Value::Null),
        ("POST", "/v1/channels", json!({ "name": "family" })),
        ("POST", "/v1/channels/tea/invitations", Value::Null),
        ("PATCH", "/v1/session", json!({ "password": "new", "old_password": "old" })),
        ("GET", "/v1/export", Value::Null),
    ] {
        assert_eq!(lab.ask(&ann, method, target, &body).0, 403, "{target}");
    }
    assert_eq!(lab.ask(&ann, "POST", "/v1/session", &json!({ "resume": true })).0, 401);
    assert!(lab.say(bob, "SILENCE +ann")[0].contains(" 421 bob SILENCE "));
    assert!(lab.say(bob, "PASSWORD old new")[0].contains(" 421 bob PASSWORD "));
}

#[test]
fn a_search_reads_a_few_pages_per_turn() {
    let mut lab = Lab::with("{}");
    let ann = lab.enter("ann");
    for number in 0..10 {
        lab.enter(&format!("u{number}"));
        lab.post(&ann, &format!("people/u{number}"), "tea");
    }
    let request =
        &HttpRequest::new("GET", "/v1/search?q=tea").with_header("authorization", format!("Bearer {ann}"));
    let exchange = Exchange(0);
    lab.turn(Input::Outside(NetworkEvent::HttpRequest { port: PortId(2), exchange, request }));
    assert!(!lab.responses.contains_key(&exchange));
    lab.input(Input::Timeout);
    let found: Value = lab.responses[&exchange].read().expect("JSON");
    assert_eq!(found["messages"].as_array().map(Vec::len), Some(10));
}
