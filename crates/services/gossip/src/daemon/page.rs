//! The daemon's web page: the state that it shows, and the event stream that keeps browsers up to date.
//!
//! **Problem.** An operator keeps the page open all day, and the cluster may have thousands of members. A
//! browser therefore loads the full state once and then receives only changes.
//!
//! **State.** A copy of the members' data, the time of each member's last change, and the open event streams.
//!
//! **Endpoints.**
//! - `/`: the page, with its style sheet and script.
//! - `/ui/overlays`: the daemon's clusters ([`choices`]).
//! - `/ui/state`: the full state.
//! - `/ui/member?name=NAME`: one member's recent history.
//! - `/ui/events`: a stream of server-sent events.
//!
//! **Server-sent events.**
//! - `hello` comes first and carries the number of the latest change. A browser whose state has a different
//!   number reloads the state.
//! - `changes` carries the current state of each changed member, the names of removed members, and new
//!   activity log entries. It covers the changes numbered above `after`, up to and including `number`.
//! - `beat` is a heartbeat sent when nothing changes, so that a browser can detect a lost connection.
//!
//! **Invariants.**
//! - A browser that has applied all changes has the same state as a browser that has just loaded it.
//! - Changes are numbered, so a browser can tell when it has missed one.
//! - With ACLs, a browser gets only the members, services, checks and events that its token may read.

mod log;
mod members;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, NetworkRequest, Outbox, web};
use serde::Serialize;

use self::log::{Activity, Entry, Log};
use self::members::{Change, MemberRecord, MemberView, NoChange};
use super::acl::{Resource, Rights};
use super::directory::Directory;
use super::model::{Check, Event, Member, MemberState, Problem, Service, Status};
use super::quorum::packet::Local;

/// The web page of one cluster.
#[derive(Debug)]
pub struct Page {
    overlay: String,
    /// The members' protocol, if it is not ovid's native protocol.
    protocol: Option<&'static str>,
    /// The name of this member.
    own: String,
    /// Identifies this run of the daemon. Browsers need it because change numbers restart from 0 in each run.
    run: String,
    members: SortedMap<String, MemberRecord>,
    log: Log,
    /// The number of changes so far.
    number: u64,
    /// Whether data was dropped because a table is full.
    incomplete: bool,
    problems: Vec<ShownProblem>,
    distances_at: Time,
    streams: BTreeMap<Exchange, Rights>,
    /// The changes not yet sent to the open streams.
    unsent: Unsent,
    sent_at: Time,
    /// The minimum delay before the next `changes` event.
    send_delay: Duration,
}

#[derive(Debug, Default)]
struct Unsent {
    /// The number of the last change that was sent.
    after: u64,
    /// The members that have changed or been removed.
    members: SortedSet<String>,
}

#[derive(Debug, Serialize)]
struct ShownProblem {
    #[serde(flatten)]
    problem: Problem,
    since_ms: u64,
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
    /// Whether ACLs apply to this client.
    is_filtered: bool,
    problems: Vec<ShownProblem>,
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
    problems: Vec<ShownProblem>,
    log: Vec<&'a Entry>,
}

/// The maximum number of open event streams.
const STREAMS_MAX: usize = 64;
const MEMBERS_MAX: usize = 10_000;
/// The interval between `changes` events, and the interval between heartbeats.
const CHANGES_PERIOD: Duration = Duration::from_millis(250);
const BEAT_PERIOD: Duration = Duration::from_secs(1);
/// The maximum delay between `changes` events. The larger an event is, the longer the next one is delayed,
/// which limits a stream to about a megabyte per second. The delay is capped because the page treats 3.5 s of
/// silence as a lost connection.
const SEND_DELAY_MAX: Duration = Duration::from_secs(2);
/// How often the displayed distances are updated. They are not updated on every change, because network
/// coordinates change constantly.
const DISTANCES_PERIOD: Duration = Duration::from_secs(10);

