use std::collections::BTreeMap;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use serde_json::{Value, json};

use super::super::coordinate::Position;
use super::super::model::Status;
use super::*;
use crate::daemon::model::MemberState;

/// A model browser that applies events as the page's script does.
#[derive(Debug, Default)]
struct Browser {
    run: Value,
    number: u64,
    members: SortedMap<String, Value>,
    log: Vec<Value>,
    loads: usize,
}

impl Browser {
    fn load(&mut self, page: &mut Page, now: Time) {
        let state = get(page, now, "/ui/state");
        self.loads += 1;
        self.run = state["run"].clone();
        self.number = number(&state["number"]);
        self.members = list(&state["members"]).map(|member| (name(member), member.clone())).collect();
        self.log = list(&state["log"]).cloned().collect();
    }

    fn receive(&mut self, page: &mut Page, now: Time, events: &[u8]) {
        for (event, data) in events_of(events) {
            match &*event {
                "hello" if data["run"] == self.run && data["number"] == self.number => {}
                "hello" => self.load(page, now),
                "changes" if number(&data["after"]) > self.number => self.load(page, now),
                "changes" => {
                    self.members.extend(list(&data["members"]).map(|member| (name(member), member.clone())));
                    for gone in list(&data["gone"]) {
                        self.members.remove(gone.as_str().expect("a name"));
                    }
                    self.log.extend(
                        list(&data["log"]).filter(|entry| number(&entry["number"]) > self.number).cloned(),
                    );
                    self.number = self.number.max(number(&data["number"]));
                }
                _ => assert_eq!(event, "beat"),
            }
        }
    }
}

fn name(member: &Value) -> String {
    member["name"].as_str().expect("a name").to_owned()
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("a list").iter()
}

fn events_of(bytes: &[u8]) -> Vec<(String, Value)> {
    let text = std::str::from_utf8(bytes).expect("text");
    let events = text.split_terminator("\n\n").map(|event| {
        let (name, data) = event.split_once('\n').expect("a name and data");
        let name = name.strip_prefix("event: ").expect("a name").to_owned();
        (name, serde_json::from_str(data.strip_prefix("data: ").expect("data")).expect("JSON"))
    });
    events.collect()
}

fn ask(page: &mut Page, now: Time, exchange: u64, path: &str) -> HttpResponse {
    page.request(now, Exchange(exchange), &HttpRequest::new("GET", path)).expect("a request for the page")
}

fn get(page: &mut Page, now: Time, path: &str) -> Value {
    let response = ask(page, now, 0, path);
    assert_eq!(response.status, 200, "{path}");
    response.read().expect("JSON")
}

fn at(ms: u64) -> Time {
    Time::ZERO + Duration::from_millis(ms)
}

fn member(name: &str, state: MemberState) -> Member {
    Member {
        name: name.to_owned(),
        id: 1,
        address: ([10, 0, 0, 1], 7946).into(),
        state,
        rack: "a".to_owned(),
        tags: BTreeMap::new(),
        coordinate: Position::default().coordinate(),
    }
}

fn service(name: &str) -> Service {
    Service { id: name.to_owned(), name: name.to_owned(), ..Service::default() }
}

fn check(service: &str, status: Status) -> Check {
    let output = format!("it is {status:?}");
    Check {
        id: "c".to_owned(),
        name: "ping".to_owned(),
        service: service.to_owned(),
        status,
        output,
        ..Check::default()
    }
}

/// The log entries in order, without their numbers and times.
fn log_entries(page: &mut Page, now: Time) -> Vec<Value> {
    let mut log: Vec<Value> = list(&get(page, now, "/ui/state")["log"]).cloned().collect();
    for entry in &mut log {
        let entry = entry.as_object_mut().expect("an entry");
        entry.remove("number");
        entry.remove("at_ms");
    }
    log
}

