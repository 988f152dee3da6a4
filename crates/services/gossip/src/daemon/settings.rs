//! The configuration attributes of the `gossip` agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ovid_agent::grid::hosts;
use ovid_agent::sorted::SortedSet;
use ovid_agent::{Mistake, SecretText, Setup};
use serde::Deserialize;

use super::access::Restrictions;
use super::cluster::keys::Key;
use super::gossiperl::settings::seed;
use super::gossiperl::{self, Access, Protocol};
use super::handlers::Handler;
use super::model::HostSpec;
use super::reload::LoaderAddress;

/// A daemon's configuration. `ovid gossip serve` generates it from its options.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(super) struct Settings {
    /// This member's name in all clusters.
    pub(super) name: String,
    pub(super) rack: String,
    /// The HTTP addresses, which serve the web page, the native API and Consul's API.
    pub(super) http: Vec<SocketAddr>,
    /// Whether the non-loopback addresses in `http` use TLS.
    pub(super) tls: bool,
    /// Further HTTP addresses, which use TLS even on loopback.
    pub(super) https: Vec<SocketAddr>,
    /// Allows unencrypted HTTP on non-loopback addresses.
    pub(super) plain: bool,
    /// The token that admits others than the owner.
    pub(super) token: Option<SecretText>,
    /// Whether clients need no token, as in Consul. If there is a `token`, this applies only on loopback.
    pub(super) admit_all: bool,
    pub(super) restrictions: Restrictions,
    /// The sites whose pages may use the HTTP ports, and further names by which clients reach them.
    pub(super) origins: Vec<String>,
    /// Whether the daemon leaves its clusters when it is stopped by a signal.
    pub(super) leave_on_terminate: bool,
    pub(super) dns: Option<SocketAddr>,
    pub(super) domain: String,
    pub(super) handlers: Vec<Handler>,
    /// Whether clients may register script checks. Script checks in service files are always allowed.
    pub(super) remote_scripts: bool,
    /// The configured services, checks and tags.
    pub(super) host: HostSpec,
    /// The address of the loader, the thread that reloads the configuration files.
    pub(super) loader: Option<LoaderAddress>,
    /// The users of gossiperl's REST API.
    pub(super) rest_user: Option<User>,
    pub(super) superuser: Option<User>,
    /// The clusters. The first is the default for clients that do not name one.
    pub(super) overlays: Vec<OverlaySettings>,
}

/// The settings of one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OverlaySettings {
    #[serde(default = "default_overlay")]
    pub(super) name: String,
    /// The address on which to listen for other daemons and for gossiperl clients.
    pub(super) at: SocketAddr,
    /// The address that others use to reach this member, if it differs from `at`.
    #[serde(default)]
    pub(super) advertise: Option<SocketAddr>,
    /// Whether to adopt a new address when other members report that this member's packets come from it.
    #[serde(default)]
    pub(super) moves: bool,
    /// The protocol between members.
    #[serde(default = "own_protocol")]
    pub(super) wire: Protocol,
    /// The encryption key. It is in base64 with ovid's protocol, and can be any string with gossiperl's.
    pub(super) key: SecretText,
    /// The shared secret of gossiperl daemons, if it is not gossiperl's default.
    #[serde(default)]
    pub(super) secret: Option<SecretText>,
    /// The symmetric key that gossiperl clients use. The default is the string `key`.
    #[serde(default)]
    pub(super) client_key: Option<SecretText>,
    /// Members to join through, as `host` or `host:port`.
    #[serde(default)]
    pub(super) join: Vec<String>,
    /// The multicast group in which members discover each other.
    #[serde(default)]
    pub(super) discovery: Option<SocketAddr>,
    /// The index of the network interface for `discovery`, or 0 for the one with the default route.
    #[serde(default)]
    pub(super) discovery_interface: u32,
}

fn default_overlay() -> String {
    "default".to_owned()
}

/// Validates a cluster name. The error is a user-facing message.
pub(crate) fn check_overlay_name(name: &str) -> Result<(), String> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    if name.is_empty() || name.len() > OVERLAY_BYTES_MAX || !name.chars().all(is_allowed) {
        return Err(format!(
            "a name must consist of 1 to {OVERLAY_BYTES_MAX} letters, digits, \"-\", \"_\" and \".\""
        ));
    }
    Ok(())
}

