//! The user's folder: the example that `--init` writes there, and the snapshot from which servers get their
//! copies.

use std::fs::{self, File};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail, ensure};
use ovid_agent::text::{listed, print_result};

use crate::args::SystemArgs;
use crate::document::unknown;
use ovid_maelstrom::cli::virtual_time::command::quoted;

/// Writes the example `name`. Its `system.toml` becomes `file`, and no existing file is replaced.
pub(crate) fn write_example(files: &[(&str, &[u8])], name: &str, file: &Path) -> anyhow::Result<()> {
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

/// Copies the folder of the file, so that editing it during a test changes nothing. Results, reports, our
/// output and `.git` are left out, and all files get the same time: none of these may affect a run.
pub(crate) fn snapshot(args: &SystemArgs, target: &Path) -> anyhow::Result<()> {
    let source = parent(&args.file).canonicalize()?;
    let streams = ["/dev/stdout", "/dev/stderr"].map(PathBuf::from);
    let outputs =
        [Some(&args.store), args.junit.as_ref(), args.json.as_ref(), streams.first(), streams.last()];
    let left_out: Vec<PathBuf> =
        outputs.into_iter().flatten().filter_map(|it| it.canonicalize().ok()).collect();
    let scratch = parent(target).canonicalize()?;
    let (mut entries, mut folders, mut bytes) = (Vec::new(), vec![source.clone()], 0);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))? {
            let entry = entry?;
            let (path, metadata) = (entry.path(), entry.metadata()?);
            if left_out.contains(&path) || path == scratch || path.ends_with(".git") || is_store(&path) {
                continue;
            }
            bytes += metadata.len();
            ensure!(
                entries.len() < FILES_MAX && bytes <= BYTES_MAX,
                "each server gets a copy of {}, which has more than {FILES_MAX} files or {} GiB. Move {} and \
                 what it needs to a folder of their own; symbolic links may point elsewhere",
                source.display(),
                BYTES_MAX >> 30,
                args.file.display()
            );
            folders.extend(metadata.is_dir().then(|| path.clone()));
            entries.push((path, metadata));
        }
    }
    entries.sort_by(|one, other| one.0.cmp(&other.0));
    fs::create_dir(target)?;
    for (path, metadata) in entries {
        let copy = target.join(path.strip_prefix(&source)?);
        copy_entry(&path, &metadata, &source, &copy)
            .with_context(|| format!("cannot copy {}", path.display()))?;
    }
    Ok(())
}

fn copy_entry(path: &Path, metadata: &fs::Metadata, source: &Path, copy: &Path) -> std::io::Result<()> {
    if metadata.is_dir() {
        fs::create_dir(copy)?;
    } else if metadata.is_symlink() {
        // A relative link that leaves the folder would break in a copy.
        let outside = path.canonicalize().ok().filter(|real| !real.starts_with(source));
        symlink(outside.map_or_else(|| fs::read_link(path), Ok)?, copy)?;
    } else if metadata.is_file() {
        fs::copy(path, copy)?;
        fs::set_permissions(copy, fs::Permissions::from_mode(metadata.permissions().mode() & 0o777 | 0o600))?;
        File::open(copy)?.set_modified(SystemTime::UNIX_EPOCH + MODIFIED)?;
    }
    Ok(())
}

/// Whether a folder has the results of a test with another `--store`.
fn is_store(path: &Path) -> bool {
    path.join("latest").is_symlink() && path.join("latest/results.json").exists()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

const MAIN: &str = "system.toml";
const FILES_MAX: usize = 20_000;
const BYTES_MAX: u64 = 4 << 30;
/// Shortly before the virtual calendar starts.
const MODIFIED: Duration = Duration::from_secs(1_700_000_000);
