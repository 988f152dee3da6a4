//! A chat cluster as an operator runs it: a nodes file, and `ovid chat serve` for each server.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use ovid_chat::proto::network_discovery_packet::{Mode, Sender};
use ovid_chat::proto::route::{Path, Payload};
use ovid_chat::proto::{NetworkDiscoveryPacket, Route};
use prost::Message as _;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::server::replicated::wait_for_leader;
use crate::support::{Master, Process, Run, free_ports, localhost, ovid, replace_file, temp_dir, wait_until};

/// The secret that clients need for discovery.
pub(crate) const SECRET: &str = "sesame";

/// The servers of a cluster.
pub(crate) struct Nodes {
    servers: Vec<Server>,
    folder: TempDir,
    tag: String,
    discovery: SocketAddr,
    /// Additional fields of the nodes file.
    more: Value,
    /// Environment variables for the servers.
    pub(crate) variables: Vec<(&'static str, String)>,
}

struct Server {
    internal: u16,
    client: u16,
    running: Option<Process>,
}

impl Nodes {
    /// A cluster of `count` servers on free ports. The servers are not started.
    pub(crate) fn new(tag: &str, count: u16) -> Self {
        let folder = temp_dir();
        // `free_ports` reserves two ranges. The default control ports fall into the upper one, so all other
        // ports come from the lower one.
        let (base, _) = free_ports(2 * count + 1);
        let server =
            |number| Server { internal: base + number, client: base + count + number, running: None };
        Self {
            folder,
            tag: tag.to_owned(),
            servers: (0..count).map(server).collect(),
            discovery: localhost(base + 2 * count),
            more: json!({}),
            variables: Vec::new(),
        }
    }

    /// Sets additional fields of the nodes file, for servers that are started from now on.
    pub(crate) fn set_more(&mut self, more: Value) {
        self.more = more;
    }

    /// Changes a server's client port. The change takes effect at its next start.
    pub(crate) fn move_clients(&mut self, number: usize) {
        let (_, client) = free_ports(1);
        self.servers[number].client = client;
    }

    /// Writes the nodes file, and returns its path.
    pub(crate) fn write(&self) -> PathBuf {
        let node = |(number, server): (usize, &Server)| {
            let (internal, client) = (server.internal, server.client);
            json!({"id": number, "host": "127.0.0.1", "internalPort": internal, "clientPort": client})
        };
        let mut file = json!({
            "groupTag": self.tag,
            "secret": SECRET,
            "clusterSecret": "known only to servers",
            "accounts": {"registration": "open", "groupInvitations": false},
            "discoveryPort": self.discovery.port(),
            "nodes": self.servers.iter().enumerate().map(node).collect::<Vec<_>>(),
        });
        for (name, value) in self.more.as_object().expect("an object") {
            file[name] = value.clone();
        }
        let path = self.folder.path().join("nodes.conf");
        replace_file(&path, &file.to_string());
        path
    }

    /// Starts a server with its stored data.
    pub(crate) fn start(&mut self, number: usize) {
        let nodes = self.write();
        let stderr = File::options().create(true).append(true).open(self.log_path(number));
        let mut command = ovid(&["chat", "serve", "-v", "--id", &number.to_string()]);
        command.arg("--nodes").arg(nodes);
        command.arg("--data").arg(self.folder.path().join("data")).envs(self.variables.clone());
        command.stdout(Stdio::null()).stderr(stderr.expect("a file"));
        self.servers[number].running = Some(command.start());
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.servers.len()).for_each(|number| self.start(number));
    }

    pub(crate) fn kill(&mut self, number: usize) {
        self.servers[number].running.take().expect("it was started");
    }

    /// The data folder of a server.
    pub(crate) fn data(&self, number: usize) -> PathBuf {
        self.folder.path().join("data").join(format!("{}-{number}", self.tag))
    }

    fn log_path(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("{number}.log"))
    }

    /// The log of a server, over all its restarts.
    pub(crate) fn log_of(&self, number: usize) -> String {
        fs::read_to_string(self.log_path(number)).expect("it was started")
    }

    /// The address that clients of a server connect to.
    pub(crate) fn at(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.servers[number].client)
    }

    /// The address for discovery requests.
    pub(crate) fn discovery(&self) -> SocketAddr {
        self.discovery
    }

    fn running(&self) -> Vec<usize> {
        let is_running = |number: &usize| self.servers[*number].running.is_some();
        (0..self.servers.len()).filter(is_running).collect()
    }

    /// Waits until all running servers agree on a running leader, and returns it.
    pub(crate) fn leader(&self) -> usize {
        let running = self.running();
        let session = |number: &usize| {
            // The default control port of a server's box.
            let mut session = Master::connect(self.servers[*number].internal + 10_000);
            wait_until("the agent is there", || {
                session.ask(&format!("attach chat-{number}")).starts_with("attached")
            });
            session
        };
        wait_for_leader(running.iter().map(session).collect(), "chat-", &running)
    }

    /// Sends a client's discovery request from this socket, and returns the server in the answer, if one
    /// comes soon.
    pub(crate) fn ask_for_server(&self, socket: &UdpSocket, node_address: &str) -> Option<String> {
        let packet = NetworkDiscoveryPacket {
            mode: Mode::Request.into(),
            sender: Sender::EndUserClient.into(),
            node_address: node_address.to_owned(),
            node_port: 1,
            secret: SECRET.to_owned(),
            ..NetworkDiscoveryPacket::default()
        };
        let payload = Some(Payload::NetworkDiscoveryPacket(packet));
        let question = Route { id: 7, path: Path::NetworkDiscovery.into(), payload, ..Route::default() };
        // An error is ignored: it can come from an earlier request, sent before the port was open.
        let _ = socket.send_to(&question.encode_to_vec(), self.discovery);
        self.answer_on(socket)
    }

    /// The server in the next answer on this socket, if one comes soon.
    pub(crate) fn answer_on(&self, socket: &UdpSocket) -> Option<String> {
        let mut bytes = [0; 2048];
        let count = socket.recv(&mut bytes).ok()?;
        let answer = Route::decode(&bytes[..count]).expect("a Route");
        let Route { id: 7, payload: Some(Payload::NetworkDiscoveryPacket(packet)), .. } = answer else {
            panic!("{answer:?}");
        };
        assert_eq!((packet.mode(), packet.group_tag()), (Mode::Response, self.tag.as_str()));
        Some(format!("{}:{}", packet.node_address, packet.node_port))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for number in 0..self.servers.len() {
                let log = fs::read_to_string(self.log_path(number)).unwrap_or_default();
                eprintln!("server {number} of {}:\n{log}", self.tag);
            }
        }
    }
}

/// A socket with a read timeout of 100 ms.
pub(crate) fn socket_at(ip: Ipv4Addr, port: u16) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind((ip, port))?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    Ok(socket)
}
