//! The lines of `go test -json`, which `go doc cmd/test2json` describes. Those of several packages are mixed.

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Event {
    pub(crate) action: String,
    #[serde(default)]
    pub(crate) package: String,
    /// `None` if it concerns the whole package.
    pub(crate) test: Option<String>,
    /// A piece of the verbose output, with its newline.
    #[serde(default)]
    pub(crate) output: String,
}

impl Event {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        if !line.starts_with("{\"Time\":") && !line.starts_with("{\"Action\":") {
            return None;
        }
        serde_json::from_str(line).ok().filter(|it: &Self| ACTIONS.contains(&it.action.as_str()))
    }
}

/// A test's own log may be JSON with the same keys.
const ACTIONS: [&str; 8] = ["start", "run", "pause", "cont", "pass", "fail", "skip", "output"];
