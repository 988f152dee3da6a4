//! Chooses the files with which the hosts start: the user's folder, and that of `--server-folder`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ovid_cluster::{Folders, Omissions, ServerFolder};
use ovid_search::Results;
use ovid_shell::parent;

use crate::args::SystemArgs;
use crate::file::System;
use crate::saved;

/// They lack results, reports, our output and `.git`: none of these may affect a run. `scratch` gets copies
/// of the files that are used.
pub(crate) fn of(args: &SystemArgs, system: &System, scratch: &Path) -> anyhow::Result<Folders> {
    let source = parent(&args.file).canonicalize()?;
    let omissions = Omissions { scratch: scratch.to_owned(), outputs: outputs(args, scratch), is_foreign };
    let cache = ovid_images::image::cache::location().and_then(|it| it.canonicalize().ok());
    let image = omissions.image(&source, cache.as_slice()).context("cannot read the folder of the file")?;
    let own =
        args.server_folder.as_ref().map(|given| server_folder(given, args, system, &source, &omissions));
    Ok(Folders { server_folder: own.transpose()?, source, image, omissions })
}

fn server_folder(
    given: &Path,
    args: &SystemArgs,
    system: &System,
    source: &Path,
    omissions: &Omissions,
) -> anyhow::Result<ServerFolder> {
    let unreadable = || format!("cannot read the --server-folder {}", given.display());
    let own = given.canonicalize().with_context(unreadable)?;
    ensure!(!system.servers.is_empty(), "--server-folder needs a file with [servers]");
    let inputs = [source.to_owned(), args.file.clone()].into_iter();
    let inputs = inputs.chain(system.test.folder.iter().map(|template| source.join(template)));
    let mut hidden = omissions.outputs.clone();
    hidden.extend(inputs.filter_map(|path| path.canonicalize().ok()));
    hidden.retain(|path| path.is_dir() || path.is_file());
    for path in &hidden {
        ensure!(
            *path != own && path.parent().is_some(),
            "{} cannot be hidden from the servers; give the test and the servers each a folder of its own",
            path.display()
        );
    }
    let image = omissions.image(&own, &hidden).with_context(unreadable)?;
    Ok(ServerFolder { source: own, image, hidden })
}

/// The canonical paths to which the command writes.
fn outputs(args: &SystemArgs, scratch: &Path) -> Vec<PathBuf> {
    let outputs = [&args.store, scratch, Path::new("/dev/stdout"), Path::new("/dev/stderr")];
    let outputs = outputs.into_iter().chain(args.junit.as_deref()).chain(args.json.as_deref());
    outputs.filter_map(|it| it.canonicalize().ok()).collect()
}

/// Whether a path has Git's data, saved failures or the results of another test.
fn is_foreign(path: &Path) -> bool {
    path.ends_with(".git") || path.ends_with(saved::FOLDER) || Results::is_store(path)
}
