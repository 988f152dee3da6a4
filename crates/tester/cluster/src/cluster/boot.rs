//! The tasks that start and restart the servers, and check whether they are ready.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_shell::{Command, describe_exit};
use serde_json::json;

use super::commands::Finished;
use super::services::Health;
use super::tasks::Context;
use super::{Cluster, FOREVER, News, POLL_INTERVAL, PORT_WAIT};
use crate::blueprint::{Kind, Server};
use crate::damage::Inventory;
use crate::hosts::{CLIENTS, CONTROL};
use crate::signs::Sign;

impl<'a> Context<'a> {
    /// Starts all servers, and waits until they are ready.
    pub async fn start_servers(&self) -> anyhow::Result<()> {
        let blueprint = self.blueprint();
        self.spawn(self.clone().serve_controls());
        if blueprint.has_docker() {
            self.spawn(self.clone().serve_api());
        }
        self.supervise_all();
        for id in blueprint.image_ids() {
            self.cluster().tell(News::Observed(format!("image {id}")));
        }
        self.cluster().begin_startup();
        let give_up = |why| {
            let (now, seconds) = (self.now(), blueprint.progress_timeout.as_secs());
            self.cluster().startup.is_late(now).then(|| News::Failed(format!("After {seconds} s, {why}")))
        };
        for (id, needed) in &blueprint.layout.start_order {
            for &other in needed {
                self.await_server(blueprint.server(other), &give_up).await?;
            }
            self.spawn(self.clone().start_at_pace(*id));
        }
        self.await_readiness(give_up).await?;
        let mut confirmed = 0;
        while self.await_relapse(&mut confirmed).await {
            self.await_readiness(give_up).await?;
        }
        self.conclude_start().await;
        if blueprint.probes_ports {
            self.survey_ports().await;
        }
        Ok(())
    }

    /// Starts all clients, and gives them a moment to initialise.
    pub async fn start_clients(&self) -> anyhow::Result<()> {
        for server in self.blueprint().servers.iter().filter(|server| server.client.is_some()) {
            self.cluster().start_service(CLIENTS + server.id)?;
        }
        self.sleep_until(self.now() + CLIENTS_START).await;
        Ok(())
    }

    /// Checks one server after the other. `on_delay` gets the reason for each failed check.
    pub async fn await_readiness(&self, on_delay: impl Fn(String) -> Option<News>) -> anyhow::Result<()> {
        for server in &self.blueprint().servers {
            self.await_server(server, &on_delay).await?;
        }
        Ok(())
    }

    async fn await_server(
        &self,
        server: &'a Server,
        on_delay: &impl Fn(String) -> Option<News>,
    ) -> anyhow::Result<()> {
        let (blueprint, began) = (self.blueprint(), self.now());
        while let Some(why) = self.check(server, CONTROL, began).await? {
            let output = self.cluster().last_output(server.id);
            let output = if output.is_empty() { output } else { format!("\nIts last output:{output}") };
            let news = on_delay(format!("server {} is not ready: {why}{output}", blueprint.name(server.id)));
            let news = match news {
                Some(News::Failed(text)) => self.cluster().fail_start(server.id, text)?,
                other => other,
            };
            let outage = Sign::Outage(server.id, began);
            self.cluster().seen.signs.outage = Some(outage.clone());
            if let Some(news) = news {
                if matches!(news, News::Failed(_)) {
                    self.cluster().keep_failed_calls(server.id);
                    self.cluster().seen.signs.failures.push(outage);
                }
                self.cluster().tell(news);
            }
            // A server may also refuse to work with a damaged file, which can hold up the others.
            for id in blueprint.servers.iter().map(|it| it.id).filter(|_| self.now() > began + DAMAGE_WAIT) {
                let mut cluster = self.cluster();
                if cluster.conditions(id).damage.is_some() && cluster.is_serving(id) {
                    cluster.restart(id)?;
                }
            }
            self.sleep_until(self.now() + POLL_INTERVAL).await;
        }
        self.cluster().seen.signs.outage = None;
        Ok(())
    }

    /// Why a server is not ready, if it is not. The check runs on `host`, and the first was at `began`.
    pub(crate) async fn check(
        &self,
        server: &'a Server,
        host: u32,
        began: Time,
    ) -> anyhow::Result<Option<String>> {
        let id = server.id;
        if server.service.is_some() {
            let why = self.cluster().unreadiness(server);
            if why.is_some() || self.cluster().is_suspended(id) {
                return Ok(why);
            }
        } else if self.cluster().is_suspended(id) || self.blueprint().is_spare(id) {
            return Ok(None);
        } else if !self.cluster().is_serving(id) || !self.cluster().is_running(id) {
            return Ok(Some("it is not running".to_owned()));
        } else if (self.now() < began + PORT_WAIT || server.ready.is_none())
            && !self.cluster().has_open_ports(id)
        {
            let address = self.blueprint().address(id);
            let advice = if server.ready.is_none() { FOR_WORKERS } else { "" };
            return Ok(Some(format!("it has opened no port on {address} or on 0.0.0.0{advice}")));
        }
        let mut why = match &server.ready {
            Some(ready) => self.run(host, ready, server.ready_timeout).await?,
            None => self.confirm_health(server).await?,
        };
        if why.is_none() && self.cluster().active_faults().is_empty() {
            why = self.check_ports(id).await;
        }
        // The check may need a server or a link that the test has taken away.
        Ok(why.filter(|_| !self.cluster().is_obstructed()))
    }

