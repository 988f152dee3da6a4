//! Parses and validates a configuration file, collecting all errors. The file has one entry for each agent,
//! and may have entries with the settings of boxes.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Attrs, LogKeeper, Mistake, Port, Registry, Setup};
use ovid_log::types::{knows_any, make_any};

use super::control::Conflict;
use super::errors::ErrorList;
use super::finding::{Finding, LineIndex};
use super::overlay::OverlayPorts;
use super::tree::{Member, Node, Value};
use super::{
    AgentId, BOX_TYPE, BoxSettings, Configuration, Entry, LogChoice, OVERLAY_ATTR, OverlayChoice, Part,
    RouteTargets, control, json, log, own_attrs, service, settings, toml,
};

/// The format of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON, in which comments and trailing commas are ignored.
    Json,
    /// TOML of the same structure.
    Toml,
}

impl Format {
    /// TOML if the file name ends in `.toml`, otherwise JSON.
    pub fn of_file_name(name: &str) -> Self {
        let toml = name.rsplit_once('.').is_some_and(|(_, end)| end.eq_ignore_ascii_case("toml"));
        if toml { Self::Toml } else { Self::Json }
    }

    /// Detects the format from the contents of `text`. Falls back to the file name only if the text is
    /// invalid in both formats. Returns `None` if the text is empty or has only comments.
    pub fn of(text: &str, name: &str) -> Option<Self> {
        let text = json::to_strict_json(text);
        let text = text.trim();
        let mut characters = text.chars().filter(|character| !character.is_whitespace());
        Some(match (characters.next()?, characters.next()) {
            ('{', _) | ('[', Some('{' | ']') | None) => Self::Json,
            // A table header.
            ('[', _) => Self::Toml,
            _ if text.lines().next()?.contains('=') => Self::Toml,
            _ => Self::of_file_name(name),
        })
    }
}

/// Parses and validates a configuration whose agent types are in `registry`. On failure, returns all errors
/// in source order.
pub fn read(text: &str, format: Format, registry: &Registry) -> Result<Configuration, Vec<Finding>> {
    // Some editors write a byte order mark at the start of every file.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let line_index = LineIndex::new(text);
    let mut root = match format {
        Format::Json => json::parse(text, &line_index).map_err(|finding| vec![finding])?,
        Format::Toml => toml::parse(text, &line_index)?,
    };
    let mut reader = Reader::new(&line_index, registry);
    root.remove_duplicate_keys(&line_index, &mut Vec::new(), &mut reader.errors.findings);
    let services = service::expand(&mut reader.errors, registry, &mut root);
    reader.entries(&root, &services.invalid);
    reader.control_ports();
    reader.overlay_ports(&root);
    let Reader { mut errors, mut configuration, .. } = reader;
    log::check_and_connect(&mut errors, &mut configuration, &root);
    super::backup::check(&mut errors, &configuration, &root);
    let mut findings = errors.findings;
    if findings.is_empty() {
        return Ok(configuration);
    }
    findings.sort();
    services.merge_into_services(&mut findings);
    Err(findings)
}

/// The fields of an entry.
const FIELDS: [&str; 4] = ["type", "box", "attrs", "routes"];
/// The fields of an agent's entry. The last three make it a [service].
const AGENT_FIELDS: [&str; 7] = ["type", "box", "attrs", "routes", "replicas", "shards", "boxes"];

/// The state of one validation pass.
struct Reader<'a> {
    registry: &'a Registry,
    errors: ErrorList<'a>,
    configuration: Configuration,
    /// For each box, the position in the file of its `control` setting, or else of the first mention of the
    /// box.
    boxes: BTreeMap<BoxAddress, (usize, Vec<String>)>,
    /// The positions of the HTTP settings of boxes.
    http: BTreeMap<BoxAddress, (usize, Vec<String>)>,
}

impl<'a> Reader<'a> {
    fn new(line_index: &'a LineIndex<'a>, registry: &'a Registry) -> Self {
        Self {
            registry,
            errors: ErrorList::new(line_index),
            configuration: Configuration::default(),
            boxes: BTreeMap::new(),
            http: BTreeMap::new(),
        }
    }

