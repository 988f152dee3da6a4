//! The page of the daemon: what it shows, and how browsers follow the changes.
//!
//! **Problem.** An operator keeps the page open all day, with thousands of members. So a browser loads the whole state once, and then gets
//! what has changed.
//!
//! **State.** A copy of what the members tell, with the times of the last changes, and the open streams of events.
//!
//! **Requests.** `/` and its two files; `/ui/overlays`, all overlays of the daemon ([`choices`]); `/ui/state`, the whole state; `/ui/member?name=NAME`,
//! the last changes of one member; and `/ui/events`, a stream with these events:
//! - `hello`, the first one, has the number of the last change. A browser that has seen another one loads the state again.
//! - `changes` has each member that has changed, as it is now, the names of those that were forgotten, and new entries of the log. `after` is the
//!   number of the last change before these, and `number` that of the last one among them.
//! - `beat` comes when nothing has changed for a while, so that a browser notices when the connection is lost.
//!
//! **Invariants.**
//! - A browser that has applied all changes to a state knows the same as one that loads the state now.
//! - A change is counted, so that a browser which has missed it notices that.

mod log;
mod members;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, NetworkRequest, web};
use serde::Serialize;

use self::log::{Entry, Log, What};
use self::members::{Change, Known, MemberView, NoChange};
use super::directory::Directory;
use super::model::{Check, Event, Member, MemberState, Service, Status};

/// The page of one overlay.
#[derive(Debug)]
pub struct Page {
    overlay: String,
    /// What the members speak, if it is not the protocol of this project.
    protocol: Option<&'static str>,
    /// The name of this member.
    own: String,
    /// Differs after a restart, when changes are counted from 0 again.
    run: String,
    members: BTreeMap<String, Known>,
    log: Log,
    /// The number of changes so far.
    number: u64,
    /// Whether something is left out because a table is full.
    incomplete: bool,
    distances_at: Time,
    streams: BTreeSet<Exchange>,
    /// What the open streams have not got yet.
    unsent: Unsent,
    sent_at: Time,
    /// The shortest time until the next changes are sent.
    pause: Duration,
}

#[derive(Debug, Default)]
struct Unsent {
    /// The number of the last change that was sent.
    after: u64,
    /// Members that have changed, or that were forgotten.
    members: BTreeSet<String>,
}

#[derive(Serialize)]
struct State<'a> {
    overlay: &'a str,
    protocol: Option<&'static str>,
    member: &'a str,
    version: &'static str,
    run: &'a str,
    number: u64,
    now_ms: u64,
    incomplete: bool,
    members: Vec<MemberView<'a>>,
    log: Vec<&'a Entry>,
}

#[derive(Serialize)]
struct Changes<'a> {
    after: u64,
    number: u64,
    now_ms: u64,
    members: Vec<MemberView<'a>>,
    gone: Vec<&'a String>,
    log: Vec<&'a Entry>,
}

/// How many browsers may listen at a time.
const STREAMS_MAX: usize = 64;
const MEMBERS_MAX: usize = 10_000;
/// The time between two events with changes, and between two events if there are none.
const CHANGES_PERIOD: Duration = Duration::from_millis(250);
const BEAT_PERIOD: Duration = Duration::from_secs(1);
/// Large changes are sent less often, so that a stream takes at most about a megabyte a second. The page counts a connection as lost after 3.5 s.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Coordinates change all the time. The distances on the page follow after this time.
const DISTANCES_PERIOD: Duration = Duration::from_secs(10);

/// What the daemon tells the page.
impl Page {
    /// The page of `overlay` as the member `own` sees it. `run` differs from that before a restart, as [`Member::id`] does.
    pub fn new(overlay: impl Into<String>, own: impl Into<String>, run: u64) -> Self {
        Self {
            overlay: overlay.into(),
            protocol: None,
            own: own.into(),
            run: format!("{run:x}"),
            members: BTreeMap::new(),
            log: Log::default(),
            number: 0,
            incomplete: false,
            distances_at: Time::ZERO,
            streams: BTreeSet::new(),
            unsent: Unsent::default(),
            sent_at: Time::ZERO,
            pause: CHANGES_PERIOD,
        }
    }

    /// The page of an overlay whose members speak gossiperl's protocol, and have no services.
    #[must_use]
    pub fn of_gossiperl(self) -> Self {
        Self { protocol: Some("gossiperl"), ..self }
    }

    /// A member is new, or something about it has changed.
    pub fn member_changed(&mut self, now: Time, member: &Member) {
        if let Some(known) = self.known(now, &member.name) {
            let change = known.set_member(now, member);
            self.show(now, &member.name, change);
        }
    }

