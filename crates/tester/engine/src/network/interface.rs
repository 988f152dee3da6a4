//! One host's view of the network.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use ovid_stepper::net::{
    self, Dispatch, Errno, Loan, Network as _, Protocol, Received, Setting, SocketId, State, Status,
};

use super::Network;
use super::socket::{Owner, Socket, Urgency};

pub(crate) struct Interface {
    network: Rc<RefCell<Network>>,
    host: u32,
    owner: Owner,
}

impl Interface {
    pub(crate) fn of_program(network: &Rc<RefCell<Network>>, host: u32) -> Self {
        network.borrow_mut().host(host).wakes.clear();
        Self::of_copy(network, host)
    }

    /// For a copy of a program, in a copy of its network.
    pub(crate) fn of_copy(network: &Rc<RefCell<Network>>, host: u32) -> Self {
        Self { network: Rc::clone(network), host, owner: Owner::Program }
    }

    /// The master talks to a server from the server's own host, where no fault applies.
    pub(crate) fn of_master(network: &Rc<RefCell<Network>>, host: u32) -> Self {
        Self { network: Rc::clone(network), host, owner: Owner::Master }
    }

    pub(crate) fn has_listener(&self, port: u16) -> bool {
        let address = (Ipv4Addr::LOCALHOST, port).into();
        self.network.borrow().receiver(self.host, Protocol::Tcp, address, address).is_some()
    }

    /// A new connection to a port of the host's `localhost`, if something accepts it at once.
    pub(crate) fn connect_locally(&self, port: u16) -> Option<SocketId> {
        let id = self.open(Protocol::Tcp, false).ok()?;
        let address = Some((Ipv4Addr::LOCALHOST, port).into());
        if self.connect(id, address).or_else(|_| self.connect(id, address)).is_err() {
            self.close(id);
            return None;
        }
        Some(id)
    }

    fn is_stream(&self, id: SocketId) -> bool {
        self.network.borrow().sockets[&id].protocol == Protocol::Tcp
    }
}

impl net::Network for Interface {
    fn open(&self, protocol: Protocol, is_v6: bool) -> Result<SocketId, Errno> {
        let mut network = self.network.borrow_mut();
        if network.sockets.len() >= SOCKETS_MAX {
            return Err(Errno::NFILE);
        }
        Ok(network.add(Socket::new(self.host, self.owner, protocol, is_v6)))
    }

    fn close(&self, id: SocketId) {
        let (is_stream, mut network) = (self.is_stream(id), self.network.borrow_mut());
        if is_stream {
            return network.close_stream(id);
        }
        network.release_port(id);
        network.sockets.remove(&id);
    }

    fn bind(&self, id: SocketId, address: SocketAddr) -> Result<(), Errno> {
        self.network.borrow_mut().bind(id, address)
    }

    fn listen(&self, id: SocketId, backlog: u32) -> Result<(), Errno> {
        if self.is_stream(id) { self.network.borrow_mut().listen(id, backlog) } else { Err(Errno::OPNOTSUPP) }
    }

    fn accept(&self, id: SocketId) -> Result<SocketId, Errno> {
        if self.is_stream(id) { self.network.borrow_mut().accept(id) } else { Err(Errno::OPNOTSUPP) }
    }

    fn connect(&self, id: SocketId, address: Option<SocketAddr>) -> Result<(), Errno> {
        let connect = if self.is_stream(id) { Network::connect_stream } else { Network::connect_datagrams };
        connect(&mut self.network.borrow_mut(), id, address)
    }

    fn shut_down(&self, id: SocketId, reads: bool, writes: bool) -> Result<(), Errno> {
        let shut_down =
            if self.is_stream(id) { Network::shut_down_stream } else { Network::shut_down_datagrams };
        shut_down(&mut self.network.borrow_mut(), id, reads, writes)
    }

    fn send(&self, id: SocketId, bytes: &[u8], to: Option<SocketAddr>) -> Result<usize, Errno> {
        let (is_stream, mut network) = (self.is_stream(id), self.network.borrow_mut());
        if is_stream {
            network.send_to_stream(id, bytes, Urgency::Ordinary)
        } else {
            network.send_datagram(id, bytes, Dispatch { to, ..Dispatch::default() })
        }
    }

    fn send_urgent(&self, id: SocketId, bytes: &[u8]) -> Result<usize, Errno> {
        self.network.borrow_mut().send_to_stream(id, bytes, Urgency::LastByte)
    }

    fn receive_urgent(&self, id: SocketId, peeks: bool) -> Result<u8, Errno> {
        self.network.borrow_mut().socket(id).receive_urgent(peeks)
    }

