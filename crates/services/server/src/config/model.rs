//! A parsed and validated configuration: the agents, the box that hosts each agent, and the routes between
//! agents.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::rng::Probability;
use ovid_agent::{Attrs, Port};
use thiserror::Error;

use super::{HttpPort, LogChoice, control};

/// The maximum length of an agent id, in bytes.
const ID_BYTES_MAX: usize = 64;

/// The name of an agent, unique in its configuration. It is 1 to 64 bytes long and contains only letters,
/// digits and `-_.@/`, so that it fits into the header line of a frame.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AgentId(Arc<str>);

/// A string that is not a valid agent id.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid agent id {0:?}: expected 1 to {ID_BYTES_MAX} letters, digits or characters from \"-_.@/\"")]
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
        let plain = text.chars().all(|character| character.is_alphanumeric() || "-_.@/".contains(character));
        if fits && plain { Ok(Self(text.into())) } else { Err(IdError(text.to_owned())) }
    }
}

impl fmt::Display for AgentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The agents that a route leads to, each with the port on which it receives messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTargets(pub BTreeMap<AgentId, Port>);

/// The configuration of one agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The type of the agent.
    pub kind: String,
    /// The box that runs the agent.
    pub on: BoxAddress,
    /// The attributes with which the agent is created.
    pub attrs: Attrs,
    /// The agent's log, parsed from the `log` attribute.
    pub log: LogChoice,
    /// The agent's routes. Each maps a name that the agent sends to (a virtual destination) to the receiving
    /// agents.
    pub routes: BTreeMap<String, RouteTargets>,
}

/// The settings of one box.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoxSettings {
    /// The address for control connections; `None` if the box accepts none.
    pub control: Option<SocketAddr>,
    /// The folder for data that has to survive a restart.
    pub data: String,
    /// Fault injection: the probability that a frame to another box is dropped.
    pub loss: Probability,
    /// Fault injection: the probability that a frame to another box is duplicated.
    pub duplicate: Probability,
    /// Fault injection: the maximum random delay of a frame to another box. Delays can reorder frames.
    pub delay: Duration,
    /// The seed for fault injection. Random if omitted.
    pub seed: Option<u64>,
    /// The box's certificate and the authority that it trusts. If `None`, nothing is encrypted.
    pub tls: Option<TlsSettings>,
    /// Allows unencrypted links, ports and connections outside loopback.
    pub plain: bool,
    /// The port for the box's status page and metrics.
    pub http: Option<HttpPort>,
    /// A name for the box that does not depend on its address. If set, the box's folder has this name.
    pub name: Option<String>,
}

/// The TLS files, in PEM format. Paths are relative to the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The box's certificate, with the chain up to the authority.
    pub certificate: String,
    /// The certificate's private key.
    pub key: String,
    /// The certificate of the authority that must have signed the peers' certificates.
    pub authority: String,
    /// Whether links to other boxes are encrypted. Must be the same on all boxes.
    pub links: bool,
    /// For each peer IP address, the host names that the peer's certificate may be issued for instead of that
    /// address.
    pub names: BTreeMap<IpAddr, BTreeSet<String>>,
}

impl BoxSettings {
    /// The defaults: no fault injection, data in `ovid-data`, and a control port on loopback at the box's own
    /// port plus 10,000.
    pub fn default_of(address: BoxAddress) -> Self {
        Self {
            control: Some(control::default_of(address)),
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

    /// The name of the box's folder inside the data folder: the box's name or, if it has none, its address
    /// `on`.
    pub fn folder_of(&self, on: BoxAddress) -> String {
        self.name.clone().unwrap_or_else(|| file_name_of(&on.to_string()))
    }
}

/// Converts an agent id or a box address into a file name. `/` and `:` are the only characters in them that
/// need escaping.
pub fn file_name_of(text: &str) -> String {
    text.replace('/', "%2F").replace(':', "-")
}

/// By default, a box's control port is this much higher than the port on which it listens for other boxes.
pub const CONTROL_PORT_ABOVE: u16 = 10_000;

/// A whole system: its boxes and their agents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Configuration {
    /// All agents, by id.
    pub agents: BTreeMap<AgentId, Entry>,
    /// The settings of those boxes for which the file has a settings entry.
    pub settings: BTreeMap<BoxAddress, BoxSettings>,
    /// The folder of the file, to which the paths in [`TlsSettings`] are relative. Empty if there is no file.
    pub folder: PathBuf,
}

impl Configuration {
    /// All boxes that have agents or settings, in ascending order.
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
