//! Ports that the caller itself serves on a host's `localhost`, without a program there.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ovid_agent::sorted::SortedMap;
use ovid_stepper::net::{Errno, Network as _, Protocol, Setting, SocketId};

use super::{Engine, Event};

/// What a program has done with its connection to such a port.
#[derive(Clone, Debug)]
pub enum ClientEvent {
    /// To this port.
    Connected(u16),
    Sent(Vec<u8>),
    /// It sends no more, but may still read.
    Finished,
    /// It has made room for the rest of what it is sent.
    CaughtUp,
}

#[derive(Clone, Default)]
pub(super) struct Serving {
    /// With their hosts and ports.
    listeners: Vec<(u32, u16, SocketId)>,
    clients: SortedMap<u64, Client>,
}

#[derive(Clone)]
struct Client {
    host: u32,
    unsent: Vec<u8>,
    has_finished: bool,
    is_closing: bool,
}

impl Engine {
    /// Each connection to the port gives [`Event::Client`]. Nothing happens if a program has the port.
    pub fn listen(&mut self, host: u32, port: u16) {
        let interface = self.interface_for_master(host);
        for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let Ok(id) = interface.open(Protocol::Tcp, ip.is_ipv6()) else { continue };
            interface.set(id, Setting::ReuseAddress(true));
            match interface.bind(id, (ip, port).into()).and_then(|()| interface.listen(id, u32::MAX)) {
                Ok(()) => self.serving.listeners.push((host, port, id)),
                Err(_) => interface.close(id),
            }
        }
    }

    pub fn stop_listening(&mut self, host: u32, port: u16) {
        let own: Vec<_> = self.serving.listeners.extract_if(.., |it| (it.0, it.1) == (host, port)).collect();
        for (_, _, id) in own {
            self.interface_for_master(host).close(id);
        }
    }

    /// Sends bytes to a client as soon as it has room, and then perhaps closes its connection.
    pub fn answer(&mut self, number: u64, bytes: &[u8], closes: bool) {
        if let Some(client) = self.serving.clients.get_mut(&number) {
            client.unsent.extend(bytes);
            client.is_closing |= closes;
            self.flush_answers(number);
        }
    }

    /// Whether a client has not yet read all that it has been sent.
    pub fn has_unread_answer(&self, number: u64) -> bool {
        self.serving.clients.contains_key(&number) && self.network().is_unread(SocketId(number))
    }

    /// Whether bytes wait until a client has room. [`ClientEvent::CaughtUp`] tells when they have left.
    pub fn has_unsent_answer(&self, number: u64) -> bool {
        self.serving.clients.get(&number).is_some_and(|it| !it.unsent.is_empty())
    }

    /// Returns whether there is a new event.
    pub(super) fn serve_clients(&mut self) -> bool {
        if self.serving.listeners.is_empty() || !self.network().take_master_wake() {
            return false;
        }
        let before = self.sequence;
        for (host, port, listener) in self.serving.listeners.clone() {
            while let Ok(SocketId(number)) = self.interface_for_master(host).accept(listener) {
                let client = Client { host, unsent: Vec::new(), has_finished: false, is_closing: false };
                self.serving.clients.insert(number, client);
                self.emit(self.now, host, Event::Client(number, ClientEvent::Connected(port)));
            }
        }
        for number in self.serving.clients.keys().copied().collect::<Vec<_>>() {
            self.read_requests(number);
            let (host, was_behind) = (self.serving.clients[&number].host, self.has_unsent_answer(number));
            self.flush_answers(number);
            if was_behind && !self.has_unsent_answer(number) {
                self.emit(self.now, host, Event::Client(number, ClientEvent::CaughtUp));
            }
        }
        self.sequence > before
    }

    fn read_requests(&mut self, number: u64) {
        while let Some(client) = self.serving.clients.get(&number).filter(|it| !it.has_finished) {
            let host = client.host;
            let event = match self.interface_for_master(host).receive(SocketId(number), usize::MAX, false) {
                Err(Errno::AGAIN) => return,
                Ok((bytes, _)) if !bytes.is_empty() => ClientEvent::Sent(bytes),
                _ => {
                    self.serving.clients.get_mut(&number).expect("it has just been read").has_finished = true;
                    ClientEvent::Finished
                }
            };
            self.emit(self.now, host, Event::Client(number, event));
        }
    }

    fn flush_answers(&mut self, number: u64) {
        let interface = self.interface_for_master(self.serving.clients[&number].host);
        let client = self.serving.clients.get_mut(&number).expect("it has a host");
        while !client.unsent.is_empty() {
            match interface.send(SocketId(number), &client.unsent, None) {
                Ok(count) => drop(client.unsent.drain(..count)),
                Err(Errno::AGAIN) => return,
                Err(_) => client.unsent.clear(),
            }
        }
        if client.is_closing {
            interface.close(SocketId(number));
            self.serving.clients.remove(&number);
        }
    }
}
