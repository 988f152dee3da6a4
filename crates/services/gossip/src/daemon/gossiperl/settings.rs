//! The settings of an overlay (a cluster), in gossiperl's JSON format.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::grid::hosts;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use thiserror::Error;

/// The settings of an overlay. Times are in seconds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// The name of this daemon in the overlay.
    pub member_name: String,
    /// The listen address. All daemons of an overlay use the same `port`.
    pub ip: IpAddr,
    pub port: u16,
    /// If set, this network interface's first address is used instead of `ip`.
    pub iface: Option<String>,
    /// The address at which others reach this daemon, if it differs from `ip`. The daemon skips this address
    /// in its list of seeds, so that it does not contact itself.
    pub ip_hint: Option<IpAddr>,
    pub rack_name: String,
    /// The seeds (addresses to join through) of each rack.
    pub racks: BTreeMap<String, Vec<IpAddr>>,
    /// The shared secret with which daemons authenticate each other.
    pub secret: String,
    /// The key that encrypts packets.
    pub symmetric_key: String,
    pub quarantine_after: u32,
    pub max_quarantined: u32,
    /// How long a member may be silent before it is dropped from the member list. 0 means never.
    pub drop_unreachable_after: u32,
    /// The maximum number of retransmissions of a published message. 0 means that there is no limit.
    pub redelivery_retry_max: u32,
    pub redelivery_retry_every: u32,
    pub gossip_round_every: u32,
    pub drop_stale_subscriptions_after: u32,
    /// gossiperl's socket options. They are stored and reported, but have no effect.
    pub incoming_data_buffer_size: u32,
    pub outgoing_data_buffer_size: u32,
    pub read_packet_count: u32,
    pub multicast: Option<Multicast>,
}

/// The multicast group through which an overlay's daemons discover each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Multicast {
    pub ip: IpAddr,
    pub ttl: u8,
    pub local_iface_address: IpAddr,
    /// The port for local clients. 0 means the overlay's port plus one.
    pub local_port: u16,
}

/// Why settings were rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum SettingsError {
    #[error("{0} is not an overlay setting")]
    Unknown(String),
    #[error("{property} has to be {expected}, not {found}")]
    Wrong { property: String, expected: &'static str, found: String },
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{0} cannot change; remove the overlay and add it again")]
    Fixed(&'static str),
    /// This error has its own variant because gossiperl reports it with a different HTTP status.
    #[error("the rack {0} has no list of seeds")]
    NoSeeds(String),
}

/// The placeholder shown instead of a secret. If a client sends the placeholder as the new value, the secret
/// stays unchanged.
const PROTECTED: &str = "protected";
/// gossiperl's placeholders for unset values.
const ABSENT: [&str; 2] = ["undefined", "off"];
/// The upper limit for numeric settings: ten years in seconds.
const SECONDS_MAX: u32 = 315_360_000;
const TEXT_BYTES_MAX: usize = 255;
const SEEDS_MAX: usize = 1_024;

impl fmt::Debug for Settings {
    /// Omits secrets and lengthy fields.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { member_name, ip, port, .. } = self;
        let mut shown = f.debug_struct("Settings");
        shown.field("member_name", member_name).field("ip", ip).field("port", port).finish_non_exhaustive()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            member_name: String::new(),
            ip: Ipv4Addr::UNSPECIFIED.into(),
            port: 0,
            iface: None,
            ip_hint: None,
            rack_name: "default".to_owned(),
            racks: BTreeMap::from([("default".to_owned(), Vec::new())]),
            secret: "default-overlay-secret".to_owned(),
            symmetric_key: String::new(),
            quarantine_after: 20,
            max_quarantined: 10,
            drop_unreachable_after: 180,
            redelivery_retry_max: 0,
            redelivery_retry_every: 5,
            gossip_round_every: 2,
            drop_stale_subscriptions_after: 20,
            incoming_data_buffer_size: 16_777_216,
            outgoing_data_buffer_size: 16_777_216,
            read_packet_count: 5,
            multicast: None,
        }
    }
}

impl Settings {
    /// Parses the settings of a new overlay. If `properties` has no member name, a unique one is generated
    /// from `id`.
    pub(crate) fn read(
        overlay: &str,
        id: &str,
        properties: &Map<String, Value>,
    ) -> Result<Self, SettingsError> {
        let mut settings = Self::default();
        settings.set_all(properties)?;
        if settings.member_name.is_empty() {
            settings.member_name = format!("{overlay}{}:{}@{id}", settings.ip, settings.port);
        }
        settings.checked()
    }

