//! The machine's files that containers mount. Each source is read once per session, and never written.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::{print_note, printable};
use ovid_engine::{Image, MountSource, RootMount, Share};
use ovid_images::container::{Bind, Container};

use super::Blueprint;
use super::folders::{Folders, Omissions};
use super::sharing::Sharing;

#[derive(Debug)]
pub(crate) struct Binds {
    /// The folder in which relative sources are.
    base: PathBuf,
    /// The folder that the servers have anyway, and its image.
    known: (PathBuf, Image),
    /// Whether all sources must be in that folder.
    is_confined: bool,
    omissions: Omissions,
    empty: Image,
    sharing: Sharing,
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
        let base = project.map_or(known.0, |it| &it.folder).clone();
        let binds = Self {
            sharing: Sharing::new(blueprint, &base),
            base,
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

    /// The first service that has the same disk as this server, or else the server itself.
    pub(crate) fn disk_of(&self, id: u32) -> u32 {
        self.sharing.disk_of(id)
    }

    pub(crate) fn mount(&self, bind: &Bind, container: &Container) -> anyhow::Result<RootMount> {
        let mut mount;
        if let Some((group, name, part)) = self.sharing.group_of(bind) {
            let mut share = Share::new(name, self.source(&group.outermost)?);
            part.clone_into(&mut share.part);
            share.owners = group.owners.clone().into_iter().collect();
            mount = RootMount::new(&bind.target, MountSource::Shared(share));
        } else {
            let source = self.source(bind)?;
            // The real owners differ between machines, and the user's own usually has the service's id.
            let owner = if source.is_some() { container.owner() } else { (0, 0) };
            mount = RootMount::new(&bind.target, MountSource::Copy(source.unwrap_or(self.empty.clone())));
            mount.owner = owner;
        }
        mount.is_read_only = bind.is_read_only;
        Ok(mount)
    }

    /// `None` if the source is missing, and may be.
    fn source(&self, bind: &Bind) -> anyhow::Result<Option<Image>> {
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
