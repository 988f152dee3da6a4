//! Unpacks one layer into the [`cache`](super::cache): its contents in numbered files, and the list of its
//! entries. All images that have the layer link to those files.
//!
//! **Invariant.** The list is written last, and only if the layer has the digest that names its folder.

use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use tar::EntryType;

use super::node::{ENTRIES_MAX, Kind, Node, PATH_BYTES_MAX, inside};
use super::stream::{self, HEADER_BYTES_MAX, Hashing, Rationed, unwritable};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Layer {
    /// In the order of the archive, each with its path in Base64. A file's number is its place.
    entries: Vec<(String, Item)>,
    /// The size of the archive without its padding.
    pub(super) bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Item {
    Node(Node),
    HardLink(OsString),
    /// A device or a pipe, which is left out.
    Omitted,
}

impl Layer {
    /// The layer in a folder of the cache, unless one of its files is missing or has another length.
    pub(super) fn load(folder: &Path) -> Option<Self> {
        let layer: Self = serde_json::from_slice(&fs::read(folder.join(LIST)).ok()?).ok()?;
        let is_whole = layer.entries.iter().all(|(_, item)| match item {
            Item::Node(Node { kind: Kind::File(number, length), .. }) => {
                folder.join(number.to_string()).metadata().is_ok_and(|it| it.len() == *length)
            }
            _ => true,
        });
        is_whole.then_some(layer)
    }

    /// Fills an empty folder from an archive, which may be compressed. `used_bytes` is the size of the
    /// layers below it.
    pub(super) fn unpack(
        archive: impl Read,
        digest: &str,
        folder: &Path,
        [used_bytes, bytes_max]: [u64; 2],
    ) -> anyhow::Result<Self> {
        let (mut layer, room) = (Self::default(), Cell::new(HEADER_BYTES_MAX));
        let source = Rationed { inner: stream::decompressed(archive)?, room: &room };
        let mut tar = tar::Archive::new(Hashing::new(source));
        for (number, entry) in (0..).zip(tar.entries()?) {
            let mut entry = entry.context(DAMAGED)?;
            let header_bytes = HEADER_BYTES_MAX - room.get();
            layer.bytes = layer.bytes.saturating_add(entry.size()).saturating_add(header_bytes);
            ensure!(layer.bytes.saturating_add(used_bytes) <= bytes_max, stream::too_large(bytes_max));
            ensure!(number < ENTRIES_MAX, "the image has more than {ENTRIES_MAX} files");
            room.set(entry.size());
            let path = inside(&entry.path()?)?;
            let item = read_item(&mut entry, folder, number);
            let item = item.with_context(|| format!("cannot unpack /{}", path.display()))?;
            layer.entries.push((BASE64.encode(path.as_os_str().as_bytes()), item));
            io::copy(&mut entry, &mut io::sink()).context(DAMAGED)?;
            room.set(HEADER_BYTES_MAX);
        }
        let found = format!("sha256:{}", tar.into_inner().finish().context(DAMAGED)?);
        ensure!(found == digest, "{DAMAGED}: its digest is {found} instead of {digest}");
        fs::write(folder.join(LIST), serde_json::to_vec(&layer)?).with_context(|| unwritable(folder))?;
        Ok(layer)
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = anyhow::Result<(PathBuf, Item)>> {
        self.entries.into_iter().map(|(path, item)| {
            Ok((inside(OsStr::from_bytes(&BASE64.decode(path.as_bytes())?).as_ref())?, item))
        })
    }
}

fn read_item(entry: &mut tar::Entry<'_, impl Read>, folder: &Path, number: u64) -> anyhow::Result<Item> {
    // Only the name of a whiteout matters.
    if entry.path()?.file_name().is_some_and(|name| name.as_bytes().starts_with(b".wh.")) {
        return Ok(Item::Omitted);
    }
    let target = entry.link_name()?.unwrap_or_default().into_owned();
    ensure!(target.as_os_str().len() <= PATH_BYTES_MAX, "its target is too long");
    let kind = match entry.header().entry_type() {
        EntryType::Directory => Kind::Folder,
        EntryType::Symlink => Kind::Link(target.into()),
        EntryType::Link => return Ok(Item::HardLink(inside(&target)?.into())),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            let path = folder.join(number.to_string());
            let mut file = File::options().write(true).create_new(true).mode(0o755).open(path)?;
            Kind::File(number, io::copy(entry, &mut file)?)
        }
        EntryType::Char | EntryType::Block | EntryType::Fifo | EntryType::XGlobalHeader => {
            return Ok(Item::Omitted);
        }
        other => bail!("it has the unknown type {:?}", char::from(other.as_byte())),
    };
    // Some writers leave these fields empty in place of a zero.
    let header = entry.header();
    Ok(Item::Node(Node {
        kind,
        mode: header.mode()? & 0o7777,
        user: header.uid().unwrap_or(0).try_into().context("its owner is out of range")?,
        group: header.gid().unwrap_or(0).try_into().context("its group is out of range")?,
        modified_seconds: header.mtime().unwrap_or(0).cast_signed(),
        layer: 0,
        other_links: 0,
    }))
}

const LIST: &str = "entries.json";
const DAMAGED: &str = "it is damaged";
