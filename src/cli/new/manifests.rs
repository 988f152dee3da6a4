//! Rewrites ovid's manifests for the copy in a builder's crate, as `cargo package` would.
//!
//! Each result stands alone, so the copy builds inside or outside any workspace. It names nothing that is not
//! copied: no tests, no program, and none of the crates that only the features `tester` and `full` need.

use std::fmt::Write as _;

use ovid_server::config::{Document, Format};
use serde_json::{Map, Value, json};

/// Rewrites `manifest`. `root` is the workspace's manifest, and `to_root` the relative path of its folder.
pub(super) fn standalone(manifest: &str, root: &str, to_root: &str) -> String {
    let (own, workspace) = (parse(manifest), parse(root)["workspace"].take());
    let mut package = json!({ "name": own["package"]["name"], "autobins": false, "publish": false });
    for (key, value) in entries(&workspace["package"]) {
        package[key] = value.clone();
    }
    let features =
        entries(&own["features"]).filter(|(name, _)| !["default", "tester", "full"].contains(&name.as_str()));
    let features: Map<_, _> = features.map(|(name, value)| (name.clone(), value.clone())).collect();
    let is_needed = |(name, dependency): &(&String, &Value)| {
        let switch = Value::from(format!("dep:{name}"));
        dependency["optional"] != true || features.values().flat_map(items).any(|it| *it == switch)
    };
    let dependencies = |table: &Value| -> Value {
        let needed = entries(&table["dependencies"]).filter(is_needed);
        needed
            .map(|(name, own)| (name.clone(), inherit(own, &workspace["dependencies"][name], to_root)))
            .collect()
    };
    let mut sections = vec![
        ("package".to_owned(), package),
        ("lib".to_owned(), json!({ "test": false, "doctest": false, "bench": false })),
        ("features".to_owned(), features.clone().into()),
        ("dependencies".to_owned(), dependencies(&own)),
        ("lints".to_owned(), json!({ "rust": { "warnings": "allow", "unexpected_cfgs": "allow" } })),
    ];
    let targets = entries(&own["target"]);
    sections
        .extend(targets.map(|(when, table)| (format!("target.'{when}'.dependencies"), dependencies(table))));
    let mut text = "# Written by `ovid new`. `ovid new --upgrade` replaces this folder.\n".to_owned();
    for (name, table) in sections {
        let _ = writeln!(text, "\n[{name}]\n{}", pairs(&table).join("\n"));
    }
    text
}

/// Merges a crate's entry for a dependency with the workspace's.
fn inherit(own: &Value, shared: &Value, to_root: &str) -> Value {
    let mut merged = if shared.is_string() { json!({ "version": shared }) } else { shared.clone() };
    if let Some(path) = shared["path"].as_str() {
        merged["path"] = format!("{to_root}{path}").into();
    }
    for (key, value) in entries(own).filter(|(key, _)| *key != "workspace") {
        merged[key] = if value.is_array() {
            items(&merged[key]).chain(items(value)).cloned().collect()
        } else {
            value.clone()
        };
    }
    merged
}

fn parse(manifest: &str) -> Value {
    Document::parse(manifest, Format::Toml).expect("Cargo has read it").value().clone()
}

fn entries(table: &Value) -> impl Iterator<Item = (&String, &Value)> {
    table.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// TOML accepts JSON's strings and arrays, but not its objects.
fn pairs(table: &Value) -> Vec<String> {
    let pair = |(key, value): (&String, &Value)| match value {
        Value::Object(_) => format!("{key} = {{ {} }}", pairs(value).join(", ")),
        _ => format!("{key} = {value}"),
    };
    entries(table).map(pair).collect()
}
