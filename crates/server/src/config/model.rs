//! A configuration that has been read and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::grid::{BoxAddress, hosts};
use ovid_agent::rng::Probability;
use ovid_agent::{Attrs, Port};
use thiserror::Error;

use super::{HttpPort, LogChoice};

/// The longest id of an agent, in bytes.
const ID_BYTES_MAX: usize = 64;

/// The name of an agent, unique in its configuration: 1 to 64 bytes, letters, digits and `-_.@/` only, so that it
/// fits into the header line of a frame.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AgentId(Arc<str>);

/// A text that cannot be an agent's id.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("an agent's id has 1 to {ID_BYTES_MAX} letters, digits or characters of \"-_.@/\"; {0:?} has not")]
pub struct IdError(pub String);

impl AgentId {
    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for AgentId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let fits = (1..=ID_BYTES_MAX).contains(&text.len());
        let plain = text.chars().all(|letter| letter.is_alphanumeric() || "-_.@/".contains(letter));
        if fits && plain { Ok(Self(text.into())) } else { Err(IdError(text.to_owned())) }
    }
}

impl fmt::Display for AgentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The agents behind a virtual destination, each with the port on which it receives the messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTargets(pub BTreeMap<AgentId, Port>);

/// The configuration of one agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The type of the agent.
    pub kind: String,
    /// The box that runs it.
    pub on: BoxAddress,
    /// Its attributes, with which it is created.
    pub attrs: Attrs,
    /// Its log, from its attribute.
    pub log: LogChoice,
    /// Its routes: virtual destination -> agents.
    pub routes: BTreeMap<String, RouteTargets>,
}

/// The settings of one box.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoxSettings {
    /// The address for control connections; `None` if the box accepts none.
    pub control: Option<SocketAddr>,
    /// The folder for data that has to survive a restart.
    pub data: String,
    /// Fault injection: the share of frames to other boxes that are lost.
    pub loss: Probability,
    /// Fault injection: the share of frames to other boxes that are sent twice.
    pub duplicate: Probability,
    /// Fault injection: the longest random delay of frames to other boxes, which may then overtake each other.
    pub delay: Duration,
    /// The seed of these random decisions; a random one if it is left out.
    pub seed: Option<u64>,
    /// The box's certificate and the authority it trusts; without it nothing is encrypted.
    pub tls: Option<TlsSettings>,
    /// Confirms that links or ports of agents are meant to be unencrypted though they are not on loopback.
    pub plain: bool,
    /// The port for its status page and its metrics.
    pub http: Option<HttpPort>,
    /// A name for the box that does not depend on its address. Its folder is named after it, or else after the
    /// address.
    pub name: Option<String>,
}

/// The files for encrypted connections (TLS), in PEM form, relative to the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The box's certificate, with the chain up to the authority.
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// The certificate of the authority that has to have signed the peers' certificates.
    pub authority: String,
    /// Whether links to other boxes are encrypted. All boxes have to have the same setting.
    pub links: bool,
    /// For peers dialled at one of these addresses: the names that their certificates may have in place of the
    /// address.
    pub names: BTreeMap<IpAddr, BTreeSet<String>>,
}

impl BoxSettings {
    /// The defaults: no fault injection, and data in `ovid-data`. A box on loopback accepts control connections on
    /// its own port plus 10,000. Other boxes accept none, since access to that port means full control of the box.
    pub fn default_of(address: BoxAddress) -> Self {
        let ip = match hosts::name_of(address.ip()) {
            Some(name) if hosts::is_localhost(&name) => Ipv4Addr::LOCALHOST.into(),
            _ => address.ip(),
        };
        let control = address.port().checked_add(CONTROL_PORT_ABOVE).filter(|_| ip.is_loopback());
        Self {
            control: control.map(|port| SocketAddr::new(ip, port)),
            data: "ovid-data".to_owned(),
            loss: Probability::NEVER,
            duplicate: Probability::NEVER,
            delay: Duration::ZERO,
            seed: None,
            tls: None,
            plain: false,
            http: None,
            name: None,
        }
    }

    /// The folder of the box `on`, inside the data folder: named after the box, or after its address if it has no
    /// name.
    pub fn folder_of(&self, on: BoxAddress) -> String {
        self.name.clone().unwrap_or_else(|| file_name_of(&on.to_string()))
    }
}

/// The id of an agent, or the address of a box, as a file name. Neither can contain other characters that would lead
/// to another folder.
pub fn file_name_of(text: &str) -> String {
    text.replace('/', "%2F").replace(':', "-")
}

/// The default distance of the control port from the port for other boxes.
pub const CONTROL_PORT_ABOVE: u16 = 10_000;

/// A grid: boxes with their agents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Configuration {
    /// All agents, by id.
    pub agents: BTreeMap<AgentId, Entry>,
    /// The settings of boxes that have an entry of their own.
    pub settings: BTreeMap<BoxAddress, BoxSettings>,
}

impl Configuration {
    /// All boxes, ascending: those with agents and those with settings.
    pub fn boxes(&self) -> BTreeSet<BoxAddress> {
        self.agents.values().map(|entry| entry.on).chain(self.settings.keys().copied()).collect()
    }

    /// The agents of one box.
    pub fn agents_on(&self, on: BoxAddress) -> impl Iterator<Item = (&AgentId, &Entry)> {
        self.agents.iter().filter(move |(_, entry)| entry.on == on)
    }

    /// The agents of each box, with an empty list for boxes without agents.
    pub fn agents_by_box(&self) -> BTreeMap<BoxAddress, Vec<(&AgentId, &Entry)>> {
        let mut boxes: BTreeMap<_, Vec<_>> = self.boxes().into_iter().map(|on| (on, Vec::new())).collect();
        for (id, entry) in &self.agents {
            boxes.entry(entry.on).or_default().push((id, entry));
        }
        boxes
    }

    /// The settings of one box.
    pub fn settings_of(&self, on: BoxAddress) -> BoxSettings {
        self.settings.get(&on).cloned().unwrap_or_else(|| BoxSettings::default_of(on))
    }
}
