//! The subset of Consul's HTTP API that needs no quorum. Programs that use Consul for service discovery work
//! unmodified.
//!
//! **Problem.** These programs register services and checks with their local agent, and look up services
//! through any agent. Many use blocking queries: a request that carries the index of the previous response is
//! held until the result changes.
//!
//! **State.** Only the pending blocking queries. Everything else is in the [`Directory`].
//!
//! **Usage.**
//! - [`Consul::request`] returns a response, or a [`Command`] with the response to send once the command has
//!   been executed. The daemon applies the command to the directory before it handles the next request, so
//!   clients read their own writes.
//! - Call [`Consul::due`] after every directory change and at [`Consul::deadline`]. It returns the responses
//!   to finished blocking queries.
//! - A caller that wants to spread the work over time uses `hold`, `take_due`, `read` and `write` instead.
//! - The port's [`time_max`](ovid_agent::HttpSettings::time_max) must exceed
//!   [`WAIT_MAX`](ovid_service::consul_kv::WAIT_MAX).
//!
//! **Invariants.**
//! - Only `PUT` requests change state. Browsers do not send cross-origin `PUT` requests without permission,
//!   which prevents cross-site request forgery.
//! - Unsupported endpoints return status 501. Nothing is silently ignored. The daemon routes the endpoints
//!   that need a quorum to [`super::quorum`] instead.
//!
//! Source: Consul's HTTP API documentation and the requests that its clients send. As in Consul, error
//! responses are plain text.

mod agent;
mod blocking_queries;
mod catalog;
mod coordinates;
pub(crate) mod definition;
mod description;
mod events;
pub(crate) mod fields;
mod filter;
pub(super) mod indenter;
pub(super) mod listing;
pub(super) mod paths;
mod responses;
#[cfg(test)]
mod tests;
mod withheld;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse};
use ovid_log::replicated::LeaderContact;
use ovid_service::consul_kv::{self, ReadOptions, read_options};
use serde_json::Value;

pub(super) use self::agent::add_vitals;
use self::blocking_queries::BlockingQueries;
#[cfg(test)]
pub(crate) use self::blocking_queries::WAITING_MAX;
pub(super) use self::description::API_VERSION;
pub(super) use self::responses::{node_id, uuid};
use super::acl::FILTERED;
use super::cluster::Cluster;
use super::directory::{Directory, Topic};
use super::model::Command;
use super::reads::Reads;

/// The API of one cluster, which clients see as a datacenter. The daemon routes requests by their `dc`
/// parameter.
#[derive(Debug)]
pub(crate) struct Consul {
    settings: Settings,
    /// The random number generator for event ids.
    rng: Rng,
    waiting: BlockingQueries,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// Whether clients may register script checks, which run commands on this host.
    pub allows_scripts: bool,
}

/// The daemon state that responses need in addition to the directory.
#[derive(Clone, Copy, Default)]
pub(super) struct Local<'a> {
    /// The address and the domain of the DNS port.
    pub(super) dns: Option<(SocketAddr, &'a str)>,
    pub(super) cluster: Option<&'a Cluster>,
    pub(super) has_acls: bool,
    /// How old the directory may be, if the daemon can tell.
    pub(super) contact: Option<LeaderContact>,
}

/// How the daemon should complete a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Respond(HttpResponse),
    /// Execute the command, then respond. If the command fails, send the error instead ([`refusal`]).
    Carry {
        command: Box<Command>,
        response: HttpResponse,
    },
    /// A blocking query: [`Consul::due`] returns the response later.
    Wait,
}

impl Consul {
    pub(crate) fn new(settings: Settings, rng: Rng) -> Self {
        Self { settings, rng, waiting: BlockingQueries::default() }
    }

