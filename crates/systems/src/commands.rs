//! The tasks that run the commands of `[test]`. A command that does not exit with status 0 fails the seed.
//!
//! Each start of a driver is a numbered request. Its time and its command depend only on the seed and on its
//! number, so that a shrinker can leave out the others. A start that is due while its host is busy is
//! dropped.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use ovid_agent::rng::Rng;
use ovid_maelstrom::run::{Run, Selection};
use serde_json::json;

use crate::boot::POLL_INTERVAL;
use crate::cluster::{Cluster, FOREVER, News, describe_exit};
use crate::file::{self, Command, Driver, Role};
use crate::hosts::{self, CHECKER, CONTROL};
use crate::properties::{self, Kind};
use crate::tasks::Context;

/// What the drivers of a run share.
#[derive(Default)]
pub(crate) struct Drivers {
    selection: Selection,
    /// Whether faults are meant to begin while they run.
    has_faults: bool,
    /// How many there are, and how many of them have not finished.
    count: u64,
    left: Cell<u64>,
    /// If suites are the only load, the number of those that have not finished.
    suites_left: Cell<usize>,
    /// The number of a folder's parallel and serial drivers that run, and whether a serial one has the turn.
    running: Cell<u32>,
    is_reserved: Cell<bool>,
}

impl<'a> Context<'a> {
    /// Runs the commands that come before the faults.
    pub(crate) async fn prepare_test(&self) -> anyhow::Result<()> {
        let (system, seed) = (self.system(), self.seed());
        for (role, command) in system.test.commands.iter().filter(|(role, _)| *role != Role::Setup) {
            let kind = if CHECKS.contains(role) { Kind::Check } else { Kind::Command };
            properties::observe(&mut self.cluster().seen.properties, &command.text, kind, None);
        }
        for (role, command) in system.test.preparations(seed) {
            self.set_up(CONTROL, command).await?;
            if *role == Role::First {
                self.cluster().note_result(CONTROL, command, true);
            }
        }
        Ok(())
    }

    pub(crate) fn start_drivers(&self, selection: Selection) -> Rc<Drivers> {
        let (system, seed) = (self.system(), self.seed());
        let (all, mut rng) = (system.test.drivers(seed), Rng::new(seed ^ 1 << 62));
        let suites_left =
            if system.has_only_suites(seed) { all.iter().filter(|it| it.is_suite()).count() } else { 0 };
        let count = all.len() as u64;
        let drivers = Rc::new(Drivers {
            has_faults: !selection.omits_all_faults()
                && system.faults().iter().any(|&it| it != file::Kind::ClockSkew),
            selection,
            count,
            left: count.into(),
            suites_left: suites_left.into(),
            ..Drivers::default()
        });
        for (host, driver) in (CHECKER + 1..).zip(all) {
            self.spawn(self.clone().drive(host, driver, Rc::clone(&drivers), rng.fork()));
        }
        drivers
    }

    /// Waits for the drivers, and then runs the final checks one after the other.
    pub(crate) async fn check_test(self, drivers: Rc<Drivers>) -> anyhow::Result<()> {
        self.wait(FOREVER, |_| drivers.left.get() == 0).await;
        let system = self.system();
        let checks = system.test.with(&CHECKS);
        if !checks.is_empty() {
            let cluster = self.cluster();
            cluster.engine.leave()?;
            cluster.share(COMMANDS.into(), cluster.seen.commands.clone().into())?;
        }
        for (role, command) in checks {
            // The commands of a folder retry by themselves.
            let limit = if *role == Role::Check { system.progress_timeout } else { Duration::ZERO };
            let began = self.now();
            while let Some((text, symptom)) = self.execute(CHECKER, command, None).await? {
                let took = self.now().since(began);
                if took >= limit {
                    let tries = format!("\nIt did not pass in {} s (`progress-timeout`).", took.as_secs());
                    let text = if limit.is_zero() { text } else { text + &tries };
                    self.cluster().refute(CHECKER, command, text, symptom);
                    return Ok(());
                }
                self.sleep_until((self.now() + POLL_INTERVAL.max(took / 2)).min(began + limit)).await;
            }
        }
        self.cluster().tell(News::Checked);
        Ok(())
    }

