//! HTTP: requests that clients send, and the responses of agents.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid::agent::{
    Agent, Exchange, HttpAccess, HttpRequest, HttpResponse, HttpSettings, Input, NetworkEvent,
    NetworkRequest, NoMessage, Outbox, PortId, QUEUE_BYTES_MAX,
};
use ovid::rng::Rng;
use ovid::sim::{Carrier, Delay, FailureModel, HttpOutcome, RequestId, Settings, World};
use ovid::time::Time;

use super::caller::A;
use crate::sim::probe::ms;

/// An HTTP agent that responds according to the request path, and records its inputs.
#[derive(Debug)]
struct Clerk {
    http: HttpSettings,
    events: Vec<String>,
    /// The events that remain to be sent, ordered by time.
    due: BTreeSet<(Time, Exchange, u32)>,
}

impl Clerk {
    fn new(http: HttpSettings) -> Self {
        Self { http, events: Vec::new(), due: BTreeSet::new() }
    }

    fn answer(&mut self, now: Time, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        match &*request.segments() {
            ["echo"] => out.respond(exchange, HttpResponse::text(request.body.clone())),
            ["who"] => out.respond(exchange, HttpResponse::json(&request.user)),
            ["events"] => {
                out.respond(exchange, HttpResponse::events());
                self.due.extend((1..=3).map(|number| (now + ms(10) * number, exchange, number)));
            }
            ["flood"] => {
                out.respond(exchange, HttpResponse::events());
                let bytes = vec![7; QUEUE_BYTES_MAX + 1].into();
                out.outside(NetworkRequest::HttpBody { to: exchange, bytes, last: false });
            }
            ["end", number] => {
                let to = Exchange(number.parse().expect("a number"));
                out.respond(to, HttpResponse::text("late"));
                out.respond(exchange, HttpResponse::empty(204));
            }
            _ => {}
        }
    }
}

impl Agent for Clerk {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                out.serve(PortId(1), "0.0.0.0:80".parse().expect("an address"), self.http.clone());
            }
            Input::Timeout => {
                while let Some(&(_, to, number)) = self.due.first().filter(|(at, ..)| *at <= now) {
                    self.due.pop_first();
                    let (bytes, last) = (HttpResponse::event("", &number.to_string()), number == 3);
                    out.outside(NetworkRequest::HttpBody { to, bytes, last });
                }
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.events.push(format!("{} {}", request.method, request.path));
                self.answer(now, exchange, request, out);
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => {
                self.events.push(format!("closed {}", exchange.0));
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.due.first().map(|(at, ..)| *at)
    }
}

/// A world with one `Clerk`. Messages take 5 ms, and connecting takes 10 ms.
fn clerk(http: HttpSettings, change: impl FnOnce(&mut Settings)) -> World<Clerk> {
    let mut settings = Settings::new(1, Carrier::Stream);
    settings.delay = Delay::Fixed(ms(5));
    settings.connecting = Delay::Fixed(ms(10));
    change(&mut settings);
    let mut world = World::new(settings);
    world.add(Clerk::new(http));
    world.run_until(world.now());
    world
}

fn usual() -> World<Clerk> {
    clerk(HttpSettings::default(), |_| ())
}

fn wait(world: &mut World<Clerk>, milliseconds: u64) {
    world.run_until(world.now() + ms(milliseconds));
    assert_eq!(world.wrong(), None);
}

fn get(path: &str) -> HttpRequest {
    HttpRequest::new("GET", path)
}

fn events(world: &World<Clerk>) -> Vec<String> {
    world.agent(A).expect("alive").events.clone()
}

