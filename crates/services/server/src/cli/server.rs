//! `ovid server`: one server of a lab. It runs the chat room lab, unless `--lab` selects another one.

#[cfg(feature = "boxes")]
mod lab;
#[cfg_attr(not(feature = "boxes"), path = "server/roles/absent.rs")]
mod roles;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use log::info;
use ovid_agent::Registry;
use ovid_agent::grid::{Grid, LINK_BASE_DEFAULT, ServerId, check_master_port};

use self::roles::{Role, RoleArgs};
use super::names::parse_address;
use crate::reactor::{ListenAddresses, Reactor};
use crate::server::{LinkSettings, ReplyFraming, Roster, Settings};

/// The minimum for `--line-bytes-max`: the data of one socket read must fit.
const LINE_BYTES_MIN: u64 = 64 * 1024;

#[derive(Debug, Args)]
pub struct ServerArgs {
    /// The server's id, 0 to N - 1
    id: u16,
    /// The number of servers in the grid
    n: u16,
    /// The port that masters (test drivers and other clients that send commands) connect to, 10000 or more
    port: u16,
    /// The lab to run: chatroom, or the agent type of another lab
    #[arg(long, default_value = CHATROOM, value_name = "NAME")]
    lab: String,
    /// With --lab: inject this bug, to imitate a wrong submission
    #[arg(long, value_name = "WHAT")]
    mistake: Option<String>,
    /// The port that server 0 listens on for other servers; server i uses this port + i
    #[arg(long, default_value_t = LINK_BASE_DEFAULT, value_name = "PORT")]
    link_base: u16,
    /// The address to listen on for other servers
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    bind: IpAddr,
    /// The address to listen on for masters
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    master_bind: IpAddr,
    /// Admit every user and machine that can reach the ports. By default, only this user and root may be
    /// masters, and on loopback only they may open links
    #[arg(long)]
    admit_all: bool,
    /// The address of server ID, if it differs from --bind and --link-base + ID; can be repeated
    #[arg(long = "peer", value_name = "ID=HOST:PORT", value_parser = parse_peer)]
    peers: Vec<(u16, SocketAddr)>,
    /// Also read master commands from standard input (the default in the foreground of a terminal)
    #[arg(long, overrides_with = "no_stdin")]
    stdin: bool,
    /// Do not read standard input
    #[arg(long, overrides_with = "stdin")]
    no_stdin: bool,
    /// How replies to a master are delimited
    #[arg(long, value_enum, default_value_t = Framing::Newline)]
    reply_framing: Framing,
    /// Write a trace to DIR/server-ID-PID.jsonl, for `ovid trace`
    #[arg(long, value_name = "DIR", env = "OVID_TRACE_DIR")]
    trace_dir: Option<PathBuf>,
    /// Log more to standard error: -v for master commands, roles and membership, -vv for each message, -vvv
    /// for bytes; `RUST_LOG` overrides this
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// The interval between heartbeats, in milliseconds; doubled while other traffic flows
    #[arg(long, default_value_t = 240, value_name = "MS", value_parser = clap::value_parser!(u64).range(10..=240))]
    #[arg(help_heading = "Timeouts and limits")]
    heartbeat_ms: u64,
    /// The time without traffic after which a server is suspected to have failed, in milliseconds
    #[arg(long, default_value_t = 800, value_name = "MS", value_parser = clap::value_parser!(u64).range(20..=3_600_000))]
    #[arg(help_heading = "Timeouts and limits")]
    silence_ms_max: u64,
    /// The maximum length of a line, in bytes
    #[arg(long, default_value_t = 1 << 20, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(LINE_BYTES_MIN..=1 << 30))]
    #[arg(help_heading = "Timeouts and limits")]
    line_bytes_max: u64,
    /// The maximum size of the message log, in bytes
    #[arg(long, default_value_t = 1 << 30, value_name = "BYTES")]
    #[arg(help_heading = "Timeouts and limits")]
    log_bytes_max: u64,
    /// The maximum size of the send queue to one server, in bytes; a link whose queue is full is closed
    #[arg(long, default_value_t = 64 << 20, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(8 << 20..))]
    #[arg(help_heading = "Timeouts and limits")]
    queue_bytes_max: u64,
    /// The maximum number of connected masters
    #[arg(long, default_value_t = 256, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=65_536))]
    #[arg(help_heading = "Timeouts and limits")]
    masters_max: u64,
    #[command(flatten)]
    role: RoleArgs,
}

