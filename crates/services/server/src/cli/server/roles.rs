//! Chooses and starts a server's role: the chat room, the chat room on an overlay, or another lab.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use log::{info, warn};
use ovid_agent::Registry;
use ovid_agent::grid::{BoxAddress, Grid, hosts};
use ovid_overlay::{Dialect, Options};

use super::lab::LabProcess;
use super::{CHATROOM, Lab, ServerArgs, addresses, local_host_of};
use crate::cli::names::{parse_address, resolve_host, resolve_own_address};
use crate::cli::overlay::{OverlayOptions, Wire};
use crate::cli::unix_time;
use crate::config::AgentId;
use crate::reactor::Reactor;
use crate::server::{BoxSetup, OverlaySetup, Roster, Server, Settings};

#[derive(Debug, Args)]
pub(super) struct RoleArgs {
    /// Connect to a few servers instead of all and forward messages between them, for grids of hundreds of
    /// servers
    #[arg(long, help_heading = "Overlay")]
    pub(super) overlay: bool,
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
    /// With --overlay: allow a --bind outside loopback, for trusted networks; the overlay is not encrypted
    #[arg(long, requires = "overlay", help_heading = "Overlay")]
    plain: bool,
    #[command(flatten)]
    options: OverlayOptions,
}

impl RoleArgs {
    /// Whether peers keep a connection open until it is accepted. A node of `gen_hypar` sends a reply and
    /// closes at once, and then the kernel cannot tell its user.
    pub(super) fn peers_stay_open(&self) -> bool {
        Dialect::from(self.wire) != Dialect::GenHypar
    }
}

/// The process of a lab other than the chat room, if any.
pub(super) struct Role(Option<LabProcess>);

/// The same lab's box, and its agent.
pub(super) struct Prepared(Option<(BoxSetup<Registry>, AgentId)>);

impl Role {
    pub(super) fn choose(
        args: &ServerArgs,
        labs: &'static [Lab],
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        if args.lab == CHATROOM {
            if args.mistake.is_some() {
                bail!("--mistake needs --lab");
            }
            return Ok(Self(None));
        }
        if args.role.overlay {
            bail!("--overlay is for the chatroom, not for --lab {}", args.lab);
        }
        let process = LabProcess::new(&args.lab, (args.id, args.n), args.mistake.as_deref(), labs, registry)?;
        Ok(Self(Some(process)))
    }

    pub(super) fn grid(&self, args: &ServerArgs) -> anyhow::Result<Grid> {
        Ok(match &self.0 {
            Some(process) => process.grid(args.link_base)?,
            None => Grid::new(args.id, args.n, args.link_base)?,
        })
    }

    pub(super) fn prepare(
        self,
        args: &ServerArgs,
        grid: Grid,
        settings: &mut Settings,
        registry: &Registry,
    ) -> anyhow::Result<Prepared> {
        let Some(process) = self.0 else { return Ok(Prepared(None)) };
        let mut addresses = addresses(args, grid)?;
        let own = SocketAddr::new(local_host_of(args.bind), grid.link_port(grid.id()));
        addresses.entry(grid.id()).or_insert(own);
        let (setup, agent) = process.setup(grid, &addresses, registry, seed(args))?;
        settings.links.roster = Roster::of_box(setup.address);
        Ok(Prepared(Some((setup, agent))))
    }
}

impl Prepared {
    /// The server's name in traces, unless that is its id.
    pub(super) fn name(&self) -> Option<String> {
        self.0.as_ref().map(|(setup, _)| setup.address.to_string())
    }

    pub(super) fn start(
        self,
        args: &ServerArgs,
        grid: Grid,
        settings: Settings,
        log_bytes_max: usize,
        reactor: &mut Reactor,
    ) -> anyhow::Result<Server> {
        if !args.role.overlay && args.role.options.options()? != Options::default() {
            bail!("overlay options need --overlay");
        }
        Ok(if let Some((setup, agent)) = self.0 {
            reactor.keep_logs_in(setup.configuration.settings_of(setup.address).data.into());
            Server::of_lab_agent(settings, setup, &agent, reactor.now())
        } else if args.role.overlay {
            let (settings, setup) = overlay(args, settings, grid)?;
            Server::of_overlay(settings, setup, log_bytes_max, reactor.now())
        } else {
            Server::lab(settings, log_bytes_max, reactor.now())
        })
    }
}

/// A seed that is different at each start and on each server.
fn seed(args: &ServerArgs) -> u64 {
    let now = unix_time().as_nanos() & u128::from(u64::MAX);
    u64::try_from(now).unwrap_or_default() ^ u64::from(args.id)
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

/// Builds the settings and the setup for a lab server that joins an overlay.
fn overlay(
    args: &ServerArgs,
    mut settings: Settings,
    grid: Grid,
) -> anyhow::Result<(Settings, OverlaySetup)> {
    let addresses = addresses(args, grid)?;
    let address = BoxAddress::new(advertised(args, addresses.get(&grid.id()).copied(), grid)?);
    let contacts: Vec<BoxAddress> = if args.role.contacts.is_empty() {
        grid.others().filter_map(|peer| addresses.get(&peer)).map(|at| BoxAddress::new(*at)).collect()
    } else {
        args.role.contacts.iter().map(|at| BoxAddress::new(*at)).collect()
    };
    let options = Options { dialect: args.role.wire.into(), ..args.role.options.options()? };
    if options.dialect == Dialect::GenHypar
        && let Some(address) =
            contacts.iter().chain([&address]).find(|address| address.ip().is_ipv6() && !address.is_named())
    {
        bail!(
            "{address}: --wire gen_hypar supports only IPv4 addresses; see --bind, --advertise, \
             --peer and --join"
        );
    }
    // Choosing `gen_hypar` is choosing plaintext, since that protocol has nothing else.
    if options.dialect == Dialect::Own && !args.role.plain && !args.bind.to_canonical().is_loopback() {
        bail!(
            "--bind {} is outside loopback, and the overlay is not encrypted: pass --plain if the network is \
             trusted, or run the overlay on boxes with TLS",
            args.bind
        );
    }
    // An overlay server does not link to all other servers, and its membership protocol sends its own
    // heartbeats. So give the link manager no peers and very long timer periods.
    settings.links.roster = Roster::of_box(address);
    settings.links.heartbeat = OVERLAY_PERIOD;
    settings.links.silence_max = OVERLAY_PERIOD * 2;
    let incarnation = u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX);
    Ok((settings, OverlaySetup { grid, address, contacts, options, incarnation, seed: seed(args) }))
}

/// The address that other servers of an overlay use to reach this one. If no address is given and the server
/// listens on a wildcard address, the result is the local address that it would use to send to its first
/// reachable contact.
fn advertised(args: &ServerArgs, given: Option<SocketAddr>, grid: Grid) -> anyhow::Result<SocketAddr> {
    let port = grid.link_port(grid.id());
    let advertised =
        args.role.advertise.map(|(ip, own_port)| SocketAddr::new(ip, own_port.unwrap_or(port))).or(given);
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
        args.role.contacts.iter().copied().chain(args.peers.iter().map(|(_, at)| *at)).collect();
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
const OVERLAY_PERIOD: Duration = Duration::from_hours(1);
