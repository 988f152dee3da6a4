//! Turns a Compose project into containers. docs/build/compose.md is the manual.
//!
//! Compose itself gives the project's [`config`] as JSON. Reading its [`fields`] removes them, for each
//! [`service`] with its [`mounts`] and [`networks`].
//!
//! **Invariant.** A key that is left after that is known to be harmless, or the user hears of it: see
//! [`leftovers`].

mod config;
mod fields;
mod leftovers;
mod mounts;
mod networks;
mod relocation;
mod service;

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::{listed, print_note, printable};
use ovid_engine::Attachment;
use serde::Deserialize;

use self::fields::Fields;
use self::mounts::Storage;
pub use self::mounts::tmpfs;
use self::networks::Networks;
pub use self::networks::{default_pools, parse_subnet, subnet_of};
use crate::container::Container;
use crate::image::Images;

#[derive(Debug)]
pub struct Project {
    pub name: String,
    /// The canonical path of the folder of the first file.
    pub folder: PathBuf,
    pub services: Vec<Arc<Service>>,
    pub files: Vec<PathBuf>,
    /// The names of the services that are left out.
    pub inactive: Vec<String>,
    /// The addresses that each network hands out, by its name.
    pub pools: Vec<(String, Range<u32>)>,
    /// Otherwise each container has its own copy of each volume and bind.
    pub shares_files: bool,
    /// The output of `docker compose config`, with all paths relative.
    pub config: serde_json::Value,
    /// The files from which Compose has taken variables.
    pub env_files: Vec<PathBuf>,
    profiles: Vec<String>,
}

/// One replica of a service.
#[derive(Clone, Debug)]
pub struct Service {
    pub name: String,
    /// From 1.
    pub number: u32,
    pub replicas: u32,
    pub container_name: String,
    pub container: Arc<Container>,
    /// With its addresses at the first start.
    pub networks: Vec<Attachment>,
    /// Those of them that the file chooses.
    pub fixed_addresses: Vec<Ipv4Addr>,
    /// With `network_mode: service:`, the container whose addresses and ports it shares.
    pub network_owner: Option<String>,
    /// Its published TCP ports, each as the tests' port and its own.
    pub ports: Vec<(u16, u16)>,
    /// Whether the service or its image names any port.
    pub exposes_ports: bool,
    pub dependencies: Vec<Dependency>,
    pub stop_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Dependency {
    pub service: String,
    pub condition: Condition,
    pub is_required: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Condition {
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

/// What the system file says about a project.
pub struct Settings<'a> {
    pub files: Vec<PathBuf>,
    /// A saved configuration that is read in place of the files.
    pub prepared: Option<&'a Path>,
    pub profiles: Option<Vec<&'a str>>,
    /// Without any, Compose reads `.env`.
    pub env_files: Vec<PathBuf>,
    /// The keys without which the user wants to run.
    pub ignored: Vec<&'a str>,
    /// The services that are left out.
    pub omitted: Vec<&'a str>,
    pub images: &'a Images,
    pub containers_max: u32,
}

/// What the services of a project have in common while they are read.
struct Reader<'a> {
    settings: &'a Settings<'a>,
    project: String,
    networks: Networks,
    storage: Storage,
}

impl Project {
    pub fn read(settings: &Settings<'_>) -> anyhow::Result<Self> {
        let (mut document, folder) = config::read(settings)?;
        let (config, mut failures) = (document.clone(), Vec::new());
        let mut top = Fields::new(&mut document);
        let name = top.take::<String>("name")?.context(config::NOT_RESOLVED)?;
        let mut reader = Reader {
            settings,
            networks: Networks::read(&mut top, &name)?,
            storage: Storage::read(&mut top, settings)?,
            project: name,
        };
        let (mut services, mut inactive, pools) = (Vec::new(), Vec::new(), reader.networks.pools());
        for (name, mut fields) in top.entries("services")? {
            let profiles: Vec<String> = fields.or_default("profiles")?;
            let is_chosen = |chosen: &&str| *chosen == "*" || profiles.iter().any(|it| it == chosen);
            let is_active = settings.profiles.as_ref().is_none_or(|all| all.iter().any(is_chosen));
            if settings.omitted.contains(&&*name) || !is_active && !profiles.is_empty() {
                fields.clear();
                inactive.push(name);
                continue;
            }
            match reader.service(&name, &mut fields) {
                Ok(replicas) => services.extend(replicas),
                Err(error) => {
                    fields.clear();
                    failures.push((name, error));
                }
            }
            let most = settings.containers_max;
            ensure!(services.len() <= most as usize, "a project can have at most {most} containers");
        }
        leftovers::report(&document, &settings.ignored, failures, &inactive)?;
        ensure!(!services.is_empty(), "the project has no active service; `profiles` may add some");
        reader.networks.publish(&mut services)?;
        let levels = levels(&services)?;
        let mut ordered: Vec<_> = services.iter_mut().collect();
        ordered.sort_by_key(|service| levels[&service.name]);
        reader.networks.attach(&mut ordered)?;
        reader.storage.finish(&mut ordered)?;
        Ok(Self {
            name: reader.project,
            files: settings.files.clone(),
            inactive,
            pools,
            shares_files: !settings.ignored.contains(&"shared-volumes"),
            config,
            env_files: if settings.env_files.is_empty() {
                vec![folder.join(".env")]
            } else {
                settings.env_files.clone()
            },
            profiles: settings.profiles.iter().flatten().map(ToString::to_string).collect(),
            folder,
            services: services.into_iter().map(Arc::new).collect(),
        })
    }

