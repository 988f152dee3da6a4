//! The server processes of two connected chat clusters, or of one sharded chat.

use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::network::Network;
use ovid_testbed::chaos::servers::{Disk, Launch, NetworkLinks, Servers};
use ovid_testbed::chaos::{Options, check_port_range, control_of, create_folder};
use serde_json::{Value, json};

use super::plan::TAGS;
use crate::service::AccountSettings;

/// The addresses and ports of all servers.
#[derive(Clone, Copy, Debug)]
struct AddressPlan {
    /// The number of servers in each cluster.
    servers: usize,
    base_port: u16,
    has_namespaces: bool,
    shards: Option<u32>,
}

/// All clusters.
#[derive(Debug)]
pub(crate) struct Clusters {
    pub servers: Vec<Servers>,
    /// The addresses that clients connect to.
    pub clients_at: Vec<Vec<SocketAddr>>,
}

impl Clusters {
    /// Writes a nodes file (the list of servers) for each cluster. Does not start the servers.
    pub(super) fn new(options: &Options, shards: Option<u32>) -> anyhow::Result<Self> {
        let &Options { servers, base_port, .. } = options;
        check_ports(servers, base_port)?;
        let network = options
            .kinds
            .contains(&FaultKind::Cut)
            .then(|| Network::create(TAGS.len() * servers))
            .transpose()?;
        let network = network.map(Arc::new);
        let addresses = AddressPlan { servers, base_port, has_namespaces: network.is_some(), shards };
        create_folder(&options.folder)?;
        let mut clusters = Vec::new();
        for (cluster, tag) in TAGS.iter().enumerate().take(if shards.is_some() { 1 } else { TAGS.len() }) {
            let path = options.folder.join(format!("{tag}.json"));
            let file = shards.map_or_else(|| addresses.nodes(cluster), |shards| addresses.grid(shards));
            let text = serde_json::to_string_pretty(&file).context("cannot write JSON")?;
            fs::write(&path, text + "\n").with_context(|| format!("cannot write {}", path.display()))?;
            let launches = (0..servers).map(|server| Launch {
                name: format!("{tag}-{}", server + 1),
                arguments: addresses.arguments(&path, server, &data(&options.folder, tag, server)),
            });
            let disks = (0..servers).map(|server| Disk {
                data: data(&options.folder, tag, server),
                control: control_of(addresses.link(cluster, server)),
            });
            let network_links =
                network.clone().map(|network| NetworkLinks { network, first: addresses.number(cluster, 0) });
            let servers = Servers::new(&options.folder, launches.collect(), network_links);
            clusters.push(servers.with_disks(disks.collect()));
        }
        let clients_of = |cluster| (0..servers).map(|server| addresses.clients(cluster, server)).collect();
        Ok(Self { clients_at: (0..clusters.len()).map(clients_of).collect(), servers: clusters })
    }

    /// Starts all servers.
    pub(crate) fn start_all(&mut self) -> anyhow::Result<()> {
        self.servers.iter_mut().try_for_each(Servers::start_all)
    }

    /// Fails if a server has exited unexpectedly.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.servers.iter().try_for_each(Servers::check)
    }

    /// If a server has exited unexpectedly, adds this fact to `error` as a likely cause.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match self.check() {
            Ok(()) => error,
            Err(cause) => error.context(cause),
        }
    }
}

/// The data folder of a server.
fn data(folder: &Path, tag: &str, server: usize) -> PathBuf {
    folder.join("data").join(format!("{tag}-{}", server + 1))
}

impl AddressPlan {
    /// The index of a server across both clusters.
    fn number(self, cluster: usize, server: usize) -> usize {
        cluster * self.servers + server
    }

    fn host(self, cluster: usize, server: usize) -> IpAddr {
        if self.has_namespaces {
            Network::host(self.number(cluster, server))
        } else {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        }
    }

    fn port(self, offset: usize) -> u16 {
        self.base_port + u16::try_from(offset).expect("there are few servers")
    }

    fn clients(self, cluster: usize, server: usize) -> SocketAddr {
        let offset = TAGS.len() * self.servers + self.number(cluster, server);
        SocketAddr::new(self.host(cluster, server), self.port(offset))
    }

    fn link(self, cluster: usize, server: usize) -> SocketAddr {
        SocketAddr::new(self.host(cluster, server), self.port(self.number(cluster, server)))
    }

    fn discovery_port(self, cluster: usize) -> u16 {
        self.port(2 * TAGS.len() * self.servers + cluster)
    }

    /// The nodes file of a cluster.
    fn nodes(self, cluster: usize) -> Value {
        let node = |server: usize| {
            json!({
                "id": server + 1,
                "host": self.host(cluster, server).to_string(),
                "internalPort": self.port(self.number(cluster, server)),
                "clientPort": self.clients(cluster, server).port(),
            })
        };
        let other = 1 - cluster;
        let servers: Vec<String> =
            (0..self.servers).map(|server| self.clients(other, server).to_string()).collect();
        let mut ask: Vec<String> = (0..self.servers)
            .map(|server| SocketAddr::new(self.host(other, server), self.discovery_port(other)).to_string())
            .collect();
        ask.dedup();
        json!({
            "groupTag": TAGS[cluster],
            "clusterSecret": "a secret of both clusters",
            "accounts": AccountSettings::UNRESTRICTED,
            "discoveryPort": self.discovery_port(cluster),
            "nodes": (0..self.servers).map(node).collect::<Vec<_>>(),
            "clusters": {TAGS[other]: servers},
            "ask": ask,
        })
    }

    /// The configuration of a sharded chat.
    fn grid(self, shards: u32) -> Value {
        let boxes: Vec<SocketAddr> = (0..self.servers).map(|server| self.link(0, server)).collect();
        let clients: Vec<SocketAddr> = (0..self.servers).map(|server| self.clients(0, server)).collect();
        let mut grid = json!({"chat": {
            "type": "messenger", "replicas": self.servers.min(3), "shards": shards, "boxes": boxes,
            "attrs": {"clients": clients, "group_tag": TAGS[0], "accounts": AccountSettings::UNRESTRICTED},
        }});
        for (number, on) in boxes.into_iter().enumerate() {
            grid[format!("box-{number}")] =
                json!({"type": "box", "box": on, "attrs": {"control": control_of(on), "plain": true}});
        }
        grid
    }

    /// The arguments that start a server.
    fn arguments(self, nodes: &Path, server: usize, data: &Path) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = Vec::new();
        if self.shards.is_some() {
            arguments.extend([
                "grid".into(),
                "run".into(),
                nodes.into(),
                self.link(0, server).to_string().into(),
            ]);
        } else {
            arguments.extend(["chat", "serve", "--nodes"].map(OsString::from));
            arguments.extend([nodes.into(), "--id".into(), (server + 1).to_string().into()]);
            // Plaintext is safe here, because the virtual network that connects the namespaces has no other
            // hosts.
            arguments.extend(self.has_namespaces.then(|| "--plain".into()));
        }
        arguments.extend(["--data".into(), data.into()]);
        arguments.extend(["-v", "--die-with-parent"].map(OsString::from));
        arguments
    }
}

/// Fails if the servers' port range would exceed the highest port number.
pub(crate) fn check_ports(servers: usize, base_port: u16) -> anyhow::Result<()> {
    check_port_range(base_port, 2 * TAGS.len() * servers + TAGS.len())
}