    /// A member is no longer known to the overlay.
    pub fn member_forgotten(&mut self, now: Time, name: &str) {
        if self.members.remove(name).is_some_and(|known| known.is_member()) {
            self.show(now, name, Ok(Some(What::Forgotten)));
        }
    }

    /// A member offers a new or a changed service, or no longer offers it.
    pub fn service_changed(&mut self, now: Time, member: &str, id: &str, service: Option<&Service>) {
        self.item_changed(now, member, service.is_some(), |known| known.set_service(now, id, service));
    }

    /// A check of a member is new, has another result, or is gone.
    pub fn check_changed(&mut self, now: Time, member: &str, id: &str, check: Option<&Check>) {
        self.item_changed(now, member, check.is_some(), |known| known.set_check(now, id, check));
    }

    /// An event of a user has arrived.
    pub fn event(&mut self, now: Time, event: &Event) {
        self.number += 1;
        self.write(now, &event.from, What::event(event));
    }

    fn item_changed(
        &mut self,
        now: Time,
        member: &str,
        exists: bool,
        set: impl FnOnce(&mut Known) -> Change,
    ) {
        let known = if exists { self.known(now, member) } else { self.members.get_mut(member) };
        let Some(known) = known else { return };
        let change = set(known);
        // The last service of a member can go after the member itself.
        if known.is_empty() {
            self.members.remove(member);
        }
        self.show(now, member, change);
    }

    /// What is known about a member, which may be nothing yet: its services can arrive before it does. `None` if there is no room.
    fn known(&mut self, now: Time, name: &str) -> Option<&mut Known> {
        if !self.members.contains_key(name) {
            if self.members.len() >= MEMBERS_MAX {
                self.incomplete = true;
                return None;
            }
            self.members.insert(name.to_owned(), Known::new(now));
        }
        self.members.get_mut(name)
    }

    /// Counts a change of a member, and writes it into the log if it is news.
    fn show(&mut self, now: Time, name: &str, change: Change) {
        match change {
            Ok(what) => {
                self.count(name);
                if let Some(what) = what {
                    self.write(now, name, what);
                }
            }
            Err(NoChange::Same) => {}
            Err(NoChange::Full) => self.incomplete = true,
        }
    }

    fn count(&mut self, name: &str) {
        self.number += 1;
        if !self.streams.is_empty() {
            self.unsent.members.insert(name.to_owned());
        }
    }

    /// Adds an entry to the log and to the history of the member. The change has been counted.
    fn write(&mut self, now: Time, member: &str, what: What) {
        let entry = Arc::new(Entry { number: self.number, at_ms: ms(now), member: member.to_owned(), what });
        if let Some(known) = self.members.get_mut(member) {
            known.history.push(Arc::clone(&entry));
        }
        self.log.push(entry);
    }
}

/// Requests of browsers.
impl Page {
    /// Answers a request; `None` if it is not for the page.
    pub fn request(&mut self, now: Time, to: Exchange, request: &HttpRequest) -> Option<HttpResponse> {
        let is_known = ["/", "/style.css", "/script.js", "/ui/state", "/ui/member", "/ui/events"]
            .contains(&&*request.path);
        if is_known && request.method != "GET" {
            let response = HttpResponse::error(405, "this page can only be read");
            return Some(response.with_header("allow", "GET, HEAD"));
        }
        match &*request.path {
            "/" => Some(web::page(include_str!("page/gossip.html"))),
            "/style.css" => Some(web::style(include_str!("page/gossip.css"))),
            "/script.js" => Some(web::script(PAGE_SCRIPTS)),
            "/ui/state" => Some(self.state(now)),
            "/ui/member" => Some(self.history(request)),
            "/ui/events" => Some(self.listen(now, to)),
            _ => None,
        }
    }

    /// A browser has gone. `false` if its request was not for a stream of this page.
    pub fn closed(&mut self, exchange: Exchange) -> bool {
        self.streams.remove(&exchange)
    }

    /// Forgets the streams of all browsers, and returns them.
    pub fn take_streams(&mut self) -> BTreeSet<Exchange> {
        std::mem::take(&mut self.streams)
    }

    /// When [`Page::timeout`] is to be called. `None` while no browser listens.
    pub fn deadline(&self) -> Option<Time> {
        let has_changes = self.number > self.unsent.after;
        let pause = if has_changes { self.pause } else { BEAT_PERIOD };
        (!self.streams.is_empty()).then(|| self.sent_at + pause)
    }

