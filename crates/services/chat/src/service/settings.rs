//! The configuration of a chat server.

use std::net::SocketAddr;

use ovid_agent::time::Calendar;
use ovid_agent::{Mistake, PasswordCost, Setup};
use serde::Deserialize;

use super::access::AccountSettings;
use super::archive::ArchiveSettings;
use super::{ClusterKey, ClusterSettings, Limits};

/// The validated attributes of one chat server.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The address on which clients connect.
    pub clients: SocketAddr,
    /// The `host:port` that is announced to clients, if it differs from `clients`.
    pub advertise: Option<String>,
    pub clusters: ClusterSettings,
    pub archive: Option<ArchiveSettings>,
    /// Whether to stay compatible with the legacy clients of the 2017 chat (see `docs/compatibility.md`).
    pub quirks: bool,
    /// The address for IRC clients, if any.
    pub irc: Option<SocketAddr>,
    /// The address for the web page and the HTTP API, if any.
    pub http: Option<SocketAddr>,
    /// Whether clients connect by TLS.
    pub tls: bool,
    pub password: PasswordCost,
    pub accounts: AccountSettings,
    /// The key that the cluster gets if it has none yet.
    pub key: ClusterKey,
    /// The limits on the replicated state. The leader's limits apply to all servers.
    pub limits: Limits,
    /// The maximum number of client connections to this server.
    pub connections_max: usize,
    /// The maximum number of sessions per user on this server.
    pub sessions_max: usize,
    /// The maximum number of unanswered requests per connection.
    pub in_flight_max: usize,
    /// The longest frame that a client may send.
    pub frame_bytes_max: usize,
    pub calendar: Calendar,
}

/// The attribute `password`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PasswordAttr {
    memory_kib: u32,
    passes: u32,
}

/// The attribute `limits`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
#[expect(clippy::struct_field_names, reason = "these are the names in configurations")]
struct LimitsAttr {
    payload_bytes_max: usize,
    unread_max: u64,
    history_max: u64,
    users_max: usize,
    conversations_max: usize,
    members_max: usize,
    clients_max: usize,
    open_bytes_max: usize,
    connections_max: usize,
    sessions_max: usize,
    in_flight_max: usize,
}

impl Settings {
    pub(super) fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let clients = address(setup, "clients")?;
        let advertise = match setup.attr::<String>("advertise")? {
            None => None,
            Some(address) if is_host_and_port(&address) => Some(address),
            Some(address) => {
                let what = format!("expected the host:port that clients connect to, not {address:?}");
                return Err(Mistake::in_attr("advertise", what));
            }
        };
        let own = advertise.clone().unwrap_or_else(|| clients.to_string());
        let cost: PasswordAttr = setup.attr_or("password", PasswordAttr::default())?;
        if cost.memory_kib < 8 || cost.passes < 1 {
            return Err(Mistake::in_attr("password", "expected at least 8 KiB of memory and 1 pass"));
        }
        if cost.memory_kib > MEMORY_KIB_MAX || cost.passes > PASSES_MAX {
            let what = format!("expected at most {MEMORY_KIB_MAX} KiB of memory and {PASSES_MAX} passes");
            return Err(Mistake::in_attr("password", what));
        }
        let accounts: AccountSettings = setup.attr_or("accounts", AccountSettings::default())?;
        check_limit(accounts).map_err(|what| Mistake::in_attr("accounts", what))?;
        let tls = setup.attr_or("tls", false)?;
        let attr: LimitsAttr = setup.attr_or("limits", LimitsAttr::default())?;
        let clusters = ClusterSettings::configure(setup, &own, tls)?;
        Ok(Self {
            clients,
            archive: ArchiveSettings::configure(setup, &clusters.group_tag)?,
            clusters,
            advertise,
            quirks: setup.attr_or("quirks", false)?,
            irc: if setup.attr::<String>("irc")?.is_some() { Some(address(setup, "irc")?) } else { None },
            http: if setup.attr::<String>("http")?.is_some() { Some(address(setup, "http")?) } else { None },
            tls,
            password: PasswordCost { memory_kib: cost.memory_kib, passes: cost.passes },
            accounts,
            key: ClusterKey::new(setup.secret()),
            limits: attr.checked()?,
            connections_max: attr.connections_max,
            sessions_max: attr.sessions_max,
            in_flight_max: attr.in_flight_max,
            frame_bytes_max: attr.payload_bytes_max + FRAME_OVERHEAD_BYTES,
            calendar: setup.calendar(),
        })
    }
}