    /// Returns a copy with all settings replaced by `properties`. Omitted settings revert to their defaults,
    /// except for the key and the immutable settings.
    pub(crate) fn replaced(&self, properties: &Map<String, Value>) -> Result<Self, SettingsError> {
        let mut settings = Self {
            member_name: self.member_name.clone(),
            ip: self.ip,
            port: self.port,
            iface: self.iface.clone(),
            symmetric_key: self.symmetric_key.clone(),
            ..Self::default()
        };
        if properties.get("secret").and_then(Value::as_str) == Some(PROTECTED) {
            settings.secret.clone_from(&self.secret);
        }
        settings.set_all(properties)?;
        self.allows(settings)
    }

    /// Returns a copy with one property changed.
    pub(crate) fn with(&self, property: &str, value: &Value) -> Result<Self, SettingsError> {
        let mut settings = self.clone();
        settings.set(property, value)?;
        self.allows(settings)
    }

    /// The settings as clients see them.
    pub(crate) fn shown(&self) -> Value {
        let mut shown = json!(self);
        let absent = |value: &Value, name: &str| if value.is_null() { json!(name) } else { value.clone() };
        for (property, name) in [("iface", ABSENT[0]), ("ip_hint", ABSENT[0]), ("multicast", ABSENT[1])] {
            shown[property] = absent(&shown[property], name);
        }
        if self.multicast.is_some() {
            shown["multicast"]["local_port"] = json!(self.local_port());
        }
        for secret in ["secret", "symmetric_key"] {
            shown[secret] = json!(PROTECTED);
        }
        shown
    }

    /// The addresses to listen on. They always cover loopback, because clients send there regardless of the
    /// overlay's address.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let own = SocketAddr::new(self.ip, self.port);
        let loopback: IpAddr =
            if self.ip.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        let local = SocketAddr::new(loopback, self.local_port());
        let is_covered = own == local || self.ip.is_unspecified() && own.port() == local.port();
        if is_covered { vec![own] } else { vec![own, local] }
    }

    /// The port for local clients.
    pub(crate) fn local_port(&self) -> u16 {
        match &self.multicast {
            Some(Multicast { local_port: 0, .. }) => self.port.saturating_add(1),
            Some(multicast) => multicast.local_port,
            None => self.port,
        }
    }

    /// The seed addresses of this daemon's rack, excluding the daemon's own address.
    pub(crate) fn seeds(&self) -> Vec<SocketAddr> {
        let seeds = self.racks.get(&self.rack_name).into_iter().flatten();
        let others = seeds.filter(|&&ip| ip != self.ip && Some(ip) != self.ip_hint);
        others.map(|&ip| SocketAddr::new(ip, self.port)).collect()
    }

    /// The multicast group's address, if multicast is enabled.
    pub(crate) fn group(&self) -> Option<SocketAddr> {
        self.multicast.as_ref().map(|multicast| SocketAddr::new(multicast.ip, self.port))
    }

    fn set_all(&mut self, properties: &Map<String, Value>) -> Result<(), SettingsError> {
        properties.iter().try_for_each(|(property, value)| self.set(property, value))
    }

    fn set(&mut self, property: &str, value: &Value) -> Result<(), SettingsError> {
        let given = RawValue { property, value };
        match property {
            "member_name" => self.member_name = given.text()?,
            "ip" => self.ip = given.ip()?,
            "port" => self.port = given.port()?,
            "iface" => self.iface = given.optional(RawValue::text)?,
            "ip_hint" => self.ip_hint = given.optional(RawValue::ip)?,
            "rack_name" => self.rack_name = given.text()?,
            "racks" => self.racks = given.racks()?,
            "secret" => given.secret(&mut self.secret)?,
            "symmetric_key" => given.secret(&mut self.symmetric_key)?,
            "quarantine_after" => self.quarantine_after = given.number(1)?,
            "max_quarantined" => self.max_quarantined = given.number(0)?,
            "drop_unreachable_after" => self.drop_unreachable_after = given.number(0)?,
            "redelivery_retry_max" => self.redelivery_retry_max = given.number(0)?,
            "redelivery_retry_every" => self.redelivery_retry_every = given.number(1)?,
            "gossip_round_every" => self.gossip_round_every = given.number(1)?,
            "drop_stale_subscriptions_after" => self.drop_stale_subscriptions_after = given.number(1)?,
            "incoming_data_buffer_size" => self.incoming_data_buffer_size = given.number(1)?,
            "outgoing_data_buffer_size" => self.outgoing_data_buffer_size = given.number(1)?,
            "read_packet_count" => self.read_packet_count = given.number(1)?,
            "multicast" => self.multicast = given.optional(RawValue::multicast)?,
            _ => return Err(SettingsError::Unknown(shortened(property))),
        }
        if let Some(multicast) = &self.multicast {
            self.ip = multicast.local_iface_address;
        }
        Ok(())
    }

    /// Validates `new` as a replacement for these settings, and returns it.
    fn allows(&self, new: Self) -> Result<Self, SettingsError> {
        for (property, is_same) in [
            ("member_name", new.member_name == self.member_name),
            ("ip", new.ip == self.ip),
            ("port", new.port == self.port),
            ("iface", new.iface == self.iface),
        ] {
            if !is_same {
                return Err(SettingsError::Fixed(property));
            }
        }
        new.checked()
    }

    fn checked(self) -> Result<Self, SettingsError> {
        if self.port == 0 {
            return Err(SettingsError::Missing("port"));
        }
        if self.symmetric_key.is_empty() {
            return Err(SettingsError::Missing("symmetric_key"));
        }
        if self.multicast.is_none() && !self.racks.contains_key(&self.rack_name) {
            return Err(SettingsError::NoSeeds(self.rack_name));
        }
        Ok(self)
    }
}

