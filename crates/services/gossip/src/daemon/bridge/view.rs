//! Presents a gossiperl overlay through DNS, the HTTP APIs and the web page. Such an overlay is a cluster
//! that uses the protocol of gossiperl, an older gossip daemon.
//!
//! The overlay's members publish only their names, addresses and subscriptions. The protocol has no services,
//! checks or queries.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Done, Exchange, HttpRequest, HttpResponse, Outbox};
use serde_json::{Value, json};

use super::super::acl::Rights;
use super::super::api::command_of;
use super::super::consul::{self, Consul, Outcome};
use super::super::coordinate::Coordinate;
use super::super::directory::Directory;
use super::super::gossiperl::clients::is_client;
use super::super::gossiperl::liveness::State;
use super::super::gossiperl::{self, Row};
use super::super::handlers::{HandlerOutput, Handlers, MemberChange};
use super::super::model::{Event, Member, MemberState, Problem, ProblemKind};
use super::super::page::Page;
use super::super::{problems, prometheus, refused};
use crate::daemon::quorum::packet::Local;

#[derive(Debug)]
pub(super) struct View {
    pub(super) directory: Directory,
    consul: Consul,
    page: Page,
    handlers: Handlers,
    /// This daemon's advertised address. It is kept here because the overlay's settings may contain only the
    /// wildcard address.
    own_ip: IpAddr,
    refreshed_at: Time,
    /// The time at which the overlay was opened. `None` once another daemon has been seen.
    joining_since: Option<Time>,
}

/// The error message for API calls that gossiperl's protocol cannot support.
pub(super) const UNSUPPORTED: &str = "this overlay uses gossiperl's protocol, which has events but no \
    services, checks, queries or key rotation";
/// How often the view is refreshed from the overlay.
const REFRESH_PERIOD: Duration = Duration::from_secs(1);
/// How long the seeds may be silent before that is reported. Seeds are contacted every two seconds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate size limit of the `subscriptions` tag.
const SUBSCRIPTIONS_BYTES_MAX: usize = 400;

/// The dependencies that the daemon passes to a new view.
pub(super) struct ViewContext {
    pub(super) unix_ms: u64,
    pub(super) own_ip: IpAddr,
    pub(super) rng: Rng,
    pub(super) handlers: Handlers,
}

impl View {
    pub(super) fn new(now: Time, name: &str, overlay: &gossiperl::Overlay, context: ViewContext) -> Self {
        let ViewContext { unix_ms, own_ip, mut rng, mut handlers } = context;
        let own = &overlay.settings().member_name;
        handlers.set_own(own, &BTreeMap::new());
        handlers.set_overlay(name);
        let mut view = Self {
            directory: Directory::starting_at(unix_ms, own, name),
            page: Page::new(name, own, rng.number()).of_gossiperl(),
            consul: Consul::new(consul::Settings::default(), rng),
            handlers,
            own_ip,
            refreshed_at: now,
            joining_since: Some(now),
        };
        view.refresh(now, overlay);
        view
    }

    /// Updates the view from the overlay's current members and subscriptions.
    pub(super) fn refresh(&mut self, now: Time, overlay: &gossiperl::Overlay) {
        self.refreshed_at = now;
        let rows = overlay.members(now).into_iter();
        let mut members: SortedMap<String, Member> =
            rows.map(|row| (row.name.clone(), self.member(row))).collect();
        for subscription in overlay.subscriptions(now) {
            // A subscriber may be a client of another daemon. Such a client is not in the member list, so
            // attribute its subscriptions to its daemon.
            let is_member = members.contains_key(&subscription.member_name);
            let owner = if is_member { &subscription.member_name } else { &subscription.origin };
            let Some(member) = members.get_mut(owner) else { continue };
            let kinds = member.tags.entry("subscriptions".to_owned()).or_default();
            if kinds.len() < SUBSCRIPTIONS_BYTES_MAX {
                let comma = if kinds.is_empty() { "" } else { ", " };
                kinds.extend([comma, &subscription.event_type]);
            }
        }
        let is_gone = |member: &&Member| !members.contains_key(&member.name);
        for member in self.directory.members().filter(is_gone).cloned().collect::<Vec<_>>() {
            if member.state.is_alive() {
                // If a live member has disappeared from the overlay, it must have left gracefully.
                self.set_member(now, Member { state: MemberState::Left, ..member.clone() });
            } else {
                self.handlers.members(now, MemberChange::Reaped, std::slice::from_ref(&member));
            }
            self.page.member_forgotten(now, &member.name);
            self.directory.forget(&member.name);
        }
        for member in members.into_values() {
            self.set_member(now, member);
        }
        let problem = self.join_problem(now, overlay.settings());
        problems::show(now, problem.into_iter().collect(), &mut self.directory, &mut self.page);
    }

    /// Reports a problem if no seed has responded in time. The cause cannot be diagnosed, because gossiperl's
    /// protocol uses only UDP and silently drops packets that it cannot decrypt.
    fn join_problem(&mut self, now: Time, settings: &gossiperl::Settings) -> Option<Problem> {
        let since = self.joining_since?;
        if !self.live_members().is_empty() {
            self.joining_since = None;
            return None;
        }
        let seeds: Vec<String> = settings.seeds().iter().map(ToString::to_string).collect();
        (!seeds.is_empty() && now.since(since) >= JOIN_TIMEOUT).then(|| Problem {
            kind: ProblemKind::Join,
            text: format!(
                "cannot join through {}: no response. Check the key and the secret, and that no firewall \
                 blocks UDP on this port",
                seeds.join(", ")
            ),
        })
    }

