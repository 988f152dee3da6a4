//! `docker cp`, for regular files and folders.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ovid_engine::Files;

use super::Refusal;
use super::daemon::{Daemon, Item, Recipe};
use crate::cluster::Cluster;
use crate::cluster::mailbox::{Caller, Reply};

impl Cluster<'_> {
    /// One of the two paths has the form `NAME:PATH`. `find` returns the index of the named container.
    pub(super) fn copy(
        &mut self,
        (caller, directory): (Caller, &Path),
        [source, target]: [&str; 2],
        find: impl Fn(&Self, &str) -> Result<usize, Refusal>,
    ) -> Result<Reply, Refusal> {
        let locate = |word: &str| match word.split_once(':').filter(|_| !word.starts_with(['/', '.'])) {
            Some((name, path)) => {
                Ok((self.disk_of_container(find(self, name)?)?, Path::new("/").join(path), true))
            }
            None if word == "-" => Err(Refusal::Unsupported("it copies no archives".to_owned())),
            None => Ok((caller.disk, self.nodes[&caller.disk].machine.nominal(&directory.join(word)), false)),
        };
        let ((from, path, is_inside), (to, mut destination, goes_inside)) =
            (locate(source)?, locate(target)?);
        if is_inside == goes_inside {
            return Err(Refusal::Client(1, "must specify exactly one container source".to_owned()));
        }
        let name = path.file_name().filter(|_| !source.ends_with("/.")).map_or_default(PathBuf::from);
        let items = match self.read_items(from, path)? {
            Some(items) => items,
            None if is_inside => {
                return Err(Refusal::Client(1, format!("Error: No such container:path: {source}")));
            }
            None => return Err(Refusal::Client(1, format!("lstat {source}: no such file or directory"))),
        };
        if self.is_folder(to, destination.clone())? {
            destination.extend(&name);
        } else if !self.is_folder(to, ovid_shell::parent(&destination).to_owned())?
            || target.ends_with('/') && items[0].1 & KIND != FOLDER
        {
            return Err(Refusal::Client(1, format!("no such directory: {target}")));
        }
        self.seen.has_container_output |= is_inside;
        self.write_items(to, destination, items.into()).map(|()| Reply::default())
    }

    /// The host that has the files of a container.
    pub(super) fn disk_of_container(&self, place: usize) -> Result<u32, Refusal> {
        let entry = &self.docker.containers[place];
        // A service keeps its machine when it is removed.
        let earlier_starts = if entry.recipe.is_some() { entry.earlier_starts } else { 0 };
        if self.nodes[&entry.host].starts <= earlier_starts || self.container(entry.host).is_none() {
            return Err(Refusal::Unsupported(format!(
                "{} needs an image, and must have started",
                entry.name
            )));
        }
        Ok(entry.host)
    }

    pub(super) fn is_folder(&self, host: u32, path: PathBuf) -> io::Result<bool> {
        self.on_disk(host, path.clone(), move |_, files| Ok(files.list(&path).is_ok()))
    }

    /// Whether the path would be among the host's own files, but is not there.
    pub(super) fn is_absent(&self, host: u32, path: PathBuf) -> io::Result<bool> {
        self.on_disk(host, path.clone(), move |_, files| {
            let nearest =
                path.ancestors().find_map(|it| Some((it.file_name(), files.list(it.parent()?).ok()?)));
            Ok(nearest.is_some_and(|(name, all)| name.is_some_and(|name| all.iter().all(|it| it.0 != name))))
        })
    }

    /// `None` if nothing is at the path.
    pub(super) fn read_items(&self, host: u32, path: PathBuf) -> Result<Option<Vec<Item>>, Refusal> {
        let items =
            self.on_disk(host, path.clone(), move |_, files| io::Result::Ok(read(files, &path).ok()))?;
        let too_much = || Refusal::Unsupported(TOO_MUCH.to_owned());
        items.map(|items| items.ok_or_else(too_much)).transpose()
    }

    pub(super) fn write_items(&self, host: u32, top: PathBuf, items: Arc<[Item]>) -> Result<(), Refusal> {
        let failure = self.on_disk(host, (top.clone(), ovid_engine::hash(&items)), move |_, files| {
            io::Result::Ok(write(files, &top, &items).err().map(|error| error.to_string()))
        })?;
        failure.map_or(Ok(()), |why| Err(Refusal::Unsupported(why)))
    }

    pub(super) fn write_uploads(&self, place: usize) -> Result<(), Refusal> {
        let entry = &self.docker.containers[place];
        let mut uploads = entry.recipe.iter().flat_map(|it| &it.uploads);
        uploads.try_for_each(|(top, items)| self.write_items(entry.host, top.clone(), Arc::clone(items)))
    }

    /// Gives a wiped container the files of its first start, which are part of its installation.
    pub(crate) fn restore_uploads(&mut self, host: u32) -> anyhow::Result<()> {
        let place = self.docker.present().find(|(_, it)| it.host == host).map(|(place, _)| place);
        match place.filter(|&it| self.has_started(it)).map_or(Ok(()), |it| self.write_uploads(it)) {
            Ok(()) => Ok(()),
            Err(Refusal::Internal(error)) => Err(error),
            Err(Refusal::Unsupported(why) | Refusal::Daemon(_, why) | Refusal::Client(_, why)) => {
                self.abandon(super::cannot_carry_out("a wipe", &why))
            }
        }
    }
}

