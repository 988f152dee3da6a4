//! Starts, stops, pauses and removes containers, through the cluster's controls.

use std::sync::Arc;
use std::time::Duration;

use ovid_images::compose::subnet_of;
use ovid_images::container::Restart;

use super::daemon::{Entry, Reaper, SIGKILL};
use super::request::{Change, Create, Position, Stop};
use super::{Refusal, Status};
use crate::cluster::mailbox::Reply;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, FOREVER};

impl Context<'_> {
    pub(super) async fn run_container(&self, create: &Create, is_detached: bool) -> Result<Reply, Refusal> {
        let created = self.cluster().create_container(create, None);
        self.run_created(created, create.rm, is_detached).await
    }

    pub(super) async fn run_created(
        &self,
        created: Result<usize, Refusal>,
        removes_itself: bool,
        is_detached: bool,
    ) -> Result<Reply, Refusal> {
        let of_run = |refusal| match refusal {
            Refusal::Daemon(_, why) => {
                Refusal::Client(status_of_run(&why), format!("docker: Error response from daemon: {why}."))
            }
            other => other,
        };
        let place = created.map_err(of_run)?;
        if let Err(refusal) = self.start_container(place, "run").await {
            if removes_itself {
                self.cluster().remove_container(place);
            }
            return Err(of_run(refusal));
        }
        let id = self.cluster().docker.containers[place].id.clone();
        if is_detached {
            self.sleep_until(self.now() + START_TIME).await;
            return Ok(Reply::lines([id]));
        }
        let traps =
            ["INT", "TERM"].map(|it| format!("trap '\"$0\" kill -s {it} {id} >/dev/null 2>&1' {it}\n"));
        let position = Position { is_attached: true, place, out_bytes: 0, error_bytes: 0 };
        Ok(Reply::again(traps.concat() + &position.script()))
    }

    /// Prints the name of each container for which the change succeeds.
    pub(super) async fn change_by_names(&self, change: &Change) -> Result<Reply, Refusal> {
        if change.names().is_empty() {
            return Err(Refusal::no_arguments());
        }
        let (mut reply, mut places) = (Reply::default(), Vec::new());
        for name in change.names() {
            let mut cluster = self.cluster();
            match cluster.docker.find(name).and_then(|place| cluster.admit_change(change, place)) {
                Ok(place) => {
                    places.push(place);
                    reply.append(Reply::lines([name]));
                }
                Err(refusal) => reply.append(refusal.into_reply()?),
            }
        }
        if matches!(change, Change::Rm { force: true, .. }) {
            reply.status = 0;
        }
        self.change_containers(change, &places).await?;
        Ok(reply)
    }

    pub(super) async fn change_containers(&self, change: &Change, places: &[usize]) -> Result<(), Refusal> {
        let hosts: Vec<_> = places.iter().map(|&it| self.cluster().docker.containers[it].host).collect();
        self.await_scripts(&hosts).await;
        if let Change::Stop(Stop { timeout, .. }) | Change::Restart(Stop { timeout, .. }) = change {
            self.stop_containers(places, *timeout, matches!(change, Change::Restart(_))).await;
        }
        for (&place, host) in places.iter().zip(hosts) {
            if self.cluster().docker.containers[place].removal.is_some() {
                continue;
            }
            match change {
                Change::Start(_) | Change::Restart(_) => self.start_container(place, "start").await?,
                Change::Stop(_) => {}
                Change::Kill { signal, .. } => self.cluster().signal_container(place, *signal),
                Change::Pause(_) | Change::Unpause(_) => {
                    let is_paused = matches!(change, Change::Pause(_));
                    self.cluster().note_action(if is_paused { "pause" } else { "unpause" }, "", place);
                    self.cluster().order_pause(host, is_paused);
                }
                Change::Rm { .. } => {
                    self.cluster().note_action("rm", "", place);
                    self.cluster().remove_container(place);
                }
            }
        }
        if matches!(change, Change::Start(_) | Change::Restart(_)) {
            self.sleep_until(self.now() + START_TIME).await;
        }
        Ok(())
    }

    pub(super) async fn await_exit(&self, place: usize) -> i32 {
        self.wait(FOREVER, |cluster| !cluster.is_up(place)).await;
        self.cluster().exit_code(place)
    }

    async fn stop_containers(&self, places: &[usize], timeout: Option<Duration>, is_restart: bool) {
        let (mut hosts, mut spared) = (Vec::new(), Vec::new());
        for &place in places {
            let mut cluster = self.cluster();
            if !cluster.is_up(place) {
                continue;
            }
            let Entry { host, ref mut recipe, .. } = cluster.docker.containers[place];
            let own = recipe.as_ref().and_then(|it| it.stop_timeout);
            if is_restart && recipe.as_mut().is_some_and(|it| std::mem::take(&mut it.removes_itself)) {
                spared.push(place);
            }
            cluster.note_action("stop", "", place);
            cluster.order_stop(host);
            cluster.order_pause(host, false);
            cluster.orders(host).stop_timeout = timeout.or(own);
            hosts.push(host);
        }
        self.shut_down(None, &hosts).await;
        for place in spared {
            self.cluster().docker.containers[place].recipe.iter_mut().for_each(|it| it.removes_itself = true);
        }
    }

    pub(super) async fn start_container(&self, place: usize, verb: &str) -> Result<(), Refusal> {
        if self.cluster().is_up(place) {
            return Ok(());
        }
        let host = self.cluster().prepare_start(place, verb)?;
        let Err(error) = self.clone().bring_up(host).await else { return Ok(()) };
        let Some(ovid_engine::Error::Start(why)) = error.downcast_ref() else { return Err(error.into()) };
        let mut cluster = self.cluster();
        cluster.order_stop(host);
        cluster.stop(host);
        cluster.docker.containers[place].earlier_starts += 1;
        Err(Refusal::Daemon(Status::BadRequest, format!("{CANNOT_START}: {why}")))
    }
}

