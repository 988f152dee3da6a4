//! The system file for which a Compose file stands, and which `--init` writes beside one.

use std::fs;
use std::path::{Path, PathBuf};

use ovid_images::compose::default_files;
use ovid_shell::parent;
use serde_json::json;

use crate::file::document;

/// The Compose file in the folder of a system file.
pub(crate) fn compose_beside(file: &Path) -> Option<PathBuf> {
    Some(file.with_file_name(default_files(parent(file)).first()?))
}

pub(super) fn is_compose(path: &Path, source: &str) -> bool {
    let has_services =
        source.lines().any(|line| line.trim_start().trim_start_matches(['{', '"']).starts_with("services"));
    let has_name =
        path.extension().is_some_and(|it| ["yaml", "yml", "json"].iter().any(|&other| it == other));
    (has_services || has_name)
        && path.extension().is_none_or(|it| it != "toml")
        && document::parse(source).is_err()
}

/// The general keys for a Compose file. As in Compose, only the usual name brings its override file along.
pub(super) fn keys(compose: &Path) -> String {
    let (name, usual) =
        (compose.file_name().unwrap_or_default().to_string_lossy(), default_files(parent(compose)));
    // These values are TOML too.
    let files = if usual.len() > 1 && usual[0] == name { json!(usual) } else { json!(name) };
    let comment = if compose.with_file_name("images.tar").exists() { "" } else { "# " };
    format!(include_str!("implied/system.toml.in"), compose = files, comment = comment)
}

/// The whole file, and the suite in it if the project has one.
pub(crate) fn with_suite(compose: &Path) -> (String, Option<String>) {
    let suite = find_suite(parent(compose));
    let comment = if suite.is_some() { "" } else { "# " };
    let command = json!(suite.as_deref().unwrap_or("pytest tests/e2e"));
    (
        keys(compose) + &format!(include_str!("implied/suite.toml.in"), command = command, comment = comment),
        suite,
    )
}

/// Only a folder for end-to-end tests counts. Unit tests would not reach the services.
fn find_suite(project: &Path) -> Option<String> {
    let folders =
        ["tests/", "test/", ""].into_iter().flat_map(|outer| KINDS.map(|kind| format!("{outer}{kind}")));
    folders.into_iter().find_map(|folder| {
        let entries = fs::read_dir(project.join(&folder)).ok()?.flatten();
        let names: Vec<_> = entries.filter_map(|it| it.file_name().into_string().ok()).collect();
        let has = |start: &str, end: &str| names.iter().any(|it| it.starts_with(start) && it.ends_with(end));
        if has("test_", ".py") || has("", "_test.py") {
            Some(format!("python3 -m pytest {folder}"))
        } else {
            (has("", "_test.go") && project.join("go.mod").is_file())
                .then(|| format!("go test ./{folder}/..."))
        }
    })
}

const KINDS: [&str; 7] =
    ["e2e", "end_to_end", "integration", "acceptance", "smoke", "e2e_tests", "integration_tests"];
