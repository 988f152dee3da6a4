//! Runs a suite on Linux itself, in real time, and reads its results as those of a seed are read.
//!
//! For `--compare`, where the machine allows namespaces and overlays, the suite gets a copy-on-write view of
//! its folder, and its processes end with it. Otherwise it runs as it does in the user's shell. It keeps the
//! network in both cases, since that is one of the differences to be found.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::string::FromUtf8Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ovid_agent::text::{print_note, print_result};
use ovid_agent::time::Time;
use ovid_search::{is_time_up, real_now};
use ovid_shell::{Ending, describe_exit, quotation, quoted};
use ovid_suites::{Expiry, FOLDER, Output, Outputs, Part, Progress, Suite, TestResult, Timeouts, Watchdog};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use serde_json::json;

use crate::file::{System, Test};

/// A private folder outside the suite's own. Dropping it removes it.
struct Workspace {
    home: PathBuf,
    /// The suite's working directory.
    folder: PathBuf,
    is_isolated: bool,
}

/// The keys are those of a seed in the JSON report, as far as it has them.
#[derive(Default, Serialize)]
struct Results {
    tests: Vec<TestResult>,
    may_lack_tests: bool,
    /// The first that no test explains.
    failure: Option<String>,
    /// The last lines of the last part.
    output: String,
}

/// Runs a suite for `--compare`. `folder` is its working directory.
pub(crate) fn compare(
    test: &Test,
    folder: &Path,
    is_stopped: &dyn Fn() -> bool,
) -> anyhow::Result<Vec<TestResult>> {
    let mut workspace = Workspace::new(folder).context("cannot prepare the run on Linux")?;
    workspace.isolate();
    print_note(if workspace.is_isolated {
        "running the suite on Linux itself, in a copy of its folder"
    } else {
        "running the suite on Linux itself, in its real folder, because this machine cannot isolate it"
    });
    Ok(run(test, &workspace, is_stopped)?.tests)
}

/// Runs a suite for the grader, whose sandbox isolates it. The suite could replace a file with the results,
/// but cannot reach our standard output.
pub(crate) fn print(system: &System, folder: &Path, stop: &AtomicBool) -> anyhow::Result<()> {
    let workspace = Workspace::new(folder).context("cannot prepare the run on Linux")?;
    let results = run(&system.test, &workspace, &|| stop.load(Ordering::Relaxed))?;
    let mut report = json!(results);
    report["is_plain_suite"] = json!(system.is_plain_suite() && system.setup.is_none());
    Ok(print_result(&report.to_string())?)
}

fn run(test: &Test, workspace: &Workspace, is_stopped: &dyn Fn() -> bool) -> anyhow::Result<Results> {
    let suite = test.suite.as_ref().context("only a suite can run on Linux itself")?;
    let (mut progress, mut results) = (Progress::default(), Results::default());
    for part in suite.parts() {
        let mut child = workspace.start(suite, part).context("cannot start the suite on Linux")?;
        let mut watchdog = Watchdog::new(Timeouts::new(test.timeout, false), Time::ZERO, Time::ZERO);
        let mut expiry = None;
        let status = wait(&mut child, |now| {
            if now >= watchdog.due() && part.has_watchdog(suite) {
                let reading = part.read_so_far(suite, workspace)?;
                expiry = watchdog.check(now, &reading, &workspace.tails()?, |_| None);
            } else if now >= watchdog.due() {
                expiry = Some(Expiry::Test);
            }
            Ok(expiry.is_none() && !is_stopped() && !is_time_up())
        })?;
        if expiry == Some(Expiry::Total) {
            progress.add(suite, part.read_so_far(suite, workspace)?.interrupted(), None);
            continue;
        }
        ensure!(!is_stopped(), "the run on Linux was interrupted");
        let how = status.map_or_else(|| "no end in time".to_owned(), describe_exit);
        workspace.tails()?.join("\n").trim().clone_into(&mut results.output);
        let (code, output) = (status.and_then(|it| it.code()), quotation(&results.output));
        let ending = Ending { code, how, output, ..Ending::default() };
        let (reading, doubt) = part.read(suite, workspace, &ending).context("cannot read its results")?;
        let failure = part.failure_outside_tests(&reading, &ending, suite).map(|it| it.text);
        results.failure = results.failure.or(failure).or(doubt.clone().filter(|_| !suite.is_implied));
        progress.add(suite, reading, doubt);
    }
    Ok(Results { may_lack_tests: progress.may_lack_tests, tests: progress.finish(suite).0, ..results })
}

