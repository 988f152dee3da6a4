//! Configuration files in Consul's format: `service`, `services`, `check` and `checks`, and the settings of
//! the [`agent`]. The syntax is [`hcl`], JSON or TOML, and field names are case-insensitive.
//!
//! **Invariant.** Nothing is dropped silently. A setting that has no effect here causes a warning that names
//! it, or an error if it [restricts access](unsupported). Anything unknown is an error, because a typo would
//! otherwise go unnoticed. An unsupported check type is also an error, because the service would count as
//! healthy without its check.

pub(crate) mod agent;
mod hcl;
mod restrictions;
#[cfg(test)]
mod tests;
mod unsupported;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_server::config::{Document, Finding, Format};
use serde_json::{Map, Value};

use self::agent::{AgentSettings, NotApplied};
use self::restrictions::RestrictionFiles;
use super::consul::definition::{self, each};
use super::consul::fields::{FieldError, blocks, normalise};
use super::model::{CheckDefinition, HostSpec, Probe, Service};
use super::{Restrictions, checks};

/// The definitions collected from all service files.
#[derive(Debug, Default)]
pub(crate) struct ServiceFiles {
    /// Services by id, each with the name of the file that defines it.
    services: SortedMap<String, (String, (Service, Vec<CheckDefinition>))>,
    checks: SortedMap<String, (String, CheckDefinition)>,
    settings: AgentSettings,
    restrictions: RestrictionFiles,
    warnings: Vec<String>,
    /// Whether a service's `checks` are numbered before its `check`, as in Consul's files.
    numbers_as_consul: bool,
}

/// The contents of all files.
#[derive(Debug)]
pub(crate) struct Configured {
    pub(crate) host: HostSpec,
    pub(crate) settings: AgentSettings,
    pub(crate) restrictions: Restrictions,
    pub(crate) warnings: Vec<String>,
}

/// Reads one file.
struct Reader<'r> {
    files: &'r mut ServiceFiles,
    name: &'r str,
    /// Creates a diagnostic that points to a field's position in the file.
    locate: &'r dyn Fn(&str, String) -> Finding,
    errors: Vec<Finding>,
}

impl ServiceFiles {
    pub(crate) fn new(numbers_as_consul: bool) -> Self {
        Self { numbers_as_consul, ..Self::default() }
    }

    /// Adds a file in JSON or TOML. On failure, returns every error in the file.
    pub(crate) fn add_document(
        &mut self,
        name: &str,
        text: &str,
        format: Format,
    ) -> Result<(), Vec<Finding>> {
        let document = Document::parse(text, format)?;
        Reader::new(self, name, &|field, what| document.finding(field, what)).read(document.value())
    }

    /// Adds a file in HCL, of which JSON is a subset.
    pub(crate) fn add_hcl(&mut self, name: &str, text: &str) -> Result<(), Vec<Finding>> {
        if text.trim_start().starts_with('{') {
            return self.add_document(name, text, Format::Json);
        }
        let document = hcl::Document::parse(text).map_err(|finding| vec![finding])?;
        let locate = |field: &str, what| document.finding(field, what);
        let mut reader = Reader::new(self, name, &locate);
        for field in &document.replaced {
            reader.warn(field, "ignored, because it is set again later");
        }
        reader.read(&document.value)
    }

    pub(crate) fn has_acls(&self) -> bool {
        self.restrictions.has_acls()
    }

    /// Adds a policy in Consul's rule language.
    pub(crate) fn add_policy(&mut self, name: &str, text: &str) -> Result<(), Vec<Finding>> {
        read_exactly(text, |policy| self.restrictions.add_policy(name, policy))
    }

    /// Adds a token, after its policies.
    pub(crate) fn add_token(&mut self, text: &str) -> Result<(), Vec<Finding>> {
        read_exactly(text, |token| self.restrictions.add_token(token))
    }