impl Cluster<'_> {
    /// Returns the place, unless the container is in the wrong state.
    pub(super) fn admit_change(&mut self, change: &Change, place: usize) -> Result<usize, Refusal> {
        let is_paused = self.orders(self.docker.containers[place].host).is_paused;
        let (is_up, Entry { id, name, .. }) = (self.is_up(place), &self.docker.containers[place]);
        Err(Refusal::Daemon(
            Status::Conflict,
            match change {
                Change::Start(_) if is_paused => {
                    "cannot start a paused container, try unpause instead".to_owned()
                }
                Change::Kill { .. } if !is_up => {
                    format!("Cannot kill container: {name}: Container {id} is not running")
                }
                Change::Pause(_) if !is_up => format!("Container {id} is not running"),
                Change::Pause(_) if is_paused => format!("Container {id} is already paused"),
                Change::Unpause(_) if !is_paused => format!("Container {id} is not paused"),
                Change::Rm { force: false, .. } if is_up => format!(
                    "You cannot remove a running container {id}. Stop the container before attempting removal or \
                 force remove"
                ),
                _ => return Ok(place),
            },
        ))
    }

    /// Orders the start of a container that is down. Returns its server.
    pub(super) fn prepare_start(&mut self, place: usize, verb: &str) -> Result<u32, Refusal> {
        self.plug(place)?;
        let Entry { host, recipe, endpoints, .. } = self.docker.containers[place].clone();
        let is_new = !self.has_started(place);
        self.order_start(host);
        if let Some(mut recipe) = recipe {
            if let Some((container, first)) = recipe.container.as_mut().zip(endpoints.first()) {
                let pool = &self.docker.network(&first.attachment.network)?.pool;
                Arc::make_mut(container).root.subnet.get_or_insert(subnet_of(pool));
            }
            if is_new {
                self.wipe(host);
            } else {
                // Each start has a new network namespace.
                self.engine.call(host, move |engine| engine.network().reboot(host));
            }
            self.replace_machine(
                [host, recipe.disk.unwrap_or(host)],
                &recipe.hostname,
                recipe.container.as_ref(),
            )?;
            if self.docker.containers[place].reaper.is_some() {
                // Testcontainers for Go waits until a command inside the container finds the port.
                self.engine.call(host, move |engine| engine.listen(host, Reaper::PORT));
            }
            if is_new {
                self.write_uploads(place)?;
            }
            let orders = self.orders(host);
            orders.command = Some(recipe.command);
            orders.restart = Some(recipe.restart);
            orders.stop_timeout = recipe.stop_timeout;
        }
        self.docker.containers[place].removal = None;
        self.note_action(verb, "", place);
        Ok(host)
    }

    /// Removes the containers that are down, and with `volumes` also the volumes of removed services.
    pub(super) fn prune(&mut self, containers: bool, volumes: bool) {
        for place in 0..self.docker.containers.len() {
            if containers && !self.is_up(place) {
                self.remove_container(place);
            }
            if let Entry { host, recipe: None, removal: Some(_), .. } = self.docker.containers[place]
                && volumes
            {
                self.wipe(host);
            }
        }
        for volume in self.docker.volumes.clone().iter().filter(|_| volumes) {
            // One that is in use stays.
            let _ = self.docker.remove_volume(&volume.name);
        }
    }

    fn signal_container(&mut self, place: usize, signal: i32) {
        let host = self.docker.containers[place].host;
        if signal == SIGKILL {
            self.note_action("kill", "", place);
            self.order_stop(host);
            self.stop(host);
            return;
        }
        self.note_action("kill", &format!(" --signal {signal}"), place);
        // Docker takes an exit after any signal for the user's wish.
        self.orders(host).restart = Some(Restart::No);
        self.engine.call((host, signal), move |engine| engine.signal(host, signal));
    }
}

/// Docker's client, too, derives this from the daemon's message.
fn status_of_run(why: &str) -> i32 {
    match why.strip_prefix(CANNOT_START) {
        Some(cause) if cause.ends_with("(os error 2)") => 127,
        Some(cause) if cause.ends_with("(os error 13)") => 126,
        _ => 125,
    }
}

const CANNOT_START: &str = "unable to start container process";
/// Docker takes this long on a busy machine. Programs come to rely on the gaps between their starts.
pub(super) const START_TIME: Duration = Duration::from_secs(1);
