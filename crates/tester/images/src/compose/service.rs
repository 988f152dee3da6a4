//! The keys of a service that say what runs in its containers, and when.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_engine::{Command as Exec, Root};
use serde_json::Value;

use super::fields::Fields;
use super::{Dependency, Reader, Service};
use crate::container::{self, Container, HealthCheck, Restart, change_capabilities};
use crate::image::{self, Image};

impl Reader<'_> {
    /// Its replicas, whose addresses and ports are still to be chosen.
    pub(super) fn service(&mut self, name: &str, fields: &mut Fields<'_>) -> anyhow::Result<Vec<Service>> {
        let replicas = fields.take("scale")?.or(fields.take("deploy.replicas")?).unwrap_or(1);
        let most = self.settings.containers_max;
        ensure!(replicas <= most, "a project can have at most {most} containers");
        if replicas == 0 {
            fields.clear();
            return Ok(Vec::new());
        }
        let mut container = Container::new(self.image(name, fields)?, "")?;
        read_process(fields, &mut container)?;
        read_privileges(fields, &mut container.root)?;
        read_supervision(fields, &mut container)?;
        self.storage.mount(name, fields, &mut container)?;
        self.networks.join(name, fields)?;
        let (chosen_name, hostname) = (fields.word("container_name")?, fields.word("hostname")?);
        ensure!(chosen_name.is_none() || replicas == 1, "replicas cannot share a `container_name`");
        let exposes_ports = !fields.or_default::<Vec<Value>>("expose")?.is_empty()
            || container.image.defaults.standard.exposed_ports().as_ref().is_some_and(|it| !it.is_empty());
        let dependencies = dependencies(fields)?;
        let stop_timeout = fields.duration("stop_grace_period")?.unwrap_or(Duration::from_secs(10));
        let replica = |number| {
            let container_name = chosen_name.clone().unwrap_or(format!("{}-{name}-{number}", self.project));
            // Docker takes the beginning of the container's random id.
            let id = format!("{:012x}", ovid_engine::hash(&(name, number)) >> 16);
            let hostname = hostname.clone().unwrap_or(id);
            [name, &container_name, &hostname].into_iter().try_for_each(check_name)?;
            Ok(Service {
                name: name.to_owned(),
                number,
                replicas,
                container_name,
                container: Arc::new(Container { hostname, ..container.clone() }),
                networks: Vec::new(),
                fixed_addresses: Vec::new(),
                network_owner: None,
                ports: Vec::new(),
                exposes_ports,
                dependencies: dependencies.clone(),
                stop_timeout,
            })
        };
        (1..=replicas).map(replica).collect()
    }

    fn image(&self, service: &str, fields: &mut Fields<'_>) -> anyhow::Result<Arc<Image>> {
        if let Some(platform) = fields.word("platform")?
            && !platform.split('/').any(|it| it == image::architecture() || it == std::env::consts::ARCH)
            && platform != "linux"
        {
            fields.leave("platform", platform);
        }
        let images = self.settings.images;
        if let Some(name) = fields.word("image")? {
            return images.require(&name);
        }
        // Podman's Compose and the first one of Docker join the names with an underscore.
        let [usual, older] = ['-', '_'].map(|joint| format!("{}{joint}{service}", self.project));
        for name in [&usual, &older] {
            if let Some(image) = images.find(name)? {
                return Ok(image);
            }
        }
        images.require(&usual).context("ovid does not build, so run `docker compose build` first")
    }
}

/// Names become parts of paths and of /etc/hosts.
fn check_name(name: &str) -> anyhow::Result<()> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "_-.".contains(it));
    ensure!(
        is_valid,
        "`{name}` is not a name: use at most {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`"
    );
    Ok(())
}

