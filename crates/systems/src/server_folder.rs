//! `--server-folder`: the servers' own files, and the paths of the machine that are hidden from them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ovid_engine::Image;

use crate::args::SystemArgs;
use crate::file::System;
use crate::folder;

#[derive(Debug)]
pub(crate) struct ServerFolder {
    pub(crate) image: Image,
    /// Canonical paths of folders and regular files.
    pub(crate) hidden: Vec<PathBuf>,
}

/// Gives the system its servers' folder, if the command line names one. The system must have its project.
pub(crate) fn attach(system: &System, args: &SystemArgs, scratch: &Path) -> anyhow::Result<()> {
    let Some(given) = &args.server_folder else { return Ok(()) };
    let unreadable = || format!("cannot read the --server-folder {}", given.display());
    let own = given.canonicalize().with_context(unreadable)?;
    let (source, _) = system.project.get().expect("the session has begun");
    ensure!(!system.servers.is_empty(), "--server-folder needs a file with [servers]");
    let inputs = [source.clone(), args.file.clone()].into_iter();
    let inputs = inputs.chain(system.test.folder.iter().map(|template| source.join(template)));
    let mut hidden = folder::outputs(args, scratch);
    hidden.extend(inputs.filter_map(|path| path.canonicalize().ok()));
    hidden.retain(|path| path.is_dir() || path.is_file());
    for path in &hidden {
        ensure!(
            *path != own && path.parent().is_some(),
            "{} cannot be hidden from the servers; give the test and the servers each a folder of its own",
            path.display()
        );
    }
    let image = folder::image_without(&own, scratch, hidden.clone()).with_context(unreadable)?;
    system.server_folder.set(ServerFolder { image, hidden }).expect("a system has one session");
    Ok(())
}
