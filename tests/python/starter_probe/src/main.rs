//! The Rust version of main.py.

mod connection;
mod journal;
mod net;
mod peers;

use std::time::Duration;

use net::number;
use peers::{Event, Node};

fn main() -> std::io::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let mut journal = journal::Journal::open(number(&args[1]))?;
    let mut node = Node::new(number(&args[1]), number(&args[2]))?;
    node.answer(&format!("recovered {}", journal.recovered.join("|")));
    loop {
        match node.next_event() {
            Event::Command(line) => {
                let words: Vec<&str> = line.splitn(3, ' ').collect();
                let (argument, text) = (number(words[1]), words[2]);
                match words[0] {
                    "send" => node.send(argument, text),
                    "append" => journal.append(text),
                    "after" | "cancel" => {
                        let timer = node.after(Duration::from_millis(argument.into()), text.to_owned());
                        if words[0] == "cancel" {
                            node.cancel(timer);
                        }
                    }
                    "peers" => {
                        let up: Vec<String> = node.up().iter().map(u16::to_string).collect();
                        node.answer(&format!("peers {}", up.join(",")));
                    }
                    _ => {
                        node.send(argument, text);
                        node.crash();
                    }
                }
            }
            Event::Message(sender, text) => node.answer(&format!("message {sender} {text}")),
            Event::PeerUp(peer) => node.answer(&format!("up {peer}")),
            Event::PeerDown(peer) => node.answer(&format!("down {peer}")),
            Event::Timer(text) => node.answer(&format!("timer {text}")),
        }
    }
}
