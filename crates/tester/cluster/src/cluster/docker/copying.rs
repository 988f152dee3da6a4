//! `docker cp`, for regular files and folders.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use ovid_engine::Files;

use super::Refusal;
use crate::cluster::Cluster;
use crate::cluster::mailbox::{Caller, Reply};

/// A file or folder with its relative path and its `st_mode`. A folder precedes its entries.
type Item = (PathBuf, u32, Vec<u8>);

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
                let host = self.docker.containers[find(self, name)?].host;
                if self.nodes[&host].starts == 0 || self.container(host).is_none() {
                    return Err(Refusal::Unsupported(format!(
                        "{name} needs an image, and must have started"
                    )));
                }
                Ok((host, Path::new("/").join(path), true))
            }
            None if word == "-" => Err(Refusal::Unsupported("it copies no archives".to_owned())),
            None => Ok((caller.disk, self.nodes[&caller.disk].machine.nominal(&directory.join(word)), false)),
        };
        let ((from, path, is_inside), (to, mut destination, goes_inside)) =
            (locate(source)?, locate(target)?);
        if is_inside == goes_inside {
            return Err(Refusal::Client(1, "must specify exactly one container source".to_owned()));
        }
        let name =
            path.file_name().filter(|_| !source.ends_with("/.")).map(PathBuf::from).unwrap_or_default();
        let items =
            self.on_disk(from, path.clone(), move |_, files| io::Result::Ok(read(files, &path).ok()))?;
        let items = match items {
            Some(Some(items)) => items,
            Some(None) => {
                return Err(Refusal::Unsupported("it copies up to 64 MiB, and no links".to_owned()));
            }
            None if is_inside => {
                return Err(Refusal::Client(1, format!("Error: No such container:path: {source}")));
            }
            None => return Err(Refusal::Client(1, format!("lstat {source}: no such file or directory"))),
        };
        let is_folder = |path: PathBuf| {
            self.on_disk(to, path.clone(), move |_, files| io::Result::Ok(files.list(&path).is_ok()))
        };
        if is_folder(destination.clone())? {
            destination.extend(&name);
        } else if !is_folder(ovid_shell::parent(&destination).to_owned())?
            || target.ends_with('/') && items[0].1 & KIND != FOLDER
        {
            return Err(Refusal::Client(1, format!("no such directory: {target}")));
        }
        let key = (destination.clone(), ovid_engine::hash(&items));
        let failure = self.on_disk(to, key, move |_, files| {
            io::Result::Ok(write(files, &destination, &items).err().map(|error| error.to_string()))
        })?;
        self.seen.has_container_output |= is_inside;
        failure.map_or(Ok(Reply::default()), |why| Err(Refusal::Unsupported(why)))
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

const KIND: u32 = 0o170_000;
const FOLDER: u32 = 0o040_000;
const REGULAR: u32 = 0o100_000;
const BYTES_MAX: u64 = 64 << 20;
/// So the limit also ends a loop of links to folders.
const ITEM_BYTES: u64 = 4096;
