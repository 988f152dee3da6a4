//! The `/v1/agent` endpoints, which read and change this member's services and checks.

use ovid_agent::health::Vitals;
use ovid_agent::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::super::acl::{Level, Resource};
use super::super::directory::{Directory, Instance};
use super::super::model::{CheckDefinition, Command, NEVER_EXPIRES, Probe, Status, maintenance_id};
use super::super::prometheus;
use super::catalog::{list, map};
use super::description::{API_VERSION, REVISION};
use super::fields::{FieldError, Fields};
use super::responses::{AgentMember, Check, Service};
use super::{Settings, body, definition, flag, path_end, refused};

/// The command that a request asks for, which is `None` if nothing has to change, or an error response.
type Change = Result<Option<Command>, HttpResponse>;

/// The maximum number of services per member, and the maximum number of checks per member.
const SERVICES_MAX: usize = 4096;
const CHECKS_MAX: usize = 4096;

/// Handles a read under `/v1/agent`. Returns `None` if there is no such endpoint.
pub(super) fn answer(
    seen: &Directory,
    request: &HttpRequest,
    path: &[&str],
) -> Option<Result<HttpResponse, HttpResponse>> {
    // Unlike in the catalog, the right to read a service suffices here, without that to read the node.
    let (directory, rights, own) = (&*seen.unfiltered(), seen.rights(), seen.own());
    let readable = |found: &Instance<'_>| rights.require(Resource::Service, &found.service.name, Level::Read);
    let service = |id: &[&str]| {
        let found = directory.service(own, &path_end(id)).ok_or_else(|| unknown_service(&path_end(id)))?;
        readable(&found).map(|()| found)
    };
    Some(match path {
        ["version"] => Ok(HttpResponse::json(&json!({ "HumanVersion": API_VERSION, "SHA": REVISION }))),
        ["members"] if flag(request, "wan") == Ok(true) => Ok(HttpResponse::json(&json!([]))),
        ["members"] => list(request, seen.members().map(|member| AgentMember::of(directory, member))),
        ["services"] => {
            let services = directory.services_of(own).filter(|found| readable(found).is_ok());
            map(request, services.map(|found| (&*found.service.id, Service::of(directory, found))))
        }
        ["service", id @ ..] => service(id).map(|found| HttpResponse::json(&Service::of(directory, found))),
        ["checks"] => {
            let member = directory.member(own);
            let checks = member.into_iter().flat_map(|member| {
                let checks = directory.checks_of(own).filter(move |check| {
                    match directory.service(own, &check.service) {
                        Some(found) => readable(&found).is_ok(),
                        None => rights.reads(Resource::Node, own),
                    }
                });
                checks.map(move |check| (&*check.id, Check::of(directory, member, check)))
            });
            map(request, checks)
        }
        ["health", "service", "id", id @ ..] => {
            service(id).map(|found| health(directory, request, &[found], false))
        }
        ["health", "service", "name", name @ ..] => {
            let name = path_end(name);
            let of_name = |found: &Instance<'_>| found.service.name.eq_ignore_ascii_case(&name);
            let found: Vec<Instance<'_>> = directory.services_of(own).filter(of_name).collect();
            match rights.require(Resource::Service, &name, Level::Read) {
                Ok(()) if found.is_empty() => Err(unknown_service(&name)),
                allowed => allowed
                    .and_then(|()| found.iter().try_for_each(readable))
                    .map(|()| health(directory, request, &found, true)),
            }
        }
        ["metrics"] => Ok(metrics(directory, request)),
        _ => return None,
    })
}

