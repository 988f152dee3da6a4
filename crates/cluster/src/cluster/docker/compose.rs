//! `docker compose`, for the project that the system file names.

use std::path::Path;

use ovid_images::compose::{Project, default_files};

use super::Refusal;
use super::lifecycle::START_TIME;
use super::request::{Change, Compose, ComposeVerb, Stop};
use crate::cluster::FOREVER;
use crate::cluster::mailbox::{Caller, Reply};
use crate::cluster::services::Status;
use crate::cluster::tasks::Context;
use crate::machine::FOLDER;

impl Context<'_> {
    pub(super) async fn compose_verb(
        &self,
        caller: Caller,
        directory: &Path,
        request: Compose,
    ) -> Result<Reply, Refusal> {
        let project = self
            .blueprint()
            .compose
            .as_ref()
            .filter(|project| self.is_for(project, &request, caller, directory));
        let project = project
            .ok_or_else(|| Refusal::Unsupported("this is not the project that `compose` names".to_owned()))?;
        let present = |names: &[String]| {
            let mut places = select(project, names)?;
            places.retain(|&place| self.cluster().docker.containers[place].removal.is_none());
            Ok::<_, Refusal>(places)
        };
        let running = |name: &String, number: u32| {
            let mut places = present(std::slice::from_ref(name))?.into_iter();
            let found = places.find(|&it| project.services[it].number == number && self.cluster().is_up(it));
            found.ok_or_else(|| Refusal::Client(1, format!("service \"{name}\" is not running")))
        };
        match request.verb {
            ComposeVerb::Change(mut change) => {
                if let Change::Rm { force, .. } = &mut change {
                    // Here the flag only skips a question.
                    *force = false;
                }
                let mut places = present(change.names())?;
                places.retain(|&place| self.cluster().admit_change(&change, place).is_ok());
                if matches!(change, Change::Start(_)) && places.len() > 1 {
                    self.start_services(&places).await?;
                } else {
                    self.change_containers(&change, &places).await?;
                }
            }
            ComposeVerb::Up { wait, no_deps, names, .. } => {
                select(project, &names)?;
                let places =
                    select(project, &if no_deps { names } else { with_dependencies(project, names) })?;
                self.start_services(&places).await?;
                if wait {
                    self.await_health(project, &places).await?;
                }
            }
            ComposeVerb::Down { volumes, timeout, .. } => {
                self.take_down(Stop { timeout, names: Vec::new() }, &select(project, &[])?, volumes).await?;
            }
            ComposeVerb::Exec { index, mut exec, .. } => {
                exec.interactive = true;
                return self.exec_in(caller, running(&exec.process.words[0], index)?, &exec).await;
            }
            ComposeVerb::Ps { all, names, .. } => {
                let places = present(&names)?.into_iter().filter(|&it| all || self.cluster().is_up(it));
                return Ok(Reply::lines(places.map(|it| self.cluster().docker.containers[it].id.clone())));
            }
            ComposeVerb::Logs { no_log_prefix, tail, names, .. } => {
                return self.service_logs(project, &present(&names)?, tail, !no_log_prefix);
            }
            ComposeVerb::Port { name, port } => {
                let place = running(&name, 1)?;
                return self.cluster().list_ports(place, Some(port));
            }
            ComposeVerb::Version => return Ok(Reply::lines(["Docker Compose version v2.0.0-ovid"])),
        }
        Ok(Reply::default())
    }

    /// Whether a request from this working directory means the project.
    fn is_for(&self, project: &Project, request: &Compose, caller: Caller, directory: &Path) -> bool {
        let source = &self.blueprint().folders().source;
        let container = self.cluster().container(caller.disk).cloned();
        let mut mounts = Vec::new();
        if let Some(container) = &container {
            // The origin of an image's files is unknown, but they are usually a copy of the project.
            mounts.push((container.root.directory.as_path(), project.folder.clone()));
            mounts.extend(
                container.binds.iter().map(|it| (it.target.as_path(), project.folder.join(&it.source))),
            );
        } else {
            mounts.extend([(Path::new("/"), "/".into()), (Path::new(FOLDER), source.clone())]);
        }
        mounts.sort_by_key(|(shown, _)| shown.components().count());
        let real = |path: &Path| {
            mounts.iter().rev().find_map(|(shown, real)| Some(real.join(path.strip_prefix(shown).ok()?)))
        };
        if request.file.is_empty() && request.project_name.is_none() {
            let mut folders = directory.ancestors().filter_map(real).filter(|it| it.starts_with(source));
            let nearest = folders.find_map(|it| Some(it.join(default_files(&it).first()?)));
            return nearest.is_none_or(|path| has_file(project, &path));
        }
        let is_own = |file: &String| real(&directory.join(file)).is_some_and(|path| has_file(project, &path));
        request.project_name.as_ref().is_none_or(|name| *name == project.name)
            && request.file.iter().all(is_own)
    }

    /// Starts those that are down, in the order of the `depends_on` among them.
    async fn start_services(&self, places: &[usize]) -> Result<(), Refusal> {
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
        for (host, starts) in pending {
            self.wait(FOREVER, |it| it.node(host).starts > starts || it.orders(host).is_stopped).await;
        }
        self.sleep_until(self.now() + START_TIME).await;
        Ok(())
    }

    async fn await_health(&self, project: &Project, places: &[usize]) -> Result<(), Refusal> {
        for &place in places.iter().filter(|&&it| !project.is_job(&project.services[it].name)) {
            self.wait(FOREVER, |cluster| cluster.health(place) != Some("starting")).await;
            let (mut cluster, name) = (self.cluster(), &project.services[place].container_name);
            if !cluster.is_up(place) {
                return Err(Refusal::Client(
                    1,
                    format!("container {name} exited ({})", cluster.exit_code(place)),
                ));
            } else if cluster.health(place) == Some("unhealthy") {
                return Err(Refusal::Client(1, format!("container {name} is unhealthy")));
            }
        }
        Ok(())
    }

    async fn take_down(&self, stop: Stop, places: &[usize], removes_volumes: bool) -> Result<(), Refusal> {
        self.change_containers(&Change::Stop(stop), places).await?;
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

    fn service_logs(
        &self,
        project: &Project,
        places: &[usize],
        tail: Option<usize>,
        has_prefix: bool,
    ) -> Result<Reply, Refusal> {
        let mut reply = Reply::default();
        for &place in places {
            let name = &project.services[place].container_name;
            let name = name.strip_prefix(&format!("{}-", project.name)).unwrap_or(name);
            let prefix = if has_prefix { format!("{name}  | ") } else { String::new() };
            for bytes in self.cluster().container_logs(place, tail, false)?.output {
                reply.append(Reply::lines(
                    String::from_utf8_lossy(&bytes).lines().map(|it| format!("{prefix}{it}")),
                ));
            }
        }
        Ok(reply)
    }
}

/// Whether a path of this machine is one of the project's files. A saved configuration does not say from
/// which files it is, so those beside it with its stem or a usual one count too.
fn has_file(project: &Project, path: &Path) -> bool {
    let folder = |file: &Path| {
        let parent = ovid_shell::parent(file);
        parent.canonicalize().or_else(|_| std::path::absolute(parent)).ok()
    };
    project.files.iter().filter(|own| folder(own) == folder(path)).any(|own| {
        let is_saved = own.extension().is_some_and(|it| it.eq_ignore_ascii_case("json"));
        let stems = [own.file_stem(), Some("compose".as_ref()), Some("docker-compose".as_ref())];
        own.file_name() == path.file_name() || is_saved && stems.contains(&path.file_stem())
    })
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
