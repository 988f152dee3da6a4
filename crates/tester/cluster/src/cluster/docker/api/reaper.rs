//! Stands in for Ryuk, the container by which Testcontainers cleans up after a test process that has ended.
//!
//! Its container only prints the line for which the libraries wait. The cluster itself serves its published
//! port on the test's hosts, so no fault comes between them. The port is also open inside the container.

use std::time::Duration;

use super::super::daemon::Reaper;
use super::super::request::Listing;
use crate::cluster::Cluster;
use crate::cluster::tasks::Context;

impl Context<'_> {
    /// Each line that a client sends is a query string with filters.
    pub(super) async fn serve_reaper(self, client: u64, port: u16) -> anyhow::Result<()> {
        let place = self
            .cluster()
            .docker
            .containers
            .iter()
            .rposition(|it| it.reaper.is_some() && it.ports.iter().any(|&(outer, _)| outer == port));
        let Some(place) = place else {
            // A command inside the container has probed the port.
            self.cluster().hang_up(client);
            return Ok(());
        };
        self.cluster().reaper(place).connections += 1;
        while let Some(line) = self.read_through(client, b"\n").await {
            let filter: Vec<_> = form_urlencoded::parse(line.trim_ascii()).into_owned().collect();
            self.cluster().reaper(place).filters.extend((!filter.is_empty()).then_some(filter));
            self.cluster().send_to(client, b"ACK\n".to_vec());
        }
        self.cluster().hang_up(client);
        self.cluster().reaper(place).disconnections += 1;
        let disconnections = self.cluster().reaper(place).disconnections;
        self.sleep_until(self.now() + RECONNECTION_TIME).await;
        let mut cluster = self.cluster();
        if cluster.reaper(place).connections == disconnections && cluster.is_up(place) {
            cluster.reap(place);
        }
        Ok(())
    }
}

impl Cluster<'_> {
    fn reaper(&mut self, place: usize) -> &mut Reaper {
        self.docker.containers[place].reaper.as_mut().expect("it was created as one")
    }

    /// Like Ryuk, it leaves what it cannot list or remove.
    fn reap(&mut self, place: usize) {
        for filter in std::mem::take(&mut self.reaper(place).filters) {
            let listing = Listing { all: true, quiet: false, no_trunc: true, filter, format: None };
            for other in self.select_containers(&listing).unwrap_or_default() {
                self.note_action("rm", " (by the reaper)", other);
                self.remove_container(other);
            }
            for network in self.docker.networks.clone() {
                if listing.admits_network(&network).unwrap_or(false) {
                    let _ = self.docker.remove_network(&network.name);
                }
            }
            for volume in self.docker.volumes.clone() {
                if listing.admits_labelled(&volume.name, &volume.labels).unwrap_or(false) {
                    let _ = self.docker.remove_volume(&volume.name);
                }
            }
        }
        self.remove_container(place);
    }
}

/// Ryuk's default.
const RECONNECTION_TIME: Duration = Duration::from_secs(10);
