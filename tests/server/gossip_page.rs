//! Tests the gossip daemon's page in a real browser. A stub agent serves the page without the rest of the
//! daemon.

use std::net::SocketAddr;

use ovid::agent::{Agent, HttpResponse, HttpSettings, Input, NetworkEvent, NoMessage, Outbox, PortId};
use ovid::time::Time;
use ovid_gossip::daemon::coordinate::Coordinate;
use ovid_gossip::daemon::directory::Directory;
use ovid_gossip::daemon::model::{Check, Event, Member, MemberState, Service, Status};
use ovid_gossip::daemon::page::{Page, choices};
use ovid_server::embed::Embedded;
use serde_json::Value;

use crate::support::browser::{Browser, browser};
use crate::support::{wait_for, wait_until};

struct Host {
    page: Page,
    /// The overlays that the page offers for selection.
    overlays: Vec<Directory>,
    at: Option<SocketAddr>,
    /// Whether to stop updating open pages, like a frozen daemon.
    is_silent: bool,
}

impl Agent for Host {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => out.serve(PortId(0), ([127, 0, 0, 1], 0).into(), HttpSettings::default()),
            Input::Outside(NetworkEvent::Listening { at, .. }) => self.at = Some(at),
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                let response = match &*request.path {
                    "/ui/overlays" => Some(choices(&self.overlays.iter().collect::<Vec<_>>())),
                    _ => self.page.request(now, exchange, request),
                };
                out.respond(
                    exchange,
                    response.unwrap_or_else(|| HttpResponse::error(404, "not of the page")),
                );
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => {
                self.page.closed(exchange);
            }
            _ => {}
        }
        if !self.is_silent {
            self.page.timeout(now).into_iter().for_each(|request| out.outside(request));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.page.deadline().filter(|_| !self.is_silent)
    }
}

/// A daemon with these members, and a browser that shows its page; `None` where there is no browser.
fn open(members: &[&str]) -> Option<(Embedded<Host>, Browser)> {
    let mut browser = browser()?;
    let host =
        Host { page: Page::new("test", members[0], 1), overlays: Vec::new(), at: None, is_silent: false };
    let daemon = Embedded::start(host, |_: &[u8]| {}).expect("it starts");
    for name in members {
        set_state(&daemon, name, MemberState::Alive);
    }
    let at = wait_for("the port is open", || daemon.call(|host, _| host.at).expect("it runs"));
    browser.open_address(&format!("http://{at}/"));
    wait_until("all members are listed", || count(&mut browser, "#member-rows a") == members.len());
    Some((daemon, browser))
}

fn change(daemon: &Embedded<Host>, act: impl FnOnce(&mut Page, Time) + Send + 'static) {
    daemon.call(|host, now| act(&mut host.page, now)).expect("it runs");
}

fn set_state(daemon: &Embedded<Host>, name: &str, state: MemberState) {
    let member = Member {
        name: name.to_owned(),
        id: 1,
        address: ([10, 0, 0, 1], 7946).into(),
        state,
        rack: format!("rack of {name}"),
        tags: [("role".to_owned(), name.to_owned())].into(),
        coordinate: Coordinate::default(),
    };
    change(daemon, move |page, now| page.member_changed(now, &member));
}

fn count(browser: &mut Browser, selector: &str) -> usize {
    browser.numbers(&format!("[document.querySelectorAll({selector:?}).length]"))[0]
}

#[test]
fn the_page_updates_as_the_overlay_changes() {
    let Some((daemon, mut browser)) = open(&["anna", "ben", "clara"]) else { return };
    assert_eq!(browser.text("#verdict-title"), "No failures");
    browser.evaluate("location.hash = '#member/ben'");
    wait_until("details are open", || browser.text("#history").contains("joined"));
    set_state(&daemon, "ben", MemberState::Failed);
    wait_until("the page says that a member failed", || {
        browser.text("#problems").contains("ben failed")
            && browser.text("#log").contains("ben failed")
            && browser.text("#history").contains("failed")
            && browser.text("#detail-state") == "failed"
    });
    set_state(&daemon, "ben", MemberState::Alive);
    wait_until("the member is back", || browser.text("#verdict-title") == "No failures");
    change(&daemon, |page, now| page.member_forgotten(now, "ben"));
    wait_until("the member is forgotten", || count(&mut browser, "#member-rows a") == 2);
    browser.press("Escape");
    assert_eq!(browser.text("#detail"), "");

    browser.press("/");
    browser.write("role=CLARA");
    assert_eq!(count(&mut browser, "#member-rows a"), 1);
    wait_until("the search has found her", || browser.text("#member-rows a") == "clara");
    browser.press("Escape");
    assert_eq!(count(&mut browser, "#member-rows a"), 2);
    browser.press("ArrowDown");
    browser.press("ArrowDown");
    assert_eq!(browser.evaluate("document.activeElement.textContent"), "clara");
    assert_eq!(browser.problems(), Vec::<Value>::new());
}

