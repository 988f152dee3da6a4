//! The `/v1/catalog` and `/v1/health` endpoints, which cover the whole cluster.

use ovid_agent::sorted::SortedMap;
use ovid_agent::{HttpRequest, HttpResponse};
use serde::Serialize;
use serde_json::{Value, json};

use super::super::directory::{Directory, Instance, Topic, metadata};
use super::super::model::{Member, Status};
use super::filter::{Filter, FilterError};
use super::listing::{Item, Kind};
use super::responses::{Check, FlatService, Node, Service};
use super::{flag, path_end, refused};

/// The endpoints whose path ends with a name.
const NAMED: [[&str; 2]; 7] = [
    ["catalog", "service"],
    ["catalog", "node"],
    ["catalog", "node-services"],
    ["health", "service"],
    ["health", "node"],
    ["health", "checks"],
    ["health", "state"],
];

/// The topic that a blocking query on `path` watches, or `None` if the endpoint does not block. `path`
/// excludes the `v1` prefix.
pub(super) fn topic(path: &[&str]) -> Option<Topic> {
    Some(match path {
        ["catalog" | "coordinate", "nodes"] | ["coordinate", "node", ..] => Topic::Members,
        ["catalog", "services"] => Topic::Services,
        ["catalog" | "health", "service", name @ ..] | ["health", "checks", name @ ..] => {
            Topic::Service(path_end(name))
        }
        ["catalog", "node" | "node-services", name @ ..] | ["health", "node", name @ ..] => {
            Topic::Member(path_end(name))
        }
        ["health", "state", _] => Topic::Checks,
        ["event", "list"] => Topic::Events,
        _ => return None,
    })
}

/// Handles a catalog or health request. Returns `None` if there is no such endpoint.
pub(super) fn answer(
    directory: &Directory,
    request: &HttpRequest,
    path: &[&str],
) -> Option<Result<HttpResponse, HttpResponse>> {
    let name = path.get(2..).map_or_default(path_end);
    Some(match path {
        [_, kind, ..] if name.is_empty() && NAMED.contains(&[path[0], *kind]) => {
            Err(refused(400, format!("the path must be /v1/{}/{kind}/NAME", path[0])))
        }
        ["catalog", "services"] if !selects_instances(request) => {
            let names = directory.names().map(|name| (name.text(), name.tags().collect::<Vec<_>>()));
            Ok(HttpResponse::json(&names.collect::<SortedMap<_, _>>()))
        }
        ["catalog", "node", ..] => node(directory, request, &name, false),
        ["catalog", "node-services", ..] => node(directory, request, &name, true),
        ["health", "node", ..] => {
            let members = directory.node(&name).into_iter();
            list(request, members.flat_map(|member| checks_of(directory, member)))
        }
        _ => select(directory, request, path)?.and_then(|(kind, items)| {
            let list = kind.render(directory, request, &items)?;
            Ok(HttpResponse { body: kind.finish(list.body), ..list })
        }),
    })
}

/// Selects the entries of a list that can span all nodes. Returns `None` for any other endpoint.
pub(super) fn select(
    directory: &Directory,
    request: &HttpRequest,
    path: &[&str],
) -> Option<Result<(Kind, Vec<Item>), HttpResponse>> {
    let name = path.get(2..).map_or_default(path_end);
    let kind = match path {
        ["catalog", "nodes"] => {
            let items = nodes(directory, request).into_iter().map(|node| Item::new(node, None));
            return Some(Ok((Kind::Nodes, items.collect())));
        }
        ["catalog", "services"] if selects_instances(request) => {
            return Some(Ok((Kind::Names, named_instances(directory, request))));
        }
        _ if name.is_empty() => return None,
        ["health", "state", _] => {
            return Some(state(directory, request, &name).map(|items| (Kind::Checks, items)));
        }
        ["catalog", "service", ..] => Kind::Services,
        ["health", "service", ..] => Kind::Health,
        ["health", "checks", ..] => Kind::ServiceChecks,
        _ => return None,
    };
    let item = |found: &Instance<'_>| Item::new(found.member, Some(&found.service.id));
    Some(instances(directory, request, &name).map(|found| (kind, found.iter().map(item).collect())))
}

