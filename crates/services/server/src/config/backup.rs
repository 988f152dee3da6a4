//! The `backup` attribute: where an agent's log is backed up, and under which name.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::Mistake;
use ovid_agent::text::needs_feature;
use serde_json::Value;

use super::errors::ErrorList;
use super::tree::Node;
use super::{AgentId, Configuration, Entry, LogChoice};

/// The attribute that enables backups of an agent's log. The server interprets and removes this attribute, so
/// the agent never sees it.
pub(crate) const BACKUP_ATTR: &str = "backup";

/// The destination of a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupDestination {
    S3 { bucket: String, prefix: String },
    Folder(PathBuf),
}

/// The backup settings of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub to: BackupDestination,
    /// The name of the log at the destination. All shards of a service share it.
    pub name: String,
    /// The shard number, starting at 1.
    pub shard: u32,
    /// The interval between uploads.
    pub every: Duration,
    /// The retention period: how far back a restore can go.
    pub keep: Duration,
}

impl FromStr for BackupDestination {
    type Err = String;

    /// Errors do not quote the input, which may contain a password.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("s3", rest)) => {
                let rest = rest.trim_end_matches('/');
                let is_plain =
                    |character: char| character.is_ascii_alphanumeric() || "-_.=".contains(character);
                if rest.split('/').any(|part| matches!(part, "" | "." | "..") || !part.chars().all(is_plain))
                {
                    return Err(
                        "expected s3://BUCKET/PREFIX with letters, digits and \"-_.=\"; credentials and the \
                                S3 endpoint belong in the AWS environment variables"
                            .to_owned(),
                    );
                }
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
            }
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Folder(path.into())),
            None if !text.is_empty() && !text.starts_with("s3:") => Ok(Self::Folder(text.into())),
            _ => Err(EXPECTED.to_owned()),
        }
    }
}

impl fmt::Display for BackupDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Folder(path) => path.display().fmt(f),
        }
    }
}

impl Backup {
    /// Parses the attribute. `name` is the default for its `name` field.
    pub(super) fn read(value: &Value, name: &str) -> Result<Self, String> {
        let mut fields = value.as_object().into_iter().flat_map(serde_json::Map::keys);
        if let Some(field) = fields.find(|field| !FIELDS.contains(&field.as_str())) {
            return Err(format!("unknown field {field:?}; expected one of {}", FIELDS.join(", ")));
        }
        let to = value.get("to").unwrap_or(value).as_str();
        let to = to.ok_or_else(|| format!("{EXPECTED}, either directly or in the field \"to\""))?.parse()?;
        let number = |field: &str, default: u64, max: u64| {
            let number = value.get(field).map_or(Some(default), Value::as_u64);
            let number = number.filter(|number| (1..=max).contains(number));
            number.ok_or_else(|| format!("{field:?} must be a whole number from 1 to {max}"))
        };
        let name = value.get("name").map_or(Some(name), Value::as_str).filter(|name| !name.is_empty());
        Ok(Self {
            to,
            name: name.ok_or("\"name\" must be a non-empty string")?.to_owned(),
            shard: 1,
            every: Duration::from_millis(number("every_ms", 1000, 3_600_000)?),
            keep: Duration::from_secs(number("keep_days", 7, 36_500)? * 86_400),
        })
    }

    /// The name of this shard's log.
    pub fn log(&self) -> String {
        if self.shard > 1 { format!("{}.s{}", self.name, self.shard) } else { self.name.clone() }
    }
}

impl Entry {
    /// The backup settings of this entry, which belongs to the agent `id`.
    #[doc(hidden)]
    pub fn backup(&self, id: &AgentId) -> Option<Backup> {
        self.read_backup(id, self.attrs.0.get(BACKUP_ATTR)?).ok()
    }

    /// Parses and validates `value` as the `backup` attribute of the agent `id`.
    #[doc(hidden)]
    pub fn read_backup(&self, id: &AgentId, value: &Value) -> Result<Backup, String> {
        if self.is_on_jetstream() {
            return Err("a JetStream log is stored by NATS; back up its streams with the NATS tools instead"
                .to_owned());
        }
        let name = match &self.log {
            LogChoice::Local => id.as_str(),
            // Name the backup after the first member's id up to its last dash: `store-1` and `store-2` both
            // yield `store`. The name then stays the same if the first member leaves.
            LogChoice::Replicated(_) => {
                let first = self.first_member(id).as_str();
                first.rsplit_once('-').map(|(stem, _)| stem).filter(|stem| !stem.is_empty()).unwrap_or(first)
            }
            _ => return Err("needs a log on disk; set \"log\": \"local\" or use replicas".to_owned()),
        };
        let part = self.part();
        let backup = Backup::read(value, part.as_ref().map_or(name, |part| &part.service))?;
        Ok(Backup { shard: part.and_then(|part| part.shard).unwrap_or(1), ..backup })
    }

