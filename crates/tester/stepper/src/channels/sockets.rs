//! The names, connections and options of Unix sockets (`unix(7)`). Their data is in
//! [`messages`](super::messages).

use std::collections::VecDeque;
use std::rc::Rc;

use libc::{POLLERR, POLLHUP, POLLPRI, POLLRDHUP, SOCK_DGRAM, c_int};
use ovid_sorted::{SortedMap, SortedSet};

use super::envelopes::Message;
use super::{ANY_EVENT, Cause, Channels, Id, Kind, Name, READABLE, WRITABLE, events_if};
use crate::errno::Errno;

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct Socket {
    pub(crate) kind: c_int,
    /// Its `sun_path`, which is empty unless it is bound or accepted.
    pub(crate) address: Rc<[u8]>,
    name: Option<Name>,
    /// It stays when the peer closes.
    pub(super) peer: Option<Peer>,
    /// `SO_PEERCRED`. A listener has its own.
    pub(crate) peer_identity: Option<Identity>,
    /// Set if it listens.
    backlog: Option<usize>,
    pub(super) unaccepted: VecDeque<Id>,
    pub(super) is_unaccepted: bool,
    pub(super) input: VecDeque<Message>,
    /// The memory of the messages that it has sent and nobody has read.
    pub(crate) charged_bytes: usize,
    /// Whether its latest write has found no room. Only then does room raise SIGIO.
    pub(super) lacks_room: bool,
    /// The sockets that have found its queue full.
    pub(super) refused: SortedSet<Id>,
    /// It spares all other sockets the search for an urgent byte.
    pub(super) has_had_urgent_data: bool,
    pub(super) is_input_shut: bool,
    pub(super) is_output_shut: bool,
    pub(super) error: Option<Errno>,
    pub(crate) peek_offset: Option<usize>,
    /// The values that the program has set for `SOL_SOCKET`.
    pub(crate) options: SortedMap<c_int, Vec<u8>>,
}

#[derive(Clone)]
pub(super) struct Peer {
    pub(super) id: Id,
    /// Its address when it was last known to be open.
    address: Rc<[u8]>,
}

#[derive(Clone)]
pub(crate) struct Identity {
    /// A `struct ucred`.
    pub(crate) credentials: [u32; 3],
    pub(crate) groups: Rc<[u32]>,
}

impl Socket {
    pub(crate) fn is_listening(&self) -> bool {
        self.backlog.is_some()
    }

    /// Whether a write gets as far as making a datagram.
    pub(crate) fn sends_datagrams(&self) -> bool {
        self.kind == SOCK_DGRAM
            || self.kind == libc::SOCK_SEQPACKET && self.peer.is_some() && self.error.is_none()
    }

    pub(crate) fn number(&self, option: c_int) -> Option<c_int> {
        self.options.get(&option)?.first_chunk().map(|&bytes| c_int::from_ne_bytes(bytes))
    }

    pub(crate) fn is_on(&self, option: c_int) -> bool {
        self.number(option).is_some_and(|value| value != 0)
    }

    pub(crate) fn send_buffer_bytes(&self) -> usize {
        self.buffer_bytes(libc::SO_SNDBUF).max(4608)
    }

    /// It limits nothing.
    pub(crate) fn receive_buffer_bytes(&self) -> usize {
        self.buffer_bytes(libc::SO_RCVBUF).max(2304)
    }

    pub(super) fn is_writable(&self) -> bool {
        !self.is_listening() && 4 * self.charged_bytes < self.send_buffer_bytes()
    }

    pub(super) fn peer_id(&self) -> Option<Id> {
        self.peer.as_ref().map(|peer| peer.id)
    }

    /// Whether a datagram of this sender has to wait. That of its own peer never does.
    pub(super) fn is_full_for(&self, sender: Id) -> bool {
        self.peer_id() != Some(sender) && self.input.len() > DATAGRAMS_MAX
    }

    /// Linux caps the requested size, and doubles it.
    fn buffer_bytes(&self, option: c_int) -> usize {
        self.number(option).map_or(BUFFER_BYTES, |bytes| 2 * (bytes as usize).min(BUFFER_BYTES))
    }
}

