//! The tasks that run the commands of `[test]`. A command that does not exit with status 0 fails the seed.
//!
//! Each start of a driver is a numbered request. Its time and its command depend only on the seed and on its
//! number, so that a shrinker can leave out the others. A start that is due while its host is busy is
//! dropped.

use std::cell::Cell;
use std::ffi::OsString;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_cluster::hosts::{self, CHECKER, CONTROL};
use ovid_cluster::properties::{self, Kind};
use ovid_cluster::{Cluster, FOREVER, Finished, News, POLL_INTERVAL, Sign};
use ovid_maelstrom::run::Run;
use ovid_search::Selection;
use ovid_shell::{Command, Ending, describe_exit};
use ovid_suites::{Expiry, Failure, Part, Phase};
use serde_json::json;

use super::{Control, Tester};
use crate::file::{CHECKS, Driver, Role, Test, USUAL_TIME_LIMIT_S};
use crate::run::evidence::{FailedTries, exchanged};

/// What the drivers of a run share.
#[derive(Default)]
pub(super) struct Drivers {
    selection: Selection,
    /// Whether faults are meant to begin while they run.
    has_faults: bool,
    /// How many there are, and how many of them have not finished.
    count: u64,
    left: Cell<u64>,
    /// The number of suites among those.
    suites_left: Cell<usize>,
    /// The number of a folder's parallel and serial drivers that run, and whether a serial one has the turn.
    running: Cell<u32>,
    is_reserved: Cell<bool>,
}

/// When a command runs, relative to the faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Preparation,
    Request(u64),
    Check,
}

/// A command that has ended.
pub(super) struct Launched {
    pub(super) ending: Ending,
    /// Whether a fault has killed it, or it has died with its service.
    is_killed: bool,
    /// Whether that service has exited by itself.
    has_lost_service: bool,
    /// Where it shows, if it is a failure.
    pub(super) sign: Sign,
    /// Set if its watchdog has ended it.
    pub(super) expiry: Option<Expiry>,
}

/// A failure, and where it shows.
pub(super) type Refutation = (Failure, Option<Sign>);

impl<'a> Tester<'a> {
    /// Runs the commands that come before the faults.
    pub(super) async fn prepare_test(&self) -> anyhow::Result<()> {
        let (system, seed) = (self.system, self.seed);
        for (role, command) in
            system.test.commands.iter().filter(|(role, _)| is_property(&system.test, *role))
        {
            let kind = if CHECKS.contains(role) { Kind::Check } else { Kind::Command };
            properties::observe(&mut self.cluster().seen.properties, &command.text, kind, None);
        }
        for (role, command) in system.test.preparations(seed) {
            self.set_up(CONTROL, command).await?;
            if *role == Role::First {
                self.note_result(CONTROL, command, true);
            }
        }
        if system.test.has_phase(Phase::Before) {
            self.log().has_run_suite = true;
            self.run_phase(Phase::Before, Turn::Preparation).await?;
        }
        Ok(())
    }

    pub(super) fn start_drivers(&self, selection: Selection) -> Rc<Drivers> {
        let (system, seed) = (self.system, self.seed);
        let (all, mut rng) = (system.test.drivers(seed), Rng::new(seed ^ 1 << 62));
        let suites_left = all.iter().filter(|it| it.is_suite()).count();
        let count = all.len() as u64;
        let drivers = Rc::new(Drivers {
            has_faults: !selection.omits_all_faults()
                && system.faults().iter().any(|&it| it != ovid_cluster::Kind::ClockSkew),
            selection,
            count,
            left: count.into(),
            suites_left: suites_left.into(),
            ..Drivers::default()
        });
        for (host, driver) in (CHECKER + 1..).zip(all) {
            self.spawn(self.clone().drive(host, driver, Rc::clone(&drivers), rng.fork()));
        }
        if system.has_only_suites(seed) || self.lasts_as_long_as_suites() {
            self.spawn(self.clone().end_faults_after_suites(Rc::clone(&drivers)));
        }
        drivers
    }

    /// Any other load gets its usual time too, and the end of a long fault.
    async fn end_faults_after_suites(self, drivers: Rc<Drivers>) -> anyhow::Result<()> {
        let usual_end = self.now() + Duration::from_secs(USUAL_TIME_LIMIT_S);
        self.wait(FOREVER, |_| drivers.suites_left.get() == 0).await;
        if self.system.has_only_suites(self.seed) {
            self.await_end_of_gap_faults().await;
        } else {
            self.sleep_until(usual_end).await;
            self.await_end_of_long_faults().await;
        }
        self.cluster().set_calm_until(FOREVER);
        Ok(())
    }

