//! Gives each host of a blueprint its machine.

use std::fs;
use std::path::Path;

use ovid_agent::sorted::SortedMap;

use super::networks;
use crate::blueprint::Blueprint;
use crate::hosts::{self, CHECKER, CLIENTS, CONTROL, OPERATORS};
use crate::machine::{Machine, Surroundings};

/// The hosts of a cluster before anything has run on them.
#[derive(Clone)]
pub struct Hosts {
    pub(super) surroundings: Surroundings,
    pub(super) machines: SortedMap<u32, Machine>,
}

impl Hosts {
    pub fn numbers(blueprint: &Blueprint) -> Vec<u32> {
        let mut all: Vec<_> = blueprint.servers.iter().map(|it| it.id).chain([CONTROL]).collect();
        all.extend(blueprint.servers.iter().filter(|it| it.client.is_some()).map(|it| CLIENTS + it.id));
        all.extend((OPERATORS..).take(blueprint.custom_faults().len()));
        all.extend((CHECKER..).take(blueprint.test_hosts.count));
        all
    }

    /// `home` gets the hosts' files.
    pub fn new(blueprint: &Blueprint, home: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(home)?;
        let all = Self::numbers(blueprint);
        let surroundings = Surroundings::new(blueprint, home, &all)?;
        let mut machines = SortedMap::<_, Machine>::new();
        for host in all {
            let (name, address) = (blueprint.name(host), blueprint.address(host));
            let mut machine = if host >= OPERATORS {
                machines[&blueprint.test_hosts.service.filter(|_| host >= CHECKER).unwrap_or(CONTROL)]
                    .sibling(&name, address)
            } else if hosts::is_server(host)
                && let Some(container) = &blueprint.server(host).container
            {
                let others = networks(blueprint, host).into_iter().flatten().skip(1).map(|it| it.address);
                let addresses: Vec<_> = [address].into_iter().chain(others).collect();
                Machine::of_container([host; 2], &addresses, &surroundings, container, blueprint)?
            } else {
                let own = blueprint.folders().server_folder.as_ref().filter(|_| hosts::is_server(host));
                Machine::new(&name, address, &surroundings, own)?
            };
            if let Some(template) = blueprint.test_hosts.folder.as_ref().filter(|_| host == CONTROL) {
                machine.show_template(template, &surroundings)?;
            }
            if let Some(volume) =
                blueprint.test_hosts.volume.filter(|_| blueprint.test_hosts.service == Some(host))
            {
                machine.add_volume(volume);
            }
            machines.insert(host, machine);
        }
        Ok(Self { surroundings, machines })
    }
}
