//! The settings of a Consul agent that have an equivalent in this daemon.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::sorted::{SortedMap, SortedSet};
use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::unsupported;
use crate::daemon::settings::check_member_name;
use crate::daemon::{Key, check_overlay_name};

/// The settings from all files. A later file replaces single values, and extends lists and maps.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgentSettings {
    pub(crate) node_name: Option<String>,
    pub(crate) node_meta: BTreeMap<String, String>,
    pub(crate) datacenter: Option<String>,
    pub(crate) domain: Option<String>,
    pub(crate) data_dir: Option<PathBuf>,
    /// The number of `-v` flags that `log_level` corresponds to.
    pub(crate) verbose: Option<u8>,
    pub(crate) join: Vec<String>,
    pub(crate) key: Option<Key>,
    pub(crate) remote_scripts: Option<bool>,
    local_scripts: Option<bool>,
    pub(crate) is_server: bool,
    pub(crate) leave_on_terminate: Option<bool>,
    /// The size of the Raft group, from `bootstrap_expect` or `bootstrap`.
    pub(crate) voters: Option<u8>,
    /// Addresses by the name of their setting. No list is empty. `None` is a template or a Unix socket.
    addresses: SortedMap<String, Option<Vec<IpAddr>>>,
    /// Ports by the name of their setting. `None` disables a port.
    ports: SortedMap<String, Option<u16>>,
    /// `cert_file`, `key_file` and `ca_file`, by the name of their setting.
    tls_files: SortedMap<String, PathBuf>,
    /// The values of the settings that take effect only at startup, as they were written.
    written: SortedMap<String, Vec<Value>>,
    /// The names of the restrictions, which a reload applies.
    reloadable: SortedSet<String>,
}

/// Why a setting has no effect.
#[derive(Debug)]
pub(super) enum NotApplied {
    /// Consul would reject the setting too.
    Invalid(String),
    /// The setting may be valid for Consul.
    Ignored(String),
}

/// The largest Raft group. The names of its members have to fit into Raft's persistent state.
pub(crate) const VOTERS_MAX: u8 = 7;
const NO_TEMPLATES: &str = "templates and Unix sockets are not supported";
/// The nested objects whose fields are treated as separate settings, such as `ports.http`.
pub(super) const GROUPS: [&str; 12] = [
    "ports",
    "addresses",
    "tls",
    "tls.defaults",
    "tls.https",
    "tls.internal_rpc",
    "acl",
    "acl.tokens",
    "http_config",
    "ui_config",
    "auto_config",
    "audit",
];

impl AgentSettings {
    /// Applies a setting. `name` is in lower case, such as `ports.http`.
    pub(super) fn set(&mut self, name: &str, value: &Value) -> Result<(), NotApplied> {
        let result = self.apply(name, value);
        if name != "node_meta" && (result.is_ok() || name.ends_with("_join")) {
            self.written.entry(name.to_owned()).or_default().push(value.clone());
        }
        result
    }

    pub(super) fn note_reloadable(&mut self, name: &str) {
        self.reloadable.insert(name.to_owned());
    }

    /// The addresses of the first of these settings that is present. A setting that cannot be evaluated is
    /// an error, because any default could be open to more clients. `flag` would override it.
    pub(crate) fn addresses(&self, names: &[&str], flag: &str) -> anyhow::Result<Option<&[IpAddr]>> {
        match names.iter().find_map(|name| self.addresses.get_key_value(*name)) {
            Some((name, None)) => {
                anyhow::bail!("{name}: {NO_TEMPLATES}: write an IP address, or pass {flag}")
            }
            found => Ok(found.and_then(|(_, addresses)| addresses.as_deref())),
        }
    }

    pub(super) fn forbids_local_scripts(&self) -> bool {
        self.local_scripts.or(self.remote_scripts) == Some(false)
    }

    /// The port of a setting such as `ports.http`, or `default` if the setting is absent. `None` if the port
    /// is disabled.
    pub(crate) fn port(&self, name: &str, default: Option<u16>) -> Option<u16> {
        self.ports.get(name).copied().unwrap_or(default)
    }

    /// The path in `cert_file`, `key_file` or `ca_file` that applies to HTTPS.
    pub(crate) fn tls_file(&self, name: &str) -> Option<PathBuf> {
        let groups = ["tls.https.", "tls.defaults.", ""];
        groups.iter().find_map(|group| self.tls_files.get(&format!("{group}{name}"))).cloned()
    }

