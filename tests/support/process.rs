//! Child processes.

use std::io::{BufRead, BufReader, Write};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::{env, fmt, thread};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{LIMIT, wait_for};

pub(crate) const OVID: &str = env!("CARGO_BIN_EXE_ovid");

/// The `ovid` program with these arguments, and without standard input.
pub(crate) fn ovid(arguments: &[&str]) -> Command {
    let mut command = Command::new(OVID);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// The two ways in which tests execute a command.
pub(crate) trait Run {
    /// Runs the command to completion, and captures its output.
    fn run(&mut self) -> Finished;

    /// Starts the command in the background.
    fn start(&mut self) -> Process;
}

impl Run for Command {
    fn run(&mut self) -> Finished {
        self.stdout(Stdio::piped()).stderr(Stdio::piped()).start().finish()
    }

    fn start(&mut self) -> Process {
        Process(self.spawn().unwrap_or_else(|error| panic!("cannot start {self:?}: {error}")))
    }
}

/// A cargo command with the profile and the target folder of these tests.
pub(crate) fn cargo(subcommand: &str) -> Command {
    let target = Path::new(OVID).parent().expect("a folder");
    let profile = if target.ends_with("debug") { "dev" } else { "release" };
    let mut cargo = Command::new(env!("CARGO"));
    // These variables, which cargo sets for a test, would make build scripts run again and rebuild half of
    // all crates.
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name == "OUT_DIR" || name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_") {
            cargo.env_remove(&*name);
        }
    }
    cargo.args([subcommand, "--locked", "--offline", "--profile", profile, "--target-dir"]);
    cargo.arg(target.parent().expect("a folder")).current_dir(super::root());
    cargo
}

/// A child process that is killed with SIGKILL when dropped. In a struct, declare it before the folder that
/// it writes to.
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process runs");
    }

    /// Changes the soft limit of open files while the process runs.
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_files(&self, count: u64) {
        use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
        let limit = Rlimit { current: Some(count), ..getrlimit(Resource::Nofile) };
        prlimit(Some(Pid::from_child(&self.0)), Resource::Nofile, limit).expect("our child");
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("our child").is_some()
    }

    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        wait_for("the process ends", || self.0.try_wait().expect("our child"))
    }

    /// Closes standard input, reads the piped outputs to EOF, and waits for the process to exit.
    pub(crate) fn finish(mut self) -> Finished {
        fn read(pipe: Option<impl std::io::Read>) -> String {
            pipe.map_or_default(|pipe| std::io::read_to_string(pipe).expect("UTF-8"))
        }
        drop(self.0.stdin.take());
        let stderr = self.0.stderr.take();
        let stderr = thread::spawn(move || read(stderr));
        let stdout = read(self.0.stdout.take());
        let code = self.0.wait().expect("our child").code();
        Finished { code, stdout, stderr: stderr.join().expect("no panic") }
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The exit code and the output of a process. It is displayed as standard output followed by standard error.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Finished {
    pub(crate) fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Checks that the process succeeded, and returns its standard output.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self}");
        self.stdout
    }

    /// Checks that the process succeeded, and parses its standard output.
    #[track_caller]
    pub(crate) fn json(self) -> Value {
        serde_json::from_str(&self.ok()).expect("standard output is JSON")
    }

    /// Checks the exit code, and that standard error contains all of `parts`.
    #[track_caller]
    pub(crate) fn fails(&self, code: i32, parts: &[&str]) -> &Self {
        assert_eq!(self.code, Some(code), "{self}");
        for part in parts {
            assert!(self.stderr.contains(part), "{part:?} is missing in: {}", self.stderr);
        }
        self
    }
}

impl fmt::Display for Finished {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.stdout, self.stderr)
    }
}

/// Standard input and output of a child process. A thread reads the lines, so that waits can time out.
pub(crate) struct Console {
    pub(crate) input: ChildStdin,
    lines: crossbeam_channel::Receiver<String>,
}

impl Console {
    /// Starts a command with piped standard input and output.
    pub(crate) fn start(command: &mut Command) -> (Process, Self) {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).start();
        let output = BufReader::new(process.stdout.take().expect("piped"));
        let (sender, lines) = crossbeam_channel::bounded(100);
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let input = process.stdin.take().expect("piped");
        (process, Self { input, lines })
    }

    pub(crate) fn ask(&mut self, command: &str) -> String {
        writeln!(self.input, "{command}").expect("written");
        self.line()
    }

    pub(crate) fn line(&mut self) -> String {
        self.lines.recv_timeout(LIMIT).expect("a line in time")
    }
}

/// Runs the current test again in a process of its own, and calls `test` there.
///
/// Use it for a test that needs a socket or a file lock to be released as soon as it is closed. A child
/// process that another test is spawning holds copies of all file descriptors of this process until its
/// `exec`.
pub(crate) fn in_own_process(test: impl FnOnce()) {
    const MARKER: &str = "OVID_TEST_IN_OWN_PROCESS";
    let thread = thread::current();
    // The harness names a test's thread after the test, unless it runs one test at a time on the main thread.
    let name = thread.name().filter(|name| *name != "main" && env::var_os(MARKER).is_none());
    let Some(name) = name else { return test() };
    let program = env::current_exe().expect("the test program");
    let report = Command::new(program).args(["--exact", name]).env(MARKER, "1").run().ok();
    assert!(report.contains(" 1 passed;"), "{report}");
}
