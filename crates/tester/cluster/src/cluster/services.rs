//! What Docker and Compose do for containers: the order of their starts, hooks, health checks and restarts.
//!
//! **Invariant.** An exit with an error either fails the run, or is reported as a restart, or was provoked.

use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_images::compose::{Condition, Dependency};
use ovid_images::container::{Container, HealthCheck, Restart};
use ovid_shell::describe_exit;

use super::startup::Mark;
use super::tasks::Context;
use super::{Cluster, FOREVER, News, PORT_WAIT, RESTART_DELAY};
use crate::blueprint::Server;
use crate::observations::Crashes;

/// The state of a server since its latest start.
#[derive(Default)]
pub(crate) struct Status {
    pub(super) started_at: Time,
    /// Whether others were down, cut off or still starting then.
    was_disturbed: bool,
    has_run_hooks: bool,
    pub(crate) health: Health,
    /// How the latest health check has failed.
    complaint: Option<String>,
    pub(crate) exit: Option<ExitStatus>,
    /// Whether it has exited by itself, and stays down.
    pub(crate) is_finished: bool,
    /// How often its policy has restarted it, and the pause before the latest of those restarts.
    pub(crate) restarts: u32,
    backoff: Duration,
    /// The exit after which it was restarted.
    former_exit: Option<ExitStatus>,
    /// The servers that one request of the test starts together. It then waits for no others.
    companions: Option<Vec<u32>>,
    /// The most time that a slow start adds, and what the others had achieved when it started.
    pub(super) slack: Duration,
    pub(super) earlier_marks: SortedSet<(u32, Mark)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Health {
    #[default]
    Starting,
    Healthy,
    Unhealthy,
}

impl Context<'_> {
    /// Starts a server when the conditions of its `depends_on` hold.
    pub(crate) async fn start_in_turn(self, id: u32) -> anyhow::Result<()> {
        self.await_dependencies(id).await?;
        self.bring_up(id).await
    }

    pub(super) async fn await_dependencies(&self, id: u32) -> anyhow::Result<()> {
        let is_decided = |it: &mut Cluster<'_>| it.obstacle(id).is_none_or(|(_, is_final)| is_final);
        loop {
            if !is_decided(&mut self.cluster()) {
                self.wait(FOREVER, is_decided).await;
            }
            let Some((why, _)) = self.cluster().obstacle(id) else { return Ok(()) };
            let text = format!("Service {} cannot start: {why}", self.blueprint().name(id));
            let failure = self.cluster().fail_start(id, text)?;
            if let Some(news) = failure {
                self.cluster().tell(news);
                self.sleep_until(FOREVER).await;
            }
        }
    }

    /// Runs the hooks and the health checks after each start of a container.
    pub(crate) async fn attend(self, id: u32) -> anyhow::Result<()> {
        let mut start = 0;
        loop {
            self.wait(FOREVER, |it| {
                it.container(id).is_some() && it.is_serving(id) && it.nodes[&id].starts > start
            })
            .await;
            start = self.cluster().node(id).starts;
            let container = self.cluster().container(id).cloned().expect("the wait has ended");
            // Compose runs the hooks, and does not hear of Docker's restarts.
            let is_by_policy = self.cluster().status(id).restarts > 0;
            for hook in container.post_start.iter().filter(|_| !is_by_policy) {
                let Some(execution) = self.exec(id, hook, self.blueprint().progress_timeout).await? else {
                    break;
                };
                let Some(how) = execution.failure() else { continue };
                let text = format!("The `post_start` of {} gave {how}", self.blueprint().name(id));
                if start == 1 {
                    self.cluster().tell(News::Failed(text));
                } else {
                    self.cluster().annotate(None, &text);
                }
                break;
            }
            let is_same = self.cluster().node(id).starts == start;
            self.cluster().status(id).has_run_hooks = is_same;
            if let Some(check) = &container.health {
                self.watch_health(id, start, check).await?;
            }
        }
    }

