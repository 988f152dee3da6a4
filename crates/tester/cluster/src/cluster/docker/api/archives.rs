//! Copies files to and from containers as tar archives.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use tar::EntryType;

use super::super::copying::{BYTES_MAX, FOLDER, KIND, REGULAR, TOO_MUCH};
use super::super::daemon::Item;
use super::super::{Refusal, Status};
use super::connection::{Call, Response, header};
use crate::cluster::Cluster;

impl Cluster<'_> {
    /// A container that has not started gets the files with its disk.
    pub(super) fn put_archive(&mut self, call: &Call, place: usize) -> Result<Response, Refusal> {
        let path = Path::new("/").join(call.parameter("path").unwrap_or_default());
        let items = unpack(&call.body)
            .map_err(|why| Refusal::Daemon(Status::BadRequest, format!("Invalid archive: {why}")))?;
        let items = items.ok_or_else(|| Refusal::Unsupported(TOO_MUCH.to_owned()))?;
        let (has_started, entry) = (self.has_started(place), &mut self.docker.containers[place]);
        let absent = not_found(&path, &entry.name);
        if let Some(recipe) = entry.recipe.as_mut().filter(|_| !has_started)
            && let Some(container) = &recipe.container
        {
            let is_known = path.parent().is_none()
                || container.image.mode(&path).is_some()
                || container.root.mounts.iter().any(|it| path.starts_with(&it.path))
                || container.root.directory.starts_with(&path)
                || recipe
                    .uploads
                    .iter()
                    .any(|(top, all)| all.iter().any(|it| top.join(&it.0).starts_with(&path)));
            is_known.then(|| recipe.uploads.push((path, items.into()))).ok_or(absent)?;
            self.docker.check_uploads(None)?;
        } else {
            let host = self.disk_of_container(place)?;
            self.is_folder(host, path.clone())?.then_some(()).ok_or(absent)?;
            self.write_items(host, path, items.into())?;
        }
        Ok(Response::empty(200))
    }

    pub(super) fn take_archive(&mut self, call: &Call, place: usize) -> Result<Response, Refusal> {
        let (given, host) = (call.parameter("path").unwrap_or_default(), self.disk_of_container(place)?);
        let path: PathBuf = Path::new("/").join(given).components().collect();
        let items = self.read_items(host, path.clone())?;
        let items = items.ok_or_else(|| not_found(&path, &self.docker.containers[place].name))?;
        let name = Path::new(path.file_name().filter(|_| !given.ends_with("/.")).unwrap_or(".".as_ref()));
        let (_, mode, bytes) = &items[0];
        // Go's `FileMode` marks a folder by its highest bit.
        let mode = mode & 0o777 | u32::from(mode & KIND == FOLDER) << 31;
        let stat = json!({"name": name, "size": bytes.len(), "mode": mode, "mtime": "1970-01-01T00:00:00Z", "linkTarget": ""});
        let headers = header("Content-Type", "application/x-tar")
            + &header("X-Docker-Container-Path-Stat", BASE64_STANDARD.encode(stat.to_string()));
        self.seen.has_container_output = true;
        Ok(Response::Whole { status: 200, headers, body: pack(name, &items)? })
    }
}

/// `None` if the files are too large, or of another kind.
fn unpack(bytes: &[u8]) -> io::Result<Option<Vec<Item>>> {
    let is_gzip = bytes.starts_with(&[0x1f, 0x8b]);
    let reader: Box<dyn Read> =
        if is_gzip { Box::new(flate2::read::GzDecoder::new(bytes)) } else { Box::new(bytes) };
    let (mut archive, mut items) = (tar::Archive::new(reader.take(2 * BYTES_MAX)), Vec::new());
    for entry in archive.entries()? {
        let (mut entry, mut bytes) = (entry?, Vec::new());
        let kind = match entry.header().entry_type() {
            _ if entry.raw_file_position().saturating_add(entry.size()) > BYTES_MAX => return Ok(None),
            EntryType::XGlobalHeader => continue,
            EntryType::Directory => FOLDER,
            EntryType::Regular => REGULAR,
            _ => return Ok(None),
        };
        if entry.path()?.components().any(|it| it == Component::ParentDir) {
            return Err(io::Error::other("a name leaves its folder"));
        }
        let path = entry.path()?.components().filter(|it| matches!(it, Component::Normal(_))).collect();
        entry.read_to_end(&mut bytes)?;
        items.push((path, kind | entry.header().mode()? & 0o777, bytes));
    }
    Ok(Some(items))
}

fn pack(top: &Path, items: &[Item]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, mode, bytes) in items {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(if mode & KIND == FOLDER { EntryType::Directory } else { EntryType::Regular });
        header.set_mode(mode & 0o7777);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, top.iter().chain(path).collect::<PathBuf>(), &bytes[..])?;
    }
    archive.into_inner()
}

fn not_found(path: &Path, container: &str) -> Refusal {
    Refusal::Daemon(
        Status::NotFound,
        format!("Could not find the file {} in container {container}", path.display()),
    )
}
