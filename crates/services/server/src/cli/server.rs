//! `ovid server`: one server of a lab. It runs the chat room lab, unless `--lab` selects another one.

mod lab;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use log::{info, warn};
use ovid_agent::Registry;
use ovid_agent::grid::{BoxAddress, Grid, LINK_BASE_DEFAULT, ServerId, check_master_port, hosts};
use ovid_overlay::{Dialect, Options};

pub use self::lab::Lab;
use self::lab::LabProcess;
use super::names::{parse_address, resolve_host, resolve_own_address};
use super::overlay::{OverlayOptions, Wire};
use crate::reactor::{ListenAddresses, Reactor};
use crate::server::{LinkSettings, OverlaySetup, ReplyFraming, Roster, Server, Settings};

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
    /// Connect to a few servers instead of all and forward messages between them, for grids of hundreds of
    /// servers
    #[arg(long, help_heading = "Overlay")]
    overlay: bool,
    /// With --overlay: a server to join through; can be repeated [default: the other servers of the grid,
    /// from 0 on]
    #[arg(long = "join", value_name = "HOST:PORT", requires = "overlay", value_parser = parse_address)]
    #[arg(help_heading = "Overlay")]
    contacts: Vec<SocketAddr>,
    /// With --overlay: the address that other servers use to reach this one, if it differs from --bind
    #[arg(long, value_name = "HOST[:PORT]", requires = "overlay", value_parser = parse_host)]
    #[arg(help_heading = "Overlay")]
    advertise: Option<(IpAddr, Option<u16>)>,
    /// With --overlay: the protocol between servers
    #[arg(long, value_enum, default_value = "own", requires = "overlay")]
    #[arg(help_heading = "Overlay")]
    wire: Wire,
    #[command(flatten)]
    options: OverlayOptions,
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
    let lab = lab(args, labs, registry)?;
    let grid = match &lab {
        Some(process) => process.grid(args.link_base)?,
        None => Grid::new(args.id, args.n, args.link_base)?,
    };
    let listen_addresses = ListenAddresses {
        links: SocketAddr::new(args.bind, grid.link_port(grid.id())),
        masters: Some(SocketAddr::new(args.master_bind, check_master_port(args.port)?)),
    };
    let mut settings = settings(args, grid)?;
    let lab = lab.map(|process| {
        let mut addresses = addresses(args, grid)?;
        let own = SocketAddr::new(local_host_of(args.bind), listen_addresses.links.port());
        addresses.entry(grid.id()).or_insert(own);
        let (setup, agent) = process.setup(grid, &addresses, registry, seed(args))?;
        settings.links.roster = Roster::of_box(setup.address);
        anyhow::Ok((setup, agent))
    });
    let lab = lab.transpose()?;
    // Reserve file descriptors for the links to other servers. An overlay needs no reservation, because its
    // links count against the limit for agents' connections.
    let linked = if args.overlay { 0 } else { usize::from(args.n) };
    let settings = super::files::fit_limit(settings, linked)?;
    let log_bytes_max = usize::try_from(args.log_bytes_max).context("--log-bytes-max")?;
    let mut reactor = Reactor::new(&listen_addresses)?;
    if let Some(folder) = &args.trace_dir {
        let name = format!("server-{}-{}.jsonl", args.id, std::process::id());
        let server = lab.as_ref().map_or_else(|| args.id.to_string(), |(setup, _)| setup.address.to_string());
        super::write_trace(&mut reactor, &folder.join(name), &server)?;
    }
    if !args.overlay && args.options.options()? != Options::default() {
        bail!("overlay options need --overlay");
    }
    let mut server = if let Some((setup, agent)) = lab {
        reactor.keep_logs_in(setup.configuration.settings_of(setup.address).data.into());
        Server::of_lab_agent(settings, setup, &agent, reactor.now())
    } else if args.overlay {
        let (settings, setup) = overlay(args, settings, grid)?;
        Server::of_overlay(settings, setup, log_bytes_max, reactor.now())
    } else {
        Server::lab(settings, log_bytes_max, reactor.now())
    };
    info!(
        "server: started id={} n={} links={} masters={}:{}",
        args.id, args.n, listen_addresses.links, args.master_bind, args.port
    );
    if args.stdin || (!args.no_stdin && super::in_foreground()) {
        reactor.open_console(&mut server)?;
    }
    super::run_server(&mut reactor, &mut server)
}

/// The lab process to run, or `None` for the chat room.
fn lab(args: &ServerArgs, labs: &'static [Lab], registry: &Registry) -> anyhow::Result<Option<LabProcess>> {
    if args.lab == CHATROOM {
        if args.mistake.is_some() {
            bail!("--mistake needs --lab");
        }
        return Ok(None);
    }
    if args.overlay {
        bail!("--overlay is for the chatroom, not for --lab {}", args.lab);
    }
    LabProcess::new(&args.lab, (args.id, args.n), args.mistake.as_deref(), labs, registry).map(Some)
}

