//! Builds the command lines of the gossip daemons in a chaos run.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use ovid_agent::rng::Rng;
use ovid_testbed::chaos::members::faults::FIXED;
use ovid_testbed::chaos::members::hosts::Hosts;
use ovid_testbed::chaos::members::{Service, name_of};

use super::programs::WorkloadState;
use crate::daemon::Key;

/// The settings shared by all daemons.
#[derive(Debug)]
pub(crate) struct Daemons {
    key: String,
    workload: Arc<WorkloadState>,
}

impl Daemons {
    pub(crate) fn new(seed: u64, workload: &Arc<WorkloadState>) -> Self {
        let mut key = [0; 32];
        let mut rng = Rng::new(seed);
        key.fill_with(|| u8::try_from(rng.below(256)).expect("a byte"));
        Self { key: Key::new(key).to_text(), workload: Arc::clone(workload) }
    }
}

impl Service for Daemons {
    fn arguments(&self, hosts: &Hosts, member: usize, data: &Path) -> Vec<OsString> {
        let address = hosts.address(member);
        let bind: IpAddr = if hosts.has_namespaces { Ipv4Addr::UNSPECIFIED.into() } else { address.ip() };
        let http = hosts.http(member);
        let dns = SocketAddr::new(http.ip(), http.port() + 1);
        let option = |name: &str, value: &dyn ToString| [name.into(), value.to_string().into()];
        let mut arguments: Vec<OsString> =
            ["gossip", "serve", "-v", "--die-with-parent"].map(Into::into).into();
        arguments.extend(["--data".into(), data.into()]);
        arguments.extend(option("--name", &name_of(member)));
        arguments.extend(option("--rack", &format!("rack{}", member % 2 + 1)));
        arguments.extend(option("--key", &self.key));
        arguments.extend(option("--bind", &bind));
        arguments.extend(option("--port", &address.port()));
        arguments.extend(option("--http", &http));
        arguments.extend(option("--dns", &dns));
        for contact in (0..FIXED.min(hosts.count())).filter(|contact| *contact != member) {
            arguments.extend(option("--join", &hosts.address(contact)));
        }
        arguments
    }

    fn wiped(&self, member: usize) {
        self.workload.wipe(member);
    }
}
