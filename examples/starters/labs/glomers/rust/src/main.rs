//! A node for the Gossip Glomers. It solves challenge 1; see "Challenges" in ASSIGNMENT.md for the others.
//!
//! maelstrom.rs sends messages and has timers. Events are handled one at a time, so a handler must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod json;
mod maelstrom;

use json::Json;
use maelstrom::{Event, Node};

/// Add a variant for each kind of request that you send with `node.rpc`, with what you need for its reply.
enum Call {}

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {}

fn main() {
    let mut node: Node<Call, Timer> = Node::new();
    while let Some(event) = node.next_event() {
        match event {
            Event::Request(request) => match request.kind() {
                "echo" => node.reply(&request, Json::object([("echo", request.body["echo"].clone())])),
                // TODO (challenge 2): Handle `generate`. "Messages" in ASSIGNMENT.md lists the fields.
                // TODO (challenge 3): Handle `topology`, `broadcast` and `read`. Reach other nodes with
                // `node.rpc`.
                // TODO (challenges 4 to 6): `node.rpc` also reaches the stores `seq-kv` and `lin-kv`.
                _ => node.reject(&request),
            },
            Event::Reply(call, body) => match call {},
            Event::Timer(timer) => match timer {},
        }
    }
}
