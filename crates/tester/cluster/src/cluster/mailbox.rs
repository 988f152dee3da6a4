//! Carries the requests of `ovid-control` and `docker` from a test to the cluster, and the replies back.
//!
//! Both commands are one shell script. It leaves its arguments in a file, announces that file by a record as
//! an assertion would, and waits for a file with the reply. All of this is state of the test's host, so
//! snapshots and replays need nothing more.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Read as _};
use std::path::PathBuf;

use ovid_engine::Files;

use super::Cluster;
use crate::blueprint::CONTROL_PROGRAM;
use crate::machine::Machine;

/// A command that waits for its reply.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Caller {
    /// The host that has its files.
    pub(crate) disk: u32,
    pub(crate) number: u64,
}

#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) status: i32,
    /// The standard output and the standard error.
    pub(crate) output: [Vec<u8>; 2],
    /// In place of exiting, the command runs this script and asks again.
    pub(crate) next: Option<String>,
}

/// Puts the commands on a host, unless they are there.
pub(crate) fn install(machine: &Machine, files: &Files, has_docker: bool) -> io::Result<()> {
    let mut script = include_str!("mailbox/ovid-control").to_owned();
    if machine.container.is_some() {
        script = script.replace("/tmp/.ovid/", IN_CONTAINER).replace("/tmp/.antithesis", "/.ovid/antithesis");
    }
    let others = DOCKER_NAMES.iter().filter(|_| has_docker).map(|name| format!("docker/{name}"));
    for path in others.chain([format!("bin/{CONTROL_PROGRAM}")]).map(|name| folder(machine).join(name)) {
        if files.open(&path).is_err() {
            files.write(&path, script.as_bytes(), 0o755)?;
        }
    }
    Ok(())
}

/// Adds the commands to `PATH`. Of two variables with one name, the later applies.
pub(crate) fn add_variables(
    host: u32,
    machine: &Machine,
    has_docker: bool,
    environment: &mut Vec<(OsString, OsString)>,
) {
    let (folder, mut path) = (machine.shown(&folder(machine)), OsString::new());
    if has_docker {
        // The machine may have the real one.
        path.push(format!("{}/docker:", folder.display()));
        if machine.container.is_none() {
            add_daemon(environment);
        }
    }
    let given = environment.iter().rfind(|(name, _)| name == "PATH");
    path.push(given.map_or(DEFAULT_PATH.as_ref(), |(_, value)| value.as_os_str()));
    path.push(format!(":{}/bin", folder.display()));
    // The test's hosts share their files, and may have equal process ids.
    environment.extend([("PATH".into(), path), ("OVID_HOST".into(), host.to_string().into())]);
}

impl Cluster<'_> {
    /// The caller's working directory and the words of its request, or none if it is missing or too long.
    pub(super) fn take_request(&self, caller: Caller) -> io::Result<(PathBuf, Vec<String>)> {
        let bytes = self.take_file(caller, "request", REQUEST_BYTES_MAX)?;
        let bytes = bytes.filter(|it| it.len() <= REQUEST_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut words = text.split_terminator('\0').map(str::to_owned);
        Ok((words.next().unwrap_or_default().into(), words.collect()))
    }

    /// The caller's standard input, after [`Reply::with_input`].
    pub(crate) fn take_input(&self, caller: Caller) -> io::Result<Option<Vec<u8>>> {
        match self.take_file(caller, "input", INPUT_BYTES_MAX)? {
            Some(bytes) if bytes.len() > INPUT_BYTES_MAX => Err(io::Error::other("its input exceeds 16 MiB")),
            input => Ok(input),
        }
    }

    pub(crate) fn reply(&self, caller: Caller, reply: &Reply) -> io::Result<()> {
        let script = reply.script();
        self.on_disk(caller.disk, (caller, ovid_engine::hash(&script)), move |machine, files| {
            files.write(&caller.path(machine, "reply"), &script, 0o666)
        })
    }

    /// Reads one byte more than the limit, if there is one.
    fn take_file(
        &self,
        caller: Caller,
        ending: &'static str,
        bytes_max: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        self.on_disk(caller.disk, (caller, ending), move |machine, files| {
            let (path, mut bytes) = (caller.path(machine, ending), Vec::new());
            let Ok(file) = files.open(&path) else { return Ok(None) };
            file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
            files.remove(&path)?;
            Ok(Some(bytes))
        })
    }
}