    /// Whether the user has left it to the suites how long the faults last.
    pub(super) fn lasts_as_long_as_suites(&self) -> bool {
        self.system.follows_suites && self.time_limit.as_secs() == self.system.time_limit_s
    }

    /// Waits for the drivers, and then runs the final checks one after the other.
    pub(super) async fn check_test(self, drivers: Rc<Drivers>) -> anyhow::Result<()> {
        self.wait(FOREVER, |_| drivers.left.get() == 0).await;
        let test = &self.system.test;
        if test.has_checks() {
            self.cluster().engine.leave()?;
        }
        if test.has_phase(Phase::During) && !self.cluster().seen.controls.is_empty() {
            // The suite may have outlasted the recovery, and have restarted a server only now.
            let end = self.now() + self.system.progress_timeout;
            let give_up = |why| (self.now() >= end).then(|| News::Failed(format!("After the suite, {why}")));
            self.await_readiness(give_up).await?;
        }
        let (recovery_probes, before_checks) =
            (self.recovery_probes(), self.bytes_received(|host| host == CHECKER));
        let probes = if test.unavailable.is_empty() { Vec::new() } else { test.with(&[Role::Run]) };
        let mut number = AFTER_HEALING;
        for (role, command) in probes.into_iter().chain(test.with(&CHECKS)) {
            self.share_commands()?;
            let failure = self.try_until_passed(*role, command, &mut number).await?;
            self.note_result(CHECKER, command, failure.is_none());
            if let Some(failure) = failure {
                self.refute(failure);
                return Ok(());
            }
        }
        if test.has_phase(Phase::After) {
            self.share_commands()?;
            self.run_phase(Phase::After, Turn::Check).await?;
        }
        // A check that has got an answer has judged it.
        if !recovery_probes.is_empty() && self.bytes_received(|host| host == CHECKER) == before_checks {
            self.confirm_service(&recovery_probes, number).await?;
        }
        self.cluster().tell(News::Done);
        Ok(())
    }

    /// Runs the suite without faults. Returns only if it passes.
    async fn run_phase(&self, phase: Phase, turn: Turn) -> anyhow::Result<()> {
        if let Some(failure) = self.run_suite(CHECKER, Some(phase), turn).await? {
            self.note_isolation();
            self.refute(failure);
            self.sleep_until(FOREVER).await;
        }
        Ok(())
    }

    /// Runs a check, or a `run` command that must be served again. `number` is that of the latest request.
    async fn try_until_passed(
        &self,
        role: Role,
        command: &'a Command,
        number: &mut u64,
    ) -> anyhow::Result<Option<Refutation>> {
        if let Some(Control::Waiting(waits)) = &self.control
            && let Some(&wait) = waits.get(&command.text).filter(|_| role == Role::Check)
        {
            self.sleep_until(self.now() + wait).await;
        }
        let (began, limit) = (self.now(), self.system.progress_timeout);
        let mut tries = FailedTries { command: command.text.clone(), ..FailedTries::default() };
        let (mut first_sign, mut has_objected) = (None, false);
        loop {
            *number += 1;
            let turn = if role == Role::Run { Turn::Request(*number) } else { Turn::Check };
            self.install_import_watch(CHECKER)?;
            let Launched { ending, sign, .. } = self.launch(CHECKER, command, None, turn).await?;
            let Some(mut failure) = failure_of(command, &ending, None) else {
                tries.passed_after = has_objected.then(|| self.now().since(began));
                self.log().failed_tries.extend((tries.count > 0).then_some(tries));
                let seen = &mut self.cluster().seen;
                seen.signs.retry = seen.signs.retry.take().or(first_sign);
                return Ok(None);
            };
            // The commands of a folder retry by themselves.
            if role != Role::Check && !self.is_unavailable(role, &ending) {
                return Ok(Some((failure, Some(sign))));
            }
            has_objected |= !self.is_unavailable(role, &ending);
            let quotation = format!("{}{}", ending.how, ending.output);
            tries.count += 1;
            if tries.count == 1 {
                tries.first.clone_from(&quotation);
                first_sign = Some(sign);
            }
            let took = self.now().since(began);
            if took >= limit {
                let what = if role == Role::Run {
                    "After healing, it stayed unavailable for"
                } else {
                    "It did not pass in"
                };
                let mut lines =
                    vec![failure.text, format!("{what} {} s (`progress-timeout`).", took.as_secs())];
                let first = if tries.first == quotation { "the same." } else { &tries.first };
                lines.extend(
                    (tries.count > 1).then(|| format!("The first of {} tries gave {first}", tries.count)),
                );
                failure.text = lines.join("\n");
                return Ok(Some((failure, first_sign)));
            }
            self.sleep_until((self.now() + POLL_INTERVAL.max(took / 2)).min(began + limit)).await;
        }
    }

