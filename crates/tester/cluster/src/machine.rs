//! The host of one server or client: its files, which survive its restarts, and its view of the machine's.
//!
//! A host can write only to its own view of the user's folder, to /tmp and to /dev/shm. The first two are one
//! file system. The machine's temporary folders are hidden, except for the programs in them that the system
//! needs. A container has a [`root`] of its own instead. A host with an [`Inheritance`](crate::Inheritance)
//! has the user's folder at its real path, in one of several trees that it copies on writing.

mod root;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_engine::{Engine, Files, Host, Image, Mount, NAME_SERVER, Program};
use ovid_images::container::Container;
use ovid_shell::Command;

use crate::blueprint::temporary::{needed_temporary, temporary_folders, temporary_paths};
use crate::blueprint::{Blueprint, Folders, ServerFolder};
use crate::properties::STOP_FAULTS;

/// What all hosts of a run have in common.
#[derive(Clone)]
pub(crate) struct Surroundings {
    /// The user's folder.
    source: PathBuf,
    image: Image,
    /// Whether a host's folder also appears at the path of `source`.
    has_alias: bool,
    /// Those of the inheritance, if there is one.
    trees: Option<Vec<(PathBuf, Image)>>,
    /// The parent of the hosts' own folders.
    homes: PathBuf,
    /// The machine's files that the hosts see although they are in a temporary folder.
    shown: Vec<Mount>,
    /// The files in /etc by which the hosts find each other.
    resolver: Vec<Mount>,
    /// What the name server knows.
    pub(crate) names: Vec<(String, Ipv4Addr)>,
    environment: Vec<(OsString, OsString)>,
}

#[derive(Clone)]
pub struct Machine {
    home: PathBuf,
    /// The nominal path by which the engine knows the host's files.
    disk: PathBuf,
    host: Host,
    /// Those of its mounts that it has inherited.
    trees: Vec<Mount>,
    pub container: Option<Arc<Container>>,
}

impl Surroundings {
    /// `folder` gets the files of these hosts.
    pub(crate) fn new(blueprint: &Blueprint, folder: &Path, hosts: &[u32]) -> io::Result<Self> {
        let mut names = vec![("localhost".to_owned(), Ipv4Addr::LOCALHOST)];
        let mut lines = vec!["127.0.0.1 localhost\n::1 localhost\n".to_owned()];
        for &host in hosts.iter().filter(|&&host| !blueprint.is_spare(host)) {
            let (aliases, address) = (blueprint.layout.aliases(host), blueprint.address(host));
            lines.push(format!("{address} {}\n", aliases.join(" ")));
            // The names of a service depend on who asks, and on whether it runs.
            if !blueprint.servers.iter().any(|it| it.id == host && it.service.is_some()) {
                names.extend(aliases.into_iter().map(|name| (name, address)));
            }
        }
        let mut resolver = Vec::new();
        for (name, text) in
            [("hosts", lines.concat()), ("resolv.conf", format!("nameserver {}\n", NAME_SERVER.ip()))]
        {
            let real = folder.join(format!("etc-{name}"));
            fs::write(&real, text)?;
            resolver.push(Mount::new(Path::new("/etc").join(name), real, false));
        }
        let Folders { source, image, inheritance, has_alias, .. } = blueprint.folders();
        let mut environment = blueprint.folders().variables();
        let mut needed = needed_temporary(&environment);
        needed.extend(blueprint.texts().flat_map(temporary_paths).filter(|path| is_program(path)));
        needed.retain(|path| inheritance.is_none() && ![FOLDER, HOME].map(Path::new).contains(&&**path));
        let shown =
            needed.into_iter().filter_map(|path| Some(Mount::new(&path, path.canonicalize().ok()?, false)));
        let fixed = FIXED_VARIABLES.iter().chain([&UNBUFFERED]).filter(|_| inheritance.is_none());
        environment.extend(VARIABLES.iter().chain(fixed).map(|(name, value)| (name.into(), value.into())));
        Ok(Self {
            source: source.clone(),
            image: image.clone(),
            has_alias: *has_alias && source != Path::new(FOLDER),
            trees: inheritance.as_ref().map(|it| it.trees.clone()),
            homes: folder.join("hosts"),
            shown: shown.collect(),
            resolver,
            names,
            environment,
        })
    }
}

