//! The boxes (server processes) of a chaos run. Several boxes host the store. One more hosts all clients and
//! is exempt from faults.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::ensure;
use ovid_server::config::CONTROL_PORT_ABOVE;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::bench::groups::Group;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::network::Network;
use ovid_testbed::chaos::servers::{self, Disk, Launch, NetworkLinks, Servers, launch, own_program};
use ovid_testbed::chaos::{Options, control_of, create_folder};
use serde_json::{Map, Value, json};

use super::growth::Growth;

/// All boxes of a run.
#[derive(Debug)]
pub(crate) struct Grid {
    folder: PathBuf,
    base_port: u16,
    /// Whether each server has its own network namespace.
    has_namespaces: bool,
    count: usize,
    servers: Servers,
    clients: Option<Group>,
}

impl Grid {
    /// Writes the configuration without starting any box.
    pub(crate) fn new(options: &Options) -> anyhow::Result<Self> {
        check_ports(options.servers, options.base_port)?;
        let network =
            options.kinds.contains(&FaultKind::Cut).then(|| Network::create(options.servers)).transpose()?;
        create_folder(&options.folder)?;
        let mut grid = Self {
            folder: options.folder.clone(),
            base_port: options.base_port,
            has_namespaces: network.is_some(),
            count: options.servers,
            servers: Servers::new(&options.folder, Vec::new(), None),
            clients: None,
        };
        grid.configuration(options.clients).write(&grid.configuration_path())?;
        let launches = (0..options.servers).map(|server| Launch {
            name: server_name(server),
            arguments: grid.arguments(grid.address(server), &server_name(server)),
        });
        let disks = (0..options.servers).map(|server| Disk {
            data: grid.data(&server_name(server)),
            control: control_of(grid.address(server)),
        });
        let network_links = network.map(|network| NetworkLinks { network: Arc::new(network), first: 0 });
        let (launches, disks) = (launches.collect(), disks.collect());
        grid.servers = Servers::new(&options.folder, launches, network_links).with_disks(disks);
        Ok(grid)
    }

    /// Replaces the individual stores in the configuration with one sharded store, and returns the simulated
    /// operator that will grow it to `shards` shards.
    pub(crate) fn growth(&self, clients: usize, shards: u32) -> anyhow::Result<Growth> {
        let mut file = BoxesFile::default();
        let boxes: Vec<SocketAddr> = (0..self.count).map(|server| self.address(server)).collect();
        for on in &boxes {
            file.settings(*on, control_of(*on), None);
        }
        Growth::new(
            self.with_clients(file, clients, &json!({"kvs": {"store": 1}})),
            self.configuration_path(),
            boxes,
            port_attrs(&json!(self.ports())),
            shards,
        )
    }

    /// Starts all boxes.
    pub(crate) fn start_all(&mut self) -> anyhow::Result<()> {
        self.servers.start_all()?;
        let mut command = Command::new(own_program()?);
        command.args(self.arguments(self.clients_address(), CLIENTS));
        self.clients = Some(launch(&mut command, CLIENTS, &self.folder)?);
        Ok(())
    }

    /// The store's servers.
    pub(crate) fn servers(&mut self) -> &mut Servers {
        &mut self.servers
    }

    /// Fails if a box has exited unexpectedly.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.servers.check()?;
        servers::check(self.clients.as_ref(), CLIENTS, &self.folder)
    }

    /// If a box has exited unexpectedly, adds the exit to `error` as the likely cause.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match self.check() {
            Ok(()) => error,
            Err(cause) => error.context(cause),
        }
    }

    /// The control port of the clients' box.
    pub(crate) fn clients_control(&self) -> SocketAddr {
        control_of(self.clients_address())
    }

    /// The client ports of the servers. On loopback, they follow the port of the clients' box.
    pub(super) fn ports(&self) -> Vec<SocketAddr> {
        let above = u16::try_from(self.count + 1).expect("there are few boxes");
        let boxes = (0..self.count).map(|server| self.address(server));
        boxes.map(|on| SocketAddr::new(on.ip(), on.port().saturating_add(above))).collect()
    }

    /// The id of a client's agent.
    pub(crate) fn client_name(number: usize) -> String {
        format!("client-{}", number + 1)
    }

    /// The data folder of a box.
    fn data(&self, name: &str) -> PathBuf {
        self.folder.join("data").join(name)
    }

    /// The arguments that start a box.
    fn arguments(&self, on: SocketAddr, name: &str) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = ["grid", "run"].map(OsString::from).into();
        arguments.extend([self.configuration_path().into(), on.to_string().into()]);
        arguments.extend(["--data".into(), self.data(name).into()]);
        arguments.extend(["-v", "--die-with-parent"].map(OsString::from));
        arguments
    }

    pub(crate) fn configuration_path(&self) -> PathBuf {
        self.folder.join("grid.json")
    }

    fn address(&self, server: usize) -> SocketAddr {
        if self.has_namespaces {
            SocketAddr::new(Network::host(server), self.base_port)
        } else {
            on_loopback(self.base_port, server)
        }
    }

    fn clients_address(&self) -> SocketAddr {
        if self.has_namespaces {
            SocketAddr::new(Network::HUB, self.base_port)
        } else {
            on_loopback(self.base_port, self.count)
        }
    }

    fn configuration(&self, clients: usize) -> BoxesFile {
        let mut file = BoxesFile::default();
        let names: Vec<String> = (0..self.count).map(server_name).collect();
        let log = if names.len() == 1 { json!("local") } else { json!({"members": names}) };
        for (server, name) in names.iter().enumerate() {
            let on = self.address(server);
            let mut attrs = port_attrs(&json!(self.ports()[server]));
            attrs["log"] = log.clone();
            file.agent(name, "kvs", on, &attrs, &json!({}));
            file.settings(on, control_of(on), None);
        }
        let routes: Map<String, Value> =
            names.iter().map(|name| (name.replace("store", "kvs"), json!({name: 1}))).collect();
        self.with_clients(file, clients, &Value::Object(routes))
    }

    fn with_clients(&self, mut file: BoxesFile, clients: usize, routes: &Value) -> BoxesFile {
        let on = self.clients_address();
        let attrs = json!({"retry_ms": 200, "retry_ms_max": 800, "give_up_ms": 5000});
        for client in 0..clients {
            file.agent(&Self::client_name(client), "client", on, &attrs, routes);
        }
        file.settings(on, control_of(on), None);
        file
    }
}

/// The attributes of a store with client ports at `http`. Only this machine can reach the run's addresses.
fn port_attrs(http: &Value) -> Value {
    json!({"http": http, "admit_all": true, "timeout_ms": 5000})
}

fn server_name(server: usize) -> String {
    format!("store-{}", server + 1)
}

/// Fails if the boxes would need ports above 65535.
pub(crate) fn check_ports(servers: usize, base_port: u16) -> anyhow::Result<()> {
    let boxes = u16::try_from(servers + 1)?;
    let base_port_max = (u16::MAX - CONTROL_PORT_ABOVE).saturating_sub(boxes - 1);
    ensure!(
        (1..=base_port_max).contains(&base_port),
        "--base-port {base_port}: expected 1 to {base_port_max}, since each of {boxes} boxes needs one port \
         from there upwards and a control port {CONTROL_PORT_ABOVE} higher"
    );
    Ok(())
}

fn on_loopback(base_port: u16, number: usize) -> SocketAddr {
    let number = u16::try_from(number).expect("there are few boxes");
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), base_port + number)
}

/// The name of the clients' box.
const CLIENTS: &str = "clients";
