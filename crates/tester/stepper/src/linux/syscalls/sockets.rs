//! The calls that create, connect and describe a server's sockets. TCP and UDP belong to the [`Network`], and
//! Unix sockets are [`channels`](super::channels).

use std::cell::Cell;
use std::rc::Rc;

use libc::{AF_INET, AF_INET6, AF_NETLINK, AF_UNIX, POLLIN, POLLOUT, c_int};

use super::{Action, Call, Syscall};
use crate::Notice;
use crate::host::ProcessIds as _;
use crate::host::network::check_privilege;
use crate::host::socket::Address;
use crate::host::sockets::AddressBuffer;
use crate::host::tracee::Errno;
use crate::linux::kernel::interfaces::Interface;
use crate::linux::kernel::network_stack::Target;
use crate::linux::kernel::open_files::{File, Socket, netlink_address};
use crate::linux::kernel::threads::{Interest, Until};
use crate::net::{Protocol, State, Status};
use crate::shared::Phase;
use crate::shared::clock::TICK_NS;
use crate::shared::mailboxes::new_socket;

/// A call on a socket that transfers no data, creates no descriptor, and concerns no option.
#[derive(Clone, Copy)]
pub(super) enum SocketOperation {
    Bind,
    Listen(u32),
    Connect,
    ShutDown(c_int),
    ShowName,
    ShowPeer,
}