    /// Reads all entries. `invalid` names the service entries that could not be expanded into agents; only
    /// their type is checked.
    fn entries(&mut self, root: &Node, invalid: &BTreeSet<String>) {
        let Some(members) = root.members() else {
            let what = format!("expected an object with an entry for each agent, found {}", root.type_name());
            return self.errors.report(root.at, &[], what);
        };
        let is_box = |member: &Member| {
            member.node.member("type").is_some_and(|kind| kind.node.value == Value::Text(BOX_TYPE.to_owned()))
        };
        let agents: BTreeMap<&str, bool> =
            members.iter().map(|member| (member.name.as_str(), !is_box(member))).collect();
        let mut settings_of = BTreeMap::new();
        for member in members {
            if invalid.contains(&member.name) {
                self.kind(member);
                continue;
            }
            if let Err(error) = member.name.parse::<AgentId>() {
                self.errors.report(member.at, &[&member.name], error.to_string());
            }
            if member.node.members().is_none() {
                let what =
                    format!("expected an object with a type and a box, found {}", member.node.type_name());
                self.errors.report(member.node.at, &[&member.name], what);
            } else if is_box(member) {
                self.settings(member, &mut settings_of);
            } else {
                self.agent(member, &agents);
            }
        }
    }

    /// Reads an entry with the settings of a box.
    fn settings(&mut self, member: &Member, settings_of: &mut BTreeMap<BoxAddress, String>) {
        let id = member.name.as_str();
        self.errors.report_unknown_fields(member.node.members().unwrap_or_default(), &[id], &FIELDS);
        if let Some(routes) = member.node.member("routes") {
            self.errors.report(routes.at, &[id, "routes"], "an entry of type \"box\" cannot have routes");
        }
        let Some(on) = self.address(member) else { return };
        let defaults = BoxSettings::default_of(on);
        let settings = match self.table(member, "attrs") {
            Some(Some(attrs)) => settings::read(&mut self.errors, id, on, attrs, defaults),
            _ => defaults,
        };
        if let Some(before) = settings_of.get(&on) {
            let what = format!("{on} already has settings in {before:?}; merge the two entries");
            return self.errors.report(member.at, &[id], what);
        }
        for (name, positions) in [("control", &mut self.boxes), ("http", &mut self.http)] {
            if let Some(setting) = member.node.member("attrs").and_then(|attrs| attrs.node.member(name)) {
                positions.insert(on, (setting.node.at, [id, "attrs", name].map(str::to_owned).to_vec()));
            }
        }
        settings_of.insert(on, id.to_owned());
        self.configuration.settings.insert(on, settings);
    }

    /// Reads an entry of an agent.
    fn agent(&mut self, member: &Member, agents: &BTreeMap<&str, bool>) {
        let id = member.name.as_str();
        self.errors.report_unknown_fields(member.node.members().unwrap_or_default(), &[id], &AGENT_FIELDS);
        let kind = self.kind(member);
        let on = self.address(member);
        let attrs = self.attrs(member);
        let routes = self.routes(member, agents);
        let (Some(kind), Some(attrs), Some(routes)) = (kind, attrs, routes) else { return };
        let log = LogChoice::of(&attrs);
        // If the `log` attribute is invalid, assume a replicated log to avoid follow-on errors.
        let keeper = log.as_ref().map_or(LogKeeper::Members, LogChoice::keeper);
        let log = log.unwrap_or_else(|mistake| {
            self.errors.report_in(member, &mistake, true);
            LogChoice::None
        });
        self.check_attrs(member, kind, &attrs, &routes, keeper);
        if let (Ok(id), Some(on)) = (id.parse(), on) {
            self.configuration.agents.insert(id, Entry { kind: kind.to_owned(), on, attrs, log, routes });
        }
    }

