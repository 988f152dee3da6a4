//! Gets the output of `docker compose config --format json`, from Compose or from a saved file.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use ovid_agent::text::{print_note, printable};
use ovid_shell::parent;
use serde_json::Value;

use super::{Settings, relocation};
use crate::tools;

/// The project and its folder. The paths of its own files are relative.
pub(super) fn read(settings: &Settings<'_>) -> anyhow::Result<(Value, PathBuf)> {
    let files = settings.prepared.map_or_else(|| settings.files.clone(), |it| vec![it.to_owned()]);
    let first = files.first().context("`compose` must name a file")?;
    for path in &files {
        ensure!(path.is_file(), "there is no file {}", path.display());
    }
    let is_saved = is_saved(settings);
    let text = if is_saved {
        read_text(first).with_context(|| format!("cannot read {}", first.display()))?
    } else {
        let (text, warnings) = ask_compose(settings, None)?;
        let warnings = warnings.lines().filter(|it| !it.contains("`version` is obsolete"));
        warnings.for_each(|line| print_note(&printable(line, "")));
        text
    };
    // Compose doubles every dollar sign, so that its output is a Compose file again.
    let mut document: Value = serde_json::from_str(&text.replace("$$", "$"))
        .with_context(|| format!("{}: {NOT_RESOLVED}", first.display()))?;
    ensure!(document["services"].is_object(), NOT_RESOLVED);
    let folder = parent(first).canonicalize()?;
    relocation::make_relative(&mut document, &folder, is_saved);
    Ok((document, folder))
}

/// A variable from the environment, or else from the files that Compose reads.
pub(super) fn variable(settings: &Settings<'_>, name: &str) -> Option<String> {
    let is_plain = name.len() < 256 && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
    std::env::var(name).ok().or_else(|| {
        let question = (is_plain && !is_saved(settings)).then(|| format!("x-ovid: '${{{name}?}}'"))?;
        let (text, _) = ask_compose(settings, Some(&question)).ok()?;
        Some(serde_json::from_str::<Value>(&text).ok()?["x-ovid"].as_str()?.replace("$$", "$"))
    })
}

fn is_saved(settings: &Settings<'_>) -> bool {
    settings.prepared.is_some()
        || matches!(&settings.files[..], [file] if file.extension().is_some_and(|it| it.eq_ignore_ascii_case("json")))
}

/// PowerShell redirects into UTF-16.
fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let length = File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= BYTES_MAX, "it is larger than 16 MiB");
    let wide = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes)?,
        _ => String::from_utf8(bytes)?,
    };
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns the configuration and the warnings. `addition` is the text of a further file.
fn ask_compose(settings: &Settings<'_>, addition: Option<&str>) -> anyhow::Result<(String, String)> {
    let files: Vec<_> = settings.files.iter().map(|path| path.to_string_lossy()).collect();
    let mut arguments: Vec<_> = files.iter().flat_map(|path| ["--file", path]).collect();
    arguments.extend(addition.iter().flat_map(|_| ["--file", "-"]));
    arguments.extend(settings.profiles.iter().flatten().flat_map(|name| ["--profile", name]));
    let env_files: Vec<_> = settings.env_files.iter().map(|path| path.to_string_lossy()).collect();
    arguments.extend(env_files.iter().flat_map(|path| ["--env-file", path]));
    arguments.extend(["config", "--format", "json"]);
    let mut failures = String::new();
    for program in [&["docker", "compose"][..], &["docker-compose"], &["podman", "compose"]] {
        match tools::output_for(&[program, &arguments].concat(), addition.unwrap_or_default()) {
            Ok(output) => return Ok(output),
            Err(error) => {
                let why = format!("{error:#}");
                // Docker without the plugin prints its whole help.
                let why = why.split("\n\nUsage").next().unwrap_or_default().replace('\n', "\n    ");
                failures.extend(["\n  ", &program.join(" "), ": ", &why]);
            }
        }
    }
    bail!(
        "Compose could not read {}. Where Compose 2 or later is not installed, name a file from `docker \
         compose config --format json >compose.json` instead.{failures}",
        files.join(" and ")
    )
}

pub(super) const NOT_RESOLVED: &str = "this is not the output of `docker compose config --format json`";
const BYTES_MAX: u64 = 16 << 20;