    fn set_member(&mut self, now: Time, member: Member) {
        if let Some(change) = MemberChange::of(self.directory.member(&member.name), &member) {
            self.handlers.members(now, change, std::slice::from_ref(&member));
        }
        self.page.member_changed(now, &member);
        self.directory.set_member(member);
    }

    fn member(&self, row: Row) -> Member {
        let ip = if row.address.ip().is_unspecified() { self.own_ip } else { row.address.ip() };
        let is_program = row.name != self.directory.own() && is_client(ip);
        let tags = is_program.then(|| ("role".to_owned(), "client".to_owned()));
        Member {
            name: row.name,
            id: 0,
            address: SocketAddr::new(ip, row.address.port()),
            state: match row.state {
                State::Reachable => MemberState::Alive,
                State::Quarantine => MemberState::Suspected,
                State::Unreachable => MemberState::Failed,
            },
            rack: String::new(),
            tags: tags.into_iter().collect(),
            coordinate: Coordinate::ORIGIN,
        }
    }

    /// Reports a published message as an event.
    pub(super) fn event(&mut self, now: Time, event: Event) {
        self.page.event(now, &event);
        self.handlers.event(now, &event);
        self.directory.add_event(event);
    }

    /// The addresses of the other live daemons.
    pub(super) fn live_members(&self) -> Vec<SocketAddr> {
        let own = self.directory.own();
        let others = self.directory.members().filter(|member| member.name != own && member.state.is_alive());
        others.map(|member| member.address).filter(|at| !is_client(at.ip())).collect()
    }

    /// Handles an HTTP request.
    pub(super) fn request(
        &mut self,
        now: Time,
        exchange: Exchange,
        (request, rights): (&HttpRequest, &Rights),
    ) -> Outcome {
        if let Some(response) = self.page.request(now, exchange, request) {
            return Outcome::Respond(response);
        }
        let response = match (&*request.method, &request.segments()[..]) {
            (_, ["v1", ..]) => {
                return self.consul.request(now, &self.directory.seen_with(rights), exchange, request);
            }
            (_, ["sd", "prometheus"]) => prometheus::targets(&self.directory, request),
            ("GET", ["api", "members"]) => HttpResponse::json(&self.member_list()),
            ("GET", ["api", "problems"]) => {
                let problems = self.directory.problems().iter();
                HttpResponse::json(
                    &problems.map(|it| it.seen_with(rights, self.directory.own())).collect::<Vec<_>>(),
                )
            }
            ("GET", ["api", "services"]) => HttpResponse::json(&json!([])),
            ("POST", ["api", path @ ..]) => {
                let Some(command) = command_of(path, request) else {
                    return Outcome::Respond(refused(501, UNSUPPORTED));
                };
                return Outcome::Carry { command: Box::new(command), response: HttpResponse::empty(204) };
            }
            (_, ["api", ..]) => refused(501, UNSUPPORTED),
            _ => refused(404, "not found; the web page is at /"),
        };
        Outcome::Respond(response)
    }

    fn member_list(&self) -> Vec<Value> {
        let view = |member: &Member| {
            json!({
                "name": member.name,
                "address": member.address,
                "state": member.state,
                "rack": member.rack,
                "tags": member.tags,
            })
        };
        self.directory.members().map(view).collect()
    }

    /// Handles an HTTP client disconnect. Returns `false` if the request was not one of the page's event
    /// streams.
    pub(super) fn closed(&mut self, exchange: Exchange) -> bool {
        self.consul.closed(exchange);
        self.page.closed(exchange)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let parts = [self.page.deadline(), self.consul.deadline(), self.handlers.deadline()];
        parts.into_iter().flatten().chain([self.refreshed_at + REFRESH_PERIOD]).min()
    }

    /// Handles the result of an event handler's command. Returns `false` if this overlay did not start the
    /// command.
    pub(super) fn computed(&mut self, now: Time, token: u64, done: &Done) -> bool {
        self.handlers.computed(now, token, done.clone())
    }

    pub(super) fn timeout(
        &mut self,
        now: Time,
        overlay: Option<&gossiperl::Overlay>,
        out: &mut Outbox<Local>,
    ) {
        if let Some(overlay) = overlay.filter(|_| self.refreshed_at + REFRESH_PERIOD <= now) {
            self.refresh(now, overlay);
        }
        self.handlers.timeout(now);
        self.page.timeout(now).into_iter().for_each(|request| out.outside(request));
        self.flush(now, out);
    }

    /// Executes the event handlers' pending outputs, and answers the blocking queries that are due.
    pub(super) fn flush(&mut self, now: Time, out: &mut Outbox<Local>) {
        while let Some(output) = self.handlers.next_output() {
            // gossiperl overlays have no queries, so handlers never output a response.
            if let HandlerOutput::Work { token, work } = output {
                out.compute(token, work);
            }
        }
        for (exchange, response) in self.consul.due(now, &self.directory) {
            out.respond(exchange, response);
        }
    }

    /// Closes the browsers' event streams.
    pub(super) fn end(&mut self, out: &mut Outbox<Local>) {
        self.page.end_streams(out);
    }
}
