//! How an image is run: what Docker keeps in the configuration of a container.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ovid_agent::sorted::SortedMap;
use ovid_engine::{Command as Exec, MountSource, Root, RootMount};

use crate::image::{HealthDefaults, Image};

#[derive(Clone, Debug)]
pub struct Container {
    pub image: Arc<Image>,
    /// The entrypoint, followed by the command.
    pub arguments: Vec<String>,
    /// How many of them are the entrypoint.
    pub entrypoint_length: usize,
    pub env: SortedMap<String, String>,
    pub hostname: String,
    /// Further entries of /etc/hosts, each a name and an address.
    pub extra_hosts: Vec<(String, String)>,
    /// The user, the working directory and the mounts, without the binds and the image's own volumes.
    pub root: Root,
    pub binds: Vec<Bind>,
    pub stop_signal: i32,
    /// With `None`, an exit is judged as that of any other server.
    pub restart: Option<Restart>,
    pub health: Option<HealthCheck>,
    pub post_start: Vec<Exec>,
    pub pre_stop: Vec<Exec>,
}

/// A file or folder of the machine inside a container.
#[derive(Clone, Debug)]
pub struct Bind {
    /// Absolute, or relative to the folder of the Compose project.
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_read_only: bool,
    /// Otherwise a missing source stands for an empty folder.
    pub must_exist: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    No,
    Always,
    /// At most so many times.
    OnFailure(u32),
}

#[derive(Clone, Debug)]
pub struct HealthCheck {
    pub command: Exec,
    pub interval: Duration,
    pub timeout: Duration,
    /// Until the first success, failures in this time after the start do not count.
    pub start_period: Duration,
    pub start_interval: Duration,
    pub retries: u64,
}

impl Container {
    /// A container with the defaults of its image.
    pub fn new(image: Arc<Image>, hostname: &str) -> anyhow::Result<Self> {
        let defaults = &image.defaults.standard;
        let mut root = Root::new(image.root.clone());
        root.user = defaults.user().clone().unwrap_or_default();
        root.directory.extend(defaults.working_dir());
        let variables = defaults.env().iter().flatten().filter_map(|it| it.split_once('='));
        let mut container = Self {
            arguments: Vec::new(),
            entrypoint_length: 0,
            env: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            hostname: hostname.to_owned(),
            extra_hosts: Vec::new(),
            root,
            binds: Vec::new(),
            stop_signal: signal(
                defaults.stop_signal().as_deref().filter(|it| !it.is_empty()).unwrap_or("TERM"),
            )?,
            restart: Some(Restart::No),
            health: HealthCheck::new(&image.defaults.health.clone().unwrap_or_default())?,
            post_start: Vec::new(),
            pre_stop: Vec::new(),
            image,
        };
        container.set_command(None, None);
        Ok(container)
    }

    /// Another entrypoint also discards the image's command.
    pub fn set_command(&mut self, entrypoint: Option<Vec<String>>, command: Option<Vec<String>>) {
        let defaults = &self.image.defaults.standard;
        let inherited = defaults.cmd().clone().filter(|_| entrypoint.as_ref().is_none_or(Vec::is_empty));
        let command = command.filter(|words| !words.is_empty()).or(inherited);
        let entrypoint = entrypoint.or_else(|| defaults.entrypoint().clone()).filter(|words| words != &[""]);
        self.entrypoint_length = entrypoint.as_ref().map_or(0, Vec::len);
        self.arguments = entrypoint.into_iter().chain(command).flatten().collect();
    }

    /// Like [`Self::set_command`], with the present words in place of the image's.
    pub fn override_command(&mut self, entrypoint: Option<Vec<String>>, command: &[String]) {
        if let Some(entrypoint) = entrypoint {
            self.entrypoint_length = entrypoint.len();
            self.arguments = entrypoint;
        }
        if !command.is_empty() {
            self.arguments.splice(self.entrypoint_length.., command.iter().cloned());
        }
    }

    /// Takes a `Healthcheck` of the Engine API. What that leaves out stays as in the image.
    pub fn set_health(&mut self, given: &serde_json::Value) -> anyhow::Result<()> {
        let mut settings = serde_json::to_value(self.image.defaults.health.clone().unwrap_or_default())?;
        for (key, value) in given.as_object().into_iter().flatten() {
            if !value.is_null() && *value != 0 && value.as_array().is_none_or(|it| !it.is_empty()) {
                settings[key] = value.clone();
            }
        }
        self.health = HealthCheck::new(&serde_json::from_value(settings)?)?;
        Ok(())
    }

    /// The anonymous volumes that its image asks for.
    pub fn image_volumes(&self) -> impl Iterator<Item = RootMount> {
        let mut paths = self.image.defaults.standard.volumes().clone().unwrap_or_default();
        // The library keeps them in a hash table.
        paths.sort();
        paths.into_iter().map(|path| RootMount::new(Path::new("/").join(&path), MountSource::Volume(path)))
    }

    pub fn has_mount_at(&self, path: &Path) -> bool {
        self.root.mounts.iter().any(|it| it.path == path) || self.binds.iter().any(|it| it.target == path)
    }

    pub fn has_shell(&self) -> bool {
        self.image.mode(Path::new(SHELL)).is_some()
    }

