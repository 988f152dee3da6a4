//! Runs a suite on Linux itself, in real time, and reads its results as those of a seed are read.
//!
//! Where the machine allows namespaces and overlays, the suite gets a copy-on-write view of its folder, and
//! its processes end with it. Otherwise it runs as it does in the user's shell. It keeps the network in both
//! cases, since that is one of the differences to be found.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::string::FromUtf8Error;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ovid_agent::text::print_note;
use ovid_search::real_now;
use ovid_shell::{Ending, describe_exit, quoted};
use ovid_suites::{FOLDER, Outputs, Part, Progress, Suite, TestResult};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::run::Session;

/// A private folder outside the suite's own. Dropping it removes it.
struct Workspace {
    home: PathBuf,
    /// The suite's working directory.
    folder: PathBuf,
    is_isolated: bool,
}

pub(super) fn run(session: &Session<'_>, folder: &Path) -> anyhow::Result<Vec<TestResult>> {
    let test = &session.subject.test;
    let suite = test.suite.as_ref().expect("only a suite has tests to compare");
    let workspace = Workspace::new(folder).context("cannot prepare the run on Linux")?;
    print_note(if workspace.is_isolated {
        "running the suite on Linux itself, in a copy of its folder"
    } else {
        "running the suite on Linux itself, in its real folder, because this machine cannot isolate it"
    });
    let mut progress = Progress::default();
    for part in suite.parts() {
        let mut child = workspace.start(suite, part).context("cannot start the suite on Linux")?;
        let status = wait(&mut child, test.timeout, session)?;
        ensure!(!session.is_stopped(), "the run on Linux was interrupted");
        let how = status.map_or_else(|| "no end in time".to_owned(), describe_exit);
        let ending = Ending { code: status.and_then(|it| it.code()), how, ..Ending::default() };
        let (reading, doubt) = part.read(suite, &workspace, &ending).context("cannot read its results")?;
        progress.add(suite, reading, doubt);
    }
    Ok(progress.finish(suite).0)
}

/// Also kills what is left of the child's process group.
#[expect(clippy::disallowed_methods, reason = "this run is in real time")]
fn wait(child: &mut Child, timeout: Duration, session: &Session<'_>) -> io::Result<Option<ExitStatus>> {
    let deadline = real_now() + timeout;
    let mut status = child.try_wait()?;
    while status.is_none() && real_now() < deadline && !session.is_stopped() {
        std::thread::sleep(POLL_INTERVAL);
        status = child.try_wait()?;
    }
    // The group is usually gone.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    child.wait()?;
    Ok(status)
}

impl Workspace {
    fn new(folder: &Path) -> io::Result<Self> {
        let name = format!(
            "ovid-compare-{}-{:x}",
            std::process::id(),
            ovid_engine::hash(&format!("{:?}", real_now()))
        );
        let home = std::env::temp_dir().canonicalize()?.join(name);
        DirBuilder::new().mode(0o700).create(&home)?;
        let mut workspace = Self { is_isolated: !home.starts_with(folder), home, folder: folder.to_owned() };
        fs::create_dir(workspace.home.join("layers"))?;
        // The times of files are coarse.
        File::create(workspace.home.join(STAMP))?
            .set_modified(workspace.home.metadata()?.modified()? - POLL_INTERVAL)?;
        if workspace.is_isolated {
            let probe = workspace.command("true").stdout(Stdio::null()).stderr(Stdio::null()).status();
            workspace.is_isolated = probe.is_ok_and(|status| status.success());
        }
        Ok(workspace)
    }

    fn start(&self, suite: &Suite, part: &Part) -> io::Result<Child> {
        let own = self.home.join(FOLDER);
        if own.exists() {
            fs::remove_dir_all(&own)?;
        }
        fs::create_dir(&own)?;
        // A part names this folder by its path on a host.
        let relocated = |text: &str| text.replace(&format!("/tmp/{FOLDER}"), &own.to_string_lossy());
        let installation = part.installation(suite);
        for (name, bytes, mode) in installation.files()? {
            let path = own.join(name);
            fs::create_dir_all(ovid_shell::parent(&path))?;
            fs::write(
                &path,
                String::from_utf8(bytes).map_or_else(FromUtf8Error::into_bytes, |it| relocated(&it).into()),
            )?;
            fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
        }
        let mut line = relocated(&part.command().text);
        if installation.has_runner_reports() {
            // Maven and Gradle write theirs into the suite's folder, whose changes are discarded.
            let [own, older] = [&own, &self.home.join(STAMP)].map(|it| quoted(&it.to_string_lossy()));
            let copy = format!(
                "find . -type f -name 'TEST-*.xml' -newer {older} -exec cp --parents -t {own} {{}} +"
            );
            line = format!("({line}\n); status=$?; {copy}; exit $status");
        }
        self.command(&line)
            .envs(part.command().env.iter().map(|(name, value)| (name, relocated(value))))
            .stdout(File::create(self.home.join("out"))?)
            .stderr(File::create(self.home.join("err"))?)
            .spawn()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(if self.is_isolated { "unshare" } else { "/bin/sh" });
        if self.is_isolated {
            // Root needs no user namespace, in which it could not become another user.
            let is_root = rustix::process::geteuid().is_root();
            command.args(if is_root { &[][..] } else { &["--map-current-user", "--keep-caps"] });
            command.args([
                "--mount",
                "--pid",
                "--kill-child",
                "--mount-proc",
                "/bin/sh",
                "-c",
                ISOLATION,
                "sh",
            ]);
            command.args([&self.home, &self.folder]).arg(if is_root { "" } else { ",userxattr" });
        } else {
            command.arg("-c");
        }
        command.arg(line).current_dir(&self.folder).stdin(Stdio::null()).process_group(0);
        command
    }
}

impl Outputs for Workspace {
    fn standard_output(&self) -> io::Result<String> {
        read(&self.home.join("out"))
    }

    fn standard_error(&self) -> io::Result<String> {
        read(&self.home.join("err"))
    }

    fn suite_file(&self, name: &'static str) -> io::Result<String> {
        let path = self.home.join(FOLDER).join(name);
        if path.exists() { read(&path) } else { Ok(String::new()) }
    }

    fn xml_reports(&self, _results: &Path) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn runner_reports(&self) -> io::Result<Vec<String>> {
        let (mut paths, mut reports) = (vec![self.home.join(FOLDER)], Vec::new());
        while let Some(path) = paths.pop() {
            if path.symlink_metadata()?.is_dir() {
                for entry in path.read_dir()? {
                    paths.push(entry?.path());
                }
            } else if ovid_suites::is_runner_report(&path) {
                reports.push(read(&path)?);
            }
        }
        Ok(reports)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.home);
    }
}

fn read(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// Its arguments are the workspace, the suite's folder, more options for the overlay, and the command line.
/// The descriptor keeps the folder's name out of the options, where a comma or a colon would end it.
const ISOLATION: &str = r#"set -e
mount -t tmpfs none "$1/layers"
cd "$1/layers"
mkdir upper work
exec 9<"$2"
mount -t overlay -o "lowerdir=/proc/self/fd/9,upperdir=upper,workdir=work$3" overlay "$2"
exec 9<&-
cd "$2"
setpriv --inh-caps=-all /bin/sh -c "$4"
"#;
/// A file that is older than whatever the suite writes.
const STAMP: &str = "start";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
