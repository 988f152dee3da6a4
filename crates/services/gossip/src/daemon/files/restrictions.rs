//! The settings of a Consul agent that restrict its clients, and the files with policies and tokens.
//!
//! No error quotes a value, because it may be a secret.

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::agent::{NotApplied, invalid, read};
use crate::daemon::access::{Network, Restrictions};
use crate::daemon::acl::{ANONYMOUS, Acl, Level, Resource, Rules, token_id};
use crate::daemon::consul::fields::{FieldError, Fields, blocks, normalise};

#[derive(Clone, Debug, Default)]
pub(crate) struct RestrictionFiles {
    /// Switches and the ids of tokens, by the name of their setting.
    flags: SortedMap<String, bool>,
    token_ids: SortedMap<String, String>,
    blocked: Vec<String>,
    writers: Vec<Network>,
    policies: SortedMap<String, Rules>,
    /// The merged policies of each token that has a file, by its id.
    tokens: SortedMap<String, Rules>,
}

// The names of each setting, starting with the newest, which takes precedence.
const ENABLED: &[&str] = &["acl.enabled", "acl_datacenter"];
const DENIES: &[&str] = &["acl.default_policy", "acl_default_policy"];
const GUARDS_LISTS: &[&str] = &["acl.enable_key_list_policy", "acl_enable_key_list_policy"];
const HAS_PAGE: &[&str] = &["ui_config.enabled", "ui"];
const MANAGEMENT: &[&str] = &["acl.tokens.initial_management", "acl.tokens.master", "acl_master_token"];
const RECOVERY: &[&str] = &["acl.tokens.agent_recovery", "acl.tokens.agent_master", "acl_agent_master_token"];
const DEFAULT: &[&str] = &["acl.tokens.default", "acl_token"];
const DNS: &[&str] = &["acl.tokens.dns"];

/// Consul's built-in policies, each with the level that it grants for everything.
const BUILT_IN: [(&str, Level); 2] =
    [("global-management", Level::Write), ("builtin/global-read-only", Level::Read)];
/// The fields of Consul's tokens that neither grant nor limit anything, in normalised form.
const DESCRIPTIVE: [&str; 7] =
    ["accessorid", "description", "local", "createtime", "hash", "createindex", "modifyindex"];

