//! Consul's access control lists (ACLs): tokens, and the rights that their policies grant.
//!
//! Every daemon reads the tokens from its own [files](super::files), and checks its own clients
//! ([`super::access`]). Members trust each other, because they share the cluster key.
//!
//! **Invariants.**
//! - A token's secret is replaced by its [`token_id`] as soon as it is read, so it cannot be printed.
//! - A daemon whose ACLs are weaker than a voter's serves no client. In Consul the servers check every
//!   request, so a host with a forgotten configuration must not become a way around them.
//!
//! Source: Consul's documentation of ACL rules, and the behaviour of Consul 1.7.3.

mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use ovid_agent::{HttpResponse, SecretText};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub(crate) use self::rules::{Level, Resource, Rules};
use super::model::Check;
use super::refused;

/// The ACLs as the files define them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acl {
    /// Whether `default_policy` is `deny`.
    pub(crate) denies: bool,
    /// Whether listing keys needs the level `list`: Consul's `enable_key_list_policy`.
    pub(crate) guards_lists: bool,
    /// The merged policies of each token, by its id. It includes [`ANONYMOUS`].
    pub(crate) tokens: BTreeMap<String, Rules>,
    /// The ids of the tokens for HTTP requests that carry none, and for DNS queries.
    pub(crate) default: String,
    pub(crate) dns: String,
}

/// How strict a daemon's ACLs are, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Enforcement {
    #[default]
    Off,
    Allow,
    Deny,
}

/// The tokens that a running daemon accepts.
#[derive(Debug)]
pub(super) struct Tokens {
    pub(super) enforcement: Enforcement,
    rights: BTreeMap<String, Rights>,
    default: String,
    dns: String,
    /// Why no client is served, while a voter has stricter ACLs.
    pub(super) lockout: Option<String>,
}

/// What a client may do. The default, which applies without ACLs, is everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights {
    grant: Option<Arc<Grant>>,
    /// Whether the client is a stranger who reads the catalog. It gets no free text, which could hold
    /// secrets, and not the daemon's settings.
    hides_details: bool,
}

#[derive(Debug)]
struct Grant {
    rules: Rules,
    /// The level where no rule applies.
    default: Level,
    guards_lists: bool,
    /// As in Consul, a client without a token is not told that results were withheld.
    is_anonymous: bool,
}

/// Placeholder token ids for unauthenticated requests: `DISCOVERY` on discovery routes, and `STRANGER` on all
/// other routes. No real token has either id.
pub(super) const DISCOVERY: &str = "discovery";
pub(super) const STRANGER: &str = "stranger";
/// The header that tells a client that its token may not read some of the results.
pub(super) const FILTERED: &str = "x-consul-results-filtered-by-acls";
/// The well-known secret of the token for clients that have none.
pub(crate) const ANONYMOUS: &str = "anonymous";
/// Consul's clients recognise a refusal by these words.
pub(crate) const DENIED: &str = "Permission denied";

/// Identifies a token without revealing it. The time of a lookup by id says nothing about the secret.
pub(crate) fn token_id(secret: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(secret))
}

impl Enforcement {
    pub(crate) fn of(acl: Option<&Acl>) -> Self {
        acl.map_or(Self::Off, |acl| if acl.denies { Self::Deny } else { Self::Allow })
    }

    pub(super) fn default_policy(self) -> Option<&'static str> {
        match self {
            Self::Off => None,
            Self::Allow => Some("allow"),
            Self::Deny => Some("deny"),
        }
    }
}

