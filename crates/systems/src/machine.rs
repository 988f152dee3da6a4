//! The host of one server or client: its files, which survive its restarts, and its view of the machine's.
//!
//! A host can write only to its own copy of the user's folder, to /tmp and to /dev/shm. The machine's
//! temporary folders are hidden, except for the programs in them that the system needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ovid_agent::text::printable;
use ovid_engine::{Host, Mount, Program};

use crate::file::{Command, System};
use crate::properties::STOP_FAULTS;

/// What all hosts of a run have in common.
#[derive(Clone)]
pub(crate) struct Surroundings {
    /// The snapshot of the user's folder.
    source: PathBuf,
    /// The parent of the hosts' own folders.
    homes: PathBuf,
    /// The machine's files that the hosts see although they are in a temporary folder, and /etc/hosts.
    shown: Vec<Mount>,
    environment: Vec<(OsString, OsString)>,
}

#[derive(Clone)]
pub(crate) struct Machine {
    home: PathBuf,
    host: Host,
    /// The entries of its temporary folders that only stand for mounts.
    placeholders: BTreeSet<PathBuf>,
}

impl Surroundings {
    /// `folder` gets the hosts' files, and `names` are those of all hosts.
    pub(crate) fn new(
        system: &System,
        source: &Path,
        folder: &Path,
        names: &[(String, Ipv4Addr)],
    ) -> io::Result<Self> {
        let lines: Vec<_> = names.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        fs::write(
            folder.join("etc-hosts"),
            format!("127.0.0.1 localhost\n::1 localhost\n{}", lines.concat()),
        )?;
        // Any other variable of the user's terminal would change the run, if only by moving the stack.
        let inherited = INHERITED.iter().filter_map(|&name| Some((name.into(), std::env::var_os(name)?)));
        let mut environment: Vec<(OsString, OsString)> = inherited.collect();
        let mut paths: Vec<PathBuf> =
            environment.iter().flat_map(|(_, value)| std::env::split_paths(value)).collect();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        paths.extend(
            mounts.lines().filter_map(|line| Some(line.split(' ').nth(4)?.replace("\\040", " ").into())),
        );
        paths.extend(paths.iter().filter_map(|path| path.canonicalize().ok()).collect::<Vec<_>>());
        let is_top = |path: &&Path| {
            path.parent().is_some_and(|parent| TEMPORARY.iter().any(|it| parent == Path::new(it.0)))
        };
        let mut needed: BTreeSet<PathBuf> =
            paths.iter().filter_map(|path| path.ancestors().find(is_top)).map(Into::into).collect();
        needed.extend(system.texts().flat_map(temporary_paths).filter(|path| is_program(path)));
        needed.retain(|path| ![FOLDER, HOME].map(Path::new).contains(&&**path));
        let shown =
            needed.into_iter().filter_map(|path| Some(Mount::new(&path, path.canonicalize().ok()?, false)));
        let shown = shown.chain([Mount::new("/etc/hosts", folder.join("etc-hosts"), false)]).collect();
        environment.extend(VARIABLES.map(|(name, value)| (name.into(), value.into())));
        Ok(Self { source: source.to_owned(), homes: folder.join("hosts"), shown, environment })
    }
}

impl Machine {
    pub(crate) fn new(name: &str, address: Ipv4Addr, surroundings: &Surroundings) -> io::Result<Self> {
        let home = surroundings.homes.join(name);
        for part in ["tmp/home", "tmp/.antithesis", "shm", "empty", "stepper", "files"] {
            fs::create_dir_all(home.join(part))?;
        }
        let mut host = Host::default();
        (host.name, host.address, host.temporary) =
            (Some(name.to_owned()), Some(address), Some(home.join("stepper")));
        host.mounts = [("/", false), ("/dev", true), ("/proc", true)]
            .map(|(path, writes)| Mount::new(path, path, writes))
            .into();
        let temporary = TEMPORARY
            .iter()
            .filter(|(path, _)| Path::new(path).symlink_metadata().is_ok_and(|it| it.is_dir()));
        host.mounts.extend(temporary.map(|(path, own)| Mount::new(path, home.join(own), true)));
        let mut machine = Self { home, host, placeholders: BTreeSet::new() };
        for mount in surroundings.shown.iter().cloned().chain([Mount::new(FOLDER, machine.folder(), true)]) {
            machine.show(mount)?;
        }
        if machine.real(&surroundings.homes).exists() {
            machine.host.mounts.push(Mount::new(&surroundings.homes, machine.home.join("empty"), false));
        }
        machine.placeholders = machine.temporary_files()?;
        copy_folder(&surroundings.source, &machine.folder(), &surroundings.homes)?;
        Ok(machine)
    }

