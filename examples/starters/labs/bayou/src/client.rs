//! One client of the Bayou lab: `client <id> <port>`.
//!
//! Clients and servers share one range of ids, so a client reaches a server like any other peer.

use std::io;

use crate::net::number;
use crate::peers::{Event, Id, Node};

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {}

pub struct Client {
    id: Id,
    node: Node<Timer>,
}

impl Client {
    pub fn new(id: Id, port: u16) -> io::Result<Self> {
        Ok(Client { id, node: Node::new(id, port)? })
    }

    pub fn run(mut self) -> ! {
        loop {
            match self.node.next_event() {
                Event::Command(line) => self.on_command(&line),
                Event::Message(sender, message) => self.on_message(sender, &message),
                Event::PeerUp(peer) => self.on_peer_up(peer),
                Event::PeerDown(peer) => self.on_peer_down(peer),
                Event::Timer(timer) => match timer {},
            }
        }
    }

    fn on_command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["add", song, url, server] => self.write(number(server), song, Some(url)),
            ["delete", song, server] => self.write(number(server), song, None),
            ["get", song, server] => self.read(number(server), song),
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("client {}: unknown command {line:?}", self.id),
        }
    }

    /// Adds the song, or deletes it if there is no URL.
    fn write(&mut self, server: Id, song: &str, url: Option<&str>) {
        // TODO (promise 3): Send the write to the server, and remember what this client has written.
    }

    fn read(&mut self, server: Id, song: &str) {
        // TODO (promise 3): Ask the server, and answer `getResp <song>:<url>`, with ERR_KEY or ERR_DEP in
        // place of the URL where the assignment says so.
        self.node.answer(&format!("getResp {song}:ERR_KEY")); // placeholder
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (promise 3): Handle the server's reply. Finish one request before you send the next, so
        // that a read knows about the write before it.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // TODO: A message to a server that is not up yet is dropped. Send a waiting request now.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // TODO ("Fault model"): The request or its reply may be lost. A server must log a repeated write
        // only once.
    }
}
