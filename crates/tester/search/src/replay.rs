//! The value of `--hash`, with which a command finds out whether it has repeated a run, and why not.
//!
//! The other run may have been on another machine, so the value carries all that is known about it: its hash,
//! and after a dot, three digits for each of the [`CONDITIONS`]. Later versions may append more.

use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File};
use std::hash::{Hash, Hasher as _};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ovid_agent::text::listed;
use ovid_engine::FixedHasher;

/// The hash of a run, with digests of what the run depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunHash {
    run: u64,
    conditions: Vec<u16>,
}

impl RunHash {
    /// `files` is a digest of the user's files. `programs` are the installed ones that the test names.
    pub fn new(run: u64, files: u64, programs: &[PathBuf], variables: &[(OsString, OsString)]) -> Self {
        let own_memory = fs::read_to_string("/proc/self/maps").unwrap_or_default();
        let c_library = own_memory.split_whitespace().find(|word| word.contains("/libc.so")).map(Path::new);
        let line = |path: &str, names: &[&str]| {
            let text = fs::read_to_string(path).unwrap_or_default();
            digest(&text.lines().find(|line| names.iter().any(|name| line.starts_with(name))))
        };
        let conditions: [u64; IMAGES] = [
            digest(&env!("CARGO_PKG_VERSION")),
            files,
            digest_of_files(programs.iter().map(PathBuf::as_path).chain(c_library)),
            digest(&variables),
            line("/proc/sys/kernel/osrelease", &[""]),
            line("/proc/cpuinfo", &["flags", "Features"]),
            digest(&["Uid:", "Gid:", "CapEff:"].map(|name| line("/proc/self/status", &[name]))),
        ];
        Self { run, conditions: conditions.iter().map(|it| (it & 0xfff) as u16).collect() }
    }

    /// Adds the condition that only a run with container images has.
    #[must_use]
    pub fn with_images(mut self, digests: &impl Hash) -> Self {
        self.conditions.push((digest(digests) & 0xfff) as u16);
        assert_eq!(self.conditions.len(), IMAGES + 1);
        self
    }

    /// Adds the last conditions, which only a run in the surroundings of the user's shell has.
    #[must_use]
    pub fn with_surroundings(mut self, folder: &Path, epoch_ns: u64) -> Self {
        self.conditions.resize(IMAGES + 1, 0);
        let digests = [digest(&folder), digest(&epoch_ns), digest(&ovid_engine::user_limits())];
        self.conditions.extend(digests.map(|it| (it & 0xfff) as u16));
        assert_eq!(self.conditions.len(), CONDITIONS.len());
        self
    }

    /// Without the conditions that describe the machine or the shell.
    #[must_use]
    pub fn portable(mut self) -> Self {
        self.conditions.truncate(PORTABLE);
        self
    }

    /// The hash alone.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// The digests of what the run depends on.
    pub fn conditions(&self) -> &[u16] {
        &self.conditions
    }

    /// Says why this run is not the `expected` one, unless it is.
    pub fn difference_from(&self, expected: &Self) -> Option<String> {
        if self.run == expected.run {
            return None;
        }
        let pairs = CONDITIONS.iter().zip(self.conditions.iter().zip(&expected.conditions));
        let changed: Vec<_> = pairs.filter(|(_, (own, other))| own != other).map(|(name, _)| name).collect();
        let why = if !changed.is_empty() {
            format!("The two runs differ in {}.", listed(changed))
        } else if expected.conditions.is_empty() {
            "The hash lacks the part after the dot, which would show what has changed.".to_owned()
        } else if self.conditions.len() == CONDITIONS.len() {
            "The cause may be a file around the project or in the home folder, the time of a file, another flag, \
             library or build of ovid, or a program that does not repeat."
                .to_owned()
        } else {
            "The cause may be another flag, library or build of ovid, or a program that does not repeat."
                .to_owned()
        };
        Some(format!(
            "NOT THE SAME RUN: its hash is {:016x} instead of {:016x}, so a pass proves nothing about the \
             other run. {why} To check a fix, run many seeds without --hash.",
            self.run, expected.run
        ))
    }
}

impl fmt::Display for RunHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.", self.run)?;
        self.conditions.iter().try_for_each(|condition| write!(f, "{condition:03x}"))
    }
}

impl FromStr for RunHash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (run, rest) = text.split_once('.').unwrap_or((text, ""));
        let condition = |start: usize| u16::from_str_radix(rest.get(start..start + 3)?, 16).ok();
        let conditions: Option<_> = (0..rest.len()).step_by(3).map(condition).collect();
        let parts = u64::from_str_radix(run, 16).ok().filter(|_| run.len() == 16).zip(conditions);
        parts
            .map(|(run, conditions)| Self { run, conditions })
            .ok_or("expected a hash as ovid prints it, which begins with 16 hexadecimal digits")
    }
}

/// Covers the length and the beginning of each regular file. An executable has the id of its build there.
pub fn digest_of_files<'a>(paths: impl Iterator<Item = &'a Path>) -> u64 {
    let of_file = |path: &Path| {
        let (file, mut start) = (File::open(path).ok()?, Vec::new());
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut start).ok()?;
        Some(digest(&(file.metadata().ok()?.len(), start)))
    };
    digest(&paths.filter(|path| path.is_file()).map(of_file).collect::<Vec<_>>())
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = FixedHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

const CONDITIONS: [&str; 11] = [
    "the version of ovid",
    "the files under test",
    "the installed programs",
    "the environment variables",
    "the kernel",
    "the CPU",
    "the user's ids or capabilities",
    "the images",
    "the path of the folder",
    "the date",
    "the limits of `ulimit`",
];
/// So many conditions are the same for every user of a project.
const PORTABLE: usize = 2;
/// The place of the images. Every hash has the earlier ones.
const IMAGES: usize = 7;
const FILE_BYTES_MAX: u64 = 128 << 10;