/// Makes a random change.
fn change(page: &mut Page, now: Time, rng: &mut Rng) {
    let who = format!("m{}", rng.below(8));
    let states = [MemberState::Alive, MemberState::Suspected, MemberState::Failed, MemberState::Left];
    let result = [Status::Passing, Status::Warning, Status::Critical][rng.index(3)];
    match rng.below(9) {
        0..=2 => page.member_changed(now, &Member { id: rng.below(2), ..member(&who, states[rng.index(4)]) }),
        3 => page.member_forgotten(now, &who),
        4 => page.service_changed(now, &who, "s", Some(&service(["x", "y"][rng.index(2)]))),
        5 => page.service_changed(now, &who, "s", None),
        6 => page.check_changed(now, &who, "c", None),
        7 => page.check_changed(now, &who, "c", Some(&check("s", result))),
        _ => page.event(now, &Event { name: "e".to_owned(), from: who, ..Event::default() }),
    }
}

#[test]
fn applying_all_changes_equals_loading_the_state() {
    for seed in 0..30 {
        let (mut rng, mut page, mut now) = (Rng::new(seed), Page::new("o", "m0", seed), Time::ZERO);
        let (mut browser, mut is_open, mut exchange) = (Browser::default(), false, 0);
        for _ in 0..300 {
            now = now + Duration::from_millis(rng.below(200));
            if rng.below(30) == 0 {
                if is_open {
                    assert!(page.closed(Exchange(exchange)));
                } else {
                    exchange += 1;
                    let hello = ask(&mut page, now, exchange, "/ui/events");
                    assert!(hello.open);
                    browser.receive(&mut page, now, &hello.body);
                }
                is_open = !is_open;
            }
            change(&mut page, now, &mut rng);
            for request in page.timeout(now) {
                let NetworkRequest::HttpBody { bytes, last: false, .. } = request else {
                    panic!("{request:?}")
                };
                browser.receive(&mut page, now, &bytes);
            }
        }
        if !is_open {
            let hello = ask(&mut page, now, exchange + 1, "/ui/events");
            browser.receive(&mut page, now, &hello.body);
        }
        now = now + SEND_DELAY_MAX;
        for request in page.timeout(now) {
            let NetworkRequest::HttpBody { bytes, .. } = request else { panic!("{request:?}") };
            browser.receive(&mut page, now, &bytes);
        }
        let (loads, mut fresh) = (browser.loads, Browser::default());
        fresh.load(&mut page, now);
        assert_eq!(browser.number, fresh.number, "seed {seed}");
        assert_eq!(browser.members, fresh.members, "seed {seed}");
        // The model browser never evicts entries, so drop those that the page's log has evicted.
        let numbers: SortedSet<u64> = fresh.log.iter().map(|entry| number(&entry["number"])).collect();
        browser.log.retain(|entry| numbers.contains(&number(&entry["number"])));
        assert_eq!(browser.log, fresh.log, "seed {seed}");
        assert!(loads <= 12, "{loads} loads: the state should be reloaded only after a missed change");
    }
}

#[test]
fn a_browser_that_comes_back_loads_the_state_only_if_something_has_changed() {
    let mut page = Page::new("o", "a", 1);
    page.member_changed(at(0), &member("a", MemberState::Alive));
    let mut browser = Browser::default();
    for (exchange, loads) in [(1, 1), (2, 1)] {
        let hello = ask(&mut page, at(1), exchange, "/ui/events");
        browser.receive(&mut page, at(1), &hello.body);
        assert_eq!(browser.loads, loads);
        assert!(page.closed(Exchange(exchange)));
        assert!(!page.closed(Exchange(exchange)));
    }
    page.member_changed(at(2), &member("a", MemberState::Suspected));
    let hello = ask(&mut page, at(3), 3, "/ui/events");
    browser.receive(&mut page, at(3), &hello.body);
    assert_eq!(browser.loads, 2);
}