pub(super) fn check_member_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > 128 || name.contains(|next: char| next.is_control() || next == '/') {
        return Err("expected 1 to 128 bytes without slashes and control characters".to_owned());
    }
    Ok(())
}

fn own_protocol() -> Protocol {
    Protocol::Own
}

/// The maximum length of a cluster name.
const OVERLAY_BYTES_MAX: usize = 64;

/// The maximum length of a gossiperl key or secret.
const TEXT_BYTES_MAX: usize = 255;

/// A user of gossiperl's REST API.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct User {
    name: String,
    password: SecretText,
}

impl Settings {
    /// All HTTP addresses, each with whether it uses TLS. A loopback address in `http` never does, because
    /// the `ovid gossip` commands use plain HTTP.
    pub(super) fn http_ports(&self) -> impl Iterator<Item = (SocketAddr, bool)> {
        let http = self.http.iter().map(|at| (*at, self.tls && !at.ip().is_loopback()));
        http.chain(self.https.iter().map(|at| (*at, true)))
    }

    /// The credentials for gossiperl's REST API.
    pub(super) fn access(&self) -> Access {
        let pair = |user: &User| (user.name.clone(), user.password.expose().to_owned());
        Access {
            rest_user: self.rest_user.as_ref().map(pair),
            superuser: self.superuser.as_ref().map(pair),
            has_file: false,
        }
    }

    pub(super) fn read(setup: &mut Setup<'_>, is_voter: bool) -> Result<Self, Mistake> {
        let name: String = setup.attr_or("name", setup.id().to_owned())?;
        check_member_name(&name).map_err(|why| Mistake::in_attr("name", why))?;
        let mut settings = Self {
            name,
            rack: setup.attr_or("rack", String::new())?,
            http: setup.attr_or("http", Vec::new())?,
            tls: setup.attr_or("tls", false)?,
            https: setup.attr_or("https", Vec::new())?,
            plain: setup.attr_or("plain", false)?,
            token: setup.attr("token")?,
            admit_all: setup.attr_or("admit_all", false)?,
            restrictions: setup.attr_or("restrictions", Restrictions::default())?,
            origins: setup.attr_or("origins", Vec::new())?,
            // As in Consul, a server is expected to come back, and a client is not.
            leave_on_terminate: setup.attr_or("leave_on_terminate", !is_voter)?,
            dns: setup.attr("dns")?,
            domain: setup.attr_or("domain", "ovid".to_owned())?,
            handlers: Vec::new(),
            remote_scripts: setup.attr_or("remote_scripts", false)?,
            host: HostSpec {
                services: setup.attr_or("services", Vec::new())?,
                checks: setup.attr_or("checks", Vec::new())?,
                tags: setup.attr_or("tags", BTreeMap::new())?,
            },
            loader: setup.attr("loader")?,
            rest_user: setup.attr("rest_user")?,
            superuser: setup.attr("superuser")?,
            overlays: setup.need_attr("overlays")?,
        };
        for line in setup.attr_or::<Vec<String>>("handlers", Vec::new())? {
            let handler =
                line.parse().map_err(|error| Mistake::in_attr("handlers", format!("{line}: {error}")))?;
            settings.handlers.push(handler);
        }
        settings.check()?;
        Ok(settings)
    }

