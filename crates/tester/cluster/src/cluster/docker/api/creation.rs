//! Reads the settings of new containers and networks.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ovid_engine::{MountSource, RootMount, Share};
use ovid_images::compose::{parse_subnet, tmpfs};
use ovid_images::container::{Container, change_capabilities, signal};
use serde_json::{Value, json};

use super::super::copying::{KIND, REGULAR};
use super::super::creation::{Source, find_source};
use super::super::daemon::Recipe;
use super::super::networks::BRIDGE;
use super::super::request::{Create, NetworkVerb, Process, publication};
use super::super::volumes::VOLUMES_DISK;
use super::super::{Refusal, Status};
use super::connection::{Call, Response};
use super::no_such_image;
use crate::cluster::Cluster;

/// A volume or a bind.
struct Mount {
    /// The name of a volume, or an absolute path on the test's host.
    source: Option<String>,
    target: PathBuf,
    is_read_only: bool,
}

impl Cluster<'_> {
    pub(super) fn create_from(&mut self, call: &Call) -> Result<Response, Refusal> {
        let body = call.json()?;
        let image = text(&body["Image"]).unwrap_or_default();
        let source = find_source(self.blueprint, &image)?.ok_or_else(|| no_such_image(&image))?;
        let is_reaper = matches!(source, Source::Reaper);
        if !is_reaper {
            check(&body, CONFIG)?;
            check(&body["HostConfig"], &format!("{HOST_CONFIG} {WITHOUT_EFFECT}"))?;
        }
        let mut create = read_create(image, &body, &source)?;
        create.name = call.parameter("name").map(|it| it.trim_start_matches('/').to_owned());
        let place = self.create_container(&create, None)?;
        let mut result = self.join_networks(place, &body);
        if !is_reaper {
            result = result.and_then(|()| self.equip(call.host, place, &body));
        }
        result.inspect_err(|_| self.remove_container(place))?;
        self.docker.containers[place].settings = Arc::new(body);
        Ok(Response::json(201, &json!({"Id": self.docker.containers[place].id, "Warnings": []})))
    }

    pub(super) fn create_network_from(&mut self, body: &Value) -> Result<Response, Refusal> {
        check(body, "Name Labels IPAM CheckDuplicate Attachable Driver=bridge Scope=local EnableIPv4")?;
        check(&body["IPAM"], "Config Driver=default")?;
        let pool = &body["IPAM"]["Config"][0];
        check(pool, "Subnet Gateway")?;
        let subnet = text(&pool["Subnet"]).map(|it| parse_subnet(&it)).transpose().map_err(unsupported)?;
        let name = text(&body["Name"]).unwrap_or_default();
        let id = self.docker.create_network(name, subnet, labels(&body["Labels"]))?;
        Ok(Response::json(201, &json!({"Id": id, "Warning": ""})))
    }

    pub(super) fn connect_from(
        &mut self,
        network: &str,
        container: String,
        endpoint: &Value,
    ) -> Result<(), Refusal> {
        let (ip, alias) = read_endpoint(endpoint)?;
        self.network_verb(NetworkVerb::Connect { ip, alias, network: network.to_owned(), container })
            .map(drop)
    }

    /// The network of `NetworkMode` comes first, and is the only one unless it is listed with others.
    fn join_networks(&mut self, place: usize, body: &Value) -> Result<(), Refusal> {
        let listed = body["NetworkingConfig"]["EndpointsConfig"].as_object().into_iter().flatten();
        let name = |given: &str| if given == "default" { BRIDGE.to_owned() } else { given.to_owned() };
        let mut endpoints: Vec<_> = listed.map(|(network, endpoint)| (name(network), endpoint)).collect();
        let mode = text(&body["HostConfig"]["NetworkMode"]).filter(|it| it != "default");
        if mode.as_deref() == Some("none") || body["NetworkDisabled"] == true {
            return Ok(());
        } else if let Some(mode) = mode.or(endpoints.is_empty().then(|| BRIDGE.to_owned())) {
            let first = &self.docker.network(&mode)?.name;
            let own =
                endpoints.iter().position(|it| self.docker.network(&it.0).is_ok_and(|it| it.name == *first));
            let own = own.map_or((mode, &Value::Null), |index| endpoints.remove(index));
            endpoints.insert(0, own);
        }
        for (network, settings) in endpoints {
            let (ip, aliases) = read_endpoint(settings)?;
            let endpoint = self.docker.endpoint(&self.docker.containers[place], &network, ip, &aliases)?;
            self.docker.containers[place].endpoints.push(endpoint);
        }
        Ok(())
    }

    /// Applies the settings for which the command line has no option. `host` has the sources of binds.
    fn equip(&mut self, host: u32, place: usize, body: &Value) -> Result<(), Refusal> {
        let (settings, mounts) = (&body["HostConfig"], mounts(body)?);
        let mut recipe = self.docker.containers[place].recipe.clone().expect("the test has created it");
        let Some(mut container) = recipe.container.take().map(Arc::unwrap_or_clone) else {
            let is_plain = ["Tmpfs", "ExtraHosts"].iter().all(|&key| is_unset(&settings[key]));
            if is_plain && mounts.is_empty() && is_unset(&body["Healthcheck"]) {
                return Ok(());
            }
            return Err(unsupported("mounts, hosts and health checks need an image, not a command"));
        };
        if !is_unset(&body["Healthcheck"]) {
            container.set_health(&body["Healthcheck"]).map_err(unsupported)?;
        }
        for entry in words(&settings["ExtraHosts"]) {
            let parts = entry.split_once(':').filter(|(_, address)| address.parse::<Ipv4Addr>().is_ok());
            let (name, address) =
                parts.ok_or_else(|| unsupported(format!("`{entry}` has no IPv4 address")))?;
            container.extra_hosts.push((name.to_owned(), address.to_owned()));
        }
        for (path, options) in labels(&settings["Tmpfs"]) {
            let (mount, _) = tmpfs(&format!("{path}:{options}"), &container).map_err(unsupported)?;
            container.root.mounts.push(mount);
        }
        let [added, dropped] = ["CapAdd", "CapDrop"].map(|key| words(&settings[key]));
        change_capabilities(&mut container.root, &added, &dropped).map_err(unsupported)?;
        container.root.groups.extend(words(&settings["GroupAdd"]));
        container.root.is_read_only = settings["ReadonlyRootfs"] == true;
        for mount in mounts {
            self.add_mount(host, (&mut recipe, &mut container), mount)?;
        }
        let all = container.root.mounts.iter().cloned().chain(container.image_volumes());
        let targets: Vec<_> = all.map(|it| it.path).collect();
        for (top, items) in &mut recipe.uploads {
            // A deeper mount hides this part of a bind, and writing it would change that mount.
            let deeper: Vec<_> = targets.iter().filter_map(|it| it.strip_prefix(&*top).ok()).collect();
            let is_hidden =
                |path: &Path| deeper.iter().any(|it| !it.as_os_str().is_empty() && path.starts_with(it));
            *items = items.iter().filter(|it| !is_hidden(&it.0)).cloned().collect();
        }
        recipe.container = Some(Arc::new(container));
        self.docker.containers[place].recipe = Some(recipe);
        Ok(())
    }

    fn add_mount(
        &mut self,
        host: u32,
        (recipe, container): (&mut Recipe, &mut Container),
        Mount { source, target, is_read_only }: Mount,
    ) -> Result<(), Refusal> {
        let mut mount = RootMount::new(&target, MountSource::Volume(target.display().to_string()));
        mount.is_read_only = is_read_only;
        match source {
            None => {}
            Some(path) if path.starts_with('/') => {
                let nominal = self.nodes[&host].machine.nominal(path.as_ref());
                let mut items = match self.read_items(host, nominal.clone())? {
                    Some(items) => items,
                    None if self.is_absent(host, nominal)? => Vec::new(),
                    None => {
                        return Err(unsupported(format!(
                            "the bind {path} is not among the test's own files"
                        )));
                    }
                };
                mount.owner = container.owner();
                if let Some((_, mode, bytes)) =
                    items.pop_if(|it| it.0.as_os_str().is_empty() && it.1 & KIND == REGULAR)
                {
                    mount.source = MountSource::Text { bytes, mode: mode & 0o777 };
                } else {
                    // No volume has a slash at the start of its name.
                    let name = format!("/{}{}", self.docker.containers.len(), target.display());
                    mount.source = MountSource::Shared(Share::new(name, None));
                    recipe.uploads.push((target, items.into()));
                    self.docker.check_uploads(Some(recipe))?;
                }
                if !is_read_only && !self.seen.notes.iter().any(|it| it == COPIED_BIND) {
                    self.seen.notes.push(COPIED_BIND.to_owned());
                }
            }
            Some(name) => {
                let key = self.docker.create_volume(Some(name.clone()), Vec::new()).key.clone();
                mount.source = MountSource::Shared(Share::new(key, container.image.part(&target)));
                recipe.volumes.push(name);
                recipe.disk = Some(VOLUMES_DISK);
            }
        }
        container.root.mounts.push(mount);
        Ok(())
    }
}