impl Tokens {
    /// `own` is the daemon's `--token`, which has all rights.
    pub(super) fn new(acl: Option<&Acl>, own: Option<&SecretText>) -> Self {
        let enforcement = Enforcement::of(acl);
        let Acl { denies, guards_lists, tokens, default, dns } = acl.cloned().unwrap_or_default();
        let (level, anonymous) = (if denies { Level::Deny } else { Level::Write }, token_id(ANONYMOUS));
        let grant = |id: &str, rules: &Rules, default| {
            Rights::of(Grant { rules: rules.clone(), default, guards_lists, is_anonymous: id == anonymous })
        };
        let mut rights: BTreeMap<_, _> =
            tokens.iter().map(|(id, rules)| (id.clone(), grant(id, rules, level))).collect();
        rights.extend(own.filter(|_| acl.is_some()).map(|own| (token_id(own.expose()), Rights::default())));
        if !denies {
            let usual = if acl.is_some() {
                rights.get(&default).cloned().unwrap_or_else(Rights::none)
            } else {
                Rights::default()
            };
            rights.insert(DISCOVERY.to_owned(), Rights { hides_details: true, ..usual });
            // `allow` is what a file gets that names no default policy, so it must not open the daemon. A
            // stranger gets only what a rule grants.
            let rules = tokens.get(&default).filter(|rules| rules.grant_anything());
            rights.extend(rules.map(|rules| (STRANGER.to_owned(), grant(&default, rules, Level::Deny))));
        }
        Self { enforcement, rights, default, dns, lockout: None }
    }

    /// Whether a policy admits clients without a token, although the default policy does not deny.
    pub(super) fn admit_strangers(&self) -> bool {
        self.rights.contains_key(STRANGER)
    }

    /// Whether the ACLs can refuse a request.
    pub(super) fn are_checked(&self) -> bool {
        self.enforcement != Enforcement::Off || self.lockout.is_some()
    }

    /// The id of the token that applies to a request which carries `secret`.
    pub(super) fn identify(&self, secret: Option<&str>) -> String {
        secret.map_or_else(|| self.default.clone(), token_id)
    }

    /// The rights of a client that has proved who it is, which the anonymous token does not do.
    pub(super) fn authenticate(&self, secret: &str) -> Option<&Rights> {
        self.rights.get(&token_id(secret)).filter(|_| secret != ANONYMOUS)
    }

    pub(super) fn rights(&self, id: Option<&str>) -> Result<Rights, HttpResponse> {
        match &self.lockout {
            Some(why) => Err(refused(403, format!("{DENIED}: {why}"))),
            None => self.rights_despite_lockout(id),
        }
    }

    pub(super) fn rights_despite_lockout(&self, id: Option<&str>) -> Result<Rights, HttpResponse> {
        if let Some(rights) = id.and_then(|id| self.rights.get(id)) {
            return Ok(rights.clone());
        }
        match (id, self.enforcement) {
            (None, Enforcement::Off) => Ok(Rights::default()),
            // Whether the daemon would admit this client now is no longer known.
            (None | Some(DISCOVERY | STRANGER), _) | (_, Enforcement::Off) => {
                Err(refused(500, "the ACLs changed while the request was waiting: send it again")
                    .not_a_refusal())
            }
            // Consul's clients recognise the first words.
            _ => Err(refused(403, "ACL not found: this daemon's files do not define the token")),
        }
    }

    pub(super) fn dns_rights(&self) -> Option<Rights> {
        self.rights(Some(&self.dns)).ok()
    }
}

impl Rights {
    pub(super) fn none() -> Self {
        Self::of(Grant {
            rules: Rules::default(),
            default: Level::Deny,
            guards_lists: false,
            is_anonymous: true,
        })
    }

    fn of(grant: Grant) -> Self {
        Self { grant: Some(Arc::new(grant)), hides_details: false }
    }

    pub(super) fn are_unlimited(&self) -> bool {
        self.grant.is_none() && !self.hides_details
    }

    pub(super) fn hides_details(&self) -> bool {
        self.hides_details
    }

    /// The same client, as if there were no ACLs.
    pub(super) fn without_rules(&self) -> Self {
        Self { grant: None, hides_details: self.hides_details }
    }