    /// Refuses a command line whose meaning [`Self::shell_words`] would change.
    pub fn check_line(&self, line: &str) -> anyhow::Result<()> {
        if !self.has_shell()
            && let Some(character) = ovid_shell::first_syntax(line)
        {
            bail!(
                "{character:?} in `{line}` needs a shell, but the image {} has no {SHELL}. Give one program \
                 with its arguments, and put literal text in single quotes",
                self.image.name
            );
        }
        Ok(())
    }

    /// The words that run a command line. An image without a shell gets the line's own words.
    pub fn shell_words(&self, line: &str) -> Vec<String> {
        let own = shlex::split(line).filter(|words| !words.is_empty() && !self.has_shell());
        own.unwrap_or_else(|| [SHELL, "-c", line].map(str::to_owned).into())
    }

    /// The ids of its user and that user's group, as far as the image knows them.
    pub fn owner(&self) -> (u32, u32) {
        let (user, group) = self.root.user.split_once(':').unwrap_or((&self.root.user, ""));
        let users = self.image.read(Path::new("/etc/passwd")).unwrap_or_default();
        let mut rows = users.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let row = rows.find(|row| row.len() > 3 && (row[0] == user || row[2] == user));
        let id =
            |given: &str, column: usize| given.parse().ok().or_else(|| row.as_ref()?[column].parse().ok());
        (id(user, 2).unwrap_or(0), id(group, 3).unwrap_or(0))
    }
}

impl HealthCheck {
    pub(crate) fn new(settings: &HealthDefaults) -> anyhow::Result<Option<Self>> {
        let test: Vec<_> = settings.test.iter().flatten().map(String::as_str).collect();
        let words = match &test[..] {
            [] | ["NONE", ..] => return Ok(None),
            ["CMD", _, ..] => test[1..].to_vec(),
            ["CMD-SHELL", _, ..] => [&[SHELL, "-c"], &test[1..]].concat(),
            _ => bail!("the health check must be NONE, or a command after CMD or CMD-SHELL"),
        };
        let time = |ns: u64, default_s| match ns {
            0 => Duration::from_secs(default_s),
            _ => Duration::from_millis(ns.div_ceil(1_000_000).min(1000 * crate::SECONDS_MAX)),
        };
        Ok(Some(Self {
            command: Exec::new(words.into_iter().map(Into::into).collect()),
            interval: time(settings.interval, 30),
            timeout: time(settings.timeout, 30),
            start_period: time(settings.start_period, 0),
            start_interval: time(settings.start_interval, 5),
            retries: if settings.retries == 0 { 3 } else { settings.retries },
        }))
    }
}

impl FromStr for Restart {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        Ok(match (text, text.strip_prefix("on-failure:").and_then(|count| count.parse().ok())) {
            ("" | "no" | "none", _) => Self::No,
            ("always" | "unless-stopped" | "any", _) => Self::Always,
            ("on-failure", _) | (_, Some(0)) => Self::OnFailure(u32::MAX),
            (_, Some(count)) => Self::OnFailure(count),
            _ => bail!("`{text}` is not a restart policy"),
        })
    }
}

pub fn change_capabilities(root: &mut Root, added: &[String], dropped: &[String]) -> anyhow::Result<()> {
    let bits = |names: &[String]| {
        names.iter().try_fold(0, |all, name| {
            anyhow::Ok(all | Root::capability(name).with_context(|| format!("`{name}` is not a capability"))?)
        })
    };
    let (added, dropped) = (bits(added)?, bits(dropped)?);
    let adds_all = Root::capability("ALL") == Some(added);
    root.capabilities = if adds_all { added & !dropped } else { root.capabilities & !dropped | added };
    Ok(())
}

/// The number of a signal such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`.
pub fn signal(text: &str) -> anyhow::Result<i32> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let named = (1..).zip(SIGNALS.split(' ')).find(|(_, it)| *it == name).map(|(number, _)| number);
    let real_time = || name.strip_prefix("RTMIN+")?.parse::<i32>().ok()?.checked_add(34);
    let number = named.or_else(real_time).or_else(|| name.parse().ok());
    number.filter(|it| (1..=64).contains(it)).with_context(|| format!("`{text}` is not a signal"))
}

const SHELL: &str = "/bin/sh";
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD \
    CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_has_the_spellings_that_docker_accepts() {
        let numbers = ["SIGQUIT", "quit", "3", "SIGRTMIN+3"].map(|text| signal(text).unwrap());
        assert_eq!(numbers, [3, 3, 3, 37]);
        assert!(["", "0", "65", "SIGNONE", "RTMIN+31"].iter().all(|text| signal(text).is_err()));
    }

    #[test]
    fn a_restart_policy_without_a_count_has_no_limit() {
        let policies =
            ["on-failure", "on-failure:0", "on-failure:2"].map(|it| it.parse::<Restart>().unwrap());
        assert_eq!(policies, [u32::MAX, u32::MAX, 2].map(Restart::OnFailure));
        assert!("on-failure:x".parse::<Restart>().is_err());
    }

    #[test]
    fn a_health_check_gets_dockers_defaults() {
        let check = |test: &[&str]| {
            let test = Some(test.iter().map(ToString::to_string).collect());
            HealthCheck::new(&HealthDefaults { test, ..HealthDefaults::default() })
        };
        let HealthCheck { interval, retries, .. } = check(&["CMD-SHELL", "true"]).unwrap().unwrap();
        assert_eq!((interval.as_secs(), retries), (30, 3));
        assert!(check(&["NONE"]).unwrap().is_none());
        assert!(check(&["CMD"]).is_err());
    }
}
