//! `ovid new`: writes a crate with the lock service of the tutorial, as the starting point for another
//! service, or upgrades the copy of ovid in such a crate.

mod manifests;
mod source;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, ensure};
use clap::Args;
use ovid_agent::text::print_note;
use ovid_grid::grid::{shell_quote, show};
use ovid_server::config::{Document, Format};

use self::source::{Source, VENDORED, source};

#[derive(Debug, Args)]
pub(super) struct NewArgs {
    /// The folder to create. Its name is also the name of the crate and of the service
    #[arg(value_name = "NAME")]
    folder: PathBuf,
    /// A checkout of ovid, or the URL of its Git repository [default: a copy of this program's source,
    /// in the crate's folder vendor/ovid]
    #[arg(long, value_name = "DIR|URL")]
    ovid: Option<String>,
    /// Replace vendor/ovid in the existing crate NAME with this program's source, and keep the former folder
    /// beside it if it differs
    #[arg(long, conflicts_with = "ovid")]
    upgrade: bool,
}

pub(super) fn run(args: &NewArgs) -> anyhow::Result<ExitCode> {
    if args.upgrade {
        return upgrade(&args.folder);
    }
    let name = name_of(&args.folder)?;
    let place = Place::of(&args.folder, name);
    let Source { dependency, lock_file, files: vendored } = source(args.ovid.as_deref())?;
    let named = |text: &str| text.replace("locks", name);
    let mut files = vec![
        ("Cargo.toml".to_owned(), manifest(name, &dependency, place)),
        ("src/main.rs".to_owned(), named(include_str!("../../examples/locks/src/main.rs"))),
        (format!("{name}.json"), named(include_str!("../../examples/locks/locks.json"))),
        ("README.md".to_owned(), named(include_str!("../../examples/locks/README.md"))),
        ("rustfmt.toml".to_owned(), include_str!("../../rustfmt.toml").to_owned()),
        (".gitignore".to_owned(), "/target\n/ovid-data\n".to_owned()),
    ];
    files.extend((place != Place::Member).then(|| ("Cargo.lock".to_owned(), lock_file)));
    files.extend(vendored);
    let folder = args.folder.display();
    let is_free =
        !args.folder.exists() || args.folder.read_dir().is_ok_and(|mut files| files.next().is_none());
    ensure!(is_free, "{folder} already exists: choose another name");
    write(&args.folder, files)?;
    if place != Place::Member {
        fit_lock_file(&args.folder);
    }
    show(&[
        format!("wrote a replicated lock service to {folder}. Next:"),
        format!("  cd {}", shell_quote(&args.folder)),
        "  cargo test".to_owned(),
        format!("  cargo run -- grid up {name}.json"),
    ])?;
    Ok(ExitCode::SUCCESS)
}

