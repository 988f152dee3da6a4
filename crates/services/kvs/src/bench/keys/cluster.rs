//! Starts three servers of one system on loopback, each with a data folder.

use std::fmt;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clap::ValueEnum;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::bench::groups::{Folder, Group, start_quietly};
use ovid_testbed::bench::system::Ports;
use ovid_testbed::sim::layout::Layout;
use serde_json::json;

use super::Options;
use crate::bench::store::addresses;
use crate::http_client::Connection;
use crate::reload::retry;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum System {
    Consul,
    Gossip,
    Kvs,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["consul", "gossip", "kvs"][*self as usize])
    }
}

pub(super) struct Cluster {
    pub(super) http: Vec<SocketAddr>,
    processes: Vec<Group>,
    _folder: Folder,
}

/// The addresses of the three servers.
struct Addresses<'a> {
    peers: &'a [SocketAddr],
    http: &'a [SocketAddr],
    /// Consul's RPC port, the daemon's DNS port or the box's control port.
    other: &'a [SocketAddr],
}

impl Cluster {
    pub(super) fn start(system: System, options: &Options, ports: Ports) -> anyhow::Result<Self> {
        let folder = Folder::create_in(&options.data, "ovid-bench-keys")?;
        let own = addresses(ports.link_base.saturating_add(6 * system as u16), 6)?;
        let other = addresses(ports.master_base.saturating_add(3 * system as u16), 3)?;
        let at = Addresses { peers: &own[..3], http: &own[3..], other: &other };
        let (mut processes, log) = (Vec::new(), |server: usize| folder.path().join(format!("{server}.log")));
        for server in 0..3 {
            let data = folder.path().join(server.to_string());
            let mut command = match system {
                System::Consul => consul(&options.consul, &at, server, &data)?,
                System::Gossip => gossip(&at, server, &data)?,
                System::Kvs => kvs(&at, server, &data)?,
            };
            processes.push(start_quietly(&mut command, File::create(log(server))?)?);
        }
        for (server, process) in processes.iter().enumerate() {
            let probe = || match process.leader_end() {
                Some(end) => Ok(Err(anyhow!("a server {end}: {}", fs::read_to_string(log(server))?.trim()))),
                None => check_ready(system, at.http[server]).map(Ok),
            };
            retry(Instant::now() + TIMEOUT, probe)??;
        }
        Ok(Self { http: at.http.to_vec(), processes, _folder: folder })
    }

    pub(super) fn groups(&self) -> Vec<i32> {
        self.processes.iter().map(Group::pgid).collect()
    }
}

fn check_ready(system: System, at: SocketAddr) -> anyhow::Result<()> {
    let mut connection = Connection::open(at, TIMEOUT)?;
    // Skip this check for the store, which lacks the endpoint and starts with all three voters.
    if system != System::Kvs {
        let (_, peers) = connection.ask("GET", "/v1/status/peers", &[])?;
        let peers: Vec<String> = serde_json::from_slice(&peers).context("cannot parse the list of voters")?;
        ensure!(peers.len() == 3, "expected 3 voters, but found {peers:?}");
    }
    let (status, body) = connection.ask("PUT", "/v1/kv/ready", &[])?;
    ensure!(body.trim_ascii_end() == b"true", "a put gets {status} {}", String::from_utf8_lossy(&body));
    Ok(())
}

fn consul(program: &Path, at: &Addresses<'_>, server: usize, data: &Path) -> anyhow::Result<Command> {
    let settings = json!({
        "server": true, "bootstrap_expect": 3, "node_name": format!("n{server}"), "data_dir": data,
        "bind_addr": at.peers[server].ip(), "retry_join": at.peers, "retry_interval": "1s",
        "ports": {
            "serf_lan": at.peers[server].port(), "http": at.http[server].port(),
            "server": at.other[server].port(), "serf_wan": -1, "dns": -1, "grpc": -1,
        },
        "limits": {"http_max_conns_per_client": 4096},
        "disable_update_check": true, "log_level": "err",
    });
    let path = data.with_extension("json");
    fs::write(&path, settings.to_string())?;
    let mut command = Command::new(program);
    command.args(["agent", "-config-file"]).arg(path);
    Ok(command)
}

fn gossip(at: &Addresses<'_>, server: usize, data: &Path) -> anyhow::Result<Command> {
    let (peer, http, dns) = (at.peers[server], at.http[server], at.other[server]);
    let flags =
        format!("--name n{server} --bind {} --port {} --http {http} --dns {dns}", peer.ip(), peer.port());
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["gossip", "serve", "--voters", "3", "--key", GOSSIP_KEY]).args(flags.split(' '));
    command.arg("--data").arg(data);
    if server > 0 {
        command.arg("--join").arg(at.peers[0].to_string());
    }
    Ok(command)
}

fn kvs(at: &Addresses<'_>, server: usize, data: &Path) -> anyhow::Result<Command> {
    let (mut file, path) = (BoxesFile::default(), data.with_extension("json"));
    let layout = Layout { boxes: at.peers.to_vec(), drain: Vec::new(), replicas: 3, shards: 1 };
    file.set("store", layout.entry(&json!({"http": at.http})));
    at.peers.iter().zip(at.other).for_each(|(on, control)| file.settings(*on, *control, None));
    file.write(&path)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["grid", "run"]).arg(path).arg(at.peers[server].to_string());
    command.arg("--data").arg(data);
    Ok(command)
}

/// The daemons listen only on loopback, so their key need not be secret.
const GOSSIP_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const TIMEOUT: Duration = Duration::from_secs(60);