    /// Fails if a check refers to a service that no file defines, or if settings contradict the files.
    pub(crate) fn finish(self) -> Result<Configured, String> {
        let Self { services, checks, settings, restrictions, mut warnings, .. } = self;
        let restrictions = restrictions.finish(&mut warnings)?;
        let is_orphan =
            |check: &CheckDefinition| !check.service.is_empty() && !services.contains_key(&check.service);
        if let Some((file, check)) = checks.values().find(|(_, check)| is_orphan(check)) {
            let (id, service) = (&check.id, &check.service);
            return Err(format!("{file}: the check {id:?} is for {service:?}, which no file defines"));
        }
        let host = HostSpec {
            services: services.into_values().map(|(_, service)| service).collect(),
            checks: checks.into_values().map(|(_, check)| check).collect(),
            tags: settings.node_meta.clone(),
        };
        let mut ids = SortedSet::new();
        for check in host.all_checks().filter(|check| !ids.insert(&check.id)) {
            warnings.push(format!("two checks have the id {:?}, so only one of them runs", check.id));
        }
        let script = host.all_checks().find(|check| matches!(check.probe, Probe::Script { .. }));
        if let Some(check) = script.filter(|_| settings.forbids_local_scripts()) {
            return Err(format!(
                "the check {:?} runs a command, which the settings forbid: set enable_local_script_checks",
                check.id
            ));
        }
        Ok(Configured { host, settings, restrictions, warnings })
    }
}

impl<'r> Reader<'r> {
    fn new(files: &'r mut ServiceFiles, name: &'r str, locate: &'r dyn Fn(&str, String) -> Finding) -> Self {
        Self { files, name, locate, errors: Vec::new() }
    }

    fn read(mut self, root: &Value) -> Result<(), Vec<Finding>> {
        let Some(fields) = root.as_object() else {
            return Err(vec![(self.locate)(
                "",
                "expected an object with `service` or `services`".to_owned(),
            )]);
        };
        for (name, value) in &merge_blocks(fields) {
            match &*name.to_ascii_lowercase() {
                kind @ ("service" | "services" | "check" | "checks") => {
                    for (path, value) in each(name, value) {
                        let add =
                            if kind.starts_with("service") { Self::add_service } else { Self::add_check };
                        if let Err(FieldError { field, why }) = add(&mut self, &path, value.clone()) {
                            self.error(&field, why);
                        }
                    }
                }
                // Merging the blocks of a group would drop all but the last of its inner blocks.
                _ if agent::GROUPS.contains(&&*name.to_ascii_lowercase()) => {
                    self.add_setting(name, &fields[name]);
                }
                _ => self.add_setting(name, value),
            }
        }
        self.errors.sort();
        if self.errors.is_empty() { Ok(()) } else { Err(self.errors) }
    }

    fn add_setting(&mut self, path: &str, value: &Value) {
        let name = path.to_ascii_lowercase();
        if value.is_null() {
            return;
        }
        if agent::GROUPS.contains(&&*name) {
            return match blocks(path, value) {
                Ok(fields) => {
                    for (field, value) in fields {
                        self.add_setting(&format!("{path}.{field}"), value);
                    }
                }
                Err(FieldError { field, why }) => self.error(&field, why),
            };
        }
        let ServiceFiles { settings, restrictions, .. } = &mut *self.files;
        let result = match restrictions.set(&name, value) {
            Ok(false) => settings.set(&name, &merged(value)),
            result => result.map(|_| settings.note_reloadable(&name)),
        };
        match result {
            Ok(()) => {}
            Err(NotApplied::Invalid(why)) => self.error(path, why),
            Err(NotApplied::Ignored(why)) => self.warn(path, why),
        }
    }

