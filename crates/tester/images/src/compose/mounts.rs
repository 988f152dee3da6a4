//! Volumes, binds, folders in memory, secrets and configs.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_engine::{MountSource, RootMount, Share};

use super::fields::Fields;
use super::{Service, Settings, config};
use crate::container::{Bind, Container};

#[derive(Default)]
pub(super) struct Storage {
    /// By their section and their name.
    contents: SortedMap<(&'static str, String), Content>,
    /// The machine's folders for which some named volumes stand.
    folders: SortedMap<String, PathBuf>,
    /// The `volumes_from` of each service.
    borrowings: SortedMap<String, Vec<String>>,
}

/// That of a secret or a config.
enum Content {
    File(PathBuf),
    Text(String),
    /// The name of a variable that is not set.
    Unset(String),
}

impl Storage {
    pub(super) fn read(top: &mut Fields<'_>, settings: &Settings<'_>) -> anyhow::Result<Self> {
        let mut storage = Self::default();
        for (name, mut volume) in top.entries("volumes")? {
            let options = volume.find("driver_opts.o").and_then(|it| it.as_str()).unwrap_or_default();
            if options.split(',').any(|it| it == "bind") {
                let folder: PathBuf = volume.require("driver_opts.device")?;
                if is_of_machine(&folder) {
                    volume.leave("device", folder.display().to_string());
                }
                volume.take::<serde_json::Value>("driver_opts")?;
                storage.folders.insert(name, folder);
            }
            if let Some(driver) = volume.word("driver")?.filter(|it| it != "local") {
                volume.leave("driver", driver);
            }
        }
        let look_up =
            |name: String| config::variable(settings, &name).map_or(Content::Unset(name), Content::Text);
        for (section, _) in SECTIONS {
            for (name, mut fields) in top.entries(section)? {
                let content = (fields.take("file")?.map(Content::File))
                    .or(fields.take("content")?.map(Content::Text))
                    .or(fields.take("environment")?.map(look_up));
                storage.contents.extend(content.map(|content| ((section, name), content)));
            }
        }
        Ok(storage)
    }

    pub(super) fn mount(
        &mut self,
        service: &str,
        fields: &mut Fields<'_>,
        container: &mut Container,
    ) -> anyhow::Result<()> {
        for mut volume in fields.list("volumes")? {
            self.mount_volume(&mut volume, container)?;
        }
        self.borrowings.insert(service.to_owned(), fields.or_default("volumes_from")?);
        for entry in fields.or_default::<Vec<String>>("tmpfs")? {
            let (mount, has_limits) =
                tmpfs(&entry, container).with_context(|| format!("cannot read the tmpfs `{entry}`"))?;
            container.root.mounts.push(mount);
            if has_limits {
                fields.leave("tmpfs_options", entry);
            }
        }
        for (section, folder) in SECTIONS {
            for mut reference in fields.list(section)? {
                self.mount_content(section, Path::new(folder), &mut reference, container)?;
            }
        }
        Ok(())
    }

    /// Call this with all containers, in the order in which Compose creates them.
    pub(super) fn finish(&self, services: &mut [&mut Service]) -> anyhow::Result<()> {
        for place in 0..services.len() {
            for entry in self.borrowings.get(&services[place].name).into_iter().flatten() {
                let (name, mode) = entry.split_once(':').unwrap_or((entry, ""));
                let lender = services.iter_mut().find(|it| it.name == name);
                let lender = lender
                    .with_context(|| format!("`volumes_from` names {entry}, which is no active service"))?;
                let (mut mounts, mut binds) = lend(lender);
                // The specification and Docker have this mode, although Compose 5 does not pass it on.
                let of_binds = binds.iter_mut().map(|it| &mut it.is_read_only);
                for is_read_only in mounts.iter_mut().map(|it| &mut it.is_read_only).chain(of_binds) {
                    *is_read_only |= mode == "ro";
                }
                borrow(Arc::make_mut(&mut services[place].container), mounts, binds);
            }
        }
        // Docker fills a volume from the image of each new container, as long as the volume is empty.
        let mut images = SortedMap::new();
        for container in services.iter().map(|it| &it.container) {
            for mount in &container.root.mounts {
                if let MountSource::Shared(Share { name, image: Some(image), .. }) = &mount.source
                    && images.get(name).is_none_or(|&(_, is_empty)| is_empty)
                {
                    images
                        .insert(name.clone(), (image.clone(), container.image.list(&mount.path).is_empty()));
                }
            }
        }
        for mount in services.iter_mut().flat_map(|it| &mut Arc::make_mut(&mut it.container).root.mounts) {
            if let MountSource::Shared(share) = &mut mount.source {
                share.image = images.get(&share.name).map(|(image, _)| image.clone());
            }
        }
        Ok(())
    }

