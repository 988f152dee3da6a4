//! Reads a nodes file, including the settings that only the chat understands.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;

use ovid_grid::grid::read_as;
use ovid_server::config::{Finding, Format, NodesFile, read_nodes_file};
use serde_json::json;

use crate::service::check_accounts;

/// Like [`read_nodes_file`], but also checks `accounts`. Every server gets a copy of that field, so a mistake
/// would otherwise be reported once per server, and without its line.
pub(super) fn read(text: &str, format: Format) -> Result<NodesFile, Vec<Finding>> {
    let nodes = read_nodes_file(text, format)?;
    let Ok(agents) = nodes.configuration(false, false, |_| Ok::<_, Infallible>(Ipv4Addr::LOCALHOST.into()));
    let mut agents = agents.as_object().into_iter().flat_map(|agents| agents.values());
    let Some(accounts) = agents.find_map(|agent| agent["attrs"].get("accounts")) else { return Ok(nodes) };
    let parts = match accounts.as_object() {
        Some(fields) => {
            fields.iter().map(|(key, value)| (vec!["accounts", key], json!({ key: value }))).collect()
        }
        None => vec![(vec!["accounts"], accounts.clone())],
    };
    let findings = parts.into_iter().filter_map(|(field, value)| {
        let what = check_accounts(value).err()?;
        let (line, column) = position(text, field.last()?);
        Some(Finding { line, column, field: field.into_iter().map(str::to_owned).collect(), what })
    });
    let findings: Vec<Finding> = findings.collect();
    if findings.is_empty() { Ok(nodes) } else { Err(findings) }
}

/// Replaces an error about a file with the findings of [`read`], if it is a nodes file that has any.
pub(super) fn explained(file: &Path, error: anyhow::Error) -> anyhow::Error {
    let findings = read_as(file, read_nodes_file).ok().and_then(|_| read_as(file, read).err());
    findings.map_or(error, Into::into)
}

/// The line and column at which a key first appears outside a comment line.
fn position(text: &str, key: &str) -> (usize, usize) {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim_start().starts_with(['#', '/']));
    lines
        .find_map(|(number, line)| Some((number, line[..line.find(key)?].chars().count() + 1)))
        .unwrap_or((1, 1))
}