    /// Another host with the same files.
    pub(crate) fn sibling(&self, name: &str, address: Ipv4Addr) -> Self {
        let mut sibling = self.clone();
        (sibling.host.name, sibling.host.address) = (Some(name.to_owned()), Some(address));
        sibling
    }

    /// Also shows a folder of test commands at the path that it has in Antithesis.
    pub(crate) fn show_template(&mut self, folder: &Path) -> io::Result<()> {
        let real = self.folder().join(folder).canonicalize().map_err(|error| {
            io::Error::other(format!("{} is not in the folder of the file: {error}", folder.display()))
        })?;
        let (shown, is_own) =
            (Path::new(TEMPLATES).join(real.file_name().unwrap_or_default()), real.starts_with(&self.home));
        self.host.mounts.extend((!is_own).then(|| Mount::new(&real, &real, false)));
        self.host.mounts.push(Mount::new(shown, real, is_own));
        Ok(())
    }

    /// The real paths of all folders that the host can change.
    pub(crate) fn own_folders(&self) -> [PathBuf; 3] {
        ["files", "tmp", "shm"].map(|name| self.home.join(name))
    }

    /// The real path of the host's /tmp.
    pub(crate) fn temporary_folder(&self) -> PathBuf {
        self.home.join("tmp")
    }

    /// The path on the host of a real one in its folder or in its /tmp.
    pub(crate) fn shown(&self, real: &Path) -> PathBuf {
        let own = [(self.folder(), FOLDER), (self.temporary_folder(), "/tmp")];
        let shown = own
            .iter()
            .find_map(|(folder, shown)| Some(Path::new(shown).join(real.strip_prefix(folder).ok()?)));
        shown.unwrap_or_else(|| real.to_owned())
    }

    /// The records that have reached the file for them although the stepper takes all plain writes, for
    /// example because a program has replaced the file.
    pub(crate) fn take_stray_reports(&self) -> Vec<u8> {
        let path = self.report_file();
        let is_used = path.metadata().is_ok_and(|it| it.len() > 0) && is_plain_file(&path);
        let bytes = is_used.then(|| fs::read(&path).ok()).flatten();
        bytes.inspect(|_| drop(fs::write(&path, ""))).unwrap_or_default()
    }

    fn report_file(&self) -> PathBuf {
        self.home.join("tmp/.antithesis/sdk.jsonl")
    }

    /// The real path of the host's copy of the user's folder.
    pub(crate) fn folder(&self) -> PathBuf {
        self.home.join("files")
    }

    /// Restores the files that a program needs to report to ovid.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        let (report_file, stop_faults) =
            (self.report_file(), self.report_file().with_file_name("stop-faults"));
        if !is_plain_file(&report_file) {
            let _ = remove(&self.home.join("tmp/.antithesis"));
            fs::create_dir(self.home.join("tmp/.antithesis"))?;
            File::create_new(&report_file)?;
        }
        if let Ok(mut file) = File::options().write(true).create_new(true).mode(0o755).open(stop_faults) {
            writeln!(file, r#"#!/bin/sh{}echo "{{\"{STOP_FAULTS}\": $1}}" >>{REPORT_FILE}"#, '\n')?;
        }
        let _ = fs::remove_file(self.home.join("tmp").join(EXIT_FILE));
        Ok(())
    }