fn nodes<'a>(directory: &'a Directory, request: &HttpRequest) -> Vec<&'a Member> {
    let wanted = NodeMeta::of(request);
    let mut members: Vec<&Member> = directory.nodes().filter(|member| wanted.allows(member)).collect();
    sort_by_distance(directory, request, &mut members, |member| member);
    members
}

/// Whether a list of service names depends on the single instances.
fn selects_instances(request: &HttpRequest) -> bool {
    ["filter", "node-meta"].iter().any(|name| !params(request, name).is_empty())
}

fn named_instances(directory: &Directory, request: &HttpRequest) -> Vec<Item> {
    let (wanted, mut items) = (NodeMeta::of(request), Vec::new());
    for name in directory.names() {
        let allowed = directory.instances_of_name(name).filter(|found| wanted.allows(found.member));
        items.extend(allowed.map(|found| Item {
            name: name.text().to_owned(),
            ..Item::new(found.member, Some(&found.service.id))
        }));
    }
    items
}

/// Lists the service name and the tags of each instance. A `filter` has the fields of `catalog/service`.
pub(super) fn names_and_tags(
    directory: &Directory,
    request: &HttpRequest,
    items: &[Item],
) -> Result<HttpResponse, HttpResponse> {
    let (filter, mut allowed) = (filter::<FlatService<'_>>(request)?, Vec::new());
    for (item, found) in items.iter().filter_map(|item| Some((item, item.instance(directory)?))) {
        if filter.is_none() || allows(filter.as_ref(), &value_of(&FlatService::of(directory, found)))? {
            allowed.push((&item.name, &found.service.tags));
        }
    }
    Ok(HttpResponse::json(&allowed))
}

/// The instances of a service that match the request's parameters.
fn instances<'a>(
    directory: &'a Directory,
    request: &HttpRequest,
    name: &str,
) -> Result<Vec<Instance<'a>>, HttpResponse> {
    let wanted = NodeMeta::of(request);
    let tags = params(request, "tag");
    let only_passing = flag(request, "passing")?;
    let allowed = directory.instances(name).filter(|instance| {
        wanted.allows(instance.member)
            && tags.iter().all(|tag| instance.has_tag(tag))
            && (!only_passing || instance.status() == Status::Passing)
    });
    let mut allowed: Vec<Instance<'a>> = allowed.collect();
    sort_by_distance(directory, request, &mut allowed, |instance| instance.member);
    Ok(allowed)
}

/// Responds with a member and its services. The services form a list if `as_list` is set, and a map
/// otherwise.
fn node(
    directory: &Directory,
    request: &HttpRequest,
    name: &str,
    as_list: bool,
) -> Result<HttpResponse, HttpResponse> {
    let filter = filter::<Service<'_>>(request)?;
    let Some(member) = directory.node(name) else {
        let unknown = if as_list { json!({ "Node": null, "Services": null }) } else { Value::Null };
        return Ok(HttpResponse::json(&unknown));
    };
    let mut services = Vec::new();
    for instance in directory.services_of(name) {
        let service = value_of(&Service::of(directory, instance));
        if allows(filter.as_ref(), &service)? {
            services.push((&*instance.service.id, service));
        }
    }
    let services = if as_list {
        services.into_iter().map(|(_, service)| service).collect::<Value>()
    } else {
        services.into_iter().collect::<Value>()
    };
    Ok(HttpResponse::json(&json!({ "Node": Node::of(directory, member), "Services": services })))
}

fn state(directory: &Directory, request: &HttpRequest, state: &str) -> Result<Vec<Item>, HttpResponse> {
    let state = match state {
        "any" => None,
        // Consul accepts this state, but no check has it.
        "unknown" => return Ok(Vec::new()),
        "passing" => Some(Status::Passing),
        "warning" => Some(Status::Warning),
        "critical" => Some(Status::Critical),
        other => {
            return Err(refused(
                400,
                format!("the state must be any, passing, warning or critical, not {other:?}"),
            ));
        }
    };
    let mut items = Vec::new();
    for node in nodes(directory, request) {
        let liveness = directory.liveness_of(node).map(|check| (None, check));
        let checks = liveness
            .into_iter()
            .chain(directory.checks_of(&node.name).map(|check| (Some(&*check.id), check)));
        let wanted = checks.filter(|(_, check)| state.is_none_or(|state| check.status == state));
        items.extend(wanted.map(|(id, _)| Item::new(node, id)));
    }
    Ok(items)
}