/// Notifications from the daemon.
impl Page {
    /// Creates the page for the cluster `overlay`. `own` is the local member's name. `run` must change on
    /// every restart, as [`Member::id`] does.
    pub fn new(overlay: impl Into<String>, own: impl Into<String>, run: u64) -> Self {
        Self {
            overlay: overlay.into(),
            protocol: None,
            own: own.into(),
            run: format!("{run:x}"),
            members: SortedMap::new(),
            log: Log::default(),
            number: 0,
            incomplete: false,
            problems: Vec::new(),
            distances_at: Time::ZERO,
            streams: BTreeMap::new(),
            unsent: Unsent::default(),
            sent_at: Time::ZERO,
            send_delay: CHANGES_PERIOD,
        }
    }

    /// Marks the cluster as using gossiperl's protocol, which has no services.
    #[must_use]
    pub(crate) fn of_gossiperl(self) -> Self {
        Self { protocol: Some("gossiperl"), ..self }
    }

    /// Records a new or changed member.
    pub fn member_changed(&mut self, now: Time, member: &Member) {
        if let Some(known) = self.known(now, &member.name) {
            let change = known.set_member(now, member);
            self.show(now, &member.name, change);
        }
    }

    /// Records that a member has been removed from the member list.
    pub fn member_forgotten(&mut self, now: Time, name: &str) {
        if self.members.remove(name).is_some_and(|known| known.is_member()) {
            self.show(now, name, Ok(Some(Activity::Forgotten)));
        }
    }

    /// Records a new, changed or removed service.
    pub fn service_changed(&mut self, now: Time, member: &str, id: &str, service: Option<&Service>) {
        self.item_changed(now, member, service.is_some(), |known| known.set_service(now, id, service));
    }

    /// Records a new, changed or removed check.
    pub fn check_changed(&mut self, now: Time, member: &str, id: &str, check: Option<&Check>) {
        self.item_changed(now, member, check.is_some(), |known| known.set_check(now, id, check));
    }

    /// Records a user event.
    pub fn event(&mut self, now: Time, event: &Event) {
        self.number += 1;
        self.write(now, &event.from, Activity::event(event));
    }

    /// Records a new list of this daemon's own problems.
    pub(super) fn problems_changed(&mut self, now: Time, problems: &[Problem]) {
        let shown = |problem: &Problem| {
            let known = self.problems.iter().find(|known| known.problem == *problem);
            ShownProblem { problem: problem.clone(), since_ms: known.map_or(ms(now), |known| known.since_ms) }
        };
        self.problems = problems.iter().map(shown).collect();
        self.number += 1;
    }

    fn item_changed(
        &mut self,
        now: Time,
        member: &str,
        exists: bool,
        set: impl FnOnce(&mut MemberRecord) -> Change,
    ) {
        let known = if exists { self.known(now, member) } else { self.members.get_mut(member) };
        let Some(known) = known else { return };
        let change = set(known);
        // A member's last service can be removed after the member itself. Delete the empty entry that this
        // leaves behind.
        if known.is_empty() {
            self.members.remove(member);
        }
        self.show(now, member, change);
    }

    /// Returns a member's entry, and creates it if necessary, because the member's services can arrive before
    /// its record. Returns `None` if the table is full.
    fn known(&mut self, now: Time, name: &str) -> Option<&mut MemberRecord> {
        if !self.members.contains_key(name) {
            if self.members.len() >= MEMBERS_MAX {
                self.incomplete = true;
                return None;
            }
            self.members.insert(name.to_owned(), MemberRecord::new(now));
        }
        self.members.get_mut(name)
    }

    /// Assigns the next change number to a member's change, and adds the change to the activity log if it is
    /// noteworthy.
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

    /// Appends an entry to the activity log and to the member's history. The caller has already assigned the
    /// change its number.
    fn write(&mut self, now: Time, member: &str, what: Activity) {
        let entry = Arc::new(Entry { number: self.number, at_ms: ms(now), member: member.to_owned(), what });
        if let Some(known) = self.members.get_mut(member) {
            known.history.push(Arc::clone(&entry));
        }
        self.log.push(entry);
    }
}

/// Browser requests.
impl Page {
    /// Handles a request. Returns `None` if it is not for the page.
    pub fn request(&mut self, now: Time, to: Exchange, request: &HttpRequest) -> Option<HttpResponse> {
        self.request_with(now, to, request, &Rights::default())
    }

