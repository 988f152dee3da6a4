//! `ovid new`: writes a crate with the lock service of the tutorial, as the starting point for another
//! service.

mod source;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use ovid_grid::grid::{shell_quote, show};

use self::source::{Source, source};

#[derive(Debug, Args)]
pub(super) struct NewArgs {
    /// The folder to create. Its name is also the name of the crate and of the service
    #[arg(value_name = "NAME")]
    folder: PathBuf,
    /// A checkout of ovid, or the URL of its Git repository [default: a copy of this program's source,
    /// in the crate's folder vendor/ovid]
    #[arg(long, value_name = "DIR|URL")]
    ovid: Option<String>,
}

pub(super) fn run(args: &NewArgs) -> anyhow::Result<ExitCode> {
    let name = name_of(&args.folder)?;
    let Source { dependency, lock_file, files: vendored } = source(args.ovid.as_deref())?;
    let named = |text: &str| text.replace("locks", name);
    let mut files = vec![
        ("Cargo.toml".to_owned(), manifest(name, &dependency)),
        ("src/main.rs".to_owned(), named(include_str!("../../examples/locks/src/main.rs"))),
        (format!("{name}.json"), named(include_str!("../../examples/locks/locks.json"))),
        ("README.md".to_owned(), named(include_str!("../../examples/locks/README.md"))),
        ("rustfmt.toml".to_owned(), include_str!("../../rustfmt.toml").to_owned()),
        (".gitignore".to_owned(), "/target\n/ovid-data\n".to_owned()),
    ];
    files.push(("Cargo.lock".to_owned(), lock_file));
    files.extend(vendored);
    let folder = args.folder.display();
    let is_free =
        !args.folder.exists() || args.folder.read_dir().is_ok_and(|mut files| files.next().is_none());
    ensure!(is_free, "{folder} already exists: choose another name");
    for (file, text) in files {
        let path = args.folder.join(&file);
        let written =
            fs::create_dir_all(path.parent().unwrap_or(&path)).and_then(|()| fs::write(&path, text));
        written.with_context(|| format!("cannot write {folder}/{file}"))?;
    }
    show(&[
        format!("wrote a replicated lock service to {folder}. Next:"),
        format!("  cd {}", shell_quote(&args.folder)),
        "  cargo test".to_owned(),
        format!("  cargo run -- grid up {name}.json"),
    ])?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the folder's name, if Cargo and a configuration both accept it.
fn name_of(folder: &Path) -> anyhow::Result<&str> {
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
    ensure!(
        is_plain && name.len() <= 40,
        "{name:?} is not a valid service name: use up to 40 letters, digits, - and _, and start \
         with a letter"
    );
    ensure!(!RESERVED.contains(&name), "{name:?} is reserved by Cargo or ovid: choose another name");
    Ok(name)
}

fn manifest(name: &str, dependency: &str) -> String {
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
ovid = {{ {dependency}, default-features = false, features = ["service"] }}
serde = "1"

# This crate is not a member of any workspace in a folder above it.
[workspace]
exclude = ["vendor"]

# Debug information doubles the build time. Panics show their line without it.
[profile.dev]
debug = false

# These settings shorten the first build. They affect only dependencies, macros and build scripts.
[profile.dev.package."*"]
incremental = false

[profile.dev.build-override]
codegen-units = 1
debug-assertions = false
overflow-checks = false
"#
    )
}

const RESERVED: [&str; 7] = ["box", "build", "deps", "examples", "incremental", "list", "ovid"];
