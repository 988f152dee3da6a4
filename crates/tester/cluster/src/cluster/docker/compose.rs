//! `docker compose`, for the project that the system file names.

mod identity;

use std::path::Path;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_images::compose::Project;

use super::Refusal;
use super::daemon::Entry;
use super::lifecycle::START_TIME;
use super::request::{Change, Compose, ComposeVerb, Create, Position, Run, ServiceLogs, Stop, Up};
use crate::cluster::mailbox::{Caller, Reply};
use crate::cluster::services::Status;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, FOREVER};

impl Context<'_> {
    pub(super) async fn compose_verb(
        &self,
        caller: Caller,
        directory: &Path,
        request: Compose,
    ) -> Result<Reply, Refusal> {
        if let ComposeVerb::Version { short } = request.verb {
            return Ok(Reply::lines([if short {
                "2.0.0-ovid"
            } else {
                "Docker Compose version v2.0.0-ovid"
            }]));
        }
        let project = self.project_of(&request, caller, directory).map_err(Refusal::Unsupported)?;
        let present = |names: &[String]| self.cluster().present_services(project, names);
        let running = |name: &String, number: u32| {
            let mut places = present(std::slice::from_ref(name))?.into_iter();
            let found = places.find(|&it| project.services[it].number == number && self.cluster().is_up(it));
            found.ok_or_else(|| Refusal::Client(1, format!("service \"{name}\" is not running")))
        };
        match request.verb {
            ComposeVerb::Change(change) => self.change_services(present(change.names())?, change).await,
            ComposeVerb::Up(up) => self.bring_up_project(project, up).await,
            ComposeVerb::Down { volumes, timeout, names, .. } => {
                self.take_down(timeout, &select(project, &names)?, volumes).await.map(|()| Reply::default())
            }
            ComposeVerb::Run(run) => self.run_once(project, run).await,
            ComposeVerb::Exec { index, mut exec, .. } => {
                exec.interactive = true;
                self.exec_in(caller, running(&exec.process.words[0], index)?, &exec).await
            }
            ComposeVerb::Ps { mut listing, services, status, names } => {
                listing.filter.extend(status.into_iter().map(|it| ("status".to_owned(), it)));
                listing.no_trunc |= listing.quiet;
                let places = present(&names)?;
                self.cluster().list_services(project, &places, (&listing, services))
            }
            ComposeVerb::Logs { follow, no_log_prefix, tail, names, .. } => {
                let positions = present(&names)?.into_iter().map(Position::start_of).collect();
                self.cluster().service_logs(&mut ServiceLogs { no_log_prefix, positions }, tail, follow)
            }
            ComposeVerb::Port { name, port } => {
                let place = running(&name, 1)?;
                self.cluster().list_ports(place, Some(port))
            }
            ComposeVerb::Wait { names } => {
                let mut reply = Reply::default();
                for place in present(&names)? {
                    self.cluster().leave_exit_to_test(place);
                    reply.status = self.await_exit(place).await;
                }
                Ok(reply)
            }
            ComposeVerb::Cp { source, target } => {
                self.cluster().copy((caller, directory), [&source, &target], |cluster, name| {
                    let first = cluster.present_services(project, &[name.to_owned()])?.first().copied();
                    first.ok_or_else(|| {
                        Refusal::Client(1, format!("no container found for service \"{name}\""))
                    })
                })
            }
            ComposeVerb::Config { quiet: true, .. } => Ok(Reply::default()),
            ComposeVerb::Config { services, images, .. } => Ok(describe(project, services, images)),
            ComposeVerb::Build { names, .. } | ComposeVerb::Pull { names, .. } => {
                select(project, &names).map(|_| Reply::default())
            }
            ComposeVerb::Version { .. } => unreachable!("it needs no project"),
        }
    }

    async fn change_services(&self, mut places: Vec<usize>, mut change: Change) -> Result<Reply, Refusal> {
        if let Change::Rm { force, stop, .. } = &mut change {
            // Here the flag only skips a question.
            *force = false;
            if *stop {
                self.change_containers(&Change::Stop(Stop { timeout: None, names: Vec::new() }), &places)
                    .await?;
            }
        }
        places.retain(|&place| self.cluster().admit_change(&change, place).is_ok());
        if matches!(change, Change::Start(_)) && places.len() > 1 {
            self.start_services(&places).await?;
        } else {
            self.change_containers(&change, &places).await?;
        }
        Ok(Reply::default())
    }

    async fn bring_up_project(&self, project: &Project, up: Up) -> Result<Reply, Refusal> {
        let named = select(project, &up.names)?;
        let places =
            if up.no_deps { named.clone() } else { select(project, &with_dependencies(project, up.names))? };
        if up.force_recreate {
            self.take_down(up.timeout, &named, false).await?;
        }
        if !up.abort_on_container_exit && up.exit_code_from.is_none() {
            self.start_services(&places).await?;
            if up.wait {
                self.await_health(project, &places, up.wait_timeout.map_or(FOREVER, |it| self.now() + it))
                    .await?;
            }
            return Ok(Reply::default());
        }
        let judge =
            up.exit_code_from.map(|name| select(project, &[name])).transpose()?.map(|places| places[0]);
        let pending = self.order_starts(&places)?;
        for &place in &named {
            self.cluster().leave_exit_to_test(place);
        }
        self.await_starts(pending).await;
        let first_down =
            |cluster: &mut Cluster<'_>| named.iter().copied().find(|&place| !cluster.is_up(place));
        self.wait(FOREVER, |cluster| first_down(cluster).is_some()).await;
        let first = first_down(&mut self.cluster()).expect("the wait has ended");
        self.change_containers(&Change::Stop(Stop { timeout: up.timeout, names: Vec::new() }), &named)
            .await?;
        let mut cluster = self.cluster();
        let positions = named.into_iter().map(Position::start_of).collect();
        let logs = cluster.service_logs(&mut ServiceLogs { no_log_prefix: false, positions }, None, false)?;
        Ok(Reply { status: cluster.exit_code(judge.unwrap_or(first)), ..logs })
    }

    /// `compose run`.
    async fn run_once(&self, project: &Project, run: Run) -> Result<Reply, Refusal> {
        let place = select(project, &run.process.words[..1])?[0];
        let service = &project.services[place];
        let mut needed = with_dependencies(project, vec![service.name.clone()]);
        needed.retain(|name| *name != service.name);
        if !run.no_deps && !needed.is_empty() {
            let places = select(project, &needed)?;
            self.start_services(&places).await?;
            let host = self.cluster().docker.containers[place].host;
            self.await_dependencies(host).await?;
        }
        let name =
            format!("{}-{}-run-{}", project.name, service.name, self.cluster().docker.containers.len());
        let create = Create {
            rm: run.rm,
            name: run.name.or(Some(name)),
            network: service.networks.iter().map(|it| it.network.clone()).collect(),
            entrypoint: run.entrypoint,
            process: run.process,
            ..Create::default()
        };
        let like = self.cluster().docker.containers[place].host;
        let created = self.cluster().create_container(&create, Some(like));
        self.run_created(created, run.rm, run.detach).await.map_err(|refusal| match refusal {
            // Compose has only this status for its own errors.
            Refusal::Client(_, why) => Refusal::Client(1, why),
            other => other,
        })
    }

    /// Starts those that are down, in the order of the `depends_on` among them.
    async fn start_services(&self, places: &[usize]) -> Result<(), Refusal> {
        let pending = self.order_starts(places)?;
        self.await_starts(pending).await;
        Ok(())
    }

    /// Returns their servers, each with the number of its starts so far.
    fn order_starts(&self, places: &[usize]) -> Result<Vec<(u32, u32)>, Refusal> {
        let hosts: Vec<_> = places.iter().map(|&it| self.cluster().docker.containers[it].host).collect();
        let mut pending = Vec::new();
        for &place in places {
            let mut cluster = self.cluster();
            if !cluster.is_up(place) {
                let host = cluster.prepare_start(place, "start")?;
                *cluster.status(host) = Status::starting_with(hosts.clone());
                pending.push((host, cluster.node(host).starts));
            }
        }
        for &(host, _) in &pending {
            self.spawn(self.clone().start_in_turn(host));
        }
        Ok(pending)
    }

    async fn await_starts(&self, pending: Vec<(u32, u32)>) {
        for (host, starts) in pending {
            self.wait(FOREVER, |it| it.node(host).starts > starts || it.orders(host).is_stopped).await;
        }
        self.sleep_until(self.now() + START_TIME).await;
    }

    async fn await_health(&self, project: &Project, places: &[usize], deadline: Time) -> Result<(), Refusal> {
        for &place in places.iter().filter(|&&it| !project.is_job(&project.services[it].name)) {
            self.wait(deadline, |cluster| cluster.health(place) != Some("starting")).await;
            let (mut cluster, name) = (self.cluster(), &project.services[place].container_name);
            let why = match cluster.health(place) {
                _ if !cluster.is_up(place) => {
                    format!("container {name} exited ({})", cluster.exit_code(place))
                }
                Some("unhealthy") => format!("container {name} is unhealthy"),
                Some("starting") => "application not healthy after the timeout".to_owned(),
                _ => continue,
            };
            return Err(Refusal::Client(1, why));
        }
        Ok(())
    }

    async fn take_down(
        &self,
        timeout: Option<std::time::Duration>,
        places: &[usize],
        removes_volumes: bool,
    ) -> Result<(), Refusal> {
        self.change_containers(&Change::Stop(Stop { timeout, names: Vec::new() }), places).await?;
        let mut cluster = self.cluster();
        for &place in places {
            cluster.remove_container(place);
            if removes_volumes {
                let host = cluster.docker.containers[place].host;
                cluster.wipe(host);
            }
        }
        Ok(())
    }
}

