//! Redacts the files in a results folder, except those that are redacted when they are written.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use ovid_trace::redaction::{Format, Redaction};

/// Redacts all regular files in a folder and below.
pub(super) fn folder(redaction: &Redaction, folder: &Path, skipped: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
        let (path, name, kind) = (entry.path(), entry.file_name(), entry.file_type()?);
        if skipped.iter().any(|it| name == *it) || name.as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if kind.is_dir() && name == "nodes" {
            redaction.knows_secrets().then(|| mask_folder(redaction, &path)).transpose()?;
        } else if kind.is_dir() {
            self::folder(redaction, &path, &[])?;
        } else if kind.is_file() {
            let is_json = path.extension().is_some_and(|it| it == "json" || it == "jsonl");
            rewrite(redaction, &path, if is_json { Format::Json } else { Format::Text })?;
        }
    }
    Ok(())
}

fn rewrite(redaction: &Redaction, path: &Path, format: Format) -> io::Result<()> {
    let mut original = BufReader::with_capacity(BLOCK_BYTES, File::open(path)?);
    // If the command is killed now, no secret stays.
    fs::remove_file(path)?;
    let mut writer = redaction.writer(format, BufWriter::new(File::create_new(path)?));
    io::copy(&mut original, &mut writer)?;
    writer.finish()
}

/// A host's files keep their sizes and all else, since a person may need their offsets.
fn mask_folder(redaction: &Redaction, folder: &Path) -> io::Result<()> {
    with_access(folder, 0o700, || {
        for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
            let (path, kind) = (entry.path(), entry.file_type()?);
            if kind.is_dir() {
                mask_folder(redaction, &path)?;
            } else if kind.is_file() {
                with_access(&path, 0o600, || mask_file(redaction, &path))?;
            }
            mask_name(redaction, &path)?;
        }
        Ok(())
    })
}

fn mask_name(redaction: &Redaction, path: &Path) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().as_bytes().to_vec();
    let spans = redaction.known_in(&name);
    if spans.is_empty() {
        return Ok(());
    }
    for span in spans {
        name[span].fill(b'*');
    }
    while path.with_file_name(OsStr::from_bytes(&name)).symlink_metadata().is_ok() {
        name.push(b'*');
    }
    fs::rename(path, path.with_file_name(OsStr::from_bytes(&name)))
}

fn mask_file(redaction: &Redaction, path: &Path) -> io::Result<()> {
    if path.metadata()?.nlink() > 1 {
        // Its other name may be one of the user's.
        let copy = path.with_file_name(format!(".copy-{}", crate::unique_number()));
        fs::copy(path, &copy).and_then(|_| fs::rename(&copy, path))?;
    }
    let file = File::options().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    let (mut block, mut start) =
        (vec![0; usize::try_from(size).map_or(BLOCK_BYTES, |it| it.min(BLOCK_BYTES))], 0);
    while start < size {
        match rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(start)) {
            Err(rustix::io::Errno::NXIO) => break,
            data => start = data.unwrap_or(start),
        }
        let length = usize::try_from(size - start).map_or(block.len(), |it| it.min(block.len()));
        file.read_exact_at(&mut block[..length], start)?;
        for span in redaction.known_in(&block[..length]) {
            file.write_all_at(&vec![b'*'; span.len()], start + span.start as u64)?;
        }
        start += if start + (length as u64) < size { BLOCK_BYTES - OVERLAP_BYTES } else { length } as u64;
    }
    Ok(())
}

/// A program may have taken these permissions away from its own files.
fn with_access(path: &Path, needed: u32, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let mode = path.metadata()?.mode();
    if mode & needed == needed {
        return work();
    }
    fs::set_permissions(path, Permissions::from_mode(mode | needed))?;
    work().and(fs::set_permissions(path, Permissions::from_mode(mode)))
}

const BLOCK_BYTES: usize = 1 << 20;
/// So that a secret is in one block as a whole.
const OVERLAP_BYTES: usize = 8 << 10;