/// Validates a value of the attribute `accounts`.
pub(crate) fn check_accounts(accounts: serde_json::Value) -> Result<(), String> {
    check_limit(serde_json::from_value(accounts).map_err(|error| error.to_string())?)
}

fn check_limit(accounts: AccountSettings) -> Result<(), String> {
    if accounts.password_length_min > PASSWORD_LENGTH_MIN_LIMIT {
        return Err(format!("password_length_min: expected at most {PASSWORD_LENGTH_MIN_LIMIT}"));
    }
    Ok(())
}

/// Fails unless the agent's log can store rows.
pub(super) fn need_rows(setup: &Setup<'_>) -> Result<(), Mistake> {
    let what = "a chat needs a log on a disk: use {\"members\": [...]}, or \"local\" for a single server";
    if setup.log_keeps_rows() { Ok(()) } else { Err(Mistake::in_attr("log", what)) }
}

/// Reads the limits on the replicated state from the attribute `limits`.
pub(super) fn limits(setup: &mut Setup<'_>) -> Result<Limits, Mistake> {
    setup.attr_or("limits", LimitsAttr::default())?.checked()
}

impl LimitsAttr {
    fn checked(&self) -> Result<Limits, Mistake> {
        let limits = Limits {
            payload_bytes_max: self.payload_bytes_max,
            unread_max: self.unread_max,
            history_max: self.history_max,
            users_max: self.users_max,
            conversations_max: self.conversations_max,
            members_max: self.members_max,
            clients_max: self.clients_max,
            open_bytes_max: self.open_bytes_max,
        };
        if self.payload_bytes_max > PAYLOAD_BYTES_LIMIT {
            let what = format!("payload_bytes_max: expected at most {PAYLOAD_BYTES_LIMIT}");
            return Err(Mistake::in_attr("limits", what));
        }
        let all = [
            self.payload_bytes_max,
            self.users_max,
            self.conversations_max,
            self.members_max,
            self.clients_max,
            self.connections_max,
            self.sessions_max,
            self.in_flight_max,
        ];
        if all.contains(&0) || self.unread_max == 0 || self.history_max == 0 {
            return Err(Mistake::in_attr("limits", "every limit must be at least 1"));
        }
        Ok(limits)
    }
}

impl Default for PasswordAttr {
    /// OWASP's recommended minimum for Argon2id.
    fn default() -> Self {
        Self { memory_kib: 19 * 1024, passes: 2 }
    }
}

impl Default for LimitsAttr {
    fn default() -> Self {
        let limits = Limits::default();
        Self {
            payload_bytes_max: limits.payload_bytes_max,
            unread_max: limits.unread_max,
            // No message is dropped unless the operator asks for it.
            history_max: u64::MAX,
            users_max: limits.users_max,
            conversations_max: limits.conversations_max,
            members_max: limits.members_max,
            clients_max: limits.clients_max,
            open_bytes_max: limits.open_bytes_max,
            connections_max: 10_000,
            sessions_max: 16,
            in_flight_max: 1024,
        }
    }
}

fn address(setup: &mut Setup<'_>, name: &str) -> Result<SocketAddr, Mistake> {
    let text: String = setup.need_attr(name)?;
    text.parse().map_err(|_| {
        let what =
            format!("expected an address and a port to listen on, such as 127.0.0.1:4001, not {text:?}");
        Mistake::in_attr(name, what)
    })
}

fn is_host_and_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// The space in a frame for everything except the payload. A log-in needs the most, because it lists the
/// client's position in every conversation.
const FRAME_OVERHEAD_BYTES: usize = 1024 * 1024;
/// The longest payload whose record still fits into the log, both in this cluster and in any cluster that
/// imports the message.
pub(super) const PAYLOAD_BYTES_LIMIT: usize = 512 * 1024;
/// Upper bounds on the cost of checking a password.
const MEMORY_KIB_MAX: u32 = 1024 * 1024;
const PASSES_MAX: u32 = 100;
/// The highest allowed value of `password_length_min`. Any password of this many characters still fits within
/// the byte limit for passwords.
const PASSWORD_LENGTH_MIN_LIMIT: usize = 256;