    pub(super) fn request_with(
        &mut self,
        now: Time,
        to: Exchange,
        request: &HttpRequest,
        rights: &Rights,
    ) -> Option<HttpResponse> {
        let is_known = ["/", "/style.css", "/script.js", "/ui/state", "/ui/member", "/ui/events"]
            .contains(&&*request.path);
        if is_known && request.method != "GET" {
            let response = HttpResponse::error(405, "this page is read-only: use GET or HEAD");
            return Some(response.with_header("allow", "GET, HEAD"));
        }
        match &*request.path {
            "/" => Some(web::page(include_str!("page/gossip.html"))),
            "/style.css" => Some(web::style(include_str!("page/gossip.css"))),
            "/script.js" => Some(web::script(PAGE_SCRIPTS)),
            "/ui/state" => Some(self.state(now, rights)),
            "/ui/member" => Some(self.history(request, rights)),
            "/ui/events" => Some(self.listen(now, to, rights)),
            _ => None,
        }
    }

    /// Handles a browser disconnect. Returns `false` if the request was not one of this page's streams.
    pub fn closed(&mut self, exchange: Exchange) -> bool {
        self.streams.remove(&exchange).is_some()
    }

    /// Removes and returns all open streams.
    pub(crate) fn take_streams(&mut self) -> BTreeSet<Exchange> {
        std::mem::take(&mut self.streams).into_keys().collect()
    }

    pub(super) fn end_streams(&mut self, out: &mut Outbox<Local>) {
        for to in self.take_streams() {
            out.outside(NetworkRequest::HttpBody { to, bytes: Bytes::new(), last: true });
        }
    }

    /// When to call [`Page::timeout`] next. `None` while no stream is open.
    pub fn deadline(&self) -> Option<Time> {
        let has_changes = self.number > self.unsent.after;
        let send_delay = if has_changes { self.send_delay } else { BEAT_PERIOD };
        (!self.streams.is_empty()).then(|| self.sent_at + send_delay)
    }

