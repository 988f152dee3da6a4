//! Reads service definitions from a file or from all files in a folder.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use ovid_agent::text::print_note;
use ovid_grid::grid::read_as;

use crate::daemon::files::ServiceFiles;
use crate::daemon::model::Command;

/// Returns the commands that register everything in `path`. On failure, the error lists every problem in
/// every file, with its position.
pub(crate) fn read_services(path: &Path) -> anyhow::Result<Vec<Command>> {
    let (mut files, mut errors) = (ServiceFiles::default(), Vec::new());
    let (readable, skipped) = files_in(path).with_context(|| format!("cannot read {}", path.display()))?;
    for file in skipped {
        print_note(&format!(
            "ovid: {} is skipped: services are read only from .json and .toml files",
            file.display()
        ));
    }
    for file in readable {
        let name = file.display().to_string();
        if let Err(error) = read_as(&file, |text, format| files.add(&name, text, format)) {
            errors.push(error.to_string());
        }
    }
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    files.into_commands().map_err(anyhow::Error::msg)
}

/// Returns `path` itself if it is a file, otherwise the folder's `.json` and `.toml` files sorted by name.
/// Also returns the folder's other entries, except hidden ones.
fn files_in(path: &Path) -> std::io::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    if !path.is_dir() {
        return Ok((vec![path.to_owned()], Vec::new()));
    }
    let (mut files, mut skipped) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let end = file.extension().unwrap_or_default().to_ascii_lowercase();
        // Checking the extension also skips the backup files that editors and package managers leave behind.
        if (end == "json" || end == "toml") && file.is_file() {
            files.push(file);
        } else if !file.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".") {
            skipped.push(file);
        }
    }
    files.sort();
    skipped.sort();
    Ok((files, skipped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_a_folder_are_read_and_all_errors_reported() {
        let folder = tempfile::tempdir().expect("a folder");
        let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("written");
        write("b.json", r#"{"service": {"name": "web", "port": 80}}"#);
        write("a.toml", "[check]\nname = \"web\"\nservice_id = \"web\"\nttl = \"10s\"");
        write("a.toml~", "no service");
        let commands = read_services(folder.path()).expect("valid");
        assert!(
            matches!(&commands[..], [Command::Register { .. }, Command::RegisterCheck { .. }]),
            "{commands:?}"
        );
        assert_eq!(read_services(&folder.path().join("b.json")).expect("valid").len(), 1);
        write("c.json", r#"{"service": {"nam": "db"}}"#);
        write("d.json", r#"{"services": [{"name": "web"}]}"#);
        let error = read_services(folder.path()).expect_err("mistakes").to_string();
        for part in
            ["c.json:1:", "service.nam: unknown", "d.json:1:", "b.json defines a service with the id \"web\""]
        {
            assert!(error.contains(part), "{part} in {error}");
        }
        assert!(read_services(&folder.path().join("e")).is_err());
    }
}