    pub(super) fn is_unavailable(&self, role: Role, ending: &Ending) -> bool {
        let code = ending.code.and_then(|code| u64::try_from(code).ok());
        matches!(role, Role::Run | Role::Check)
            && code.is_some_and(|code| self.system.test.unavailable.contains(&code))
    }

    async fn drive(
        self,
        host: u32,
        driver: Driver<'a>,
        drivers: Rc<Drivers>,
        mut rng: Rng,
    ) -> anyhow::Result<()> {
        let (system, mut due) = (self.system, self.now());
        let first = u64::from(host - CHECKER) + if system.has_workload() { AFTER_WORKLOAD } else { 0 };
        let is_healed = |cluster: &mut Cluster<'_>| cluster.is_healed();
        for turn in 0..if driver.is_suite() { 1 } else { u64::MAX } {
            let (number, (role, command)) =
                (first + turn * drivers.count, driver.commands[rng.index(driver.commands.len())]);
            if turn > 0 {
                due = due + rng.duration(Duration::ZERO, 2 * system.test.interval);
                if due < self.now() {
                    continue;
                }
                self.wait(due, is_healed).await;
                if is_healed(&mut self.cluster()) {
                    break;
                }
            }
            let (is_serial, is_counted) =
                (*role == Role::Serial, matches!(role, Role::Serial | Role::Parallel));
            if !drivers.selection.keeps_request(number) || is_counted && drivers.is_reserved.get() {
                continue;
            }
            if is_serial {
                drivers.is_reserved.set(true);
                self.wait(FOREVER, |_| drivers.running.get() == 0).await;
            }
            drivers.running.update(|running| running + u32::from(is_counted));
            let hits = self.cluster().seen.hits.len();
            let failure = self.request(host, *role, command, number).await?;
            if driver.is_suite() && drivers.has_faults {
                let (name, seen) =
                    (format!("a fault hits during `{}`", command.text), &mut self.cluster().seen);
                let held = (seen.hits.len() > hits).then_some(true);
                properties::observe(&mut seen.properties, &name, Kind::Sometimes, held);
            }
            if let Some(failure) = failure {
                self.refute(failure);
                return Ok(());
            }
            drivers.running.update(|running| running - u32::from(is_counted));
            drivers.is_reserved.update(|is_reserved| is_reserved && !is_serial);
        }
        drivers.suites_left.update(|left| left - usize::from(driver.is_suite()));
        drivers.left.update(|left| left - 1);
        self.cluster().wake();
        Ok(())
    }

    /// Runs one start of a driver.
    async fn request(
        &self,
        host: u32,
        role: Role,
        command: &'a Command,
        number: u64,
    ) -> anyhow::Result<Option<Refutation>> {
        let (test, now) = (&self.system.test, self.now());
        self.log().requests.push((number, now));
        let failure = if role == Role::Suite {
            let phase = test.has_phase(Phase::During).then_some(Phase::During);
            self.run_suite(host, phase, Turn::Request(number)).await?
        } else {
            self.install_import_watch(host)?;
            let Launched { ending, is_killed, has_lost_service, sign, .. } =
                self.launch_request(host, command, number).await?;
            // No later start makes up for a `once` command.
            if is_killed && !(role == Role::Once && has_lost_service) {
                return Ok(None);
            } else if self.is_unavailable(role, &ending) {
                self.log().unavailable += 1;
                return Ok(None);
            }
            failure_of(command, &ending, Some(number)).map(|failure| (failure, Some(sign)))
        };
        if is_property(test, role) {
            self.note_result(host, command, failure.is_none());
        }
        if failure.is_some() && matches!(role, Role::Suite | Role::Once) {
            self.note_isolation();
        }
        Ok(failure)
    }