impl Channels {
    pub(crate) fn create_socket(&mut self, kind: c_int) -> Id {
        let kind = if kind == libc::SOCK_RAW { SOCK_DGRAM } else { kind };
        let id = self.add(Kind::Socket(kind));
        self.sockets.insert(id, Socket { kind, ..Socket::default() });
        id
    }

    pub(crate) fn create_pair(&mut self, kind: c_int, identity: &Identity) -> [Id; 2] {
        let [one, other] = [kind; 2].map(|kind| self.create_socket(kind));
        self.set_peer(one, other).peer_identity = Some(identity.clone());
        self.set_peer(other, one).peer_identity = Some(identity.clone());
        [one, other]
    }

    pub(crate) fn socket(&self, id: Id) -> &Socket {
        &self.sockets[&id]
    }

    /// Whether a channel is a socket that no other can reach, so that closing it concerns nobody.
    pub(crate) fn is_unused_socket(&self, id: Id) -> bool {
        self.sockets.get(&id).is_some_and(|it| it.name.is_none() && it.peer.is_none())
    }

    pub(crate) fn peer_address(&self, id: Id) -> Result<&[u8], Errno> {
        let peer = self.sockets[&id].peer.as_ref().ok_or(Errno::NOTCONN)?;
        Ok(self.sockets.get(&peer.id).map_or(&peer.address, |it| &it.address))
    }

    pub(crate) fn take_error(&mut self, id: Id) -> Result<(), Errno> {
        let Some(errno) = self.socket_mut(id).error.take() else { return Ok(()) };
        self.note_change(id);
        Err(errno)
    }

    /// The value must be valid.
    pub(crate) fn set_option(&mut self, id: Id, option: c_int, value: Vec<u8>) {
        let socket = self.socket_mut(id);
        socket.options.insert(option, value);
        if option == libc::SO_PEEK_OFF {
            socket.peek_offset = socket.number(option).and_then(|it| it.try_into().ok());
        } else if option == libc::SO_SNDBUF {
            self.announce_room(id);
        }
        self.note_change(id);
    }

    pub(crate) fn bind(&mut self, id: Id, name: Name, address: &[u8]) -> Result<(), Errno> {
        if !self.sockets[&id].address.is_empty() {
            return Err(Errno::INVAL);
        } else if self.names.contains_key(&name) {
            return Err(Errno::ADDRINUSE);
        }
        self.names.insert(name.clone(), id);
        let socket = self.socket_mut(id);
        socket.name = Some(name);
        socket.address = address.into();
        // The messages that it has already sent show the address too.
        if socket.charged_bytes > 0 {
            for message in self.sockets.values_mut().flat_map(|it| &mut it.input).filter(|it| it.sender == id)
            {
                message.source = address.into();
            }
        }
        Ok(())
    }

    /// Gives a socket without an address one of five hexadecimal digits.
    pub(crate) fn autobind(&mut self, id: Id, program: u64) -> Result<(), Errno> {
        let kind = self.sockets[&id].kind;
        for _ in 0..AUTOBIND_NAMES {
            if !self.sockets[&id].address.is_empty() {
                return Ok(());
            }
            self.autobinds = (self.autobinds + 0x9_e377) % AUTOBIND_NAMES;
            let bytes = format!("\0{:05x}", self.autobinds).into_bytes();
            match self.bind(id, Name::Abstract { program, kind, bytes: bytes.clone() }, &bytes) {
                Err(Errno::ADDRINUSE) => {}
                result => return result,
            }
        }
        Err(Errno::NOSPC)
    }

    pub(crate) fn listen(&mut self, id: Id, backlog: u32, identity: Identity) -> Result<(), Errno> {
        let socket = self.socket_mut(id);
        if socket.kind == SOCK_DGRAM {
            return Err(Errno::OPNOTSUPP);
        } else if socket.address.is_empty() || socket.peer.is_some() {
            return Err(Errno::INVAL);
        }
        socket.backlog = Some((backlog as usize).min(BACKLOG_MAX));
        socket.peer_identity = Some(identity);
        self.wake_refused(id);
        self.note_change(id);
        Ok(())
    }

