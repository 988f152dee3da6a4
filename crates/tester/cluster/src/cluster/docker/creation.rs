//! `docker create`: gives a new container one of the spare servers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::printable;
use ovid_images::container::{Container, Restart};
use ovid_images::image::{self, Image};
use ovid_shell::{self as shell, Command, quoted};

use super::daemon::{Entry, Reaper, Recipe, SHORT_ID, id_of, is_name};
use super::request::Create;
use super::{Refusal, Status};
use crate::blueprint::{Blueprint, Containers, main_command};
use crate::cluster::{Cluster, News};

pub(super) enum Source<'a> {
    Image(Arc<Image>),
    Command(&'a Command),
    /// Ryuk, which needs no image.
    Reaper,
}

/// What the name of an image stands for. Whether a command is used never depends on the local Docker.
pub(super) fn find_source<'a>(blueprint: &'a Blueprint, name: &str) -> Result<Option<Source<'a>>, Refusal> {
    if is_reaper(name) {
        return Ok(Some(Source::Reaper));
    }
    let (images, command) = (&blueprint.images, blueprint.containers.commands.get(&image::tagged(name)));
    if command.is_none() && image::unambiguous(name).is_none() {
        return Err(Refusal::Daemon(
            Status::BadRequest,
            format!("Invalid reference format: {}", printable(name, "")),
        ));
    }
    let image = if command.is_some() && images.paths.is_none() { None } else { images.find(name)? };
    Ok(image.map(Source::Image).or(command.map(Source::Command)))
}

/// Like [`find_source`], but a missing image ends the run.
pub(super) fn source<'a>(blueprint: &'a Blueprint, name: &str) -> Result<Source<'a>, Refusal> {
    find_source(blueprint, name)?.ok_or_else(|| {
        let pull = format!("`docker pull {}`", quoted(name));
        let advice = match (blueprint.has_file, &blueprint.images.paths) {
            (false, _) => format!("Fetch it with {pull}, or name an archive with --images"),
            (true, None) => format!("Fetch it with {pull}, or set commands.\"{name}\" under [containers]"),
            (true, Some(_)) => format!("Add it to `images`, or set commands.\"{name}\" under [containers]"),
        };
        Refusal::Unsupported(format!("there is no image {name}, and ovid neither builds nor pulls. {advice}"))
    })
}

pub(super) fn without_tag(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |it| it.0);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(rest, _)| rest)
}

/// The name of a registry's mirror may come first.
fn is_reaper(image: &str) -> bool {
    without_tag(image).ends_with("testcontainers/ryuk")
}

impl Cluster<'_> {
    /// Returns the place of the container. It has the settings of the server `like`, if that is a service.
    pub(super) fn create_container(&mut self, create: &Create, like: Option<u32>) -> Result<usize, Refusal> {
        let place = self.docker.containers.len();
        let id = id_of(&format!("container {place}"));
        let name = create.name.clone().unwrap_or_else(|| format!("unnamed_{place}"));
        if !is_name(&name) || name.len() < 2 {
            return Err(Refusal::Daemon(
                Status::BadRequest,
                format!("Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"),
            ));
        } else if let Some((_, other)) = self.docker.present().find(|(_, it)| it.name == name) {
            return Err(Refusal::Daemon(
                Status::Conflict,
                format!(
                    "Conflict. The container name \"/{name}\" is already in use by container \"{}\". You have to \
                 remove (or rename) that container to be able to reuse that name.",
                    other.id
                ),
            ));
        }
        let reaper = is_reaper(&create.process.words[0]).then(Reaper::default);
        let host = self.free_spare(reaper.is_some())?;
        let recipe = Recipe::new(self.blueprint, create, &id[..SHORT_ID], like)?;
        if let Some(container) = &recipe.container {
            self.tell(News::Observed(format!("image {}", container.image.digests.id)));
        }
        let labels = create.label.iter().map(|label| label.split_once('=').unwrap_or((label, "")));
        let mut entry = Entry {
            id,
            name,
            image: create.process.words[0].clone(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            host,
            earlier_starts: self.node(host).starts,
            endpoints: Vec::new(),
            ports: create.publish.clone(),
            is_plugged: false,
            recipe: Some(recipe),
            removal: None,
            created_at: self.engine.now(),
            stopped_at: None,
            settings: Arc::default(),
            reaper,
        };
        for network in create.network.iter().filter(|&it| it != "none") {
            let fixed = create.ip.filter(|_| entry.endpoints.is_empty());
            entry.endpoints.push(self.docker.endpoint(&entry, network, fixed, &create.network_alias)?);
        }
        self.forget_network_orders(host);
        self.docker.containers.push(entry);
        Ok(place)
    }

    /// Faults hit the first spares, so a reaper takes the last.
    fn free_spare(&self, is_for_reaper: bool) -> Result<u32, Refusal> {
        let Containers { spares, last_used, .. } = &self.blueprint.containers;
        let mut free = spares.clone().filter(|&id| self.docker.present().all(|(_, it)| it.host != id));
        let free = if is_for_reaper { free.next_back() } else { free.next() };
        last_used.fetch_max(free.filter(|_| !is_for_reaper).unwrap_or(0), Ordering::Relaxed);
        free.ok_or_else(|| {
            Refusal::Unsupported(match spares.len() {
                0 => "to create containers, the system file needs the line [containers]".to_owned(),
                count if count >= Containers::COUNT_MAX as usize => format!(
                    "the test has {count} containers already, which is the limit; remove those that it no \
                     longer needs"
                ),
                count => format!("the test has {count} containers already; raise `count` under [containers]"),
            })
        })
    }
}