    /// Runs a command to its end. It may be that of a `part` of the suite.
    pub(super) async fn launch(
        &self,
        host: u32,
        command: &Command,
        part: Option<&Part>,
        turn: Turn,
    ) -> anyhow::Result<Launched> {
        let (began, timeout) = (self.now(), self.system.test.timeout);
        let variable = match turn {
            Turn::Preparation => None,
            Turn::Request(number) => Some(("OVID_REQUEST", number.to_string())),
            Turn::Check => Some(("OVID_HISTORY", format!("/tmp/{HISTORY}"))),
        };
        self.cluster().start_command(host, command, variable)?;
        self.cluster().record("sent", &json!({"server": host, "text": command.text}));
        let is_calm_case = self.system.faults().is_empty() && part.is_some_and(Part::is_case);
        let has_faults = turn != Turn::Preparation && !is_calm_case;
        if matches!(turn, Turn::Request(_)) && self.lasts_as_long_as_suites() {
            self.end_faults_if_stuck(host, part, began).await?;
        }
        self.wait(FOREVER, |cluster| !cluster.is_running(host) || cluster.is_healed() || !has_faults).await;
        let expiry = self.await_end(host, part, began).await?;
        let overdue = expiry.map(|expiry| self.describe_expiry(expiry));
        let mut stacks = Vec::new();
        if self.cluster().is_running(host) && !self.log().is_partial {
            let fails_run = match part {
                Some(_) => self.log().running_part.is_some(),
                None => turn != Turn::Check || timeout >= self.system.progress_timeout,
            };
            stacks = self.note_hang(host, command, fails_run)?;
        }

        let mut cluster = self.cluster();
        let Finished { exit, is_killed, service_exit, tails, output } = cluster.end_command(host);
        let exit = (!is_killed).then_some(exit);
        let how = match exit {
            None if command.service.is_some() => match service_exit {
                Some(status) => format!("no result, because its service ended ({})", describe_exit(status)),
                None => "killed by a fault, or with its service".to_owned(),
            },
            None => "killed by a fault".to_owned(),
            Some(None)
                if !has_faults || self.system.faults().is_empty() && self.system.test.suite.is_some() =>
            {
                format!("no end within {} s (`timeout`)", cluster.engine.now().since(began).as_secs())
            }
            Some(None) => format!("no end within {} s after the faults (`timeout`)", timeout.as_secs()),
            Some(Some(status)) => describe_exit(status),
        };
        let how = overdue.unwrap_or(how);
        cluster.record("heard", &json!({"server": host, "text": how}));
        cluster.tell(News::Observed(format!("{}: {how}", hosts::name(host))));
        if let Turn::Request(number) = turn {
            let line = json!({
                "request": number,
                "command": command.text,
                "begun_ns": began.as_nanos(),
                "ended_ns": cluster.engine.now().as_nanos(),
                "status": exit.flatten().and_then(|status| status.code()),
                "output": tails.first(),
            });
            self.log().commands.extend([&line.to_string(), "\n"]);
        }
        let last_line = tails.iter().rev().find_map(|tail| tail.trim().lines().next_back());
        let sign = match exit {
            Some(None) => Sign::Silence(host, cluster.engine.now()),
            _ => Sign::At(host, cluster.engine.now(), "the end of the command on"),
        };
        let code = exit.flatten().and_then(|status| status.code());
        let ending =
            Ending { code, how, output, last_line: last_line.unwrap_or_default().to_owned(), stacks };
        Ok(Launched { ending, is_killed, has_lost_service: service_exit.is_some(), sign, expiry })
    }
}

