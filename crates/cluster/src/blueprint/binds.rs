//! The machine's files that containers mount. Each source is read once per session, and never written.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::{print_note, printable};
use ovid_engine::Image;
use ovid_images::container::Bind;

use super::Blueprint;
use super::folders::{Folders, Omissions};

#[derive(Debug)]
pub(crate) struct Binds {
    /// The folder in which relative sources are.
    base: PathBuf,
    /// The folder that the servers have anyway, and its image.
    known: (PathBuf, Image),
    /// Whether all sources must be in that folder.
    is_confined: bool,
    omissions: Omissions,
    pub(crate) empty: Image,
    sources: Mutex<SortedMap<PathBuf, Option<Image>>>,
}

impl Binds {
    /// Also checks those of the servers.
    pub(super) fn new(blueprint: &Blueprint, folders: &Folders) -> anyhow::Result<Self> {
        let own = folders.server_folder.as_ref();
        let known = own.map_or((&folders.source, &folders.image), |it| (&it.source, &it.image));
        let project = blueprint.compose.as_ref().filter(|_| own.is_none());
        let empty = folders.omissions.scratch.canonicalize()?.join("empty");
        fs::create_dir_all(&empty)?;
        let binds = Self {
            base: project.map_or(known.0, |it| &it.folder).clone(),
            known: (known.0.clone(), known.1.clone()),
            is_confined: own.is_some(),
            omissions: folders.omissions.clone(),
            empty: Image::of_folder(&empty, |_| false),
            sources: Mutex::default(),
        };
        for server in &blueprint.servers {
            for bind in server.container.iter().flat_map(|it| &it.binds) {
                binds.source(bind).with_context(|| format!("the service {}", blueprint.name(server.id)))?;
            }
        }
        Ok(binds)
    }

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
            self.omissions.image(&path, &[])?
        } else {
            let (parent, only) = (ovid_shell::parent(&path), path.clone());
            Image::of_project(parent, &self.omissions.scratch, move |it| it != only)?
                .part(path.strip_prefix(parent)?)?
        }))
    }
}