    pub(crate) fn connect(&mut self, id: Id, name: &Name, identity: Identity) -> Result<(), Errno> {
        let target = self.find(id, name)?;
        let (own, other) = (&self.sockets[&id], &self.sockets[&target]);
        if own.kind == SOCK_DGRAM {
            if other.peer_id().is_some_and(|peer| peer != id) {
                return Err(Errno::PERM);
            } else if own.peer_id() == Some(target) {
                self.wake(id, WRITABLE);
            } else {
                self.disconnect(id);
                self.set_peer(id, target);
            }
            return Ok(());
        }
        let backlog = other.backlog.filter(|_| !other.is_input_shut).ok_or(Errno::CONNREFUSED)?;
        if other.unaccepted.len() > backlog {
            self.note_refusal(target, id);
            return Err(Errno::AGAIN);
        } else if own.peer.is_some() {
            return Err(Errno::ISCONN);
        } else if own.is_listening() {
            return Err(Errno::INVAL);
        }
        let inherited = other.options.get(&libc::SO_PASSCRED).map(|it| (libc::SO_PASSCRED, it.clone()));
        let accepted = Socket {
            kind: own.kind,
            address: Rc::clone(&other.address),
            peer_identity: Some(identity),
            is_unaccepted: true,
            options: inherited.into_iter().collect(),
            ..Socket::default()
        };
        let listener_identity = other.peer_identity.clone();
        let new = self.add(Kind::Socket(accepted.kind));
        self.sockets.insert(new, accepted);
        self.set_peer(new, id);
        self.set_peer(id, new).peer_identity = listener_identity;
        self.socket_mut(target).unaccepted.push_back(new);
        self.announce_input(target);
        self.note_change(id);
        Ok(())
    }

    /// A datagram socket that leaves its peer loses its input.
    pub(crate) fn disconnect(&mut self, id: Id) {
        let peer = self.living_peer(id);
        let socket = self.socket_mut(id);
        if socket.peer.take().is_none() {
            return;
        }
        let has_input = !socket.input.is_empty();
        self.wake(id, WRITABLE);
        if let Some(peer) = peer.filter(|it| has_input && self.sockets[it].peer_id() == Some(id)) {
            self.socket_mut(peer).error = Some(Errno::CONNRESET);
            self.wake(peer, POLLERR);
        }
        let parcels = self.purge(id);
        self.discard(&parcels);
    }

    /// Fails as `accept` does if no connection waits.
    pub(crate) fn check_acceptance(&self, id: Id) -> Result<(), Errno> {
        let socket = &self.sockets[&id];
        if socket.kind == SOCK_DGRAM {
            Err(Errno::OPNOTSUPP)
        } else if !socket.unaccepted.is_empty() {
            Ok(())
        } else if !socket.is_listening() || socket.is_input_shut && !self.mode(id).is_nonblocking {
            Err(Errno::INVAL)
        } else {
            Err(Errno::AGAIN)
        }
    }

    pub(crate) fn accept(&mut self, id: Id) -> Id {
        let new = self.socket_mut(id).unaccepted.pop_front().expect("the caller has checked for one");
        self.socket_mut(new).is_unaccepted = false;
        self.wake_refused(id);
        self.note_change(id);
        self.note_change(new);
        new
    }

    pub(crate) fn shut_down(&mut self, id: Id, input: bool, output: bool) {
        self.shut(id, input, output);
        if let Some(peer) = self.living_peer(id).filter(|_| self.sockets[&id].kind != SOCK_DGRAM) {
            self.shut(peer, output, input);
            if output {
                self.signal(peer, if input { Cause::Hangup } else { Cause::Input });
            }
        }
    }

    pub(super) fn socket_events(&self, id: Id) -> i16 {
        let socket = &self.sockets[&id];
        let is_unconnected = socket.kind != SOCK_DGRAM && socket.peer.is_none() && !socket.is_listening();
        let is_peer_full = self.living_peer(id).is_some_and(|peer| self.sockets[&peer].is_full_for(id));
        events_if([
            (socket.error.is_some(), POLLERR),
            (is_unconnected || socket.is_input_shut && socket.is_output_shut, POLLHUP),
            (socket.is_input_shut, READABLE | POLLRDHUP),
            (!socket.input.is_empty() || !socket.unaccepted.is_empty(), READABLE),
            (socket.has_urgent_byte(), POLLPRI),
            (socket.is_writable() && !is_peer_full, WRITABLE),
        ])
    }

