//! Consul's HTTP API, as far as it needs no quorum: programs that find services by it work unmodified.
//!
//! **Problem.** Such programs register services and checks with the agent on their host, and ask any agent where services are.
//! Many wait for changes: a request with the index of the last answer is answered when there is something new.
//!
//! **State.** The requests that wait. All else is in the [`Directory`].
//!
//! **How the daemon uses it.**
//! - [`Consul::request`] answers a request, or returns a [`Command`] with the answer for when it is carried out. The daemon applies the
//!   command to the directory before it passes on the next request, so a client finds at once what it has registered.
//! - After each change of the directory, and at [`Consul::deadline`], [`Consul::due`] returns the answers to requests that have waited.
//! - The port's [`time_max`](ovid_agent::HttpSettings::time_max) has to be longer than [`WAIT_MAX`].
//!
//! **Invariants.**
//! - Only `PUT` changes something. So a page of another site, which can send no such request, changes nothing.
//! - What needs a quorum gets status 501, and so does what this daemon lacks. Nothing seems to work that does not.
//!
//! Source: Consul's documentation of its HTTP API, and what its clients send. Answers to errors are plain text, as Consul's are.

mod agent;
mod catalog;
pub mod definition;
mod events;
pub mod fields;
mod filter;
mod shapes;
#[cfg(test)]
mod tests;
mod waiting;

use std::fmt;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse};
use serde_json::Value;

use self::waiting::Waiting;
pub use self::waiting::{WAIT_MAX, WAITING_MAX};
use super::directory::Directory;
use super::model::Command;

/// The API of one overlay, which is a datacenter to clients. The daemon finds the one that a request names by `dc`.
#[derive(Debug)]
pub struct Consul {
    settings: Settings,
    /// For the ids of events.
    rng: Rng,
    waiting: Waiting,
}

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Whether clients may register checks that run commands on this host.
    pub allows_scripts: bool,
}

/// What the daemon does with a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Respond(HttpResponse),
    /// Carry out the command, then respond. If the command fails, the client gets the reason instead ([`refusal`]).
    Carry {
        command: Box<Command>,
        response: HttpResponse,
    },
    /// [`Consul::due`] returns the response later.
    Wait,
}

impl Consul {
    pub fn new(settings: Settings, rng: Rng) -> Self {
        Self { settings, rng, waiting: Waiting::default() }
    }