/// Refuses an object that sets other keys than the `known` ones, each of which may require a value after `=`.
pub(super) fn check(object: &Value, known: &str) -> Result<(), Refusal> {
    let is_known = |key: &str, value: &Value| {
        let mut rules = known.split_whitespace();
        rules.any(|rule| rule.split_once('=').map_or(rule == key, |it| it.0 == key && value == it.1))
    };
    match object.as_object().into_iter().flatten().find(|(key, it)| !is_unset(it) && !is_known(key, it)) {
        Some((key, value)) => Err(unsupported(format!("it does not support \"{key}\": {value}"))),
        None => Ok(()),
    }
}

/// The command of a container or of `exec`. Its first word names the image or the container.
pub(super) fn process(first: String, body: &Value) -> Process {
    // A name without a value unsets nothing that a container would have.
    let env = words(&body["Env"]).into_iter().filter_map(|it| crate::cluster::mailbox::variable(&it).ok());
    Process {
        env: env.collect(),
        user: text(&body["User"]),
        workdir: text(&body["WorkingDir"]),
        words: [first].into_iter().chain(words(&body["Cmd"])).collect(),
    }
}

/// An empty text counts as none.
pub(super) fn text(value: &Value) -> Option<String> {
    value.as_str().filter(|it| !it.is_empty()).map(str::to_owned)
}