impl RestrictionFiles {
    /// Applies a setting. Returns `false` if `name` is not one of this module's.
    pub(super) fn set(&mut self, name: &str, value: &Value) -> Result<bool, NotApplied> {
        let text = || read::<String>(value, "a string");
        let texts = || read::<Vec<String>>(value, "a list of strings");
        let is_in = |settings: &[&[&str]]| settings.iter().any(|names| names.contains(&name));
        match name {
            "http_config.block_endpoints" => self.blocked.extend(texts()?),
            "http_config.allow_write_http_from" => {
                let networks: Option<Vec<_>> = texts()?.iter().map(|text| Network::parse(text)).collect();
                self.writers.extend(networks.ok_or_else(|| invalid("networks such as 10.0.0.0/8"))?);
            }
            // In Consul, this setting enables ACLs whatever its value is.
            "acl_datacenter" => drop(self.flags.insert(name.to_owned(), text().map(|_| true)?)),
            _ if is_in(&[DENIES]) => match &*text()? {
                policy @ ("allow" | "deny") => drop(self.flags.insert(name.to_owned(), policy == "deny")),
                _ => return Err(invalid("allow or deny")),
            },
            _ if is_in(&[ENABLED, GUARDS_LISTS, HAS_PAGE]) => {
                self.flags.insert(name.to_owned(), read(value, "true or false")?);
            }
            _ if is_in(&[MANAGEMENT, RECOVERY, DEFAULT, DNS]) => match &*text()? {
                "" => drop(self.token_ids.remove(name)),
                secret => drop(self.token_ids.insert(name.to_owned(), token_id(secret))),
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn has_acls(&self) -> bool {
        first(&self.flags, ENABLED) == Some(true)
    }

    pub(super) fn add_policy(&mut self, name: &str, policy: &Value) -> Result<(), FieldError> {
        if built_in(name).is_some() || self.policies.contains_key(name) {
            return Err(FieldError::new("", format!("there is already a policy {name:?}: rename the file")));
        }
        self.policies.insert(name.to_owned(), Rules::parse(policy)?);
        Ok(())
    }

    /// Adds a token in the format of Consul's API. Its policies must have been added.
    pub(super) fn add_token(&mut self, token: &Value) -> Result<(), FieldError> {
        let (mut id, mut rules) = (None, Rules::default());
        for (field, value) in blocks("", token)? {
            match &*normalise(field) {
                "secretid" => id = value.as_str().filter(|secret| !secret.is_empty()).map(token_id),
                _ if value.is_null() || value.as_array().is_some_and(Vec::is_empty) => {}
                "policies" => {
                    let links = value.as_array().ok_or_else(|| FieldError::new(field, "expected a list"))?;
                    for link in links {
                        rules.merge(&self.policy(field, link)?);
                    }
                }
                known if DESCRIPTIVE.contains(&known) => {}
                _ => {
                    return Err(FieldError::new(
                        field,
                        "not supported: a token has `SecretID` and `Policies`",
                    ));
                }
            }
        }
        let id = id.ok_or_else(|| FieldError::new("SecretID", "expected the token's secret, as a string"))?;
        if self.tokens.insert(id, rules).is_some() {
            return Err(FieldError::new("SecretID", "another file has the same secret"));
        }
        Ok(())
    }

    /// The rules of a policy that is given by its name, or by an object with a `Name`.
    fn policy(&self, field: &str, link: &Value) -> Result<Rules, FieldError> {
        let name = match link.as_str() {
            Some(name) => name.to_owned(),
            None => Fields::of(field, link)?.text("Name")?,
        };
        let found = self.policies.get(&name).cloned();
        found.or_else(|| built_in(&name)).ok_or_else(|| {
            let remedy = if name.contains('/') {
                format!("name a file in policies/, or {}", BUILT_IN.map(|(name, _)| name).join(" or "))
            } else {
                format!("add policies/{name}.hcl")
            };
            FieldError::new(field, format!("there is no policy {name:?}: {remedy}"))
        })
    }

    pub(super) fn finish(self, warnings: &mut Vec<String>) -> Result<Restrictions, String> {
        let is_enabled = first(&self.flags, ENABLED);
        // In Consul, the servers could still enforce the policy.
        if is_enabled.is_none() && first(&self.flags, DENIES) == Some(true) {
            return Err("the default policy deny needs ACLs: set acl.enabled to true or false".to_owned());
        }
        if is_enabled != Some(true) {
            let names = self.flags.keys().chain(self.token_ids.keys());
            let unused = names.filter(|name| name.starts_with("acl") && *name != "acl.enabled");
            warnings.extend(unused.map(|name| format!("{name}: ignored, because acl.enabled is not true")));
        }
        Ok(Restrictions {
            acl: self.has_acls().then(|| self.acl(warnings)),
            hides_page: first(&self.flags, HAS_PAGE) == Some(false),
            blocked: self.blocked,
            writers: self.writers,
        })
    }

    fn acl(&self, warnings: &mut Vec<String>) -> Acl {
        let default = first(&self.token_ids, DEFAULT).unwrap_or_else(|| token_id(ANONYMOUS));
        let mut acl = Acl {
            denies: first(&self.flags, DENIES) == Some(true),
            guards_lists: first(&self.flags, GUARDS_LISTS) == Some(true),
            tokens: self.tokens.clone().into_iter().collect(),
            dns: first(&self.token_ids, DNS).unwrap_or_else(|| default.clone()),
            default,
        };
        acl.tokens.entry(token_id(ANONYMOUS)).or_default();
        let recovery = Rules::on_all([(Resource::Agent, Level::Write), (Resource::Node, Level::Read)]);
        for (names, rules) in [(MANAGEMENT, Rules::global(Level::Write)), (RECOVERY, recovery)] {
            if let Some(id) = first(&self.token_ids, names) {
                acl.tokens.entry(id).or_default().merge(&rules);
            }
        }
        for names in [DEFAULT, DNS] {
            if first(&self.token_ids, names).is_some_and(|id| !acl.tokens.contains_key(&id)) {
                let name = names[0];
                warnings.push(format!("{name}: no file in tokens/ has this secret, so its requests fail"));
            }
        }
        acl
    }
}

fn built_in(name: &str) -> Option<Rules> {
    BUILT_IN.into_iter().find(|(known, _)| *known == name).map(|(_, level)| Rules::global(level))
}

/// The value of the first of these settings that is present.
fn first<T: Clone>(values: &SortedMap<String, T>, names: &[&str]) -> Option<T> {
    names.iter().find_map(|name| values.get(*name)).cloned()
}