    fn mount_volume(&self, fields: &mut Fields<'_>, container: &mut Container) -> anyhow::Result<()> {
        let target = Path::new("/").join(fields.require::<PathBuf>("target")?);
        let is_read_only = fields.or_default("read_only")?;
        let is_filled = !fields.or_default::<bool>("volume.nocopy")?;
        let source = match (fields.require::<String>("type")?.as_str(), fields.word("source")?) {
            ("bind", Some(source)) => {
                // Earlier versions leave out `false`, and later ones `true`.
                let has_options = fields.find("bind").is_some();
                let must_exist = !fields.take("bind.create_host_path")?.unwrap_or(has_options);
                if is_of_machine(Path::new(&source)) {
                    fields.leave("source", source);
                } else {
                    container.binds.push(Bind { source: source.into(), target, is_read_only, must_exist });
                }
                return Ok(());
            }
            ("volume", Some(name)) => {
                let part = fields.or_default::<PathBuf>("volume.subpath")?;
                ensure!(
                    part.components().all(|it| matches!(it, Component::Normal(_))),
                    "the `subpath` {} leaves its volume",
                    part.display()
                );
                if let Some(folder) = self.folders.get(&name) {
                    let source = folder.iter().chain(&part).collect();
                    container.binds.push(Bind { source, target, is_read_only, must_exist: false });
                    return Ok(());
                }
                let image =
                    container.image.part(&target).filter(|_| is_filled && part.as_os_str().is_empty());
                let mut share = Share::new(name, image);
                share.part = part;
                MountSource::Shared(share)
            }
            ("volume", None) => MountSource::Volume(target.display().to_string()),
            ("tmpfs", _) => MountSource::Memory {
                mode: fields.mode("tmpfs.mode")?.unwrap_or(tmpfs_mode(&target, container)),
            },
            (other, _) => {
                fields.leave("type", other);
                return Ok(());
            }
        };
        let mut mount = RootMount::new(target, source);
        mount.is_read_only = is_read_only;
        mount.is_executable = !matches!(mount.source, MountSource::Memory { .. });
        container.root.mounts.push(mount);
        Ok(())
    }

    fn mount_content(
        &self,
        section: &'static str,
        folder: &Path,
        fields: &mut Fields<'_>,
        container: &mut Container,
    ) -> anyhow::Result<()> {
        let name: String = fields.require("source")?;
        let target = folder.join(fields.word("target")?.unwrap_or(name.clone()));
        let mut id =
            |key| fields.word(key)?.map_or(Ok(0), |it| it.parse()).context("an owner must be a number");
        let (owner, mode) = ((id("uid")?, id("gid")?), fields.mode("mode")?.unwrap_or(0o444));
        let text = match self.contents.get(&(section, name.clone())) {
            // Compose too ignores the owner and the mode of a file.
            Some(Content::File(source)) => {
                container.binds.push(Bind {
                    source: source.clone(),
                    target,
                    is_read_only: true,
                    must_exist: true,
                });
                return Ok(());
            }
            Some(Content::Text(text)) => text.clone(),
            Some(Content::Unset(variable)) => {
                bail!("`{section}.{name}` needs the variable {variable}, which is not set")
            }
            None => bail!("`{section}.{name}` needs a `file`, an `environment` or a `content`"),
        };
        let mut mount = RootMount::new(target, MountSource::Text { bytes: text.into(), mode });
        mount.owner = owner;
        container.root.mounts.push(mount);
        Ok(())
    }
}

/// Gives names to the anonymous volumes of a service. Returns all its volumes, and its binds.
fn lend(service: &mut Service) -> (Vec<RootMount>, Vec<Bind>) {
    let container = Arc::make_mut(&mut service.container);
    let implied: Vec<_> = container.image_volumes().filter(|it| !container.has_mount_at(&it.path)).collect();
    container.root.mounts.extend(implied);
    for mount in container.root.mounts.iter_mut().filter(|it| matches!(it.source, MountSource::Volume(_))) {
        let name = format!("{}:{}", service.container_name, mount.path.display());
        mount.source = MountSource::Shared(Share::new(name, container.image.part(&mount.path)));
    }
    let volumes = container.root.mounts.iter().filter(|it| matches!(it.source, MountSource::Shared(_)));
    (volumes.cloned().collect(), container.binds.clone())
}

fn borrow(container: &mut Container, mut mounts: Vec<RootMount>, mut binds: Vec<Bind>) {
    mounts.retain(|it| !container.has_mount_at(&it.path));
    binds.retain(|it| !container.has_mount_at(&it.target));
    container.root.mounts.extend(mounts);
    container.binds.extend(binds);
}

/// Whether a bind is meant to reach the machine's kernel or one of its daemons.
fn is_of_machine(source: &Path) -> bool {
    source == Path::new("/")
        || source.extension().is_some_and(|it| it == "sock")
        || ["/dev", "/proc", "/sys"].iter().any(|it| source.starts_with(it))
}

/// Reads an entry such as `/run:mode=755,uid=5`. Also returns whether it has other options.
pub fn tmpfs(entry: &str, container: &Container) -> anyhow::Result<(RootMount, bool)> {
    let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
    let mut mount = RootMount::new(
        Path::new("/").join(path),
        MountSource::Memory { mode: tmpfs_mode(path.as_ref(), container) },
    );
    mount.is_executable = false;
    let mut has_others = false;
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("mode", mode) => {
                mount.source = MountSource::Memory { mode: u32::from_str_radix(mode, 8)? & 0o7777 }
            }
            ("uid", id) => mount.owner.0 = id.parse()?,
            ("gid", id) => mount.owner.1 = id.parse()?,
            ("ro", _) => mount.is_read_only = true,
            ("exec", _) => mount.is_executable = true,
            ("" | "rw" | "noexec" | "nosuid" | "nodev", _) => {}
            _ => has_others = true,
        }
    }
    Ok((mount, has_others))
}

/// runc keeps the permissions of the folder that a tmpfs covers.
fn tmpfs_mode(path: &Path, container: &Container) -> u32 {
    container.image.mode(path).unwrap_or(0o1777)
}

/// Each with the folder of its relative targets.
const SECTIONS: [(&str, &str); 2] = [("secrets", "/run/secrets"), ("configs", "/")];
