//! The table `[test]`, which may name a folder of test commands in Antithesis's layout.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ovid_maelstrom::session::replay::quoted;

use super::SECONDS_MAX;
use super::command::{Command, Scope, check_lines};
use super::suite::{Phase, Suite};
use crate::document::{Item, Mistake};
use crate::suite::runner::ends_with_runner;

#[derive(Debug, Default)]
pub(crate) struct Test {
    pub(crate) commands: Vec<(Role, Command)>,
    pub(crate) suite: Option<Suite>,
    /// Runs once before all seeds, outside virtual time.
    pub(crate) build: Option<Command>,
    /// The exit statuses by which a `run` command says that the system has not served it.
    pub(crate) unavailable: Vec<u64>,
    /// The folder of the commands, as the file names it.
    pub(crate) folder: Option<PathBuf>,
    /// The mean time between two starts on one host.
    pub(crate) interval: Duration,
    /// How long a command may go on after the faults have ended.
    pub(crate) timeout: Duration,
}

/// When a command runs. The first six are the keys of the table, and the others the prefixes in a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Setup,
    Run,
    Once,
    /// Its command only names the [`Suite`].
    Suite,
    Check,
    CheckOnce,
    First,
    Parallel,
    Serial,
    Singleton,
    Anytime,
    Eventually,
    Finally,
}

/// What one host runs while the faults last.
pub(crate) struct Driver<'a> {
    /// Each start picks one of these.
    pub(crate) commands: Vec<&'a (Role, Command)>,
}

impl Test {
    /// `base` is the folder of the file.
    pub(super) fn new(item: Item<'_>, scope: Scope, base: &Path) -> Result<Self, Mistake> {
        let table = item.table(&KEYS, |key| super::is_general(key).then_some("belongs above the tables"))?;
        let scope = scope.with_env(table.entries("env")?, true)?;
        let mut commands = Vec::new();
        commands
            .extend(table.get("setup").map(|it| scope.script(it)).transpose()?.map(|it| (Role::Setup, it)));
        for (key, role) in [
            ("run", Role::Run),
            ("once", Role::Once),
            ("check", Role::Check),
            ("check-once", Role::CheckOnce),
        ] {
            check_lines(table.get(key), base)?;
            let listed = table.get(key).map(|item| scope.lines(item)).transpose()?;
            commands.extend(listed.into_iter().flatten().map(|command| (role, command)));
        }
        if commands.len() > COMMANDS_MAX {
            return Err(item.mistake(format!("[test] can list at most {COMMANDS_MAX} commands")));
        }
        commands.extend(
            table.get("folder").map(|it| read_folder(it, &scope, base)).transpose()?.into_iter().flatten(),
        );
        check_lines(table.entries("cases")?.into_iter().chain(table.get("suite")), base)?;
        let mut suite = Suite::new(&table, &scope)?;
        if let Some(suite) = &suite {
            let cases = || scope.command("[test.cases]".to_owned(), item.line());
            commands.push((Role::Suite, suite.command.clone().unwrap_or_else(cases)));
        } else {
            suite = implied_suite(&mut commands, base);
        }
        let unavailable = table.get("unavailable");
        if let Some(item) = unavailable.filter(|_| table.get("run").is_none()) {
            return Err(item.mistake("`unavailable` has no effect without `run`"));
        }
        let unavailable = unavailable.into_iter().flat_map(Item::list).map(|item| item.integer(1..=255));
        if commands.iter().all(|(role, _)| *role == Role::Setup) {
            return Err(item.mistake("[test] needs `run`, `once`, `suite`, `cases`, `check` or `folder`"));
        }
        let rate = table.get("rate").map_or(Ok(2.0), |item| item.number(0.01..=1000.0))?;
        let timeout = table.get("timeout").map_or(Ok(300), |item| item.integer(1..=SECONDS_MAX))?;
        Ok(Self {
            commands,
            suite,
            build: table.get("build").map(|item| scope.script(item)).transpose()?,
            unavailable: unavailable.collect::<Result<_, _>>()?,
            folder: table.get("folder").map(Item::text).transpose()?.map(PathBuf::from),
            interval: Duration::from_secs_f64(1.0 / rate),
            timeout: Duration::from_secs(timeout),
        })
    }

    pub(crate) fn with(&self, roles: &[Role]) -> Vec<&(Role, Command)> {
        self.commands.iter().filter(|(role, _)| roles.contains(role)).collect()
    }

    pub(crate) fn has_phase(&self, phase: Phase) -> bool {
        self.suite.as_ref().is_some_and(|suite| suite.phases.contains(&phase))
    }

    /// Whether the suite, if there is one, runs while the faults last.
    pub(crate) fn drives_suite(&self) -> bool {
        self.suite.as_ref().is_some_and(|suite| suite.phases.is_empty()) || self.has_phase(Phase::During)
    }

    /// Whether anything runs after the faults.
    pub(crate) fn has_checks(&self) -> bool {
        !self.with(&CHECKS).is_empty() || !self.unavailable.is_empty() || self.has_phase(Phase::After)
    }

