//! Creates simulated servers for the chat room lab, in the same way that the command line creates real ones.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::grid::{BoxAddress, Grid, LINK_BASE_DEFAULT, ServerId};
use ovid_overlay::Options;
use ovid_server::server::{LinkSettings, OverlaySetup, ReplyFraming, Roster, Server, Settings};
use ovid_sim::scramble;

use super::Maker;

/// The addresses of a lab's `n` servers.
pub fn lab_addresses(n: u16) -> impl Iterator<Item = SocketAddr> {
    (0..n).map(|id| SocketAddr::from((Ipv4Addr::LOCALHOST, LINK_BASE_DEFAULT + id)))
}

/// The settings of a server in a lab.
#[derive(Clone, Debug)]
pub struct LabSettings {
    /// The settings that every server has.
    pub server: Settings,
    /// The maximum size of the server's message log.
    pub log_bytes_max: usize,
}

/// Returns a factory for a lab's `n` servers. `tune` may change each server's settings.
///
/// # Panics
/// If a server's id and `n` do not form a valid grid.
pub fn lab(n: u16, tune: impl Fn(&mut LabSettings) + 'static) -> Maker {
    Box::new(move |id, _, now| {
        let grid = Grid::new(id, n, LINK_BASE_DEFAULT).expect("id and n form a valid grid");
        let addresses = (0..).map(ServerId).zip(lab_addresses(n)).filter(|(peer, _)| *peer != grid.id());
        let mut settings = settings(Roster::lab(grid, addresses.collect()));
        tune(&mut settings);
        Server::lab(settings.server, settings.log_bytes_max, now)
    })
}

/// Returns a factory for a lab's `n` servers that communicate through an overlay. `tune` may change each
/// server's settings. When a server starts, it uses all others as contact nodes, beginning with server 0.
///
/// # Panics
/// If a server's id and `n` do not form a valid grid.
pub fn overlay_lab(n: u16, tune: impl Fn(&mut LabSettings, &mut OverlaySetup) + 'static) -> Maker {
    Box::new(move |id, incarnation, now| {
        let grid = Grid::new(id, n, LINK_BASE_DEFAULT).expect("id and n form a valid grid");
        let mut addresses: Vec<BoxAddress> = lab_addresses(n).map(BoxAddress::new).collect();
        let address = addresses.remove(usize::from(id));
        let mut settings = settings(Roster::of_box(address));
        settings.server.links.heartbeat = Duration::from_secs(3600);
        settings.server.links.silence_max = Duration::from_secs(7200);
        settings.server.connections_max = 4096;
        let (contacts, options) = (addresses, Options::default());
        let incarnation = u64::from(incarnation);
        let seed = scramble(incarnation << 16 | u64::from(id));
        let mut setup = OverlaySetup { grid, address, contacts, options, incarnation, seed };
        tune(&mut settings, &mut setup);
        Server::of_overlay(settings.server, setup, settings.log_bytes_max, now)
    })
}

/// The common settings of all kinds of servers.
pub(super) fn settings(roster: Roster) -> LabSettings {
    let links = LinkSettings {
        roster,
        heartbeat: Duration::from_millis(240),
        silence_max: Duration::from_millis(800),
        line_bytes_max: 1 << 20,
        queue_bytes_max: 64 << 20,
        strangers_max: 256,
    };
    // `masters_max` allows eight masters, plus the internal connection that `ServerWorld::ask_inside` uses.
    let server = Settings {
        links,
        reply_framing: ReplyFraming::Newline,
        masters_max: 9,
        connections_max: 9,
        tracing: false,
    };
    LabSettings { server, log_bytes_max: 1 << 30 }
}
