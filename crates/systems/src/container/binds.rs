//! The machine's files that containers mount. Each source is read once per session, and never written.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::{print_note, printable};
use ovid_engine::Image;

use super::Bind;
use crate::args::SystemArgs;
use crate::file::System;
use crate::folder;

#[derive(Debug)]
pub(crate) struct Binds {
    /// The folder in which relative sources are.
    base: PathBuf,
    /// The folder that the servers have anyway, and its image.
    known: (PathBuf, Image),
    /// Whether all sources must be in that folder.
    is_confined: bool,
    scratch: PathBuf,
    outputs: Vec<PathBuf>,
    pub(crate) empty: Image,
    sources: Mutex<SortedMap<PathBuf, Option<Image>>>,
}

/// Gives the system its binds, and checks those of its servers. It must have its folders.
pub(crate) fn attach(system: &System, args: &SystemArgs, scratch: &Path) -> anyhow::Result<()> {
    let own = args.server_folder.as_ref().map(|it| it.canonicalize()).transpose()?;
    let known = match own.clone().zip(system.server_folder.get()) {
        Some((path, folder)) => (path, folder.image.clone()),
        None => system.project.get().cloned().expect("the session has begun"),
    };
    let empty = scratch.canonicalize()?.join("empty");
    fs::create_dir_all(&empty)?;
    let binds = Binds {
        is_confined: own.is_some(),
        base: own.or(system.compose.as_ref().map(|it| it.folder.clone())).unwrap_or(known.0.clone()),
        known,
        scratch: scratch.to_owned(),
        outputs: folder::outputs(args, scratch),
        empty: Image::of_folder(&empty, |_| false),
        sources: Mutex::default(),
    };
    for server in &system.servers {
        for bind in server.container.iter().flat_map(|it| &it.binds) {
            binds.source(bind).with_context(|| format!("the service {}", system.name(server.id)))?;
        }
    }
    system.binds.set(binds).expect("a system has one session");
    Ok(())
}

impl Binds {
    /// `None` if the source is missing, and may be.
    pub(crate) fn source(&self, bind: &Bind) -> anyhow::Result<Option<Image>> {
        let mut sources = self.sources.lock().expect("no thread panics with the lock");
        let name = printable(&bind.source.to_string_lossy(), "").to_string();
        if !sources.contains_key(&bind.source) {
            let image = self.read(&bind.source).with_context(|| format!("cannot mount {name}"))?;
            if image.is_none() && !bind.must_exist {
                print_note(&format!(
                    "Note: {name} does not exist, so an empty folder is mounted in its place."
                ));
            }
            sources.insert(bind.source.clone(), image);
        }
        ensure!(
            sources[&bind.source].is_some() || !bind.must_exist,
            "cannot mount {name}: it does not exist"
        );
        Ok(sources[&bind.source].clone())
    }

    fn read(&self, source: &Path) -> anyhow::Result<Option<Image>> {
        let (path, (folder, image)) = (self.base.join(source), &self.known);
        let nearest = path.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
        ensure!(!self.is_confined || nearest.starts_with(folder), "it is outside the --server-folder");
        let path = match path.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            path => path?,
        };
        ensure!(path.is_dir() || path.is_file(), "it is neither a regular file nor a folder");
        Ok(Some(if let Ok(inside) = path.strip_prefix(folder) {
            image.part(inside).context("hosts do not see `.git`, or the folder of the results (--store)")?
        } else if path.is_dir() {
            folder::image_without(&path, &self.scratch, self.outputs.clone())?
        } else {
            let (parent, only) = (folder::parent(&path), path.clone());
            Image::of_project(parent, &self.scratch, move |it| it != only)?
                .part(path.strip_prefix(parent)?)?
        }))
    }
}
