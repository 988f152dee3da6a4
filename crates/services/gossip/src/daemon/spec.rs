//! The complete specifications of this host's services and checks, and the operations that change them.
//!
//! The types in [`super::model`] are part of the released API, so they cannot gain fields or variants. The
//! types here extend them. An added field appears in the JSON only if it is set, and earlier versions ignore
//! it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::model::{CheckDefinition, Command, Probe, Service};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceSpec {
    #[serde(flatten)]
    pub(crate) service: Service,
    /// Further addresses of the service, under names such as `wan`.
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    pub(crate) tagged_addresses: SortedMap<String, TaggedAddress>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaggedAddress {
    pub(crate) address: String,
    pub(crate) port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckSpec {
    #[serde(flatten)]
    pub(crate) definition: CheckDefinition,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) thresholds: Option<Thresholds>,
    /// Set for an alias check. The definition's probe is then the placeholder [`NEVER_EXPIRES`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<Alias>,
}

/// How many consecutive successes or failures it takes to change a check's status. A warning counts as a
/// success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Thresholds {
    pub(crate) success_before_passing: u16,
    pub(crate) failures_before_warning: u16,
    pub(crate) failures_before_critical: u16,
}

/// The member or service whose health an alias check mirrors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alias {
    /// Empty for this member.
    pub(crate) node: String,
    /// A service id. Empty for the member itself.
    pub(crate) service: String,
}

/// The services, checks and tags that the configuration defines for this host. A reload replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostSpec {
    pub(crate) services: Vec<(ServiceSpec, Vec<CheckSpec>)>,
    /// The checks that are defined outside a service.
    pub(crate) checks: Vec<CheckSpec>,
    pub(crate) tags: BTreeMap<String, String>,
}

/// A change that a client or operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// See [`Command::Register`].
    Register {
        service: ServiceSpec,
        checks: Vec<CheckSpec>,
        replaces_checks: bool,
    },
    RegisterCheck(CheckSpec),
    /// Sets tags of this member, and deletes those whose value is `None`.
    ChangeTags(SortedMap<String, Option<String>>),
    /// Any command other than a registration. Build it with `into`.
    Other(Command),
}

/// The placeholder probe for maintenance and alias checks, whose status the daemon sets directly.
pub(crate) const NEVER_EXPIRES: Probe = Probe::Ttl { ttl: Duration::from_secs(100 * 365 * 24 * 3600) };

impl CheckSpec {
    /// The value of [`super::model::Check::kind`].
    pub(crate) fn kind(&self) -> &'static str {
        if self.alias.is_some() {
            "alias"
        } else if self.id == maintenance_id(&self.service) {
            "maintenance"
        } else {
            self.probe.kind()
        }
    }

    /// Converts to the released type, or returns `None` if that would change the check's behaviour.
    pub(crate) fn into_released(self) -> Option<CheckDefinition> {
        (self.thresholds.is_none() && self.alias.is_none()).then_some(self.definition)
    }
}

impl HostSpec {
    /// All checks. If two have the same id, the later one wins.
    pub(crate) fn all_checks(&self) -> impl Iterator<Item = &CheckSpec> {
        self.services.iter().flat_map(|(_, checks)| checks).chain(&self.checks)
    }
}

impl Operation {
    /// Converts to the released type, dropping tagged addresses. Returns `None` if anything else would be
    /// lost.
    pub(crate) fn into_released(self) -> Option<Command> {
        Some(match self {
            Self::Register { service, checks, replaces_checks } => Command::Register {
                service: service.service,
                checks: checks.into_iter().map(CheckSpec::into_released).collect::<Option<_>>()?,
                replaces_checks,
            },
            Self::RegisterCheck(check) => Command::RegisterCheck { check: check.into_released()? },
            Self::ChangeTags(_) => return None,
            Self::Other(command) => command,
        })
    }
}

/// The id of the check that keeps a service in maintenance mode, or the whole member if `service` is empty.
pub(crate) fn maintenance_id(service: &str) -> String {
    if service.is_empty() {
        "_node_maintenance".to_owned()
    } else {
        format!("_service_maintenance:{service}")
    }
}

impl From<Command> for Operation {
    fn from(command: Command) -> Self {
        match command {
            Command::Register { service, checks, replaces_checks } => {
                let checks = checks.into_iter().map(CheckSpec::from).collect();
                Self::Register { service: service.into(), checks, replaces_checks }
            }
            Command::RegisterCheck { check } => Self::RegisterCheck(check.into()),
            command => Self::Other(command),
        }
    }
}

impl From<Service> for ServiceSpec {
    fn from(service: Service) -> Self {
        Self { service, tagged_addresses: SortedMap::new() }
    }
}

impl From<CheckDefinition> for CheckSpec {
    fn from(definition: CheckDefinition) -> Self {
        Self { definition, thresholds: None, alias: None }
    }
}

impl Deref for ServiceSpec {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl Deref for CheckSpec {
    type Target = CheckDefinition;

    fn deref(&self) -> &CheckDefinition {
        &self.definition
    }
}
