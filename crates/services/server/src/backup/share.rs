//! Keeps a backup out of the mount point of a share that is not mounted, where writes succeed but end up on
//! the disk that the backup is meant to outlive.
//!
//! Each member of a log notes in the log's folder where it has seen the destination. Before the first note,
//! only `/etc/fstab` or a missing subfolder shows that an empty folder is a mount point.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use log::warn;
use ovid_agent::private;
use serde::{Deserialize, Serialize};

use super::bucket::folder_of;

/// Where a destination was.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Sighting {
    /// The configured path, made absolute.
    to: PathBuf,
    /// Its mount point. Unlike the number of the device, this is the same after a restart.
    mount: PathBuf,
    inode: u64,
}

/// Creates the destination `to` if it is missing, and checks it as [`check`] does.
pub(crate) fn prepare(to: &Path, log: &str, log_folder: &Path) -> anyhow::Result<()> {
    if let Some(warning) = private::exposure(to) {
        warn!("backup: {warning}");
    }
    check_mounts(to, log_folder)?;
    let absolute = std::path::absolute(to)?;
    if let Some(parent) = absolute.ancestors().find(|it| it.exists()).filter(|it| **it != absolute) {
        let real = parent.canonicalize()?;
        let may_be_unmounted = parent.read_dir()?.next().is_none() && mount_of(&real)? != real;
        ensure!(
            !may_be_unmounted && last_sighting(to, log_folder).is_none(),
            "{} does not exist: mount its share, or create {} to start a new backup",
            to.display(),
            folder_of(to, log).display()
        );
        private::create_folders(to).with_context(|| format!("cannot create the folder {}", to.display()))?;
    }
    check(to, log, log_folder)
}

/// Fails if `to` is no longer where the log in `log_folder` was backed up. Otherwise notes where it is.
pub(crate) fn check(to: &Path, log: &str, log_folder: &Path) -> anyhow::Result<()> {
    check_mounts(to, log_folder)?;
    let now = Sighting::of(to).with_context(|| format!("cannot read the folder {}", to.display()))?;
    if let Some(last) = last_sighting(to, log_folder) {
        let is_newly_mounted = now.mount != last.mount && now.mount.starts_with(&last.mount);
        ensure!(
            now.inode == last.inode || is_newly_mounted || folder_of(to, log).exists(),
            "{} has been replaced by a folder without this log's backup: mount its share, or create {} to \
             start a new backup",
            to.display(),
            folder_of(to, log).display()
        );
        if now == last {
            return Ok(());
        }
    }
    // A full disk must not stop the backup.
    if let Err(error) = now.write(log_folder) {
        warn!("backup: cannot write path={} why=\"{error}\"", log_folder.join(NOTE).display());
    }
    Ok(())
}

fn check_mounts(to: &Path, log_folder: &Path) -> anyhow::Result<()> {
    if let Some(Sighting { mount, .. }) = last_sighting(to, log_folder) {
        ensure!(
            mount_of(&mount).is_ok_and(|now| now == mount),
            "{} is not mounted: mount it, or delete {} if the backup has moved",
            mount.display(),
            log_folder.join(NOTE).display()
        );
    }
    let real = std::path::absolute(to)?.ancestors().find_map(|folder| folder.canonicalize().ok());
    if let (Some(real), [Ok(wanted), Ok(mounted)]) =
        (real, ["/etc/fstab", "/proc/self/mounts"].map(fs::read_to_string))
        && let Some(mount) = unmounted(&real, &wanted, &mounted)
    {
        bail!("{} is not mounted: mount it, or remove it from /etc/fstab", mount.display());
    }
    Ok(())
}

/// A mount point above `path` that only the first of two tables in the format of `fstab` has.
fn unmounted(path: &Path, wanted: &str, mounted: &str) -> Option<PathBuf> {
    let points = |table: &str| -> Vec<PathBuf> {
        let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.filter_map(|line| Some(line.split_whitespace().nth(1)?.replace("\\040", " ").into())).collect()
    };
    let mounted = points(mounted);
    // In a chroot, the root is not listed as mounted.
    let is_missing = |point: &PathBuf| point.parent().is_some() && !mounted.contains(point);
    points(wanted).into_iter().find(|point| path.starts_with(point) && is_missing(point))
}

/// The highest folder above the canonical `path` that is on the same device.
fn mount_of(path: &Path) -> io::Result<PathBuf> {
    let device = path.metadata()?.dev();
    let same = path.ancestors().take_while(|folder| folder.metadata().is_ok_and(|it| it.dev() == device));
    Ok(same.last().unwrap_or(path).to_owned())
}

fn last_sighting(to: &Path, log_folder: &Path) -> Option<Sighting> {
    let last: Sighting = serde_json::from_slice(&fs::read(log_folder.join(NOTE)).ok()?).ok()?;
    (last.to == std::path::absolute(to).ok()?).then_some(last)
}

impl Sighting {
    fn of(to: &Path) -> io::Result<Self> {
        let real = to.canonicalize()?;
        Ok(Self { to: std::path::absolute(to)?, mount: mount_of(&real)?, inode: real.metadata()?.ino() })
    }

    fn write(&self, log_folder: &Path) -> io::Result<()> {
        let unfinished = log_folder.join(NOTE).with_extension("unfinished");
        let mut file = private::file().create(true).truncate(true).open(&unfinished)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(unfinished, log_folder.join(NOTE))?;
        fs::File::open(log_folder)?.sync_all()
    }
}

const NOTE: &str = "backup-destination";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_in_fstab_must_be_mounted() {
        let wanted = "#a /mnt x\nUUID=1 / ext4\nnas:/b /mnt/the\\040nas/ nfs\n/swap none swap\n";
        let missing = |path: &str, mounted| unmounted(Path::new(path), wanted, mounted);
        assert_eq!(missing("/mnt/the nas/shop", ""), Some("/mnt/the nas".into()));
        assert_eq!(missing("/mnt/the nas", "nas:/b /mnt/the\\040nas nfs4 rw 0 0\n"), None);
        assert_eq!(missing("/mnt/the nasty", ""), None);
    }

    #[test]
    fn a_destination_is_created_once_and_never_in_an_empty_folder() {
        let root = tempfile::tempdir().expect("a folder");
        let [log, mount, to] = ["log", "mnt", "mnt/shop"].map(|name| root.path().join(name));
        [&log, &mount].iter().try_for_each(fs::create_dir).expect("made");
        let refusal = |to: &Path| prepare(to, "a", &log).err().map(|error| error.to_string());
        assert!(refusal(&to).is_some_and(|why| why.contains("does not exist")) && !to.exists());
        fs::write(mount.join("other"), "").expect("written");
        assert_eq!([refusal(&to), refusal(&to)], [None, None]);
        fs::rename(&to, mount.join("moved")).expect("moved");
        assert!(refusal(&to).is_some_and(|why| why.contains("does not exist")));
        fs::create_dir(&to).expect("made");
        assert!(refusal(&to).is_some_and(|why| why.contains("has been replaced")));
        fs::create_dir(to.join("a")).expect("made");
        assert_eq!([refusal(&to), refusal(&root.path().join("elsewhere"))], [None, None]);
    }
}