/// An unvalidated JSON value with its property name.
#[derive(Clone, Copy)]
struct RawValue<'a> {
    property: &'a str,
    value: &'a Value,
}

impl RawValue<'_> {
    fn invalid(self, expected: &'static str) -> SettingsError {
        SettingsError::Wrong {
            property: shortened(self.property),
            expected,
            found: shortened(&self.value.to_string()),
        }
    }

    fn text(self) -> Result<String, SettingsError> {
        let text = self.value.as_str().filter(|text| !text.is_empty() && text.len() <= TEXT_BYTES_MAX);
        text.map(str::to_owned).ok_or_else(|| self.invalid("a string of 1 to 255 bytes"))
    }

    /// Updates `known`, unless the value is the [`PROTECTED`] placeholder.
    fn secret(self, known: &mut String) -> Result<(), SettingsError> {
        let text = self.text()?;
        if text != PROTECTED || known.is_empty() {
            *known = text;
        }
        Ok(())
    }

    fn ip(self) -> Result<IpAddr, SettingsError> {
        let ip = self.value.as_str().and_then(|text| text.parse().ok());
        ip.ok_or_else(|| self.invalid("an IP address"))
    }

    fn port(self) -> Result<u16, SettingsError> {
        let port = self.value.as_u64().and_then(|port| u16::try_from(port).ok()).filter(|&port| port > 0);
        port.ok_or_else(|| self.invalid("a port between 1 and 65535"))
    }

    fn number(self, min: u32) -> Result<u32, SettingsError> {
        let number = self.value.as_u64().and_then(|number| u32::try_from(number).ok());
        let number = number.filter(|number| (min..=SECONDS_MAX).contains(number));
        number.ok_or_else(|| {
            self.invalid(if min == 0 {
                "a whole number up to 315360000"
            } else {
                "a whole number from 1 to 315360000"
            })
        })
    }

    fn optional<T>(
        self,
        read: impl Fn(Self) -> Result<T, SettingsError>,
    ) -> Result<Option<T>, SettingsError> {
        let is_absent =
            self.value.is_null() || self.value.as_str().is_some_and(|text| ABSENT.contains(&text));
        if is_absent { Ok(None) } else { read(self).map(Some) }
    }

    fn racks(self) -> Result<BTreeMap<String, Vec<IpAddr>>, SettingsError> {
        let racks: Option<BTreeMap<String, Vec<IpAddr>>> = Deserialize::deserialize(self.value).ok();
        let racks =
            racks.filter(|racks| racks.values().map(Vec::len).sum::<usize>() + racks.len() <= SEEDS_MAX);
        racks.ok_or_else(|| self.invalid("an object with a list of IP addresses for each rack"))
    }

    fn multicast(self) -> Result<Multicast, SettingsError> {
        let fields =
            self.value.as_object().ok_or_else(|| self.invalid("an object with the multicast group's ip"))?;
        let mut multicast = Multicast {
            ip: Ipv4Addr::UNSPECIFIED.into(),
            ttl: 4,
            local_iface_address: Ipv4Addr::UNSPECIFIED.into(),
            local_port: 0,
        };
        for (property, value) in fields {
            let given = RawValue { property, value };
            match &**property {
                "ip" => multicast.ip = given.ip()?,
                "ttl" => {
                    multicast.ttl =
                        u8::try_from(given.number(1)?).map_err(|_| given.invalid("at most 255"))?;
                }
                "local_iface_address" => multicast.local_iface_address = given.ip()?,
                "local_port" if value == 0 => multicast.local_port = 0,
                "local_port" => multicast.local_port = given.port()?,
                _ => return Err(SettingsError::Unknown(shortened(property))),
            }
        }
        if !multicast.ip.is_multicast() {
            return Err(self.invalid("an object, with the address of a multicast group as ip"));
        }
        Ok(multicast)
    }
}