    pub async fn set_up(&self, host: u32, command: &'a Command) -> anyhow::Result<()> {
        let limit = self.blueprint().progress_timeout;
        if let Some(why) = self.run(host, command, limit).await? {
            self.cluster().keep_failed_calls(host);
            self.cluster().note_sign(host, "the end of the setup on");
            self.cluster().tell(News::Failed(format!(
                "The setup on {} has failed: {why}",
                self.blueprint().name(host)
            )));
            self.sleep_until(FOREVER).await;
        }
        Ok(())
    }

    /// Runs a command to its end. Returns why it has failed, if it has.
    pub(crate) async fn run(
        &self,
        host: u32,
        command: &'a Command,
        limit: Duration,
    ) -> anyhow::Result<Option<String>> {
        self.cluster().start_command(host, command, None)?;
        self.wait(self.now() + limit, |cluster| !cluster.is_running(host)).await;
        let Finished { exit, output, .. } = self.cluster().end_command(host);
        let how = exit.map_or_else(|| format!("no end after {} s", limit.as_secs_f64()), describe_exit);
        Ok(exit
            .is_none_or(|status| !status.success())
            .then(|| format!("the command in line {} gave {how}{output}", command.line)))
    }

    fn supervise_all(&self) {
        for server in &self.blueprint().servers {
            self.spawn(self.clone().supervise(server.id));
            self.spawn(self.clone().attend(server.id));
            server.client.iter().for_each(|_| self.spawn(self.clone().supervise(CLIENTS + server.id)));
        }
    }

    /// Restarts a server or client after each exit. One that was not allowed to exit has ended the run.
    async fn supervise(self, host: u32) -> anyhow::Result<()> {
        let is_due = |cluster: &mut Cluster<'_>| {
            cluster.is_serving(host) && !cluster.is_running(host) && cluster.conditions(host).holds == 0
        };
        loop {
            self.wait(FOREVER, is_due).await;
            self.await_second_chance(host).await;
            self.back_off(host).await;
            let mut cluster = self.cluster();
            if is_due(&mut cluster) {
                let exit = cluster.node(host).process.as_ref().and_then(|it| it.exit).map(describe_exit);
                let text = format!(
                    "{} is restarted after {}",
                    self.blueprint().name(host),
                    exit.unwrap_or_default()
                );
                cluster.record("fault", &json!({"text": text}));
                cluster.tell(News::Observed(text));
                cluster.seen.restarts += 1;
                let former = std::mem::take(cluster.status(host));
                cluster.restart(host)?;
                cluster.status(host).follow(&former);
            }
        }
    }
}

impl Cluster<'_> {
    /// Takes the present state as that of a system that works, whose earlier exits do not count. Then tells
    /// [`News::Ready`]. What the servers have not synced stays unsynced.
    pub fn declare_ready(&mut self) -> anyhow::Result<()> {
        for &Server { id, ref faults, .. } in &self.blueprint.servers {
            self.node(id).had_port = self.has_open_ports(id);
            self.node(id).was_healthy = self.is_running(id) && self.status(id).health == Health::Healthy;
            if faults.iter().any(|kind| matches!(kind, Kind::Corrupt | Kind::Truncate)) {
                self.node(id).inventory = self.take_inventory(id)?;
            }
        }
        // Servers often exit until those that they need are up.
        self.seen.restarts = 0;
        // They must not hide a later crash.
        let early = std::mem::take(&mut self.seen.crashes).into_iter();
        self.seen.crashes.extend(early.map(|(name, it)| (format!("{name} (while starting)"), it)));
        self.tell(News::Ready);
        Ok(())
    }

    pub(crate) fn take_inventory(&self, id: u32) -> std::io::Result<Inventory> {
        self.on_disk(id, (), |machine, files| Inventory::of(files, &machine.data_folders()))
    }

    /// Also repairs a damaged file, as an operator would.
    pub(super) fn restart(&mut self, host: u32) -> anyhow::Result<()> {
        self.stop(host);
        if let Some(damage) = self.conditions(host).damage.take() {
            let is_repaired = self.on_disk(host, (), move |_, files| damage.repair(files))?;
            let how =
                if is_repaired { "is repaired" } else { "was changed or continued, so it is not repaired" };
            self.annotate(None, &format!("the damaged file of {} {how}", self.blueprint.name(host)));
        }
        self.start_service(host)
    }
}

const FOR_WORKERS: &str = ". If it needs no port, set `ready = \"true\"`.";
const CLIENTS_START: Duration = Duration::from_millis(50);
const DAMAGE_WAIT: Duration = Duration::from_secs(10);