#[test]
fn changes_are_sent_a_few_times_a_second_and_a_heartbeat_when_there_are_none() {
    let mut page = Page::new("o", "a", 1);
    assert_eq!(page.deadline(), None);
    ask(&mut page, at(0), 1, "/ui/events");
    let (mut events, mut now) = (Vec::new(), Time::ZERO);
    while let Some(deadline) = page.deadline().filter(|&deadline| deadline <= at(4000)) {
        // One change every 10 ms for the first two seconds.
        now = deadline.min(now + Duration::from_millis(10));
        if now <= at(2000) {
            page.event(now, &Event::default());
        }
        for request in page.timeout(now) {
            let NetworkRequest::HttpBody { bytes, .. } = request else { panic!("{request:?}") };
            events.extend(events_of(&bytes));
        }
    }
    let count = |wanted: &str| events.iter().filter(|(name, _)| name == wanted).count();
    assert_eq!((count("changes"), count("beat")), (8, 2));
    let entries: usize = events.iter().map(|(_, data)| data["log"].as_array().map_or(0, Vec::len)).sum();
    assert_eq!(entries, 200);
    page.closed(Exchange(1));
    assert_eq!(page.deadline(), None);
}

#[test]
fn only_noteworthy_changes_are_logged() {
    let mut page = Page::new("o", "a", 1);
    let bob = |state| member("bob", state);
    page.member_changed(at(0), &bob(MemberState::Alive));
    // A new member's initial services are not logged.
    page.service_changed(at(10), "bob", "web", Some(&service("web")));
    page.check_changed(at(20), "bob", "c", Some(&check("web", Status::Critical)));
    page.check_changed(at(30), "bob", "c", Some(&check("web", Status::Passing)));
    page.check_changed(at(9000), "bob", "c", Some(&check("web", Status::Warning)));
    page.service_changed(at(9100), "bob", "api", Some(&service("api")));
    page.member_changed(at(10_000), &bob(MemberState::Suspected));
    page.member_changed(at(11_000), &bob(MemberState::Failed));
    // Removing a failed member's services is not logged.
    page.service_changed(at(11_000), "bob", "api", None);
    page.member_changed(at(20_000), &Member { id: 2, ..bob(MemberState::Alive) });
    page.member_changed(at(30_000), &Member { id: 3, ..bob(MemberState::Alive) });
    page.member_changed(
        at(30_000),
        &Member { id: 3, address: ([10, 0, 0, 9], 1).into(), ..bob(MemberState::Alive) },
    );
    page.event(
        at(31_000),
        &Event { name: "deploy".into(), payload: "v42".into(), from: "bob".into(), ..Event::default() },
    );
    page.event(
        at(31_000),
        &Event { name: "raw".into(), payload: vec![0xff].into(), from: "eve".into(), ..Event::default() },
    );
    let history = get(&mut page, at(32_000), "/ui/member?name=bob");
    assert_eq!(list(&history["history"]).count(), 9);
    page.member_forgotten(at(40_000), "bob");
    let expected = json!([
        { "member": "bob", "what": "joined" },
        { "member": "bob", "what": "check", "check": "ping", "service": "web", "status": "warning", "output": "it is Warning" },
        { "member": "bob", "what": "registered", "service": "api" },
        { "member": "bob", "what": "state", "state": "suspected", "was": "alive", "was_ms": 10_000 },
        { "member": "bob", "what": "state", "state": "failed", "was": "suspected", "was_ms": 1000 },
        { "member": "bob", "what": "state", "state": "alive", "was": "failed", "was_ms": 9000 },
        { "member": "bob", "what": "restarted" },
        { "member": "bob", "what": "moved", "address": "10.0.0.9:1" },
        { "member": "bob", "what": "event", "name": "deploy", "payload": "v42", "bytes": 3 },
        { "member": "eve", "what": "event", "name": "raw", "payload": null, "bytes": 1 },
        { "member": "bob", "what": "forgotten" },
    ]);
    assert_eq!(Value::from(log_entries(&mut page, at(40_000))), expected);
    assert_eq!(ask(&mut page, at(40_000), 0, "/ui/member?name=bob").status, 404);
}

