//! Writes a configuration as one line of JSON, the form in which it is sent to running servers.

use ovid_agent::grid::BoxAddress;
use ovid_log::replicated::LOG_ROUTE;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::{BOX_TYPE, BoxSettings, Configuration, Entry, TlsSettings, control};

impl Configuration {
    /// The configuration as one line of JSON, which [`super::read`] accepts.
    pub fn to_line(&self) -> String {
        let mut entries: Map<String, Value> =
            self.agents.iter().map(|(id, entry)| (id.to_string(), agent(entry))).collect();
        let mut number = 0;
        for (on, settings) in &self.settings {
            // The id of the original settings entry is not stored. Any id that no agent uses will do.
            let id = loop {
                number += 1;
                let id = format!("{BOX_TYPE}{number}");
                if !entries.contains_key(&id) {
                    break id;
                }
            };
            entries
                .insert(id, json!({"type": BOX_TYPE, "box": on.to_string(), "attrs": attrs(*on, settings)}));
        }
        Value::Object(entries).to_string()
    }

    /// A digest of the parts that must be the same on every machine: the agents, and who may read the status
    /// pages. The attributes that the command line of one chat server may set are left out.
    pub(crate) fn digest(&self) -> String {
        let mut hash = Sha256::new();
        for (id, entry) in &self.agents {
            let mut entry = entry.clone();
            entry.attrs.0.retain(|name, _| entry.kind != "messenger" || !PER_SERVER.contains(&&**name));
            hash.update(format!("{id} {}\n", agent(&entry)));
        }
        for (on, settings) in &self.settings {
            if let Some(http) = &settings.http {
                hash.update(format!("{on} {}\n", http.to_json()));
            }
        }
        format!("{:016x}", u64::from_be_bytes(*hash.finalize().first_chunk().expect("32 bytes")))
    }
}

const PER_SERVER: [&str; 4] = ["http", "irc", "quirks", "discovery"];

fn agent(entry: &Entry) -> Value {
    let targets = |(name, targets): (&String, &super::RouteTargets)| {
        let ports = targets.0.iter().map(|(id, port)| (id.to_string(), Value::from(port.0)));
        (name.clone(), Value::Object(ports.collect()))
    };
    // Omit the route between the members of a log, because parsing adds it again.
    let written = entry.routes.iter().filter(|(name, _)| !(entry.is_replicated() && *name == LOG_ROUTE));
    let routes: Map<String, Value> = written.map(targets).collect();
    json!({"type": entry.kind, "box": entry.on.to_string(), "attrs": entry.attrs, "routes": routes})
}

impl TlsSettings {
    /// Serializes the settings in the format of a configuration file.
    pub(super) fn to_json(&self) -> Value {
        let mut tls = json!({
            "certificate": self.certificate,
            "key": self.key,
            "authority": self.authority,
            "links": self.links,
        });
        if !self.names.is_empty() {
            tls["names"] = json!(self.names);
        }
        tls
    }
}

fn attrs(on: BoxAddress, settings: &BoxSettings) -> Value {
    let mut attrs = json!({
        "data": settings.data,
        "loss": settings.loss.to_string(),
        "duplicate": settings.duplicate.to_string(),
        "delay_ms": u64::try_from(settings.delay.as_millis()).unwrap_or(u64::MAX),
    });
    // Omit the default control address. Boxes on different machines can have the same default, and earlier
    // versions reject a configuration that lists one control address for several boxes.
    if settings.control != Some(control::default_of(on)) {
        attrs["control"] = settings.control.map_or(Value::Bool(false), |at| Value::String(at.to_string()));
    }
    if let Some(seed) = settings.seed {
        attrs["seed"] = seed.into();
    }
    if let Some(tls) = &settings.tls {
        attrs["tls"] = tls.to_json();
    }
    if settings.plain {
        attrs["plain"] = Value::Bool(true);
    }
    if let Some(http) = &settings.http {
        attrs["http"] = http.to_json();
    }
    if let Some(name) = &settings.name {
        attrs["name"] = name.as_str().into();
    }
    attrs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Format, read};

    #[test]
    fn the_digest_covers_secrets_but_not_the_flags_of_one_chat_server() {
        let digest = |more: Value| {
            let text = r#"{"c": {"type": "dummy", "box": "127.0.0.1:1", "attrs": {"log": "local"}}}"#;
            let mut configuration = read(text, Format::Json, &crate::stand_ins::registry()).expect("valid");
            let chat = configuration.agents.values_mut().next().expect("an agent");
            chat.kind = "messenger".to_owned();
            chat.attrs.0.extend(more.as_object().expect("attributes").clone());
            configuration.digest()
        };
        assert_eq!(digest(json!({})), digest(json!({"quirks": true, "http": "127.0.0.1:3"})));
        assert_ne!(digest(json!({"secret": "old"})), digest(json!({"secret": "new"})));
    }
}
