//! What the grader needs to know of a system file to load a lab. `lab/system_outline.py` reads it.
//!
//! Only the syntax is checked, and no other file is opened: the text may come from a student's folder, and
//! the images and Compose files that it names may belong to an upload. A run reports all other mistakes.

use std::io;

use anyhow::Context as _;
use ovid_agent::text::print_result;
use ovid_suites::ends_with_known_runner;
use serde_json::{Value, json};

use crate::file::document::{self, Item};

/// Prints the outline of the text on standard input, or its mistake.
pub(crate) fn print() -> anyhow::Result<()> {
    let source = io::read_to_string(io::stdin()).context("cannot read the system file on standard input")?;
    let source = document::plain(&source);
    let outline = match document::parse(&source) {
        Ok(root) => outline(Item::root(&source, &root)),
        Err(mistake) => json!({"error": mistake.what, "line": mistake.line}),
    };
    Ok(print_result(&outline.to_string())?)
}

fn outline(root: Item<'_>) -> Value {
    let keys = |path| entries(root, path).iter().map(|item| item.key).collect::<Vec<_>>();
    let pair = |item: Item<'_>| (item.key.to_owned(), texts(item).join(" "));
    let list = |key| find(root, &[key]).map_or_default(texts);
    let test = entries(root, &["test"]).into_iter().filter(|item| item.key != "cases");
    let cases: Vec<_> = entries(root, &["test", "cases"]).into_iter().map(pair).collect();
    let with_runners: Vec<_> =
        cases.iter().filter(|(_, line)| ends_with_known_runner(line)).map(|(name, _)| name).collect();
    let suite = find(root, &["test", "suite"]).map_or_default(texts).join(" ");
    // The entries of a table are pairs, because a JSON object would lose the order of the file.
    json!({
        "keys": keys(&[]),
        "test": test.map(pair).collect::<Vec<_>>(),
        "cases": cases,
        "cases_with_runners": with_runners,
        "suite_has_runner": ends_with_known_runner(&suite),
        "images": list("images"),
        "compose": list("compose"),
        "profiles": list("profiles"),
        "images_with_commands": keys(&["containers", "commands"]),
    })
}

fn find<'a>(root: Item<'a>, path: &[&str]) -> Option<Item<'a>> {
    path.iter().try_fold(root, |table, key| table.entries().ok()?.into_iter().find(|item| item.key == *key))
}

/// Empty unless `path` leads to a table.
fn entries<'a>(root: Item<'a>, path: &[&str]) -> Vec<Item<'a>> {
    find(root, path).and_then(|table| table.entries().ok()).unwrap_or_default()
}

/// All strings, numbers and booleans inside a value.
fn texts(item: Item<'_>) -> Vec<String> {
    let parts = if item.is_list() { Ok(item.list()) } else { item.entries() };
    match parts {
        Ok(parts) => parts.into_iter().flat_map(texts).collect(),
        Err(_) => vec![item.text().unwrap_or(item.spelling()).to_owned()],
    }
}
