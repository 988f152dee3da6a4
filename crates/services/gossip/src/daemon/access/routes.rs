//! What each route requires. The routes of ovid's own API have the rules of their counterparts in Consul's.

use ovid_agent::{HttpRequest, HttpResponse};

use crate::daemon::acl::Level::{Read, Write};
use crate::daemon::acl::Resource::{Acl, Agent, Event, Keyring, Node, Operator, Service};
use crate::daemon::acl::{Rights, denied};
use crate::daemon::consul::path_end;
use crate::daemon::consul::paths::resolve;
use crate::daemon::directory::Directory;
use crate::daemon::model::{CheckDefinition, Command};

/// Whom a route is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// The route needs no token.
    Anyone,
    Clients,
    /// The route reports the daemon's own health, or reloads its files.
    Operators,
    /// The route is administrative.
    Owner,
}

/// Whether a route is open to strangers, because discovery needs it. Every other route is private.
pub(super) fn is_discovery(request: &HttpRequest, path: &[&str]) -> bool {
    request.method == "GET"
        && matches!(
            path,
            // The page's files have no data, and the commands find the daemon by its list of clusters.
            ["" | "style.css" | "script.js"]
                | ["ui", "overlays"]
                | ["api", "members" | "services" | "problems"]
                | ["sd", "prometheus"]
                | ["v1", "status", "leader" | "peers"]
                | ["v1", "catalog", "datacenters" | "nodes" | "services"]
                | ["v1", "catalog", "service" | "node" | "node-services", ..]
                | ["v1", "health", "service" | "node" | "checks" | "state", ..]
                | ["v1", "coordinate", "datacenters" | "nodes"]
                | ["v1", "coordinate", "node", ..]
                // Prometheus learns its datacenter from `self`.
                | ["v1", "agent", "self" | "version" | "members" | "services" | "checks"]
                | ["v1", "agent", "service", ..]
                | ["v1", "agent", "health", "service", ..]
        )
}

pub(super) fn audience(request: &HttpRequest, path: &[&str]) -> Audience {
    match (request.method == "GET", path) {
        (
            true,
            ["" | "style.css" | "script.js"]
            | ["ui", "overlays"]
            | ["v1", "status", "leader" | "peers"]
            | ["v1", "catalog", "datacenters"],
        ) => Audience::Anyone,
        (true, ["metrics"] | ["api", "problems"]) | (false, ["v1", "agent", "reload"]) => Audience::Operators,
        (true, ["api", "members" | "services" | "voters"])
        | (false, ["api", "register" | "deregister" | "event" | "query", ..]) => Audience::Clients,
        (_, ["api", ..]) => Audience::Owner,
        _ => Audience::Clients,
    }
}

/// Checks the right that a route needs. `own` is this member's name.
pub(super) fn authorize(
    rights: &Rights,
    request: &HttpRequest,
    own: &str,
    directory: Option<&Directory>,
) -> Result<(), HttpResponse> {
    let level = if request.method == "GET" { Read } else { Write };
    let write_service = |id: &str| directory.map_or(Ok(()), |it| authorize_service(rights, it, id));
    match (level, &request.segments()[..]) {
        (_, ["v1", "operator", ..] | ["api", "voters"]) => rights.require(Operator, "", level),
        (_, ["api", "keys", ..]) => rights.require(Keyring, "", level),
        (Read, ["v1", "agent", "self" | "metrics"] | ["metrics"]) => rights.require(Agent, own, Read),
        (Read, ["api", "problems"]) if rights.reads(Agent, own) => Ok(()),
        // An empty list would look like an empty cluster to someone who has forgotten the token.
        (Read, ["api", "members" | "services" | "problems"] | ["ui" | "sd", ..])
            if !rights.reads_any(Node) =>
        {
            Err(denied(Node, Read, " on some node"))
        }
        (Read, ["api", "backup"]) => rights.require(Acl, "", Write),
        // Lists are filtered, and the right for the other requests is known once they are parsed.
        (Read, _)
        | (
            _,
            ["v1", "kv" | "session" | "txn", ..]
            | ["v1", "catalog", "register" | "deregister"]
            | ["v1", "agent", "service" | "check", "register"]
            | ["api", "register"],
        ) => Ok(()),
        (_, ["v1", "agent", "service", _, id @ ..]) => write_service(&path_end(id)),
        (_, ["api", "deregister"]) => write_service(&request.param("id").unwrap_or_default()),
        (_, ["v1", "agent", "check", _, id @ ..]) => {
            directory.map_or(Ok(()), |directory| authorize_check(rights, directory, &path_end(id)))
        }
        (_, ["v1", "agent", "maintenance"] | ["api", "tags"]) => rights.require(Node, own, Write),
        (_, ["v1", "agent", "join" | "leave" | "reload", ..] | ["api", "join" | "leave", ..]) => {
            rights.require(Agent, own, Write)
        }
        (_, ["v1", "agent", "force-leave", ..] | ["api", "force-leave", ..]) => {
            rights.require(Operator, "", Write)
        }
        (_, ["v1", "event", "fire", name @ ..] | ["api", "event", name @ ..]) => {
            rights.require(Event, &path_end(name), Write)
        }
        (_, ["api", "query", name @ ..]) => {
            rights.require(Event, &path_end(name), Write)?;
            rights.require_all(Node, "", Read)
        }
        // This covers restores, and any route that is missing above.
        _ => rights.require(Acl, "", Write),
    }
}