impl Caller {
    fn path(self, machine: &Machine, ending: &str) -> PathBuf {
        let name = format!("{}.{ending}", self.number);
        if machine.container.is_some() {
            format!("{IN_CONTAINER}{name}").into()
        } else {
            folder(machine).join(name)
        }
    }
}

impl Reply {
    pub(crate) fn text(text: &str) -> Self {
        Self { output: [text.into(), Vec::new()], ..Self::default() }
    }

    pub(crate) fn lines(lines: impl IntoIterator<Item = impl Display>) -> Self {
        Self::text(&lines.into_iter().map(|line| line.to_string() + "\n").collect::<String>())
    }

    pub(crate) fn error(status: i32, line: &str) -> Self {
        Self { status, output: [Vec::new(), format!("{line}\n").into()], next: None }
    }

    pub(crate) fn again(script: String) -> Self {
        Self { next: Some(script), ..Self::default() }
    }

    /// Makes the command read all of its standard input, and repeat its request.
    pub(crate) fn with_input() -> Self {
        Self::again("command -p cat >\"$file.input\"".to_owned())
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.status = self.status.max(other.status);
        for (own, more) in self.output.iter_mut().zip(other.output) {
            own.extend(more);
        }
    }

    /// The output may come from an untrusted server, so all but plain characters are written as numbers.
    fn script(&self) -> Vec<u8> {
        let mut script = Vec::new();
        for (bytes, ending) in self.output.iter().zip(["'\n", "' >&2\n"]).filter(|(it, _)| !it.is_empty()) {
            script.extend(b"printf %b '");
            for &byte in bytes {
                if matches!(byte, b' '..=b'~' | b'\n') && !matches!(byte, b'\'' | b'\\') {
                    script.push(byte);
                } else {
                    script.extend(format!("\\0{byte:03o}").bytes());
                }
            }
            script.extend(ending.bytes());
        }
        script.extend(self.next.clone().unwrap_or_else(|| format!("exit {}", self.status)).bytes());
        script
    }
}

/// Parses the value of `--env`.
pub(crate) fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|it| !it.0.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Points Docker's clients to the Engine API, whatever daemon the user's shell has chosen.
fn add_daemon(environment: &mut Vec<(OsString, OsString)>) {
    environment.retain(|(name, _)| !OF_OTHER_DAEMONS.iter().any(|it| name == it));
    // Python's SDK would send its requests to the proxy.
    if environment.iter().any(|(name, _)| name.eq_ignore_ascii_case("http_proxy")) {
        let given = environment.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("no_proxy"));
        let list = given.map_or(String::new(), |(_, list)| format!(",{}", list.display()));
        environment.push(("no_proxy".into(), format!("localhost{list}").into()));
    }
    environment.push(("DOCKER_HOST".into(), format!("tcp://localhost:{API_PORT}").into()));
    // If ovid itself runs in a container, Python's library would look for published ports on a gateway.
    environment.push(("TESTCONTAINERS_CONNECTION_MODE".into(), "docker_host".into()));
}

/// The nominal path of the folder with the commands.
fn folder(machine: &Machine) -> PathBuf {
    if machine.container.is_some() { "/.ovid".into() } else { machine.temporary_folder().join(".ovid") }
}

pub(crate) const MISUSED: i32 = 2;
/// The beginning of a request's path in a container, where every user can write only to this folder.
const IN_CONTAINER: &str = "/dev/shm/.ovid-";
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const REQUEST_BYTES_MAX: usize = 64 << 10;
const INPUT_BYTES_MAX: usize = 16 << 20;
/// The commands that the stand-in replaces.
pub(crate) const DOCKER_NAMES: [&str; 2] = ["docker", "docker-compose"];
pub(crate) const API_PORT: u16 = 2375;
const OF_OTHER_DAEMONS: [&str; 7] = [
    "DOCKER_TLS",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
    "DOCKER_CONTEXT",
    "RYUK_CONTAINER_IMAGE",
    "TESTCONTAINERS_HOST_OVERRIDE",
    "TC_HOST",
];