    fn add_service(&mut self, path: &str, mut value: Value) -> Result<(), FieldError> {
        self.review_fields(path, &mut value, SERVICE_FIELDS);
        if self.files.numbers_as_consul {
            move_check_behind_checks(&mut value);
        }
        let (service, checks) = definition::service(path, &value)?;
        checks.iter().try_for_each(|check| valid(path, check))?;
        let id = service.id.clone();
        let former = self.files.services.insert(id.clone(), (self.name.to_owned(), (service, checks)));
        self.note_duplicate(path, "service", &id, former.map(|(file, _)| file));
        Ok(())
    }

    fn add_check(&mut self, path: &str, mut value: Value) -> Result<(), FieldError> {
        self.review_fields(path, &mut value, CHECK_FIELDS);
        let check = definition::check(path, &value)?;
        valid(path, &check)?;
        let id = check.id.clone();
        let former = self.files.checks.insert(id.clone(), (self.name.to_owned(), check));
        self.note_duplicate(path, "check", &id, former.map(|(file, _)| file));
        Ok(())
    }

    /// As in Consul, if two definitions have the same id, the later one wins.
    fn note_duplicate(&mut self, path: &str, kind: &str, id: &str, other_file: Option<String>) {
        let Some(other) = other_file else { return };
        let what = format!("{other} already defines a {kind} with the id {id:?}; this one replaces it");
        self.warn(&format!("{path}.ID"), what);
    }

    /// Reports a definition's unknown fields, and removes the known fields that have no effect here.
    fn review_fields(&mut self, path: &str, value: &mut Value, known: [&[&str]; 2]) {
        let Some(fields) = value.as_object_mut() else { return };
        fields.retain(|name, value| {
            let (field, written) = (format!("{path}.{name}"), normalise(name));
            if let Some((_, why)) = IGNORED_FIELDS.iter().find(|(names, _)| names.contains(&&*written)) {
                if !value.is_null() && *value != "" {
                    self.warn(&field, format!("ignored, because {why}"));
                }
                return false;
            }
            let known = known.into_iter().flatten();
            match known.map(|known| (strsim::damerau_levenshtein(&normalise(known), &written), known)).min() {
                Some((0, _)) => {}
                Some((1 | 2, near)) => self.error(&field, format!("unknown; do you mean `{near}`?")),
                _ => self.error(&field, "unknown"),
            }
            match (&*written, value) {
                ("check" | "checks", Value::Array(checks)) => {
                    for (at, check) in checks.iter_mut().enumerate() {
                        self.review_fields(&format!("{field}[{at}]"), check, CHECK_FIELDS);
                    }
                }
                ("check" | "checks", check) => self.review_fields(&field, check, CHECK_FIELDS),
                ("weights", weights) => {
                    self.review_fields(&field, weights, [&["Passing", "Warning"], &[]]);
                }
                ("taggedaddresses", Value::Object(all)) => {
                    for (tag, address) in all {
                        self.review_fields(&format!("{field}.{tag}"), address, [&["Address", "Port"], &[]]);
                    }
                }
                _ => {}
            }
            true
        });
    }

    fn error(&mut self, field: &str, what: impl Into<String>) {
        self.errors.push((self.locate)(field, what.into()));
    }

    fn warn(&mut self, field: &str, what: impl Into<String>) {
        self.files.warnings.push(format!("{}:{}", self.name, (self.locate)(field, what.into())));
    }
}

/// Passes the value of a file in HCL or JSON to `read`. An attribute that is set twice is an error.
fn read_exactly(text: &str, read: impl FnOnce(&Value) -> Result<(), FieldError>) -> Result<(), Vec<Finding>> {
    if text.trim_start().starts_with('{') {
        let document = Document::parse(text, Format::Json)?;
        return read(document.value()).map_err(|error| vec![document.finding(&error.field, error.why)]);
    }
    let document = hcl::Document::parse(text).map_err(|finding| vec![finding])?;
    let result = match document.replaced.first() {
        Some(field) => Err(FieldError::new(field, "it is set twice")),
        None => read(&document.value),
    };
    result.map_err(|error| vec![document.finding(&error.field, error.why)])
}

