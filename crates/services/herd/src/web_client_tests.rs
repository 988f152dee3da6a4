//! Tests the web interface against a Herd node. The tests cover what is special about Herd: a service bot
//! runs commands, users can join channels by invitation, and a node must discover channels before it can list
//! them.

use std::time::Duration;

use ovid_agent::time::Calendar;
use ovid_agent::{Attrs, Configure as _, HttpRequest, Peer, Setup};
use ovid_sim::{Carrier, Settings, World};
use serde_json::{Value, json};

use crate::groups::Herd;
use crate::groups::person::seed_letters;

const PORT: u16 = 8080;

/// Two nodes with one web session each.
struct Lab {
    world: World<Herd>,
    tokens: Vec<String>,
}

fn node(world: &World<Herd>, peer: Peer, nick: &str, password: &str) -> Herd {
    let at = |peer, port| format!("{}:{port}", world.address(peer));
    let attrs = json!({
        "at": at(peer, 7870), "join": [at(Peer(0), 7870)], "puzzle_bits": 0, "nick": nick, "password": password,
        "http": at(peer, PORT), "identity": seed_letters([nick.as_bytes()[0]; 32]),
    });
    let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
    let calendar = Calendar::new(1_800_000_000_000);
    let mut setup = Setup::new(nick, &attrs, &[], world.seed_for(peer)).with_calendar(calendar);
    Herd::configure(&mut setup).expect("the attributes are valid")
}

impl Lab {
    fn new() -> Self {
        let mut world = World::new(Settings::new(5, Carrier::Stream));
        for (peer, nick) in [(Peer(0), "ann"), (Peer(1), "bob")] {
            world.add(node(&world, peer, nick, "x"));
            world.give_log(peer);
        }
        let mut lab = Self { world, tokens: vec![String::new(); 2] };
        lab.run(3);
        for node in 0..2 {
            let (status, session) = lab.ask(node, "POST", "/v1/session", &json!({ "server_password": "x" }));
            assert_eq!(status, 201, "{session}");
            session["token"].as_str().expect("a token").clone_into(&mut lab.tokens[node]);
        }
        lab
    }

    fn run(&mut self, seconds: u64) {
        self.world.run_until(self.world.now() + Duration::from_secs(seconds));
    }

    fn ask(&mut self, node: usize, method: &str, target: &str, body: &Value) -> (u16, Value) {
        let token = format!("Bearer {}", self.tokens[node]);
        let request = HttpRequest::new(method, target).by_owner().with_header("authorization", token);
        let request = if body.is_null() { request } else { request.with_json(body) };
        let peer = Peer(u32::try_from(node).expect("few"));
        let response = self.world.fetch(peer, PORT, request).expect("an answer");
        (response.status, response.read().unwrap_or_default())
    }

    /// The listed channel names, each with whether the session has joined the channel.
    fn channels(&mut self, node: usize) -> Vec<(String, bool)> {
        let (status, channels) = self.ask(node, "GET", "/v1/channels", &Value::Null);
        assert_eq!(status, 200, "{channels}");
        let channels = channels.as_array().expect("a list").iter();
        channels
            .map(|it| (it["name"].as_str().expect("a name").to_owned(), it["joined"] == json!(true)))
            .collect()
    }

    /// Ann creates a private group and an invitation to it.
    fn invitation(&mut self) -> String {
        self.ask(0, "POST", "/v1/people/herd/messages", &json!({ "text": "found private tea" }));
        let request = HttpRequest::new("POST", "/v1/command").by_owner().with_body("invite tea".to_owned());
        let response = self.world.fetch(Peer(0), PORT, request).expect("an answer");
        let text = String::from_utf8(response.body.to_vec()).expect("text");
        let start = text.find("herd-invite-").expect("an invitation");
        text[start..].chars().take_while(|letter| letter.is_alphanumeric() || *letter == '-').collect()
    }
}

#[test]
fn a_resent_service_command_runs_once() {
    let mut lab = Lab::new();
    let command = json!({ "text": "found private tea", "id": "a1" });
    for _ in 0..2 {
        assert_eq!(lab.ask(0, "POST", "/v1/people/herd/messages", &command), (204, Value::Null));
    }
    assert_eq!(lab.channels(0).len(), 1, "one group is founded");
}

#[test]
fn joining_by_invitation_returns_the_joined_channel() {
    let mut lab = Lab::new();
    let path = format!("/v1/channels/{}", lab.invitation());
    // An open group has the same name.
    assert_eq!(lab.ask(1, "PUT", "/v1/channels/tea", &Value::Null).1["name"], "#tea");
    let (status, channel) = lab.ask(1, "PUT", &path, &Value::Null);
    let name = channel["name"].as_str().unwrap_or_default().to_owned();
    assert!(status == 200 && name.starts_with("#tea") && name != "#tea", "{channel}");
    assert!(lab.channels(1).contains(&(name, true)));
    assert_eq!(lab.ask(1, "PUT", &path, &Value::Null).0, 409, "joined already");
}