    /// A shell that runs the commands side by side, and ends with the first of them.
    pub(crate) fn program(&self, commands: &[Command], surroundings: &Surroundings) -> Program {
        let job = |(place, Command { text, .. }): (usize, &Command)| {
            format!("{{ ({text}\n); echo {place} $? >/tmp/{EXIT_FILE}; kill $$; }} &\n")
        };
        let script = if let [command] = commands {
            command.text.clone()
        } else {
            commands.iter().enumerate().map(job).collect::<String>() + "wait"
        };
        let mut program = Program::new("/bin/sh", self.folder(), 0);
        program.arguments = vec!["-c".into(), script.into()];
        let own = commands[0].env.iter().map(|(name, value)| (name.into(), value.into()));
        program.environment = Some(surroundings.environment.iter().cloned().chain(own).collect());
        (program.host, program.report_file) = (Some(self.host.clone()), Some(self.report_file()));
        program
    }

    /// The place in the list and the exit status of the command that has ended a shell with several.
    pub(crate) fn first_exit(&self) -> Option<(usize, i32)> {
        let path = self.home.join("tmp").join(EXIT_FILE);
        let text = path.is_file().then(|| fs::read_to_string(path).ok())??;
        let (place, status) = text.trim().split_once(' ')?;
        Some((place.parse().ok()?, status.parse().ok()?))
    }

    /// Writes files into the folder, in place of any links there.
    pub(crate) fn write_files(&self, files: &BTreeMap<String, String>) -> anyhow::Result<()> {
        for (name, text) in files {
            let path = self.folder().join(name);
            let existing = path.ancestors().skip(1).find_map(|folder| folder.canonicalize().ok());
            ensure!(
                existing.is_some_and(|folder| folder.starts_with(self.folder())),
                "the file {name} would be written outside the server's folder, through a link"
            );
            let _ = fs::remove_file(&path);
            let mode = fs::Permissions::from_mode(if text.starts_with("#!") { 0o755 } else { 0o644 });
            fs::create_dir_all(path.parent().unwrap_or(&path))
                .and_then(|()| fs::write(&path, text))
                .and_then(|()| fs::set_permissions(&path, mode))
                .with_context(|| format!("cannot write the file {name}"))?;
        }
        Ok(())
    }

    /// Replaces the disk by one with only a new copy of the user's folder.
    pub(crate) fn wipe(&self, surroundings: &Surroundings) -> io::Result<()> {
        for path in
            entries(&self.folder())?.iter().chain(self.temporary_files()?.difference(&self.placeholders))
        {
            remove(path)?;
        }
        copy_folder(&surroundings.source, &self.folder(), &surroundings.homes)
    }

    /// Empties /dev/shm, which is in memory, and describes what it had.
    pub(crate) fn clear_shared_memory(&self) -> io::Result<Vec<String>> {
        let describe = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            remove(path).map(|()| format!("all of /dev/shm/{}", printable(&name, "")))
        };
        entries(&self.home.join("shm"))?.difference(&self.placeholders).map(describe).collect()
    }

    /// Adds a mount, and makes its path appear in the listings of the folders above it.
    fn show(&mut self, mount: Mount) -> io::Result<()> {
        let covered = self.real(&mount.shown);
        if covered.starts_with(&self.home) && !covered.exists() {
            fs::create_dir_all(if mount.real.is_dir() {
                &covered
            } else {
                covered.parent().unwrap_or(&covered)
            })?;
            (!mount.real.is_dir()).then(|| File::create(&covered)).transpose()?;
        }
        self.host.mounts.push(mount);
        Ok(())
    }

    fn real(&self, shown: &Path) -> PathBuf {
        let inside =
            self.host.mounts.iter().filter_map(|mount| Some((mount, shown.strip_prefix(&mount.shown).ok()?)));
        inside
            .min_by_key(|(_, rest)| rest.as_os_str().len())
            .map_or(shown.to_owned(), |(mount, rest)| mount.real.join(rest))
    }

    fn temporary_files(&self) -> io::Result<BTreeSet<PathBuf>> {
        let folders = ["tmp", "tmp/home", "shm"].map(|name| self.home.join(name));
        let lists = folders.iter().filter(|folder| folder.is_dir()).map(|folder| entries(folder));
        Ok(lists.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }
}

