//! Says which hosts do the same job, so that a gap or a trigger of one stands for those of all.

use ovid_agent::sorted::SortedSet;
use ovid_cluster::hosts;
use ovid_engine::hash;

use crate::file::System;

/// Hosts have one role if only numbers and their names tell their commands apart, and the same faults may hit
/// them.
pub(crate) fn role_of(system: &System, host: u32) -> u64 {
    let Some(server) = system.servers.iter().find(|it| it.id == host) else { return name_of(system, host) };
    let commands = server.run.iter().map(|it| without_digits(&it.text.replace(&system.name(host), "")));
    let faults = server.faults.iter().map(|&kind| system.fault_name(kind));
    let service = server.service.as_ref().map(|it| without_digits(&it.name));
    hash(&(commands.collect::<Vec<_>>(), faults.collect::<SortedSet<_>>(), service))
}

/// The hosts that can take the place of one in a fault, with itself. A server's client moves with it.
pub(crate) fn peers(system: &System, host: u32) -> Vec<u32> {
    if !hosts::is_server(host) {
        return vec![host];
    }
    let key = |id| (role_of(system, id), system.server(id).client.is_some());
    system.servers.iter().map(|it| it.id).filter(|&id| key(id) == key(host)).collect()
}

/// A database and a cache may have one role, but a request to one is no request to the other.
pub(super) fn name_of(system: &System, host: u32) -> u64 {
    hash(&without_digits(&system.name(host)))
}

fn without_digits(text: &str) -> String {
    text.replace(|it: char| it.is_ascii_digit(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_have_one_role_and_two_scripts_of_one_interpreter_do_not() {
        let source = "faults = ['kill']\n[[servers]]\ncount = 2\nrun = 'python3 shop.py {name}'\n\
                      [[servers]]\nname = 'bank'\nrun = 'python3 bank.py'\n[test]\nrun = 'b'";
        let system = System::parse(source, "".as_ref()).unwrap();
        assert_eq!([1, 3].map(|host| peers(&system, host)), [vec![1, 2], vec![3]]);
    }
}