fn upgrade(folder: &Path) -> anyhow::Result<ExitCode> {
    let (shown, copy) = (folder.display(), folder.join(VENDORED));
    let manifest = fs::read_to_string(folder.join("Cargo.toml"));
    let manifest =
        manifest.with_context(|| format!("{shown} is not a crate: name the folder with Cargo.toml"))?;
    // The crate's folder is not the same in all versions. A checkout, unlike a copy, has the manual.
    let is_copy = ["crates/services/service", "crates/service"].iter().any(|it| copy.join(it).exists())
        && !copy.join("docs").exists();
    ensure!(
        is_copy || !copy.exists(),
        "{shown}/{VENDORED} was not written by `ovid new`: move it away first"
    );
    let files = source::copy()?;
    if !is_copy || !holds_only(&copy, &files) {
        // The former copy stays in place until the new one is complete.
        let new = copy.with_extension("upgrade-new");
        let _ = fs::remove_dir_all(&new);
        write(&new, files)?;
        if is_copy {
            keep_former(&copy)?;
        }
        fs::rename(&new, &copy).with_context(|| format!("cannot replace {shown}/{VENDORED}"))?;
    }
    show(&[format!("{shown}/{VENDORED} is now ovid {}", env!("CARGO_PKG_VERSION"))])?;
    if manifest.contains(VENDORED) {
        fit_lock_file(folder);
    } else {
        show(&[format!(
            "to use it, give the dependency ovid in Cargo.toml the source path = \"{VENDORED}\""
        )])?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether `folder` has exactly these files.
fn holds_only(folder: &Path, files: &[(String, String)]) -> bool {
    fn count_files(path: &Path) -> usize {
        match path.read_dir() {
            Ok(entries) if !path.is_symlink() => entries.flatten().map(|it| count_files(&it.path())).sum(),
            _ => 1,
        }
    }
    let is_there =
        |(file, text): &(String, String)| fs::read(folder.join(file)).is_ok_and(|it| it == text.as_bytes());
    count_files(folder) == files.len() && files.iter().all(is_there)
}

/// Moves the former copy aside. This program does not have the source of other versions, so it cannot tell
/// the builder's edits from their differences, and keeps all files.
fn keep_former(copy: &Path) -> anyhow::Result<()> {
    let mut names = (1..=u32::MAX).map(|number| copy.with_file_name(format!("ovid-before-upgrade-{number}")));
    let kept = names.find(|path| path.symlink_metadata().is_err()).context("no name is free")?;
    fs::rename(copy, &kept).with_context(|| format!("cannot move {}", copy.display()))?;
    show(&[format!(
        "the former source is in {}: carry over any changes that you made in it, and then delete it",
        kept.display()
    )])
}

fn write(folder: &Path, files: Vec<(String, String)>) -> anyhow::Result<()> {
    files.into_iter().try_for_each(|(file, text)| {
        let path = folder.join(file);
        let written =
            fs::create_dir_all(path.parent().unwrap_or(&path)).and_then(|()| fs::write(&path, text));
        written.with_context(|| format!("cannot write {}", path.display()))
    })
}

/// Makes the lock file list exactly the crate's dependencies, in the versions that it has. Only Cargo knows
/// which they are, because they depend on features.
fn fit_lock_file(folder: &Path) {
    let update = |options: &[&str], errors: Stdio| {
        let mut cargo = Command::new("cargo");
        cargo.args(["update", "--workspace", "--quiet"]).args(options).current_dir(folder).stderr(errors);
        cargo.status().is_ok_and(|status| status.success())
    };
    if update(&["--offline"], Stdio::null()) {
        return;
    }
    print_note("asking Cargo's registry for the dependencies");
    if !update(&["--config", "net.retry=0"], Stdio::inherit()) {
        print_note(
            "Cargo could not update Cargo.lock: run `cargo update --workspace` before you use --locked",
        );
    }
}

/// How a new crate relates to the Cargo workspaces above it.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Alone,
    Member,
    /// The crate is in the folder of a workspace that does not list it.
    Stranger,
}

impl Place {
    fn of(folder: &Path, name: &str) -> Self {
        let folder = std::path::absolute(folder).unwrap_or_default();
        let mut manifests =
            folder.ancestors().filter_map(|above| fs::read_to_string(above.join("Cargo.toml")).ok());
        let Some(root) = manifests.find(|text| text.contains("[workspace")) else { return Self::Alone };
        let root = Document::parse(&root, Format::Toml).map_or_default(|root| root.value().clone());
        let mut members = root["workspace"]["members"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(serde_json::Value::as_str);
        if members.any(|member| folder.ends_with(member.replace('*', name))) {
            Self::Member
        } else {
            Self::Stranger
        }
    }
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

fn manifest(name: &str, dependency: &str, place: Place) -> String {
    let workspace = match place {
        Place::Alone | Place::Member => "",
        Place::Stranger => {
            "\n# Remove this table to make the crate a member of the workspace above it.\n[workspace]\n"
        }
    };
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
ovid = {{ {dependency}, default-features = false, features = ["service"] }}
serde = "1"
{workspace}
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
