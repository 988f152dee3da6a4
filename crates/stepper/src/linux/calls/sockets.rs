//! The sockets of a [server](crate::Program::is_server).
//!
//! They are real sockets. The caller has set up a loopback interface that delivers and acknowledges every
//! packet before the sending call returns, so only three things remain to be made deterministic: calls that
//! wait, the choice of ephemeral ports, and connections that a full backlog would defer to a kernel timer.

use std::ops::Range;

use libc::{POLLERR, POLLHUP, POLLIN};

use super::{Action, Call};
use crate::linux::Stepper;
use crate::linux::clock::TICK_NS;
use crate::linux::scheduler::{Interest, Until};
use crate::linux::socket::Address;
use crate::linux::sys::Descriptor;
use crate::linux::tracee::Errno;

impl Stepper {
    pub(super) fn socket(&mut self, call: &Call) -> Result<Action, Errno> {
        let [family, _, protocol, ..] = call.arguments().map(|argument| argument as i32);
        if self.is_server {
            self.clock.spend(TICK_NS);
            // Refuse Multipath TCP, because the kernel does part of its work asynchronously. Go tries it
            // first and falls back to TCP.
            let is_multipath = protocol == libc::IPPROTO_MPTCP;
            return if is_multipath { Err(Errno(libc::EPROTONOSUPPORT)) } else { Ok(Action::Pass) };
        }
        if family == libc::AF_UNIX {
            // The C library tries to reach a name service daemon over a Unix socket. If that fails, it reads
            // the files itself.
            self.charge_file_call(call);
            return Err(Errno(libc::EAFNOSUPPORT));
        }
        self.refuse("opens a network socket", libc::EAFNOSUPPORT)
    }

    pub(super) fn bind(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        self.may_have_changed_ports = true;
        let address = address_argument(call)?;
        if address.port() != Some(0) {
            return Ok(Action::Pass);
        }
        let socket = self.descriptor(call, call.arguments()[0] as i32)?;
        self.bind_ephemeral(&socket, address, None)?;
        Ok(Action::Return(0))
    }

    pub(super) fn listen(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        self.may_have_changed_ports = true;
        let socket = self.descriptor(call, call.arguments()[0] as i32)?;
        self.ensure_port(&socket, None)?;
        socket.listen(BACKLOG)?;
        Ok(Action::Return(0))
    }

    /// Even a blocking `connect` returns at once, because the other end is on the same interface.
    pub(super) fn connect(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_poll(call);
        let address = address_argument(call)?;
        // Hide the machine's daemons, such as its name service, because they answer in real time.
        if address.path().is_some_and(|path| path.starts_with(b"/run/") || path.starts_with(b"/var/run/")) {
            return Err(Errno(libc::ENOENT));
        }
        if let Some(port) = address.port() {
            let socket = self.descriptor(call, call.arguments()[0] as i32)?;
            self.ensure_port(&socket, Some(port))?;
        }
        Ok(Action::Pass)
    }

    pub(super) fn accept(&mut self, call: &Call) -> Result<Action, Errno> {
        let file =
            self.descriptor(call, call.arguments()[0] as i32).inspect_err(|_| self.charge_poll(call))?;
        if file.ready(POLLIN) == POLLIN {
            self.charge_work(call);
            return Ok(Action::Pass);
        }
        if !file.is_blocking() {
            self.charge_poll(call);
            return Ok(Action::Pass);
        }
        self.clock.spend(TICK_NS);
        let deadline_ns = self.socket_deadline(&file, libc::SO_RCVTIMEO);
        let interest = Interest { file, events: POLLIN | POLLERR | POLLHUP };
        Ok(call.wait(Until::Transfer { file: [interest], bytes_min: 0 }, deadline_ns))
    }

    /// The deadline of a call that blocks on a socket with the given timeout option.
    pub(super) fn socket_deadline(&mut self, socket: &Descriptor, option: i32) -> Option<u64> {
        let timeout_ns = socket.timeout_ns(option)?;
        self.deadline(self.clock.now() + timeout_ns)
    }

    /// Gives an unbound socket its port before the kernel picks a random one. The port `destination` is
    /// skipped, because the socket would connect to itself.
    pub(super) fn ensure_port(&mut self, socket: &Descriptor, destination: Option<u16>) -> Result<(), Errno> {
        match socket.local_address() {
            Ok(address) if address.port() == Some(0) => self.bind_ephemeral(socket, address, destination),
            _ => Ok(()),
        }
    }

    fn bind_ephemeral(
        &mut self,
        socket: &Descriptor,
        mut address: Address,
        avoided: Option<u16>,
    ) -> Result<(), Errno> {
        self.may_have_changed_ports = true;
        for _ in EPHEMERAL_PORTS {
            self.ports_used += 1;
            let port = EPHEMERAL_PORTS.start + (self.ports_used % EPHEMERAL_PORTS.len() as u64) as u16;
            address.set_port(port);
            match (avoided != Some(port)).then(|| socket.bind(&address)) {
                None | Some(Err(Errno(libc::EADDRINUSE))) => {}
                Some(result) => return result,
            }
        }
        Err(Errno(libc::EADDRINUSE))
    }
}

fn address_argument(call: &Call) -> Result<Address, Errno> {
    let [_, address, length, ..] = call.arguments();
    let length = Some(length as u32 as usize).filter(|&length| length <= Address::BYTES_MAX);
    call.tracee.read(address, length.ok_or(Errno(libc::EINVAL))?).map(Address)
}

/// Linux's default range.
const EPHEMERAL_PORTS: Range<u16> = 32768..61000;
const BACKLOG: i32 = 4096;
