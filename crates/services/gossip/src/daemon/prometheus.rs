//! Prometheus integration: HTTP service discovery, and metrics that count members, services and checks.

use std::borrow::Cow;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::metrics::{CONTENT_TYPE, Kind, Page};
use ovid_agent::{HttpRequest, HttpResponse};

use super::directory::{Directory, Instance, metadata};
use super::model::{ProblemKind, Status};

/// The prefix of meta labels. Prometheus drops such labels after relabelling.
const META: &str = "__meta_ovid_";

/// How many members, services, checks or problems are in one particular state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Count {
    /// The name of the metric.
    pub name: &'static str,
    pub help: &'static str,
    pub state: &'static str,
    pub value: usize,
}

/// Handles `/sd/prometheus`: lists the targets of all services, optionally filtered by the repeatable
/// `service=NAME` and `tag=TAG` parameters.
///
/// Failing services are included, so that Prometheus can observe the failure. Services without a port and
/// services of members that have left are omitted.
pub(crate) fn targets(directory: &Directory, request: &HttpRequest) -> HttpResponse {
    let params = |name: &str| -> Vec<String> {
        let pairs = form_urlencoded::parse(request.query.as_bytes());
        let values = pairs.filter(|(key, value)| key == name && !value.is_empty());
        values.map(|(_, value)| value.into_owned()).collect()
    };
    let (names, tags) = (params("service"), params("tag"));
    let mut targets = Targets::default();
    let mut add = |instance: Instance<'_>| {
        if instance.service.port != 0 && tags.iter().all(|tag| instance.has_tag(tag)) {
            targets.add(directory, instance);
        }
    };
    if names.is_empty() {
        directory.all_instances().for_each(&mut add);
    } else {
        names.iter().flat_map(|name| directory.instances(name)).for_each(&mut add);
    }
    HttpResponse::new("application/json", targets.finish())
}

/// Builds the JSON list of targets. There may be tens of thousands of targets, so for speed their labels are
/// written directly to the buffer.
#[derive(Default)]
struct Targets {
    json: Vec<u8>,
    /// The name of the member that runs the most recently added target. `of_member` caches that member's
    /// encoded labels.
    member: String,
    of_member: Vec<u8>,
}

impl Targets {
    /// Adds a target. Prometheus stores only the labels `service` and `node` with the samples. All other
    /// labels are meta labels, for use in its `relabel_configs`.
    fn add(&mut self, directory: &Directory, instance: Instance<'_>) {
        let Instance { member, service, .. } = instance;
        if self.member != member.name || self.of_member.is_empty() {
            self.member.clone_from(&member.name);
            self.of_member.clear();
            add_label(&mut self.of_member, ("", "node"), &member.name);
            add_label(&mut self.of_member, (META, "overlay"), directory.overlay());
            add_metadata(&mut self.of_member, "__meta_ovid_node_meta_", metadata(member));
        }
        let json = &mut self.json;
        json.extend_from_slice(if json.is_empty() { b"[" } else { b"," });
        json.extend_from_slice(b"{\"targets\":[");
        add_text(json, &instance.target());
        json.extend_from_slice(b"],\"labels\":{");
        json.extend_from_slice(&self.of_member);
        // Surround every tag with commas, so that a pattern such as `.*,v1,.*` matches.
        let tags =
            if service.tags.is_empty() { String::new() } else { format!(",{},", service.tags.join(",")) };
        for (name, value) in [
            (("", "service"), &*service.name),
            ((META, "service_id"), &service.id),
            ((META, "service_address"), &instance.host().to_string()),
            ((META, "service_port"), &service.port.to_string()),
            ((META, "tags"), &tags),
            ((META, "health"), status_name(instance.status())),
        ] {
            add_label(json, name, value);
        }
        let meta = service.meta.iter().map(|(key, value)| (&**key, &**value));
        add_metadata(json, "__meta_ovid_service_meta_", meta);
        // Remove the trailing comma.
        json.pop();
        json.extend_from_slice(b"}}");
    }

    fn finish(mut self) -> Vec<u8> {
        if self.json.is_empty() {
            self.json.push(b'[');
        }
        self.json.push(b']');
        self.json
    }
}