/// The responses since the last call: the body of each, or its status if the body is empty.
fn replies(world: &mut World<Clerk>) -> Vec<(RequestId, String)> {
    let text = |outcome: &HttpOutcome| match outcome {
        HttpOutcome::Response(response) if response.body.is_empty() => response.status.to_string(),
        HttpOutcome::Response(HttpResponse { body: bytes, .. }) | HttpOutcome::Body { bytes, .. } => {
            String::from_utf8_lossy(bytes).into_owned()
        }
        other => format!("{other:?}"),
    };
    world.take_happened().replies.iter().map(|reply| (reply.to.id, text(&reply.outcome))).collect()
}

#[test]
fn a_request_connects_travels_and_is_answered() {
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        let mut world = clerk(HttpSettings::default(), |settings| settings.carrier = carrier);
        let request = world.request(A, 80, get("/echo?x").with_body("hello"));
        assert_eq!(world.happened().requests[0].request.header("host"), Some("10.0.0.1:80"));
        wait(&mut world, 14);
        assert_eq!(events(&world), [""; 0]);
        wait(&mut world, 1);
        assert_eq!(events(&world), ["GET /echo"]);
        wait(&mut world, 4);
        assert_eq!((replies(&mut world), world.open_requests().count()), (vec![], 1));
        wait(&mut world, 1);
        assert_eq!(replies(&mut world), [(request, "hello".to_owned())]);
        assert_eq!(world.open_requests().count(), 0);
    }
}

#[test]
fn ports_without_http_refuse_requests() {
    let mut world = usual();
    let request = world.request(A, 81, get("/echo"));
    wait(&mut world, 100);
    assert_eq!(replies(&mut world), [(request, "Refused".to_owned())]);
    assert_eq!(world.fetch(A, 81, get("/echo")), None);
}

#[test]
fn requests_are_checked_and_limited_before_the_agent_gets_them() {
    let access = HttpAccess { users: [("anna".to_owned(), "pw".to_owned())].into(), ..HttpAccess::default() };
    let mut world = clerk(HttpSettings { access, body_bytes_max: 10, ..HttpSettings::default() }, |_| ());
    let mut status = |request| world.fetch(A, 80, request).expect("a response").status;
    assert_eq!(status(get("/who")), 401);
    assert_eq!(status(get("/who").with_header("origin", "https://evil.example")), 403);
    let as_anna = |path| get(path).with_header("authorization", "Basic YW5uYTpwdw==");
    assert_eq!(status(as_anna("/echo").with_body("12345678901")), 413);
    let who: String = world.fetch(A, 80, as_anna("/who")).expect("a response").read().expect("a name");
    assert_eq!((who.as_str(), events(&world)), ("anna", vec!["GET /who".to_owned()]));
}

#[test]
fn the_host_responds_if_the_agent_times_out() {
    let mut world = clerk(HttpSettings { time_max: ms(100), ..HttpSettings::default() }, |_| ());
    let request = world.request(A, 80, get("/never"));
    wait(&mut world, 114);
    assert_eq!(events(&world), ["GET /never"]);
    wait(&mut world, 1);
    assert_eq!(events(&world), ["GET /never", "closed 0"]);
    wait(&mut world, 5);
    assert_eq!(world.take_happened().replies[0].response().map(|response| response.status), Some(504));
    // The agent's response comes too late.
    assert_eq!(
        world.fetch(A, 80, get(&format!("/end/{}", request.0))).map(|response| response.status),
        Some(204)
    );
    assert_eq!(replies(&mut world).len(), 1);
}

#[test]
fn requests_above_the_concurrency_limit_wait() {
    let mut world = clerk(HttpSettings { connections_max: 2, ..HttpSettings::default() }, |_| ());
    for path in ["/never", "/events", "/echo", "/echo"] {
        world.request(A, 80, get(path));
    }
    wait(&mut world, 15 + 29);
    assert_eq!(events(&world), ["GET /never", "GET /events"]);
    wait(&mut world, 1);
    assert_eq!(events(&world)[2..], ["GET /echo", "GET /echo"], "the event stream has ended");

    let http = HttpSettings { connections_max: 1, time_max: ms(100), ..HttpSettings::default() };
    let mut world = clerk(http, |_| ());
    let [endless, waiting] = ["/events/", "/echo"].map(|path| world.request(A, 80, get(path)));
    wait(&mut world, 15 + 100 + 5);
    let too_late = |why: &str| format!("{{\"error\":\"{why}\"}}");
    assert_eq!(
        replies(&mut world),
        [
            (endless, too_late("the service did not respond in time")),
            (waiting, too_late("too many requests"))
        ]
    );
}

