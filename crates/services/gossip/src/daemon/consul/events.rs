//! The `/v1/event` endpoints, which fire events and list recent events.

use ovid_agent::rng::Rng;
use ovid_agent::{HttpRequest, HttpResponse};
use regex_lite::Regex;

use super::super::directory::Directory;
use super::super::events::halves;
use super::super::model::{Command, Event};
use super::{refused, responses};

/// Publishes an event with the raw request body as its payload.
pub(super) fn fire(
    rng: &mut Rng,
    request: &HttpRequest,
    name: String,
) -> Result<(Command, HttpResponse), HttpResponse> {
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
    Ok((Command::Publish { event }, response))
}

/// Lists the recent events whose filters match this member, oldest first.
pub(super) fn list(directory: &Directory, request: &HttpRequest) -> Result<HttpResponse, HttpResponse> {
    filters(request)?;
    super::catalog::list(request, listed(directory, request).map(responses::Event::of))
}

/// The `X-Consul-Index` of a list of events. It is not a counter: as in Consul, it is the XOR of the two
/// halves of the newest event's id. Watchers compute this XOR for each listed event, to find the last event
/// that they have handled.
pub(super) fn index(directory: &Directory, request: &HttpRequest) -> u64 {
    listed(directory, request).last().map_or(1, |event| {
        let (high, low) = halves(event.id);
        high ^ low
    })
}

fn listed<'d>(directory: &'d Directory, request: &HttpRequest) -> impl Iterator<Item = &'d Event> {
    let wanted = ["name", "node", "service", "tag"].map(|name| request.param(name).unwrap_or_default());
    directory.own_events().filter(move |event| {
        let known = [&event.name, &event.node_filter, &event.service_filter, &event.tag_filter];
        wanted.iter().zip(known).all(|(wanted, known)| wanted.is_empty() || wanted == known)
    })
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
