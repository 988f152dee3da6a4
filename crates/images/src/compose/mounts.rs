//! Volumes, binds, folders in memory, secrets and configs.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;
use ovid_engine::{MountSource, RootMount};

use super::Service;
use super::fields::Fields;
use crate::container::{Bind, Container};

#[derive(Default)]
pub(super) struct Storage {
    /// By their section and their name.
    contents: SortedMap<(&'static str, String), Content>,
    /// The services that mount each named volume, and whether they may write to it.
    users: SortedMap<String, Vec<(String, bool)>>,
}

/// That of a secret or a config.
enum Content {
    File(PathBuf),
    Text(String),
    Variable(String),
}

impl Storage {
    pub(super) fn read(top: &mut Fields<'_>) -> anyhow::Result<Self> {
        let mut storage = Self::default();
        for (_, mut volume) in top.entries("volumes")? {
            if let Some(driver) = volume.word("driver")?.filter(|it| it != "local") {
                volume.leave("driver", driver);
            }
        }
        for (section, _) in SECTIONS {
            for (name, mut fields) in top.entries(section)? {
                let content = (fields.take("file")?.map(Content::File))
                    .or(fields.take("content")?.map(Content::Text))
                    .or(fields.take("environment")?.map(Content::Variable));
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
            self.mount_volume(service, &mut volume, container)?;
        }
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

    /// Each host has its own disk, so none sees what another writes.
    pub(super) fn check_sharing(&self, services: &[Service], ignored: &[&str]) -> anyhow::Result<()> {
        if ignored.contains(&SHARING) {
            return Ok(());
        }
        for (volume, users) in &self.users {
            let mounting = services.iter().filter(|it| users.iter().any(|(name, _)| *name == it.name));
            let names: Vec<_> = mounting.map(|it| &it.container_name).collect();
            ensure!(
                names.len() < 2 || !users.iter().any(|&(_, writes)| writes),
                "{} share the volume {volume}, but each host has its own disk. To give each a volume of its \
                 own, add ignore = [\"{SHARING}\"]",
                listed(names)
            );
        }
        let binds = || {
            services.iter().flat_map(|it| it.container.binds.iter().map(|bind| (&it.container_name, bind)))
        };
        let is_shared = |(own, bind): &(&String, &Bind)| {
            !bind.is_read_only
                && binds().any(|(other, it)| {
                    other != *own
                        && (it.source.starts_with(&bind.source) || bind.source.starts_with(&it.source))
                })
        };
        let shared: SortedSet<_> =
            binds().filter(is_shared).map(|(_, it)| it.source.to_string_lossy()).collect();
        if !shared.is_empty() {
            super::note(&format!(
                "Several containers mount {}, but none sees what another writes there.",
                listed(shared)
            ));
        }
        Ok(())
    }

    fn mount_volume(
        &mut self,
        service: &str,
        fields: &mut Fields<'_>,
        container: &mut Container,
    ) -> anyhow::Result<()> {
        let target = Path::new("/").join(fields.require::<PathBuf>("target")?);
        let is_read_only = fields.or_default("read_only")?;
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
                self.users.entry(name.clone()).or_default().push((service.to_owned(), !is_read_only));
                MountSource::Volume(name)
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
            Some(Content::Variable(variable)) => std::env::var(variable)
                .with_context(|| format!("`{section}.{name}` needs {variable} in the environment of ovid"))?,
            None => bail!("`{section}.{name}` needs a `file`, an `environment` or a `content`"),
        };
        let mut mount = RootMount::new(target, MountSource::Text { bytes: text.into(), mode });
        mount.owner = owner;
        container.root.mounts.push(mount);
        Ok(())
    }
}

/// Whether a bind is meant to reach the machine's kernel or one of its daemons.
fn is_of_machine(source: &Path) -> bool {
    source == Path::new("/")
        || source.extension().is_some_and(|it| it == "sock")
        || ["/dev", "/proc", "/sys"].iter().any(|it| source.starts_with(it))
}

/// Reads an entry such as `/run:mode=755,uid=5`. Also returns whether it has other options.
fn tmpfs(entry: &str, container: &Container) -> anyhow::Result<(RootMount, bool)> {
    let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
    let mut mount = RootMount::new(
        Path::new("/").join(path),
        MountSource::Memory { mode: tmpfs_mode(path.as_ref(), container) },
    );
    let mut has_others = false;
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("mode", mode) => {
                mount.source = MountSource::Memory { mode: u32::from_str_radix(mode, 8)? & 0o7777 }
            }
            ("uid", id) => mount.owner.0 = id.parse()?,
            ("gid", id) => mount.owner.1 = id.parse()?,
            ("ro", _) => mount.is_read_only = true,
            ("" | "rw" | "exec", _) => {}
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
const SHARING: &str = "shared-volumes";
