//! The example that `--init` writes into the user's folder.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ovid_agent::text::{listed, print_result};
use ovid_shell::{parent, quoted, unknown};

use crate::file::implied;

/// Writes an example, or without a `name` and beside a Compose file, a system file for that project.
pub(crate) fn init(files: &[(&str, &[u8])], name: Option<&str>, file: &Path) -> anyhow::Result<()> {
    let Some(compose) = implied::compose_beside(file).filter(|_| name.is_none()) else {
        return write_example(files, name.unwrap_or("register"), file);
    };
    let (text, suite) = implied::with_suite(&compose);
    // The file only names the project, whose variables Compose resolves in each run.
    File::create_new(file)
        .and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()))
        .with_context(|| format!("cannot write {}", file.display()))?;
    let name = quoted(&file.to_string_lossy());
    let suite = suite.map_or_default(|command| format!(", with the suite `{command}`"));
    Ok(print_result(&format!("Wrote {name}{suite}. Build or pull the images, and run:\n  ovid test {name}"))?)
}

/// Writes the example `name`. Its `system.toml` becomes `file`, and no existing file is replaced.
fn write_example(files: &[(&str, &[u8])], name: &str, file: &Path) -> anyhow::Result<()> {
    let examples = files.iter().filter_map(|(path, bytes)| {
        let (example, name) = path.strip_prefix("examples/systems/")?.split_once('/')?;
        Some((example, if name == MAIN { file.to_owned() } else { file.with_file_name(name) }, *bytes))
    });
    let chosen: Vec<_> = examples.clone().filter(|(example, ..)| *example == name).collect();
    if chosen.is_empty() {
        let mut names: Vec<_> = examples.map(|(example, ..)| example).collect();
        names.dedup();
        bail!(unknown("example", name, &names));
    }
    for (place, (_, path, _)) in chosen.iter().enumerate() {
        ensure!(
            chosen[..place].iter().all(|other| other.1 != *path),
            "the example has its own {}",
            path.display()
        );
        let advice = "name a file in another folder, as in `ovid test --init example/system.toml`";
        ensure!(path.symlink_metadata().is_err(), "{} exists; {advice}", path.display());
    }
    for (_, path, bytes) in &chosen {
        let mode = if bytes.starts_with(b"#!") { 0o777 } else { 0o666 };
        fs::create_dir_all(parent(path))
            .and_then(|()| File::options().write(true).create_new(true).mode(mode).open(path))
            .and_then(|mut file| std::io::Write::write_all(&mut file, bytes))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let names = listed(chosen.iter().map(|(_, path, _)| path.display()));
    Ok(print_result(&format!(
        "Wrote {names}. To run the test:\n  ovid test {}",
        quoted(&file.to_string_lossy())
    ))?)
}

const MAIN: &str = "system.toml";