    /// The names of the settings that are present, apart from `node_meta`.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.written.keys().chain(&self.reloadable).map(String::as_str)
    }

    /// The names of the settings that differ in `other`, and that a reload does not apply.
    pub(crate) fn differences<'s>(&'s self, other: &'s Self) -> impl Iterator<Item = &'s str> {
        let added = other.written.keys().filter(|name| !self.written.contains_key(*name));
        let changed = self.written.keys().filter(|name| self.written.get(*name) != other.written.get(*name));
        changed.chain(added).map(String::as_str)
    }

    fn apply(&mut self, name: &str, value: &Value) -> Result<(), NotApplied> {
        let text = || read::<String>(value, "a string");
        // As in Consul, an empty string selects the default.
        let text_if_set = || text().map(|text| Some(text).filter(|text| !text.is_empty()));
        let flag = || read::<bool>(value, "true or false");
        let plain = ["tls.defaults.", "tls.https."].iter().find_map(|group| name.strip_prefix(group));
        match plain.unwrap_or(name) {
            "node_name" => {
                self.node_name = text_if_set()?;
                self.node_name.as_deref().map_or(Ok(()), check_member_name).map_err(NotApplied::Invalid)?;
            }
            "node_meta" => {
                self.node_meta.extend(read::<BTreeMap<String, String>>(value, "a map of strings")?);
            }
            "datacenter" => {
                self.datacenter = text_if_set()?.map(|name| name.to_ascii_lowercase());
                self.datacenter.as_deref().map_or(Ok(()), check_overlay_name).map_err(NotApplied::Invalid)?;
            }
            "domain" => self.domain = text_if_set()?,
            "data_dir" => self.data_dir = text_if_set()?.map(PathBuf::from),
            "log_level" => self.verbose = Some(verbosity(&text()?)?),
            "encrypt" => self.key = text_if_set()?.as_deref().map(key).transpose()?,
            "retry_join" | "start_join" => self.add_contacts(read(value, "a list of strings")?)?,
            "enable_script_checks" => self.remote_scripts = Some(flag()?),
            "server" => self.is_server = flag()?,
            "leave_on_terminate" => self.leave_on_terminate = Some(flag()?),
            "bootstrap" => self.voters = if flag()? { Some(1) } else { self.voters },
            "bootstrap_expect" => {
                let voters =
                    read::<u8>(value, "a number from 0 to 7").ok().filter(|voters| *voters <= VOTERS_MAX);
                self.voters = Some(voters.ok_or_else(|| invalid("a number from 0 to 7"))?)
                    .filter(|voters| *voters > 0)
                    .or(self.voters);
            }
            "enable_local_script_checks" => self.local_scripts = Some(flag()?),
            "bind_addr" | "serf_lan" | "advertise_addr" | "client_addr" | "addresses.http"
            | "addresses.https" | "addresses.dns" => self.set_addresses(name, &text()?)?,
            "ports.http" | "ports.https" | "ports.dns" | "ports.serf_lan" => {
                let port = read::<i64>(value, "a port number")?;
                let port = (port > 0).then(|| u16::try_from(port)).transpose();
                self.ports.insert(name.to_owned(), port.map_err(|_| invalid("a port up to 65535"))?);
            }
            "cert_file" | "key_file" | "ca_file" => {
                self.tls_files.extend(text_if_set()?.map(|path| (name.to_owned(), path.into())));
            }
            other => return Err(unsupported::judge(other, value)),
        }
        Ok(())
    }

    fn add_contacts(&mut self, contacts: Vec<String>) -> Result<(), NotApplied> {
        let is_computed = |contact: &String| contact.contains("provider=") || contact.contains("{{");
        let (computed, plain): (Vec<_>, Vec<_>) = contacts.into_iter().partition(is_computed);
        self.join.extend(plain);
        if computed.is_empty() {
            return Ok(());
        }
        // The message does not include the entry, which may contain credentials.
        let why = "an entry with cloud auto-join or a template is ignored: list hosts or a DNS SRV name";
        Err(NotApplied::Ignored(why.to_owned()))
    }

    fn set_addresses(&mut self, name: &str, text: &str) -> Result<(), NotApplied> {
        self.addresses.remove(name);
        if text.contains("{{") || text.contains("unix://") {
            if name != "advertise_addr" {
                self.addresses.insert(name.to_owned(), None);
            }
            return Err(NotApplied::Ignored(format!("ignored, because {NO_TEMPLATES}: write an IP address")));
        }
        let addresses = text.split_whitespace().map(|word| word.trim_matches(['[', ']']).parse());
        let addresses: Vec<IpAddr> =
            addresses.collect::<Result<_, _>>().map_err(|_| invalid("an IP address"))?;
        if addresses.len() > 1 && name != "client_addr" && !name.starts_with("addresses.") {
            return Err(invalid("a single IP address"));
        }
        if !addresses.is_empty() {
            self.addresses.insert(name.to_owned(), Some(addresses));
        }
        Ok(())
    }
}

/// Parses the setting `encrypt`. Consul also accepts keys of 16 and 24 bytes, which are hashed here to get 32
/// bytes.
fn key(text: &str) -> Result<Key, NotApplied> {
    match STANDARD.decode(text) {
        Ok(bytes) if matches!(bytes.len(), 16 | 24) => Ok(Key::new(Sha256::digest(bytes).into())),
        _ => Key::read(text).map_err(|_| invalid("16, 24 or 32 bytes in base64")),
    }
}

fn verbosity(level: &str) -> Result<u8, NotApplied> {
    match &*level.to_ascii_lowercase() {
        "warn" | "err" | "error" => Ok(0),
        "info" => Ok(1),
        "debug" => Ok(2),
        "trace" => Ok(3),
        _ => Err(invalid("trace, debug, info, warn or error")),
    }
}

pub(super) fn read<T: DeserializeOwned>(value: &Value, expected: &str) -> Result<T, NotApplied> {
    T::deserialize(value).map_err(|_| invalid(expected))
}

pub(super) fn invalid(expected: &str) -> NotApplied {
    NotApplied::Invalid(format!("expected {expected}"))
}