    /// Takes a request whose path begins with `/v1/`.
    pub fn request(
        &mut self,
        now: Time,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Outcome {
        self.outcome(now, directory, exchange, request).unwrap_or_else(Outcome::Respond)
    }

    /// The responses to requests that have waited for what has changed, or long enough.
    pub fn due(&mut self, now: Time, directory: &Directory) -> Vec<(Exchange, HttpResponse)> {
        let due = self.waiting.due(now, directory);
        due.into_iter().map(|(exchange, request)| (exchange, read(directory, &request))).collect()
    }

    /// When [`Consul::due`] has to be called even if nothing changes.
    pub fn deadline(&self) -> Option<Time> {
        self.waiting.deadline()
    }

    /// Forgets a request whose client has disconnected.
    pub fn closed(&mut self, exchange: Exchange) {
        self.waiting.forget(exchange);
    }

    fn outcome(
        &mut self,
        now: Time,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Result<Outcome, HttpResponse> {
        let segments = request.segments();
        let path = segments.strip_prefix(&["v1"]).unwrap_or_default();
        if let Some(why) = missing(path) {
            return Err(refused(501, why));
        }
        match &*request.method {
            "GET" => {
                let topic = catalog::topic(path);
                if let Some(topic) = topic
                    && let Some(wait) = blocking(request, directory.index_of(&topic))?
                {
                    return self.waiting.add(now + wait, topic, directory, exchange, request);
                }
                Ok(Outcome::Respond(read(directory, request)))
            }
            "PUT" => {
                let outcome = match path {
                    ["agent", path @ ..] => agent::change(&self.settings, directory, request, path),
                    ["event", "fire", name @ ..] => {
                        Some(events::fire(&mut self.rng, request, path_end(name)))
                    }
                    _ => None,
                };
                outcome.unwrap_or_else(|| Err(unknown(request)))
            }
            _ => Err(refused(405, "only GET and PUT are used here").with_header("allow", "GET, PUT")),
        }
    }
}

/// The response to a request for a datacenter that is no overlay of this daemon.
pub fn no_datacenter() -> HttpResponse {
    refused(500, "No path to datacenter")
}

/// The response with all datacenters, which are the overlays of this daemon.
pub fn datacenters(overlays: &[&str]) -> HttpResponse {
    HttpResponse::json(&overlays)
}

/// The response to a request whose command cannot be carried out.
pub fn refusal(why: &impl fmt::Display) -> HttpResponse {
    refused(400, why.to_string())
}

/// Answers a question at once.
fn read(directory: &Directory, request: &HttpRequest) -> HttpResponse {
    let segments = request.segments();
    let path = segments.strip_prefix(&["v1"]).unwrap_or_default();
    let answer = match path {
        ["status", "leader"] => Some(Ok(HttpResponse::json(&leader(directory)))),
        ["status", "peers"] => Some(Ok(HttpResponse::json(&peers(directory)))),
        ["agent", path @ ..] => agent::answer(directory, request, path),
        ["event", "list"] => Some(events::list(directory, request)),
        _ => catalog::answer(directory, request, path),
    };
    let response = HttpResponse::from(answer.unwrap_or_else(|| Err(unknown(request))));
    let response = if request.param("pretty").is_some() { pretty(response) } else { response };
    let Some(topic) = catalog::topic(path) else {
        return response;
    };
    response
        .with_header("x-consul-index", directory.index_of(&topic).to_string())
        .with_header("x-consul-knownleader", "true")
        .with_header("x-consul-lastcontact", "0")
}

/// There is no leader. Clients ask for one to see that the agent is ready, so this member answers for itself.
fn leader(directory: &Directory) -> String {
    directory.member(directory.own()).map(|member| member.address.to_string()).unwrap_or_default()
}

fn peers(directory: &Directory) -> Vec<String> {
    let members = directory.members().filter(|member| member.state.is_alive());
    members.map(|member| member.address.to_string()).collect()
}

/// How long the client wants to wait if the topic's index is still `current`. `None` if it gets its answer now.
///
/// An index greater than the current one is from before a restart of this daemon. The answer tells the client the new one.
fn blocking(request: &HttpRequest, current: u64) -> Result<Option<Duration>, HttpResponse> {
    let Some(index) = request.param("index").filter(|index| !index.is_empty()) else {
        return Ok(None);
    };
    let index: u64 =
        index.parse().map_err(|_| refused(400, format!("the index is a number, not {index:?}")))?;
    let wait = request.param("wait").filter(|wait| !wait.is_empty());
    let wait = wait.map_or(Ok(waiting::WAIT), |wait| {
        fields::duration(&wait)
            .ok_or_else(|| refused(400, format!("wait is a duration such as 10s, not {wait:?}")))
    })?;
    let wait = if wait.is_zero() { waiting::WAIT } else { wait.min(WAIT_MAX) };
    Ok((index == current).then_some(wait))
}

/// Why a part of Consul's API is not here.
fn missing(path: &[&str]) -> Option<&'static str> {
    const QUORUM: &str = "keys, sessions, locks and transactions need a quorum, which this daemon works without; \
        ovid's replicated key-value store has one: `ovid grid init --example replicated`";
    const MESH: &str = "this daemon has no service mesh";
    Some(match path {
        ["kv" | "session" | "txn" | "snapshot" | "operator", ..] => QUORUM,
        ["acl", ..] | ["agent", "token", ..] => {
            "there are no access rules here; tokens for the whole port are settings of the daemon"
        }
        [
            "connect" | "config" | "discovery-chain" | "exported-services" | "imported-services" | "peering",
            ..,
        ]
        | ["peerings"]
        | ["agent", "connect", ..]
        | ["catalog" | "health", "connect" | "ingress" | "gateway-services", ..] => MESH,
        ["query", ..] => {
            "there are no prepared queries here; `near` and `filter` of /v1/health/service do most of their work"
        }
        ["coordinate", ..] => "coordinates are not shown; `near` puts the nearest members and services first",
        ["catalog", "register" | "deregister"] => {
            "each member registers what it has: use /v1/agent/service/register there"
        }
        ["agent", "monitor"] => "log lines are not sent here; `ovid gossip monitor` shows what happens",
        ["agent", "reload"] => {
            "service files are read at the start; clients register by /v1/agent/service/register"
        }
        ["agent", "host"] => "this daemon does not describe its host",
        _ => return None,
    })
}

fn unknown(request: &HttpRequest) -> HttpResponse {
    refused(404, format!("there is nothing here for {} {}", request.method, request.path))
}

/// An error as Consul's clients show it.
fn refused(status: u16, why: impl Into<String>) -> HttpResponse {
    HttpResponse::text(why.into()).with_status(status)
}

/// The answer to a change that worked.
fn done() -> HttpResponse {
    HttpResponse::empty(200)
}

/// The name at the end of a path. It may have slashes, which some clients encode and others do not. The host leaves encoded ones so.
fn path_end(parts: &[&str]) -> String {
    parts.join("/").replace("%2F", "/").replace("%2f", "/")
}

/// A parameter that is true or false. Without a value it is true.
fn flag(request: &HttpRequest, name: &str) -> Result<bool, HttpResponse> {
    match request.param(name).as_deref() {
        None | Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
        Some("" | "1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
        Some(other) => Err(refused(400, format!("{name} is true or false, not {other:?}"))),
    }
}

/// The body as JSON, whatever its content type says.
fn body(request: &HttpRequest) -> Result<Value, HttpResponse> {
    serde_json::from_slice(&request.body)
        .map_err(|error| refused(400, format!("the body is no JSON: {error}")))
}

/// The same JSON on many lines.
fn pretty(response: HttpResponse) -> HttpResponse {
    match response.read::<Value>() {
        Ok(value) => HttpResponse { body: format!("{value:#}\n").into(), ..response },
        Err(_) => response,
    }
}
