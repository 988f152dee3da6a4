//! The containers and networks that Docker would know. Whether a container runs is state of its server.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::text::printable;
use ovid_agent::time::Time;
use ovid_engine::{Attachment, Discard};
use ovid_images::container::{Container, Restart};
use ovid_shell::Command;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{Refusal, Status};
use crate::blueprint::Blueprint;
use crate::cluster::Cluster;

#[derive(Clone)]
pub(crate) struct Daemon {
    /// Oldest first. A removed one keeps its place, by which requests that wait refer to it.
    pub(super) containers: Vec<Entry>,
    pub(super) networks: Vec<Network>,
    pub(super) volumes: Vec<Volume>,
    pub(super) volumes_created: u64,
    /// The changed addresses that the test has learned.
    pub(super) revealed: SortedSet<Ipv4Addr>,
    /// The services whose address has changed.
    pub(crate) moved: SortedSet<u32>,
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) image: String,
    pub(super) labels: Vec<(String, String)>,
    pub(super) host: u32,
    /// The number of starts of its host before the container existed.
    pub(super) earlier_starts: u32,
    pub(super) endpoints: Vec<Endpoint>,
    /// The test's port and its own.
    pub(super) ports: Vec<(u16, u16)>,
    /// Whether it holds its addresses and ports. A service always does.
    pub(super) is_plugged: bool,
    /// `None` for a service.
    pub(super) recipe: Option<Recipe>,
    pub(super) removal: Option<Removal>,
    pub(super) created_at: Time,
    /// When it last gave up its addresses.
    pub(super) stopped_at: Option<Time>,
    /// The request by which a client of the Engine API has created it.
    pub(super) settings: Arc<Value>,
    pub(super) reaper: Option<Reaper>,
}

/// The state of a container that [stands in for Ryuk](super::api::reaper).
#[derive(Clone, Default)]
pub(super) struct Reaper {
    /// Whatever matches one of these is removed.
    pub(super) filters: Vec<Vec<(String, String)>>,
    pub(super) connections: usize,
    pub(super) disconnections: usize,
}

impl Reaper {
    /// Inside its container.
    pub(super) const PORT: u16 = 8080;
}

/// A file or folder with its relative path and its `st_mode`. A folder precedes its entries.
pub(super) type Item = (PathBuf, u32, Vec<u8>);

/// What is left of a container, whose host may have another one by now.
#[derive(Clone, Copy)]
pub(super) struct Removal {
    pub(super) starts: u32,
    exit_code: i32,
}

/// How a container of the test's is started.
#[derive(Clone)]
pub(super) struct Recipe {
    /// Without it, the command runs on an ordinary host.
    pub(super) container: Option<Arc<Container>>,
    pub(super) command: Command,
    pub(super) hostname: String,
    pub(super) restart: Restart,
    pub(super) stop_timeout: Option<Duration>,
    pub(super) removes_itself: bool,
    /// The server whose disk it has, because its volumes are there.
    pub(super) disk: Option<u32>,
    /// The names of those that belong to no service.
    pub(super) volumes: Vec<String>,
    /// The files that it gets at its first start and after a wipe, each with their folder.
    pub(super) uploads: Vec<(PathBuf, Arc<[Item]>)>,
}

#[derive(Clone)]
pub(super) struct Network {
    pub(super) name: String,
    /// The first of these addresses is the gateway's.
    pub(super) pool: Range<u32>,
    pub(super) labels: Vec<(String, String)>,
}

#[derive(Clone)]
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) labels: Vec<(String, String)>,
    /// Its name on the disk. A later volume with the same name has another.
    pub(super) key: String,
}

#[derive(Clone)]
pub(super) struct Endpoint {
    /// Its address is unspecified until one is chosen.
    pub(super) attachment: Attachment,
    pub(super) is_fixed: bool,
}

impl Daemon {
    pub(crate) fn new(blueprint: &Blueprint) -> Self {
        let mut containers = Vec::new();
        for server in &blueprint.servers {
            let (Some(service), Some(project)) = (&server.service, &blueprint.compose) else { continue };
            let labels = [("project", &project.name), ("service", &service.name)];
            containers.push(Entry {
                id: id_of(&service.container_name),
                name: service.container_name.clone(),
                image: service.container.image.name.clone(),
                labels: labels.map(|(key, it)| (format!("com.docker.compose.{key}"), it.clone())).into(),
                host: server.id,
                earlier_starts: 0,
                endpoints: Endpoint::of_service(service),
                ports: service.ports.clone(),
                is_plugged: true,
                recipe: None,
                removal: None,
                created_at: Time::ZERO,
                stopped_at: None,
                settings: Arc::default(),
                reaper: None,
            });
        }
        Self {
            containers,
            networks: Network::initial(blueprint),
            volumes: Vec::new(),
            volumes_created: 0,
            revealed: SortedSet::new(),
            moved: SortedSet::new(),
        }
    }

    /// The server of the container with exactly this name, or with this short or long id.
    pub(crate) fn host_of(&self, name: &str) -> Option<u32> {
        let is_meant = |it: &Entry| it.name == name || name.len() >= SHORT_ID && it.id.starts_with(name);
        self.present().find(|(_, it)| is_meant(it)).map(|(_, it)| it.host)
    }