fn read_process(fields: &mut Fields<'_>, container: &mut Container) -> anyhow::Result<()> {
    container.set_command(fields.take("entrypoint")?, fields.take("command")?);
    ensure!(!container.arguments.is_empty(), "neither it nor its image has a command");
    for (name, value) in fields.or_default::<SortedMap<String, Option<String>>>("environment")? {
        match value {
            Some(value) => container.env.insert(name, value),
            None => container.env.remove(&name),
        };
    }
    if let Some(folder) = fields.word("working_dir")? {
        container.root.directory = Path::new("/").join(folder);
    }
    container.root.has_init = fields.or_default("init")?;
    let entries: Vec<String> = if fields.find("extra_hosts").is_some_and(|it| it.is_object()) {
        let entries = fields.or_default::<SortedMap<String, String>>("extra_hosts")?;
        entries.iter().map(|(name, address)| format!("{name}={address}")).collect()
    } else {
        fields.or_default("extra_hosts")?
    };
    for entry in entries {
        match entry.split_once(['=', ':']) {
            Some((name, "host-gateway")) => fields.leave("host-gateway", name),
            Some((name, address)) => container.extra_hosts.push((name.to_owned(), address.to_owned())),
            None => fields.leave("extra_hosts", entry),
        }
    }
    Ok(())
}

fn read_privileges(fields: &mut Fields<'_>, root: &mut Root) -> anyhow::Result<()> {
    if let Some(user) = fields.word("user")? {
        root.user = user;
    }
    root.groups = fields.or_default("group_add")?;
    root.is_read_only = fields.or_default("read_only")?;
    let (added, dropped): (Vec<_>, Vec<_>) = (fields.or_default("cap_add")?, fields.or_default("cap_drop")?);
    change_capabilities(root, &added, &dropped)?;
    for option in fields.or_default::<Vec<String>>("security_opt")? {
        match option.split_once([':', '=']).unwrap_or((&option, "true")) {
            ("no-new-privileges", value) => root.allows_new_privileges = value == "false",
            (_, "unconfined" | "disable") => {}
            _ => fields.leave("security_opt", option),
        }
    }
    Ok(())
}

fn read_supervision(fields: &mut Fields<'_>, container: &mut Container) -> anyhow::Result<()> {
    if let Some(name) = fields.word("stop_signal")? {
        container.stop_signal = container::signal(&name)?;
    }
    let policy = fields.word("deploy.restart_policy.condition")?.or(fields.word("restart")?);
    let attempts = fields.take("deploy.restart_policy.max_attempts")?;
    container.restart = Some(match (policy.unwrap_or_default().parse()?, attempts) {
        (Restart::OnFailure(_), Some(count @ 1..)) => Restart::OnFailure(count),
        (policy, _) => policy,
    });
    let mut health = container.image.defaults.health.clone().unwrap_or_default();
    health.test = fields.take("healthcheck.test")?.or(health.test);
    health.retries = fields.take("healthcheck.retries")?.unwrap_or(health.retries);
    for (key, ns) in [
        ("healthcheck.interval", &mut health.interval),
        ("healthcheck.timeout", &mut health.timeout),
        ("healthcheck.start_period", &mut health.start_period),
        ("healthcheck.start_interval", &mut health.start_interval),
    ] {
        *ns = fields
            .duration(key)?
            .map_or(*ns, |time| 1000 * u64::try_from(time.as_micros()).expect("it is at most a day"));
    }
    container.health =
        if fields.or_default("healthcheck.disable")? { None } else { HealthCheck::new(&health)? };
    container.post_start = fields.list("post_start")?.iter_mut().map(hook).collect::<Result<_, _>>()?;
    container.pre_stop = fields.list("pre_stop")?.iter_mut().map(hook).collect::<Result<_, _>>()?;
    Ok(())
}

fn hook(fields: &mut Fields<'_>) -> anyhow::Result<Exec> {
    let mut exec = Exec::new(fields.require::<Vec<String>>("command")?.into_iter().map(Into::into).collect());
    ensure!(!exec.words.is_empty(), "a hook has no command");
    exec.user = fields.word("user")?;
    exec.directory = fields.word("working_dir")?.map(Into::into);
    let variables = fields.or_default::<SortedMap<String, Option<String>>>("environment")?;
    exec.environment
        .extend(variables.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into()))));
    Ok(exec)
}

fn dependencies(fields: &mut Fields<'_>) -> anyhow::Result<Vec<Dependency>> {
    let read = |(service, mut fields): (String, Fields<'_>)| {
        // It applies only when Compose itself updates the other service.
        fields.take::<bool>("restart")?;
        let is_required = fields.take("required")?.unwrap_or(true);
        Ok(Dependency { service, condition: fields.require("condition")?, is_required })
    };
    fields.entries("depends_on")?.into_iter().map(read).collect()
}

const NAME_BYTES_MAX: usize = 200;