#[cfg(test)]
mod tests {
    use ovid_agent::Attrs;

    use super::*;

    fn error(json: &str) -> String {
        let attrs: Attrs = serde_json::from_str(json).expect("an object");
        Settings::configure(&mut Setup::new("m", &attrs, &[], 1)).expect_err("invalid settings").to_string()
    }

    #[test]
    fn defaults_apply_and_errors_name_the_attribute() {
        let attrs: Attrs = serde_json::from_str(r#"{"clients": "127.0.0.1:4001"}"#).expect("an object");
        let settings = Settings::configure(&mut Setup::new("m", &attrs, &[], 1)).expect("valid settings");
        assert_eq!(
            (settings.advertise, settings.limits),
            (None, Limits { history_max: u64::MAX, ..Limits::default() })
        );
        let safe = serde_json::json!({
            "registration": "invitation", "password_length_min": 8, "group_invitations": true,
        });
        assert_eq!(serde_json::json!(settings.accounts), safe);
        let partial: AccountSettings = serde_json::from_str(r#"{"passwordLengthMin": 8}"#).expect("valid");
        assert_eq!(serde_json::json!(partial), safe);
        assert_eq!(error("{}"), "attrs.clients: is required but missing");
        assert!(error(r#"{"clients": "here"}"#).contains("such as 127.0.0.1:4001"));
        assert!(error(r#"{"clients": "127.0.0.1:1", "advertise": "chat"}"#).contains("host:port"));
        assert!(error(r#"{"clients": "127.0.0.1:1", "password": {"passes": 0}}"#).contains("1 pass"));
        assert!(error(r#"{"clients": "127.0.0.1:1", "limits": {"users": 3}}"#).contains("unknown field"));
        assert!(error(r#"{"clients": "127.0.0.1:1", "limits": {"users_max": 0}}"#).contains("at least 1"));
        for (accounts, why) in [
            (r#"{"registration": "invite"}"#, "`invitation`"),
            (r#"{"password_min": 8}"#, "unknown field"),
            (r#"{"passwordLengthMin": 257}"#, "at most 256"),
        ] {
            let error = error(&format!(r#"{{"clients": "127.0.0.1:1", "accounts": {accounts}}}"#));
            assert!(error.contains("accounts") && error.contains(why), "{error}");
        }
        let long = r#"{"clients": "127.0.0.1:1", "limits": {"payload_bytes_max": 2000000}}"#;
        assert!(error(long).contains("at most 524288"));
    }

    #[test]
    fn the_longest_message_fits_into_a_record() {
        use crate::service::{
            ClientInstance, ClusterIdentity, Command, ConversationId, Imported, Origin, Place, Record,
            Sequence, Target, UserId,
        };
        let payload = bytes::Bytes::from(vec![b'x'; PAYLOAD_BYTES_LIMIT]);
        let timestamp = "t".repeat(128);
        let post = Command::Post {
            from: UserId(u64::MAX),
            to: Target::User(UserId(u64::MAX)),
            client: Some((ClientInstance([0; 16]), u64::MAX)),
            timestamp: timestamp.clone(),
            payload: payload.clone(),
        };
        let place = Place { conversation: ConversationId(u64::MAX), sequence: Sequence(u64::MAX) };
        let (sender, group) = ("s".repeat(256), Some("g".repeat(256)));
        let imported = Imported { place, sender, group, time_ms: u64::MAX, timestamp, payload };
        let from = Origin { tag: "c".repeat(64), identity: Some(ClusterIdentity([0; 16])) };
        let import = Command::Import { from, user: UserId(u64::MAX), messages: vec![imported] };
        for command in [post, import] {
            let record = Record::new(u64::MAX, u64::MAX, u64::MAX, command);
            assert!(record.encode().len() <= ovid_log::raft::RECORD_BYTES_MAX);
        }
    }

    #[test]
    fn the_cost_of_password_hashing_is_bounded() {
        let costly = r#"{"clients": "127.0.0.1:1", "password": {"memory_kib": 4000000000}}"#;
        assert!(error(costly).contains("at most"));
        let slow = r#"{"clients": "127.0.0.1:1", "password": {"passes": 4000000000}}"#;
        assert!(error(slow).contains("at most"));
    }
}