    /// Whether the client gets the header [`FILTERED`] if it applies.
    pub(super) fn learns_of_filtering(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| !grant.is_anonymous)
    }

    /// Whether both come from the same token.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.grant.as_ref().map(Arc::as_ptr) == other.grant.as_ref().map(Arc::as_ptr)
            && self.hides_details == other.hides_details
    }

    pub(super) fn guards_lists(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.guards_lists)
    }

    pub(super) fn reads(&self, resource: Resource, name: &str) -> bool {
        self.allows(resource, name, Level::Read)
    }

    /// Whether a check on a readable node is readable. A check can arrive before its service, whose name is
    /// unknown until then.
    pub(super) fn reads_check<'a>(
        &self,
        check: &Check,
        service: impl FnOnce() -> Option<&'a String>,
    ) -> bool {
        self.grant.is_none()
            || check.service.is_empty()
            || service().is_some_and(|name| self.reads(Resource::Service, name))
    }

    /// `name` is empty for a resource without names.
    pub(super) fn allows(&self, resource: Resource, name: &str, level: Level) -> bool {
        let Some(grant) = &self.grant else { return true };
        // As in Consul, the default policy never grants management rights.
        let default = if resource == Resource::Acl { Level::Deny } else { grant.default };
        grant.rules.level(resource, name).unwrap_or(default) >= level
    }

    /// Whether every name that starts with `prefix` has at least `level`.
    pub(super) fn allows_all(&self, resource: Resource, prefix: &str, level: Level) -> bool {
        self.grant.as_ref().is_none_or(|grant| grant.levels(resource, prefix).all(|found| found >= level))
    }

    pub(super) fn reads_any(&self, resource: Resource) -> bool {
        self.grant.as_ref().is_none_or(|grant| grant.levels(resource, "").any(|found| found >= Level::Read))
    }

    pub(super) fn require(&self, resource: Resource, name: &str, level: Level) -> Result<(), HttpResponse> {
        if self.allows(resource, name, level) {
            return Ok(());
        }
        let place = if resource.has_names() { format!(" on {name:?}") } else { String::new() };
        Err(denied(resource, level, &place))
    }

    pub(super) fn require_all(
        &self,
        resource: Resource,
        prefix: &str,
        level: Level,
    ) -> Result<(), HttpResponse> {
        if self.allows_all(resource, prefix, level) {
            return Ok(());
        }
        Err(denied(resource, level, &format!(" on every name with the prefix {prefix:?}")))
    }
}

impl Grant {
    fn levels(&self, resource: Resource, prefix: &str) -> impl Iterator<Item = Level> {
        let inherited = self.rules.prefix_level(resource, prefix).unwrap_or(self.default);
        self.rules.levels_under(resource, prefix).chain([inherited])
    }
}

pub(super) fn denied(resource: Resource, level: Level, place: &str) -> HttpResponse {
    let (resource, level) = (resource.name(), level.name());
    refused(403, format!("{DENIED}: the request needs a token with {resource}:{level}{place}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        /// A recursive delete relies on this, and so does every list that skips its filter.
        #[test]
        fn a_right_on_a_prefix_is_the_right_on_each_of_its_keys(
            written in prop::collection::vec((any::<bool>(), "[ab]{0,3}", 0..4_usize), 0..6),
            prefix in "[ab]{0,2}",
            denies: bool,
        ) {
            let mut rules = Rules::default();
            for (is_exact, name, level) in written {
                let kind = if is_exact { "key" } else { "key_prefix" };
                let rule = json!({ kind: { name: { "policy": Level::ALL[level].name() } } });
                rules.merge(&Rules::parse(&rule).expect("valid"));
            }
            let default = if denies { Level::Deny } else { Level::Write };
            let rights = Rights::of(Grant { rules, default, guards_lists: false, is_anonymous: false });
            let mut keys = vec![prefix.clone()];
            for at in 0..40 {
                keys.extend(["a", "b", "c"].map(|end| format!("{}{end}", keys[at])));
            }
            for level in [Level::Read, Level::Write] {
                let each = keys.iter().all(|key| rights.allows(Resource::Key, key, level));
                prop_assert_eq!(rights.allows_all(Resource::Key, &prefix, level), each);
            }
        }
    }
}
