//! The numbers, names and addresses of a run's hosts. A server's host has the server's id, from 1.

use std::net::Ipv4Addr;
use std::ops::Range;

pub fn is_server(host: u32) -> bool {
    host < CONTROL
}

pub(crate) fn is_client(host: u32) -> bool {
    (CLIENTS + 1..OPERATORS).contains(&host)
}

/// Whether a host runs the test's commands, and so may control the cluster.
pub(crate) fn is_test(host: u32) -> bool {
    !is_server(host) && !is_client(host)
}

/// Whether faults leave the links of a host alone, because it operates or judges the cluster.
pub fn is_spared(host: u32) -> bool {
    is_test(host) && host <= CHECKER
}

/// The default name. The file may give a server [another](crate::blueprint::Layout::name).
pub fn name(host: u32) -> String {
    match host {
        ..CONTROL => format!("n{host}"),
        CONTROL => "control".to_owned(),
        _ if is_client(host) => format!("n{}-client", host - CLIENTS),
        _ if host < CHECKER => format!("control-{}", host - OPERATORS + 1),
        CHECKER => "check".to_owned(),
        _ => format!("test-{}", host - CHECKER),
    }
}

/// `network` is the first address of a /16.
pub fn address(network: Ipv4Addr, host: u32) -> Ipv4Addr {
    let offset = match host {
        ..CONTROL => 10 << 8 | host,
        CONTROL => 30 << 8 | 1,
        _ if is_client(host) => 20 << 8 | (host - CLIENTS),
        _ if host < CHECKER => 30 << 8 | (host - OPERATORS + 2),
        _ => 40 << 8 | (host - CHECKER + 1),
    };
    Ipv4Addr::from_bits(network.to_bits() | offset)
}

/// The host of the system's setup and of the readiness checks. It shares its files with the operators, the
/// checker and the drivers.
pub const CONTROL: u32 = 100;
/// The number of a client's host is this plus the id of its server.
pub const CLIENTS: u32 = 100;
/// The first of the hosts that each run the commands of one custom fault.
pub(crate) const OPERATORS: u32 = 200;
/// The host of the test's final checks. The drivers' hosts follow it.
pub const CHECKER: u32 = 300;
/// The numbers that hosts other than servers can have.
pub const HELPERS: Range<u32> = CONTROL..CHECKER + 255;

#[cfg(test)]
mod tests {
    use ovid_agent::sorted::SortedSet;

    use super::*;

    #[test]
    fn each_host_has_one_role_and_a_name_and_an_address_of_its_own() {
        let all: Vec<_> = (1..HELPERS.end).collect();
        let roles = |&host: &u32| [is_server, is_client, is_test].iter().filter(|has| has(host)).count();
        assert!(all.iter().all(|host| roles(host) == 1));
        assert_eq!(all.iter().map(|&host| name(host)).collect::<SortedSet<_>>().len(), all.len());
        let addresses = all.iter().map(|&host| address(Ipv4Addr::new(10, 1, 0, 0), host));
        assert_eq!(addresses.collect::<SortedSet<_>>().len(), all.len());
    }
}