    async fn drive(
        self,
        host: u32,
        driver: Driver<'a>,
        drivers: Rc<Drivers>,
        mut rng: Rng,
    ) -> anyhow::Result<()> {
        let (system, mut due) = (self.system(), self.now());
        let first = u64::from(host - CHECKER) + if system.has_workload() { AFTER_WORKLOAD } else { 0 };
        let is_healed = |cluster: &mut Cluster<'_>| cluster.is_healed;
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
            let failure = self.execute(host, command, Some(number)).await?;
            if driver.is_suite() && drivers.has_faults {
                let (name, seen) =
                    (format!("a fault hits during `{}`", command.text), &mut self.cluster().seen);
                let held = (seen.hits.len() > hits).then_some(true);
                properties::observe(&mut seen.properties, &name, Kind::Sometimes, held);
            }
            if let Some((text, symptom)) = failure {
                self.cluster().refute(host, command, text, symptom);
                return Ok(());
            }
            drivers.running.update(|running| running - u32::from(is_counted));
            drivers.is_reserved.update(|is_reserved| is_reserved && !is_serial);
        }
        let mut cluster = self.cluster();
        if driver.is_suite() && drivers.suites_left.replace(drivers.suites_left.get().saturating_sub(1)) == 1
        {
            cluster.calm_until = FOREVER;
        }
        drivers.left.update(|left| left - 1);
        cluster.has_changed = true;
        Ok(())
    }

    /// Runs a request or a check to its end. If it fails, returns the message and the symptom.
    async fn execute(
        &self,
        host: u32,
        command: &'a Command,
        number: Option<u64>,
    ) -> anyhow::Result<Option<(String, String)>> {
        let (began, timeout) = (self.now(), self.system().test.timeout);
        let variable =
            number.map_or(("OVID_HISTORY", format!("/tmp/{HISTORY}")), |it| ("OVID_REQUEST", it.to_string()));
        self.cluster().start_command(host, command, Some(variable))?;
        self.cluster().record("sent", &json!({"server": host, "text": command.text}));
        self.cluster().seen.requests.extend(number.map(|number| (number, began)));
        self.wait(FOREVER, |cluster| !cluster.is_running(host) || cluster.is_healed).await;
        self.wait(self.now() + timeout, |cluster| !cluster.is_running(host)).await;

        let mut cluster = self.cluster();
        let exit = cluster.node(host).process.as_ref().filter(|it| !it.is_killed).map(|it| it.exit);
        let (tails, output) = (cluster.tails(host), cluster.last_output(host));
        cluster.stop(host);
        let how = match exit {
            None => "killed by a fault".to_owned(),
            Some(None) => format!("no end within {} s after the faults (`timeout`)", timeout.as_secs()),
            Some(Some(status)) => describe_exit(status),
        };
        cluster.record("heard", &json!({"server": host, "text": how}));
        cluster.tell(News::Observed(format!("{}: {how}", hosts::name(host))));
        if let Some(number) = number {
            let line = json!({
                "request": number,
                "command": command.text,
                "begun_ns": began.as_nanos(),
                "ended_ns": cluster.engine.now().as_nanos(),
                "status": exit.flatten().and_then(|status| status.code()),
                "output": tails.first(),
            });
            cluster.seen.commands.extend([&line.to_string(), "\n"]);
        }
        match exit {
            None => return Ok(None),
            Some(Some(status)) if status.success() => {
                cluster.note_result(host, command, true);
                return Ok(None);
            }
            Some(_) => {}
        }
        let request = number.map(|number| format!(" in request {number}")).unwrap_or_default();
        let text =
            format!("The command `{}` (line {}) gave {how}{request}{output}", command.text, command.line);
        // With fewer requests, a command may fail for another reason, for example because it finds no data.
        let last_line =
            tails.iter().rev().find_map(|tail| tail.trim().lines().next_back()).unwrap_or_default();
        let words =
            last_line.split_whitespace().filter(|word| !word.contains(|it: char| it.is_ascii_digit()));
        Ok(Some((text, [&command.text, &*how].into_iter().chain(words.take(SYMPTOM_WORDS)).collect())))
    }
}

impl Cluster<'_> {
    /// Puts the workload's history where the final checks can read it.
    pub(crate) fn share_history(&mut self, run: &Run) -> anyhow::Result<()> {
        self.engine.leave()?;
        self.on_disk(CHECKER, (), |machine, files| files.remove(&machine.temporary_folder().join(HISTORY)))?;
        let folder = self.folder.join("history");
        fs::create_dir(&folder)?;
        ovid_maelstrom::results::store::write_history(&folder, run, &[])?;
        let names = fs::read_dir(&folder)?.map(|entry| Ok(entry?.file_name()));
        for name in names.collect::<io::Result<BTreeSet<_>>>()? {
            self.share(name.clone(), fs::read(folder.join(name))?)?;
        }
        Ok(())
    }

    fn share(&self, name: OsString, bytes: Vec<u8>) -> io::Result<()> {
        self.on_disk(CHECKER, (), move |machine, files| {
            files.write(&machine.temporary_folder().join(HISTORY).join(&name), &bytes, 0o644)
        })
    }

    fn note_result(&mut self, host: u32, command: &Command, has_passed: bool) {
        let kind = if host == CHECKER { Kind::Check } else { Kind::Command };
        properties::observe(&mut self.seen.properties, &command.text, kind, Some(has_passed));
    }

    fn refute(&mut self, host: u32, command: &Command, text: String, symptom: String) {
        self.note_result(host, command, false);
        self.tell(News::Refuted { text, symptom });
    }
}

/// The requests of `[test]`, in a run's folder.
pub(crate) const COMMANDS: &str = "commands.jsonl";
pub(crate) const CHECKS: [Role; 3] = [Role::Check, Role::Eventually, Role::Finally];
/// The name of a folder in the test's /tmp.
const HISTORY: &str = ".ovid-history";
/// Beside a workload, whose requests count from 1, the numbers of the commands follow this one.
const AFTER_WORKLOAD: u64 = 1_000_000_000;
const SYMPTOM_WORDS: usize = 6;
