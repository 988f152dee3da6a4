//! The host of a container. Its nominal paths are those that its programs see.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use ovid_engine::{Host, MountSource, NAME_SERVER, Program, RootMount};
use ovid_images::container::Container;
use ovid_shell::Command;

use super::{Machine, Surroundings};
use crate::blueprint::Binds;

impl Machine {
    /// Machines with one `name` have the same disk. There must be an address.
    pub(crate) fn of_container(
        name: &str,
        addresses: &[Ipv4Addr],
        surroundings: &Surroundings,
        container: &Arc<Container>,
        binds: &Binds,
    ) -> anyhow::Result<Self> {
        let home = surroundings.homes.join(name);
        for part in ["stepper", "files"] {
            fs::create_dir_all(home.join(part))?;
        }
        let mut root = container.root.clone();
        for bind in &container.binds {
            let source = binds.source(bind)?;
            // The real owners differ between machines, and the user's own usually has the service's id.
            let owner = if source.is_some() { container.owner() } else { (0, 0) };
            let mut mount =
                RootMount::new(&bind.target, MountSource::Copy(source.unwrap_or(binds.empty.clone())));
            (mount.is_read_only, mount.owner) = (bind.is_read_only, owner);
            root.mounts.push(mount);
        }
        for mount in implied_mounts(container, addresses) {
            if root.mounts.iter().all(|other| other.path != mount.path) {
                root.mounts.push(mount);
            }
        }
        let mut host = Host::default();
        host.name = Some(container.hostname.clone());
        host.address = Some(addresses[0]);
        host.temporary = Some(home.join("stepper"));
        host.root = Some(root);
        Ok(Self {
            disk: home.join("files"),
            home,
            host,
            trees: Vec::new(),
            container: Some(Arc::clone(container)),
        })
    }

    /// Makes a folder in a container's /tmp writable and lasting, whatever its /tmp is.
    pub(crate) fn add_volume(&mut self, name: &str) {
        let path = format!("/tmp/{name}");
        let root = self.host.root.as_mut().expect("only a container has volumes");
        root.mounts.push(RootMount::new(path.clone(), MountSource::Volume(path)));
    }

    /// The main process of a container, or a command in its place.
    pub(super) fn program_in(&self, container: &Container, command: Option<&Command>) -> Program {
        let words = command.map_or_else(|| container.arguments.clone(), |it| container.shell_words(&it.text));
        let mut program = Program::new(&words[0], &self.disk, 0);
        program.reports_missing_calls = true;
        program.arguments = words[1..].iter().map(Into::into).collect();
        let mut variables = container.env.clone();
        // Otherwise a crash would lose the last lines that a Python program has printed.
        variables.entry("PYTHONUNBUFFERED".to_owned()).or_insert("1".to_owned());
        variables.extend(command.iter().flat_map(|it| it.env.clone()));
        variables.extend(VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned())));
        program.environment =
            Some(variables.into_iter().map(|(name, it)| (name.into(), it.into())).collect());
        (program.host, program.report_file) = (Some(self.host.clone()), Some(self.report_file()));
        program
    }
}

/// What a container has unless it mounts something else there.
fn implied_mounts(container: &Container, addresses: &[Ipv4Addr]) -> Vec<RootMount> {
    let name = &container.hostname;
    let mut hosts = vec!["127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned()];
    hosts.extend(container.extra_hosts.iter().map(|(name, address)| format!("{address}\t{name}\n")));
    hosts.extend(addresses.iter().map(|address| format!("{address}\t{name}\n")));
    let texts = [
        ("/etc/hosts", hosts.concat()),
        ("/etc/hostname", format!("{name}\n")),
        ("/etc/resolv.conf", format!("nameserver {}\noptions ndots:0\n", NAME_SERVER.ip())),
        ("/.dockerenv", String::new()),
    ];
    let texts =
        texts.map(|(path, text)| RootMount::new(path, MountSource::Text { bytes: text.into(), mode: 0o644 }));
    let mut volumes = container.image.defaults.standard.volumes().clone().unwrap_or_default();
    // The library keeps them in a hash table.
    volumes.sort();
    volumes.push(OWN_VOLUME.to_owned());
    let volumes =
        volumes.into_iter().map(|path| RootMount::new(Path::new("/").join(&path), MountSource::Volume(path)));
    texts.into_iter().chain(volumes).collect()
}

/// An image may have no /tmp, or a read-only one.
const OWN_VOLUME: &str = "/.ovid";
pub(super) const REPORT_FILE: &str = "/.ovid/antithesis/sdk.jsonl";
const VARIABLES: [(&str, &str); 3] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", REPORT_FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/.ovid/antithesis"),
    ("ANTITHESIS_STOP_FAULTS", "/.ovid/antithesis/stop-faults"),
];
