//! Messages between the processes of a lab, addressed by id. A message is one line of text.
//!
//! Process `id` listens on port 20000 + id and dials every smaller id, so each pair shares one connection.
//! A peer is *up* while that connection is open. The guarantees are:
//!
//! - Sending never blocks. A message to a peer that is not up is dropped.
//! - While a peer stays up, messages arrive whole, once and in order.
//! - When a peer goes down, the last messages in either direction may be lost. They are not sent again.
//! - A peer that exits is reported down after its last message. A reset connection is reported down too.
//! - A peer that starts, restarts or becomes reachable is up within 0.1 s plus one round trip.
//! - A paused or partitioned peer stays up, and its messages arrive late. Only a timeout can detect that.
//! - A message to your own id arrives like any other, after the current event has been handled.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::time::Duration;

use crate::net::{self, ConnectionId, Net, TimerId};

const BASE_PORT: u16 = 20000;

pub type Id = u16;

pub enum Event<T> {
    /// A line from the master.
    Command(String),
    /// A message and its sender.
    Message(Id, String),
    PeerUp(Id),
    PeerDown(Id),
    Timer(T),
}

/// A `Net` that keeps connections to all other processes. `T` is your type for telling timers apart.
pub struct Node<T> {
    net: Net<T>,
    own_id: Id,
    connections: BTreeMap<Id, ConnectionId>,
    /// `None` until the other end has said hello.
    ids: HashMap<ConnectionId, Option<Id>>,
    events: VecDeque<Event<T>>,
}

impl<T> Node<T> {
    pub fn new(own_id: Id, master_port: u16) -> io::Result<Self> {
        let net = Net::new(master_port)?;
        net.listen(BASE_PORT + own_id)?;
        for peer in 0..own_id {
            net.dial(BASE_PORT + peer);
        }
        Ok(Node { net, own_id, connections: BTreeMap::new(), ids: HashMap::new(), events: VecDeque::new() })
    }

    /// Queues a message, or drops it if the peer is not up.
    pub fn send(&mut self, to: Id, message: &str) {
        if to == self.own_id {
            self.events.push_back(Event::Message(to, message.to_owned()));
        } else if let Some(&connection) = self.connections.get(&to) {
            self.net.send(connection, message);
        }
    }

    /// The peers that are up, in ascending order, without this process.
    pub fn up(&self) -> Vec<Id> {
        self.connections.keys().copied().collect()
    }

    /// Sends a line to the master, now or as soon as it connects.
    pub fn answer(&mut self, line: &str) {
        self.net.answer(line);
    }

    /// Delivers `Event::Timer(timer)` once, after the delay. For a periodic timer, call this again then.
    pub fn after(&mut self, delay: Duration, timer: T) -> TimerId {
        self.net.after(delay, timer)
    }

    /// The timer will not be delivered, even if it is already due.
    pub fn cancel(&mut self, id: TimerId) {
        self.net.cancel(id);
    }

    /// Exits once the messages that were already sent have left the process, or after half a second.
    pub fn crash(&self) -> ! {
        self.net.crash()
    }

    /// Waits for the next event.
    pub fn next_event(&mut self) -> Event<T> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            match self.net.next_event() {
                net::Event::Command(line) => return Event::Command(line),
                net::Event::Timer(timer) => return Event::Timer(timer),
                net::Event::Opened(connection) => {
                    self.ids.insert(connection, None);
                    self.net.send(connection, &format!("hello {}", self.own_id));
                }
                net::Event::Line(connection, line) => match self.ids.get(&connection) {
                    Some(&Some(peer)) => return Event::Message(peer, line),
                    Some(None) => self.on_hello(connection, &line),
                    None => {} // A newer connection has replaced this one.
                },
                net::Event::Closed(connection) => self.close(connection),
            }
        }
    }

    fn on_hello(&mut self, connection: ConnectionId, line: &str) {
        let peer = match line.strip_prefix("hello ").map(str::parse) {
            Some(Ok(peer)) => peer,
            _ => return self.close(connection),
        };
        if let Some(&old) = self.connections.get(&peer) {
            self.close(old); // The peer has reconnected before its old connection closed.
        }
        self.ids.insert(connection, Some(peer));
        self.connections.insert(peer, connection);
        self.events.push_back(Event::PeerUp(peer));
    }

    fn close(&mut self, connection: ConnectionId) {
        self.net.close(connection);
        if let Some(Some(peer)) = self.ids.remove(&connection) {
            self.connections.remove(&peer);
            self.events.push_back(Event::PeerDown(peer));
        }
    }
}