#[test]
fn a_head_request_gets_no_body() {
    let mut world = usual();
    let response = world.fetch(A, 80, HttpRequest::new("HEAD", "/echo").with_body("hello")).expect("one");
    assert_eq!(
        (response.status, response.body.len(), events(&world)),
        (200, 0, vec!["GET /echo".to_owned()])
    );
    let response = world.fetch(A, 80, HttpRequest::new("HEAD", "/events")).expect("one");
    assert_eq!(
        (response.open, events(&world)[1..].to_vec()),
        (false, vec!["GET /events".to_owned(), "closed 1".to_owned()])
    );
}

#[test]
fn a_crash_disconnects_clients_and_loses_data_in_flight() {
    let mut world = usual();
    let [unanswered, answered] = ["/never", "/echo"].map(|path| world.request(A, 80, get(path)));
    wait(&mut world, 14);
    let on_its_way = world.request(A, 80, get("/echo").with_body("again"));
    wait(&mut world, 2);
    assert_eq!(events(&world).len(), 2);
    world.crash(A);
    wait(&mut world, 5);
    let cut_off = "CutOff".to_owned();
    assert_eq!(replies(&mut world), [(unanswered, cut_off.clone()), (answered, cut_off)]);
    let refused = world.request(A, 80, get("/echo"));
    world.restart(A, Clerk::new(HttpSettings::default()));
    wait(&mut world, 13);
    assert_eq!(replies(&mut world), [(on_its_way, "again".to_owned())], "it arrives after the restart");
    world.crash(A);
    wait(&mut world, 100);
    assert_eq!(replies(&mut world), [(refused, "Refused".to_owned())]);
}

#[test]
fn a_dead_machine_does_not_respond() {
    let mut world = clerk(HttpSettings::default(), |settings| settings.failure_model = FailureModel::Send);
    let [unanswered, answered] =
        ["/never", "/echo"].map(|path| world.request(A, 80, get(path).with_body("sent")));
    wait(&mut world, 16);
    world.crash(A);
    let not_received = world.request(A, 80, get("/echo"));
    wait(&mut world, 2_900);
    assert_eq!(replies(&mut world), [(answered, "sent".to_owned())]);
    wait(&mut world, 200);
    assert_eq!(
        replies(&mut world),
        [(unanswered, "CutOff".to_owned()), (not_received, "NoAnswer".to_owned())]
    );
    let patient = world.request(A, 80, get("/echo").with_body("found"));
    wait(&mut world, 1_500);
    world.restart(A, Clerk::new(HttpSettings::default()));
    wait(&mut world, 1_000);
    assert_eq!(replies(&mut world), [(patient, "found".to_owned())]);
}

#[test]
fn a_paused_agent_gets_requests_when_it_runs_again() {
    let mut world = clerk(HttpSettings { time_max: ms(100), ..HttpSettings::default() }, |_| ());
    world.pause(A);
    let request = world.request(A, 80, get("/echo").with_body("patience"));
    wait(&mut world, 1_000);
    assert_eq!((events(&world).len(), replies(&mut world).len()), (0, 0));
    world.resume(A);
    wait(&mut world, 5);
    assert_eq!(replies(&mut world), [(request, "patience".to_owned())]);
    // A crash ends the pause, and the client must be notified.
    world.pause(A);
    let request = world.request(A, 80, get("/echo"));
    wait(&mut world, 100);
    world.crash(A);
    wait(&mut world, 5);
    assert_eq!(replies(&mut world), [(request, "CutOff".to_owned())]);
}

