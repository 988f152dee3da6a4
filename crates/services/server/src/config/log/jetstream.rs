//! The `jetstream` table in the `log` attribute. It refers to secrets only through environment variables,
//! because configurations are displayed and sent between servers.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::{Mistake, Secret};
use ovid_log::jetstream::{Login, Server, Settings};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{JETSTREAM, LogChoice, in_log, shared_log_of};
use crate::config::errors::ErrorList;
use crate::config::tree::Node;
use crate::config::{AgentId, Configuration, Entry, LOG_ATTR};

/// The configuration of a JetStream log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JetStreamChoice {
    /// All settings except the credentials.
    pub settings: Settings,
    /// The file with the CA that has signed the servers' certificates.
    pub(crate) authority: Option<String>,
    /// The authentication method, and the environment variable that holds its secret.
    login: Option<(LoginKind, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LoginKind {
    Password { user: String },
    Token,
    Creds,
}

impl Entry {
    /// The agent's JetStream settings, if its log is on JetStream. Each shard of a service has its own
    /// stream.
    #[doc(hidden)]
    pub fn jetstream(&self) -> Option<JetStreamChoice> {
        let options = &shared_log_of(self)?.options;
        let mut choice = JetStreamChoice::of(self.attrs.0.get(LOG_ATTR)?.as_object()?).ok()??;
        let settings = &mut choice.settings;
        (settings.compact_bytes, settings.keep_after) = (options.compact_bytes, options.keep_after);
        settings.service.clone_from(&self.kind);
        if let Some(shard @ 2..) = self.part().and_then(|part| part.shard) {
            settings.stream = format!("{}-s{shard}", settings.stream);
        }
        Some(choice)
    }
}

impl JetStreamChoice {
    pub(super) fn of(log: &Map<String, Value>) -> Result<Option<Self>, Mistake> {
        let Some(table) = log.get(JETSTREAM) else { return Ok(None) };
        if let Some(name) =
            ["election_ms", "heartbeat_ms", "reads"].iter().find(|name| log.contains_key(**name))
        {
            return Err(in_log(
                name,
                "applies only to the built-in Raft, but this log is on JetStream; remove it",
            ));
        }
        let expected = "expected {\"servers\": [\"nats://host:4222\", ...], \"stream\": \"<name>\"}";
        let table = table.as_object().ok_or_else(|| in_log(JETSTREAM, expected))?;
        if let Some(name) = table.keys().find(|name| !NAMES.contains(&name.as_str())) {
            return Err(in_table(name, format!("unknown field; expected one of {}", NAMES.join(", "))));
        }
        let missing = |name| in_table(name, "is required");
        let servers =
            field(table, "servers", "a list such as [\"nats://10.0.0.1:4222\"]", |list: &Vec<String>| {
                !list.is_empty()
            })?;
        let servers: Result<Vec<Server>, _> =
            servers.ok_or_else(|| missing("servers"))?.iter().map(|text| text.parse()).collect();
        let stream =
            field(table, "stream", "up to 100 letters, digits, `-` and `_`", |name: &String| is_name(name))?;
        let mut settings = Settings::new(
            servers.map_err(|what| in_table("servers", what))?,
            stream.ok_or_else(|| missing("stream"))?,
        );
        let replicas =
            field(table, "replicas", "a whole number from 1 to 5", |count: &u64| (1..=5).contains(count))?;
        settings.replicas = replicas.unwrap_or(settings.replicas);
        let expected = format!("a whole number of bytes, at least {STREAM_BYTES_MIN}");
        settings.max_bytes = field(table, "max_bytes", &expected, |bytes: &i64| *bytes >= STREAM_BYTES_MIN)?
            .map(i64::unsigned_abs);
        settings.needs_sync = field(table, "sync", "true or false", |_: &bool| true)?.unwrap_or(true);
        let is_url =
            |url: &String| (url.starts_with("http://") || url.starts_with("https://")) && !url.contains('@');
        let monitors =
            field(table, "monitors", "a list such as [\"http://10.0.0.1:8222\"]", |list: &Vec<String>| {
                list.iter().all(is_url)
            })?;
        settings.monitors = monitors.unwrap_or_default();
        if !settings.needs_sync && !settings.monitors.is_empty() {
            return Err(in_table(
                "monitors",
                "are used to check that the servers sync to disk, but \"sync\" is false; remove one of the two",
            ));
        }
        let (authority, login) = (authority_of(table, &settings)?, login_of(table)?);
        if settings.needs_sync && settings.monitors.is_empty() {
            return Err(in_table(
                "monitors",
                "are needed to check that NATS syncs before it acknowledges, which it does not by default; \
                 list them, or set \"sync\": false to accept that a power failure may lose writes",
            ));
        }
        Ok(Some(Self { settings, authority, login }))
    }

    /// Builds the credentials, reading the secret from `environment`.
    pub(crate) fn login(&self, environment: impl Fn(&str) -> Option<String>) -> Result<Login, String> {
        let Some((kind, variable)) = &self.login else { return Ok(Login::None) };
        let invalid =
            |what: &str| format!("cannot log in to NATS: the environment variable {variable} {what}");
        let text =
            environment(variable).filter(|text| !text.is_empty()).ok_or_else(|| invalid("is not set"))?;
        match kind {
            LoginKind::Password { user } => {
                Ok(Login::Password { user: user.clone(), password: Secret(text.into()) })
            }
            LoginKind::Token => Ok(Login::Token(Secret(text.into()))),
            LoginKind::Creds => Login::of_creds(&text)
                .ok_or_else(|| invalid("contains neither the contents of a .creds file nor a user seed")),
        }
    }
}

/// If a log has no `members` list, makes all agents that use its stream its members. Also checks that no two
/// logs share a stream.
pub(super) fn complete(errors: &mut ErrorList<'_>, configuration: &mut Configuration, root: &Node) {
    let choices: BTreeMap<AgentId, JetStreamChoice> = configuration
        .agents
        .iter()
        .filter_map(|(id, entry)| Some((id.clone(), entry.jetstream()?)))
        .collect();
    let mut users: BTreeMap<(&str, Server), BTreeSet<&AgentId>> = BTreeMap::new();
    for (id, JetStreamChoice { settings, .. }) in &choices {
        for server in &settings.servers {
            users.entry((&settings.stream, *server)).or_default().insert(id);
        }
    }
    for (id, JetStreamChoice { settings, .. }) in &choices {
        let Some(Entry { log: LogChoice::Replicated(log), .. }) = configuration.agents.get_mut(id) else {
            continue;
        };
        let same = settings.servers.iter().flat_map(|server| &users[&(settings.stream.as_str(), *server)]);
        let same: BTreeSet<AgentId> = same.map(|id| (*id).clone()).collect();
        if log.members.is_empty() {
            (log.members, log.voters) = (same.clone(), same.clone());
        }
        let what = match (same.difference(&log.members).next(), log.members.difference(&same).next()) {
            (Some(other), _) => {
                format!("{other} uses the stream {} for another log; each log needs its own", settings.stream)
            }
            (_, Some(other)) => format!("the member {other} does not use this stream on these servers"),
            (None, None) => continue,
        };
        if let Some(member) = root.member(id.as_str()) {
            errors.report_in(member, &in_table("stream", what), true);
        }
    }
}

fn authority_of(table: &Map<String, Value>, settings: &Settings) -> Result<Option<String>, Mistake> {
    let authority = field(table, "authority", "the path of a PEM file", |path: &String| !path.is_empty())?;
    if authority.is_some() && !settings.servers.iter().all(|server| server.tls) {
        return Err(in_table("authority", "applies only to TLS; write all \"servers\" as tls://host:port"));
    }
    Ok(authority)
}

fn login_of(table: &Map<String, Value>) -> Result<Option<(LoginKind, String)>, Mistake> {
    let variable =
        |name| field(table, name, "the name of an environment variable", |text: &String| is_name(text));
    let user = field(table, "user", "a name", |user: &String| !user.is_empty())?;
    match (user, variable("password_env")?, variable("token_env")?, variable("creds_env")?) {
        (None, None, None, None) => Ok(None),
        (Some(user), Some(variable), None, None) => Ok(Some((LoginKind::Password { user }, variable))),
        (None, None, Some(variable), None) => Ok(Some((LoginKind::Token, variable))),
        (None, None, None, Some(variable)) => Ok(Some((LoginKind::Creds, variable))),
        _ => Err(in_log(
            JETSTREAM,
            "expected one login: \"user\" with \"password_env\", or \"token_env\", or \"creds_env\"",
        )),
    }
}

/// Parses and validates an optional field. Errors do not quote the value, which may be a misplaced secret.
fn field<T: DeserializeOwned>(
    table: &Map<String, Value>,
    name: &str,
    expected: &str,
    is_valid: impl Fn(&T) -> bool,
) -> Result<Option<T>, Mistake> {
    let Some(value) = table.get(name) else { return Ok(None) };
    T::deserialize(value)
        .ok()
        .filter(is_valid)
        .map(Some)
        .ok_or_else(|| in_table(name, format!("expected {expected}")))
}

fn is_name(text: &str) -> bool {
    (1..=100).contains(&text.len())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "-_".contains(character))
}