/// Handles a write under `/v1/agent`. Returns `None` if there is no such endpoint.
pub(super) fn change(
    settings: &Settings,
    directory: &Directory,
    request: &HttpRequest,
    path: &[&str],
) -> Option<Change> {
    let words = if matches!(path, ["join" | "force-leave", ..]) { 1 } else { 2 };
    let id = path.get(words..).map_or_default(path_end);
    Some(match path {
        ["service", "register"] => register_service(settings, directory, request),
        ["service", "deregister", ..] => {
            Ok(directory.service(directory.own(), &id).map(|_| Command::Deregister { service: id }))
        }
        ["service", "maintenance", ..] => match directory.service(directory.own(), &id) {
            Some(_) => maintenance(directory, request, id),
            None => Err(unknown_service(&id)),
        },
        ["maintenance"] => maintenance(directory, request, String::new()),
        ["check", "register"] => register_check(settings, directory, request),
        ["check", "deregister", ..] => {
            Ok(directory.check(directory.own(), &id).map(|_| Command::DeregisterCheck { check: id }))
        }
        ["check", "pass", ..] => report(directory, id, Status::Passing, note(request)),
        ["check", "warn", ..] => report(directory, id, Status::Warning, note(request)),
        ["check", "fail", ..] => report(directory, id, Status::Critical, note(request)),
        ["check", "update", ..] => update(directory, request, id),
        ["join", ..] if request.param("wan").is_some_and(|wan| !matches!(&*wan, "0" | "false")) => {
            Err(refused(501, "WAN federation is not supported; omit `wan` to join a member"))
        }
        ["join", ..] => Ok(Some(Command::Join { contact: id })),
        ["reload"] => Err(refused(501, "only `ovid gossip serve` can reload its configuration")),
        ["leave"] => Ok(Some(Command::Leave)),
        ["force-leave", ..] => force_leave(directory, request, id),
        _ => return None,
    })
}

