//! Reads configuration files and implements `ovid gossip validate`.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use ovid_agent::text::{self, print_note};
use ovid_grid::grid::read_as;
use ovid_server::config::Finding;

use super::commands::{print, print_json};
use crate::daemon::files::{Configured, ServiceFiles};

#[derive(Debug, Args)]
pub struct ValidateArgs {
    /// Configuration files in Consul's format, or folders of such files
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Print the services, checks and tags as JSON
    #[arg(long)]
    json: bool,
}

const FILES_MAX: usize = 8192;
const HCL_BYTES_MAX: u64 = 8 << 20;

pub(super) fn validate(args: &ValidateArgs) -> anyhow::Result<()> {
    let Configured { host, settings, warnings, .. } = super::serve::validate(&args.paths)?;
    print_warnings(&warnings);
    if args.json {
        return print_json(&host);
    }
    let (services, checks) = (host.services.len(), host.all_checks().count());
    let names: Vec<&str> = settings.names().chain((!host.tags.is_empty()).then_some("node_meta")).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    print(&format!("services: {services}\nchecks: {checks}\nsettings: {names}\n"))
}

/// Reads files and folders in order. On failure, the error lists every problem in every file, with its
/// position. `numbers_as_consul` is described in [`ServiceFiles`].
pub(super) fn read_files(paths: &[PathBuf], numbers_as_consul: bool) -> anyhow::Result<Configured> {
    let (mut files, mut errors, mut skipped) = (ServiceFiles::new(numbers_as_consul), Vec::new(), Vec::new());
    for path in paths {
        let readable =
            files_in(path, &mut skipped).with_context(|| format!("cannot read {}", path.display()))?;
        errors.extend(
            readable.iter().filter_map(|file| add(&mut files, file).err()).map(|why| format!("{why:#}")),
        );
    }
    if files.has_acls() {
        errors.extend(add_acl_files(&mut files, &mut skipped)?);
    }
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    let mut configured = files.finish().map_err(anyhow::Error::msg)?;
    let skipped = skipped.iter().map(|file| {
        let read =
            "only .hcl, .json and .toml files are read, and with ACLs the subfolders policies and tokens";
        format!("{} is skipped: {read}", file.display())
    });
    configured.warnings.extend(skipped);
    Ok(configured)
}

pub(super) fn print_warnings(warnings: impl IntoIterator<Item = impl AsRef<str>>) {
    for warning in warnings {
        print_note(&format!("ovid: {}", warning.as_ref()));
    }
}

fn add(files: &mut ServiceFiles, file: &Path) -> anyhow::Result<()> {
    let name = file.display().to_string();
    if !has_extension(file, "hcl") {
        return Ok(read_as(file, |text, format| files.add_document(&name, text, format))?);
    }
    add_text(file, |text| files.add_hcl(&name, text))
}

/// Reads the subfolders `policies` and `tokens`, which it takes from `skipped`. Consul does not read
/// subfolders, so the same configuration folder stays valid for it. Returns the errors in the files.
fn add_acl_files(files: &mut ServiceFiles, skipped: &mut Vec<PathBuf>) -> anyhow::Result<Vec<String>> {
    let mut errors = Vec::new();
    for kind in ["policies", "tokens"] {
        for folder in skipped.extract_if(.., |path| path.ends_with(kind) && path.is_dir()).collect::<Vec<_>>()
        {
            for file in
                files_in(&folder, skipped).with_context(|| format!("cannot read {}", folder.display()))?
            {
                let name = file.file_stem().unwrap_or_default().to_string_lossy();
                let add = |text: &str| {
                    if kind == "tokens" { files.add_token(text) } else { files.add_policy(&name, text) }
                };
                errors.extend(add_text(&file, add).err().map(|why| format!("{why:#}")));
            }
        }
    }
    Ok(errors)
}

fn add_text(file: &Path, add: impl FnOnce(&str) -> Result<(), Vec<Finding>>) -> anyhow::Result<()> {
    let name = file.display();
    let text = read_text(file).with_context(|| format!("cannot read the configuration {name}"))?;
    add(&text).map_err(|findings| {
        let lines: Vec<String> = findings.iter().map(|finding| format!("{name}:{finding}")).collect();
        anyhow!("the configuration {name} is invalid\n{}", lines.join("\n"))
    })
}

/// Unlike [`read_as`], this accepts a file that contains only comments, because Consul's packages install
/// such a file.
fn read_text(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let length = fs::File::open(file)?.take(HCL_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= HCL_BYTES_MAX, "it is larger than {HCL_BYTES_MAX} bytes");
    text::plain(&bytes).map_err(|error| anyhow!("{error}"))
}

/// Returns `path` itself if it is a file, otherwise the folder's configuration files sorted by name. Adds the
/// folder's other entries to `skipped`, except hidden ones.
fn files_in(path: &Path, skipped: &mut Vec<PathBuf>) -> anyhow::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path)?.take(FILES_MAX + 1).map(|entry| entry.map(|entry| entry.path()));
    let mut entries: Vec<PathBuf> = entries.collect::<Result<_, _>>()?;
    ensure!(entries.len() <= FILES_MAX, "it has more than {FILES_MAX} entries");
    entries.sort();
    let mut files = Vec::new();
    for file in entries {
        let is_hidden = file.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".");
        // Checking the extension also skips the backup files that editors and package managers leave behind.
        let is_configuration = ["hcl", "json", "toml"].iter().any(|end| has_extension(&file, end));
        // Include a broken symlink, so that reading it fails. Skip it if it is hidden, because editors use
        // such links as lock files.
        if is_configuration && (file.is_file() || !file.exists() && !is_hidden) {
            files.push(file);
        } else if !is_hidden {
            skipped.push(file);
        }
    }
    Ok(files)
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|end| end.eq_ignore_ascii_case(extension))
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
        write("comments.hcl", "# server = true");
        let read = |name: &str| read_files(&[folder.path().join(name)], false);
        let Configured { host, warnings, .. } = read("").expect("valid");
        assert_eq!((host.services.len(), host.checks.len()), (1, 1));
        assert!(matches!(&warnings[..], [only] if only.contains("a.toml~ is skipped")), "{warnings:?}");
        assert_eq!(read("b.json").expect("valid").host.checks, []);
        write("c.json", r#"{"service": {"nam": "db"}}"#);
        write("d.hcl", "service {");
        std::os::unix::fs::symlink("gone", folder.path().join("e.json")).expect("a link");
        let error = read("").expect_err("mistakes").to_string();
        for part in ["c.json:1:", "service.nam: unknown", "d.hcl:1:9: this `{` is never closed", "e.json"] {
            assert!(error.contains(part), "{part} in {error}");
        }
        assert!(read("f").is_err());
    }
}