    /// Returns what is to be sent to the browsers that listen.
    pub fn timeout(&mut self, now: Time) -> Vec<NetworkRequest> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        self.update_distances(now);
        let event = if self.number > self.unsent.after {
            self.changes(now)
        } else {
            event_of("beat", &serde_json::json!({ "now_ms": ms(now) }))
        };
        self.sent_at = now;
        self.pause = Duration::from_micros(event.len() as u64).clamp(CHANGES_PERIOD, PAUSE_MAX);
        let part = |to: &Exchange| NetworkRequest::HttpBody { to: *to, bytes: event.clone(), last: false };
        self.streams.iter().map(part).collect()
    }

    /// The event with all changes since the last one.
    fn changes(&mut self, now: Time) -> Bytes {
        let Unsent { after, members } = std::mem::take(&mut self.unsent);
        self.unsent.after = self.number;
        let view = |name: &String| self.members.get(name).and_then(Known::view);
        let changes = Changes {
            after,
            number: self.number,
            now_ms: ms(now),
            members: members.iter().filter_map(view).collect(),
            gone: members.iter().filter(|name| view(name).is_none()).collect(),
            log: self.log.after(after),
        };
        event_of("changes", &changes)
    }

    fn state(&mut self, now: Time) -> HttpResponse {
        self.update_distances(now);
        let state = State {
            overlay: &self.overlay,
            protocol: self.protocol,
            member: &self.own,
            version: env!("CARGO_PKG_VERSION"),
            run: &self.run,
            number: self.number,
            now_ms: ms(now),
            incomplete: self.incomplete,
            members: self.members.values().filter_map(Known::view).collect(),
            log: self.log.after(0),
        };
        HttpResponse::json(&state).with_header("cache-control", "no-store")
    }

    fn history(&self, request: &HttpRequest) -> HttpResponse {
        let name = request.param("name").unwrap_or_default();
        let Some(known) = self.members.get(&name).filter(|known| known.is_member()) else {
            return HttpResponse::error(
                404,
                format!("there is no member {name:?}; the parameter is \"name\""),
            );
        };
        let history = serde_json::json!({ "member": name, "history": known.history.after(0) });
        HttpResponse::json(&history).with_header("cache-control", "no-store")
    }

    fn listen(&mut self, now: Time, to: Exchange) -> HttpResponse {
        if self.streams.len() >= STREAMS_MAX {
            let why = format!("{STREAMS_MAX} browsers listen already");
            return HttpResponse::error(503, why).with_header("retry-after", "5");
        }
        if self.streams.is_empty() {
            self.unsent = Unsent { after: self.number, ..Unsent::default() };
            self.sent_at = now;
        }
        self.streams.insert(to);
        let hello = serde_json::json!({ "run": self.run, "number": self.number, "now_ms": ms(now) });
        HttpResponse { body: event_of("hello", &hello), ..HttpResponse::events() }
    }

    fn update_distances(&mut self, now: Time) {
        // Members of another protocol do not tell where they are.
        if now < self.distances_at || self.protocol.is_some() {
            return;
        }
        self.distances_at = now + DISTANCES_PERIOD;
        let Some(own) = self.members.get(&self.own).and_then(Known::coordinate) else { return };
        let others = self.members.iter_mut().filter(|(name, _)| **name != self.own);
        let moved = others.filter_map(|(name, known)| known.update_distance(&own).then(|| name.clone()));
        for name in moved.collect::<Vec<_>>() {
            self.count(&name);
        }
    }
}

/// An overlay in the choice of the page.
#[derive(Serialize)]
struct Choice<'a> {
    name: &'a str,
    /// The worst state of its members and their checks.
    status: Status,
}

/// The response to `/ui/overlays`: all overlays of the daemon, the first one first.
pub fn choices(overlays: &[&Directory]) -> HttpResponse {
    let choice = |overlay: &&'_ Directory| {
        let here = overlay.members().filter(|member| member.state != MemberState::Left);
        let status = here.map(|member| match member.state {
            MemberState::Failed => Status::Critical,
            _ => overlay.checks_of(&member.name).map(|check| check.status).max().unwrap_or(Status::Passing),
        });
        status.max().unwrap_or(Status::Passing)
    };
    let choices = overlays.iter().map(|overlay| Choice { name: overlay.overlay(), status: choice(overlay) });
    HttpResponse::json(&choices.collect::<Vec<_>>()).with_header("cache-control", "no-store")
}

fn event_of(name: &str, data: &impl Serialize) -> Bytes {
    HttpResponse::event(name, &serde_json::to_string(data).expect("texts and numbers are always JSON"))
}

/// Times of the page: milliseconds of the daemon's own clock.
fn ms(time: Time) -> u64 {
    time.as_nanos() / 1_000_000
}

/// The scripts of the page, in the order in which they run.
const PAGE_SCRIPTS: &[&str] = &[
    include_str!("page/overlay.js"),
    include_str!("page/choice.js"),
    include_str!("page/log.js"),
    include_str!("page/detail.js"),
    include_str!("page/gossip.js"),
];