/// A member's liveness check followed by its other checks.
fn checks_of<'a>(directory: &'a Directory, member: &'a Member) -> impl Iterator<Item = Check<'a>> {
    let checks = directory.liveness_of(member).into_iter().chain(directory.checks_of(&member.name));
    checks.map(move |check| Check::of(directory, member, check))
}

/// Responds with a JSON array of the entries that match the `filter` parameter.
pub(super) fn list<T: Serialize + Default>(
    request: &HttpRequest,
    entries: impl Iterator<Item = T>,
) -> Result<HttpResponse, HttpResponse> {
    let Some(filter) = filter::<T>(request)? else {
        return Ok(HttpResponse::json(&entries.collect::<Vec<_>>()));
    };
    let mut allowed = Vec::new();
    for entry in entries {
        let entry = value_of(&entry);
        if allows(Some(&filter), &entry)? {
            allowed.push(entry);
        }
    }
    Ok(HttpResponse::json(&allowed))
}

/// Responds with a JSON object of the entries that match the `filter` parameter, keyed by name.
pub(super) fn map<'a, T: Serialize + Default>(
    request: &HttpRequest,
    entries: impl Iterator<Item = (&'a str, T)>,
) -> Result<HttpResponse, HttpResponse> {
    let filter = filter::<T>(request)?;
    let mut allowed = SortedMap::new();
    for (name, entry) in entries {
        let entry = value_of(&entry);
        if allows(filter.as_ref(), &entry)? {
            allowed.insert(name, entry);
        }
    }
    Ok(HttpResponse::json(&allowed))
}

/// Parses the `filter` parameter for entries of type `T`. An unknown field is an error even without entries.
fn filter<T: Serialize + Default>(request: &HttpRequest) -> Result<Option<Filter>, HttpResponse> {
    let text = request.param("filter").filter(|text| !text.trim().is_empty());
    let parse = |text: String| {
        let filter = Filter::parse(&text)?;
        filter.validate(&value_of(&T::default())).map(|()| filter)
    };
    text.map(parse).transpose().map_err(|error| filter_error(&error))
}

fn allows(filter: Option<&Filter>, entry: &Value) -> Result<bool, HttpResponse> {
    filter.map_or(Ok(true), |filter| filter.matches(entry)).map_err(|error| filter_error(&error))
}

fn filter_error(error: &FilterError) -> HttpResponse {
    refused(400, error.to_string())
}

fn value_of(entry: &impl Serialize) -> Value {
    serde_json::to_value(entry).expect("all keys are strings")
}

/// The `node-meta=KEY:VALUE` parameters. A member must match all of them. `KEY` alone means an empty value.
struct NodeMeta(Vec<(String, String)>);

impl NodeMeta {
    fn of(request: &HttpRequest) -> Self {
        let pairs = params(request, "node-meta").into_iter().map(|pair| {
            let (key, value) = pair.split_once(':').unwrap_or((&pair, ""));
            (key.to_owned(), value.to_owned())
        });
        Self(pairs.collect())
    }

    fn allows(&self, member: &Member) -> bool {
        self.0.iter().all(|(key, value)| metadata(member).any(|known| known == (key, value)))
    }
}

/// All non-empty values of a parameter.
fn params(request: &HttpRequest, name: &str) -> Vec<String> {
    let pairs = form_urlencoded::parse(request.query.as_bytes());
    let values = pairs.filter(|(key, value)| key == name && !value.is_empty());
    values.map(|(_, value)| value.into_owned()).collect()
}

/// Sorts `entries` by estimated round-trip time from the member named in the `near` parameter. The names
/// `_agent` and `_ip` stand for this member. Entries with an unknown distance come last.
fn sort_by_distance<T>(
    directory: &Directory,
    request: &HttpRequest,
    entries: &mut [T],
    member: impl Fn(&T) -> &Member,
) {
    let Some(near) = request.param("near").filter(|near| !near.is_empty()) else {
        return;
    };
    let near = if near == "_agent" || near == "_ip" { directory.own() } else { &near };
    let Some(center) = directory.member(near) else {
        return;
    };
    entries.sort_by_cached_key(|entry| {
        let member = member(entry);
        let distance = center.coordinate.distance(&member.coordinate);
        // A member is nearest to itself, whatever the coordinates say.
        (member.name != center.name, distance.is_none(), distance)
    });
}