    /// Runs the `pre_stop` hooks of servers. They are stopped even if one fails.
    pub(super) async fn prepare_stop(&self, servers: &[u32]) {
        for &id in servers {
            let container = self.cluster().container(id).cloned();
            for hook in container.iter().flat_map(|it| &it.pre_stop) {
                let failure = match self.exec(id, hook, self.blueprint().progress_timeout).await {
                    Ok(execution) => execution.and_then(|it| it.failure()),
                    Err(error) => Some(format!("{error:#}")),
                };
                if let Some(how) = failure {
                    self.cluster().annotate(
                        None,
                        &format!("the `pre_stop` of {} gave {how}", self.blueprint().name(id)),
                    );
                }
            }
        }
    }

    /// Waits as long as the policy does before a restart. After the faults, a long pause must not count
    /// against the system's recovery.
    pub(crate) async fn back_off(&self, host: u32) {
        let (now, start) = (self.now(), self.cluster().node(host).starts);
        let pause =
            Some(self.cluster().status(host).backoff).filter(|it| !it.is_zero()).unwrap_or(RESTART_DELAY);
        self.sleep_until(now + pause.min(RESTART_DELAY)).await;
        self.wait(now + pause, |it| it.is_healed || it.is_calm() || it.nodes[&host].starts != start).await;
    }

    /// Runs a service's health check once more after the faults, and returns how it has failed. The state
    /// `Healthy` may be from before them, and outlasts several failed checks.
    pub(crate) async fn confirm_health(&self, server: &Server) -> anyhow::Result<Option<String>> {
        let check = server.service.as_ref().and_then(|it| it.container.health.as_ref());
        let is_due = self.cluster().is_healed && self.cluster().is_running(server.id);
        let Some(check) = check.filter(|_| is_due && !self.cluster().is_obstructed()) else {
            return Ok(None);
        };
        Ok(match self.exec(server.id, &check.command, check.timeout).await? {
            Some(execution) => execution.failure().map(|how| format!("the health check gave {how}")),
            None => Some("it has stopped during its health check".to_owned()),
        })
    }

    async fn watch_health(&self, id: u32, start: u32, check: &HealthCheck) -> anyhow::Result<()> {
        let grace_end = self.cluster().status(id).started_at + check.start_period;
        let is_starting_before =
            |end| self.now() < end && self.cluster().status(id).health == Health::Starting;
        let is_in_grace = || is_starting_before(grace_end);
        let is_over = |cluster: &mut Cluster<'_>| !cluster.still_runs(id, start);
        let mut failures = 0;
        loop {
            let pause = if is_in_grace() { check.start_interval.min(check.interval) } else { check.interval };
            self.wait(self.now() + pause, is_over).await;
            self.wait(FOREVER, |it| is_over(it) || it.conditions(id).paused_at.is_none()).await;
            if is_over(&mut self.cluster()) {
                return Ok(());
            }
            // The settings of the check need not allow for a start that ovid has slowed down.
            let slack = self.cluster().status(id).slack;
            let counts =
                !is_starting_before(grace_end + if slack.is_zero() { slack } else { slack + check.interval });
            let execution = self.exec(id, &check.command, check.timeout).await?;
            let mut cluster = self.cluster();
            let Some(execution) = execution.filter(|_| !is_over(&mut cluster)) else { return Ok(()) };
            let status = cluster.status(id);
            let before = status.health;
            status.complaint = execution.failure();
            failures = if status.complaint.is_some() { failures + u64::from(counts) } else { 0 };
            if status.complaint.is_none() {
                status.health = Health::Healthy;
            } else if failures >= check.retries {
                status.health = Health::Unhealthy;
            }
            if status.health != before {
                let text = status
                    .complaint
                    .as_ref()
                    .map_or("healthy\n".to_owned(), |how| format!("unhealthy: {how}\n"));
                let now = cluster.engine.now();
                cluster.log(now, id, "events", &text);
            }
        }
    }
}