#[test]
fn channels_are_discovered_before_they_are_listed() {
    let mut lab = Lab::new();
    assert_eq!(lab.ask(0, "PUT", "/v1/channels/mercury", &Value::Null).0, 200);
    lab.run(10);
    assert_eq!(lab.channels(1), [("#mercury".to_owned(), false)]);
}

#[test]
fn a_founder_invites_a_friend_sees_the_delivery_and_removes_him_while_he_is_offline() {
    let (mut lab, none) = (Lab::new(), Value::Null);
    assert_eq!(lab.ask(0, "PUT", "/v1/channels/town", &none).1["by_invitation"], false);
    assert_eq!(lab.ask(0, "POST", "/v1/channels/town/invitations", &none).0, 403);
    let (_, family) = lab.ask(0, "POST", "/v1/channels", &json!({ "name": "Family" }));
    assert_eq!((&family["name"], &family["by_invitation"]), (&json!("#family"), &json!(true)));
    let founder = &family["members"][0];
    assert_eq!((&founder["operator"], &founder["founder"]), (&json!(true), &json!(true)));
    let (_, answer) = lab.ask(0, "POST", "/v1/channels/family/invitations", &none);
    let path = format!("/v1/channels/{}", answer["invitation"].as_str().expect("an invitation"));
    assert_eq!(lab.ask(1, "PUT", &path, &none).1["by_invitation"], true);
    lab.run(10);
    lab.ask(0, "POST", "/v1/channels/family/messages", &json!({ "text": "hello" }));
    lab.run(10);
    for (node, delivery) in [(0, json!("delivered")), (1, Value::Null)] {
        let (_, history) = lab.ask(node, "GET", "/v1/channels/family/messages", &none);
        assert_eq!(
            (&history["messages"][0]["text"], &history["messages"][0]["delivery"]),
            (&json!("hello"), &delivery)
        );
    }
    lab.world.crash(Peer(1));
    lab.run(300);
    let bob = lab.ask(0, "GET", "/v1/channels/family", &none).1["members"][1].take();
    assert_eq!((&bob["nick"], &bob["online"]), (&json!("bob"), &json!(false)));
    assert_eq!(lab.ask(0, "DELETE", "/v1/channels/family/members/bob", &none).0, 204);
    assert_eq!(lab.ask(0, "GET", "/v1/channels/family", &none).1["members"][1], none);
}

#[test]
fn a_login_survives_a_restart_unless_the_password_changes() {
    let mut lab = Lab::new();
    let session = |body: Value| HttpRequest::new("POST", "/v1/session").by_owner().with_json(&body);
    let response = lab.world.fetch(Peer(0), PORT, session(json!({ "server_password": "x" })));
    let response = response.expect("an answer");
    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next()).expect("a cookie");
    let forged = format!("{}AAAA", &cookie[..cookie.len() - 4]);
    for (password, cookie, status) in [("x", cookie, 201), ("x", &forged, 401), ("y", cookie, 401)] {
        lab.world.crash(Peer(0));
        lab.world.restart(Peer(0), node(&lab.world, Peer(0), "ann", password));
        lab.run(1);
        let resumption = session(json!({ "resume": true })).with_header("cookie", cookie);
        assert_eq!(lab.world.fetch(Peer(0), PORT, resumption).expect("an answer").status, status);
    }
}

#[test]
fn logging_out_revokes_every_copy_of_the_cookie_for_good() {
    let mut lab = Lab::new();
    let send = |lab: &mut Lab, method: &str, cookie: &str, body: Value| {
        let request = HttpRequest::new(method, "/v1/session").with_header("cookie", cookie).with_json(&body);
        let response = lab.world.fetch(Peer(0), PORT, request).expect("an answer");
        let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
        (response.status, cookie.unwrap_or_default().to_owned())
    };
    let (log_in, resume) = (json!({ "server_password": "x" }), json!({ "resume": true }));
    let (_, first) = send(&mut lab, "POST", "", log_in.clone());
    lab.run(1);
    let (status, second) = send(&mut lab, "POST", &first, resume.clone());
    assert_eq!(status, 201);
    assert_eq!(send(&mut lab, "DELETE", &second, Value::Null).0, 204);
    let (_, later) = send(&mut lab, "POST", "", log_in);
    for _ in 0..2 {
        let statuses = [&first, &second, &later].map(|it| send(&mut lab, "POST", it, resume.clone()).0);
        assert_eq!(statuses, [401, 401, 201]);
        lab.run(1);
        lab.world.crash(Peer(0));
        lab.world.restart(Peer(0), node(&lab.world, Peer(0), "ann", "x"));
        lab.run(1);
    }
}
