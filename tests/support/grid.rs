//! A grid of `ovid server` processes.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::Signal;

use crate::support::{Master, Process, Run, connect, free_ports, localhost, ovid, wait_until};

/// The servers of a grid.
pub(crate) struct TestGrid {
    n: u16,
    pub(crate) link_base: u16,
    pub(crate) master_base: u16,
    flags: Vec<String>,
    folder: Option<PathBuf>,
    servers: BTreeMap<u16, Process>,
}

impl TestGrid {
    /// A grid of `n` servers on free ports. The servers are not started.
    pub(crate) fn new(n: u16, flags: &[&str]) -> Self {
        let (link_base, master_base) = free_ports(n);
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Self { n, link_base, master_base, flags, folder: None, servers: BTreeMap::new() }
    }

    /// A grid of `n` running servers that are all connected.
    pub(crate) fn linked(n: u16, flags: &[&str]) -> Self {
        let mut grid = Self::new(n, flags);
        for id in 0..n {
            grid.start(id);
        }
        grid.wait_until_all_see(&(0..n).collect::<Vec<_>>());
        grid
    }

    /// Adds arguments for every server that is started from now on.
    pub(crate) fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }

    /// Sets the working folder of servers that are started from now on.
    pub(crate) fn run_in(&mut self, folder: &Path) {
        self.folder = Some(folder.to_owned());
    }

    pub(crate) fn start(&mut self, id: u16) {
        self.start_with(id, &[]);
    }

    /// Starts a server with additional arguments.
    pub(crate) fn start_with(&mut self, id: u16, flags: &[&str]) {
        self.servers.insert(id, self.command(id).args(flags).start());
    }

    pub(crate) fn command(&self, id: u16) -> Command {
        let mut command = ovid(&["server"]);
        command
            .args([&id.to_string(), &self.n.to_string(), &self.master_port(id).to_string()])
            .args(["--link-base", &self.link_base.to_string()])
            .args(&self.flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        command
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn pid(&self, id: u16) -> u32 {
        self.servers[&id].id()
    }

    pub(crate) fn master_port(&self, id: u16) -> u16 {
        self.master_base + id
    }

    pub(crate) fn signal(&self, id: u16, signal: Signal) {
        self.servers[&id].signal(signal);
    }

    pub(crate) fn kill(&mut self, id: u16) {
        self.servers.remove(&id).expect("started");
    }

    /// Waits until a server exits on its own.
    pub(crate) fn wait_for_end(&mut self, id: u16) -> ExitStatus {
        self.servers.remove(&id).expect("started").wait_for_exit()
    }

    pub(crate) fn connect_link(&self, id: u16) -> TcpStream {
        connect(localhost(self.link_base + id))
    }

    pub(crate) fn master(&self, id: u16) -> Master {
        Master::connect(self.master_port(id))
    }

    /// Sends a command that has no reply. It waits for the server to close the connection, because the
    /// server cannot check the user of a master that has gone.
    pub(crate) fn tell(&self, id: u16, command: &str) {
        let mut master = self.master(id);
        master.send(command);
        master.stream().shutdown(std::net::Shutdown::Write).expect("connected");
        master.rest();
    }

    /// Waits until each server in `ids` reports exactly `ids` as alive.
    pub(crate) fn wait_until_all_see(&self, ids: &[u16]) {
        for id in ids {
            self.wait_until_sees(*id, ids);
        }
    }

    pub(crate) fn wait_until_sees(&self, id: u16, ids: &[u16]) {
        let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
        let expected = format!("alive {}", ids.join(","));
        let mut master = self.master(id);
        wait_until(&format!("server {id} says {expected:?}"), || master.ask("alive") == expected);
    }
}

/// A script of the chatroom lab in which server `id` has the master port `master_base + id`.
pub(crate) fn with_master_ports(script: &str, master_base: u16) -> String {
    let rewrite = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [id, "start", n, _] => {
            format!("{id} start {n} {}\n", master_base + id.parse::<u16>().expect("an id"))
        }
        _ => format!("{line}\n"),
    };
    script.lines().map(rewrite).collect()
}
