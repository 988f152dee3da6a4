//! Finds the files that the services of a Compose project share, and so the services that have one disk.
//!
//! Binds share their files if one's source is inside the other's, and at least one of them is writable.

use std::path::{Component, Path, PathBuf};

use ovid_agent::sorted::SortedMap;
use ovid_engine::MountSource;
use ovid_images::container::{Bind, Container};

use super::Blueprint;

#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// By the sources of binds: the place of a group, and the relative path inside that.
    parts: SortedMap<PathBuf, (usize, PathBuf)>,
    groups: Vec<Group>,
    /// For each service, the first one that has the same disk.
    disks: SortedMap<u32, u32>,
}

/// A bind, with those inside it.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) outermost: Bind,
    /// The users to whom its parts belong, by their relative paths. The real owners differ between machines,
    /// and the user's own files usually have the id of the service that uses them.
    pub(super) owners: SortedMap<PathBuf, (u32, u32)>,
}

impl Sharing {
    /// `base` is the folder in which relative sources are.
    pub(super) fn new(blueprint: &Blueprint, base: &Path) -> Self {
        if !blueprint.compose.as_ref().is_some_and(|it| it.shares_files) {
            return Self::default();
        }
        let services =
            blueprint.servers.iter().filter_map(|it| Some((it.id, &*it.service.as_ref()?.container)));
        let services: Vec<_> = services.collect();
        let all =
            services.iter().flat_map(|&(_, container)| container.binds.iter().map(move |it| (container, it)));
        let mut binds: Vec<_> =
            all.filter_map(|it| Some((real_path(&base.join(&it.1.source))?, it))).collect();
        binds.sort_by_key(|(path, (_, bind))| (path.clone(), bind.is_read_only));
        let mut sharing = Self::default();
        let mut rest = &binds[..];
        while let Some((top, _)) = rest.first() {
            let (group, later) = rest.split_at(rest.partition_point(|(path, _)| path.starts_with(top)));
            if group.iter().any(|(_, (_, bind))| !bind.is_read_only) {
                sharing.add_group(group);
            }
            rest = later;
        }
        sharing.join_disks(&services);
        sharing
    }

    /// The group of a bind with its name, and the bind's relative path in it.
    pub(super) fn group_of(&self, bind: &Bind) -> Option<(&Group, String, &Path)> {
        let (place, part) = self.parts.get(&bind.source)?;
        // No volume has a slash at the start of its name.
        Some((&self.groups[*place], format!("/{place}"), part))
    }

    pub(super) fn disk_of(&self, id: u32) -> u32 {
        self.disks.get(&id).copied().unwrap_or(id)
    }

    /// The binds are in the order of their real paths.
    fn add_group(&mut self, binds: &[(PathBuf, (&Container, &Bind))]) {
        let (top, (_, outermost)) = &binds[0];
        let mut owners = SortedMap::new();
        for (path, (container, bind)) in binds {
            let part = path.strip_prefix(top).expect("it is in the group");
            self.parts.insert(bind.source.clone(), (self.groups.len(), part.to_owned()));
            if path.exists() && container.owner() != (0, 0) {
                owners.entry(part.to_owned()).or_insert(container.owner());
            }
        }
        self.groups.push(Group { outermost: (*outermost).clone(), owners });
    }

    fn join_disks(&mut self, services: &[(u32, &Container)]) {
        let mut first_users = SortedMap::new();
        for &(id, container) in services {
            let volumes = container.root.mounts.iter().filter_map(|mount| match &mount.source {
                MountSource::Shared(share) => Some(share.name.clone()),
                _ => None,
            });
            let names: Vec<_> =
                volumes.chain(container.binds.iter().filter_map(|it| Some(self.group_of(it)?.1))).collect();
            self.disks.insert(id, id);
            for name in names {
                let disks = [id, *first_users.entry(name).or_insert(id)].map(|it| self.disks[&it]);
                for disk in self.disks.values_mut().filter(|disk| disks.contains(disk)) {
                    *disk = disks[0].min(disks[1]);
                }
            }
        }
    }
}

/// A path without links, even if its end is missing. `None` if that end has `..`.
fn real_path(path: &Path) -> Option<PathBuf> {
    let (nearest, real) = path.ancestors().find_map(|it| Some((it, it.canonicalize().ok()?)))?;
    let rest = path.strip_prefix(nearest).ok()?;
    rest.components().all(|it| matches!(it, Component::Normal(_))).then(|| real.iter().chain(rest).collect())
}