/// Appends a label and a trailing comma. `prefix` and `name` must not need JSON escaping.
fn add_label(json: &mut Vec<u8>, (prefix, name): (&str, &str), value: &str) {
    json.push(b'"');
    json.extend_from_slice(prefix.as_bytes());
    json.extend_from_slice(name.as_bytes());
    json.extend_from_slice(b"\":");
    add_text(json, value);
    json.push(b',');
}

/// Appends labels for user-defined keys, replacing invalid characters with `_`.
fn add_metadata<'a>(json: &mut Vec<u8>, prefix: &str, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let label = |key: &'a str| {
        if key.chars().all(is_allowed) {
            return Cow::from(key);
        }
        key.chars().map(|character| if is_allowed(character) { character } else { '_' }).collect()
    };
    // Two keys can map to the same label name. Collect them in a map, because each name must appear only
    // once.
    let labels: SortedMap<Cow<'_, str>, &str> = pairs.map(|(key, value)| (label(key), value)).collect();
    for (name, value) in labels {
        add_label(json, (prefix, &name), value);
    }
}

fn add_text(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("writing to memory cannot fail");
}

/// The metrics response for the given clusters.
pub(crate) fn metrics(overlays: &[&Directory]) -> HttpResponse {
    let mut page = Page::default();
    add_counts(&mut page, overlays);
    HttpResponse::new(CONTENT_TYPE, page.finish())
}

/// Adds the counts of all clusters to a metrics page.
pub(crate) fn add_counts(page: &mut Page, directories: &[&Directory]) {
    let counts: Vec<(&str, Vec<Count>)> =
        directories.iter().map(|directory| (directory.overlay(), counts(directory))).collect();
    let families: SortedMap<&str, &str> =
        counts.iter().flat_map(|(_, counts)| counts).map(|count| (count.name, count.help)).collect();
    for (name, help) in families {
        let samples = counts.iter().flat_map(|(overlay, counts)| {
            let counts = counts.iter().filter(|count| count.name == name);
            counts.map(|count| (vec![("overlay", *overlay), ("state", count.state)], count.value))
        });
        page.family(name, Kind::Gauge, help, samples);
    }
}

/// Counts the members, services, checks and problems in each state, including states with a count of zero.
pub(crate) fn counts(directory: &Directory) -> Vec<Count> {
    let mut members = [0; 4];
    let (mut services, mut checks) = ([0; 3], [0; 3]);
    for member in directory.members() {
        members[member.state as usize] += 1;
        for instance in directory.services_of(&member.name) {
            services[instance.status() as usize] += 1;
        }
        for check in directory.checks_of(&member.name) {
            checks[check.status as usize] += 1;
        }
    }
    let of_status = |name, help, values: [usize; 3]| {
        let states = [Status::Passing, Status::Warning, Status::Critical].map(status_name);
        states.into_iter().zip(values).map(move |(state, value)| Count { name, help, state, value })
    };
    let states = ["alive", "suspected", "failed", "left"];
    let (name, help) = ("ovid_gossip_members", "Members of the cluster as this member sees them, by state.");
    let members = states.into_iter().zip(members).map(|(state, value)| Count { name, help, state, value });
    let services = of_status(
        "ovid_gossip_services",
        "Services of all members, by the worst state of their checks.",
        services,
    );
    let checks = of_status("ovid_gossip_checks", "Checks of all members, by state.", checks);
    let kinds = [
        (ProblemKind::Join, "join"),
        (ProblemKind::IncompleteTable, "incomplete_table"),
        (ProblemKind::Connect, "connect"),
        (ProblemKind::Quorum, "quorum"),
        (ProblemKind::Service, "service"),
    ];
    let problems = kinds.map(|(kind, state)| Count {
        name: "ovid_gossip_problems",
        help: "Reasons why this member may not see the whole cluster, by kind.",
        state,
        value: directory.problems().iter().filter(|problem| problem.kind == kind).count(),
    });
    members.chain(services).chain(checks).chain(problems).collect()
}