impl Machine {
    /// With its `own` folder, the host sees nothing of the user's.
    pub(crate) fn new(
        name: &str,
        address: Ipv4Addr,
        surroundings: &Surroundings,
        own: Option<&ServerFolder>,
    ) -> io::Result<Self> {
        let home = surroundings.homes.join(name);
        for part in ["tmp/home", "shm", "empty", "stepper", "files"] {
            fs::create_dir_all(home.join(part))?;
        }
        let mut host = Host::default();
        (host.name, host.address, host.temporary) =
            (Some(name.to_owned()), Some(address), Some(home.join("stepper")));
        host.mounts = [("/", false), ("/dev", true), ("/proc", true)]
            .map(|(path, writes)| Mount::new(path, path, writes))
            .into();
        let mut machine = Self { disk: home.join("files"), home, host, trees: Vec::new(), container: None };
        let mut folder = Mount::new(FOLDER, machine.folder(), true);
        folder.image = Some(own.map_or(&surroundings.image, |own| &own.image).clone());
        folder.is_joined = surroundings.trees.is_none();
        let mut folder = Some(folder);
        if let Some(trees) = &surroundings.trees {
            assert!(own.is_none(), "the trees would show what is hidden from the servers");
            machine.inherit(trees);
            // A project such as `/` is in no tree.
            if trees.iter().any(|(top, _)| surroundings.source.starts_with(top)) {
                (machine.disk, folder) = (machine.real(&surroundings.source).iter().collect(), None);
            }
        } else {
            for (path, own) in temporary_folders() {
                let mut mount = Mount::new(path, machine.home.join(own), true);
                mount.is_joined = mount.real == machine.temporary_folder();
                machine.host.mounts.push(mount);
            }
        }
        let hidden = own.map_or(&[][..], |own| &own.hidden);
        let shown =
            surroundings.shown.iter().filter(|it| !hidden.iter().any(|path| it.real.starts_with(path)));
        for mount in shown.chain(&surroundings.resolver).cloned().chain(folder) {
            machine.show(mount)?;
        }
        if surroundings.has_alias {
            let mut alias = Mount::new(&surroundings.source, machine.folder(), true);
            alias.is_joined = true;
            machine.show(alias)?;
        }
        for path in hidden {
            machine.hide(path)?;
        }
        if machine.real(&surroundings.homes).exists() {
            machine.host.mounts.push(Mount::new(&surroundings.homes, machine.home.join("empty"), false));
        }
        Ok(machine)
    }

    /// Another host with the same files.
    pub(crate) fn sibling(&self, name: &str, address: Ipv4Addr) -> Self {
        let mut sibling = self.clone();
        (sibling.host.name, sibling.host.address) = (Some(name.to_owned()), Some(address));
        sibling
    }

    /// Also shows a folder of test commands at the path that it has in Antithesis.
    pub(crate) fn show_template(&mut self, folder: &Path, surroundings: &Surroundings) -> io::Result<()> {
        let real = surroundings.source.join(folder).canonicalize().map_err(|error| {
            io::Error::other(format!("{} is not in the folder of the file: {error}", folder.display()))
        })?;
        let shown = Path::new(TEMPLATES).join(real.file_name().unwrap_or_default());
        if let Ok(inside) = real.strip_prefix(&surroundings.source) {
            let nominal: PathBuf = self.folder().iter().chain(inside).collect();
            self.host.mounts.push(Mount::new(shown, nominal, true));
        } else {
            self.host.mounts.extend([Mount::new(&real, &real, false), Mount::new(shown, &real, false)]);
        }
        Ok(())
    }

    /// The host's own files. The nominal paths below name them.
    pub(crate) fn files(&self, engine: &mut Engine) -> io::Result<Files> {
        let files = engine.files(&self.disk, self.host.temporary.as_deref())?;
        let Some(root) = &self.host.root else { return files.mount(&self.host.mounts).map(|()| files) };
        let files = files.of_tree(root.tree);
        files.mount_root(root).map(|()| files)
    }

    /// The nominal paths of the folders in which a server can keep data. The first is shown in the results.
    pub(crate) fn data_folders(&self) -> Vec<PathBuf> {
        if self.container.is_some() {
            return vec!["/".into()];
        }
        let trees = self.trees.iter().filter(|it| !["/tmp", "/dev/shm"].map(Path::new).contains(&&*it.shown));
        [self.folder(), self.temporary_folder()].into_iter().chain(trees.map(|it| it.real.clone())).collect()
    }

