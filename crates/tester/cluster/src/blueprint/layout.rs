//! The names and addresses of the hosts, and the order in which the servers start.

use std::net::Ipv4Addr;

use ovid_agent::sorted::SortedMap;
use ovid_shell::unknown;

use crate::hosts;

#[derive(Clone, Debug)]
pub struct Layout {
    /// The first address of the /16 that has the addresses which the file does not choose.
    pub network: Ipv4Addr,
    /// By the ids of all servers.
    pub names: SortedMap<u32, String>,
    /// What the containers of a Compose project are called in place of `n1` and so on.
    pub service_names: SortedMap<u32, [String; 2]>,
    pub addresses: SortedMap<u32, Ipv4Addr>,
    /// The server and its port, by the port on the tests' `localhost`.
    pub published: SortedMap<u16, (u32, u16)>,
    /// The test's own hosts may not bind the ports below this one.
    pub first_allowed_port: u16,
    /// The servers that start by themselves, each with the earlier ones that must be ready first.
    pub start_order: Vec<(u32, Vec<u32>)>,
    /// The calendar time at which a run begins.
    pub epoch_ns: u64,
}

impl Layout {
    pub fn name(&self, host: u32) -> String {
        self.names.get(&host).cloned().unwrap_or_else(|| hosts::name(host))
    }

    /// A trace reserves the name `master` for ovid's own row.
    pub fn name_in_trace(&self, host: u32) -> String {
        let name = self.name(host);
        if name == "master" { format!("master(n{host})") } else { name }
    }

    /// A host's name, followed by its other names.
    pub fn aliases(&self, host: u32) -> Vec<String> {
        let mut names = vec![self.name(host)];
        names.extend(self.service_names.get(&host).map_or(vec![hosts::name(host)], |own| own.to_vec()));
        names.dedup();
        names
    }

    pub fn address(&self, host: u32) -> Ipv4Addr {
        self.addresses.get(&host).copied().unwrap_or_else(|| hosts::address(self.network, host))
    }

    /// The id of the server with this name, or a message for the user.
    pub fn find(&self, name: &str) -> Result<u32, String> {
        if self.names.is_empty() {
            return Err("the test has no servers".to_owned());
        }
        let is_named = |id: &u32| self.aliases(*id).iter().any(|it| it.eq_ignore_ascii_case(name));
        let found = self.names.keys().copied().find(is_named);
        found.ok_or_else(|| unknown("server", name, &self.names.values().collect::<Vec<_>>()))
    }

    pub fn starts_by_itself(&self, id: u32) -> bool {
        self.start_order.iter().any(|(other, _)| *other == id)
    }
}