    /// The first member of the replicated log of the agent `id`, or `id` itself if its log is not replicated.
    fn first_member<'a>(&'a self, id: &'a AgentId) -> &'a AgentId {
        if let LogChoice::Replicated(log) = &self.log { log.members.first().unwrap_or(id) } else { id }
    }
}

/// Checks that all members of a log have the same backup settings, and that no two logs share a backup.
pub(super) fn check(errors: &mut ErrorList<'_>, configuration: &Configuration, root: &Node) {
    let mut owners = BTreeMap::new();
    for (id, entry) in &configuration.agents {
        let (first, value) = (entry.first_member(id), entry.attrs.0.get(BACKUP_ATTR));
        let differs =
            configuration.agents.get(first).is_some_and(|first| first.attrs.0.get(BACKUP_ATTR) != value);
        let what = match value.map(|value| entry.read_backup(id, value)) {
            Some(Err(what)) => what,
            Some(Ok(Backup { to: BackupDestination::S3 { .. }, .. })) if !cfg!(feature = "s3") => {
                needs_feature("backups in S3", "s3")
            }
            _ if differs => {
                format!("{first} has a different \"backup\"; it must be the same for all members of a log")
            }
            Some(Ok(backup)) => match *owners.entry((backup.log(), backup.to)).or_insert(first) {
                owner if owner == first => continue,
                owner => format!(
                    "the log of {owner} is backed up to the same place under the same name; \
                     give one of them a different \"name\""
                ),
            },
            None => continue,
        };
        if let Some(member) = root.member(id.as_str()) {
            errors.report_in(member, &Mistake::in_attr(BACKUP_ATTR, what), true);
        }
    }
}

const FIELDS: [&str; 4] = ["to", "name", "every_ms", "keep_days"];
const EXPECTED: &str = "expected \"s3://BUCKET/PREFIX\" or the path of a folder";

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::*;
    use crate::config::{Format, read};

    /// The backup names of all agents' logs, or the first error.
    fn logs(entries: &Value) -> Result<Vec<String>, String> {
        let read = read(&entries.to_string(), Format::Json, &crate::stand_ins::registry());
        let agents = read.map_err(|findings| findings[0].to_string())?.agents;
        Ok(agents.iter().filter_map(|(id, entry)| Some(entry.backup(id)?.log())).collect())
    }

    fn agent(log: &Value, backup: &Value) -> Value {
        json!({"type": "kvs", "box": "127.0.0.1:4000", "attrs": {"log": log, "backup": backup}})
    }

    #[test]
    fn each_log_has_one_name() {
        let boxes = ["127.0.0.1:4000", "127.0.0.1:4001"];
        let member = agent(&json!({"members": ["b-1", "b-2"]}), &json!("s3://b"));
        let entries = json!({
            "a-1": agent(&json!("local"), &json!("s3://b")), "b-1": member, "b-2": member,
            "c": {"type": "kvs", "replicas": 2, "shards": 2, "boxes": boxes, "attrs": {"backup": "s3://b"}},
        });
        assert_eq!(logs(&entries).unwrap(), ["a-1", "b", "b", "c", "c.s2", "c", "c.s2"]);
    }

    #[test]
    fn errors_do_not_quote_secrets() {
        let local = |backup: Value| agent(&json!("local"), &backup);
        let member = |to: &str| agent(&json!({"members": ["a", "b"]}), &json!(to));
        for (entries, expected) in [
            (json!({"a": local(json!("s3://key:sesame@bucket"))}), "AWS environment variables"),
            (json!({"a": local(json!("https://key:sesame@host"))}), "s3://BUCKET"),
            (json!({"a": local(json!("s3:/bucket"))}), "s3://BUCKET"),
            (json!({"a": local(json!({"to": "x", "keep_days": 0}))}), "from 1 to"),
            (json!({"a": local(json!({"to": "x", "key": "sesame"}))}), "unknown field"),
            (json!({"a": agent(&json!("memory"), &json!("x"))}), "needs a log"),
            (json!({"a": member("x"), "b": member("y")}), "a has a different"),
            (json!({"a": local(json!("x")), "b": local(json!({"to": "x", "name": "a"}))}), "same name"),
        ] {
            let mistake = logs(&entries).unwrap_err();
            assert!(mistake.contains(expected) && !mistake.contains("sesame"), "{mistake}");
        }
    }
}