    /// The nominal path of the host's /tmp.
    pub fn temporary_folder(&self) -> PathBuf {
        if self.container.is_some() { "/tmp".into() } else { self.home.join("tmp") }
    }

    /// The path on the host of a nominal one in its folder, in its /tmp or in an inherited tree.
    pub(crate) fn shown(&self, real: &Path) -> PathBuf {
        let temporary = self.temporary_folder();
        let fixed = [(&self.disk, Path::new(FOLDER)), (&temporary, Path::new("/tmp"))];
        let mut own = self.trees.iter().map(|it| (&it.real, &*it.shown)).chain(fixed);
        let shown = own.find_map(|(folder, shown)| Some(shown.join(real.strip_prefix(folder).ok()?)));
        shown.unwrap_or_else(|| real.to_owned())
    }

    /// The reverse of [`Self::shown`], for an absolute path.
    pub(crate) fn nominal(&self, shown: &Path) -> PathBuf {
        self.real(shown).components().collect()
    }

    /// The records that have reached the file for them although the stepper takes all plain writes, for
    /// example because a program has replaced the file.
    pub(crate) fn take_stray_reports(&self, files: &Files) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Ok(mut file) = files.open(&self.report_file())
            && file.read_to_end(&mut bytes)? > 0
        {
            files.truncate(&self.report_file())?;
        }
        Ok(bytes)
    }

    fn report_file(&self) -> PathBuf {
        if self.container.is_some() {
            root::REPORT_FILE.into()
        } else {
            self.home.join("tmp/.antithesis/sdk.jsonl")
        }
    }

    /// The nominal path of the host's copy of the user's folder, or a container's working directory.
    pub fn folder(&self) -> PathBuf {
        self.host.root.as_ref().map_or(&self.disk, |root| &root.directory).clone()
    }

    /// Restores the files that a program needs to report to ovid.
    pub(crate) fn prepare(&self, files: &Files) -> io::Result<()> {
        if files.open(&self.report_file()).is_err() {
            files.remove(self.report_file().parent().expect("it is in a folder"))?;
            files.write(&self.report_file(), b"", 0o666)?;
        }
        let stop_faults = self.report_file().with_file_name("stop-faults");
        if files.open(&stop_faults).is_err() {
            let command = format!(
                r#"echo "{{\"{STOP_FAULTS}\": $1}}" >>{}"#,
                self.shown(&self.report_file()).display()
            );
            files.write(&stop_faults, format!("#!/bin/sh\n{command}\n").as_bytes(), 0o755)?;
        }
        if self.container.is_some() { Ok(()) } else { files.remove(&self.temporary_folder().join(EXIT_FILE)) }
    }

    /// A shell that runs the commands side by side, and ends with the first of them. The server of a
    /// container is its main process instead.
    pub(crate) fn program(
        &self,
        commands: &[Command],
        is_service: bool,
        surroundings: &Surroundings,
    ) -> Program {
        if let Some(container) = &self.container {
            return self.program_in(container, commands.first().filter(|_| !is_service));
        }
        let job = |(place, Command { text, .. }): (usize, &Command)| {
            format!("{{ ({text}\n); echo {place} $? >/tmp/{EXIT_FILE}; kill $$; }} &\n")
        };
        let script = if let [command] = commands {
            command.text.clone()
        } else {
            commands.iter().enumerate().map(job).collect::<String>() + "wait"
        };
        let mut program = Program::new("/bin/sh", self.folder(), 0);
        program.reports_missing_calls = true;
        program.is_users_test = !is_service && surroundings.trees.is_some();
        program.limits = surroundings.trees.is_some().then(ovid_engine::user_limits);
        program.arguments = vec!["-c".into(), script.into()];
        let own = commands[0].env.iter().map(|(name, value)| (name.into(), value.into()));
        let mut environment = surroundings.environment.clone();
        if is_service && surroundings.trees.is_some() {
            environment.push((UNBUFFERED.0.into(), UNBUFFERED.1.into()));
        }
        program.environment = Some(environment.into_iter().chain(own).collect());
        (program.host, program.report_file) = (Some(self.host.clone()), Some(self.report_file()));
        program
    }

    /// The place in the list and the exit status of the command that has ended a shell with several.
    pub(crate) fn first_exit(&self, files: &Files) -> Option<(usize, i32)> {
        let text = files.open(&self.temporary_folder().join(EXIT_FILE)).and_then(io::read_to_string).ok()?;
        let (place, status) = text.trim().split_once(' ')?;
        Some((place.parse().ok()?, status.parse().ok()?))
    }

    /// Writes files into the folder, in place of any links there.
    pub(crate) fn write_files(&self, files: &Files, texts: &SortedMap<String, String>) -> anyhow::Result<()> {
        for (name, text) in texts {
            let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
            match files.write(&self.folder().join(name), text.as_bytes(), mode) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    bail!("the file {name} would be written outside the server's folder, through a link");
                }
                result => result.with_context(|| format!("cannot write the file {name}"))?,
            }
        }
        Ok(())
    }

    /// Mounts the trees at their real paths, as one file system.
    fn inherit(&mut self, trees: &[(PathBuf, Image)]) {
        for (top, image) in trees {
            // The nominal path of /tmp is the same as without an inheritance.
            let parent = if top == Path::new("/tmp") { self.home.clone() } else { self.home.join("trees") };
            let mut mount =
                Mount::new(top, parent.iter().chain(top.iter().skip(1)).collect::<PathBuf>(), true);
            (mount.image, mount.is_joined) = (Some(image.clone()), true);
            self.trees.push(mount.clone());
            self.host.mounts.push(mount);
        }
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

    /// Covers a file or folder of the machine with an empty one, at every path that leads to it.
    fn hide(&mut self, real: &Path) -> io::Result<()> {
        let mut paths = SortedSet::new();
        for mount in &self.host.mounts {
            let Ok(rest) = real.strip_prefix(&mount.real) else { continue };
            let shown: PathBuf = mount.shown.iter().chain(rest).collect();
            if self.real(&shown) == real {
                // A host can also use the real path of a mount.
                paths.extend([shown, real.to_owned()]);
            }
        }
        let cover = self.home.join(if real.is_dir() { "empty" } else { "empty-file" });
        if !cover.exists() {
            File::create(&cover)?;
        }
        self.host.mounts.extend(paths.into_iter().map(|path| Mount::new(path, &cover, false)));
        Ok(())
    }

    fn real(&self, shown: &Path) -> PathBuf {
        let inside =
            self.host.mounts.iter().filter_map(|mount| Some((mount, shown.strip_prefix(&mount.shown).ok()?)));
        inside
            .min_by_key(|(_, rest)| rest.as_os_str().len())
            .map_or(shown.to_owned(), |(mount, rest)| mount.real.join(rest))
    }
}