    /// Handles a request whose path starts with `/v1/`.
    pub(crate) fn request(
        &mut self,
        now: Time,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Outcome {
        self.outcome(now, directory, exchange, request).unwrap_or_else(Outcome::Respond)
    }

    /// Returns the responses to the blocking queries that have timed out, or whose watched data has changed.
    pub(crate) fn due(&mut self, now: Time, directory: &Directory) -> Vec<(Exchange, HttpResponse)> {
        let (mut reads, mut responses) = (Reads::default(), Vec::new());
        for (exchange, request) in self.take_due(now, directory) {
            reads.push(now, exchange, &request);
        }
        while let Some((request, exchanges)) = reads.pop(now) {
            let response = read(directory, Local::default(), &request);
            responses.extend(exchanges.into_iter().map(|exchange| (exchange, response.clone())));
        }
        responses
    }

    /// Removes the blocking queries that [`Consul::due`] would answer, without computing the responses.
    pub(super) fn take_due(&mut self, now: Time, directory: &Directory) -> Vec<(Exchange, HttpRequest)> {
        self.waiting.due(now, directory)
    }

    /// Holds a `GET` request if it is a blocking query whose result has not changed. Returns whether it did.
    pub(super) fn hold(
        &mut self,
        now: Time,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Result<bool, HttpResponse> {
        let segments = request.segments();
        let Some(topic) = segments.strip_prefix(&["v1"]).and_then(catalog::topic) else { return Ok(false) };
        let Some(wait) = blocking(request, index_of(directory, &topic, request))? else { return Ok(false) };
        self.waiting.add(now + wait, topic, directory, exchange, request).map(|()| true)
    }

    /// The time at which the next blocking query times out. Call [`Consul::due`] then, even if nothing has
    /// changed.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.deadline()
    }

    /// Drops the blocking query of a client that has disconnected.
    pub(crate) fn closed(&mut self, exchange: Exchange) {
        self.waiting.forget(exchange);
    }

    /// Handles any request other than `GET`. The response is to be sent once the command has succeeded.
    pub(super) fn write(
        &mut self,
        directory: &Directory,
        request: &HttpRequest,
    ) -> Result<(Option<Command>, HttpResponse), HttpResponse> {
        let segments = request.segments();
        let path = segments.strip_prefix(&["v1"]).unwrap_or_default();
        if let Some(why) = unsupported(path) {
            return Err(refused(501, why));
        }
        if request.method != "PUT" {
            return Err(refused(405, "only GET and PUT are allowed").with_header("allow", "GET, PUT"));
        }
        match path {
            ["agent", path @ ..] => {
                let command = agent::change(&self.settings, directory, request, path);
                Ok((command.unwrap_or_else(|| Err(unknown(request)))?, HttpResponse::empty(200)))
            }
            ["event", "fire", name @ ..] => {
                let (command, response) = events::fire(&mut self.rng, request, path_end(name))?;
                Ok((Some(command), response))
            }
            ["coordinate", "update"] => Err(refused(501, "each member measures its own coordinate")),
            _ => Err(unknown(request)),
        }
    }

    fn outcome(
        &mut self,
        now: Time,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Result<Outcome, HttpResponse> {
        if request.method == "GET" {
            let is_held = self.hold(now, directory, exchange, request)?;
            return if is_held { Ok(Outcome::Wait) } else { Err(read(directory, Local::default(), request)) };
        }
        let (command, response) = self.write(directory, request)?;
        let Some(command) = command else { return Ok(Outcome::Respond(response)) };
        Ok(Outcome::Carry { command: Box::new(command), response })
    }
}

/// The response to a request for a datacenter that is not one of this daemon's clusters.
pub(crate) fn no_datacenter() -> HttpResponse {
    refused(500, "No path to datacenter").not_a_refusal()
}

/// The response that lists this daemon's clusters as datacenters.
pub(crate) fn datacenters(overlays: &[&str]) -> HttpResponse {
    HttpResponse::json(&overlays)
}

/// The response to a request whose command failed.
pub(crate) fn refusal(why: &impl fmt::Display) -> HttpResponse {
    refused(400, why.to_string())
}

/// Handles a read request without blocking.
pub(super) fn read(directory: &Directory, local: Local<'_>, request: &HttpRequest) -> HttpResponse {
    let segments = request.segments();
    let path = segments.strip_prefix(&["v1"]).unwrap_or_default();
    if let Some(why) = unsupported(path) {
        return refused(501, why);
    }
    let answer = match path {
        ["status", "leader"] => Some(Ok(HttpResponse::json(&leader(&directory.unfiltered())))),
        ["status", "peers"] => Some(Ok(HttpResponse::json(&peers(&directory.unfiltered())))),
        _ if is_write(path) => Some(Err(refused(405, "this endpoint needs PUT").with_header("allow", "PUT"))),
        ["agent", "self"] => Some(Ok(HttpResponse::json(&description::of(&directory.unfiltered(), local)))),
        ["agent", path @ ..] => agent::answer(directory, request, path),
        ["coordinate", path @ ..] => coordinates::answer(directory, local, path),
        ["event", "list"] => Some(events::list(directory, request)),
        _ => catalog::answer(directory, request, path),
    };
    let response = HttpResponse::from(answer.unwrap_or_else(|| Err(unknown(request))));
    let response = if request.param("pretty").is_some() { pretty(response) } else { response };
    with_headers(response, directory, local.contact.unwrap_or(LeaderContact::CURRENT), request, path)
}

fn with_headers(
    mut response: HttpResponse,
    directory: &Directory,
    contact: LeaderContact,
    request: &HttpRequest,
    path: &[&str],
) -> HttpResponse {
    if response.status == 200 && withheld::is_filtered(directory, path) {
        response = response.with_header(FILTERED, "true");
    }
    let Some(topic) = catalog::topic(path) else {
        return response;
    };
    consul_kv::with_index(response, index_of(directory, &topic, request), contact)
}

/// Whether the endpoint at `path` accepts only `PUT`.
fn is_write(path: &[&str]) -> bool {
    matches!(
        path,
        ["agent", "reload" | "leave" | "maintenance" | "join" | "force-leave" | "check", ..]
            | ["agent", "service", "register"]
            | ["agent", "service", "deregister" | "maintenance", _, ..]
            | ["event", "fire", ..]
            | ["coordinate", "update"]
    )
}

/// The `X-Consul-Index` of the response to a request that reads `topic`.
fn index_of(directory: &Directory, topic: &Topic, request: &HttpRequest) -> u64 {
    if *topic == Topic::Events { events::index(directory, request) } else { directory.index_of(topic) }
}

/// The address to report as Consul's Raft leader, which is this member's own. A cluster without voters has no
/// leader, but clients ask for one to check that their Consul agent is ready.
fn leader(directory: &Directory) -> String {
    directory.member(directory.own()).map_or_default(|member| member.address.to_string())
}

fn peers(directory: &Directory) -> Vec<String> {
    let members = directory.members().filter(|member| member.state.is_alive());
    members.map(|member| member.address.to_string()).collect()
}

/// How long to block a request, given the `current` index of the data that it reads. `None` means that the
/// response is immediate.
///
/// If the request carries an index above `current`, that index must be from before a restart of this daemon.
/// The response is then immediate, so that the client learns the new index.
fn blocking(request: &HttpRequest, current: u64) -> Result<Option<Duration>, HttpResponse> {
    let ReadOptions { index, wait, .. } = read_options(request)?;
    let has_index = request.param("index").is_some_and(|index| !index.is_empty());
    Ok((has_index && index == current).then_some(wait))
}

/// The explanation for the endpoints that need a quorum, in a cluster that has none.
pub(super) const NO_VOTERS: &str = "keys, sessions, transactions and external nodes need a quorum, but this \
    daemon knows no voter: if the cluster has voters, check that they are running and reachable; otherwise \
    start three daemons with `ovid gossip serve --voters 3`, or one with `--voters 1`";

/// If `path` is an unsupported part of Consul's API, returns the explanation.
fn unsupported(path: &[&str]) -> Option<&'static str> {
    const MESH: &str = "this daemon has no service mesh";
    Some(match path {
        ["kv" | "session" | "txn", ..] | ["catalog", "register" | "deregister"] => NO_VOTERS,
        ["snapshot", ..] => "Consul's snapshots are not supported; use `ovid gossip kv backup` and `restore`",
        ["operator", ..] => {
            "of the operator endpoints, only autopilot/health and those under raft are supported; see `ovid \
             gossip voters list`"
        }
        ["acl", ..] | ["agent", "token", ..] => {
            "ACLs come from files: edit tokens/ and policies/ in the configuration folder, and reload"
        }
        [
            "connect" | "config" | "discovery-chain" | "exported-services" | "imported-services" | "peering",
            ..,
        ]
        | ["peerings"]
        | ["agent", "connect", ..]
        | ["catalog" | "health", "connect" | "ingress" | "gateway-services", ..] => MESH,
        ["query", ..] => {
            "prepared queries are not supported; use `near` and `filter` with /v1/health/service"
        }
        ["agent", "monitor"] => "log streaming is not supported; use `ovid gossip monitor`",
        ["agent", "host"] => "host information is not supported",
        _ => return None,
    })
}

pub(super) fn unknown(request: &HttpRequest) -> HttpResponse {
    refused(404, format!("no such endpoint: {} {}", request.method, request.path))
}

/// A plain-text error response, which Consul clients display as is.
fn refused(status: u16, why: impl Into<String>) -> HttpResponse {
    HttpResponse::text(why.into()).with_status(status)
}

/// Joins the trailing path segments into a name. A name may contain slashes. Some clients send them
/// literally, and others as `%2F`, which the HTTP server leaves undecoded.
pub(super) fn path_end(parts: &[&str]) -> String {
    parts.join("/").replace("%2F", "/").replace("%2f", "/")
}

/// Parses a boolean parameter. A parameter without a value is true.
fn flag(request: &HttpRequest, name: &str) -> Result<bool, HttpResponse> {
    match request.param(name).as_deref() {
        None | Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
        Some("" | "1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
        Some(other) => Err(refused(400, format!("{name} must be true or false, not {other:?}"))),
    }
}

/// Parses the body as JSON, regardless of its content type.
pub(super) fn body(request: &HttpRequest) -> Result<Value, HttpResponse> {
    serde_json::from_slice(&request.body)
        .map_err(|error| refused(400, format!("the body is not valid JSON: {error}")))
}

/// Pretty-prints a JSON response.
fn pretty(response: HttpResponse) -> HttpResponse {
    if response.read::<serde::de::IgnoredAny>().is_err() {
        return response;
    }
    let mut indenter = indenter::Indenter::default();
    indenter.add(&response.body);
    HttpResponse { body: indenter.finish().into(), ..response }
}
