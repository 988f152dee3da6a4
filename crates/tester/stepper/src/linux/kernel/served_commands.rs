//! Finds the [commands](crate::Command) that use a server. They share their host with its program, so the
//! host's traffic does not show that.

use std::cell::RefCell;
use std::net::SocketAddr;

use ovid_sorted::SortedSet;

use super::Kernel;
use super::open_files::Socket;

#[derive(Clone, Default)]
pub(crate) struct ServedCommands {
    /// The ports on which commands listen themselves, as for a mock, each after its command.
    own_ports: SortedSet<(u64, u16)>,
    all: RefCell<SortedSet<u64>>,
    /// Those that no step has reported yet.
    new: RefCell<Vec<u64>>,
}

impl ServedCommands {
    pub(crate) fn take_new(&mut self) -> Vec<u64> {
        self.new.take()
    }

    fn add(&self, command: u64) {
        if self.all.borrow_mut().insert(command) {
            self.new.borrow_mut().push(command);
        }
    }
}

impl Kernel {
    pub(crate) fn note_listener(&mut self, process: i32, socket: &Socket) {
        if let Some(command) = self.command_of(process) {
            self.served_commands.own_ports.insert((command, socket.status().local.port()));
        }
    }

    /// Call this when a process has read data from a socket. `source` is that of a datagram.
    pub(crate) fn note_receipt(&self, process: i32, socket: &Socket, source: Option<SocketAddr>) {
        let Some(command) = self.command_of(process) else { return };
        let (commands, status) = (&self.served_commands, socket.status());
        let Some(peer) = source.or(status.peer) else { return };
        let is_own = |port| commands.own_ports.contains(&(command, port));
        let is_mock =
            is_own(status.local.port()) || peer.ip().to_canonical().is_loopback() && is_own(peer.port());
        if !is_mock && peer.port() != DNS_PORT && socket.family != libc::AF_NETLINK {
            commands.add(command);
        }
    }

    /// Call this when a process has connected to the Unix socket on which `listener` listens.
    pub(crate) fn note_unix_connection(&self, process: i32, listener: i32) {
        if let Some(command) = self.command_of(process).filter(|&it| self.command_of(listener) != Some(it)) {
            self.served_commands.add(command);
        }
    }

    /// The command that has started a process, directly or through others.
    fn command_of(&self, process: i32) -> Option<u64> {
        let own = self.processes.get(process)?.command;
        own.or_else(|| self.processes.ancestors(process).find_map(|id| self.processes[&id].command))
    }
}

const DNS_PORT: u16 = 53;