/// Reports service health as an HTTP status code, for load balancers that look only at the code.
fn health(
    directory: &Directory,
    request: &HttpRequest,
    found: &[Instance<'_>],
    as_list: bool,
) -> HttpResponse {
    let worst = found.iter().map(|found| found.status()).max().unwrap_or_default();
    let status = match worst {
        Status::Passing => 200,
        Status::Warning => 429,
        Status::Critical => 503,
    };
    if request.param("format").as_deref() == Some("text") {
        return refused(status, format!("{worst:?}").to_ascii_lowercase()).not_a_refusal();
    }
    let entries = found.iter().map(|&found| {
        let checks: Vec<_> = found.checks().map(|check| Check::of(directory, found.member, check)).collect();
        let service = Service::of(directory, found);
        json!({ "AggregatedStatus": found.status(), "Service": service, "Checks": checks })
    });
    let entries: Vec<Value> = entries.collect();
    let response = if as_list { HttpResponse::json(&entries) } else { HttpResponse::json(&entries[0]) };
    response.with_status(status).not_a_refusal()
}

fn metrics(directory: &Directory, request: &HttpRequest) -> HttpResponse {
    if request.param("format").as_deref() == Some("prometheus") {
        return prometheus::metrics(&[directory]);
    }
    let gauges = prometheus::counts(directory)
        .into_iter()
        .map(|count| json!({ "Name": count.name, "Value": count.value, "Labels": { "state": count.state } }));
    let gauges: Vec<Value> = gauges.collect();
    HttpResponse::json(&json!({ "Gauges": gauges, "Points": [], "Counters": [], "Samples": [] }))
}

fn register_service(settings: &Settings, directory: &Directory, request: &HttpRequest) -> Change {
    let value = body(request)?;
    let (service, mut checks) = definition::service("", &value).map_err(|error| field_error(&error))?;
    for check in &checks {
        allow(settings, check)?;
    }
    let own = directory.own();
    let is_new = directory.service(own, &service.id).is_none();
    if is_new && directory.services_of(own).count() >= SERVICES_MAX {
        return Err(refused(429, format!("this member already has the maximum of {SERVICES_MAX} services")));
    }
    check_capacity(directory, &checks)?;
    // A service must not take over another service's check.
    for check in &checks {
        let taken = directory.check(own, &check.id).filter(|known| known.service != check.service);
        if let Some(taken) = taken {
            return Err(refused(400, format!("the check {:?} belongs to {:?}", taken.id, taken.service)));
        }
    }
    let replaces_checks = flag(request, "replace-existing-checks")?;
    // Replacing the checks would remove the maintenance check, so add it again to stay in maintenance mode.
    let maintenance = directory.check(own, &maintenance_id(&service.id));
    if let Some(check) = maintenance.filter(|_| replaces_checks) {
        checks.push(maintenance_check(check.service.clone(), check.notes.clone()));
    }
    Ok(Some(Command::Register { service, checks, replaces_checks }))
}

fn register_check(settings: &Settings, directory: &Directory, request: &HttpRequest) -> Change {
    let value = body(request)?;
    let check = definition::check("", &value).map_err(|error| field_error(&error))?;
    allow(settings, &check)?;
    if !check.service.is_empty() && directory.service(directory.own(), &check.service).is_none() {
        return Err(refused(400, format!("ServiceID: this member has no service {:?}", check.service)));
    }
    check_capacity(directory, std::slice::from_ref(&check))?;
    Ok(Some(Command::RegisterCheck { check }))
}

fn allow(settings: &Settings, check: &CheckDefinition) -> Result<(), HttpResponse> {
    if matches!(check.probe, Probe::Script { .. }) && !settings.allows_scripts {
        return Err(refused(
            403,
            "clients may not register checks that run commands; use a service file or --remote-scripts",
        ));
    }
    Ok(())
}

/// Reports the limits on this member's registrations.
pub(in crate::daemon) fn add_vitals(directory: &Directory, vitals: &mut Vitals) {
    let (own, overlay) = (directory.own(), directory.overlay());
    vitals.limit(&format!("services in {overlay}"), directory.services_of(own).count(), SERVICES_MAX);
    vitals.limit(&format!("checks in {overlay}"), directory.checks_of(own).count(), CHECKS_MAX);
}

fn check_capacity(directory: &Directory, checks: &[CheckDefinition]) -> Result<(), HttpResponse> {
    let own = directory.own();
    let new = checks.iter().filter(|check| directory.check(own, &check.id).is_none()).count();
    if new > 0 && directory.checks_of(own).count() + new > CHECKS_MAX {
        return Err(refused(429, format!("a member is limited to {CHECKS_MAX} checks")));
    }
    Ok(())
}

fn note(request: &HttpRequest) -> String {
    request.param("note").unwrap_or_default()
}

fn update(directory: &Directory, request: &HttpRequest, id: String) -> Change {
    let value = body(request)?;
    let read = || {
        let fields = Fields::of("", &value)?;
        let status = definition::status(&fields)?;
        Ok((
            status.ok_or_else(|| fields.error("Status", "expected passing, warning or critical"))?,
            fields.text("Output")?,
        ))
    };
    let (status, output) = read().map_err(|error: FieldError| field_error(&error))?;
    report(directory, id, status, output)
}

fn report(directory: &Directory, check: String, status: Status, output: String) -> Change {
    match directory.check(directory.own(), &check) {
        Some(known) if known.kind == "ttl" => Ok(Some(Command::Report { check, status, output })),
        Some(known) => {
            let why =
                format!("check {check:?} has type {}, not TTL, so its status cannot be set", known.kind);
            Err(refused(400, why))
        }
        None => Err(refused(404, format!("this member has no check {check:?}"))),
    }
}

/// Enables or disables maintenance mode for a service, or for the whole member if `service` is empty.
fn maintenance(directory: &Directory, request: &HttpRequest, service: String) -> Change {
    if request.param("enable").is_none_or(|enable| enable.is_empty()) {
        return Err(refused(400, "enable is missing: pass true to start maintenance or false to end it"));
    }
    if flag(request, "enable")? {
        let reason = request.param("reason").filter(|reason| !reason.is_empty());
        let reason = reason.unwrap_or_else(|| "Maintenance mode is enabled; no reason was given.".to_owned());
        return Ok(Some(Command::RegisterCheck { check: maintenance_check(service, reason) }));
    }
    let check = maintenance_id(&service);
    let is_on = directory.check(directory.own(), &check).is_some();
    Ok(if is_on { Some(Command::DeregisterCheck { check }) } else { None })
}

/// Builds the check that represents maintenance mode. It stays critical until it is removed.
fn maintenance_check(service: String, reason: String) -> CheckDefinition {
    let what = if service.is_empty() { "Node" } else { "Service" };
    CheckDefinition {
        id: maintenance_id(&service),
        name: format!("{what} Maintenance Mode"),
        notes: reason,
        service,
        status: Status::Critical,
        probe: NEVER_EXPIRES,
        deregister_after: None,
        thresholds: None,
        alias: None,
    }
}

fn force_leave(directory: &Directory, request: &HttpRequest, member: String) -> Change {
    if directory.member(&member).is_none() {
        return Err(refused(404, format!("there is no member {member:?}")));
    }
    if member == directory.own() {
        return Err(refused(400, "a member cannot force-leave itself; use /v1/agent/leave"));
    }
    Ok(Some(Command::ForceLeave { member, prune: flag(request, "prune")? }))
}

fn unknown_service(id: &str) -> HttpResponse {
    refused(404, format!("this member has no service {id:?}"))
}

fn field_error(error: &FieldError) -> HttpResponse {
    refused(400, error.to_string())
}
