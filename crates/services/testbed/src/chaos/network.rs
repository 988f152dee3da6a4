//! A network whose links can be cut. Each server has its own network namespace, connected to a bridge by a
//! veth pair.
//!
//! The program creates outer namespaces for the whole network and re-executes itself inside them ([`enter`]).
//! The network is invisible from outside, and the kernel removes it when the program exits, even after a
//! crash.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
#[cfg(target_os = "linux")]
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, bail, ensure};

/// The network of one run.
#[derive(Debug)]
pub struct Network {
    _private: (),
}

impl Network {
    /// The address of the bridge. The clients connect to the servers from this address.
    pub const HUB: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 78, 0, 1));

    /// Creates the network for `servers` servers. This works only inside the namespaces of [`enter`].
    pub fn create(servers: usize) -> anyhow::Result<Self> {
        // `ip netns` keeps namespace names in `/run`. Mount a private file system there to leave the
        // machine's `/run` untouched.
        run("mount", &["-t", "tmpfs", "tmpfs", "/run"])?;
        ip(&["link", "add", "hub", "type", "bridge"])?;
        ip(&["address", "add", &format!("{}/24", Self::HUB), "dev", "hub"])?;
        for device in ["lo", "hub"] {
            ip(&["link", "set", device, "up"])?;
        }
        let network = Self { _private: () };
        for server in 0..servers {
            let (name, port) = (name_of(server), port_of(server));
            ip(&["netns", "add", &name])?;
            ip(&["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            ip(&["-n", &name, "address", "add", &format!("{}/24", Self::host(server)), "dev", "eth0"])?;
            for device in ["lo", "eth0"] {
                ip(&["-n", &name, "link", "set", device, "up"])?;
            }
            ip(&["link", "set", &port, "master", "hub"])?;
            network.connect(server)?;
        }
        Ok(network)
    }

    /// The address of a server.
    pub fn host(server: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 78, 0, last_byte(server)))
    }

    /// A command that runs `program` in a server's network namespace. The caller adds the arguments.
    pub fn command(&self, server: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &name_of(server)]).arg(program);
        command
    }

    /// Isolates a server by disabling its bridge port. The server sees only that its link has no carrier.
    pub fn cut(&self, server: usize) -> anyhow::Result<()> {
        ip(&["link", "set", &port_of(server), "down"])
    }

    /// Reconnects a server.
    pub fn connect(&self, server: usize) -> anyhow::Result<()> {
        ip(&["link", "set", &port_of(server), "up"])
    }
}

/// Network partitions and address changes.
impl Network {
    /// Adds a second bridge, which serves as the other side of a partition ([`Network::split_off`]).
    #[expect(clippy::unused_self, reason = "the network must exist")]
    pub(crate) fn add_other_side(&self) -> anyhow::Result<()> {
        ip(&["link", "add", OTHER_SIDE, "type", "bridge"])?;
        ip(&["link", "set", OTHER_SIDE, "up"])
    }

    /// Moves a server to the other side of the partition. The servers there can still reach each other.
    pub fn split_off(&self, server: usize) -> anyhow::Result<()> {
        ip(&["link", "set", &port_of(server), "master", OTHER_SIDE])
    }

    /// Moves a server back from the other side of the partition.
    pub fn rejoin(&self, server: usize) -> anyhow::Result<()> {
        ip(&["link", "set", &port_of(server), "master", "hub"])
    }

    /// Replaces a server's address with `Network::host(number)`, and adds a default route.
    #[expect(clippy::unused_self, reason = "the network must exist")]
    pub(crate) fn set_address(&self, server: usize, number: usize) -> anyhow::Result<()> {
        let (name, address) = (name_of(server), Self::host(number));
        ip(&["-n", &name, "address", "flush", "dev", "eth0"])?;
        // Derive the MAC address from the IP address, so that stale ARP entries do not send packets to the
        // address's previous owner.
        let ethernet = format!("02:00:0a:4e:00:{:02x}", last_byte(number));
        ip(&["-n", &name, "link", "set", "eth0", "address", &ethernet])?;
        ip(&["-n", &name, "address", "add", &format!("{address}/24"), "dev", "eth0"])?;
        ip(&["-n", &name, "route", "replace", "default", "via", &Self::HUB.to_string()])
    }

    /// Moves the calling thread into a server's network namespace, so that its sockets behave like those of a
    /// program on that host.
    #[cfg(target_os = "linux")]
    pub fn enter_host(server: usize) -> anyhow::Result<()> {
        use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

        let path = format!("/run/netns/{}", name_of(server));
        let namespace = std::fs::File::open(&path).with_context(|| format!("cannot open {path}"))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .with_context(|| format!("cannot enter {path}"))
    }

    /// Network namespaces exist on Linux only.
    #[cfg(not(target_os = "linux"))]
    pub fn enter_host(_: usize) -> anyhow::Result<()> {
        bail!("this system has no network namespaces")
    }
}

/// Fails if this user cannot create network namespaces.
pub(crate) fn check() -> anyhow::Result<()> {
    let mut tried = in_namespaces();
    tried.args(["sh", "-c", "mount -t tmpfs tmpfs /run && ip netns add one && ip link add one type bridge"]);
    let tried = tried.stdin(Stdio::null()).output().context(
        "per-server network namespaces need Linux with `unshare` and `mount` (Debian: util-linux)",
    )?;
    ensure!(
        tried.status.success(),
        "this user cannot create network namespaces: {}; run as root, and install `ip` (Debian: iproute2)",
        String::from_utf8_lossy(&tried.stderr).trim()
    );
    Ok(())
}

/// Re-executes this program with `arguments` in new namespaces, and waits for it. The child's standard input
/// is closed when this process exits.
pub(crate) fn enter(arguments: &[OsString]) -> anyhow::Result<ExitCode> {
    check().context("cannot inject partitions or full disks; skip them with --faults kill,freeze")?;
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    // Only this process holds the write end of the pipe, so the child notices when this process exits, even
    // if it is killed.
    let run = in_namespaces().arg(program).args(arguments).stdin(Stdio::piped()).spawn();
    let mut run = run.context("cannot run inside namespaces")?;
    let held = run.stdin.take();
    let status = run.wait().context("cannot wait for the run inside namespaces")?;
    drop(held);
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code) => Ok(ExitCode::from(code)),
        None => bail!("the run inside namespaces was terminated: {status}"),
    }
}

fn in_namespaces() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command
}

fn ip(words: &[&str]) -> anyhow::Result<()> {
    run("ip", words)
}

pub(super) fn run(program: &str, words: &[&str]) -> anyhow::Result<()> {
    let done = Command::new(program).args(words).stdin(Stdio::null()).output();
    let done = done.with_context(|| format!("cannot run `{program}`"))?;
    ensure!(
        done.status.success(),
        "`{program} {}` failed: {}",
        words.join(" "),
        String::from_utf8_lossy(&done.stderr).trim()
    );
    Ok(())
}

fn name_of(server: usize) -> String {
    format!("server{}", server + 1)
}

/// The last byte of a server's address.
fn last_byte(server: usize) -> u8 {
    u8::try_from(server).unwrap_or(u8::MAX).saturating_add(FIRST_HOST)
}

fn port_of(server: usize) -> String {
    format!("port{}", server + 1)
}

/// The name of the bridge on the other side of a partition.
const OTHER_SIDE: &str = "aside";
/// The last byte of the first server's address.
const FIRST_HOST: u8 = 11;