#[test]
fn distances_are_updated_periodically_instead_of_on_every_coordinate_change() {
    let (mut rng, mut here, mut there) = (Rng::new(1), Position::default(), Position::default());
    let mut page = Page::new("o", "a", 1);
    page.member_changed(at(0), &member("a", MemberState::Alive));
    page.member_changed(at(0), &member("b", MemberState::Alive));
    let before = number(&get(&mut page, at(0), "/ui/state")["number"]);
    for _ in 0..200 {
        here.update(2, &there.coordinate(), Duration::from_millis(20), &mut rng);
        there.update(1, &here.coordinate(), Duration::from_millis(20), &mut rng);
        page.member_changed(
            at(1),
            &Member { coordinate: here.coordinate(), ..member("a", MemberState::Alive) },
        );
        page.member_changed(
            at(1),
            &Member { coordinate: there.coordinate(), ..member("b", MemberState::Alive) },
        );
    }
    let state = get(&mut page, at(20_000), "/ui/state");
    assert_eq!(number(&state["number"]), before + 1);
    assert_eq!(state["members"][0]["distance_us"], Value::Null);
    let distance = number(&state["members"][1]["distance_us"]);
    assert!((15_000..25_000).contains(&distance), "{distance}");
}

#[test]
fn every_table_has_a_limit() {
    let mut page = Page::new("o", "a", 1);
    for number in 0..STREAMS_MAX as u64 {
        assert!(ask(&mut page, at(0), number, "/ui/events").open);
    }
    let refused = ask(&mut page, at(0), 1000, "/ui/events");
    assert_eq!((refused.status, refused.open), (503, false));
    page.member_changed(at(0), &member("m0", MemberState::Alive));
    assert_eq!(get(&mut page, at(0), "/ui/state")["incomplete"], false);
    for number in 0..=MEMBERS_MAX {
        page.member_changed(at(0), &member(&format!("m{number}"), MemberState::Alive));
        page.service_changed(at(0), "m0", &number.to_string(), Some(&service("s")));
        page.event(at(0), &Event { payload: vec![b'x'; 1000].into(), from: "m1".into(), ..Event::default() });
    }
    let state = get(&mut page, at(0), "/ui/state");
    assert_eq!(state["incomplete"], true);
    assert_eq!(list(&state["members"]).count(), MEMBERS_MAX);
    assert_eq!(list(&state["members"][0]["services"]).count(), 1000);
    assert_eq!(list(&state["log"]).count(), 200);
    assert_eq!(state["log"][199]["payload"].as_str().map(|text| text.chars().count()), Some(401));
    assert_eq!(list(&get(&mut page, at(0), "/ui/member?name=m1")["history"]).count(), 21);
}

#[test]
fn items_removed_after_their_member_do_not_leak() {
    let mut page = Page::new("o", "a", 1);
    page.member_changed(at(0), &member("b", MemberState::Alive));
    page.member_forgotten(at(1), "b");
    page.service_changed(at(2), "b", "late", Some(&service("late")));
    page.check_changed(at(2), "b", "c", Some(&check("late", Status::Passing)));
    page.service_changed(at(3), "b", "late", None);
    page.check_changed(at(3), "b", "c", None);
    page.check_changed(at(3), "never", "c", None);
    assert!(page.members.is_empty(), "{:?}", page.members);
}

#[test]
fn the_page_can_only_be_read_and_leaves_other_paths_to_the_daemon() {
    let mut page = Page::new("o", "a", 1);
    for (method, path, status) in [
        ("GET", "/", Some(200)),
        ("GET", "/style.css", Some(200)),
        ("GET", "/script.js", Some(200)),
        ("POST", "/ui/state", Some(405)),
        ("GET", "/ui/member", Some(404)),
        ("GET", "/metrics", None),
        ("POST", "/v1/event/fire/x", None),
    ] {
        let response = page.request(at(0), Exchange(1), &HttpRequest::new(method, path));
        assert_eq!(response.map(|response| response.status), status, "{method} {path}");
    }
}