    /// Reads the type of an agent.
    fn kind<'m>(&mut self, member: &'m Member) -> Option<&'m str> {
        let field = [member.name.as_str(), "type"];
        let Some(kind) = member.node.member("type") else {
            self.errors.report(member.at, &field, format!("is missing; {}", self.types()));
            return None;
        };
        let Value::Text(name) = &kind.node.value else {
            let what = format!("expected a string, found {}; {}", kind.node.type_name(), self.types());
            self.errors.report(kind.node.at, &field, what);
            return None;
        };
        if knows_any(self.registry, name) {
            return Some(name);
        }
        let suggestion = self.errors.suggestion(name, self.registry.current_names().chain([BOX_TYPE]));
        self.errors.report(
            kind.node.at,
            &field,
            format!("unknown type {name:?}{suggestion}; {}", self.types()),
        );
        None
    }

    /// Lists the known types, for error messages.
    fn types(&self) -> String {
        let names: Vec<&str> = self.registry.current_names().collect();
        format!("the agent types are {}, and {BOX_TYPE:?} for the settings of a box", names.join(", "))
    }

    /// Reads the box of an entry.
    fn address(&mut self, member: &Member) -> Option<BoxAddress> {
        let field = [member.name.as_str(), "box"];
        let Some(on) = member.node.member("box") else {
            self.errors.report(
                member.at,
                &field,
                "is missing; expected the address of a box, such as \"127.0.0.1:4000\"",
            );
            return None;
        };
        let Value::Text(text) = &on.node.value else {
            let what = format!("expected a string such as \"127.0.0.1:4000\", found {}", on.node.type_name());
            self.errors.report(on.node.at, &field, what);
            return None;
        };
        match BoxAddress::read(text) {
            Ok(address) => {
                let field = field.map(str::to_owned).to_vec();
                self.boxes.entry(address).or_insert((on.node.at, field));
                Some(address)
            }
            Err(error) => {
                self.errors.report(on.node.at, &field, error.to_string());
                None
            }
        }
    }

    /// The table `name` of an entry: `None` if the value is not a table, `Some(None)` if it is missing.
    #[expect(clippy::option_option, reason = "a missing table counts as empty, an invalid one does not")]
    fn table<'m>(&mut self, member: &'m Member, name: &str) -> Option<Option<&'m Node>> {
        let Some(table) = member.node.member(name) else { return Some(None) };
        if table.node.members().is_none() {
            let what = format!("expected an object, found {}", table.node.type_name());
            self.errors.report(table.node.at, &[&member.name, name], what);
            return None;
        }
        Some(Some(&table.node))
    }

    fn attrs(&mut self, member: &Member) -> Option<Attrs> {
        let Some(table) = self.table(member, "attrs")? else { return Some(Attrs::default()) };
        let mut field = vec![member.name.clone(), "attrs".to_owned()];
        let before = self.errors.count();
        let value = self.errors.json(table, &mut field);
        match value {
            serde_json::Value::Object(map) if self.errors.count() == before => Some(Attrs(map)),
            _ => None,
        }
    }

    fn routes(
        &mut self,
        member: &Member,
        agents: &BTreeMap<&str, bool>,
    ) -> Option<BTreeMap<String, RouteTargets>> {
        let mut routes = BTreeMap::new();
        let Some(table) = self.table(member, "routes")? else { return Some(routes) };
        for route in table.members().unwrap_or_default() {
            let field = [member.name.as_str(), "routes", route.name.as_str()];
            if route.name.parse::<AgentId>().is_err() {
                self.errors.report(
                    route.at,
                    &field,
                    "invalid route name: expected 1 to 64 letters, digits or characters from \"-_.@/\"",
                );
            }
            routes.insert(route.name.clone(), self.targets(route, &field, agents));
        }
        Some(routes)
    }

    /// Reads the agents that one route leads to. `agents` says for each entry name whether the entry is an
    /// agent.
    fn targets(&mut self, route: &Member, field: &[&str; 3], agents: &BTreeMap<&str, bool>) -> RouteTargets {
        let mut targets = RouteTargets::default();
        let Some(members) = route.node.members() else {
            let what = format!(
                "expected an object such as {{\"<agent>\": <port>}}, found {}",
                route.node.type_name()
            );
            self.errors.report(route.node.at, field, what);
            return targets;
        };
        if members.is_empty() {
            self.errors.report(
                route.node.at,
                field,
                "has no targets; add an agent and its port, or remove the route",
            );
        }
        for target in members {
            let name = target.name.as_str();
            let field = [field[0], field[1], field[2], name];
            match agents.get(name) {
                Some(true) => {}
                Some(false) => {
                    self.errors.report(
                        target.at,
                        &field,
                        format!("{name:?} is not an agent; it holds the settings of a box"),
                    );
                }
                None => {
                    let suggestion = self
                        .errors
                        .suggestion(name, agents.iter().filter(|(_, agent)| **agent).map(|(name, _)| *name));
                    self.errors.report(target.at, &field, format!("there is no agent {name:?}{suggestion}"));
                }
            }
            let port = target.node.scalar().filter(|_| matches!(target.node.value, Value::Number(_)));
            match (name.parse(), port.and_then(|port| port.parse().ok())) {
                (Ok(_), Some(port)) if Port(port) == Port::LOG => {
                    let what = format!("port {port} is reserved for replicated logs; choose another port");
                    self.errors.report(target.node.at, &field, what);
                }
                (Ok(id), Some(port)) => {
                    targets.0.insert(id, Port(port));
                }
                (_, None) => {
                    let found = port.unwrap_or(target.node.type_name());
                    let what = format!("expected a port, a whole number from 0 to 65535, found {found}");
                    self.errors.report(target.node.at, &field, what);
                }
                // The target's id is invalid, which has already been reported here or at the target's own
                // entry.
                (Err(_), Some(_)) => {}
            }
        }
        targets
    }

    /// Creates a throwaway agent to validate its attributes.
    fn check_attrs(
        &mut self,
        member: &Member,
        kind: &str,
        attrs: &Attrs,
        routes: &BTreeMap<String, RouteTargets>,
        keeper: LogKeeper,
    ) {
        let overlay = OverlayChoice::of(attrs, false).unwrap_or_else(|mistake| {
            self.errors.report_in(member, &mistake, true);
            None
        });
        let own = own_attrs(attrs);
        let part = Part::of(attrs).unwrap_or_else(|mistake| {
            self.errors.report_in(member, &mistake, true);
            None
        });
        if part.is_none() && self.registry.gateway(kind).is_some_and(|gateway| gateway.is_required()) {
            let what =
                "this type runs as a service: replace \"box\" with a list \"boxes\", and set \"replicas\"";
            let mistake = Mistake { field: vec!["box".to_owned()], what: what.to_owned() };
            return self.errors.report_in(member, &mistake, true);
        }
        let of_overlay: Vec<String> =
            overlay.into_iter().flat_map(|choice| choice.routes.into_keys()).collect();
        if let Some(name) = of_overlay.iter().find(|name| routes.contains_key(*name)) {
            let what = format!("route {name:?} is also defined in the agent's \"routes\"");
            self.errors.report_in(member, &Mistake::in_attr(OVERLAY_ATTR, what), true);
        }
        let mut names: Vec<String> = routes.keys().cloned().chain(of_overlay).collect();
        names.sort_unstable();
        let setup = Setup::new(&member.name, &own, &names, 0).with_log(keeper);
        let mut setup = setup.with_shard(part.map_or(0, |part| part.index()));
        match make_any(self.registry, kind, &mut setup) {
            Some(Err(mistake)) => self.errors.report_in(member, &mistake, true),
            Some(Ok(_)) => {
                for mistake in setup.unused() {
                    self.errors.report_in(member, &mistake, false);
                }
            }
            None => {}
        }
    }

    /// Reports overlays that cannot share their address. This needs the settings of the boxes, which may come
    /// after the agents.
    fn overlay_ports(&mut self, root: &Node) {
        let mut ports = OverlayPorts::default();
        for member in root.members().unwrap_or_default() {
            let entry = member.name.parse().ok().and_then(|id| self.configuration.agents.get::<AgentId>(&id));
            let Some(Entry { on, attrs, .. }) = entry else { continue };
            let tls = self.configuration.settings.get(on).is_some_and(BoxSettings::encrypts_links);
            if let Ok(Some(overlay)) = OverlayChoice::of(attrs, tls)
                && let Err(mistake) = ports.add(&member.name, *on, &overlay)
            {
                self.errors.report_in(member, &mistake, true);
            }
        }
    }

    /// Reports boxes that would listen on the same address.
    fn control_ports(&mut self) {
        for Conflict { on, setting, what } in
            control::conflicts(&self.configuration, self.boxes.keys().copied())
        {
            let positions = if setting == "http" { &self.http } else { &self.boxes };
            let (at, field) = positions.get(&on).cloned().unwrap_or_default();
            let field: Vec<&str> = field.iter().map(String::as_str).collect();
            self.errors.report(at, &field, what);
        }
    }
}
