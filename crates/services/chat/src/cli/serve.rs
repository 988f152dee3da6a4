//! `ovid chat serve`: runs one chat server.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use log::warn;
use ovid_agent::{Registry, private};
use ovid_grid::grid::{RunArgs, read_as, run_box};
use ovid_grid::nodes::{ServeOptions, address_of, configuration_of, resolve_all};
use ovid_server::cli::names::resolve_own_address;
use ovid_server::config::{AgentId, Configuration, Nodes};

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The nodes file, which lists the servers of the cluster, in JSON or TOML
    #[arg(long, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
    /// The id of this server in the nodes file
    #[arg(long, value_name = "ID")]
    id: String,
    /// The folder for persistent data [default: ovid-data]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Also serve the legacy client of the 2017 chat, which has no passwords: anyone with that client can use
    /// any name registered through it
    #[arg(long)]
    class_client_quirks: bool,
    /// Also serve IRC clients on this port of 127.0.0.1, or on this address
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    irc: Option<SocketAddr>,
    /// Also serve the web page and the HTTP API on this port of 127.0.0.1, or on this address
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address)]
    http: Option<SocketAddr>,
    /// Allow unencrypted connections outside loopback, for trusted networks; otherwise the nodes file has to
    /// set "tls"
    #[arg(long)]
    plain: bool,
    /// Log more to standard error: -v logs agents and boxes, -vv each message, -vvv raw bytes; `RUST_LOG`
    /// overrides it
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    die_with_parent: bool,
}

pub(super) fn run(args: &ServeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(args.verbose);
    let nodes = read_as(&args.nodes, super::nodes_file::read)?;
    let Some(own) = nodes.nodes.iter().find(|node| node.id == args.id) else {
        let known: Vec<&str> = nodes.nodes.iter().map(|node| node.id.as_str()).collect();
        bail!("{} names no server {:?}; it names {}", args.nodes.display(), args.id, known.join(", "));
    };
    if let Some(exposure) = nodes.cluster_secret.as_ref().and_then(|_| private::exposure(&args.nodes)) {
        warn!("chat: \"clusterSecret\" gives access to every user's messages, and {exposure}");
    }
    // Whether encryption is required depends on this server's IP address, so resolve its host name first.
    resolve_own_address(SocketAddr::new(address_of(&own.host)?, own.internal_port));
    let options = ServeOptions { quirks: args.class_client_quirks, plain: args.plain };
    check_encryption(&args.nodes, &nodes, args.plain)?;
    let mut configuration = configuration_of(&args.nodes, &nodes, options, registry)?;
    let agent = Nodes::agent(&args.id).parse::<AgentId>()?;
    for (attribute, at) in [("irc", args.irc), ("http", args.http)] {
        let Some(at) = at else { continue };
        let is_open = !at.ip().is_loopback() && own.tls.is_none() && !args.plain;
        ensure!(
            !is_open,
            "{at} can be reached from other machines, and passwords are not encrypted there: \
             set \"tls\" in {} to a certificate, or pass --plain if the network is trusted",
            args.nodes.display()
        );
        serve_also(&mut configuration, &agent, attribute, at);
    }
    let on = configuration.agents.get(&agent).context("every server has an agent")?.on;
    let mut run = RunArgs::plain(args.nodes.clone(), on);
    run.data.clone_from(&args.data);
    run.die_with_parent = args.die_with_parent;
    run_box(&run, configuration, registry)
}

/// Parses the value of `--irc` or `--http`. A bare port means 127.0.0.1.
fn address(text: &str) -> Result<SocketAddr, String> {
    let address = match text.parse::<u16>() {
        Ok(port) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port),
        Err(_) => {
            text.parse().map_err(|_| "expected a port, or an address with a port such as 10.0.0.1:6667")?
        }
    };
    if address.port() == 0 { Err("expected a port above 0".to_owned()) } else { Ok(address) }
}

/// Configures a server to also serve IRC clients (`irc`) or browsers (`http`).
pub(super) fn serve_also(
    configuration: &mut Configuration,
    agent: &AgentId,
    attribute: &str,
    at: SocketAddr,
) {
    if let Some(entry) = configuration.agents.get_mut(agent) {
        entry.attrs.0.insert(attribute.to_owned(), at.to_string().into());
    }
}

/// Fails if traffic would leave this machine unencrypted without `--plain`. The box would refuse that too,
/// but in the terms of a grid's configuration.
fn check_encryption(file: &Path, nodes: &Nodes, plain: bool) -> anyhow::Result<()> {
    let file = file.display();
    if plain {
        return Ok(());
    }
    let hosts: anyhow::Result<BTreeSet<IpAddr>> =
        nodes.nodes.iter().map(|node| address_of(&node.host)).collect();
    let places = resolve_all(&hosts?);
    // Ignore hosts that do not resolve yet, because they must not prevent this server from starting.
    let elsewhere = nodes.nodes.iter().find(|node| {
        let at = address_of(&node.host).ok().and_then(|host| places.get(&host));
        at.and_then(|at| at.first()).is_some_and(|ip| !ip.is_loopback())
    });
    let Some(node) = elsewhere else { return Ok(()) };
    if node.tls.is_none() {
        bail!(
            "{file}: {} is not a loopback address, and server and client traffic is not encrypted: \
             set \"tls\" in that file to a certificate (`ovid cert` creates one), \
             or pass --plain if the network is trusted",
            node.host
        );
    }
    if (nodes.secret.is_some() || nodes.cluster_secret.is_some()) && nodes.discovery_port.is_some() {
        bail!(
            "{file} enables discovery, whose datagrams are not encrypted: \
             an eavesdropper learns the secrets that they contain; \
             remove \"discoveryPort\" and \"ask\" to disable discovery, or pass --plain if the network is trusted"
        );
    }
    Ok(())
}
