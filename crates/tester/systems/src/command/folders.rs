//! Chooses the files with which the hosts start: the user's folder, its surroundings, and the folder of
//! `--server-folder`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ovid_cluster::{Folders, Inheritance, Omissions, ServerFolder};
use ovid_search::Results;
use ovid_shell::parent;

use crate::args::SystemArgs;
use crate::file::System;
use crate::file::date;
use crate::search::saved;

/// Gives a system its folders, and the date that follows from them. `scratch` gets copies of the files that
/// are used.
pub(crate) fn attach(args: &SystemArgs, system: &mut System, scratch: &Path) -> anyhow::Result<()> {
    let folders = of(args, system, scratch)?;
    if system.inherits && !system.has_date {
        system.layout.epoch_ns = system.layout.epoch_ns.max(date::after_files(&folders));
    } else if !system.has_date {
        system.layout.epoch_ns = date::for_certificates(&folders, system.layout.epoch_ns);
    }
    system.attach(folders)
}

/// They lack results, reports, our output and `.git`: none of these may affect a run.
fn of(args: &SystemArgs, system: &System, scratch: &Path) -> anyhow::Result<Folders> {
    let source = parent(&args.file).canonicalize()?;
    let omissions = Omissions { scratch: scratch.to_owned(), outputs: outputs(args, scratch), is_foreign };
    let cache = ovid_images::image::cache::location().and_then(|it| it.canonicalize().ok());
    let image = omissions.image(&source, cache.as_slice()).context("cannot read the folder of the file")?;
    let own =
        args.server_folder.as_ref().map(|given| server_folder(given, args, system, &source, &omissions));
    let inheritance = system.inherits.then(|| inheritance(system, &source, &omissions)).transpose();
    let inheritance = inheritance.context("cannot read the folders around the project")?;
    Ok(Folders {
        server_folder: own.transpose()?,
        source,
        image,
        omissions,
        inheritance,
        has_alias: args.for_grader,
        kept_variables: args.variables.clone(),
    })
}

/// It has `.git`, because suites and their tools ask Git for versions and for lists of files.
fn inheritance(system: &System, source: &Path, omissions: &Omissions) -> std::io::Result<Inheritance> {
    let (project, outputs) = (source.to_owned(), omissions.outputs.clone());
    Inheritance::new(source, system.texts(), &omissions.scratch, move |path| {
        outputs.iter().any(|it| it == path) || path.starts_with(&project) && is_of_tests(path)
    })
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
    ensure!(system.has_servers(), "--server-folder needs a file with [servers]");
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
    let outputs = outputs.into_iter().chain(args.reports());
    outputs.filter_map(|it| it.canonicalize().ok()).collect()
}

fn is_foreign(path: &Path) -> bool {
    // The grader keeps Go's cache in the folder, and its entries depend on what the machine has compiled.
    path.ends_with(".git") || path.ends_with(".ovid-go-cache") || is_of_tests(path)
}

/// Whether a path has saved failures or the results of another test.
fn is_of_tests(path: &Path) -> bool {
    path.ends_with(saved::FOLDER) || Results::is_store(path)
}