/// Merges the blocks inside an object, and turns `80.0` into `80`.
fn merged(value: &Value) -> Value {
    match value {
        Value::Object(fields) => Value::Object(merge_blocks(fields)),
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().and_then(|number| number.to_string().parse::<i64>().ok());
            whole.map_or_else(|| value.clone(), Value::from)
        }
        _ => value.clone(),
    }
}

/// Merges each list of objects into one object, except lists of services and checks. HCL's blocks are such
/// lists, and Consul accepts them in JSON too.
fn merge_blocks(fields: &Map<String, Value>) -> Map<String, Value> {
    let field = |(name, value): (&String, &Value)| {
        let is_list = matches!(&*normalise(name), "service" | "services" | "check" | "checks");
        let value = match value.as_array() {
            Some(values) if is_list => values.iter().map(merged).collect(),
            Some(values) if !values.is_empty() && values.iter().all(Value::is_object) => values
                .iter()
                .filter_map(Value::as_object)
                .flat_map(merge_blocks)
                .collect::<Map<_, _>>()
                .into(),
            _ => merged(value),
        };
        (name.clone(), value)
    };
    fields.iter().map(field).collect()
}

/// Appends a service's `check` to its `checks`. The order matters because checks without an id are numbered
/// by position, and Consul numbers `checks` first when it reads a file.
fn move_check_behind_checks(service: &mut Value) {
    let Some(fields) = service.as_object_mut() else { return };
    let find = |wanted: &str| fields.keys().find(|name| normalise(name) == wanted).cloned();
    let (Some(check), Some(checks)) = (find("check"), find("checks")) else { return };
    let all = [&checks, &check].into_iter().flat_map(|name| each(name, &fields[name]));
    let all: Value = all.map(|(_, check)| check.clone()).collect();
    fields.remove(&check);
    fields.insert(checks, all);
}

/// The fields of services and checks that have no effect here, in normalised form, with the reason.
const IGNORED_FIELDS: [(&[&str], &str); 4] = [
    (&["kind", "connect", "proxy"], "there is no service mesh"),
    (&["token"], "definitions in files need no token"),
    (&["namespace", "partition", "locality"], "ovid has no equivalent"),
    (&["outputmaxsize", "shell", "h2pingusetls"], "checks do not support it"),
];

/// The known fields of a service, as two lists: the accepted fields, and those that the parser rejects as
/// unsupported. `CHECK_FIELDS` is the same for a check.
const SERVICE_FIELDS: [&[&str]; 2] = [
    &[
        "ID",
        "Name",
        "Tags",
        "Meta",
        "Address",
        "Port",
        "Weights",
        "EnableTagOverride",
        "Check",
        "Checks",
        "TaggedAddresses",
    ],
    definition::SERVICE_UNSUPPORTED,
];
const CHECK_FIELDS: [&[&str]; 2] = [
    &[
        "ID",
        "CheckID",
        "Name",
        "Notes",
        "ServiceID",
        "Status",
        "TTL",
        "HTTP",
        "GRPC",
        "TCP",
        "Args",
        "ScriptArgs",
        "Script",
        "Interval",
        "Timeout",
        "Method",
        "Header",
        "Body",
        "DeregisterCriticalServiceAfter",
        "GRPCUseTLS",
        "TLSServerName",
        "TLSSkipVerify",
        "DisableRedirects",
        "AliasNode",
        "AliasService",
        "SuccessBeforePassing",
        "FailuresBeforeWarning",
        "FailuresBeforeCritical",
    ],
    definition::CHECK_UNSUPPORTED,
];

/// Validates a check definition.
fn valid(path: &str, check: &CheckDefinition) -> Result<(), FieldError> {
    checks::validate(check).map_err(|error| FieldError {
        field: path.to_owned(),
        why: format!("the check {:?} is invalid: {error}", check.id),
    })
}