impl Recipe {
    fn new(
        blueprint: &Blueprint,
        create: &Create,
        short_id: &str,
        like: Option<u32>,
    ) -> Result<Self, Refusal> {
        let hostname = create.hostname.as_deref().unwrap_or(short_id);
        if !is_name(hostname) || hostname.len() > HOSTNAME_BYTES_MAX {
            return Err(Refusal::Unsupported(format!("`{hostname}` is not a host name")));
        }
        let service = like.and_then(|id| blueprint.server(id).container.as_ref());
        let source = service.map_or_else(
            || source(blueprint, &create.process.words[0]),
            |it| Ok(Source::Image(Arc::clone(&it.image))),
        );
        let (container, command) = match source? {
            Source::Command(command) => (None, adapt(command, create, hostname)?),
            Source::Reaper => {
                // The libraries wait for the last word.
                let text = format!("echo 'ovid stands in for Ryuk: Started!'; exec sleep {}", i32::MAX);
                (None, Command { text, line: 0, env: SortedMap::new(), service: None })
            }
            Source::Image(image) => {
                let container = match service {
                    Some(service) => for_one_command(service, hostname, create)?,
                    None => of_image(image, hostname, create)?,
                };
                let container = configure(container, create)?;
                let command = main_command(&container, blueprint.containers.line);
                (Some(Arc::new(container)), command)
            }
        };
        Ok(Self {
            container,
            command,
            hostname: hostname.to_owned(),
            restart: create.restart.unwrap_or(Restart::No),
            stop_timeout: create.stop_timeout,
            removes_itself: create.rm,
            disk: like,
            volumes: Vec::new(),
            uploads: Vec::new(),
        })
    }
}

fn of_image(image: Arc<Image>, hostname: &str, create: &Create) -> Result<Container, Refusal> {
    let mut container = Container::new(image, hostname)?;
    container
        .set_command(create.entrypoint.clone().map(|it| vec![it]), Some(create.process.words[1..].to_vec()));
    Ok(container)
}

/// The container of `compose run`. Unlike Docker, Compose splits an entrypoint into words.
fn for_one_command(service: &Container, hostname: &str, create: &Create) -> Result<Container, Refusal> {
    let mut container =
        Container { hostname: hostname.to_owned(), post_start: Vec::new(), ..service.clone() };
    let entrypoint = create.entrypoint.as_deref().map(|line| {
        shlex::split(line).ok_or_else(|| Refusal::Client(1, "invalid command line string".to_owned()))
    });
    container.override_command(entrypoint.transpose()?, &create.process.words[1..]);
    Ok(container)
}

fn configure(mut container: Container, create: &Create) -> Result<Container, Refusal> {
    let process = &create.process;
    if container.arguments.is_empty() {
        return Err(Refusal::Daemon(Status::BadRequest, "No command specified".to_owned()));
    }
    container.env.extend(process.env.iter().cloned());
    container.stop_signal = create.stop_signal.unwrap_or(container.stop_signal);
    container.root.has_init |= create.init;
    if let Some(user) = &process.user {
        container.root.user.clone_from(user);
    }
    if let Some(folder) = &process.workdir {
        container.root.directory = Path::new("/").join(folder);
    }
    Ok(container)
}

/// The file's command for an image, with the variables and the arguments of one container.
fn adapt(command: &Command, create: &Create, hostname: &str) -> Result<Command, Refusal> {
    let (process, mut command) = (&create.process, command.clone());
    if create.stop_signal.is_some() || [&create.entrypoint, &process.user, &process.workdir] != [&None; 3] {
        let why = "--entrypoint, --user, --workdir and --stop-signal need an image, not a command";
        return Err(Refusal::Unsupported(why.to_owned()));
    }
    // Signals must reach the program, and not a shell.
    if matches!(&shell::commands(&command.text)[..], [words] if shell::program(words).len() == words.len())
        && !command.text.starts_with('(')
    {
        command.text.insert_str(0, "exec ");
    }
    let arguments: Vec<_> = process.words[1..].iter().map(|word| quoted(word)).collect();
    if !arguments.is_empty() {
        if !command.text.contains("$@") {
            let why = format!("the command in line {} has no \"$@\" for the arguments", command.line);
            return Err(Refusal::Unsupported(why));
        }
        command.text.insert_str(0, &format!("set -- {}; ", arguments.join(" ")));
    }
    command.env.insert("HOSTNAME".to_owned(), hostname.to_owned());
    command.env.extend(process.env.iter().cloned());
    Ok(command)
}

const HOSTNAME_BYTES_MAX: usize = 64;
