//! The vitals that only the event loop knows: descriptors, certificates, HTTP ports, disks, memory, turns.

mod memory;

use ovid_agent::health::Vitals;

use super::Reactor;
use super::descriptors::{Tier, lowest_free};
use crate::server::Server;

impl Reactor {
    /// Passes the vitals to the server, if it wants new ones. Heartbeats keep the loop turning, so this needs
    /// no deadline.
    pub(super) fn check_vitals(&mut self, server: &mut Server, unix_ms: Option<u64>) {
        let now = self.now();
        let Some(own) = server.vitals_due(now) else { return };
        #[cfg(target_os = "linux")]
        super::commands::orphans::reap();
        let (mut vitals, mut connections) = (Vitals::default(), self.sockets.len());
        if let Some(http) = &self.threads.http {
            connections += http.add_vitals(server, now, &mut vitals);
        }
        let bound = Tier::Http.bound();
        vitals.of(&own, now).limit("open files", lowest_free().max(connections).min(bound), bound);
        self.report_peers_without_tls(now, &mut vitals);
        self.threads.add_vitals(&mut vitals);
        let seconds = unix_ms.unwrap_or(0).cast_signed() / 1000;
        if let Some(credentials) = &self.credentials {
            credentials.renew();
            for (file, expires_at) in &credentials.current().expiries {
                vitals.certificate(file, expires_at - seconds);
            }
        }
        self.turns.report(now, &mut vitals);
        server.set_hanging_logs(self.threads.hanging_logs());
        vitals.memory_share = server.memory_share(memory::of_machine(), memory::of_process());
        server.check_vitals(vitals, now);
    }
}
