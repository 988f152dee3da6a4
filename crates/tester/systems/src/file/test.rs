//! The table `[test]`, whose commands may also come from [`templates`].

mod templates;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ovid_cluster::{Layout, SECONDS_MAX, Server, TestHosts};
use ovid_shell::Command;
use ovid_suites::{Phase, Suite, ends_with_runner};

pub(super) use self::templates::Finder;
use super::command::Scope;
use super::lines::check_lines;
use super::suite;
use crate::file::document::{Item, Mistake, Table};

#[derive(Debug, Default)]
pub(crate) struct Test {
    pub(crate) commands: Vec<(Role, Command)>,
    pub(crate) suite: Option<Suite>,
    /// Runs once before all seeds, outside virtual time.
    pub(crate) build: Option<Command>,
    /// The exit statuses by which a `run` command or a `check` says that the system has not served it.
    pub(crate) unavailable: Vec<u64>,
    /// The folder of the commands, as the file names it.
    pub(crate) folder: Option<PathBuf>,
    /// The server inside which all commands run.
    pub(crate) service: Option<u32>,
    /// Whether it has commands from the images.
    pub(crate) has_template: bool,
    /// The mean time between two starts on one host.
    pub(crate) interval: Duration,
    /// How long a command may go on after the faults have ended.
    pub(crate) timeout: Duration,
    /// Set if the commands may import an upload's Python modules. These files are the lab's own.
    pub(crate) lab_files: Option<Vec<String>>,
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
    /// Keeps an upload from ending a command while that imports it.
    pub(crate) fn watch_imports(&mut self, lab_files: &[String]) {
        for (_, command) in self.commands.iter_mut().filter(|(role, _)| *role != Role::Suite) {
            ovid_suites::watch_imports_in(command, "/tmp/node");
        }
        self.lab_files = Some(lab_files.to_vec());
        if let Some(suite) = &mut self.suite {
            suite.lab_files.clone_from(&self.lab_files);
        }
    }

    /// `base` is the folder of the file.
    pub(super) fn new(
        top: &Table<'_>,
        scope: Scope,
        base: &Path,
        layout: &Layout,
        finder: &Finder<'_>,
    ) -> Result<Self, Mistake> {
        let table = match top.get("test") {
            Some(item) => {
                item.table(&KEYS, |key| super::is_general(key).then_some("belongs above the tables"))?
            }
            None if top.get("workload").is_some() || finder.names().is_empty() => return Ok(Self::default()),
            None => Table::empty(top.get("compose").unwrap_or(top.whole)),
        };
        let (item, mut scope) = (table.whole, scope.with_env(table.entries("env")?, true)?);
        let tester = table.get("service").map(|item| tester(item, finder.servers, layout)).transpose()?;
        if let Some(server) = tester {
            scope = scope.inside(server);
        }
        let joined =
            ["run", "once", "check", "check-once", "suite"].into_iter().filter_map(|key| table.get(key));
        check_lines(joined.chain(table.entries("cases")?), base)?;
        let mut commands = listed_commands(&table, &scope, base)?;
        let is_implied = LOAD_KEYS.iter().all(|key| table.get(key).is_none());
        let template = table.get("template");
        let has_template = template.is_some() || is_implied && tester.is_none() && !finder.names().is_empty();
        if has_template {
            commands.extend(finder.read(
                template.unwrap_or(item),
                template.map(Item::text).transpose()?,
                &scope,
            )?);
        } else if let Some(server) = tester.filter(|it| is_implied && it.service.is_some()) {
            commands.push((Role::Once, scope.command(server.run[0].text.clone(), item.line())));
        }
        let mut suite = suite::read(&table, &scope)?;
        if let Some(suite) = &suite {
            let cases = || scope.command("[test.cases]".to_owned(), item.line());
            commands.push((Role::Suite, suite.command.clone().unwrap_or_else(cases)));
        } else {
            suite = implied_suite(&mut commands, base);
        }
        let unavailable = table.get("unavailable");
        if let Some(item) = unavailable.filter(|_| table.get("run").or(table.get("check")).is_none()) {
            return Err(item.mistake("`unavailable` has no effect without `run` or `check`"));
        }
        let unavailable = unavailable.into_iter().flat_map(Item::list).map(|item| item.integer(1..=255));
        // A Compose project is tested without commands too.
        let may_be_empty = commands.is_empty() && top.get("compose").is_some() && tester.is_none();
        if !may_be_empty && commands.iter().all(|(role, _)| *role == Role::Setup) {
            return Err(item.mistake("[test] needs `run`, `once`, `suite`, `cases`, `check` or `folder`"));
        }
        let rate = table.get("rate").map_or(Ok(2.0), |item| item.number(0.01..=1000.0))?;
        // An autograder writes its results last, and has up to 40 minutes on Gradescope.
        let usual_timeout = if suite.as_ref().is_some_and(Suite::is_autograder) { 2400 } else { 300 };
        let timeout = table.get("timeout").map_or(Ok(usual_timeout), |item| item.integer(1..=SECONDS_MAX))?;
        Ok(Self {
            commands,
            suite,
            service: scope.service,
            has_template,
            build: table.get("build").map(|item| scope.script(item)).transpose()?,
            unavailable: unavailable.collect::<Result<_, _>>()?,
            folder: table.get("folder").map(Item::text).transpose()?.map(PathBuf::from),
            interval: Duration::from_secs_f64(1.0 / rate),
            timeout: Duration::from_secs(timeout),
            lab_files: None,
        })
    }