impl Tester<'_> {
    /// Puts the workload's history where the final checks can read it.
    pub(super) fn share_history(&self, run: Option<&Run>) -> anyhow::Result<()> {
        self.cluster().engine.leave()?;
        self.cluster()
            .on_disk(CHECKER, (), |machine, files| files.remove(&machine.temporary_folder().join(HISTORY)))?;
        let folder = self.cluster().folder().join("history");
        fs::create_dir(&folder)?;
        ovid_maelstrom::results::files::write_history(&folder, run, &[])?;
        let names = fs::read_dir(&folder)?.map(|entry| Ok(entry?.file_name()));
        for name in names.collect::<io::Result<SortedSet<_>>>()? {
            self.share(name.clone(), fs::read(folder.join(name))?)?;
        }
        Ok(())
    }

    fn share_commands(&self) -> io::Result<()> {
        self.share(COMMANDS.into(), self.log().commands.clone().into())
    }

    fn share(&self, name: OsString, bytes: Vec<u8>) -> io::Result<()> {
        self.cluster().on_disk(CHECKER, (), move |machine, files| {
            files.write(&machine.temporary_folder().join(HISTORY).join(&name), &bytes, 0o644)
        })
    }

    fn note_result(&self, host: u32, command: &Command, has_passed: bool) {
        let kind = if host == CHECKER { Kind::Check } else { Kind::Command };
        properties::observe(&mut self.cluster().seen.properties, &command.text, kind, Some(has_passed));
    }

    pub(super) fn refute(&self, (Failure { text, symptom }, sign): Refutation) {
        self.cluster().seen.signs.failures.extend(sign);
        self.cluster().tell(News::Refuted { text, symptom });
    }

    /// Call this when a suite has failed. If it has never reached a server, the servers are not to blame.
    fn note_isolation(&self) {
        self.log().isolation = self.isolation();
    }

    /// Says where the test has tried to connect, if it has never reached a server.
    pub(super) fn isolation(&self) -> Option<String> {
        let system = self.system;
        let hosts: Vec<_> = self.cluster().hosts().into_iter().filter(|&host| host >= CHECKER).collect();
        let (dials, traffic) = self.cluster().engine.call((), move |engine| {
            let dials: Vec<_> = hosts.iter().map(|&host| engine.network().dials(host)).collect();
            (dials, engine.network().traffic())
        });
        let has_reached = dials.iter().any(|&(_, is_accepted)| is_accepted)
            || exchanged(&traffic, |host| host >= CHECKER) != [0, 0];
        if has_reached
            || self.cluster().seen.has_container_output
            || !system.has_servers()
            || system.test.is_inside()
        {
            return None;
        }
        let is_server =
            |to: IpAddr| system.servers.iter().any(|it| system.address(it.id) == to.to_canonical());
        let has_runner = system.test.suite.as_ref().is_some_and(|suite| suite.command.is_some());
        let why = match dials.iter().find_map(|&(address, _)| address) {
            // A fault may have been in the way.
            Some(to) if is_server(to.ip()) && !self.cluster().seen.hits.is_empty() => return None,
            Some(to) if is_server(to.ip()) => {
                format!("It last tried {to}, where the server accepted no connection.")
            }
            Some(to) if !system.containers.spares.is_empty() => {
                format!("It last tried {to}, where no container accepted a connection.")
            }
            Some(to) => format!(
                "It last tried {to}. The test has a host of its own: give it a server's name, or `publish` \
                 the server's port on the test's localhost."
            ),
            None if has_runner => "It opened no connection. Check the host names that it uses.".to_owned(),
            None => return None,
        };
        Some(format!("The suite reached no server, so nothing was tested. {why}"))
    }
}

pub(super) fn failure_of(command: &Command, ending: &Ending, number: Option<u64>) -> Option<Failure> {
    if ending.code == Some(0) {
        return None;
    }
    let Ending { how, output, .. } = ending;
    let request = number.map_or_default(|number| format!(" in request {number}"));
    let text = format!("The command `{}` (line {}) gave {how}{request}{output}", command.text, command.line);
    Some(Failure { text, symptom: ending.symptom(command) })
}

/// Whether the table of properties lists a command. A `suite` has the table of its tests instead.
fn is_property(test: &Test, role: Role) -> bool {
    match role {
        Role::Setup => false,
        Role::Suite => test.suite.as_ref().is_some_and(|suite| suite.is_implied),
        _ => true,
    }
}

/// The requests of `[test]`, in a run's folder.
pub(crate) const COMMANDS: &str = "commands.jsonl";
/// The name of a folder in the test's /tmp.
const HISTORY: &str = ".ovid-history";
/// Beside a workload, whose requests count from 1, the numbers of the commands follow this one.
const AFTER_WORKLOAD: u64 = 1_000_000_000;
/// The numbers of the requests that show whether the system serves again follow this one.
const AFTER_HEALING: u64 = 2_000_000_000;
