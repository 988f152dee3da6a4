//! `/v1/catalog/register` and `deregister`, for hosts without a daemon.

use ovid_agent::{HttpRequest, HttpResponse};
use serde_json::Value;

use super::{Call, invalid};
use crate::daemon::consul::body;
use crate::daemon::consul::definition::{self, each, status};
use crate::daemon::consul::fields::{FieldError, Fields, normalise};
use crate::daemon::directory::{Directory, LIVENESS};
use crate::daemon::model::Check;
use crate::daemon::quorum::store::{Command, Node, Registration};
use crate::daemon::settings::check_member_name;

pub(super) fn register(request: &HttpRequest, directory: &Directory) -> Result<Call, HttpResponse> {
    let value = body(request)?;
    if restates_member(&value, directory).map_err(invalid)? {
        return Ok(Call::Respond(HttpResponse::json(&true)));
    }
    let registration = registration_of(&value, directory).map_err(invalid)?;
    Ok(Call::Command(Command::Register(Box::new(registration))))
}

pub(super) fn deregister(request: &HttpRequest, directory: &Directory) -> Result<Call, HttpResponse> {
    let parse = |value: &Value| {
        let fields = Fields::of("", value)?;
        let (service, check) = (fields.text("ServiceID")?, fields.text("CheckID")?);
        Ok(Call::Command(Command::Deregister { node: node_of(&fields, directory)?, service, check }))
    };
    parse(&body(request)?).map_err(invalid)
}

/// Whether a registration has only a member's name and address, which the catalog already lists. Clients such
/// as tooz send this before they create a session.
fn restates_member(value: &Value, directory: &Directory) -> Result<bool, FieldError> {
    let fields = Fields::of("", value)?;
    let (name, address) = (fields.text("Node")?, fields.text("Address")?);
    let is_bare =
        ["Service", "Check", "Checks", "NodeMeta"].into_iter().all(|field| fields.value(field).is_none());
    Ok(is_bare
        && directory
            .member(&name)
            .is_some_and(|member| member.state.is_alive() && member.address.ip().to_string() == address))
}

fn registration_of(value: &Value, directory: &Directory) -> Result<Registration, FieldError> {
    let fields = Fields::of("", value)?;
    let name = node_of(&fields, directory)?;
    let mut node =
        Node { address: fields.text("Address")?, meta: fields.map("NodeMeta")?, ..Node::default() };
    if let Some(value) = fields.value("Service") {
        // Here a service's name is called `Service`, and its checks are in the top-level `Check` and
        // `Checks`.
        let name = Fields::of("Service", value)?.text("Service")?;
        let kept = value.as_object().into_iter().flatten().filter(|(field, _)| normalise(field) != "name");
        let definition = kept
            .map(|(field, value)| (field.clone(), value.clone()))
            .chain([("Name".to_owned(), name.into())]);
        let (service, checks) = definition::service("Service", &definition.collect())?;
        if !checks.is_empty() {
            return Err(fields.error(
                "Service",
                "no daemon runs the checks of an external node: report their status in Checks",
            ));
        }
        node.services.insert(service.id.clone(), service);
    }
    for list in ["Check", "Checks"] {
        for (path, value) in each(list, fields.value(list).unwrap_or(&Value::Null)) {
            let check = check_of(&Fields::of(&path, value)?)?;
            node.checks.insert(check.id.clone(), check);
        }
    }
    let keeps_node = fields.flag("SkipNodeUpdate")?;
    Ok(Registration { name, node, keeps_node })
}

fn node_of(fields: &Fields<'_>, directory: &Directory) -> Result<String, FieldError> {
    let (name, datacenter) = (fields.text("Node")?, fields.text("Datacenter")?);
    check_member_name(&name).map_err(|why| fields.error("Node", why))?;
    if !datacenter.is_empty() && !datacenter.eq_ignore_ascii_case(directory.overlay()) {
        return Err(fields
            .error("Datacenter", format!("the voters serve only the datacenter {}", directory.overlay())));
    }
    if directory.member(&name).is_some() {
        let why =
            format!("{name} is a member, not an external node: use /v1/agent on it, or force-leave --prune");
        return Err(fields.error("Node", why));
    }
    Ok(name)
}

fn check_of(fields: &Fields<'_>) -> Result<Check, FieldError> {
    let name = fields.text("Name")?;
    let id = Some(fields.text("CheckID")?).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
    if id.is_empty() || id == LIVENESS {
        return Err(fields.error("CheckID", format!("CheckID or Name is required; {LIVENESS} is reserved")));
    }
    Ok(Check {
        id,
        name,
        status: status(fields)?.unwrap_or_default(),
        notes: fields.text("Notes")?,
        output: fields.text("Output")?,
        service: fields.text("ServiceID")?,
        kind: fields.text("Type")?,
    })
}