/// Truncates client input for use in an error message.
fn shortened(text: &str) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Parses a seed address. If it includes a port, that must be `port`, because all daemons of an overlay use
/// the same one.
pub(crate) fn seed(contact: &str, port: u16) -> Result<IpAddr, String> {
    let host = contact.trim_start_matches('[').trim_end_matches(']');
    match hosts::socket_of(contact) {
        Some(at) if at.port() == port => Ok(at.ip()),
        Some(_) => {
            Err(format!("{contact}: all gossiperl daemons in an overlay must use the same port, {port}"))
        }
        None => hosts::address_of(host).ok_or_else(|| format!("{contact:?} is not a host name or address")),
    }
}

/// Converts a setting in seconds to a duration.
pub(super) fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(value: &Value) -> Result<Settings, SettingsError> {
        Settings::read("test", "1-2", value.as_object().expect("an object"))
    }

    fn valid() -> Value {
        json!({"ip": "0.0.0.0", "port": 6666, "rack_name": "r", "racks": {"r": ["127.0.0.1"]}, "symmetric_key": "k"})
    }

    #[test]
    fn settings_are_parsed_with_gossiperl_defaults() {
        let settings = read(&valid()).unwrap();
        assert_eq!(settings.member_name, "test0.0.0.0:6666@1-2");
        assert_eq!(settings.seeds(), ["127.0.0.1:6666".parse().unwrap()]);
        assert_eq!((settings.quarantine_after, settings.drop_unreachable_after), (20, 180));
        assert_eq!(&settings.secret, "default-overlay-secret");
    }

    #[test]
    fn invalid_settings_are_explained() {
        for (property, value, message) in [
            ("port", json!("6666"), "port has to be a port between 1 and 65535, not \"6666\""),
            ("ip", json!("no address"), "ip has to be an IP address, not \"no address\""),
            (
                "racks",
                json!({"r": ["x"]}),
                "racks has to be an object with a list of IP addresses for each rack",
            ),
            ("gossip_round_every", json!(0), "gossip_round_every has to be a whole number from 1"),
            ("colour", json!(1), "colour is not an overlay setting"),
            (
                "multicast",
                json!({"ttl": 4}),
                "multicast has to be an object, with the address of a multicast group",
            ),
            ("rack_name", json!("other"), "the rack other has no list of seeds"),
        ] {
            let mut settings = valid();
            settings[property] = value;
            let error = read(&settings).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
        for missing in ["port", "symmetric_key"] {
            let mut settings = valid();
            settings.as_object_mut().unwrap().remove(missing);
            assert_eq!(read(&settings), Err(SettingsError::Missing(missing)));
        }
    }

    #[test]
    fn reported_settings_round_trip_without_losing_secrets() {
        let mut given = valid();
        given["secret"] = json!("mine");
        let settings = read(&given).unwrap();
        let shown = settings.shown();
        assert_eq!((&shown["secret"], &shown["iface"]), (&json!("protected"), &json!("undefined")));
        assert_eq!(settings.replaced(shown.as_object().unwrap()), Ok(settings));
    }

    #[test]
    fn a_replacement_resets_omitted_settings_but_keeps_the_identity() {
        let settings = read(&valid()).unwrap().with("quarantine_after", &json!(7)).unwrap();
        let replaced = settings.replaced(json!({"max_quarantined": 1}).as_object().unwrap()).unwrap();
        assert_eq!((replaced.quarantine_after, replaced.max_quarantined), (20, 1));
        assert_eq!((&replaced.member_name, replaced.port), (&settings.member_name, 6666));
        assert_eq!(settings.with("port", &json!(1)), Err(SettingsError::Fixed("port")));
    }

    #[test]
    fn the_ip_hint_is_not_used_as_a_seed() {
        let mut given = valid();
        given["racks"] = json!({"r": ["10.0.0.1", "10.0.0.2", "10.0.0.3"]});
        given["ip"] = json!("10.0.0.1");
        given["ip_hint"] = json!("10.0.0.3");
        let settings = read(&given).unwrap();
        assert_eq!(settings.seeds(), ["10.0.0.2:6666".parse().unwrap()]);
        assert_eq!(settings.addresses().last(), Some(&"127.0.0.1:6666".parse().unwrap()));
        assert_eq!(settings.shown()["ip_hint"], "10.0.0.3");
    }

    #[test]
    fn a_multicast_overlay_needs_no_seeds_and_has_a_port_for_clients() {
        let group = json!({"port": 6666, "multicast": {"ip": "224.0.0.251", "ttl": 4}, "symmetric_key": "k"});
        let settings = read(&group).unwrap();
        assert_eq!(settings.group(), Some("224.0.0.251:6666".parse().unwrap()));
        assert_eq!(settings.addresses().last(), Some(&"127.0.0.1:6667".parse().unwrap()));
        assert_eq!(
            (settings.local_port(), settings.shown()["multicast"]["local_port"].as_u64()),
            (6667, Some(6667))
        );
    }
}
