//! Small in-memory file systems for the data of boxes. They live in a separate mount namespace, so other
//! processes do not see them and the kernel cleans them up.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{Process, Run, find_program, skip};

/// Small file systems, which exist until this is dropped.
pub(crate) struct SmallDisks {
    /// Keeps the namespace alive until its standard input ends.
    keeper: Process,
    as_root: bool,
}

impl SmallDisks {
    /// Mounts a file system of `bytes` at each of these folders. If that is not allowed, the test is skipped.
    pub(crate) fn mount(folders: &[PathBuf], bytes: u64) -> Option<Self> {
        if find_program(&["unshare"]).is_none() {
            skip("`unshare` is not installed");
            return None;
        }
        let as_root = rustix::process::geteuid().is_root();
        let mut command = Command::new("unshare");
        if !as_root {
            command.args(["--user", "--map-root-user"]);
        }
        let script = r#"for folder; do mount -t tmpfs -o "size=$SIZE" tmpfs "$folder" || exit; done; echo ready; read -r _"#;
        command.args(["--mount", "sh", "-c", script, "sh"]).args(folders).env("SIZE", bytes.to_string());
        for folder in folders {
            fs::create_dir_all(folder).expect("a mount point");
        }
        let mut keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).start();
        if keeper.stdout.as_mut().expect("piped").read_exact(&mut [0]).is_ok() {
            return Some(Self { keeper, as_root });
        }
        skip(&format!(
            "this user cannot mount a file system; try as root: {}",
            keeper.finish().stderr.trim()
        ));
        None
    }

    /// Builds a command that runs `program` in `folder` inside the namespace. The caller adds the arguments.
    /// The command exits with the program's status.
    pub(crate) fn command(&self, folder: &Path, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.keeper.id().to_string(), "--mount"]);
        if !self.as_root {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(["sh", "-c", r#"cd "$1" && shift && exec "$@""#, "sh"]).arg(folder).arg(program);
        command
    }

    /// Fills the file system at `folder` until `left_bytes` are left.
    pub(crate) fn fill(&self, folder: &Path, left_bytes: u64) {
        let inside = self.path_from_outside(folder);
        let free = rustix::fs::statvfs(&inside).expect("a file system");
        let bytes = (free.f_bavail * free.f_frsize).saturating_sub(left_bytes);
        let filler = File::create(inside.join(FILLER)).expect("created");
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes.max(1))
            .expect("there is room");
    }

    /// Deletes the file `reserve`, and takes all space that is left at `folder`. Can be called repeatedly.
    pub(crate) fn exhaust(&self, folder: &Path, reserve: &str) {
        let inside = self.path_from_outside(folder);
        let mut filler = File::options().create(true).append(true).open(inside.join(FILLER)).expect("opened");
        let _ = fs::remove_file(inside.join(reserve));
        while filler.write_all(&[0; 4096]).is_ok() {}
    }

    /// Frees the space that [`SmallDisks::fill`] has used.
    pub(crate) fn make_room(&self, folder: &Path) {
        fs::remove_file(self.path_from_outside(folder).join(FILLER)).expect("it was filled");
    }

    /// Makes the file system at `folder` read-only, or writable again.
    pub(crate) fn set_read_only(&self, folder: &Path, read_only: bool) {
        let how = if read_only { "remount,bind,ro" } else { "remount,bind,rw" };
        self.command(Path::new("/"), "mount").args(["-o", how]).arg(folder).run().ok();
    }

    /// Translates a path inside the namespace for use outside it.
    fn path_from_outside(&self, path: &Path) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.keeper.id()));
        root.join(path.strip_prefix("/").expect("an absolute path"))
    }
}

/// The name of the file that fills a file system.
const FILLER: &str = "filler";