/// A seed that is different at each start and on each server.
fn seed(args: &ServerArgs) -> u64 {
    let now = super::unix_time().as_nanos() & u128::from(u64::MAX);
    u64::try_from(now).unwrap_or_default() ^ u64::from(args.id)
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
            strangers_max: if args.overlay { 0 } else { STRANGERS_MAX.max(usize::from(args.n)) },
        },
        reply_framing: match args.reply_framing {
            Framing::Newline => ReplyFraming::Newline,
            Framing::Length => ReplyFraming::Length,
        },
        masters_max: usize::try_from(args.masters_max).context("--masters-max")?,
        connections_max: if args.overlay { OVERLAY_CONNECTIONS_MAX } else { 0 },
        tracing: args.trace_dir.is_some(),
    })
}

/// Builds the settings and the setup for a lab server that joins an overlay.
fn overlay(
    args: &ServerArgs,
    mut settings: Settings,
    grid: Grid,
) -> anyhow::Result<(Settings, OverlaySetup)> {
    let addresses = addresses(args, grid)?;
    let address = BoxAddress::new(advertised(args, addresses.get(&grid.id()).copied(), grid)?);
    let contacts: Vec<BoxAddress> = if args.contacts.is_empty() {
        grid.others().filter_map(|peer| addresses.get(&peer)).map(|at| BoxAddress::new(*at)).collect()
    } else {
        args.contacts.iter().map(|at| BoxAddress::new(*at)).collect()
    };
    let options = Options { dialect: args.wire.into(), ..args.options.options()? };
    if options.dialect == Dialect::GenHypar
        && let Some(address) =
            contacts.iter().chain([&address]).find(|address| address.ip().is_ipv6() && !address.is_named())
    {
        bail!(
            "{address}: --wire gen_hypar supports only IPv4 addresses; see --bind, --advertise, \
             --peer and --join"
        );
    }
    // An overlay server does not link to all other servers, and its membership protocol sends its own
    // heartbeats. So give the link manager no peers and very long timer periods.
    settings.links.roster = Roster::of_box(address);
    settings.links.heartbeat = OVERLAY_PERIOD;
    settings.links.silence_max = OVERLAY_PERIOD * 2;
    let incarnation = u64::try_from(super::unix_time().as_millis()).unwrap_or(u64::MAX);
    Ok((settings, OverlaySetup { grid, address, contacts, options, incarnation, seed: seed(args) }))
}

/// The address that other servers of an overlay use to reach this one. If no address is given and the server
/// listens on a wildcard address, the result is the local address that it would use to send to its first
/// reachable contact.
fn advertised(args: &ServerArgs, given: Option<SocketAddr>, grid: Grid) -> anyhow::Result<SocketAddr> {
    let port = grid.link_port(grid.id());
    let advertised =
        args.advertise.map(|(ip, own_port)| SocketAddr::new(ip, own_port.unwrap_or(port))).or(given);
    if let Some(advertised) = advertised {
        let own = resolve_own_address(advertised);
        if own.ip().is_unspecified() || own.port() == 0 {
            bail!("other servers cannot reach this server at {own}");
        }
        info!("overlay: advertising {own} to other servers");
        return Ok(own);
    }
    if !args.bind.is_unspecified() {
        info!("overlay: advertising {}:{port} to other servers", args.bind);
        return Ok(SocketAddr::new(args.bind, port));
    }
    let contacts: Vec<SocketAddr> =
        args.contacts.iter().copied().chain(args.peers.iter().map(|(_, at)| *at)).collect();
    let ip = match contacts.iter().find_map(|contact| local_address_to(*contact, args.bind)) {
        Some(ip) => ip,
        None if contacts.is_empty() => local_host_of(args.bind),
        None => bail!(
            "with --bind {}, the address to advertise to other servers is unknown, and no contact can be resolved now: \
             set it with --advertise HOST",
            args.bind
        ),
    };
    let own = SocketAddr::new(ip, port);
    if ip.is_loopback() {
        warn!(
            "overlay: advertising {own} to other servers, which only this machine can reach; \
             --advertise HOST sets another address"
        );
    } else {
        warn!("overlay: advertising {own} to other servers; --advertise HOST sets another address");
    }
    Ok(own)
}

/// The local address from which this machine would send to `contact`. Only addresses that a socket bound to
/// `bind` would listen on are considered. Sends no packets.
fn local_address_to(contact: SocketAddr, bind: IpAddr) -> Option<IpAddr> {
    let from = |to: IpAddr| {
        let socket =
            UdpSocket::bind((if to.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { bind }, 0)).ok()?;
        socket.connect((to, contact.port())).ok()?;
        socket.local_addr().ok().map(|own| own.ip().to_canonical())
    };
    let reachable = |to: &IpAddr| to.is_ipv4() || bind.is_ipv6();
    resolve_host(contact.ip()).into_iter().filter(reachable).find_map(from)
}

/// The link manager's heartbeat interval on an overlay, where it has no links to maintain.
const OVERLAY_PERIOD: Duration = Duration::from_secs(60 * 60);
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

/// Parses a host, with or without a port.
fn parse_host(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    match (hosts::address_of(bare), hosts::socket_of(text)) {
        (Some(ip), _) => Ok((ip, None)),
        (None, Some(address)) => Ok((address.ip(), Some(address.port()))),
        (None, None) => Err("expected a host, or HOST:PORT".to_owned()),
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