/// Any other file that a command names may be one that the server writes.
fn is_program(path: &Path) -> bool {
    let is_script =
        path.extension().is_some_and(|it| ["jar", "js", "py", "sh"].iter().any(|&other| it == other));
    path.metadata().is_ok_and(|it| it.is_file() && (is_script || it.mode() & 0o111 != 0))
}

/// Without an inheritance, a command sees its folder here, so that the real path cannot affect a run.
pub(crate) const FOLDER: &str = "/tmp/node";
const HOME: &str = "/tmp/home";
pub const TEMPLATES: &str = "/opt/antithesis/test/v1";
const REPORT_FILE: &str = "/tmp/.antithesis/sdk.jsonl";
const VARIABLES: [(&str, &str); 5] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", REPORT_FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/tmp/.antithesis"),
    ("ANTITHESIS_STOP_FAULTS", "/tmp/.antithesis/stop-faults"),
    ("TMPDIR", "/tmp"),
    ("OVID_RUN_DIR", "/tmp/.ovid-run"),
];
/// In place of the user's, without an inheritance.
const FIXED_VARIABLES: [(&str, &str); 4] =
    [("LANG", "C.UTF-8"), ("TZ", "UTC"), ("HOME", HOME), ("XDG_CACHE_HOME", "/tmp/.cache")];
/// Otherwise a crash would lose the last lines that a Python program has printed. With an inheritance, only
/// servers and their clients get it.
const UNBUFFERED: (&str, &str) = ("PYTHONUNBUFFERED", "1");
/// Where a shell that runs several commands leaves the place and the status of the first that exits.
const EXIT_FILE: &str = ".ovid-exit";