/// A single text counts as a list.
pub(super) fn words(value: &Value) -> Vec<String> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(super) fn labels(value: &Value) -> Vec<(String, String)> {
    let all = value.as_object().into_iter().flatten();
    all.map(|(key, value)| (key.clone(), text(value).unwrap_or_default())).collect()
}

fn read_create(image: String, body: &Value, source: &Source<'_>) -> Result<Create, Refusal> {
    let (settings, mut process) = (&body["HostConfig"], process(image, body));
    let mut entrypoint = words(&body["Entrypoint"]).into_iter();
    let first = entrypoint.next();
    process.words.splice(1..1, entrypoint);
    let policy = &settings["RestartPolicy"];
    let restart = text(&policy["Name"]).map(|name| match policy["MaximumRetryCount"].as_u64() {
        Some(count @ 1..) => format!("{name}:{count}").parse(),
        _ => name.parse(),
    });
    Ok(Create {
        rm: settings["AutoRemove"] == true,
        hostname: text(&body["Hostname"]),
        publish: publications(body, source)?,
        label: labels(&body["Labels"]).into_iter().map(|(key, value)| format!("{key}={value}")).collect(),
        entrypoint: first,
        init: settings["Init"] == true,
        restart: restart.transpose().map_err(unsupported)?,
        stop_signal: text(&body["StopSignal"]).map(|it| signal(&it)).transpose().map_err(unsupported)?,
        stop_timeout: body["StopTimeout"].as_u64().map(|it| Duration::from_secs(it.min(u32::MAX.into()))),
        process,
        ..Create::default()
    })
}

/// Its fixed address and its aliases.
fn read_endpoint(endpoint: &Value) -> Result<(Option<Ipv4Addr>, Vec<String>), Refusal> {
    check(endpoint, "Aliases IPAMConfig NetworkID")?;
    check(&endpoint["IPAMConfig"], "IPv4Address")?;
    let ip = text(&endpoint["IPAMConfig"]["IPv4Address"]).map(|it| it.parse()).transpose();
    Ok((
        ip.map_err(|why| Refusal::Daemon(Status::BadRequest, format!("Invalid address: {why}")))?,
        words(&endpoint["Aliases"]),
    ))
}

