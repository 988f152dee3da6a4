//! Builds the configuration file for the boxes that a benchmark starts.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value, json};

/// A configuration under construction.
#[derive(Clone, Debug, Default)]
pub struct BoxesFile {
    entries: Map<String, Value>,
}

impl BoxesFile {
    /// Adds an agent to the box whose address is `on`. `attrs` and `routes` must be JSON objects.
    pub fn agent(&mut self, id: &str, kind: &str, on: SocketAddr, attrs: &Value, routes: &Value) {
        let entry = json!({"type": kind, "box": on.to_string(), "attrs": attrs, "routes": routes});
        self.entries.insert(id.to_owned(), entry);
    }

    /// Adds the settings of the box whose address is `on`: its control address and, if given, its data
    /// folder.
    pub fn settings(&mut self, on: SocketAddr, control: SocketAddr, data: Option<&Path>) {
        let mut attrs = json!({"control": control.to_string()});
        // Such a box is on the private network of a chaos run.
        if !on.ip().is_loopback() {
            attrs["plain"] = json!(true);
        }
        if let Some(data) = data {
            attrs["data"] = json!(data);
        }
        let id = format!("box-{}", self.entries.len());
        self.entries.insert(id, json!({"type": "box", "box": on.to_string(), "attrs": attrs}));
    }

    /// Adds or replaces any entry.
    pub fn set(&mut self, id: &str, entry: Value) {
        self.entries.insert(id.to_owned(), entry);
    }

    pub fn text(&self) -> anyhow::Result<String> {
        serde_json::to_string_pretty(&self.entries).context("cannot write the configuration")
    }

    /// Writes the file.
    pub fn write(self, path: &Path) -> anyhow::Result<()> {
        std::fs::write(path, self.text()? + "\n").with_context(|| format!("cannot write {}", path.display()))
    }
}