/// Large files are programs, not state, so the hosts share them through hard links to a copy in `homes`. The
/// stepper gives a host its own copy before it writes to one.
fn copy_folder(source: &Path, target: &Path, homes: &Path) -> io::Result<()> {
    let copy = |from: &Path, to: &Path| {
        fs::copy(from, to)?;
        File::open(to)?.set_modified(from.metadata()?.modified()?)
    };
    for from in entries(source)? {
        let (metadata, to) = (from.symlink_metadata()?, target.join(from.file_name().unwrap_or_default()));
        if metadata.is_dir() {
            fs::create_dir(&to)?;
            copy_folder(&from, &to, homes)?;
        } else if metadata.is_symlink() {
            symlink(fs::read_link(&from)?, to)?;
        } else if metadata.len() > SHARED_BYTES_MIN {
            let shared = homes.join(format!("shared-{}", metadata.ino()));
            (!shared.exists()).then(|| copy(&from, &shared)).transpose()?;
            fs::hard_link(shared, &to).or_else(|_| copy(&from, &to))?;
        } else {
            copy(&from, &to)?;
        }
    }
    Ok(())
}

/// Whether a path is that of a regular file, without any link that a program may have put in its way.
pub(crate) fn is_plain_file(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|real| real == path && real.is_file())
}

fn entries(folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// The paths in temporary folders that a text names.
fn temporary_paths(text: &str) -> Vec<PathBuf> {
    let words = text.split(|it: char| it.is_whitespace() || "\"':;,".contains(it));
    let path = |word: &str| {
        Some(word[TEMPORARY.iter().filter_map(|it| word.find(&format!("{}/", it.0))).min()?..].into())
    };
    words.filter_map(path).collect()
}

/// Any other file that a command names may be one that the server writes.
fn is_program(path: &Path) -> bool {
    let is_script =
        path.extension().is_some_and(|it| ["jar", "js", "py", "sh"].iter().any(|&other| it == other));
    path.metadata().is_ok_and(|it| it.is_file() && (is_script || it.mode() & 0o111 != 0))
}

/// Every command sees its folder at this path, so that the real one cannot affect a run.
const FOLDER: &str = "/tmp/node";
const HOME: &str = "/tmp/home";
/// Each with the host's own folder that replaces it.
const TEMPORARY: [(&str, &str); 3] = [("/tmp", "tmp"), ("/var/tmp", "tmp"), ("/dev/shm", "shm")];
const INHERITED: [&str; 3] = ["PATH", "JAVA_HOME", "LD_LIBRARY_PATH"];
const TEMPLATES: &str = "/opt/antithesis/test/v1";
const REPORT_FILE: &str = "/tmp/.antithesis/sdk.jsonl";
const VARIABLES: [(&str, &str); 10] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", REPORT_FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/tmp/.antithesis"),
    ("ANTITHESIS_STOP_FAULTS", "/tmp/.antithesis/stop-faults"),
    ("LANG", "C.UTF-8"),
    ("TZ", "UTC"),
    ("HOME", HOME),
    ("TMPDIR", "/tmp"),
    ("XDG_CACHE_HOME", "/tmp/.cache"),
    ("OVID_RUN_DIR", "/tmp/.ovid-run"),
    // Otherwise a crash would lose the last lines that a Python program has printed.
    ("PYTHONUNBUFFERED", "1"),
];
/// Where a shell that runs several commands leaves the place and the status of the first that exits.
const EXIT_FILE: &str = ".ovid-exit";
const SHARED_BYTES_MIN: u64 = 1 << 18;