    /// Returns the event to send to each open stream, if one is due.
    pub fn timeout(&mut self, now: Time) -> Vec<NetworkRequest> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        self.update_distances(now);
        let unsent = std::mem::replace(&mut self.unsent, Unsent { after: self.number, ..Unsent::default() });
        // Browsers with the same token share an event.
        let (mut events, mut parts) = (Vec::<(&Rights, Bytes)>::new(), Vec::new());
        for (to, rights) in &self.streams {
            let known = events.iter().position(|(known, _)| known.is_same(rights)).unwrap_or(events.len());
            if known == events.len() {
                events.push((rights, self.next_event(now, &unsent, rights)));
            }
            parts.push(NetworkRequest::HttpBody { to: *to, bytes: events[known].1.clone(), last: false });
        }
        let bytes: usize = events.iter().map(|(_, event)| event.len()).sum();
        self.sent_at = now;
        self.send_delay = Duration::from_micros(bytes as u64).clamp(CHANGES_PERIOD, SEND_DELAY_MAX);
        parts
    }

    /// Builds the `changes` event with everything since the previous event, or else a heartbeat.
    fn next_event(&self, now: Time, Unsent { after, members }: &Unsent, rights: &Rights) -> Bytes {
        if self.number == *after {
            return event_of("beat", &serde_json::json!({ "now_ms": ms(now) }));
        }
        let view = |name: &String| self.members.get(name)?.view(rights);
        let is_gone = |name: &&String| rights.reads(Resource::Node, name) && view(name).is_none();
        let changes = Changes {
            after: *after,
            number: self.number,
            now_ms: ms(now),
            members: members.iter().filter_map(view).collect(),
            gone: members.iter().filter(is_gone).collect(),
            problems: self.problems(rights),
            log: self.log.after(*after, rights),
        };
        event_of("changes", &changes)
    }

    fn problems(&self, rights: &Rights) -> Vec<ShownProblem> {
        let seen = |shown: &ShownProblem| ShownProblem {
            problem: shown.problem.seen_with(rights, &self.own),
            ..*shown
        };
        self.problems.iter().map(seen).collect()
    }

    pub(super) fn state(&mut self, now: Time, rights: &Rights) -> HttpResponse {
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
            is_filtered: !rights.are_unlimited(),
            problems: self.problems(rights),
            members: self.members.values().filter_map(|known| known.view(rights)).collect(),
            log: self.log.after(0, rights),
        };
        HttpResponse::json(&state).with_header("cache-control", "no-store")
    }

    fn history(&self, request: &HttpRequest, rights: &Rights) -> HttpResponse {
        let name = request.param("name").unwrap_or_default();
        let known = self.members.get(&name).filter(|_| rights.reads(Resource::Node, &name));
        let Some(known) = known.filter(|known| known.is_member()) else {
            return HttpResponse::error(
                404,
                format!("there is no member {name:?}; select a member with ?name=NAME"),
            );
        };
        let history = serde_json::json!({ "member": name, "history": known.history.after(0, rights) });
        HttpResponse::json(&history).with_header("cache-control", "no-store")
    }

    fn listen(&mut self, now: Time, to: Exchange, rights: &Rights) -> HttpResponse {
        if self.streams.len() >= STREAMS_MAX {
            let why = format!("too many open event streams: the limit is {STREAMS_MAX}");
            return HttpResponse::error(503, why).with_header("retry-after", "5");
        }
        if self.streams.is_empty() {
            self.unsent = Unsent { after: self.number, ..Unsent::default() };
            self.sent_at = now;
        }
        self.streams.insert(to, rights.clone());
        let hello = serde_json::json!({ "run": self.run, "number": self.number, "now_ms": ms(now) });
        HttpResponse { body: event_of("hello", &hello), ..HttpResponse::events() }
    }

    fn update_distances(&mut self, now: Time) {
        // There are no distances with gossiperl's protocol, because its members publish no coordinates.
        if now < self.distances_at || self.protocol.is_some() {
            return;
        }
        self.distances_at = now + DISTANCES_PERIOD;
        let Some(own) = self.members.get(&self.own).and_then(MemberRecord::coordinate) else { return };
        let others = self.members.iter_mut().filter(|(name, _)| **name != self.own);
        let moved = others.filter_map(|(name, known)| known.update_distance(&own).then(|| name.clone()));
        for name in moved.collect::<Vec<_>>() {
            self.count(&name);
        }
    }
}

/// An entry in the page's cluster selector.
#[derive(Serialize)]
struct Choice<'a> {
    name: &'a str,
    /// The worst status among the cluster's members and checks. At least `warning` if this daemon has a
    /// problem.
    status: Status,
}

/// The response to `/ui/overlays`: the daemon's clusters, starting with the default.
pub fn choices(overlays: &[&Directory]) -> HttpResponse {
    let choice = |overlay: &&'_ Directory| {
        let status = overlay.nodes().map(|member| match member.state {
            MemberState::Failed => Status::Critical,
            _ => overlay.checks_of(&member.name).map(|check| check.status).max().unwrap_or(Status::Passing),
        });
        let own = if overlay.problems().is_empty() { Status::Passing } else { Status::Warning };
        status.fold(own, Status::max)
    };
    let choices = overlays.iter().map(|overlay| Choice { name: overlay.overlay(), status: choice(overlay) });
    HttpResponse::json(&choices.collect::<Vec<_>>()).with_header("cache-control", "no-store")
}

fn event_of(name: &str, data: &impl Serialize) -> Bytes {
    HttpResponse::event(name, &serde_json::to_string(data).expect("texts and numbers are always JSON"))
}

/// Converts a time to the page's unit: milliseconds on the daemon's own clock.
fn ms(time: Time) -> u64 {
    time.as_nanos() / 1_000_000
}

/// The page's scripts, in execution order.
const PAGE_SCRIPTS: &[&str] = &[
    include_str!("page/overlay.js"),
    include_str!("page/access.js"),
    include_str!("page/choice.js"),
    include_str!("page/log.js"),
    include_str!("page/detail.js"),
    include_str!("page/keys.js"),
    include_str!("page/editor.js"),
    include_str!("page/gossip.js"),
];
