//! Test commands in Antithesis's layout, from a folder beside the file or from the servers' images.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_cluster::{Server, TEMPLATES};
use ovid_shell::{Command, quoted, unknown};

use super::Role;
use crate::file::command::Scope;
use crate::file::document::{Item, Mistake};

/// Finds the templates in containers.
pub(in crate::file) struct Finder<'a> {
    pub(in crate::file) servers: &'a [Server],
    /// The folder in which the relative sources of binds are.
    pub(in crate::file) base: &'a Path,
}

pub(super) fn read_folder(
    item: Item<'_>,
    scope: &Scope,
    base: &Path,
) -> Result<Vec<(Role, Command)>, Mistake> {
    let folder = item.text()?;
    let entries = list(&base.join(folder));
    let entries =
        entries.map_err(|error| item.mistake(format!("cannot read the folder {folder}: {error}")))?;
    check(item, folder, commands(item, &Path::new(".").join(folder), entries, scope)?)
}

impl Finder<'_> {
    pub(super) fn names(&self) -> Vec<String> {
        let entries = self.servers.iter().flat_map(|server| self.list(server, Path::new(TEMPLATES)));
        let folders = entries.filter(|(name, mode)| !is_file(*mode) && !name.starts_with("helper_"));
        folders.map(|(name, _)| name).collect::<SortedSet<_>>().into_iter().collect()
    }

    /// The commands of the template with this name, or else of the only one.
    pub(super) fn read(
        &self,
        item: Item<'_>,
        name: Option<&str>,
        scope: &Scope,
    ) -> Result<Vec<(Role, Command)>, Mistake> {
        let names = self.names();
        let name = match (name, &names[..]) {
            (_, []) => return Err(item.mistake(format!("no image has a template in {TEMPLATES}"))),
            (Some(name), _) if names.iter().any(|it| it == name) => name,
            (Some(name), _) => return Err(item.mistake(unknown("template", name, &names))),
            (None, [only]) => only,
            (None, _) => {
                let names = listed(&names);
                return Err(item
                    .mistake(format!("the images have the templates {names}; set `template` under [test]")));
            }
        };
        let (folder, mut all) = (Path::new(TEMPLATES).join(name), Vec::new());
        for server in self.servers.iter().filter(|it| scope.service.is_none_or(|id| id == it.id)) {
            all.extend(commands(item, &folder, self.list(server, &folder), &scope.clone().inside(server))?);
        }
        check(item, &folder.to_string_lossy(), all)
    }

    /// The entries of a container's folder. During development, templates are often mounted.
    fn list(&self, server: &Server, folder: &Path) -> Vec<(String, u32)> {
        let Some(container) = &server.container else { return Vec::new() };
        let real = |path: &Path| -> Option<PathBuf> {
            let binds =
                container.binds.iter().filter_map(|it| Some((it, path.strip_prefix(&it.target).ok()?)));
            let (bind, rest) = binds.min_by_key(|(_, rest)| rest.as_os_str().len())?;
            Some(self.base.join(&bind.source).iter().chain(rest).collect())
        };
        let mut entries =
            real(folder).map_or_else(|| container.image.list(folder), |it| list(&it).unwrap_or_default());
        for name in container.binds.iter().filter_map(|it| it.target.strip_prefix(folder).ok()?.iter().next())
        {
            let mode = real(&folder.join(name)).and_then(|it| it.metadata().ok()).map_or(0, |it| it.mode());
            entries.retain(|(other, _)| name != other.as_str());
            entries.push((name.to_string_lossy().into_owned(), mode));
        }
        entries
    }
}

/// The names in a folder of the machine, each with its `st_mode`.
fn list(folder: &Path) -> std::io::Result<Vec<(String, u32)>> {
    let entries = std::fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    let describe = |entry: &std::fs::DirEntry| {
        Some((entry.file_name().to_string_lossy().into_owned(), entry.path().metadata().ok()?.mode()))
    };
    Ok(entries.iter().filter_map(describe).collect())
}

fn is_file(mode: u32) -> bool {
    mode & 0o170_000 == 0o100_000
}

fn commands(
    item: Item<'_>,
    folder: &Path,
    entries: Vec<(String, u32)>,
    scope: &Scope,
) -> Result<Vec<(Role, Command)>, Mistake> {
    let mut commands = Vec::new();
    for (name, mode) in entries.into_iter().filter(|&(_, mode)| is_file(mode)) {
        let (path, is_executable) = (folder.join(&name).display().to_string(), mode & 0o111 != 0);
        match PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            Some(_) if !is_executable => return Err(item.mistake(format!("{path} is not executable"))),
            Some(&(_, role)) => commands.push((role, scope.command(quoted(&path), item.line()))),
            None if is_executable && !name.starts_with("helper_") => {
                let prefixes = PREFIXES.map(|(prefix, _)| prefix).join(", ");
                return Err(item.mistake(format!("the name of {path} must begin with {prefixes} or helper_")));
            }
            None => {}
        }
    }
    Ok(commands)
}

fn check(
    item: Item<'_>,
    folder: &str,
    mut commands: Vec<(Role, Command)>,
) -> Result<Vec<(Role, Command)>, Mistake> {
    if !commands.iter().any(|(role, _)| (Role::Parallel..=Role::Anytime).contains(role)) {
        return Err(item.mistake(format!(
            "{folder} has no driver and no `anytime_` command; name one template, such as test/v1/bank"
        )));
    }
    commands.sort_by(|one, other| (one.0, &one.1.text).cmp(&(other.0, &other.1.text)));
    Ok(commands)
}

const PREFIXES: [(&str, Role); 7] = [
    ("first_", Role::First),
    ("parallel_driver_", Role::Parallel),
    ("serial_driver_", Role::Serial),
    ("singleton_driver_", Role::Singleton),
    ("anytime_", Role::Anytime),
    ("eventually_", Role::Eventually),
    ("finally_", Role::Finally),
];