    /// Returns the parcels that nobody has received.
    pub(super) fn close_socket(&mut self, id: Id) -> Vec<Id> {
        let peer = self.living_peer(id);
        // Linux overlooks a single empty packet.
        let has_input = self.sockets[&id].input.len() > 1 || self.sockets[&id].queued_bytes() > 0;
        self.wake_refused(id);
        let mut parcels = self.purge(id);
        let socket = self.sockets.remove(&id).expect("a socket closes once");
        if let Some(name) = &socket.name {
            self.names.remove(name);
        }
        if let Some(peer) = peer.filter(|it| self.sockets[it].peer_id() == Some(id)) {
            self.socket_mut(peer).peer = Some(Peer { id, address: socket.address });
            if socket.kind != SOCK_DGRAM {
                if has_input || socket.is_unaccepted {
                    self.socket_mut(peer).error = Some(Errno::CONNRESET);
                }
                self.shut(peer, true, true);
                self.signal(peer, Cause::Hangup);
            }
        }
        for unaccepted in socket.unaccepted {
            parcels.append(&mut self.close(unaccepted));
        }
        parcels
    }

    /// The socket that `id` reaches under a name.
    pub(super) fn find(&self, id: Id, name: &Name) -> Result<Id, Errno> {
        let &found =
            self.names.get(name).filter(|it| self.sockets.contains_key(it)).ok_or(Errno::CONNREFUSED)?;
        if self.kind(found) == self.kind(id) { Ok(found) } else { Err(Errno(libc::EPROTOTYPE)) }
    }

    pub(super) fn living_peer(&self, id: Id) -> Option<Id> {
        self.sockets[&id].peer_id().filter(|peer| self.open.contains_key(peer))
    }

    pub(super) fn announce_input(&mut self, id: Id) {
        self.wake(id, READABLE | POLLPRI);
        self.signal(id, Cause::Input);
    }

    pub(super) fn announce_room(&mut self, id: Id) {
        if self.sockets[&id].is_writable() {
            self.wake(id, WRITABLE);
            if std::mem::take(&mut self.socket_mut(id).lacks_room) {
                self.signal(id, Cause::Room);
            }
        }
    }

    /// Remembers a sender that has found the queue full. Closed ones are dropped before they pile up.
    pub(super) fn note_refusal(&mut self, id: Id, sender: Id) {
        let refused = &mut self.sockets.get_mut(&id).expect("the channel is a socket").refused;
        if refused.insert(sender) {
            self.unchecked_bytes += size_of::<Id>();
        }
        if refused.len() > 2 * self.open.len() {
            refused.retain(|it| self.open.contains_key(it));
        }
    }

    /// Call this before a datagram leaves the queue, and when the backlog gets room.
    pub(super) fn wake_refused(&mut self, id: Id) {
        for sender in std::mem::take(&mut self.socket_mut(id).refused) {
            if self.open.contains_key(&sender) {
                self.wake_threads(sender, WRITABLE);
            }
        }
        let socket = &self.sockets[&id];
        if socket.kind == SOCK_DGRAM && socket.input.len() == DATAGRAMS_MAX + 1 {
            let senders = self.sockets.iter().filter(|&(&other, it)| other != id && it.peer_id() == Some(id));
            for sender in senders.map(|(&sender, _)| sender).collect::<Vec<_>>() {
                self.wake(sender, WRITABLE);
            }
        }
    }

    pub(super) fn socket_mut(&mut self, id: Id) -> &mut Socket {
        self.sockets.get_mut(&id).expect("the channel is a socket")
    }

    fn set_peer(&mut self, id: Id, peer: Id) -> &mut Socket {
        let address = Rc::clone(&self.sockets[&peer].address);
        let socket = self.socket_mut(id);
        socket.peer = Some(Peer { id: peer, address });
        socket
    }

    fn shut(&mut self, id: Id, input: bool, output: bool) {
        let socket = self.socket_mut(id);
        socket.is_input_shut |= input;
        socket.is_output_shut |= output;
        self.wake(id, ANY_EVENT);
    }
}

/// The defaults of `net.core.wmem_default`, `net.core.somaxconn` and `net.unix.max_dgram_qlen`. Both kinds
/// of queue take one entry more.
const BUFFER_BYTES: usize = 212_992;
const BACKLOG_MAX: usize = 4096;
const DATAGRAMS_MAX: usize = 10;
const AUTOBIND_NAMES: u32 = 1 << 20;