    /// Whether a service lacks one of its networks, or its names there.
    pub(crate) fn has_cut_off_service(&self, blueprint: &Blueprint) -> bool {
        self.containers.iter().any(|entry| {
            let mut own = blueprint.server(entry.host).service.iter().flat_map(|it| &it.networks);
            own.any(|own| {
                entry
                    .endpoints
                    .iter()
                    .all(|it| (&it.attachment.network, &it.attachment.names) != (&own.network, &own.names))
            })
        })
    }

    pub(super) fn present(&self) -> impl DoubleEndedIterator<Item = (usize, &Entry)> {
        self.containers.iter().enumerate().filter(|(_, it)| it.removal.is_none())
    }

    /// Takes a name, or the beginning of an id. A short name such as `db` must not match an id by chance.
    pub(super) fn find(&self, name: &str) -> Result<usize, Refusal> {
        let named = self.present().find(|(_, it)| it.name == name.trim_start_matches('/'));
        let found =
            named.or_else(|| self.present().find(|(_, it)| name.len() >= 4 && it.id.starts_with(name)));
        found
            .map(|(place, _)| place)
            .ok_or_else(|| Refusal::Daemon(Status::NotFound, format!("No such container: {name}")))
    }
}

impl Cluster<'_> {
    /// Removes what a suite that was cut short has created since `kept`, and reconnects the rest.
    pub(crate) fn restore_containers(&mut self, kept: &Daemon) {
        for place in (0..self.docker.containers.len()).rev() {
            match kept.containers.get(place) {
                None => self.remove_container(place),
                Some(before) => self.reconnect(place, before.endpoints.clone()),
            }
        }
        self.docker.networks.clone_from(&kept.networks);
        self.docker.volumes.clone_from(&kept.volumes);
    }

    /// Catches up with the containers that have stopped, and with services that `ovid-control` has started.
    pub(super) fn settle_containers(&mut self) {
        for place in 0..self.docker.containers.len() {
            let is_stopped = self.orders(self.docker.containers[place].host).is_stopped;
            let (is_up, entry) = (self.is_up(place), &mut self.docker.containers[place]);
            match &entry.recipe {
                None if !is_stopped => entry.removal = None,
                Some(recipe) if entry.is_plugged && !is_up && recipe.removes_itself => {
                    self.remove_container(place);
                }
                Some(_) if !is_up => self.unplug(place),
                _ => {}
            }
        }
    }

    /// A container that a planned fault keeps down counts as up, like one that Docker is about to restart.
    pub(super) fn is_up(&mut self, place: usize) -> bool {
        let Entry { host, removal, .. } = self.docker.containers[place];
        removal.is_none() && (!self.orders(host).is_stopped || self.is_serving(host))
    }

    pub(super) fn has_started(&mut self, place: usize) -> bool {
        let Entry { host, earlier_starts, .. } = self.docker.containers[place];
        self.node(host).starts > earlier_starts
    }

    pub(super) fn exit_code(&mut self, place: usize) -> i32 {
        let Entry { host, removal, .. } = self.docker.containers[place];
        match removal {
            Some(removal) => removal.exit_code,
            None if self.is_running(host) || !self.has_started(place) => 0,
            None => code_of(self.status(host).exit),
        }
    }

    /// Also kills it. The files of the test's own containers stay until their server is used again.
    pub(super) fn remove_container(&mut self, place: usize) {
        let Entry { host, removal: None, .. } = self.docker.containers[place] else { return };
        self.order_stop(host);
        self.stop(host);
        self.unplug(place);
        let (starts, exit_code) = (self.node(host).starts, self.exit_code(place));
        if let Some(service) = &self.blueprint.server(host).service {
            self.engine.call(host, move |engine| engine.recreate(host));
            self.docker.containers[place].earlier_starts = starts;
            self.reconnect(place, Endpoint::of_service(service));
        } else if self.docker.containers[place].recipe.as_ref().is_some_and(|it| it.disk.is_some()) {
            // The next use of its server must not take the volumes.
            self.engine.call(host, move |engine| engine.discard(host, Discard::Private));
        }
        self.docker.containers[place].recipe.iter_mut().for_each(|it| it.uploads = Vec::new());
        self.docker.containers[place].removal = Some(Removal { starts, exit_code });
    }

    /// Shows an action that has an effect in the report and on the page, unless it concerns a reaper.
    pub(super) fn note_action(&mut self, verb: &str, details: &str, place: usize) {
        let Entry { name, host, image, settings, reaper: None, .. } = &self.docker.containers[place] else {
            return;
        };
        // Libraries leave their containers without names.
        let name =
            if settings.is_null() { name.clone() } else { format!("{name} of {}", printable(image, "")) };
        let text = format!("docker {verb}{details} {name} (on {})", self.blueprint.name(*host));
        *self.seen.controls.entry(format!("docker {verb}")).or_default() += 1;
        self.annotate(None, &text);
    }
}

/// A process without a status was killed.
pub(super) fn code_of(exit: Option<ExitStatus>) -> i32 {
    exit.and_then(|it| it.code()).unwrap_or_else(|| 128 + exit.and_then(|it| it.signal()).unwrap_or(SIGKILL))
}

pub(super) fn id_of(key: &str) -> String {
    Sha256::digest(key).iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Docker's rule for the names of containers, but for their length.
pub(super) fn is_name(name: &str) -> bool {
    name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it))
}

pub(super) const SIGKILL: i32 = 9;
/// The length of an id in listings and host names.
pub(super) const SHORT_ID: usize = 12;
