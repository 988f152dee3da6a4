//! Creates the simulated boxes (servers that host agents) of a configuration, in the same way that the
//! command line creates real ones.

use std::net::SocketAddr;

use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_server::config::Configuration;
use ovid_server::server::{BoxSetup, ExperimentSetup, Roster, Server, Settings};
use ovid_sim::scramble;

use super::{Maker, lab};

/// The Unix time at which a world starts, in milliseconds: the beginning of 2026 (UTC).
const UNIX_MS_AT_START: u64 = 1_767_225_600_000;
/// The maximum total number of connections for all agents of one box.
const CONNECTIONS_MAX: usize = 1000;

/// The addresses of a configuration's boxes, in ascending order. In a [`ServerWorld`](super::ServerWorld),
/// the first one is server 0.
pub fn box_addresses(configuration: &Configuration) -> Vec<SocketAddr> {
    configuration.boxes().into_iter().map(BoxAddress::socket).collect()
}

/// Returns a factory for the boxes of `configuration`, which must have been read with `registry`. `tune` may
/// change each box's settings.
pub fn boxes<R: Into<Registry> + Clone + 'static>(
    configuration: Configuration,
    registry: R,
    tune: impl Fn(&mut Settings, &mut BoxSetup<R>) + 'static,
) -> Maker {
    let addresses: Vec<BoxAddress> = configuration.boxes().into_iter().collect();
    Box::new(move |id, incarnation, now| {
        let address = addresses[usize::from(id)];
        let mut settings = lab::settings(Roster::of_box(address)).server;
        settings.connections_max = CONNECTIONS_MAX;
        let mut setup = BoxSetup {
            address,
            configuration: configuration.clone(),
            registry: registry.clone(),
            seed: scramble(u64::from(incarnation) << 16 | u64::from(id)),
            secret: None,
            unix_ms_at_start: UNIX_MS_AT_START,
            experiment: ExperimentSetup::default(),
        };
        tune(&mut settings, &mut setup);
        Server::of_box(settings, setup, now)
    })
}
