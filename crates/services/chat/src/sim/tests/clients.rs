//! Clients that a test drives step by step: one each for HTTP, IRC and the chat's own protocol.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::{Conn, HttpRequest, NetworkRequest, Peer, Stream};
use ovid_sim::{Happened, OutsideEvent, RequestId, World};
use serde_json::{Value, json};

use super::super::{CLIENTS_PORT, HTTP_PORT, IRC_PORT, Node, address};
use crate::blocking::user_route;
use crate::proto::{Login, Route, put_frame, read_route, user};

const PASSWORD: &str = "sesame";
const STEP: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(40);

/// A session of the HTTP API.
pub(super) struct Web {
    pub(super) server: Peer,
    token: String,
}

/// A connection that speaks IRC.
pub(super) struct Irc(Conn);

/// A connection that speaks the chat's own protocol.
pub(super) struct Native(Conn);

/// Runs the world until `find` has a result.
fn wait<T>(world: &mut World<Node>, mut find: impl FnMut(Happened) -> Option<T>) -> T {
    let limit = world.now() + TIMEOUT;
    loop {
        assert!(world.now() < limit, "the server does not answer");
        world.run_until(world.now() + STEP);
        if let Some(found) = find(world.take_happened()) {
            return found;
        }
    }
}

fn connect(world: &mut World<Node>, server: Peer, port: u16, stream: Stream) -> Conn {
    let to = SocketAddr::new(address(server).ip(), port);
    world.outside(NetworkRequest::Connect { token: 0, to, stream });
    wait(world, |happened| {
        happened.outside.into_iter().find_map(|event| match event {
            OutsideEvent::Opened { conn, .. } => Some(conn),
            _ => None,
        })
    })
}

/// The lines or frames that have arrived on a connection.
fn received(happened: Happened, on: Conn) -> impl Iterator<Item = Bytes> {
    happened.outside.into_iter().filter_map(move |event| match event {
        OutsideEvent::Received { conn, bytes } if conn == on => Some(bytes),
        _ => None,
    })
}

impl Web {
    /// Registers or logs in, and retries until the servers have a leader.
    pub(super) fn enter(world: &mut World<Node>, server: Peer, nick: &str) -> Self {
        let (mut web, limit) = (Self { server, token: String::new() }, world.now() + TIMEOUT);
        for register in [false, true].into_iter().cycle() {
            let form = json!({ "nick": nick, "password": PASSWORD, "register": register });
            let request = web.send(world, HttpRequest::new("POST", "/v1/session").with_json(&form));
            if let Some(session) = Self::response(world, request) {
                session["token"].as_str().expect("a token").clone_into(&mut web.token);
                break;
            }
            assert!(world.now() < limit, "{nick} cannot log in");
            world.run_until(world.now() + Duration::from_millis(200));
        }
        web
    }

    pub(super) fn send(&self, world: &mut World<Node>, request: HttpRequest) -> RequestId {
        let request = request.with_header("authorization", format!("Bearer {}", self.token));
        world.request(self.server, HTTP_PORT, request)
    }

    /// The body of the response, or `None` if the request has failed.
    pub(super) fn response(world: &mut World<Node>, request: RequestId) -> Option<Value> {
        let reply = wait(world, |happened| happened.replies.into_iter().find(|reply| reply.to.id == request));
        reply.response().filter(|response| response.status < 300)?.read().ok()
    }

    pub(super) fn get(&self, world: &mut World<Node>, target: &str) -> Value {
        let request = self.send(world, HttpRequest::new("GET", target));
        Self::response(world, request).expect(target)
    }
}

impl Irc {
    pub(super) fn enter(world: &mut World<Node>, server: Peer, nick: &str) -> Self {
        let irc = Self(connect(world, server, IRC_PORT, Stream::of_lines(8192)));
        let caps = "CAP REQ :message-tags batch draft/chathistory";
        irc.ask(
            world,
            &format!("{caps}\nPASS {PASSWORD}\nNICK {nick}\nUSER {nick} 0 * :x\nCAP END"),
            " 376 ",
        );
        irc
    }

    /// Sends a command, and returns the lines up to the first one that contains `last`.
    pub(super) fn ask(&self, world: &mut World<Node>, command: &str, last: &str) -> Vec<String> {
        world.outside(NetworkRequest::Frames { conn: self.0, bytes: format!("{command}\n").into() });
        let mut lines = Vec::new();
        wait(world, |happened| {
            received(happened, self.0).find(|line| {
                let line = str::from_utf8(line).expect("text").trim_end();
                lines.push(line.to_owned());
                line.contains(last)
            })
        });
        lines
    }
}

impl Native {
    pub(super) fn enter(world: &mut World<Node>, server: Peer, name: &str) -> Self {
        let native = Self(connect(world, server, CLIENTS_PORT, Stream::of_frames(1 << 22, false)));
        let login = Some(Login::default());
        let answer = native.ask(world, Route { login, ..user_route(name, PASSWORD, user::Action::Access) });
        assert!(answer.welcome.is_some(), "{answer:?}");
        native
    }

    pub(super) fn ask(&self, world: &mut World<Node>, request: Route) -> Route {
        let mut bytes = Vec::new();
        put_frame(&Route { id: 1, ..request }, &mut bytes);
        world.outside(NetworkRequest::Frames { conn: self.0, bytes: bytes.into() });
        wait(world, |happened| {
            let mut routes = received(happened, self.0).map(|frame| read_route(&frame).expect("a Route").0);
            routes.find(|route| route.id == 1)
        })
    }
}
