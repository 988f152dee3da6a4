//! Ends the wait for a command that hangs, and keeps its stacks. A suite has a [`Watchdog`] for that, and any
//! other command a fixed timeout.

use ovid_agent::time::Time;
use ovid_cluster::{Cluster, FOREVER, hosts};
use ovid_engine::NamedHost;
use ovid_shell::Command;
use ovid_suites::{Expiry, Part, Timeouts, Watchdog};

use super::Tester;
use super::suite::{HostOutputs, time_of_mark};

impl Tester<'_> {
    /// Waits for the end of a command whose time counts from now. Returns the timeout of its watchdog, if it
    /// has one and that has expired.
    pub(super) async fn await_end(
        &self,
        host: u32,
        part: Option<&Part>,
        began: Time,
    ) -> anyhow::Result<Option<Expiry>> {
        self.watch(host, part, began, |cluster| !cluster.is_running(host)).await
    }

    /// Ends the time for faults if a command would time out under them. It may need their end to continue.
    pub(super) async fn end_faults_if_stuck(
        &self,
        host: u32,
        part: Option<&Part>,
        began: Time,
    ) -> anyhow::Result<()> {
        let is_over = |cluster: &Cluster<'_>| !cluster.is_running(host) || cluster.is_healed();
        self.watch(host, part, began, is_over).await?;
        if !is_over(&self.cluster()) {
            self.cluster().set_calm_until(FOREVER);
        }
        Ok(())
    }

    async fn watch(
        &self,
        host: u32,
        part: Option<&Part>,
        began: Time,
        is_over: impl Fn(&Cluster<'_>) -> bool,
    ) -> anyhow::Result<Option<Expiry>> {
        let watched = self.suite().zip(part);
        let Some((suite, part)) = watched.filter(|(suite, part)| part.has_watchdog(suite)) else {
            self.wait(self.now() + self.system.test.timeout, |cluster| is_over(cluster)).await;
            return Ok(None);
        };
        let mut watchdog = Watchdog::new(self.timeouts(), began, self.now());
        let mut time_left = self.hang_limits.and_then(|it| it.time_left(std::iter::empty()));
        loop {
            let due = time_left.map_or(FOREVER, |it| self.now() + it).min(watchdog.due());
            self.wait(due, |cluster| is_over(cluster)).await;
            let cluster = self.cluster();
            if is_over(&cluster) {
                return Ok(None);
            }
            // The journal would keep a copy of the results for each check.
            if !self.log().awaits_snapshot {
                cluster.engine.leave()?;
            }
            let reading = part.read_so_far(suite, &HostOutputs { cluster: &cluster, host })?;
            let (now, time_of) = (cluster.engine.now(), |mark| time_of_mark(&cluster, host, mark));
            if now >= watchdog.due()
                && let Some(expiry) = watchdog.check(now, &reading, &cluster.tails(host), time_of)
            {
                return Ok(Some(expiry));
            }
            time_left =
                self.hang_limits.and_then(|it| it.time_left(reading.stretches(&(began..=now), time_of)));
            if time_left.is_some_and(|it| it.is_zero()) {
                self.log().is_partial = true;
                return Ok(Some(Expiry::Test));
            }
        }
    }

    /// How a part has ended. It is the same in all runs, since a shrunk one must have the same symptom.
    pub(super) fn describe_expiry(&self, expiry: Expiry) -> String {
        let Timeouts { test, silence, total } = self.timeouts();
        let setting = if self.system.has_file { "`timeout`" } else { "--time-limit" };
        match expiry {
            Expiry::Test => format!("no end within {} s of its last progress ({setting})", test.as_secs()),
            Expiry::Silence => {
                format!("no end within {} s of its last progress (more with {setting})", silence.as_secs())
            }
            Expiry::Total => format!(
                "no end within {} s, although it kept reporting tests or printing. If it is meant to take \
                 that long, raise {setting}",
                total.as_secs()
            ),
        }
    }

    /// Keeps the stacks of the latest command that has not ended in time. Call this before it is killed. If
    /// the hang `fails_run`, this is also the moment for `--stop-at end`. Returns the functions on each
    /// stack.
    pub(super) fn note_hang(
        &self,
        host: u32,
        command: &Command,
        fails_run: bool,
    ) -> anyhow::Result<Vec<Vec<String>>> {
        // Inside a service, they are among those of the service.
        let number = command.service.filter(|&id| self.cluster().is_running(id)).unwrap_or(host);
        let named = NamedHost { number, name: self.system.name(number), is_server: hosts::is_server(number) };
        let engine = self.cluster().engine.clone();
        engine.leave()?;
        let (lines, stacks) =
            engine.call(number, move |engine| engine.describe_stacks(named.clone(), ovid_suites::FOLDER));
        self.log().hang = (!lines.is_empty()).then(|| {
            format!("When the command's time was up, its threads were here:\n  {}", lines.join("\n  "))
        });
        if let Some(visit) = self.visit.clone().filter(|_| fails_run) {
            engine.try_call((), move |engine| visit.look_if_at_end(engine))?;
        }
        Ok(stacks)
    }

    fn timeouts(&self) -> Timeouts {
        let system = self.system;
        // Without a file, only the flag can allow a slow test.
        let test = if system.has_file || self.lasts_as_long_as_suites() {
            system.test.timeout
        } else {
            system.test.timeout.max(self.time_limit)
        };
        let timeouts = Timeouts::new(test, system.has_servers());
        // While its tests may fail, nothing is lost by ending it.
        if self.log().running_part.is_none() { Timeouts { silence: test, ..timeouts } } else { timeouts }
    }
}