#[test]
fn the_selected_overlay_is_kept_in_the_url() {
    let Some((daemon, mut browser)) = open(&["anna"]) else { return };
    assert_eq!(browser.text("#title"), "test");
    let overlays = ["test", "a & b"].map(|name| Directory::new("anna", name));
    daemon.call(|host, _| host.overlays = overlays.into()).expect("it runs");
    wait_until("there is a choice", || browser.text("#choice").contains("a & b"));
    assert_eq!(browser.evaluate("document.querySelector('#choice').value"), "test");
    assert_eq!(browser.problems(), Vec::<Value>::new());
    let choose = "(choice => { choice.value = 'a & b'; choice.dispatchEvent(new Event('change')); })";
    // An evaluation fails if the page is replaced before its result has been sent.
    let later = format!("setTimeout({choose}, 0, document.querySelector('#choice'))");
    browser.load_after(|browser| drop(browser.evaluate(&later)));
    let asked = "performance.getEntriesByType('resource').some(({ name }) => name.endsWith('ui/state?overlay=a+%26+b'))";
    wait_until("the page asks for the other overlay", || browser.evaluate(asked) == true);
    assert_eq!(browser.problems(), Vec::<Value>::new());
}

#[test]
fn user_text_is_escaped() {
    let attack = "<img src=x onerror='window.broken = 1'><script>window.broken = 1</script>";
    let Some((daemon, mut browser)) = open(&["anna", attack]) else { return };
    change(&daemon, move |page, now| {
        let own = || attack.to_owned();
        let service = Service { id: own(), name: own(), tags: vec![own()], ..Service::default() };
        page.service_changed(now, attack, attack, Some(&service));
        let check = Check {
            id: own(),
            name: own(),
            notes: own(),
            output: own(),
            service: own(),
            kind: own(),
            ..Check::default()
        };
        page.check_changed(now, attack, attack, Some(&Check { status: Status::Passing, ..check.clone() }));
        page.check_changed(now, attack, attack, Some(&check));
        page.event(now, &Event { name: own(), payload: attack.into(), from: own(), ..Event::default() });
    });
    for (kind, places) in [
        ("member", ["#problems", "#member-rows", "#log", "#facts", "#parts", "#history"]),
        ("service", ["#problems", "#service-rows", "#log", "#detail-title", "#facts", "#parts"]),
    ] {
        browser.evaluate(&format!("location.hash = '#{kind}/' + encodeURIComponent({attack:?})"));
        for place in places {
            wait_until(place, || browser.text(place).contains("<img src=x"));
        }
    }
    assert_eq!(browser.evaluate("'broken' in window"), false);
    assert_eq!(count(&mut browser, "img, body script"), 0);
    assert_eq!(browser.problems(), Vec::<Value>::new());
}

#[test]
fn the_page_says_when_the_connection_is_lost_and_when_it_is_back() {
    let Some((daemon, mut browser)) = open(&["anna"]) else { return };
    wait_until("the page is live", || browser.text("#connection") == "live");
    // A page that loads slowly also reports a lost connection, and then a reconnection. Wait for that to
    // pass.
    wait_until("there is no indicator", || browser.text("#lost").is_empty());
    daemon.call(|host, _| host.is_silent = true).expect("it runs");
    wait_until("the loss is noticed", || {
        browser.text("#lost").starts_with("No connection to this daemon since")
            && browser.text("#connection") == "no connection"
    });
    set_state(&daemon, "ben", MemberState::Alive);
    daemon.call(|host, _| host.is_silent = false).expect("it runs");
    wait_until("the page is up to date", || {
        browser.text("#lost") == "Connected to this daemon again."
            && count(&mut browser, "#member-rows a") == 2
    });
    wait_until("the indicator disappears", || browser.text("#lost").is_empty());
}
