//! Simulation scenarios in which clients create, read, replace and delete notes while servers crash.

use std::collections::BTreeMap;

use ovid::agent::{Agent, Attrs, Configure, HttpRequest, Index, Peer, Setup};
use ovid::rng::Rng;
use ovid::sim::{Checker, Delay, HttpReply, Outcome, Plan, Scenario, Service, Settings, World, run_service};
use ovid::trace::Event;

use crate::broken::Hasty;
use crate::{Note, Notes};

/// Independent note servers and their clients.
struct Clients<A> {
    /// Returns the agent under test: the correct one, or one with a bug.
    wrap: fn(Notes) -> A,
    /// The server and path of each note whose creation was acknowledged.
    known: Vec<(Peer, String)>,
}

impl<A: Agent> Service for Clients<A> {
    type Agent = A;

    fn make(&mut self, peer: Peer, seed: u64) -> A {
        let attrs: Attrs = serde_json::from_str(r#"{"http": "127.0.0.1:8080"}"#).expect("an object");
        let notes = Notes::configure(&mut Setup::new(&peer.to_string(), &attrs, &[], seed));
        (self.wrap)(notes.expect("the setup is valid"))
    }

    fn build(&mut self, world: &mut World<A>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, world.seed_for(peer));
            world.add(agent);
            world.give_log(peer);
        }
    }

    fn act(&mut self, world: &mut World<A>, step: u64, rng: &mut Rng) {
        let note = Note { text: format!("written in step {step}") };
        let peers: Vec<Peer> = world.peers().collect();
        let (server, request) = match (rng.below(10), rng.pick(&self.known)) {
            (0, Some((server, path))) => (*server, HttpRequest::new("DELETE", path)),
            (1, Some((server, path))) => (*server, HttpRequest::new("PUT", path).with_json(&note)),
            (2..=5, Some((server, path))) => (*server, HttpRequest::new("GET", path)),
            _ => (peers[rng.index(peers.len())], HttpRequest::new("POST", "/notes").with_json(&note)),
        };
        world.request(server, 8080, request);
    }

    fn replied(&mut self, _: &mut World<A>, reply: &HttpReply) {
        if let Some(path) = reply.response().and_then(|response| response.header("location")) {
            self.known.push((reply.to.to, path.to_owned()));
        }
    }

    fn last_act(&mut self, world: &mut World<A>) {
        for (server, path) in &self.known {
            world.request(*server, 8080, HttpRequest::new("GET", path));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<A>>> {
        vec![Box::new(Kept::default())]
    }

    /// Uses slow disks, so that more crashes happen before a record is durable.
    fn settings(&self, plan: &Plan) -> Settings {
        Settings { syncing: Delay::uniform_ms(0, 50), ..Settings::of(plan) }
    }
}

/// An acknowledged note keeps its text until a client sends a request to replace or delete it.
#[derive(Default)]
struct Kept {
    notes: BTreeMap<(Peer, String), Note>,
}

impl<A: Agent> Checker<A> for Kept {
    fn name(&self) -> &'static str {
        "kept"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        for sent in &world.happened().requests {
            if matches!(&*sent.request.method, "PUT" | "DELETE") {
                self.notes.remove(&(sent.to, sent.request.path.clone()));
            }
        }
        for reply in &world.happened().replies {
            let (server, request, Some(response)) = (reply.to.to, &reply.to.request, reply.response()) else {
                continue;
            };
            if let (Some(path), Ok(note)) = (response.header("location"), request.json()) {
                self.notes.insert((server, path.to_owned()), note);
            } else if let Some(added) = self.notes.get(&(server, request.path.clone()))
                && response.read::<Note>().ok().as_ref() != Some(added)
            {
                return Err(format!("{} of agent {server} was {added:?}, and is {response:?}", request.path));
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        match world.open_requests().next() {
            Some(sent) => Err(format!("{:?} to agent {} got no response", sent.request, sent.to)),
            None => Ok(()),
        }
    }
}

/// The scenarios that this program adds to `sim`.
pub(crate) fn all() -> Vec<Box<dyn Scenario>> {
    vec![Box::new(Right), Box::new(Broken)]
}

/// The correct note store.
struct Right;

impl Scenario for Right {
    fn name(&self) -> &'static str {
        "notes"
    }

    fn about(&self) -> &'static str {
        "a note store with an HTTP API"
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Clients { wrap: |notes| notes, known: Vec::new() }, plan, trace)
    }
}

/// A note store that acknowledges writes before they are committed.
struct Broken;

impl Scenario for Broken {
    fn name(&self) -> &'static str {
        "notes-hasty"
    }

    fn about(&self) -> &'static str {
        "a note store with a deliberate bug: it replies before the commit"
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(
            &mut Clients { wrap: |notes| Hasty { notes, last: Index(0) }, known: Vec::new() },
            plan,
            trace,
        )
    }
}

#[cfg(test)]
mod tests {
    use ovid::agent::HttpResponse;
    use ovid::sim::{Carrier, replay_command, run_safely};
    use serde_json::Value;

    use super::*;

    #[test]
    fn acknowledged_notes_are_kept_whatever_goes_wrong() {
        for seed in 0..200 {
            let plan = Plan { seed, ..Right.default_plan() };
            let replay = replay_command("cargo run --example notes --", &Right, &plan);
            assert_eq!(run_safely(&Right, &plan, None).violation, None, "replay: {replay}");
        }
    }

    #[test]
    fn an_answer_before_the_record_is_in_the_log_is_found() {
        let violation = (0..200)
            .find_map(|seed| run_safely(&Broken, &Plan { seed, ..Broken.default_plan() }, None).violation);
        assert_eq!(violation.expect("a violation").checker, "kept");
    }

    /// Returns the response of a server that holds one note, `/notes/1`.
    fn answer(method: &str, path: &str, text: &str) -> HttpResponse {
        let mut world = World::new(Settings::new(1, Carrier::Stream));
        let mut clients = Clients { wrap: |notes| notes, known: Vec::new() };
        clients.build(&mut world, &Plan { servers: 1, ..Right.default_plan() });
        let mut ask = |method, path, text: &str| {
            let request = HttpRequest::new(method, path).with_json(&Note { text: text.to_owned() });
            world.fetch(Peer(0), 8080, request).expect("a response")
        };
        assert_eq!(ask("POST", "/notes", "milk").header("location"), Some("/notes/1"));
        ask(method, path, text)
    }

    #[test]
    fn every_operation_of_the_document_is_served() {
        let document: Value = answer("GET", "/openapi.json", "").read().expect("JSON");
        let mut operations = 0;
        for (path, methods) in document["paths"].as_object().expect("paths") {
            for method in methods.as_object().expect("operations").keys() {
                let path = path.replace("{id}", "1");
                let response = answer(&method.to_uppercase(), &path, "eggs");
                assert!(response.status < 300, "{method} {path}: {response:?}");
                operations += 1;
            }
        }
        assert_eq!(operations, 5);
        for (method, path) in
            [("GET", "/notes/2"), ("PUT", "/notes/2"), ("DELETE", "/notes/2"), ("GET", "/"), ("POST", "/x")]
        {
            assert_eq!(answer(method, path, "").status, 404, "{method} {path}");
        }
    }
}