fn publications(body: &Value, source: &Source<'_>) -> Result<Vec<(u16, u16)>, Refusal> {
    let (settings, mut all) = (&body["HostConfig"], Vec::new());
    let read = |text: &str| publication(text).map_err(|why| unsupported(format!("{why}, and not {text}")));
    for (inner, bindings) in settings["PortBindings"].as_object().into_iter().flatten() {
        // Java's library gives an empty list for any port.
        let any = [Value::Null];
        for binding in bindings.as_array().filter(|it| !it.is_empty()).map_or(&any[..], Vec::as_slice) {
            all.push(read(&format!("{}:{inner}", text(&binding["HostPort"]).unwrap_or_default()))?);
        }
    }
    // A port may be listed for IPv4 and for IPv6.
    all.dedup();
    if settings["PublishAllPorts"] == true {
        let mut exposed: Vec<_> = labels(&body["ExposedPorts"]).into_iter().map(|it| it.0).collect();
        if let Source::Image(image) = source {
            exposed.extend(image.defaults.standard.exposed_ports().iter().flatten().cloned());
        }
        // The library keeps them in a hash table.
        exposed.sort();
        for port in exposed.iter().filter(|it| !it.ends_with("/udp")) {
            let port = read(port)?;
            all.extend(all.iter().all(|it| it.1 != port.1).then_some(port));
        }
    }
    Ok(all)
}

fn mounts(body: &Value) -> Result<Vec<Mount>, Refusal> {
    let (settings, mut all) = (&body["HostConfig"], Vec::new());
    let mount = |source, target: &str, is_read_only| Mount {
        source,
        target: Path::new("/").join(target),
        is_read_only,
    };
    for bind in words(&settings["Binds"]) {
        all.push(match bind.split(':').collect::<Vec<_>>()[..] {
            [source, target] => mount(Some(source.to_owned()), target, false),
            [source, target, options] => {
                mount(Some(source.into()), target, options.split(',').any(|it| it == "ro"))
            }
            _ => mount(None, &bind, false),
        });
    }
    for given in settings["Mounts"].as_array().into_iter().flatten() {
        check(given, "Source Target ReadOnly Consistency Type=bind Type=volume")?;
        let target = text(&given["Target"]).unwrap_or_default();
        all.push(mount(text(&given["Source"]), &target, given["ReadOnly"] == true));
    }
    for (target, _) in labels(&body["Volumes"]) {
        let anonymous = mount(None, &target, false);
        all.extend(all.iter().all(|it| it.target != anonymous.target).then_some(anonymous));
    }
    Ok(all)
}

/// Clients send the zero values of the fields that their users have not set.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.iter().all(is_unset),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}

fn unsupported(why: impl std::fmt::Display) -> Refusal {
    Refusal::Unsupported(format!("{why:#}"))
}

/// The libraries for Node.js and Java repeat the query and the credentials in the body.
const CONFIG: &str = "Image Cmd Entrypoint Env User WorkingDir Hostname Labels ExposedPorts Volumes Healthcheck \
    StopSignal StopTimeout NetworkDisabled HostConfig NetworkingConfig AttachStdout AttachStderr name platform \
    authConfig";
const HOST_CONFIG: &str = "AutoRemove Binds CapAdd CapDrop ExtraHosts GroupAdd Init Mounts NetworkMode \
    PortBindings PublishAllPorts ReadonlyRootfs RestartPolicy Tmpfs";
/// As in a Compose file.
const WITHOUT_EFFECT: &str = "CpuCount CpuPeriod CpuQuota CpuShares CpusetCpus Dns DnsOptions DnsSearch LogConfig \
    Memory MemoryReservation MemorySwap MemorySwappiness NanoCpus OomKillDisable OomScoreAdj PidsLimit ShmSize \
    Sysctls Ulimits";
const COPIED_BIND: &str =
    "A container has a copy of a writable bind, so it and the test do not see each other's changes.";