/// Also kills what is left of the child's process group. `goes_on` gets the time since the call.
#[expect(clippy::disallowed_methods, reason = "this run is in real time")]
fn wait(
    child: &mut Child,
    mut goes_on: impl FnMut(Time) -> io::Result<bool>,
) -> io::Result<Option<ExitStatus>> {
    let began = real_now();
    let mut poll = || {
        let mut status = child.try_wait()?;
        while status.is_none() && goes_on(Time::ZERO + (real_now() - began))? {
            std::thread::sleep(POLL_INTERVAL);
            status = child.try_wait()?;
        }
        Ok(status)
    };
    let status = poll();
    // The group is usually gone.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    child.wait()?;
    status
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
        let workspace = Self { is_isolated: false, home, folder: folder.to_owned() };
        fs::create_dir(workspace.home.join("layers"))?;
        // The times of files are coarse.
        File::create(workspace.home.join(STAMP))?
            .set_modified(workspace.home.metadata()?.modified()? - POLL_INTERVAL)?;
        Ok(workspace)
    }

    /// Uses namespaces from now on, if they work.
    fn isolate(&mut self) {
        self.is_isolated = !self.home.starts_with(&self.folder);
        if self.is_isolated {
            let probe = self.command("true").stdout(Stdio::null()).stderr(Stdio::null()).status();
            self.is_isolated = probe.is_ok_and(|status| status.success());
        }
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
        for path in &installation.old_reports {
            assert!(!self.is_isolated, "a command after `--` has no `results`");
            fs::remove_file(self.folder.join(path))?;
        }
        let mut line = relocated(&part.command().text);
        if installation.has_runner_reports() {
            // Maven, Gradle and Meson write theirs into the suite's folder, whose changes are discarded.
            let [own, older] = [&own, &self.home.join(STAMP)].map(|it| quoted(&it.to_string_lossy()));
            let names = r"\( -name 'TEST-*.xml' -o -name '*.junit.xml' \)";
            let copy = format!("find . -type f {names} -newer {older} -exec cp --parents -t {own} {{}} +");
            line = format!("({line}\n); status=$?; {copy}; exit $status");
        }
        self.command(&line)
            .envs(part.command().env.iter().map(|(name, value)| (name, relocated(value))))
            .stdout(File::create(self.home.join("out"))?)
            .stderr(File::create(self.home.join("err"))?)
            .spawn()
    }

    /// The last lines of the latest part's standard output and standard error.
    fn tails(&self) -> io::Result<[String; 2]> {
        Ok([self.standard_output().excerpt()?, self.standard_error().excerpt()?])
    }

    fn command(&self, line: &str) -> Command {
        ovid_engine::allow_children();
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
        // ovid has raised its own limit.
        let [open_files, _] = ovid_engine::user_limits().open_files;
        command.arg(format!("ulimit -S -n {open_files}\n{line}"));
        command.current_dir(&self.folder).stdin(Stdio::null()).process_group(0);
        command
    }
}

impl Outputs for Workspace {
    fn standard_output(&self) -> Output {
        Output::of_file(self.home.join("out"))
    }

    fn standard_error(&self) -> Output {
        Output::of_file(self.home.join("err"))
    }

    fn suite_file(&self, name: &'static str) -> io::Result<String> {
        let path = self.home.join(FOLDER).join(name);
        if path.exists() { read(&path) } else { Ok(String::new()) }
    }

    fn reports(&self, results: &Path) -> io::Result<Vec<String>> {
        let results = self.folder.join(results);
        let mut paths: Vec<_> =
            results.read_dir().into_iter().flatten().flatten().map(|it| it.path()).collect();
        paths.push(results.clone());
        // Unlike the time of modification, that of the last change cannot come from an archive.
        let changed = |path: &Path| path.metadata().map(|it| (it.ctime(), it.ctime_nsec()));
        let start = changed(&self.home.join(STAMP))?;
        paths.retain(|path| path.is_file() && changed(path).is_ok_and(|it| it >= start));
        paths.retain(|path| ovid_suites::is_report(path, &results));
        paths.sort();
        paths.iter().map(|path| read(path)).collect()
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
    ovid_suites::read_report(File::open(path)?)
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