    fn send_datagram(&self, id: SocketId, bytes: &[u8], dispatch: Dispatch) -> Result<usize, Errno> {
        self.network.borrow_mut().send_datagram(id, bytes, dispatch)
    }

    fn receive_refused(&self, id: SocketId) -> Result<Received, Errno> {
        self.network.borrow_mut().receive_refused(id)
    }

    fn path_mtu(&self, id: SocketId) -> Option<usize> {
        let network = self.network.borrow();
        let socket = &network.sockets[&id];
        socket.peer.map(|peer| network.path_mtu(socket.ends(), peer))
    }

    fn receive(&self, id: SocketId, capacity: usize, peeks: bool) -> Result<Received, Errno> {
        let (is_stream, mut network) = (self.is_stream(id), self.network.borrow_mut());
        if is_stream {
            network.receive_from_stream(id, capacity, peeks).map(|bytes| (bytes, None))
        } else {
            network.receive_datagram(id, peeks)
        }
    }

    fn push(&self, id: SocketId, bytes: Vec<u8>) {
        self.network.borrow_mut().queue_datagram(id, (bytes, None));
    }

    fn set(&self, id: SocketId, setting: Setting) {
        if !self.is_stream(id) {
            self.network.borrow_mut().routes_version += 1;
        }
        match setting {
            Setting::PurgeErrors => self.network.borrow_mut().purge_refused(id),
            Setting::Uncork => self.network.borrow_mut().uncork(id),
            _ => self.network.borrow_mut().set_option(id, setting),
        }
    }

    fn take_error(&self, id: SocketId) -> Option<Errno> {
        self.network.borrow_mut().socket(id).error.take()
    }

    fn events(&self, id: SocketId) -> i16 {
        let network = self.network.borrow();
        if self.is_stream(id) { network.stream_events(id) } else { network.datagram_events(id) }
    }

    fn status(&self, id: SocketId) -> Status {
        let network = self.network.borrow();
        let socket @ &Socket { protocol, is_v6, state, local, peer, .. } = &network.sockets[&id];
        let unread_bytes = socket.datagrams.front().map_or(socket.unread_bytes(), |(bytes, _)| bytes.len());
        let mark = socket.mark.map(|mark| mark.offset);
        let (unacknowledged_bytes, room_bytes) = (network.unacknowledged(id), network.room(id));
        Status { protocol, is_v6, state, local, peer, unread_bytes, mark, unacknowledged_bytes, room_bytes }
    }

    fn loan(&self, id: SocketId) -> Option<Loan> {
        let network = self.network.borrow();
        if self.is_stream(id) { network.stream_loan(id) } else { network.datagram_loan(id) }
    }

    fn peek_datagrams(&self, id: SocketId, visit: &mut dyn FnMut(&[u8], Option<SocketAddr>)) {
        for (bytes, envelope) in &self.network.borrow().sockets[&id].datagrams {
            visit(bytes, envelope.map(|it| it.source));
        }
    }

    fn sends_unnoticed(&self, id: SocketId, to: Option<SocketAddr>) -> bool {
        self.network.borrow_mut().sends_unnoticed(id, to)
    }

    fn refuses_at_once(&self, address: SocketAddr) -> bool {
        self.network.borrow().refuses_at_once(self.host, address)
    }

    fn routes_version(&self) -> u64 {
        self.network.borrow().routes_version
    }

    fn closes_unnoticed(&self, id: SocketId) -> bool {
        let network = self.network.borrow();
        let socket = &network.sockets[&id];
        let is_local = |other: &Socket| other.host == socket.host && other.owner != Owner::Master;
        socket.protocol == Protocol::Tcp
            && socket.state != State::Listen
            && socket.options.linger_seconds.is_none()
            && !socket.other.and_then(|other| network.sockets.get(&other)).is_some_and(is_local)
    }

    fn spare_sockets(&self) -> usize {
        let network = self.network.borrow();
        SOCKETS_MAX.saturating_sub(network.sockets.len()).min(network.spare_ports(self.host))
    }

    fn sockets(&self) -> Vec<SocketId> {
        let network = self.network.borrow();
        let is_listed =
            |it: &Socket| it.host == self.host && (it.state != State::Closed || it.protocol == Protocol::Udp);
        network.bound.iter().map(|&(_, id)| id).filter(|id| is_listed(&network.sockets[id])).collect()
    }

    fn take_wakes(&self) -> Vec<(SocketId, i16)> {
        std::mem::take(&mut self.network.borrow_mut().host(self.host).wakes)
    }
}

/// For all hosts together, including closed connections in `TIME_WAIT`.
const SOCKETS_MAX: usize = 500_000;