impl Daemon {
    /// Limits the files that all containers keep in memory, with those of a recipe that is not yet stored.
    pub(super) fn check_uploads(&self, new: Option<&Recipe>) -> Result<(), Refusal> {
        let recipes = self.present().flat_map(|(_, it)| &it.recipe).chain(new);
        let size = |path: &Path, bytes: &[u8]| size_of::<Item>() + path.as_os_str().len() + bytes.len();
        let sizes = recipes.flat_map(|it| &it.uploads).flat_map(|(top, items)| {
            items.iter().map(move |(path, _, bytes)| size(path, bytes)).chain([size(top, &[])])
        });
        if sizes.sum::<usize>() > UPLOADS_MIB_MAX << 20 {
            let why =
                format!("the containers can start with up to {UPLOADS_MIB_MAX} MiB of binds and archives");
            return Err(Refusal::Unsupported(why));
        }
        Ok(())
    }
}

/// `None` if the files are too large, or of another kind.
fn read(files: &Files, top: &Path) -> io::Result<Option<Vec<Item>>> {
    let siblings = files.list(top.parent().unwrap_or(top))?;
    let own = siblings.iter().find(|(name, _)| Some(&**name) == top.file_name());
    let mode = own.map_or_else(|| files.list(top).map(|_| FOLDER | 0o755), |it| Ok(it.1))?;
    let (mut items, mut unread, mut room) = (Vec::new(), vec![(PathBuf::new(), mode)], BYTES_MAX);
    while let Some((path, mode)) = unread.pop() {
        let (whole, mut bytes) = (top.iter().chain(&path).collect::<PathBuf>(), Vec::new());
        match mode & KIND {
            FOLDER => {
                unread.extend(files.list(&whole)?.into_iter().map(|(name, mode)| (path.join(name), mode)));
            }
            REGULAR => drop(files.open(&whole)?.take(room).read_to_end(&mut bytes)?),
            _ => return Ok(None),
        }
        let Some(left) = room.checked_sub(ITEM_BYTES + bytes.len() as u64) else { return Ok(None) };
        room = left;
        items.push((path, mode, bytes));
    }
    Ok(Some(items))
}

fn write(files: &Files, top: &Path, items: &[Item]) -> io::Result<()> {
    for (path, mode, bytes) in items {
        let path: PathBuf = top.iter().chain(path).collect();
        if mode & KIND == REGULAR {
            files.write(&path, bytes, mode & 0o777)?;
        } else if files.list(&path).is_err() {
            // Only writing a file creates folders.
            let file = path.join("file");
            files.write(&file, b"", 0o600).and_then(|()| files.remove(&file))?;
        }
    }
    Ok(())
}

pub(super) const KIND: u32 = 0o170_000;
pub(super) const FOLDER: u32 = 0o040_000;
pub(super) const REGULAR: u32 = 0o100_000;
pub(super) const BYTES_MAX: u64 = 64 << 20;
const UPLOADS_MIB_MAX: usize = 256;
/// So the limit also ends a loop of links to folders.
const ITEM_BYTES: u64 = 4096;
pub(super) const TOO_MUCH: &str = "it copies up to 64 MiB, and no links";