impl Syscall<'_> {
    pub(super) fn socket(&mut self, family: c_int, kind: c_int, protocol: c_int) -> Result<Action, Errno> {
        if !self.kernel.is_server && (family == AF_UNIX || !self.kernel.observers.need_sockets()) {
            if family == AF_UNIX {
                // The C library tries to reach a name service daemon over a Unix socket. If that fails, it
                // reads the files itself.
                self.kernel.shared.charge_file_call();
                return Err(Errno(libc::EAFNOSUPPORT));
            }
            return self.refuse("opens a network socket", libc::EAFNOSUPPORT);
        }
        self.kernel.shared.clock.spend(TICK_NS);
        let protocol = match (family, kind & !FLAGS, protocol) {
            (AF_UNIX, ..) => return Ok(self.create_unix_socket(kind)),
            (AF_INET | AF_INET6, libc::SOCK_STREAM, 0 | libc::IPPROTO_TCP) => Protocol::Tcp,
            (AF_INET | AF_INET6, libc::SOCK_DGRAM, 0 | libc::IPPROTO_UDP)
            | (AF_NETLINK, libc::SOCK_DGRAM | libc::SOCK_RAW, libc::NETLINK_ROUTE) => Protocol::Udp,
            // As for a process without privileges.
            (AF_INET | AF_INET6, libc::SOCK_RAW, _) | (libc::AF_PACKET, ..) => {
                return Err(Errno(libc::EPERM));
            }
            // As on a kernel without these modules. Go tries Multipath TCP first, and `ss` its own Netlink.
            (AF_INET | AF_INET6 | AF_NETLINK, ..) => return Err(Errno(libc::EPROTONOSUPPORT)),
            _ => return Err(Errno(libc::EAFNOSUPPORT)),
        };
        let socket = Socket::open(&self.kernel.net, family, protocol, kind)?;
        let Some(number) = self.open_placeholder(kind) else { return Ok(Action::Resume) };
        self.kernel.descriptors.set(self.call.process, number, Some(File::Socket(Rc::new(socket))));
        Ok(Action::Resume)
    }

    pub(super) fn control_socket(&mut self, fd: c_int, operation: SocketOperation) -> Result<Action, Errno> {
        match operation {
            SocketOperation::Bind | SocketOperation::Listen(_) => self.kernel.shared.clock.spend(TICK_NS),
            SocketOperation::Connect if self.socket_of(fd).is_some() => self.kernel.shared.charge_work(),
            SocketOperation::Connect => self.kernel.shared.charge_poll(),
            _ => self.kernel.shared.charge_file_call(),
        }
        let Some(socket) = self.socket_of(fd) else {
            return self.control_unix_socket(fd, operation);
        };
        let network = socket.network();
        let id = socket.id;
        let store = |address: &Address| {
            AddressBuffer::of(self.call)?.pop().ok_or(Errno(libc::EFAULT))?.store(self.call.tracee, address)
        };
        let is_netlink = socket.family == AF_NETLINK;
        match operation {
            SocketOperation::ShowName if is_netlink => {
                store(&netlink_address(self.kernel.ids.shown(self.call.process)))?;
            }
            _ if is_netlink => {}
            SocketOperation::Bind => {
                let address = socket.decode(&given_address(self.call)?, false)?;
                if self.kernel.interfaces.iter().all(Interface::is_loopback) {
                    check_privilege(address)?;
                }
                network.bind(id, address)?;
            }
            SocketOperation::Listen(backlog) => {
                network.listen(id, backlog)?;
                self.kernel.note_listener(self.kernel.task().process, &socket);
            }
            SocketOperation::Connect => return self.dial(&socket, &given_address(self.call)?),
            SocketOperation::ShowName => store(&socket.encode(Some(socket.status().local)))?,
            SocketOperation::ShowPeer => match socket.status() {
                Status { state: State::SynSent | State::Closed | State::TimeWait, .. }
                | Status { peer: None, .. } => return Err(Errno(libc::ENOTCONN)),
                Status { peer, .. } => store(&socket.encode(peer))?,
            },
            SocketOperation::ShutDown(how @ 0..=2) => {
                network.shut_down(id, how != libc::SHUT_WR, how != libc::SHUT_RD)?;
            }
            SocketOperation::ShutDown(_) => return Err(Errno(libc::EINVAL)),
        }
        Ok(Action::Return(0))
    }

    /// Begins a `connect`. A refusal that takes no time on the wire counts towards the host's redials.
    fn dial(&mut self, socket: &Rc<Socket>, address: &Address) -> Result<Action, Errno> {
        let action = self.connect(Rc::clone(socket));
        let is_refused = matches!(action, Ok(Action::Wait(_)) | Err(Errno::INPROGRESS))
            && socket.status().state == State::Closed;
        let Some(closed) = address.to_inet().filter(|_| is_refused) else { return action };
        let kind = if socket.family == AF_INET { new_socket::V4 } else { new_socket::V6 };
        self.kernel.net.add_destination(kind, &address.0, Target::ClosedPort(closed));
        let now_ns = self.kernel.shared.clock.now();
        let delay_ns = self.kernel.redials.refuse(closed, now_ns);
        if delay_ns == 0 {
            return action;
        }
        self.kernel.notice(Notice::Slowed("dials a closed port in a loop without a pause".to_owned()));
        let Err(Errno(errno)) = action.and_then(|_| self.connect(Rc::clone(socket))) else {
            unreachable!("a blocking call reports the refusal when it is repeated")
        };
        Ok(self.suspend(Phase::RETURNING, -i64::from(errno), now_ns + delay_ns))
    }

    /// A blocking `connect` is repeated when the handshake has ended, and then reports its result.
    pub(super) fn connect(&mut self, socket: Rc<Socket>) -> Result<Action, Errno> {
        let given = given_address(self.call)?;
        let dissolves = given.family() == Some(libc::AF_UNSPEC);
        let address = (!dissolves).then(|| socket.decode(&given, true)).transpose()?;
        match socket.network().connect(socket.id, address) {
            Err(Errno::INPROGRESS | Errno::ALREADY) if socket.is_blocking.get() => {
                Ok(self.wait_on_socket(socket, POLLOUT, 0))
            }
            result => result.map(|()| Action::Return(0)),
        }
    }

    pub(super) fn accept(&mut self, fd: c_int) -> Result<Action, Errno> {
        if let Some(listener) = self.socket_of(fd) {
            return self.accept_connection(listener);
        }
        let listener = self.unix_socket_of(fd).inspect_err(|_| self.kernel.shared.charge_poll())?;
        self.accept_unix(listener)
    }

    pub(super) fn accept_connection(&mut self, listener: Rc<Socket>) -> Result<Action, Errno> {
        let flags = accept_flags(self.call);
        let is_listening = listener.status().state == State::Listen;
        if flags & !FLAGS != 0 || !is_listening || listener.events() & POLLIN == 0 {
            if is_listening && listener.is_blocking.get() && flags & !FLAGS == 0 {
                self.kernel.shared.clock.spend(TICK_NS);
                return Ok(self.wait_on_socket(listener, POLLIN, 0));
            }
            self.kernel.shared.charge_poll();
            let is_invalid = flags & !FLAGS != 0;
            return if is_invalid {
                Err(Errno::INVAL)
            } else {
                listener.network().accept(listener.id).and(Err(Errno::AGAIN))
            };
        }
        self.kernel.shared.charge_work();
        let buffer = AddressBuffer::of(self.call)?.pop();
        // Without a free descriptor, the connection stays in the queue.
        let Some(number) = self.open_placeholder(flags) else { return Ok(Action::Resume) };
        let socket = Socket {
            id: listener.network().accept(listener.id).expect("the listener is readable"),
            stack: Rc::clone(&listener.stack),
            is_blocking: Cell::new(flags & libc::SOCK_NONBLOCK == 0),
            options: listener.options.clone(),
            ..*listener
        };
        if let Some(buffer) = buffer {
            let _ = buffer.store(self.call.tracee, &socket.encode(socket.status().peer));
        }
        self.kernel.descriptors.set(self.call.process, number, Some(File::Socket(Rc::new(socket))));
        Ok(Action::Resume)
    }

    /// The network socket behind one of the caller's descriptors.
    pub(super) fn socket_of(&self, fd: c_int) -> Option<Rc<Socket>> {
        self.kernel.descriptors.socket(self.call.process, fd)
    }

    /// Holds a call until the socket has one of the events, or its timeout for them has passed. The call has
    /// transferred `done` bytes so far.
    pub(super) fn wait_on_socket(&mut self, socket: Rc<Socket>, events: i16, done: usize) -> Action {
        let option = if events == POLLOUT { libc::SO_SNDTIMEO } else { libc::SO_RCVTIMEO };
        let deadline_ns = self.timeout_deadline(socket.option(libc::SOL_SOCKET, option));
        // A socket that was shut down before it dialled has a hang-up throughout its handshake.
        let is_dialling = events == POLLOUT && socket.status().state == State::SynSent;
        let ignored = if is_dialling { libc::POLLHUP } else { 0 };
        let interest =
            Interest { events: socket.ending_events(events) & !ignored, file: File::Socket(socket) };
        self.call.wait(Until::Socket { interest, done, unread_min: 0 }, deadline_ns)
    }

    /// Ends a call by creating a placeholder. Returns its number, unless the call has failed.
    pub(super) fn open_placeholder(&mut self, flags: c_int) -> Option<c_int> {
        let kind = (libc::SOCK_STREAM | flags & FLAGS) as u64;
        let number =
            self.kernel.run_instead(self.call, libc::SYS_socket, [AF_UNIX as u64, kind, 0, 0, 0, 0])?;
        (number >= 0).then_some(number as c_int)
    }
}

/// Decodes the address of a `bind` or a `connect`.
pub(super) fn given_address(call: &Call) -> Result<Address, Errno> {
    assert!(matches!(call.number(), libc::SYS_bind | libc::SYS_connect));
    let [_, address, length, ..] = call.arguments();
    Address::read(call.tracee, address, length)?.ok_or(Errno::FAULT)
}

/// Decodes the flags of an `accept` or an `accept4`.
pub(super) fn accept_flags(call: &Call) -> c_int {
    match (call.number(), call.arguments()) {
        (libc::SYS_accept, _) => 0,
        (libc::SYS_accept4, [_, _, _, flags, ..]) => flags as c_int,
        (number, _) => unreachable!("system call {number} accepts no connection"),
    }
}

pub(super) const FLAGS: c_int = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
