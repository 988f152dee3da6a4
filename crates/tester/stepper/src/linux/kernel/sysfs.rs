//! The folders of /sys that would contradict the host's CPUs and interfaces.

use super::interfaces::Interface;
use crate::CPUS;

/// The path of each folder, and the path and text of each file in it.
pub(super) fn folders(interfaces: &[Interface]) -> [(&'static str, Vec<(String, String)>); 2] {
    let of_interface =
        |it: &Interface| it.facts().map(|(name, text)| (format!("{}/{name}", it.name), text + "\n"));
    [
        ("/sys/devices/system/cpu", cpu_files()),
        (INTERFACES, interfaces.iter().flat_map(of_interface).collect()),
    ]
}

/// One package, whose cores have one thread each, as in /proc/cpuinfo.
fn cpu_files() -> Vec<(String, String)> {
    let (all, all_mask) = (format!("0-{}\n", CPUS - 1), format!("{:x}\n", (1 << CPUS) - 1));
    let mut files = Vec::from(["online", "possible", "present"].map(|name| (name.to_owned(), all.clone())));
    files.push(("kernel_max".to_owned(), "63\n".to_owned()));
    for cpu in 0..CPUS {
        let (own, own_mask) = (format!("{cpu}\n"), format!("{:x}\n", 1 << cpu));
        let topology = [
            ("core_id", own.as_str()),
            ("physical_package_id", "0\n"),
            ("core_cpus", &own_mask),
            ("core_cpus_list", &own),
            ("thread_siblings", &own_mask),
            ("thread_siblings_list", &own),
            ("core_siblings", &all_mask),
            ("core_siblings_list", &all),
        ];
        files.extend(topology.map(|(name, text)| (format!("cpu{cpu}/topology/{name}"), text.to_owned())));
    }
    files
}

pub(crate) const INTERFACES: &str = "/sys/class/net";