impl Cluster<'_> {
    /// Like [`select`], without the containers that have been removed.
    fn present_services(&self, project: &Project, names: &[String]) -> Result<Vec<usize>, Refusal> {
        let mut places = select(project, names)?;
        places.retain(|&place| self.docker.containers[place].removal.is_none());
        Ok(places)
    }

    /// Until a service is started again, its exit does not fail the run, since the test gets its status.
    fn leave_exit_to_test(&mut self, place: usize) {
        let Entry { host, .. } = self.docker.containers[place];
        self.orders(host).restart = self.container(host).and_then(|it| it.restart);
    }
}

/// `compose config`. JSON is YAML too.
fn describe(project: &Project, lists_services: bool, lists_images: bool) -> Reply {
    if !lists_services && !lists_images {
        return Reply::lines([format!("{:#}", project.config).replace('$', "$$")]);
    }
    let names =
        project.services.iter().map(|it| if lists_images { &it.container.image.name } else { &it.name });
    Reply::lines(names.collect::<SortedSet<_>>())
}

/// The places of these services' containers, or of all. They are the same in the project and in the daemon.
fn select(project: &Project, names: &[String]) -> Result<Vec<usize>, Refusal> {
    if let Some(name) = names.iter().find(|&name| project.services.iter().all(|it| it.name != *name)) {
        return Err(if project.inactive.contains(name) {
            Refusal::Unsupported(format!("{name} is left out by `profiles` or `omit`"))
        } else {
            Refusal::Client(1, format!("no such service: {name}"))
        });
    }
    let is_chosen = |&place: &usize| names.is_empty() || names.contains(&project.services[place].name);
    Ok((0..project.services.len()).filter(is_chosen).collect())
}

fn with_dependencies(project: &Project, mut names: Vec<String>) -> Vec<String> {
    loop {
        let chosen = project.services.iter().filter(|it| names.contains(&it.name));
        let needed: Vec<_> = chosen.flat_map(|it| &it.dependencies).map(|it| &it.service).collect();
        match project.services.iter().find(|it| needed.contains(&&it.name) && !names.contains(&it.name)) {
            Some(service) => names.push(service.name.clone()),
            None => return names,
        }
    }
}
