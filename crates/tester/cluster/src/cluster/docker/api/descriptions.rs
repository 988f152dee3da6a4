//! The objects by which the Engine API describes the daemon and what it has.

use std::net::Ipv4Addr;

use ovid_agent::time::Time;
use ovid_images::compose::subnet_of;
use ovid_images::image::{architecture, tagged};
use serde_json::{Map, Value, json};

use super::super::Refusal;
use super::super::creation::{Source, find_source};
use super::super::daemon::{Network, Volume, id_of};
use super::super::networks::BRIDGE;
use super::connection::{API_VERSION, Call, Response};
use crate::cluster::Cluster;

impl Cluster<'_> {
    /// The calendar time of virtual time 0.
    pub(super) fn epoch_ns(&self) -> u64 {
        let asked_ns = self.blueprint.layout.epoch_ns;
        self.engine.call(asked_ns, move |engine| engine.epoch_for(asked_ns))
    }

    pub(super) fn describe_daemon(&mut self) -> Value {
        let places: Vec<_> = self.docker.present().map(|(place, _)| place).collect();
        json!({
            "ID": "ovid",
            "Name": "ovid",
            "ServerVersion": DAEMON_VERSION,
            "OperatingSystem": "ovid",
            "OSType": "linux",
            "Architecture": std::env::consts::ARCH,
            // These must not depend on the machine.
            "NCPU": 2,
            "MemTotal": 4_u64 << 30,
            "Driver": "overlay2",
            "LoggingDriver": "json-file",
            "IndexServerAddress": "https://index.docker.io/v1/",
            "Labels": [],
            "SecurityOptions": [],
            "Runtimes": {"runc": {"path": "runc"}},
            "Containers": places.len(),
            "ContainersRunning": places.iter().filter(|&&place| self.is_up(place)).count(),
        })
    }

    /// What `docker inspect` shows, with the further fields that the SDKs read.
    pub(super) fn describe_fully(&mut self, place: usize) -> Value {
        let (mut all, entry, epoch_ns) =
            (self.describe(place), self.docker.containers[place].clone(), self.epoch_ns());
        let container =
            entry.recipe.as_ref().map_or(self.container(entry.host), |it| it.container.as_ref()).cloned();
        let started = self.has_started(place).then(|| self.status(entry.host).started_at);
        let finished = started.filter(|_| !self.is_up(place)).map(|it| entry.stopped_at.unwrap_or(it));
        for (key, at) in [("StartedAt", started), ("FinishedAt", finished)] {
            all["State"][key] = at.map_or(NEVER.to_owned(), |at| timestamp(epoch_ns, at)).into();
        }
        all["State"]["Error"] = "".into();
        all["Created"] = timestamp(epoch_ns, entry.created_at).into();
        all["Image"] = image_id(&entry.image, container.as_ref().map(|it| &*it.image)).into();
        all["Mounts"] = json!([]);
        all["HostConfig"] =
            json!({"NetworkMode": "default", "PortBindings": {}, "LogConfig": {"Type": "json-file"}});
        for (key, value) in
            entry.settings["HostConfig"].as_object().into_iter().flatten().filter(|it| !it.1.is_null())
        {
            all["HostConfig"][key] = value.clone();
        }
        let config = &mut all["Config"];
        config["Tty"] = false.into();
        config["Hostname"] = entry.recipe.as_ref().map(|it| it.hostname.clone()).into();
        config["ExposedPorts"] = entry.ports.iter().map(|it| (format!("{}/tcp", it.1), json!({}))).collect();
        if let Some(container) = &container {
            let (entrypoint, command) = container.arguments.split_at(container.entrypoint_length);
            (config["Entrypoint"], config["Cmd"]) = (entrypoint.into(), command.into());
            config["Env"] = container.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
            config["Hostname"] = container.hostname.clone().into();
            config["User"] = container.root.user.clone().into();
            config["WorkingDir"] = container.root.directory.display().to_string().into();
            config["Healthcheck"] = match &entry.settings["Healthcheck"] {
                Value::Null => json!(container.image.defaults)["Healthcheck"].take(),
                own => own.clone(),
            };
        }
        for attachment in entry.endpoints.iter().map(|it| &it.attachment) {
            let Ok(network) = self.docker.network(&attachment.network) else { continue };
            let (own, (gateway, length)) =
                (&mut all["NetworkSettings"]["Networks"][&network.name], subnet_of(&network.pool));
            (own["NetworkID"], own["Aliases"]) = (network.id().into(), attachment.names.clone().into());
            (own["Gateway"], own["IPPrefixLen"]) = (gateway.to_string().into(), length.into());
        }
        all
    }

    pub(super) fn summarise_containers(&mut self, call: &Call) -> Result<Response, Refusal> {
        let (mut listing, mut all) = (call.listing()?, Vec::new());
        let limit = call.parameter("limit").and_then(|it| it.parse::<usize>().ok()).filter(|&it| it > 0);
        listing.all |= limit.is_some();
        for place in self.select_containers(&listing)?.into_iter().take(limit.unwrap_or(usize::MAX)) {
            let ports = self.open_ports(place).into_iter().map(
                |(outer, inner)| json!({"IP": "0.0.0.0", "PrivatePort": inner, "PublicPort": outer, "Type": "tcp"}),
            );
            let (whole, created_at) = (self.describe_fully(place), self.docker.containers[place].created_at);
            all.push(json!({
                "Id": whole["Id"],
                "Names": [whole["Name"]],
                "Image": whole["Config"]["Image"],
                "ImageID": whole["Image"],
                "Created": (self.epoch_ns() + created_at.as_nanos()) / 1_000_000_000,
                "Ports": ports.collect::<Value>(),
                "Labels": whole["Config"]["Labels"],
                "State": whole["State"]["Status"],
                "Status": self.status_text(place),
                "HostConfig": {"NetworkMode": whole["HostConfig"]["NetworkMode"]},
                "NetworkSettings": {"Networks": whole["NetworkSettings"]["Networks"]},
                "Mounts": [],
            }));
        }
        Ok(Response::json(200, &all.into()))
    }

    /// Lists the images that the filters name, or else those of the run's containers. The machine's other
    /// images must not affect a run.
    pub(super) fn summarise_images(&self, call: &Call) -> Result<Response, Refusal> {
        let mut names: Vec<_> = call.parameter("filter").map(str::to_owned).into_iter().collect();
        for (key, value) in call.listing()?.filter {
            if key != "reference" || value.contains('*') {
                return Err(Refusal::Unsupported(format!("the filter {key}={value} is not known")));
            }
            names.push(value);
        }
        if names.is_empty() {
            names.extend(self.docker.containers.iter().map(|it| it.image.clone()));
        }
        names.sort();
        names.dedup();
        let mut all = Vec::new();
        for name in names {
            let Some(source) = find_source(self.blueprint, &name)? else { continue };
            let whole = image(&name, &source);
            all.push(json!({
                "Id": whole["Id"],
                "ParentId": "",
                "RepoTags": whole["RepoTags"],
                "RepoDigests": [],
                "Created": source.created().as_second(),
                "Labels": whole["Config"]["Labels"],
                // The API has this value for what it has not counted.
                "Size": -1,
                "SharedSize": -1,
                "VirtualSize": -1,
                "Containers": -1,
            }));
        }
        Ok(Response::json(200, &all.into()))
    }

    pub(super) fn summarise_networks(&self, call: &Call) -> Result<Response, Refusal> {
        let (listing, mut all) = (call.listing()?, Vec::new());
        for network in &self.docker.networks {
            if listing.admits_network(network)? {
                all.push(self.describe_network(network));
            }
        }
        Ok(Response::json(200, &all.into()))
    }

    pub(super) fn describe_network(&self, network: &Network) -> Value {
        let ((gateway, length), mut members) = (subnet_of(&network.pool), Map::new());
        for (_, entry) in self.docker.present().filter(|(_, it)| it.is_plugged) {
            for own in entry.endpoints.iter().filter(|it| it.attachment.network == network.name) {
                let address = format!("{}/{length}", own.attachment.address);
                members.insert(entry.id.clone(), json!({"Name": entry.name, "IPv4Address": address}));
            }
        }
        let first = Ipv4Addr::from(gateway.to_bits() & !u32::MAX.checked_shr(length.into()).unwrap_or(0));
        json!({
            "Name": network.name,
            "Id": network.id(),
            "Scope": "local",
            "Driver": BRIDGE,
            "EnableIPv6": false,
            "Internal": false,
            "IPAM": {"Driver": "default", "Config": [{"Subnet": format!("{first}/{length}"), "Gateway": gateway}]},
            "Containers": members,
            "Options": {},
            "Labels": object(&network.labels),
        })
    }
}