fn status_name(status: Status) -> &'static str {
    match status {
        Status::Passing => "passing",
        Status::Warning => "warning",
        Status::Critical => "critical",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::directory::sample::{directory, member, service};
    use super::super::model::{Member, MemberState, Service};
    use super::*;

    fn targets_of(directory: &Directory, query: &str) -> Vec<String> {
        let response = targets(directory, &HttpRequest::new("GET", &format!("/sd/prometheus{query}")));
        let targets: Vec<Value> = response.read().expect("JSON");
        targets.iter().map(|target| target["targets"][0].as_str().expect("a text").to_owned()).collect()
    }

    #[test]
    fn targets_are_filtered_by_the_request() {
        let mut directory = directory();
        assert_eq!(targets_of(&directory, "?service=db"), ["192.168.0.7:80", "[2001:db8::7]:80"]);
        assert_eq!(
            targets_of(&directory, "?service=web&tag=v1"),
            ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"]
        );
        assert_eq!(targets_of(&directory, "?service=web&tag=v1&tag=on-b"), ["10.0.0.2:80"]);
        assert_eq!(targets_of(&directory, "").len(), 5);
        directory.set_member(Member { state: MemberState::Left, ..member("c") });
        directory.set_service("a", "batch", Some(Service { port: 0, ..service("batch") }));
        assert_eq!(targets_of(&directory, "").len(), 4);
    }

    #[test]
    fn labels_have_what_relabelling_needs() {
        let mut directory = Directory::new("a", "dc1");
        directory.set_member(Member { rack: "r1".into(), ..member("a") });
        let meta = [("metrics-path".to_owned(), "/m".to_owned())].into();
        let tags = vec!["v1".to_owned(), "x".to_owned()];
        directory.set_service("a", "web-1", Some(Service { tags, meta, ..service("web") }));
        let response = targets(&directory, &HttpRequest::new("GET", "/sd/prometheus"));
        let labels = json!({
            "service": "web", "node": "a", "__meta_ovid_overlay": "dc1", "__meta_ovid_service_id": "web-1",
            "__meta_ovid_service_address": "10.0.0.1", "__meta_ovid_service_port": "80", "__meta_ovid_tags": ",v1,x,",
            "__meta_ovid_health": "passing", "__meta_ovid_service_meta_metrics_path": "/m",
            "__meta_ovid_node_meta_team": "blue", "__meta_ovid_node_meta_rack": "r1",
        });
        let expected = json!([{ "targets": ["10.0.0.1:80"], "labels": labels }]);
        assert_eq!(response.read::<Value>().expect("JSON"), expected);
    }

    #[test]
    fn keys_that_map_to_the_same_label_produce_it_once() {
        let mut directory = Directory::new("a", "dc1");
        directory.set_member(member("a"));
        let meta = [("a-b".to_owned(), "1".to_owned()), ("a_b".to_owned(), "2\"".to_owned())].into();
        directory.set_service("a", "web-1", Some(Service { meta, ..service("web") }));
        let body = targets(&directory, &HttpRequest::new("GET", "/sd/prometheus")).body;
        let text = std::str::from_utf8(&body).expect("text");
        assert_eq!(text.matches("service_meta_a_b\":\"2\\\"\"").count(), 1, "{text}");
        assert_eq!(text.matches("service_meta_").count(), 1);
        let none = targets(&Directory::new("a", "dc1"), &HttpRequest::new("GET", "/sd/prometheus"));
        assert_eq!(none.body, "[]");
    }

    #[test]
    fn metrics_count_by_state() {
        let body = metrics(&[&directory()]).body;
        let text = std::str::from_utf8(&body).expect("text");
        for line in [
            "# TYPE ovid_gossip_members gauge",
            "ovid_gossip_members{overlay=\"dc1\",state=\"alive\"} 2",
            "ovid_gossip_members{overlay=\"dc1\",state=\"failed\"} 1",
            "ovid_gossip_services{overlay=\"dc1\",state=\"passing\"} 3",
            "ovid_gossip_services{overlay=\"dc1\",state=\"warning\"} 1",
            "ovid_gossip_services{overlay=\"dc1\",state=\"critical\"} 1",
            "ovid_gossip_checks{overlay=\"dc1\",state=\"critical\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
