//! The `/v1/event` endpoints, which fire events and list recent events.

use ovid_agent::rng::Rng;
use ovid_agent::{HttpRequest, HttpResponse};
use regex_lite::Regex;

use super::super::directory::Directory;
use super::super::model::{Command, Event};
use super::{Outcome, refused, responses};

/// Publishes an event with the raw request body as its payload.
pub(super) fn fire(rng: &mut Rng, request: &HttpRequest, name: String) -> Result<Outcome, HttpResponse> {
    if name.is_empty() {
        return Err(refused(400, "an event needs a name"));
    }
    let [node_filter, service_filter, tag_filter] = filters(request)?;
    let event = Event {
        id: u128::from(rng.number()) << 64 | u128::from(rng.number()),
        name,
        payload: request.body.clone(),
        node_filter,
        service_filter,
        tag_filter,
        ..Event::default()
    };
    let response = HttpResponse::json(&responses::Event::of(&event));
    Ok(Outcome::Carry { command: Box::new(Command::Publish { event }), response })
}

/// Lists the recent events whose filters match this member, oldest first.
pub(super) fn list(directory: &Directory, request: &HttpRequest) -> Result<HttpResponse, HttpResponse> {
    let name = request.param("name").filter(|name| !name.is_empty());
    let filters = filters(request)?;
    let wanted = directory.own_events().filter(|event| {
        let known = [&event.node_filter, &event.service_filter, &event.tag_filter];
        name.as_ref().is_none_or(|name| *name == event.name)
            && filters.iter().zip(known).all(|(wanted, known)| wanted.is_empty() || wanted == known)
    });
    super::catalog::list(request, wanted.map(responses::Event::of))
}

/// Parses the `node`, `service` and `tag` filters, which are regular expressions.
fn filters(request: &HttpRequest) -> Result<[String; 3], HttpResponse> {
    let filters = ["node", "service", "tag"].map(|name| (name, request.param(name).unwrap_or_default()));
    for (name, filter) in &filters {
        if let Err(error) = Regex::new(filter) {
            return Err(refused(400, format!("{name} is not a valid regular expression: {error}")));
        }
    }
    let filters = filters.map(|(_, filter)| filter);
    if !filters[2].is_empty() && filters[1].is_empty() {
        return Err(refused(400, "a tag filter requires a service filter"));
    }
    Ok(filters)
}