    /// The commands that run before the faults. Consecutive seeds take turns with the `first_` commands.
    pub(crate) fn preparations(&self, seed: u64) -> Vec<&(Role, Command)> {
        let mut commands = self.with(&[Role::Setup]);
        commands.extend(turn(&self.with(&[Role::First]), seed));
        commands
    }

    /// The most drivers that a seed has.
    pub(crate) fn drivers_max(&self) -> usize {
        (0..=self.commands.len() as u64).map(|seed| self.drivers(seed).len()).max().unwrap_or(0)
    }

    /// Consecutive seeds take turns with each `singleton_driver_` command, and with the other drivers of the
    /// folder. Suites come first.
    pub(crate) fn drivers(&self, seed: u64) -> Vec<Driver<'_>> {
        let alone = |role| self.with(&[role]).into_iter().map(|command| vec![command]);
        let mut choices: Vec<_> = alone(Role::Singleton).map(|commands| vec![commands]).collect();
        let together = self.with(&[Role::Parallel, Role::Serial]);
        choices.extend((!together.is_empty()).then(|| vec![together; PARALLEL_HOSTS]));
        // Otherwise a driver could always follow the same `first_` command.
        let period = (self.with(&[Role::First]).len() * choices.len()).max(1) as u64;
        let shift = if self.with(&[Role::First]).is_empty() { 0 } else { seed / period };
        let chosen = turn(&choices, seed.wrapping_add(shift)).unwrap_or_default();
        let suite = alone(Role::Suite).filter(|_| self.drives_suite());
        let all = suite
            .chain(alone(Role::Once))
            .chain(chosen)
            .chain(alone(Role::Run))
            .chain([self.with(&[Role::Anytime])]);
        all.filter(|commands| !commands.is_empty()).map(|commands| Driver { commands }).collect()
    }
}

impl Driver<'_> {
    /// Whether it runs its command only once.
    pub(crate) fn is_suite(&self) -> bool {
        matches!(self.commands[0].0, Role::Once | Role::Suite | Role::Singleton)
    }

    /// Whether it is a reason to go on until the time limit.
    pub(crate) fn is_endless(&self) -> bool {
        !self.is_suite() && self.commands[0].0 != Role::Anytime
    }
}

/// Makes the only `once` command a suite, if its status is that of a known runner.
fn implied_suite(commands: &mut [(Role, Command)], base: &Path) -> Option<Suite> {
    let mut once = commands.iter_mut().filter(|(role, _)| *role == Role::Once);
    let (role, command) = once.next()?;
    if once.next().is_some() || !ends_with_runner(&command.text, base) {
        return None;
    }
    *role = Role::Suite;
    Some(Suite { command: Some(command.clone()), is_implied: true, ..Suite::default() })
}

fn turn<T: Clone>(choices: &[T], seed: u64) -> Option<T> {
    choices.get(usize::try_from(seed.checked_rem(choices.len() as u64)?).ok()?).cloned()
}

fn read_folder(item: Item<'_>, scope: &Scope, base: &Path) -> Result<Vec<(Role, Command)>, Mistake> {
    let folder = item.text()?;
    let entries = std::fs::read_dir(base.join(folder)).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries =
        entries.map_err(|error| item.mistake(format!("cannot read the folder {folder}: {error}")))?;
    let mut commands = Vec::new();
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(metadata) = entry.path().metadata().ok().filter(std::fs::Metadata::is_file) else {
            continue;
        };
        let (path, is_executable) =
            (Path::new(".").join(folder).join(&name), metadata.permissions().mode() & 0o111 != 0);
        let path = path.to_string_lossy();
        match PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            Some(_) if !is_executable => return Err(item.mistake(format!("{path} is not executable"))),
            Some(&(_, role)) => commands.push((role, scope.command(quoted(&path), item.line()))),
            None if is_executable && !name.starts_with("helper_") => {
                let prefixes = PREFIXES.map(|(prefix, _)| prefix).join(", ");
                return Err(item.mistake(format!("the name of {path} must begin with {prefixes} or helper_")));
            }
            None => {}
        }
    }
    if !commands.iter().any(|(role, _)| (Role::Parallel..=Role::Anytime).contains(role)) {
        return Err(item.mistake(format!(
            "{folder} has no driver and no `anytime_` command; name one template, such as test/v1/bank"
        )));
    }
    commands.sort_by(|one, other| (one.0, &one.1.text).cmp(&(other.0, &other.1.text)));
    Ok(commands)
}

pub(crate) const CHECKS: [Role; 4] = [Role::Check, Role::CheckOnce, Role::Eventually, Role::Finally];
const KEYS: [&str; 16] = [
    "setup",
    "run",
    "once",
    "check",
    "check-once",
    "unavailable",
    "folder",
    "env",
    "rate",
    "timeout",
    "build",
    "suite",
    "results",
    "cases",
    "pass",
    "phases",
];
const PREFIXES: [(&str, Role); 7] = [
    ("first_", Role::First),
    ("parallel_driver_", Role::Parallel),
    ("serial_driver_", Role::Serial),
    ("singleton_driver_", Role::Singleton),
    ("anytime_", Role::Anytime),
    ("eventually_", Role::Eventually),
    ("finally_", Role::Finally),
];
const PARALLEL_HOSTS: usize = 3;
const COMMANDS_MAX: usize = 32;
