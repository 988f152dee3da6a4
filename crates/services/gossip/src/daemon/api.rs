//! The daemon's native HTTP API, used by `ovid gossip`. It covers the features that Consul's API lacks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, Outbox};
use serde_json::json;

use super::acl::Rights;
use super::consul::path_end;
use super::events::Scope;
use super::model::{CheckDefinition, Command, Event, Probe, Service};
use super::overlay::key_of;
use super::quorum::packet::Local;
use super::{Gossip, Pending, refused};

impl Gossip {
    /// Handles a request whose path starts with `/api/`.
    pub(super) fn api(
        &mut self,
        now: Time,
        index: usize,
        exchange: Exchange,
        (path, request, rights): (&[&str], &HttpRequest, &Rights),
        out: &mut Outbox<Local>,
    ) {
        let command = match (&*request.method, path) {
            ("POST", ["register"]) => Some(self.registration_of(request)),
            ("POST", ["deregister"]) => Some(self.deregistration_of(index, request)),
            ("POST", ["tags"]) => Some(request.json().map(|changes| done(Command::ChangeTags { changes }))),
            ("POST", path) => command_of(path, request).map(|command| Ok(done(command))),
            _ => None,
        };
        match command {
            Some(Ok((command, response))) => {
                return self.command(
                    now,
                    Pending { exchange, overlay: index, command, response },
                    (request, rights),
                    out,
                );
            }
            Some(Err(response)) => return out.respond(exchange, response),
            None => {}
        }
        let overlay = &mut self.overlays[index];
        let response = match (&*request.method, path) {
            ("GET", ["problems"]) => {
                let problems = overlay.directory.problems().iter();
                HttpResponse::json(
                    &problems.map(|it| it.seen_with(rights, &self.settings.name)).collect::<Vec<_>>(),
                )
            }
            ("GET", ["keys"]) => HttpResponse::json(&overlay.key_status()),
            ("POST", ["keys", "rotate"]) => {
                let new = key_of(self.secret, self.rng.number(), now);
                let answer = json!({ "new": new.fingerprint(), "key": new.to_text() });
                overlay
                    .rotate_keys(now, new)
                    .map_or_else(|why| refused(409, why), |()| HttpResponse::json(&answer))
            }
            ("DELETE", ["keys", fingerprint]) => overlay
                .remove_key(now, fingerprint)
                .map_or_else(|why| refused(409, why), |()| HttpResponse::empty(204)),
            ("POST", ["query", name]) => match scope_of(request) {
                Err(why) => refused(400, why),
                Ok(scope) => match overlay.ask(now, exchange, (name, request.body.clone()), scope, out) {
                    Ok(()) => return overlay.flush(now, out),
                    Err(why) => refused(400, why),
                },
            },
            _ => refused(404, "no such endpoint"),
        };
        overlay.flush(now, out);
        out.respond(exchange, response);
    }
}

impl Gossip {
    /// Parses a request from `ovid gossip register`, which contains a service and its health checks.
    fn registration_of(&self, request: &HttpRequest) -> Result<(Command, HttpResponse), HttpResponse> {
        let (service, checks): (Service, Vec<CheckDefinition>) = request.json()?;
        let runs_scripts = checks.iter().any(|check| matches!(check.probe, Probe::Script { .. }));
        if runs_scripts && !self.settings.remote_scripts {
            let why = "script checks are disabled for clients: use `ovid gossip serve --services` or \
                --remote-scripts";
            return Err(refused(403, why));
        }
        Ok(done(Command::Register { service, checks, replaces_checks: true }))
    }

    /// Parses a deregistration. Unlike Consul's endpoint, it fails for an unknown service. The response
    /// contains a warning if a configuration file defines the service.
    fn deregistration_of(
        &self,
        index: usize,
        request: &HttpRequest,
    ) -> Result<(Command, HttpResponse), HttpResponse> {
        let (directory, id) = (&self.overlays[index].directory, request.param("id").unwrap_or_default());
        if directory.service(directory.own(), &id).is_none() {
            let why = format!(
                "{} has no service with the id {id:?}; `ovid gossip services` lists each id with its member",
                directory.own()
            );
            return Err(refused(404, why));
        }
        let is_configured = self.settings.host.services.iter().any(|(service, _)| service.id == id);
        let warning = format!(
            "a configuration file defines {id:?}, so the next reload or restart will register it again"
        );
        let response = HttpResponse::text(if is_configured { warning } else { String::new() });
        Ok((Command::Deregister { service: id }, response))
    }
}

fn done(command: Command) -> (Command, HttpResponse) {
    (command, HttpResponse::empty(204))
}

pub(super) fn command_of(path: &[&str], request: &HttpRequest) -> Option<Command> {
    Some(match path {
        ["event", name] => {
            let payload: Bytes = request.body.clone();
            let handle_each = request.param("coalesce").is_some_and(|value| value == "false");
            let event = Event { name: path_end(&[name]), payload, handle_each, ..Event::default() };
            Command::Publish { event }
        }
        ["join", contact] => Command::Join { contact: (*contact).to_owned() },
        ["leave"] => Command::Leave,
        ["force-leave", member] => {
            Command::ForceLeave { member: (*member).to_owned(), prune: request.param("prune").is_some() }
        }
        _ => return None,
    })
}

/// Parses a query's scope: any number of `node=NAME` and `tag=NAME=PATTERN` parameters, and `timeout_ms`.
fn scope_of(request: &HttpRequest) -> Result<Scope, String> {
    let mut scope = Scope { names: Vec::new(), tags: BTreeMap::new(), time_max: None };
    for (key, value) in form_urlencoded::parse(request.query.as_bytes()) {
        match &*key {
            "node" => scope.names.push(value.into_owned()),
            "tag" => {
                let (tag, pattern) =
                    value.split_once('=').ok_or("expected a tag filter of the form NAME=PATTERN")?;
                regex_lite::Regex::new(pattern).map_err(|error| format!("{pattern:?}: {error}"))?;
                scope.tags.insert(tag.to_owned(), pattern.to_owned());
            }
            "timeout_ms" => {
                let ms = value.parse().map_err(|_| format!("{value:?} is not a number of milliseconds"))?;
                scope.time_max = Some(Duration::from_millis(ms).min(TIME_MAX));
            }
            _ => {}
        }
    }
    Ok(scope)
}

/// The maximum query timeout.
const TIME_MAX: Duration = Duration::from_secs(600);