impl Source<'_> {
    fn created(&self) -> jiff::Timestamp {
        if let Self::Image(image) = self {
            image.created.unwrap_or_default()
        } else {
            jiff::Timestamp::UNIX_EPOCH
        }
    }
}

pub(super) fn version() -> Value {
    json!({
        "Version": DAEMON_VERSION,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": "1.12",
        "Os": "linux",
        "Arch": architecture(),
        "Platform": {"Name": "ovid"},
        "Components": [{"Name": "Engine", "Version": DAEMON_VERSION}],
    })
}

pub(super) fn image(name: &str, source: &Source<'_>) -> Value {
    let image = if let Source::Image(image) = source { Some(&**image) } else { None };
    json!({
        "Id": image_id(name, image),
        "RepoTags": [tagged(name)],
        "RepoDigests": [],
        "Created": source.created().to_string(),
        "Parent": "",
        "Comment": "",
        "Container": "",
        "DockerVersion": "",
        "Author": "",
        "Size": -1,
        "VirtualSize": -1,
        "GraphDriver": {"Name": "overlay2", "Data": {}},
        "RootFS": {"Type": "layers", "Layers": image.map_or(&[][..], |it| &it.digests.layers)},
        "Os": "linux",
        "Architecture": architecture(),
        "Config": image.map_or(json!({}), |it| json!(it.defaults)),
    })
}

pub(super) fn volume(volume: &Volume) -> Value {
    json!({
        "Name": volume.name,
        "Driver": "local",
        "Mountpoint": format!("/var/lib/docker/volumes/{}/_data", volume.name),
        "Scope": "local",
        "Options": {},
        "Labels": object(&volume.labels),
    })
}

/// In the form of RFC 3339, with nanoseconds.
pub(super) fn timestamp(epoch_ns: u64, at: Time) -> String {
    format!("{:.9}", jiff::Timestamp::from_nanosecond((epoch_ns + at.as_nanos()).into()).unwrap_or_default())
}

fn image_id(name: &str, image: Option<&ovid_images::image::Image>) -> String {
    image.map_or_else(|| format!("sha256:{}", id_of(&tagged(name))), |it| it.digests.id.clone())
}

fn object(labels: &[(String, String)]) -> Value {
    labels.iter().cloned().collect()
}

const DAEMON_VERSION: &str = "20.10.24";
const NEVER: &str = "0001-01-01T00:00:00Z";
