//! The host of a container. Its nominal paths are those that its programs see.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use ovid_engine::{Host, MountSource, NAME_SERVER, Program, RootMount};
use ovid_images::container::Container;
use ovid_shell::Command;

use super::{Machine, Surroundings};
use crate::blueprint::Blueprint;

impl Machine {
    /// The container of the server `id`. It has the disk of the server `like`, with whatever that shares.
    /// There must be an address.
    pub(crate) fn of_container(
        [id, like]: [u32; 2],
        addresses: &[Ipv4Addr],
        surroundings: &Surroundings,
        container: &Arc<Container>,
        blueprint: &Blueprint,
    ) -> anyhow::Result<Self> {
        let home = surroundings.homes.join(blueprint.name(blueprint.binds().disk_of(like)));
        for part in ["stepper", "files"] {
            fs::create_dir_all(home.join(part))?;
        }
        let mut root = container.root.clone();
        root.tree = id;
        for bind in &container.binds {
            root.mounts.push(blueprint.binds().mount(bind, container)?);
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

    /// Gives a container other addresses. Returns its new /etc/hosts, if that has changed.
    pub(crate) fn set_addresses(&mut self, addresses: &[Ipv4Addr]) -> Option<Vec<u8>> {
        self.host.address = Some(*addresses.first()?);
        let container = self.container.as_ref().filter(|it| !it.has_mount_at(HOSTS.as_ref()))?;
        let mount = self.host.root.as_mut()?.mounts.iter_mut().find(|it| it.path == Path::new(HOSTS))?;
        let (MountSource::Text { bytes, .. }, text) = (&mut mount.source, hosts(container, addresses)) else {
            return None;
        };
        (std::mem::replace(bytes, text.into()) != *bytes).then(|| bytes.clone())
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
    let texts = [
        (HOSTS, hosts(container, addresses)),
        ("/etc/hostname", format!("{name}\n")),
        ("/etc/resolv.conf", format!("nameserver {}\noptions ndots:0\n", NAME_SERVER.ip())),
        ("/.dockerenv", String::new()),
    ];
    let texts =
        texts.map(|(path, text)| RootMount::new(path, MountSource::Text { bytes: text.into(), mode: 0o644 }));
    let own = RootMount::new(OWN_VOLUME, MountSource::Volume(OWN_VOLUME.to_owned()));
    texts.into_iter().chain(container.image_volumes()).chain([own]).collect()
}

fn hosts(container: &Container, addresses: &[Ipv4Addr]) -> String {
    let mut lines = vec!["127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned()];
    lines.extend(container.extra_hosts.iter().map(|(name, address)| format!("{address}\t{name}\n")));
    lines.extend(addresses.iter().map(|address| format!("{address}\t{}\n", container.hostname)));
    lines.concat()
}

const HOSTS: &str = "/etc/hosts";
/// An image may have no /tmp, or a read-only one.
const OWN_VOLUME: &str = "/.ovid";
pub(super) const REPORT_FILE: &str = "/.ovid/antithesis/sdk.jsonl";
const VARIABLES: [(&str, &str); 3] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", REPORT_FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/.ovid/antithesis"),
    ("ANTITHESIS_STOP_FAULTS", "/.ovid/antithesis/stop-faults"),
];