impl Cluster<'_> {
    pub(crate) fn container(&self, id: u32) -> Option<&Arc<Container>> {
        self.nodes[&id].machine.container.as_ref()
    }

    pub(crate) fn status(&mut self, id: u32) -> &mut Status {
        &mut self.node(id).status
    }

    /// Tells the engine about [`Node::networks`](super::Node::networks).
    pub(crate) fn apply_networks(&self, id: u32) {
        if let Some(networks) = self.nodes[&id].networks.clone() {
            self.engine
                .call((id, networks.clone()), move |engine| engine.network().attach(id, networks.clone()));
        }
    }

    /// Whether a server is a job that has ended, or a spare that is not in use.
    pub(super) fn is_idle(&self, id: u32) -> bool {
        let node = &self.nodes[&id];
        node.status.is_finished || (node.starts == 0 || self.blueprint.is_spare(id)) && node.orders.is_stopped
    }

    /// Why a service is not ready, apart from its `ready` command.
    pub(crate) fn unreadiness(&self, server: &Server) -> Option<String> {
        let (id, service) = (server.id, server.service.as_ref()?);
        let (node, status) = (&self.nodes[&id], &self.nodes[&id].status);
        let is_between_jobs = status.restarts > 0
            && status.exit.is_some_and(|it| it.success())
            && (!node.has_served() || self.is_obstructed());
        if node.starts == 0 && (!node.orders.is_stopped || self.blueprint.test_hosts.service == Some(id)) {
            let pending = (!node.orders.is_stopped).then(|| "it has not started".to_owned());
            return self.obstacle(id).map(|(why, _)| why).or(pending);
        } else if self.is_suspended(id) || is_between_jobs {
            return None;
        } else if !self.is_serving(id) || !self.is_running(id) {
            return Some(
                status
                    .exit
                    .map_or("it is not running".to_owned(), |it| format!("it gave {}", describe_exit(it))),
            );
        } else if !status.has_run_hooks {
            return Some("its `post_start` has not ended".to_owned());
        } else if let Some(exit) = status.former_exit.filter(|it| !it.success())
            && self.engine.now() < status.started_at + START_TIME
        {
            // Otherwise a loop of crashes would pass for a recovery.
            return Some(format!("it has just been restarted after {}", describe_exit(exit)));
        } else if server.ready.is_some() {
            return None;
        } else if service.container.health.is_some() {
            // The check may need a server or a link that the test has taken away.
            return (status.health != Health::Healthy && !self.is_obstructed())
                .then(|| status.describe_health());
        }
        if node.had_port && !self.is_obstructed() {
            return (!self.has_open_ports(id)).then(|| "it has not opened its port again".to_owned());
        }
        // Compose does not wait for a port, and a worker may have the image of a server.
        let port_timeout = match (service.ports.is_empty(), service.exposes_ports) {
            (false, _) => 3 * START_TIME,
            (true, true) => START_TIME,
            (true, false) => PORT_WAIT,
        };
        let port_timeout = status.slack + port_timeout.min(self.blueprint.progress_timeout / 2);
        let is_new = self.engine.now() < status.started_at + port_timeout;
        (is_new && !self.has_open_ports(id)).then(|| "it has just started, and has opened no port".to_owned())
    }

    pub(super) fn note_start(&mut self, id: u32) {
        let (started_at, was_disturbed) = (self.engine.now(), self.is_disturbed(id));
        *self.status(id) = Status { started_at, was_disturbed, ..Status::default() };
        self.status(id).earlier_marks = self.marks();
    }

    /// Decides what follows the exit of a container. A fault may excuse it.
    pub(super) fn judge_exit(&mut self, id: u32, policy: Restart, exit: ExitStatus, is_excused: bool) {
        let (node, server) = (&self.nodes[&id], self.blueprint.server(id));
        if is_excused || node.orders.is_stopped {
            return;
        }
        let is_early = node.status.is_starting(self.engine.now());
        let is_by_policy = match policy {
            Restart::No => false,
            Restart::Always => true,
            Restart::OnFailure(most) => !exit.success() && node.status.restarts < most,
        };
        let has_failed_to_return = node.starts > 1 && !self.seen.faults.is_empty() && is_early;
        let is_done = exit.success() && !(has_failed_to_return && node.has_served());
        // The end of a fault starts it at any moment, whereas Compose would wait for what it needs.
        let is_premature = has_failed_to_return && (node.status.was_disturbed || self.is_disturbed(id));
        let (name, how) = (node.name.clone(), describe_exit(exit) + &self.last_output(id));
        let is_left_to_test = node.orders.restart.is_some() && !is_premature;
        if is_by_policy {
            let status = self.status(id);
            status.restarts += 1;
            status.backoff =
                if is_early { (2 * status.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX) } else { BACKOFF_MIN };
        } else if (is_done || self.is_optional_job(server)) && !server.restarts || is_left_to_test {
            if !self.seen.faults.is_empty() || !exit.success() || is_left_to_test {
                self.annotate(None, &format!("{name} stays down after {}", describe_exit(exit)));
            }
            self.orders(id).is_stopped = true;
            self.status(id).is_finished = true;
            self.stop(id);
            return;
        } else if !is_premature && !server.restarts {
            self.keep_failed_calls(id);
            self.note_sign(id, "the exit of");
            let text = format!("Service {name} exited, and no `restart` policy starts it again: {how}");
            return self.fail_service(id, text);
        }
        if !exit.success() {
            self.seen.crashes.entry(name).or_insert(Crashes { count: 0, first: how }).count += 1;
        }
    }

    fn is_optional_job(&self, server: &Server) -> bool {
        let (Some(project), Some(service)) = (&self.blueprint.compose, &server.service) else { return false };
        project.is_job(&service.name) && project.dependencies_on(&service.name).all(|it| !it.is_required)
    }

    /// Whether a server may fail to reach the others.
    fn is_disturbed(&self, id: u32) -> bool {
        let is_settled = |other: u32| {
            let node = &self.nodes[&other];
            let is_new = node.starts > 1 && node.status.is_starting(self.engine.now());
            self.is_idle(other) || self.is_running(other) && node.conditions.paused_at.is_none() && !is_new
        };
        !self.cuts.is_empty() || !self.blueprint.servers.iter().all(|it| it.id == id || is_settled(it.id))
    }

    /// What a service waits for before its first start, and whether Compose would give up.
    pub(super) fn obstacle(&self, id: u32) -> Option<(String, bool)> {
        let mut pending = None;
        let companions = self.nodes[&id].status.companions.as_ref();
        for Dependency { service, condition, is_required } in
            &self.blueprint.server(id).service.as_ref()?.dependencies
        {
            for other in self
                .blueprint
                .servers
                .iter()
                .filter(|it| it.service.as_ref().is_some_and(|it| it.name == *service))
                .filter(|it| companions.is_none_or(|all| all.contains(&it.id)))
            {
                let (name, status) = (&self.nodes[&other.id].name, &self.nodes[&other.id].status);
                let is_checked = self.container(other.id).is_some_and(|it| it.health.is_some());
                let (why, is_final) = match condition {
                    Condition::Started if !status.has_run_hooks && !status.is_finished => {
                        ("that has not started".to_owned(), false)
                    }
                    Condition::Completed if !status.is_finished => ("that has not ended".to_owned(), false),
                    Condition::Healthy if status.is_finished => ("that has exited".to_owned(), true),
                    Condition::Healthy if is_checked && status.health != Health::Healthy => (
                        status.describe_health(),
                        status.health == Health::Unhealthy && !self.startup.has_setback(),
                    ),
                    _ => continue,
                };
                let why = format!("it depends on {name}, and {why}");
                if !is_final {
                    pending.get_or_insert((why, false));
                } else if *is_required {
                    return Some((why, true));
                }
            }
        }
        pending
    }
}

impl Status {
    /// Whether the service has started so recently that it may not serve yet.
    fn is_starting(&self, now: Time) -> bool {
        now < self.started_at + self.slack + START_TIME
    }

    pub(crate) fn starting_with(companions: Vec<u32>) -> Self {
        Self { companions: Some(companions), ..Self::default() }
    }

    /// Call this after a restart that has followed an exit.
    pub(crate) fn follow(&mut self, former: &Self) {
        self.restarts = former.restarts;
        self.backoff = former.backoff;
        self.former_exit = former.exit;
    }

    fn describe_health(&self) -> String {
        let how = self.complaint.as_ref().map(|how| format!("the health check gave {how}"));
        how.unwrap_or("the health check has not run yet".to_owned())
    }
}

/// Docker takes a container that has run for this long to have started successfully.
const START_TIME: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