fn in_table(name: &str, what: impl Into<String>) -> Mistake {
    let mut mistake = in_log(JETSTREAM, what);
    mistake.field.push(name.to_owned());
    mistake
}

const NAMES: [&str; 11] = [
    "servers",
    "stream",
    "replicas",
    "max_bytes",
    "sync",
    "monitors",
    "authority",
    "user",
    "password_env",
    "token_env",
    "creds_env",
];
/// The smallest allowed size limit of a stream. It is far more than the members can have in flight, so that
/// the stream never drops a message before a member has read it.
const STREAM_BYTES_MIN: i64 = 64 * 1024 * 1024;

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::*;
    use crate::config::{Format, read};

    fn attrs() -> Value {
        let (servers, monitors) = (["nats://127.0.0.1"], ["http://127.0.0.1:8222"]);
        json!({"log": {"jetstream": {"servers": servers, "stream": "store", "monitors": monitors}}})
    }

    fn checked(entries: &Value) -> Result<Configuration, String> {
        read(&entries.to_string(), Format::Json, &crate::stand_ins::registry())
            .map_err(|findings| findings[0].to_string())
    }

    #[test]
    fn agents_with_one_stream_are_the_members_of_one_log() {
        let entry = |kind: &str| json!({"type": kind, "box": "127.0.0.1:1", "attrs": attrs()});
        let configuration = checked(&json!({"a": entry("kvs"), "b": entry("kvs")})).unwrap();
        assert_eq!(configuration.shared_logs().iter().map(BTreeSet::len).collect::<Vec<_>>(), [2]);
        assert!(
            checked(&json!({"a": entry("kvs"), "b": entry("ledger")})).unwrap_err().contains("the same type")
        );
    }

    #[test]
    fn each_shard_has_its_own_stream_and_logs_cannot_share_one() {
        let service = json!({"type": "kvs", "replicas": 2, "shards": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"], "attrs": attrs()});
        let configuration = checked(&json!({"s": service})).unwrap();
        let streams =
            configuration.agents.values().filter_map(Entry::jetstream).map(|choice| choice.settings.stream);
        assert_eq!(streams.collect::<Vec<_>>(), ["store", "store-s2", "store", "store-s2"]);
        assert!(
            checked(&json!({"s": service, "t": service})).unwrap_err().contains("each log needs its own")
        );
    }

    #[test]
    fn errors_name_their_field_and_omit_secrets() {
        for (name, value) in [
            ("servers", json!(["nats://me:sesame@127.0.0.1"])),
            ("servers", json!("nats://sesame@127.0.0.1")),
            ("servers", json!([])),
            ("stream", json!("a.b\r\n")),
            ("replicas", json!(6)),
            ("max_bytes", json!(1000)),
            ("monitors", json!(["127.0.0.1:8222"])),
            ("monitors", json!([])),
            ("authority", json!("ca.pem")),
            ("password", json!("sesame")),
            ("token_env", json!("open sesame")),
        ] {
            let mut attrs = attrs();
            attrs["log"]["jetstream"][name] = value;
            let mistake =
                checked(&json!({"a": {"type": "kvs", "box": "127.0.0.1:1", "attrs": attrs}})).unwrap_err();
            assert!(
                mistake.contains(&format!("jetstream.{name}")) && !mistake.contains("sesame"),
                "{mistake}"
            );
        }
    }
}