    /// `setup` is that of the system, which runs on one of these hosts too.
    pub(super) fn hosts(&self, setup: Option<&Command>) -> TestHosts {
        let cases = self.suite.iter().flat_map(|suite| &suite.cases).map(|(_, command)| command);
        let own = self.commands.iter().map(|(_, command)| command);
        TestHosts {
            count: self.drivers_max() + usize::from(!self.commands.is_empty()),
            commands: own.chain(cases).chain(setup).cloned().collect(),
            folder: self.folder.clone(),
            service: self.service,
            volume: self.suite.as_ref().map(|_| ovid_suites::FOLDER),
        }
    }

    pub(crate) fn is_inside(&self) -> bool {
        self.service.is_some() || self.has_template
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

/// The server that `service` names.
fn tester<'a>(item: Item<'_>, servers: &'a [Server], layout: &Layout) -> Result<&'a Server, Mistake> {
    let id = layout.find(item.text()?).map_err(|what| item.mistake(what))?;
    let server = servers.iter().find(|it| it.id == id && it.container.is_some());
    server.ok_or_else(|| item.mistake("a test can run only inside a service, or a server with an `image`"))
}

/// The commands that the table itself lists, apart from a suite.
fn listed_commands(table: &Table<'_>, scope: &Scope, base: &Path) -> Result<Vec<(Role, Command)>, Mistake> {
    let mut commands = Vec::new();
    commands.extend(table.get("setup").map(|it| scope.script(it)).transpose()?.map(|it| (Role::Setup, it)));
    for (key, role) in
        [("run", Role::Run), ("once", Role::Once), ("check", Role::Check), ("check-once", Role::CheckOnce)]
    {
        let listed = table.get(key).map(|item| scope.lines(item)).transpose()?;
        commands.extend(listed.into_iter().flatten().map(|command| (role, command)));
    }
    if commands.len() > COMMANDS_MAX {
        return Err(table.whole.mistake(format!("[test] can list at most {COMMANDS_MAX} commands")));
    }
    if let Some(item) = table.get("folder") {
        if scope.service.is_some() {
            return Err(item.mistake("a service does not have this folder; `template` names one of its own"));
        }
        commands.extend(templates::read_folder(item, scope, base)?);
    }
    Ok(commands)
}

/// The keys that say what the test is.
pub(super) const LOAD_KEYS: [&str; 8] =
    ["run", "once", "check", "check-once", "folder", "template", "suite", "cases"];
pub(crate) const CHECKS: [Role; 4] = [Role::Check, Role::CheckOnce, Role::Eventually, Role::Finally];
const KEYS: [&str; 19] = [
    "service",
    "template",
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
    "verdicts",
    "phases",
];
const PARALLEL_HOSTS: usize = 3;
const COMMANDS_MAX: usize = 32;