/// Checks a registration, including whatever it would replace.
pub(in crate::daemon) fn authorize_registration(
    rights: &Rights,
    directory: &Directory,
    command: &Command,
) -> Result<(), HttpResponse> {
    let (new, checks) = match command {
        Command::Register { service, checks, .. } => {
            rights.require(Service, &service.name, Write)?;
            authorize_service(rights, directory, &service.id)?;
            (Some(&service.id), &checks[..])
        }
        Command::RegisterCheck { check } => (None, std::slice::from_ref(check)),
        _ => return Ok(()),
    };
    for check in checks {
        if new.is_none_or(|new| new.is_empty() || *new != check.service) {
            authorize_subject(rights, directory, &check.service)?;
        }
        authorize_check(rights, directory, &check.id)?;
        authorize_alias(rights, directory, check)?;
    }
    Ok(())
}

/// Checks a change to a service of this member, if it exists.
fn authorize_service(rights: &Rights, directory: &Directory, id: &str) -> Result<(), HttpResponse> {
    let known = directory.service(directory.own(), id);
    known.map_or(Ok(()), |known| rights.require(Service, &known.service.name, Write))
}

/// Checks a change to a check of this member, if it exists.
fn authorize_check(rights: &Rights, directory: &Directory, id: &str) -> Result<(), HttpResponse> {
    let known = directory.check(directory.own(), id);
    known.map_or(Ok(()), |known| authorize_subject(rights, directory, &known.service))
}

/// A check belongs to its service, and otherwise to this member.
fn authorize_subject(rights: &Rights, directory: &Directory, service: &str) -> Result<(), HttpResponse> {
    match directory.service(directory.own(), service) {
        Some(known) => rights.require(Service, &known.service.name, Write),
        None => rights.require(Node, directory.own(), Write),
    }
}

/// An alias check reveals the health of its target.
fn authorize_alias(
    rights: &Rights,
    directory: &Directory,
    check: &CheckDefinition,
) -> Result<(), HttpResponse> {
    let Some(alias) = &check.alias else { return Ok(()) };
    let node = if alias.node.is_empty() { directory.own() } else { &alias.node };
    if !alias.node.is_empty() {
        rights.require(Node, node, Read)?;
    }
    if alias.service.is_empty() {
        return Ok(());
    }
    let known = directory.service(node, &alias.service);
    rights.require(Service, known.map_or(&alias.service, |known| &known.service.name), Read)
}

/// The paths by which `block_endpoints` can block a request: its own, its plainest spelling, and those of
/// the endpoints of Consul's API that do the same.
pub(super) fn consul_paths(request: &HttpRequest) -> Vec<String> {
    const CATALOG: &[&str] = &["/v1/catalog/services", "/v1/catalog/service/", "/v1/health/service/"];
    const MEMBERS: &[&str] = &["/v1/agent/members", "/v1/catalog/nodes"];
    let segments = request.segments();
    let mut paths: Vec<String> = match segments[..] {
        ["api", "event" | "query", ref name @ ..] => vec![format!("/v1/event/fire/{}", path_end(name))],
        ["api", "join" | "leave" | "force-leave", ..] => {
            vec![format!("/v1/agent/{}", path_end(&segments[1..]))]
        }
        ["api", "deregister"] => {
            vec![format!("/v1/agent/service/deregister/{}", request.param("id").unwrap_or_default())]
        }
        ref path => {
            let same: &[&[&str]] = match path {
                ["v1", "kv"] => &[&["/v1/kv/"]],
                ["api", "register"] => &[&["/v1/agent/service/register"]],
                ["api", "keys", ..] => &[&["/v1/operator/keyring"]],
                ["api", "voters"] if request.method == "GET" => &[&["/v1/operator/raft/configuration"]],
                ["api", "voters"] => &[&["/v1/operator/raft/peer"]],
                ["api", "backup" | "restore"] => &[&["/v1/snapshot", "/v1/kv/"]],
                ["metrics"] => &[&["/v1/agent/metrics"]],
                ["api", "members"] => &[MEMBERS],
                ["api", "services"] | ["sd", ..] => &[CATALOG],
                ["ui", "state" | "events" | "member"] => &[MEMBERS, CATALOG, &["/v1/event/list"]],
                _ => &[],
            };
            same.concat().into_iter().map(str::to_owned).collect()
        }
    };
    let decoded = path_end(&segments);
    let plain = resolve(&decoded).unwrap_or_default();
    paths.extend([request.path.clone(), format!("/{decoded}"), format!("/{plain}")]);
    paths
}