#[test]
fn a_stream_of_events_arrives_in_order_until_it_ends_or_breaks() {
    let mut world = clerk(HttpSettings::default(), |settings| settings.delay = Delay::uniform_ms(1, 100));
    let request = world.request(A, 80, get("/events"));
    wait(&mut world, 1_000);
    let parts = replies(&mut world);
    let expected = ["200", "data: 1\n\n", "data: 2\n\n", "data: 3\n\n"];
    assert_eq!(parts, expected.map(|part| (request, part.to_owned())));

    let mut world = usual();
    world.request(A, 80, get("/events"));
    wait(&mut world, 15 + 27);
    world.crash(A);
    wait(&mut world, 100);
    let texts: Vec<String> = replies(&mut world).into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts, ["200", "data: 1\n\n", "data: 2\n\n", "CutOff"]);
}

#[test]
fn a_client_that_gives_up_gets_nothing_more_and_its_agent_is_notified_once() {
    let mut world = usual();
    let [events_of, unanswered, answered] =
        ["/events", "/never", "/echo"].map(|path| world.request(A, 80, get(path)));
    wait(&mut world, 15);
    for request in [events_of, unanswered, answered] {
        assert!(world.give_up(request));
        assert!(!world.give_up(request));
    }
    assert_eq!(world.open_requests().count(), 0);
    wait(&mut world, 100);
    assert_eq!(events(&world)[3..], ["closed 0", "closed 1"]);
    let early = world.request(A, 80, get("/never"));
    world.give_up(early);
    wait(&mut world, 100);
    assert_eq!(events(&world)[5..], ["GET /never", "closed 3"], "it was already in flight");
    assert_eq!(replies(&mut world), []);
}

#[test]
fn a_response_that_overflows_the_queue_is_aborted() {
    let mut world = usual();
    let request = world.request(A, 80, get("/flood"));
    wait(&mut world, 100);
    assert_eq!(replies(&mut world), [(request, "CutOff".to_owned())]);
    assert_eq!(events(&world), ["GET /flood", "closed 0"]);
}

/// The digest and the trace of a run with many requests and faults.
fn run_with_many_faults(seed: u64, carrier: Carrier) -> (u64, String) {
    let mut world = World::new(Settings::new(seed, carrier));
    world.start_trace();
    world.add(Clerk::new(HttpSettings { time_max: ms(200), connections_max: 5, ..HttpSettings::default() }));
    let mut rng = Rng::new(seed);
    for round in 0..300_u32 {
        let path = *rng.pick(&["/echo", "/never", "/events"]).expect("some");
        let request = world.request(A, 80, get(path).with_body(round.to_string()));
        match rng.below(20) {
            0 => world.crash(A),
            1 => world.pause(A),
            2 => world.resume(A),
            3 | 4 => assert!(world.give_up(request)),
            _ if !world.is_alive(A) => world.restart(A, Clerk::new(HttpSettings::default())),
            _ => {}
        }
        world.run_until(world.now() + rng.duration(Duration::ZERO, ms(10)));
    }
    if !world.is_alive(A) {
        world.restart(A, Clerk::new(HttpSettings::default()));
    }
    world.resume(A);
    world.run_until(world.now() + ms(60_000));
    assert_eq!(world.open_requests().count(), 0, "every client learns how its request has ended");
    (world.figures().digest, format!("{:?}", world.take_trace()))
}

#[test]
fn the_same_seed_gives_the_same_requests_and_responses() {
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        let first = run_with_many_faults(5, carrier);
        assert_eq!(first, run_with_many_faults(5, carrier));
        assert_ne!(first.0, run_with_many_faults(6, carrier).0);
        for text in
            ["GET /echo", "504", "cut off", "gives up request", "no longer waits", "connection refused"]
        {
            assert!(first.1.contains(text), "{text}");
        }
    }
}