    /// Whether a profile is active. A saved configuration has only the services of those that were.
    pub fn has_profile(&self, name: &str) -> bool {
        let lists =
            self.services.iter().filter_map(|it| self.config["services"][&it.name]["profiles"].as_array());
        self.profiles.iter().any(|it| it == name || it == "*") || lists.flatten().any(|it| it == name)
    }

    /// Whether another service waits for this one to end.
    pub fn is_job(&self, name: &str) -> bool {
        self.dependencies_on(name).any(|it| it.condition == Condition::Completed)
    }

    pub fn dependencies_on(&self, name: &str) -> impl Iterator<Item = &Dependency> {
        self.services.iter().flat_map(|it| &it.dependencies).filter(move |it| it.service == name)
    }

    /// The most that waiting for the next health checks can add to a start.
    pub fn health_delay(&self) -> Duration {
        let checks = self.services.iter().filter(|it| it.number == 1).flat_map(|it| &it.container.health);
        Duration::from_secs(checks.map(|it| it.interval + it.start_period).sum::<Duration>().as_secs())
    }
}

/// The names of the files that Compose would read in a folder.
pub fn default_files(folder: &Path) -> Vec<String> {
    let first = |infix: &str| {
        let names =
            ["compose", "docker-compose"].map(|it| ["yaml", "yml"].map(|end| format!("{it}{infix}.{end}")));
        names.into_iter().flatten().find(|name| folder.join(name).is_file())
    };
    ["", ".override"].into_iter().map_while(first).collect()
}

/// Checks the dependencies, and returns for each service how many must start one after the other before it.
fn levels(services: &[Service]) -> anyhow::Result<SortedMap<String, usize>> {
    let mut waiting: SortedMap<_, _> = services.iter().map(|it| (&it.name, it)).collect();
    for (name, service) in &waiting {
        for Dependency { service: other, condition, is_required } in &service.dependencies {
            let is_unchecked = waiting.get(other).is_some_and(|it| it.container.health.is_none());
            if *condition == Condition::Healthy && *is_required && is_unchecked {
                bail!("{name} waits until {other} is healthy, but {other} has no health check");
            }
        }
    }
    let mut levels = SortedMap::new();
    for level in 0..services.len() {
        let before: SortedSet<_> = waiting.keys().copied().collect();
        levels.extend(before.iter().map(|&name| (name.clone(), level)));
        waiting.retain(|_, service| service.dependencies.iter().any(|it| before.contains(&it.service)));
        ensure!(waiting.len() < before.len().max(1), "`depends_on` forms a cycle among {}", listed(before));
    }
    Ok(levels)
}

fn note(text: &str) {
    print_note(&format!("Note: {}", printable(text, "")));
}