/// The agent types of a lab. `--lab` accepts either of them.
#[derive(Debug)]
pub struct Lab {
    /// The agent type of the servers, which is also the name of the lab.
    pub servers: &'static str,
    /// The agent type of the clients, if the lab has client processes. Like the servers, the clients take
    /// commands from the master.
    pub clients: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Framing {
    /// Each reply ends with a newline
    Newline,
    /// Each reply starts with its length and a dash, as in the lab's 2018 edition
    Length,
}

pub fn run(args: &ServerArgs, labs: &'static [Lab], registry: &Registry) -> anyhow::Result<ExitCode> {
    super::start_log(args.verbose);
    let role = Role::choose(args, labs, registry)?;
    let grid = role.grid(args)?;
    let listen_addresses = ListenAddresses {
        links: SocketAddr::new(args.bind, grid.link_port(grid.id())),
        masters: Some(SocketAddr::new(args.master_bind, check_master_port(args.port)?)),
    };
    let mut settings = settings(args, grid)?;
    let role = role.prepare(args, grid, &mut settings, registry)?;
    // Reserve file descriptors for the links to other servers. An overlay needs no reservation, because its
    // links count against the limit for agents' connections.
    let linked = if args.role.overlay { 0 } else { usize::from(args.n) };
    let settings = super::files::fit_limit(settings, linked)?;
    let log_bytes_max = usize::try_from(args.log_bytes_max).context("--log-bytes-max")?;
    let mut reactor = Reactor::new(&listen_addresses)?;
    if !args.admit_all {
        reactor.reserve_lab_for_owner(args.bind.to_canonical().is_loopback() && args.role.peers_stay_open());
    }
    if let Some(folder) = &args.trace_dir {
        let name = format!("server-{}-{}.jsonl", args.id, std::process::id());
        let server = role.name().unwrap_or_else(|| args.id.to_string());
        super::write_trace(&mut reactor, &folder.join(name), &server)?;
    }
    let mut server = role.start(args, grid, settings, log_bytes_max, &mut reactor)?;
    info!(
        "server: started id={} n={} links={} masters={}:{}",
        args.id, args.n, listen_addresses.links, args.master_bind, args.port
    );
    if args.stdin || (!args.no_stdin && super::in_foreground()) {
        reactor.open_console(&mut server)?;
    }
    super::run_server(&mut reactor, &mut server)
}

fn settings(args: &ServerArgs, grid: Grid) -> anyhow::Result<Settings> {
    if args.silence_ms_max <= args.heartbeat_ms {
        bail!(
            "--silence-ms-max {} must be greater than --heartbeat-ms {}",
            args.silence_ms_max,
            args.heartbeat_ms
        );
    }
    if args.line_bytes_max > args.queue_bytes_max / 2 {
        bail!(
            "--line-bytes-max {} is more than half of --queue-bytes-max {}: a line of that length would \
             drop every link",
            args.line_bytes_max,
            args.queue_bytes_max
        );
    }
    let addresses = addresses(args, grid)?;
    Ok(Settings {
        links: LinkSettings {
            roster: Roster::lab(grid, addresses),
            heartbeat: Duration::from_millis(args.heartbeat_ms),
            silence_max: Duration::from_millis(args.silence_ms_max),
            line_bytes_max: usize::try_from(args.line_bytes_max).context("--line-bytes-max")?,
            queue_bytes_max: usize::try_from(args.queue_bytes_max).context("--queue-bytes-max")?,
            strangers_max: if args.role.overlay { 0 } else { STRANGERS_MAX.max(usize::from(args.n)) },
        },
        reply_framing: match args.reply_framing {
            Framing::Newline => ReplyFraming::Newline,
            Framing::Length => ReplyFraming::Length,
        },
        masters_max: usize::try_from(args.masters_max).context("--masters-max")?,
        connections_max: if args.role.overlay { OVERLAY_CONNECTIONS_MAX } else { 0 },
        tracing: args.trace_dir.is_some(),
    })
}

/// The connection limit of an overlay server. It covers neighbours, temporary connections to other servers,
/// and connections that have not completed the handshake.
const OVERLAY_CONNECTIONS_MAX: usize = 4096;

/// The default for `--lab`.
const CHATROOM: &str = "chatroom";

/// The address of each server. This server's address is included only if `--peer` gives it.
fn addresses(args: &ServerArgs, grid: Grid) -> anyhow::Result<BTreeMap<ServerId, SocketAddr>> {
    let host = local_host_of(args.bind);
    let mut addresses: BTreeMap<ServerId, SocketAddr> =
        grid.others().map(|peer| (peer, SocketAddr::new(host, grid.link_port(peer)))).collect();
    for (id, address) in &args.peers {
        if !grid.holds(ServerId(*id)) {
            bail!("--peer {id}={address}: server id {id} is not below the number of servers, {}", args.n);
        }
        // An entry for this server is allowed, so that all servers can be started with the same list.
        addresses.insert(ServerId(*id), *address);
    }
    Ok(addresses)
}

/// The address at which local processes reach a server bound to `address`: loopback for a wildcard address.
fn local_host_of(address: IpAddr) -> IpAddr {
    match address {
        address if !address.is_unspecified() => address,
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(_) => IpAddr::V6(std::net::Ipv6Addr::LOCALHOST),
    }
}

fn parse_peer(text: &str) -> Result<(u16, SocketAddr), String> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT")?;
    let id = id.parse().map_err(|_| format!("{id:?} is not a server id"))?;
    parse_address(address).map(|address| (id, address))
}

/// The limit on connections whose peer has not yet identified itself. If the grid has more servers than this,
/// the limit is the number of servers.
const STRANGERS_MAX: usize = 256;