    fn check(&self) -> Result<(), Mistake> {
        if self.token.as_ref().is_some_and(|token| token.expose().is_empty()) {
            return Err(Mistake::in_attr("token", "the token must not be empty"));
        }
        let is_site =
            |origin: &&String| origin.split_once("://").is_some_and(|(_, host)| !host.contains('/'));
        if let Some(origin) = self.origins.iter().find(|origin| !is_site(origin)) {
            let what = format!("expected a URL without a path, such as http://consul:8500, not {origin:?}");
            return Err(Mistake::in_attr("origins", what));
        }
        for (at, tls) in self.http_ports().filter(|(at, _)| !at.ip().is_loopback()) {
            if !tls && !self.plain {
                let what = format!(
                    "{at} is open to other hosts: it needs a certificate, or \"plain\" if its network can \
                     be trusted"
                );
                return Err(Mistake::in_attr("http", what));
            }
            if self.token.is_none() && !self.admit_all && !self.restrictions.denies_by_default() {
                let what = format!(
                    "{at} is open to other hosts: it needs a \"token\", or \"admit_all\" if they may all change anything"
                );
                return Err(Mistake::in_attr("http", what));
            }
        }
        if self.overlays.is_empty() {
            return Err(Mistake::in_attr("overlays", "expected at least one"));
        }
        let mut names = SortedSet::new();
        for overlay in &self.overlays {
            overlay
                .check()
                .map_err(|what| Mistake::in_attr("overlays", format!("{}: {what}", overlay.name)))?;
            // DNS and Consul clients treat names as case-insensitive.
            if !names.insert(overlay.name.to_ascii_lowercase()) {
                return Err(Mistake::in_attr("overlays", format!("{:?} is listed twice", overlay.name)));
            }
        }
        Ok(())
    }
}

impl OverlaySettings {
    /// The storage key under which the cluster's keyring is persisted. It includes the fingerprint of the
    /// configured encryption key, so configuring a different one starts a new keyring.
    pub(super) fn keys_key(&self) -> String {
        let configured = Key::read(self.key.expose()).map_or_default(|key| key.fingerprint());
        format!("keys/{}/{configured}", self.name)
    }

    /// The storage key that is set once the cluster is known to have a Raft log.
    pub(super) fn voters_key(&self) -> String {
        format!("voters/{}", self.name)
    }

    fn check(&self) -> Result<(), String> {
        check_overlay_name(&self.name)?;
        if self.wire == Protocol::Gossiperl {
            return self.check_gossiperl();
        }
        if self.secret.is_some() {
            return Err("a secret is only valid with gossiperl's protocol".to_owned());
        }
        Key::read(self.key.expose()).map_err(|error| error.to_string())?;
        let own = self.advertise.unwrap_or(self.at);
        if own.ip().is_unspecified() {
            return Err(format!("others cannot reach this member at {own}: set the address to advertise"));
        }
        for contact in &self.join {
            self.contact(contact).ok_or_else(|| format!("{contact:?} is not a host name or address"))?;
        }
        Ok(())
    }

    fn check_gossiperl(&self) -> Result<(), String> {
        let is_text = |text: &SecretText| (1..=TEXT_BYTES_MAX).contains(&text.expose().len());
        if !is_text(&self.key) || !self.secret.iter().all(is_text) {
            return Err(format!("a gossiperl key or secret must have 1 to {TEXT_BYTES_MAX} bytes"));
        }
        if self.discovery.is_some() {
            return Err("local network discovery is not supported with gossiperl's protocol".to_owned());
        }
        self.join.iter().try_for_each(|contact| seed(contact, self.at.port()).map(drop))
    }

    /// Converts to gossiperl's settings. `seeds` are additional members to join through.
    pub(super) fn to_gossiperl(&self, daemon: &Settings, seeds: &[SocketAddr]) -> gossiperl::Settings {
        let defaults = gossiperl::Settings::default();
        let rack = if daemon.rack.is_empty() { defaults.rack_name } else { daemon.rack.clone() };
        let configured = self.join.iter().filter_map(|contact| seed(contact, self.at.port()).ok());
        let seeds: Vec<IpAddr> = configured.chain(seeds.iter().map(SocketAddr::ip)).collect();
        gossiperl::Settings {
            member_name: daemon.name.clone(),
            ip: self.at.ip(),
            port: self.at.port(),
            ip_hint: self.advertise.map(|at| at.ip()),
            racks: [(rack.clone(), seeds)].into(),
            rack_name: rack,
            secret: self.secret.as_ref().map_or(defaults.secret, |secret| secret.expose().to_owned()),
            symmetric_key: self.key.expose().to_owned(),
            ..gossiperl::Settings::default()
        }
    }

    /// Parses the address of a member to join through. The port defaults to this member's port.
    pub(super) fn contact(&self, text: &str) -> Option<SocketAddr> {
        hosts::socket_of(text).or_else(|| {
            let host = text.trim_start_matches('[').trim_end_matches(']');
            Some(SocketAddr::new(hosts::address_of(host)?, self.advertise.unwrap_or(self.at).port()))
        })
    }
}
